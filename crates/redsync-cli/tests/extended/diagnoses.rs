//! In ordinary setups that go wrong, a message names the real cause, and gives its fix a line.
//! A setup that only resembles a wrong one still locks, without that message.

use redsync_testkit::{Cluster, Front, Proxy, Quirk, RedisServer, Sentinels, ms, servers};
use rustix::process::Signal;

use crate::support::{Machine, Outcome, finish, locks_on};

const TRY: [&str; 4] = ["run", "--try", "name", "true"];

#[track_caller]
fn assert_says(text: &str, phrases: &[&str]) {
    for phrase in phrases {
        assert!(text.contains(phrase), "{phrase:?} is not in:\n{text}");
    }
}

/// Returns the second line of the last message.
fn fix(outcome: &Outcome) -> &str {
    outcome.stderr.rsplit_once("\n  ").unwrap_or_default().1
}

#[test]
fn a_fix_has_its_own_line_whatever_its_first_word_is() {
    let machine = Machine::new();
    for (arguments, start) in [
        (&["schedule", "0 12 * * ? 2030"][..], "leave out the year"),
        (&["ls", "--node", "redis://:p/w@host"], "percent-encode"),
        (&["ls", "--node", "redis:///redis.sock"], "for a socket"),
        (&["run", "-o", "name", "true"], "leave the option out"),
        (&["run", "--wait", "8x", "name", "true"], "write 500ms"),
        (&["run", "--redis", "redis://a", "name"], "write --node"),
    ] {
        let outcome = machine.redsync(arguments);
        assert!(fix(&outcome).starts_with(start), "{outcome}");
    }
}

#[test]
fn an_error_names_the_member_of_a_cluster_that_has_failed() {
    let cluster = Cluster::start();
    let member = cluster.server(cluster.owner(cluster.slot_of("name")));
    let machine = Machine::with_urls(&format!("{}?failover=off", cluster.url()));
    let named = format!(
        "the cluster names {} as the primary, but ",
        member.address()
    );

    member.command(&["ACL", "SETUSER", "default", "-set"]);
    assert_says(
        &machine.redsync(TRY).stderr,
        &[&format!("{named}user default lacks")],
    );
    member.command(&["ACL", "SETUSER", "default", "+set"]);

    member.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let full = machine.redsync(TRY);
    assert_says(
        &full.stderr,
        &[&format!("{named}the server is out of memory")],
    );

    // Without its replica, nothing replaces the member.
    (3..6).for_each(|replica| cluster.server(replica).kill());
    member.kill();
    let dead = machine.redsync(TRY);
    assert_says(&dead.stderr, &[&format!("{named}cannot connect")]);
    assert_says(fix(&dead), &["cluster-announce-ip"]);
}

#[test]
fn an_error_names_the_primary_of_the_sentinels_also_if_it_refuses_the_login() {
    let sentinels = Sentinels::start();
    let primary = sentinels.server(sentinels.primary());
    let url = sentinels
        .url("mymaster")
        .replace("://", "://nobody:hunter2@");

    let outcome = Machine::with_urls(&url).redsync(TRY);

    let named = format!("the sentinels name {} as the primary", primary.address());
    assert_says(&outcome.stderr, &[&named, "wrong user or password"]);
    outcome.exits(77);
}

#[test]
fn a_denied_info_is_called_a_missing_permission() {
    let server = RedisServer::builder()
        .user("shop", "example", "~* &* +@all -@dangerous")
        .start();
    let machine = Machine::with_urls(&format!("redis://shop:example@{}", server.address()));

    let doctor = machine.redsync(["doctor"]);
    assert_says(&doctor.stdout, &["fix: ACL SETUSER shop +info"]);
    doctor.stdout_lacks("proxy");

    let guarded = machine.redsync([&["--restart-guard", "on"], &TRY[..]].concat());
    assert_says(fix(&guarded), &["+info"]);
}

#[test]
fn a_replica_is_called_a_replica_and_not_a_restarted_server() {
    let primary = RedisServer::start();
    let replicas = [(); 2].map(|()| RedisServer::builder().replica_of(&primary).start());
    let machine =
        Machine::with_nodes([&primary, &replicas[0], &replicas[1]]).with_default_restart_guard();

    let status = machine.redsync(["status", "name"]).stdout;
    for replica in &replicas {
        let line = format!(
            "{}: free; does not vote, because it is a replica",
            replica.url()
        );
        assert_says(&status, &[&line]);
    }
    assert_says(&machine.redsync(TRY).stderr, &["redis+sentinel://"]);
    assert_says(&machine.redsync(["doctor"]).stdout, &["redis+sentinel://"]);

    let job = machine.redsync(["once", "--try", "--every", "1h", "name", "true"]);
    job.stderr_lacks("restarted");
    job.stderr_has("is a replica\n");

    let guarded = Machine::with_urls(&format!("{}?failover=on", replicas[0].url()));
    assert_says(fix(&guarded.redsync(TRY)), &["redis+sentinel://"]);
}

