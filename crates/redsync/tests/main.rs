//! The library's core tests, in one program that links once. They need only `redis-server`.
//! `scripts/test --test library lock::quorum::` runs those of one file.

mod documentation;
mod support;

mod connection {
    mod batches;
    mod certificate_files;
    mod connecting;
    mod credentials;
    mod faults;
    mod from_fn;
    mod host_names;
    mod hung_server;
    mod lost_scripts;
    mod one_connection;
    mod own_client;
    mod own_client_permissions;
    mod random_faults;
    mod redis_rs;
    mod sent_once;
    mod silent_clusters;
    mod silent_sentinels;
    mod slow_shared_connection;
    mod stalled_dials;
    mod tls_settings;
    mod upgrades;
    mod urls;
}

mod failover {
    mod default_pause;
    mod jobs;
    mod put_back;
    mod put_back_edges;
    mod replicas;
    mod replicated_records;
    mod restarted_nodes;
    mod restarted_single_server;
    mod shared_marker_read;
    mod stable_address;
    mod thawed_primary;
    mod unconfirmed_grants;
    mod unguarded;
}

mod fencing {
    mod agreement;
    mod paused_holder;
}

mod go {
    mod behaviour;
    mod broken_connections;
    mod own_values;
    mod results;
    mod version_4;
}

mod jobs {
    mod billing_example;
    mod formats;
    mod full_server;
    mod histories;
    mod job_file;
    mod once;
    mod orders;
    mod schedules;
    mod second_payments;
    mod statements;
    mod unstarted;
}

mod lock {
    mod at_risk;
    mod configuration;
    mod end_of_hold;
    mod end_of_wait;
    mod error_messages;
    mod extend_loops;
    mod extension_races;
    mod guards;
    mod hold_at_least;
    mod inspection;
    mod late_messages;
    mod leases;
    mod listing;
    mod lock_delay;
    mod longer_extensions;
    mod loss;
    mod options;
    mod prefix;
    mod quorum;
    mod redlock_example;
    mod release_requests;
    mod renewal;
    mod reserve;
    mod run;
    mod safety_rules;
    mod shortened_leases;
    mod shutdown;
    mod simulated_time;
    mod slow_nodes;
    mod stalls;
}

mod primitives {
    mod election;
    mod joined_calls;
    mod lock_all;
    mod read_write;
    mod reentrant;
    mod semaphore;
    mod semaphore_faults;
    mod semaphore_reads;
}

mod queue {
    mod forged_grants;
    mod storage;
}

mod runtime {
    mod blocking;
    mod blocking_parity;
    mod futures;
    mod other_runtimes;
    mod paused_time;
    mod platforms;
    mod program_end;
    mod tokio_drop_order;
}

mod servers {
    mod compatible_servers;
    mod evicting_servers;
    mod full_servers;
    mod ledger_upkeep;
    mod new_memory_limits;
    mod old_servers;
    mod permissions;
}

mod sqlite {
    mod formats;
    mod store;
    mod surroundings;
}
