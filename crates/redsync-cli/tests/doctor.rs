//! `redsync doctor` names what is wrong with each node, and its exit code says whether clients can
//! take locks.

use crate::support::doctor::{doctor, in_json, sound, without_facts};
use crate::support::{Machine, SOON, finish};
use redsync_testkit::{
    Cluster, Front, Provider, Proxy, Quirk, RedisServer, Sentinels, Stopwatch, secs, servers,
    wait_until,
};

const SERVERS: &str = include_str!("../../../docs/reference/servers.md");
const TROUBLESHOOTING: &str = include_str!("../../../docs/troubleshooting.md");

#[test]
fn three_sound_servers_exit_with_0() {
    let servers: Vec<RedisServer> = (0..3).map(|_| sound().start()).collect();
    let machine = Machine::with_nodes(&servers);
    let [a, b, c] = [0, 1, 2].map(|at| servers[at].url());
    let text = format!("{a}: ok\n{b}: ok\n{c}: ok\n3 of 3 nodes can keep locks; a majority is 2\n");
    assert_eq!(doctor(&machine), (Some(0), text));

    let (object, kinds) = in_json(&machine);
    assert_eq!(
        (&object["can_lock"], kinds.len()),
        (&true.into(), 0),
        "{object}"
    );
    let node = &object["nodes"][0];
    assert_eq!(
        (&node["node"], &node["keeps_locks"]),
        (&a.into(), &true.into()),
        "{object}"
    );
    assert!(
        node["server"].is_string() && node["round_trip_ms"].as_f64().unwrap() > 0.0,
        "{object}"
    );
    assert!(
        node["clock_ahead_ms"].as_i64().unwrap().abs() < 1000,
        "{object}"
    );

    let quiet = machine.redsync(["doctor", "--quiet"]);
    quiet.exits(0);
    quiet.stdout_is("");
    quiet.stderr_is("");
    for server in &servers {
        assert_eq!(server.keys(), [""; 0], "doctor changes nothing");
    }
}

#[test]
fn the_operating_page_shows_the_real_output() {
    let (_, example) = TROUBLESHOOTING.split_once("$ redsync doctor\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    let evicting = sound()
        .config("maxmemory", "100mb")
        .config("maxmemory-policy", "allkeys-lru")
        .start();
    let servers = [sound().start(), evicting, sound().start()];
    servers[2].kill();
    let mut shown = without_facts(example);
    for (at, server) in servers.iter().enumerate() {
        shown = shown.replace(&format!("10.0.0.{}", at + 1), &server.address());
    }
    let machine = Machine::with_nodes(&servers);
    assert_eq!(doctor(&machine), (Some(1), shown.clone()));
    let (object, kinds) = in_json(&machine);
    assert_eq!(
        kinds,
        ["error unreachable", "warning evicts_keys"],
        "{object}"
    );

    let quiet = without_facts(&machine.redsync(["doctor", "-q"]).stdout);
    let sound = format!("{}: ok\n", servers[0].url());
    assert_eq!(
        quiet,
        shown.replace(&sound, ""),
        "quiet leaves out what is well"
    );
}

#[test]
fn a_server_that_is_listed_twice_exits_with_64_like_every_command() {
    let server = sound().start();
    let (first, second) = (server.url(), server.url().replace("127.0.0.1", "localhost"));
    let machine = Machine::with_urls(&format!("{first},{second}"));
    let text = format!(
        "{second}\n  error: it is the same server as {first}, so redsync takes no locks\n    fix: list each server once\n\
         {first}: ok\nno lock can be taken: a server is listed twice\n"
    );
    assert_eq!(doctor(&machine), (Some(64), text));
    machine.redsync(["lock", "job"]).exits(64);
    let (object, kinds) = in_json(&machine);
    assert_eq!(
        (kinds, &object["can_lock"]),
        (vec!["error duplicate".to_owned()], &false.into()),
        "{object}"
    );
}

#[test]
fn a_replica_exits_with_69() {
    let primary = sound().start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    let (code, text) = doctor(&Machine::with_nodes([&replica]));
    let error = format!(
        "  error: it is a replica of 127.0.0.1:{}, and grants no locks\n    fix: name an independent server instead, or its primary; under Sentinel, write \
                 redis+sentinel://HOST:26379/NAME\n",
        primary.port()
    );
    assert_eq!(
        (code, text),
        (
            Some(69),
            format!("{}\n{error}no lock can be taken\n", replica.url())
        )
    );
    assert_eq!(
        in_json(&Machine::with_nodes([&replica])).1,
        ["error replica"]
    );

    // Its primary keeps locks, but a failover may lose them.
    wait_until("the replica is online", SOON, || {
        primary.info("replication").contains("state=online")
    });
    let (code, text) = doctor(&Machine::with_nodes([&primary]));
    let note = "  note: it has replicas: if one takes over this address, it may grant a lock that is still held\n    \
                fix: if a provider or a proxy moves this address, add ?failover=on to the URL; under Sentinel, write \
                redis+sentinel://\n  note: after a failover, it may still grant locks until it notices\n    \
                fix: use fencing tokens; or add a second replica, and then set min-replicas-to-write 1 and \
                min-replicas-max-lag 1 on the primary and its 2 replicas, which stops all writes while \
                no replica follows, as for some seconds after a failover (redsync explain replicas)\n";
    assert_eq!(
        (code, text),
        (
            Some(0),
            format!("{}\n{note}the node can keep locks\n", primary.url())
        )
    );
}

#[test]
fn persistence_is_not_suggested_in_place_of_the_guard_if_the_server_can_fail_over() {
    let server = RedisServer::start();
    let machine = Machine::with_urls(&format!("{}?failover=on", server.url()));

    let (code, text) = doctor(&machine);

    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("fix: turn the restart guard on; "), "{text}");
    assert!(!text.contains("appendfsync"), "{text}");
}