#[test]
fn one_replica_among_three_nodes_is_not_blamed_for_a_job_in_doubt() {
    let primaries = servers(2);
    let replica = RedisServer::builder().replica_of(&primaries[0]).start();
    let machine =
        Machine::with_nodes([&primaries[0], &primaries[1], &replica]).with_default_restart_guard();

    let job = machine.redsync(["once", "--every", "1h", "name", "true"]);

    assert_says(fix(&job), &["--unknown run"]);
}

#[test]
fn a_short_password_does_not_change_the_advised_permission() {
    let server = RedisServer::builder()
        .user("shop", "s", "~* &* +@all -info")
        .start();
    let machine = Machine::with_urls(&format!("redis://shop:s@{}?failover=on", server.address()));

    assert_says(fix(&machine.redsync(TRY)), &["ACL SETUSER shop +info"]);
}

#[test]
fn a_default_user_that_may_only_run_loaded_scripts_still_locks() {
    let server = RedisServer::builder().user("other", "other", "").start();
    let machine = Machine::with_nodes([&server]);
    machine.redsync(TRY);
    server.command(&["ACL", "SETUSER", "default", "-@scripting", "+evalsha"]);

    let outcome = machine.redsync(TRY);

    outcome.exits(0);
    assert_eq!(locks_on(&server), [""; 0]);
}

#[test]
fn a_server_that_counts_as_restarted_may_just_be_new() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();

    for command in [&TRY[..], &["status", "name"], &["doctor"]] {
        let outcome = machine.redsync([&["--max-expiry", "1h"], command].concat());
        let said = outcome.to_string();
        assert_eq!(said.matches("new to redsync").count(), 1, "{said}");
    }
}

#[test]
fn a_refused_url_is_not_blamed_on_a_password_that_it_lacks() {
    for (url, advice) in [
        ("redis://127.0.0.1/0/sessions", "--prefix"),
        ("redis://127.0.0.1/cache", "--prefix"),
        ("redis://run/redis.sock", "for a socket"),
        ("redis://127.0.0.1:63790x", "port is not a number"),
    ] {
        let outcome = Machine::with_urls(url).redsync(TRY);
        assert_says(&outcome.stderr, &[advice]);
        outcome.stderr_lacks("password");
    }

    let server = RedisServer::builder()
        .password("hunter2")
        .user("shop", "hunter2", "~* +@all")
        .start();
    let doctor =
        Machine::with_urls(&format!("redis://shop:@{}", server.address())).redsync(["doctor"]);
    assert_says(&doctor.stdout, &["a user but no password"]);
    doctor.stdout_lacks("percent");
}

#[test]
fn an_unexpanded_variable_is_named_as_such_and_not_shown() {
    let server = RedisServer::builder().password("example").start();
    let address = server.address();

    for url in [
        "${SECRET_URL}".to_owned(),
        "redis://$SECRET_HOST".to_owned(),
        "redis://:hunter2@127.0.0.1:$(SECRET_PORT)".to_owned(),
        "redis://127.0.0.1/{{ .Values.SECRET }}".to_owned(),
        "redis://127.0.0.1?db=${SECRET}".to_owned(),
        "$(SECRET_HOST):6380,password=hunter2".to_owned(),
        format!("redis://:$(SECRET)@{address}"),
        format!("redis://{address}?password_file=$SECRET/password"),
        format!("redis://{address}?password=${{SECRET}}"),
    ] {
        let outcome = Machine::with_urls(&url).redsync(TRY);
        assert_says(&outcome.stderr, &["a variable that was not expanded"]);
        for hidden in ["SECRET", "hunter2", "percent"] {
            outcome.stderr_lacks(hidden);
        }
    }

    let wrong = Machine::with_urls(&format!("redis://:pa$word@{address}")).redsync(TRY);
    wrong.stderr_lacks("variable");
}

#[test]
fn a_password_that_looks_like_a_variable_still_locks() {
    let server = RedisServer::builder().password("$SECRET").start();
    let outcome =
        Machine::with_urls(&format!("redis://:$SECRET@{}", server.address())).redsync(TRY);
    outcome.exits(0);
}

#[test]
fn the_refused_one_of_several_nodes_is_named() {
    let refusal = |node| Machine::new().redsync(["ls", "--node", "redis://a", "--node", node]);
    assert_says(&refusal("127.0.0.1:6380").stderr, &["\"127.0.0.1:6380\""]);
    assert_says(&refusal("cache:6380").stderr, &["\"…\"", "node 2 of 2"]);
}

