//! The library's long fault scenarios, and its tests that need other programs or root.
//! `scripts/test --extended` runs them.

#[path = "../support/mod.rs"]
mod support;

mod connection {
    mod broken_connections;
    mod certificate_names;
    mod connect_timeouts;
    mod recovery;
    mod secrets;
    mod slow_networks;
    mod slow_servers;
    mod timing_rules;
    mod upgrades;
}

mod failover {
    mod clusters;
    mod first_replica;
    mod missing_server_features;
    mod other_clusters;
    mod overlapping_calls;
    mod planned;
    mod remote_restarts;
    mod resharding;
    mod sentinels;
    mod unguarded_clusters;
}

mod fencing {
    mod order;
    mod recipes;
}

mod jobs {
    mod evictions;
    mod histories;
    mod outcomes;
    mod simulation;
}

mod lock {
    mod failing_nodes;
    mod histories;
    mod load;
    mod outages;
    mod round_trips;
    mod simultaneous_tries;
    mod slow_minorities;
    mod suspended;
    mod threads;
    mod wait_limits;
}

mod primitives {
    mod nested_transfers;
    mod random_sets;
    mod semaphore_offers;
    mod unpolled_calls;
}

mod queue {
    mod cancelled_waits;
    mod dead_waiters;
    mod lost_pushes;
    mod many_dead_waiters;
    mod order;
    mod overload;
}

mod runtime {
    mod cancellation;
    mod dropped_futures;
    mod end_of_work;
    mod renewer_take_over;
    mod shutdown;
    mod stalled_runtimes;
}

mod servers {
    mod advised_urls;
    mod eviction;
    mod lying_nodes;
    mod native_release;
    mod permission_checks;
    mod providers;
    mod real_servers;
    mod refusing_nodes;
    mod wrong_servers;
}

mod sqlite {
    mod boots;
    mod files;
}