#[test]
fn a_single_server_without_persistence_is_a_warning() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let warning = "  warning: a restart makes it forget who holds its locks (appendonly no)\n    \
                   fix: turn the restart guard on; or turn on persistence on every server";
    let (code, text) = doctor(&machine);
    assert_eq!(code, Some(1));
    assert!(
        text.starts_with(&format!("{}\n{warning}", server.url())),
        "{text}"
    );
    assert_eq!(in_json(&machine).1, ["warning forgets_locks"]);
}

#[test]
fn restarted_servers_exit_with_69_until_they_vote() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let (code, text) = doctor(&machine);
    assert_eq!(code, Some(69), "{text}");
    assert_eq!(
        text.matches(
            "\n  note: it counts as new, restarted or failed over, so it grants no lock for "
        )
        .count(),
        3,
        "{text}"
    );
    assert!(
        text.lines()
            .last()
            .unwrap()
            .starts_with("no lock can be taken for another "),
        "{text}"
    );
    let (object, kinds) = in_json(&machine);
    assert_eq!(
        (kinds, &object["can_lock"]),
        (vec!["note restarted".to_owned(); 3], &false.into()),
        "{object}"
    );
    assert!(
        (1..8100).contains(&object["nodes"][2]["withheld_for_ms"].as_u64().unwrap()),
        "{object}"
    );
}

#[test]
fn a_cluster_member_exits_with_78() {
    let member = sound().config("cluster-enabled", "yes").start();
    let machine = Machine::with_nodes([&member]);
    let error = "  error: it is a member of a cluster, and keeps only some of the locks\n    \
                 fix: write redis+cluster:// in place of redis:// (rediss+cluster:// with TLS), and list the cluster once\n";
    assert_eq!(
        doctor(&machine),
        (
            Some(78),
            format!("{}\n{error}no lock can be taken\n", member.url())
        )
    );
    let (object, kinds) = in_json(&machine);
    assert_eq!(kinds, ["error cluster_member"]);
    assert_eq!(
        object["nodes"][0]["findings"][0]["remedy"], "node",
        "{object}"
    );
}

#[test]
fn a_wrong_password_exits_with_77_if_a_majority_refuses_it() {
    let servers: Vec<RedisServer> = (0..3).map(|_| sound().password("right").start()).collect();
    let urls = |wrong: usize| {
        let login = |at| if at < wrong { "wrong" } else { "right" };
        let urls = servers
            .iter()
            .enumerate()
            .map(|(at, server)| format!("redis://:{}@{}", login(at), server.address()));
        Machine::with_urls(&urls.collect::<Vec<_>>().join(","))
    };
    let (code, text) = doctor(&urls(2));
    let error = "\n  error: wrong user or password (WRONGPASS ";
    assert_eq!((code, text.matches(error).count()), (Some(77), 2), "{text}");
    assert!(
        text.ends_with("no lock can be taken: 1 of 3 nodes can keep locks; a majority is 2\n"),
        "{text}"
    );
    assert!(!text.contains("wrong@"), "{text}");
    let fix = "\n    fix: correct the user and password in the URL";
    assert_eq!(text.matches(fix).count(), 2, "{text}");
    let (code, text) = doctor(&urls(1));
    assert_eq!((code, text.matches(error).count()), (Some(1), 1), "{text}");
    assert_eq!(in_json(&urls(1)).1, ["error refused"]);
}