#[test]
fn a_blank_in_a_list_of_a_schedule_is_named() {
    let refusal = |schedule| Machine::new().redsync(["schedule", schedule]).stderr;
    assert_says(&refusal("0 9 * * mon, wed"), &["a list has a blank"]);
    assert_says(&refusal("0 9 * * mon wed"), &["six fields"]);
}

#[test]
fn lead_warns_even_if_quiet_when_it_stops_what_a_command_left_behind() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lead = |script| machine.redsync(["lead", "-q", "--once", "name", "-c", script]);

    assert_says(&lead("sleep 60 &").stderr, &["left behind", "foreground"]);
    lead("sleep 0.1 & wait").stderr_is("");
    machine.run_sh("name", "sleep 1 &").stderr_is("");

    let stopped = machine.start(["lead", "name", "-c", "sleep 60 & echo > up; wait"]);
    machine.wait_for_file("up");
    stopped.signal(Signal::TERM);
    assert!(!stopped.outcome().stderr.contains("left behind"));
}

#[test]
fn a_server_without_scripts_grants_no_lock() {
    const NO_LUA: &str = "ERR Could not find scripting engine 'lua'";
    let server = RedisServer::start();
    let quirks = ["SCRIPT", "EVAL"].map(|command| Quirk::Refuses(command, NO_LUA));
    let front = Front::before(&server, &quirks);
    let restricted = RedisServer::builder().user("other", "other", "").start();
    restricted.command(&["ACL", "SETUSER", "default", "-@scripting"]);

    for (url, advice) in [
        (front.url(), "load its Lua module"),
        (restricted.url(), "add: ACL SETUSER default +eval +evalsha"),
    ] {
        let outcome = Machine::with_urls(&url).redsync(["lock", "--no-fence", "name"]);
        assert!(fix(&outcome).starts_with(advice), "{outcome}");
    }
    assert_eq!([server.keys(), restricted.keys()].concat(), [""; 0]);

    restricted.command(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]);
    Machine::with_nodes([&restricted]).redsync(TRY).exits(0);
}

#[test]
fn a_script_of_keydb_grants_only_beside_a_write_that_needs_replicas() {
    let server = RedisServer::start();
    let quirks = [
        Quirk::InfoShows("redis_version", "6.3.4"),
        Quirk::Refuses("SET", "NOREPLICAS Not enough good replicas to write."),
    ];
    let front = Front::before(&server, &quirks);
    let machine = Machine::with_urls(&front.url());

    assert_says(&machine.redsync(TRY).stderr, &["too few replicas"]);
    assert_says(&machine.redsync(["doctor"]).stdout, &["KeyDB 6.3.4"]);
}

#[test]
fn a_job_whose_name_is_too_long_for_the_list_runs_with_a_warning() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);

    for (bytes, is_listed) in [(996, true), (997, false)] {
        let name = "y".repeat(bytes);
        let quiet = machine.redsync(["once", "-q", "--schedule", "@daily", &name, "true"]);
        quiet.stderr_lacks("`redsync jobs`");
        let once = machine.redsync(["once", "--schedule", "@daily", &name, "true"]);
        once.exits(0);
        assert_eq!(once.stderr.contains("`redsync jobs`"), !is_listed, "{once}");
    }
}

#[test]
fn a_prefix_of_one_numbered_lock_is_not_expected_of_another() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let mut first = machine.command(["run", "shard1", "true"]);
    crate::support::finish(first.env("REDSYNC_PREFIX", "prod:")).exits(0);

    machine.redsync(["run", "shard2", "true"]).stderr_is("");
    assert_says(
        &machine.redsync(["run", "shard1", "true"]).stderr,
        &["no prefix now"],
    );
}

/// A job reads its records between the grant and the start of its command.
#[test]
fn a_job_on_a_distant_server_names_its_maximum_hold() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.delay(ms(400));
    let once =
        "once --every 1h --unknown run --expiry 6s --max-hold 6s --timeout-factor 0.4 job sleep 60";

    let outcome = Machine::with_urls(&proxy.url()).redsync(once.split(' '));

    outcome.exits(74);
    outcome.stderr_has("reached its maximum hold");
}

#[test]
fn a_variable_that_hides_the_systems_authorities_is_named() {
    let server = RedisServer::builder().tls().start();
    let machine = Machine::with_urls(&format!("rediss://127.0.0.1:{}", server.tls_port()));
    let unrelated = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../redsync/tests/connection/certificates/self_signed.pem"
    );

    for file in [unrelated, "gone.pem", ""] {
        let mut command = machine.command(TRY);
        let outcome = finish(
            command
                .env("SSL_CERT_FILE", file)
                .env_remove("SSL_CERT_DIR"),
        );

        outcome.stderr_has("SSL_CERT_FILE");
    }
}