#[test]
fn a_black_hole_among_the_nodes_delays_the_answer_by_less_than_5_s() {
    let servers: Vec<RedisServer> = (0..3).map(|_| sound().start()).collect();
    let proxy = Proxy::before(&servers[2]);
    proxy.black_hole();
    let machine = Machine::with_urls(&format!(
        "{},{},{}",
        servers[0].url(),
        servers[1].url(),
        proxy.url()
    ));
    let (code, text) = doctor(&machine);
    let error = format!(
        "{}\n  error: it accepts connections but sends nothing within 3s; ",
        proxy.url()
    );
    assert!(text.starts_with(&error), "{text}");
    assert_eq!(
        (code, text.matches(": ok\n").count()),
        (Some(1), 2),
        "{text}"
    );
    let began = Stopwatch::start();
    assert_eq!(in_json(&machine).1, ["error unreachable"]);
    assert!(began.net() < secs(5), "{:?}", began.elapsed());
}

#[test]
fn the_fix_for_missing_permissions_suffices() {
    let server = sound()
        .user("ann", "secret", "~job* &* +@all -zadd -publish -del")
        .start();
    let machine = Machine::with_urls(&format!("redis://ann:secret@{}", server.address()));
    let error = "  error: user ann lacks permissions to take and release locks\n    fix: ACL SETUSER ann +del +zadd\n";
    let node = server.url();
    assert_eq!(
        doctor(&machine),
        (Some(77), format!("{node}\n{error}no lock can be taken\n"))
    );
    server.command(&["ACL", "SETUSER", "ann", "+del", "+zadd"]);

    let warning = "  warning: it does not notify waiters, so they get a free lock up to a third of its expiry late\n    \
                   fix: ACL SETUSER ann +publish &redsync:grants:*\n";
    assert_eq!(
        doctor(&machine),
        (
            Some(1),
            format!("{node}\n{warning}the node can keep locks\n")
        )
    );
    server.command(&["ACL", "SETUSER", "ann", "+publish"]);
    assert_eq!(
        doctor(&machine),
        (Some(0), format!("{node}: ok\nthe node can keep locks\n"))
    );
}

#[test]
fn the_documented_permissions_suffice_for_doctor() {
    let (_, rules) = SERVERS
        .split_once("ACL SETUSER redsync on >PASSWORD")
        .unwrap();
    let rules = rules
        .split_once("```")
        .unwrap()
        .0
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let server = sound().user("redsync", "secret", rules).start();
    let (code, text) = doctor(&Machine::with_urls(&format!(
        "redis://redsync:secret@{}",
        server.address()
    )));
    assert_eq!((code, text.contains(": ok\n")), (Some(0), true), "{text}");
}

#[test]
fn a_local_store_shows_its_file_its_mode_and_the_free_space() {
    let machine = Machine::new();
    let outcome = machine.redsync(["doctor"]);
    let path = machine.path("state/redsync/locks.db");
    outcome.exits(0);
    outcome.stderr_is("");
    outcome.stdout_has(&format!(" only: {} (mode 0600, ", path.display()));
    outcome.stdout_ends_with("B free): ok\nthe store can keep locks, for this machine only\n");

    // No file may grow, as on a full disk.
    let script = "(trap '' XFSZ; ulimit -f 0; $redsync doctor; echo \"code $?\") | cat";
    let full = finish(&mut machine.shell(script));
    full.stdout_ends_with("\nno lock can be taken\ncode 73\n");

    let url = "sqlite:///no/such/directory/locks.db";
    let (code, text) = doctor(&Machine::with_urls(url));
    assert_eq!(code, Some(73), "{text}");
    assert!(text.starts_with(&format!("{url}\n  error: ")), "{text}");
}

#[test]
fn each_primary_of_a_cluster_is_examined() {
    let cluster = Cluster::start();
    let evicting = cluster.server(1);
    evicting.command(&[
        "CONFIG",
        "SET",
        "maxmemory",
        "1gb",
        "maxmemory-policy",
        "allkeys-lru",
    ]);
    let machine = Machine::with_urls(&cluster.url());
    let guarded = machine.redsync(["doctor", "--restart-guard", "on"]);
    assert_eq!(
        guarded.code,
        Some(69),
        "a new cluster does not vote yet: {guarded}"
    );
    let (code, text) = doctor(&machine);
    assert_eq!(
        code,
        Some(1),
        "without the restart guard, `run` gets a lock at once: {text}"
    );
    let warnings: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("  warning"))
        .collect();
    let evicts = format!("  warning: {}: it evicts keys", evicting.address());
    assert!(
        text.contains("less than 10s (cluster-node-timeout 1000)\n    fix: use --expiry 10s\n"),
        "{text}"
    );
    assert!(
        matches!(warnings.as_slice(), [one] if one.starts_with(&evicts)),
        "{text}"
    );
}

#[test]
fn behind_a_proxy_it_says_what_it_cannot_see_and_nothing_false() {
    let member = Quirk::Answers(
        "CLUSTER INFO",
        "cluster_size:3\r\ncluster_slots_ok:16384\r\n",
    );
    let before_a_cluster = Provider::Envoy
        .quirks()
        .into_iter()
        .filter(|it| !matches!(it, Quirk::Refuses("CLUSTER", _)));
    let all = [
        Provider::Twemproxy.quirks(),
        Provider::Envoy.quirks(),
        before_a_cluster.chain([member]).collect(),
    ];
    for quirks in all {
        let shards = servers(2);
        let front = Front::before_shards(&shards, &quirks);
        let machine = Machine::with_urls(&front.url());
        let (code, text) = doctor(&machine);
        assert!(
            code == Some(0) && text.contains("cannot see restarts, replicas or eviction"),
            "{text}"
        );
        assert_eq!(
            in_json(&machine).1,
            [
                "note no_subscription",
                "note cautious",
                "note hidden_eviction"
            ]
        );
    }
}

#[test]
fn it_warns_of_a_user_who_may_write_no_marker_until_its_fix_is_applied() {
    let rules = "~lock:* ~{lock:*}:redsync:* &* +@all";
    let server = sound()
        .user("narrow", "secret", rules)
        .user(
            "documented",
            "secret",
            format!("{rules} ~{{*}}:redsync:ledger"),
        )
        .start();
    let machine = |user: &str, query: &str| {
        let url = server.url().replace("://", &format!("://{user}:secret@"));
        Machine::with_urls(&(url + query)).with_default_restart_guard()
    };
    let warns = |user, query| {
        let (_, kinds) = in_json(&machine(user, query));
        kinds.contains(&"warning denied_marker".to_owned())
    };
    assert!(!warns("narrow", ""), "there is no replica yet");

    let _replica = RedisServer::builder().replica_of(&server).start();
    wait_until("the replica is listed", SOON, || {
        server.info("replication").contains("connected_slaves:1")
    });

    assert!(warns("narrow", ""));
    assert!(!warns("narrow", "?failover=off"));
    assert!(!warns("documented", ""));

    let (_, text) = doctor(&machine("narrow", ""));
    let fix = "fix: run on every server: ACL SETUSER narrow '~{}:redsync:marker*'\n";
    assert!(text.contains(fix), "{text}");
    server.command(&["ACL", "SETUSER", "narrow", "~{}:redsync:marker*"]);
    assert!(!warns("narrow", ""));
}

#[test]
fn it_says_that_it_cannot_see_hidden_replicas() {
    let server = sound().start();
    let front = Front::before(&server, &Provider::AzureStandard.quirks());
    let machine = Machine::with_urls(&front.url());

    assert_eq!(doctor(&machine).0, Some(0));
    assert_eq!(
        in_json(&machine).1,
        ["note cautious", "note hidden_replicas"]
    );
}

#[test]
fn dragonfly_gets_a_remedy_for_restarts_that_it_has() {
    let dragonfly = Provider::Dragonfly.start();
    let (code, text) = doctor(&Machine::with_urls(&dragonfly.url()));
    assert!(
        code == Some(1) && text.contains("fix: turn the restart guard on\n"),
        "{text}"
    );
}

#[test]
fn a_clock_is_read_from_integers_too() {
    let server = sound().start();
    let front = Front::before(&server, &Provider::Dragonfly.quirks());
    let (report, _) = in_json(&Machine::with_urls(&front.url()));
    assert!(report["nodes"][0]["clock_ahead_ms"].is_number(), "{report}");
}

#[test]
fn a_lag_in_writes_is_no_warning_and_a_guard_that_cannot_work_is_not_advised() {
    let primary = sound().start();
    let _replica = sound().replica_of(&primary).start();
    wait_until("the replica follows", secs(30), || {
        let replication = primary.command(&["INFO", "replication"]);
        replication.text().contains("state=online")
    });

    for quirks in [
        Provider::Dragonfly.quirks(),
        vec![Quirk::BarsInScripts("INFO")],
    ] {
        let front = Front::before(&primary, &quirks);
        let (_, text) = doctor(&Machine::with_urls(&front.url()));
        assert!(text.contains("the failover guard cannot work"), "{text}");
        assert!(
            !text.contains("failover=on") && !text.contains("240"),
            "{text}"
        );
    }
}

#[test]
fn a_command_warns_of_a_node_only_for_what_is_a_warning_here() {
    let sentinels = Sentinels::start();
    let primary = sentinels.server(0);
    let writable = sound()
        .config("replica-read-only", "no")
        .replica_of(primary)
        .start();
    for (url, finding) in [
        (sentinels.url("mymaster"), "warning failover"),
        (format!("{}?failover=on", primary.url()), "note failover"),
        (
            format!("{}?failover=off", writable.url()),
            "warning replica",
        ),
    ] {
        let machine = Machine::with_urls(&url);
        let (kinds, status) = (in_json(&machine).1, machine.redsync(["status", "job"]));
        assert!(kinds.iter().any(|kind| kind == finding), "{url}: {kinds:?}");
        assert_eq!(
            status.stderr.contains("puts locks at risk"),
            finding.starts_with("warning"),
            "{status}"
        );
    }
}

#[test]
fn a_server_is_slow_or_not_by_the_given_expiry_and_timeout_factor() {
    let server = sound().start();
    let proxy = Proxy::before(&server);
    proxy.delay(redsync_testkit::ms(20));
    let machine = Machine::with_urls(&proxy.url());
    let with = |expiry, factor| {
        machine.redsync(["doctor", "--expiry", expiry, "--timeout-factor", factor])
    };

    with("1s", "0.05").stdout_has("may take only 50ms");
    with("40s", "0.05").exits(0);
    with("1s", "0.99").exits(0);
}

#[test]
fn an_expiry_that_locks_would_refuse_is_refused() {
    let server = RedisServer::start();
    let machine = Machine::with_urls(&(server.url() + "?failover=on")).with_default_restart_guard();

    machine.redsync(["doctor", "--expiry", "24s"]).exits(64);
    machine.redsync(["doctor", "--max-expiry", "5s"]).exits(69);
}

#[test]
fn doctor_refuses_an_expiry_and_a_prefix_that_run_refuses() {
    let machine = Machine::new();
    let prefix = "p".repeat(513);
    for option in [["--expiry", "1ms"], ["--prefix", &prefix]] {
        let refusal = machine.redsync(["run", option[0], option[1], "job", "true"]);

        let outcome = machine.redsync(["doctor", option[0], option[1]]);

        outcome.exits(64);
        assert_eq!(outcome.stderr.lines().last(), refusal.stderr.lines().last());
    }
}

#[test]
fn dead_sentinels_get_a_note_and_a_warning_once_the_rest_are_no_majority() {
    let watched = Sentinels::start();
    let machine = Machine::with_urls(&watched.url("mymaster"));
    let found = || {
        let mut kinds = in_json(&machine).1.into_iter();
        kinds.find(|kind| kind.ends_with("missing_sentinels"))
    };
    wait_until("all sentinels answer", SOON, || found().is_none());

    watched.sentinels()[1].kill();
    assert_eq!(found().as_deref(), Some("note missing_sentinels"));

    watched.sentinels()[2].kill();
    assert_eq!(found().as_deref(), Some("warning missing_sentinels"));
}

#[test]
fn sentinels_that_the_url_omits_count_towards_the_majority() {
    let watched = Sentinels::start();
    let found = |count: usize| {
        let named = watched.sentinels()[..count].iter();
        let hosts: Vec<String> = named.map(|it| format!("127.0.0.1:{}", it.port())).collect();
        let url = format!("redis+sentinel://{}/mymaster", hosts.join(","));
        let mut kinds = in_json(&Machine::with_urls(&url)).1.into_iter();
        kinds.find(|kind| kind.ends_with("missing_sentinels"))
    };
    wait_until("all sentinels work", SOON, || found(2).is_none());

    watched.sentinels()[1].kill();
    wait_until("two of three are a majority", SOON, || {
        found(2).as_deref() == Some("note missing_sentinels")
    });

    watched.sentinels()[2].kill();
    wait_until("the last one reports the others", SOON, || {
        found(1).as_deref() == Some("warning missing_sentinels")
    });
}
