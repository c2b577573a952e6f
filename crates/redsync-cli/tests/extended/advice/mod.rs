//! Each test does exactly what `doctor` advises about a server setting or the URL, with the procedure that
//! `redsync explain` prints. The promised effect must
//! follow, and locks must still work. An application on the same server must keep its keys, and its
//! writes may stop only where the advice has said so.

mod bystander;
mod operator;
mod restarts;

use std::fmt::Display;
use std::time::Duration;

use redsync::inspect::Search;
use redsync::node::Expiry;
use redsync::redis::{Finding, RedisNode, Severity};
use redsync::{Builder, ErrorKind, LockOptions, Mutex, Redsync};
use redsync_testkit::{
    Cluster, Front, Provider, Proxy, Quirk, RedisServer, Sentinels, ServerBuilder, Stopwatch, ms,
    secs, wait_until,
};
use tokio::time::{sleep, timeout};

use self::bystander::Bystander;
use self::operator::{change_setting, enter, explained, follow, parameter_in, word_after};
use crate::support::SOON;

#[tokio::test(flavor = "multi_thread")]
async fn with_noeviction_a_full_server_keeps_its_locks() {
    let server = with_snapshots().config("maxmemory", "4mb");
    let server = server.config("maxmemory-policy", "allkeys-lru").start();

    let fix = fix_for(&server.url(), "evicts_keys").await;
    let application = Bystander::during(&server, || follow(&fix, [&server]));
    server.stop();
    server.restart();

    application.assert_unharmed(&server);
    assert_lacks(&server.url(), "evicts_keys").await;
    let guard = long(&server.url()).lock().await.unwrap();
    server.command(&["SETRANGE", "large", "5000000", "x"]);
    assert_contains(&fix, &["another server", "refuse writes"]);
    application.assert_stopped(&server, "OOM");
    assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));

    let fix = fix_for(&server.url(), "refused").await;
    change_setting(&fix, "maxmemory", "100mb", &server);
    application.assert_unharmed(&server);
    guard.unlock().await.unwrap();
    server.stop();
    server.restart();
    application.assert_unharmed(&server);
    assert_free(&long(&server.url())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advised_persistence_a_lock_outlasts_a_crash() {
    for has_log in ["no", "yes"] {
        let server = with_snapshots().config("appendonly", has_log).start();

        let fix = fix_for(&server.url(), "forgets_locks").await;
        assert!(fix.starts_with("turn the restart guard on"), "{fix}");
        assert_contains(&fix, &["slows every write", "out of order"]);
        assert!(!fix.contains("append"), "{fix}");
        let application = Bystander::during(&server, || follow(&fix, [&server]));
        server.stop();
        server.restart();

        application.assert_unharmed(&server);
        assert_lacks(&server.url(), "forgets_locks").await;
        let _guard = long(&server.url()).lock().await.unwrap();
        server.kill();
        server.restart();
        assert!(long(&server.url()).try_lock().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn until_the_first_append_only_file_is_written_the_advice_is_to_wait() {
    let server = with_snapshots().start();
    server.command(&["SET", "order", "paid"]);
    // The rewrite then takes a minute.
    enter("CONFIG SET rdb-key-save-delay 60000000", &server);
    enter("CONFIG SET appendonly yes", &server);

    let procedure = explained(&fix_for(&server.url(), "forgets_locks").await);

    enter("CONFIG SET appendonly no", &server);
    let (before, _) = procedure.split_once("  appendonly yes\n").unwrap();
    assert_contains(before, &["aof_last_bgrewrite_status:ok"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_restart_guard_is_not_advised_where_it_would_refuse_every_lock() {
    let server = RedisServer::builder().config("appendonly", "no").start();
    let front = Front::before(&server, &Provider::RedisEnterprise.quirks());

    let fix = fix_for(&front.url(), "forgets_locks").await;

    assert_contains(&fix, &["the restart guard cannot work"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advice_for_a_shorter_pause_a_cut_off_primary_stops_in_time() {
    let hidden = Provider::ElastiCache.quirks();
    for (quirks, query) in [
        (&[][..], "?failover=on"),
        (&hidden, "?failover=on"),
        (&[], "?failover=5s"),
    ] {
        let servers = with_replicas(2);
        let front = Front::before(&servers[0], quirks);

        let advice = report_of(&(front.url() + query)).await;
        assert_contains(
            &advice,
            &["its 2 replicas", "make it 13 s", "stops all writes"],
        );
        let application = Bystander::during(&servers[0], || follow(&advice, &servers));
        let query = parameter_in(&advice).unwrap_or(query.into());

        let url = front.url() + &query;
        let examined = examine(&url, true).await;
        assert_eq!(examined.failover_pause.unwrap().as_secs(), 13);
        assert_lacks(&url, "unbacked_cut_off").await;
        assert_stops_within(secs(3), &servers, &url, &application).await;
        assert_free(&long(&(servers[1].url() + &query))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_finding_about_a_cut_off_primary_names_settings_that_stop_it() {
    for (query, kind) in [
        ("?failover=on", "failover"),
        ("?failover=on", "slow_failover"),
        ("?failover=3s", "unbacked_cut_off"),
    ] {
        let servers = with_replicas(2);

        let fix = fix_for(&(servers[0].url() + query), kind).await;
        let advice = report_of(&(servers[0].url() + query)).await;
        assert_eq!(
            advice.matches("min-replicas-to-write 1").count(),
            1,
            "{advice}"
        );
        let application = Bystander::during(&servers[0], || follow(&fix, &servers));

        let url = servers[0].url() + query;
        assert_lacks(&url, kind).await;
        assert_stops_within(secs(3), &servers, &url, &application).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_lack_the_settings_are_named_until_they_have_them() {
    let servers = with_replicas(2);
    let url = servers[0].url() + "?failover=on";
    wait_until("both replicas are listed", SOON, || {
        servers[0].info("replication").contains("slave1:")
    });
    follow("(redsync explain replicas)", &servers[..2]);

    let findings = findings_of(&url).await;

    let note = findings
        .iter()
        .find(|it| it.kind == "replica_lacks_settings");
    let note = note.unwrap();
    assert_contains(
        &note.message,
        &[&format!("the replica {},", servers[2].address())],
    );
    follow(note.fix.as_ref().unwrap(), &servers);
    assert_lacks(&url, note.kind).await;

    servers[2].pause();
    assert_contains(
        &fix_for(&url, "replica_unchecked").await,
        &["min-replicas-max-lag 1"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_failover_time_gets_a_note_if_either_setting_is_missing() {
    for setting in ["min-replicas-to-write", "min-replicas-max-lag"] {
        let servers = with_replicas(1);
        servers[0].command(&["CONFIG", "SET", setting, "1"]);

        fix_for(&(servers[0].url() + "?failover=3s"), "unbacked_cut_off").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_lag_shortens_the_pause_only_if_the_server_checks_it() {
    let servers = with_replicas(1);
    for (needed, lag, time, pause) in [
        ("0", "1", "on", 22),
        ("1", "0", "on", 22),
        ("0", "20", "on", 32),
        ("1", "5", "on", 17),
        ("0", "1", "3s", 13),
    ] {
        servers[0].command(&["CONFIG", "SET", "min-replicas-to-write", needed]);
        servers[0].command(&["CONFIG", "SET", "min-replicas-max-lag", lag]);

        let examined = examine(&format!("{}?failover={time}", servers[0].url()), true).await;

        assert_eq!(
            examined.failover_pause.unwrap().as_secs(),
            pause,
            "{needed} {lag}"
        );
        let has_note = examined
            .findings
            .iter()
            .any(|it| it.kind == "unbacked_cut_off");
        assert_eq!(has_note, time == "3s");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advice_for_three_replicas_only_one_side_of_a_partition_writes() {
    let servers = with_replicas(3);
    let url = servers[0].url() + "?failover=on";
    let fix = fix_for(&url, "failover").await;
    follow(&fix.replace("write 2", "write 1"), &servers);
    let fix = fix_for(&url, "unbacked_cut_off").await;
    let application = Bystander::during(&servers[0], || follow(&fix, &servers));
    assert_lacks(&url, "unbacked_cut_off").await;
    application.await_copy_on(&servers[1]);
    let join_second = |number: usize| {
        servers[number].command(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()])
    };

    servers[1].command(&["REPLICAOF", "NO", "ONE"]);
    application.assert_unharmed(&servers[0]);
    join_second(2);
    application.assert_stopped(&servers[0], "NOREPLICAS");
    join_second(3);
    application.assert_unharmed(&servers[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn under_sentinel_no_time_silences_the_note_of_too_few_required_replicas() {
    let servers = with_replicas(3);
    let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", servers[0].port());
    let sentinel = sentinel.start();
    let url = format!("redis+sentinel://{}/main", sentinel.address());
    assert_lacks(&url, "unbacked_cut_off").await;
    enter("CONFIG SET min-replicas-to-write 1", &servers[0]);

    let mut fix = String::new();
    for query in ["", "?failover=3s", "?failover=12s", "?failover=60s"] {
        fix = fix_for(&(url.clone() + query), "unbacked_cut_off").await;
        assert_eq!(parameter_in(&fix), None, "{fix}");
    }

    follow(&fix, &servers);
    assert_lacks(&url, "unbacked_cut_off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn under_sentinel_the_settings_stand_once_and_fit_the_replicas() {
    for (count, words) in [
        (
            0,
            "add two replicas, and then set min-replicas-to-write 1 and",
        ),
        (
            1,
            "add a second replica, and then set min-replicas-to-write 1 and",
        ),
        (2, "or set min-replicas-to-write 1 and"),
        (3, "or set min-replicas-to-write 2 and"),
    ] {
        let servers = with_replicas(count);
        let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", servers[0].port());
        let sentinel = sentinel.start();

        let report = report_of(&format!("redis+sentinel://{}/main", sentinel.address())).await;

        assert_contains(&report, &[words]);
        assert_eq!(
            report.matches("min-replicas-max-lag 1").count(),
            1,
            "{report}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_of_a_cluster_that_refuses_the_login_gets_a_note() {
    let cluster = Cluster::with_node_timeout(secs(20));
    for member in &cluster.servers()[..5] {
        enter("ACL SETUSER app on >secret ~* &* +@all", member);
    }
    let url = format!("redis+cluster://app:secret@{}", cluster.server(0).address());

    for url in [url.clone(), url.clone() + "?failover=off"] {
        let findings = findings_of(&url).await;
        let note = findings
            .iter()
            .find(|it| it.kind == "replica_refuses_login");
        let note = note.unwrap();
        assert_eq!(note.severity, Severity::Note);
        assert_contains(&note.message, &[&cluster.server(5).address()]);
    }

    enter("ACL SETUSER app on >secret ~* &* +@all", cluster.server(5));
    assert_lacks(&url, "replica_refuses_login").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_another_timeout_are_named_until_either_fix_is_made() {
    let cluster = Cluster::with_node_timeout(secs(20));
    for number in [1, 4] {
        enter(
            "CONFIG SET cluster-node-timeout 30000",
            cluster.server(number),
        );
    }
    cluster.server(5).pause();
    // Neither a member's second name nor a server outside the cluster may count.
    let outsider = RedisServer::builder().config("cluster-node-timeout", "90000");
    let outsider = outsider.start();
    let (member, alias) = (cluster.server(0).address(), cluster.server(1).port());
    let url = format!(
        "redis+cluster://{member},localhost:{alias},{}",
        outsider.address()
    );

    let examined = examine(&url, true).await;

    assert_eq!(examined.failover_pause.unwrap().as_secs(), 41);
    assert!(
        examined
            .findings
            .iter()
            .all(|it| it.severity < Severity::Error)
    );
    let note = examined
        .findings
        .iter()
        .find(|it| it.kind == "node_timeouts_differ")
        .unwrap();
    let is_named = |number: &usize| note.message.contains(&cluster.server(*number).address());
    assert_eq!((0..6).filter(is_named).collect::<Vec<_>>(), [1, 4]);
    assert!(!note.message.contains("localhost"), "{}", note.message);

    cluster.server(5).resume();
    let fix = note.fix.as_ref().unwrap();
    assert_lacks(&(url.clone() + &parameter_in(fix).unwrap()), note.kind).await;
    follow(fix, (0..6).map(|number| cluster.server(number)));
    assert_lacks(&url, note.kind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advised_permission_a_lock_can_wait_for_replicas() {
    let servers = with_replicas(2);
    enter("ACL SETUSER app on >secret ~* &* +@all -wait", &servers[0]);
    let url = format!("redis://app:secret@{}?failover=on", servers[0].address());
    assert_lacks(&url, "permissions").await;

    let url = url + "&replicas=1";
    let fix = fix_for(&url, "permissions").await;
    let application = Bystander::during(&servers[0], || enter(&fix, &servers[0]));

    long(&url)
        .wait(SOON)
        .lock()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    servers[1].kill();
    application.assert_unharmed(&servers[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_wait_is_told_to_ask_for_no_replicas() {
    let server = RedisServer::builder()
        .config("rename-command", "WAIT HIDDEN")
        .start();

    let fix = fix_for(&(server.url() + "?replicas=1"), "refused").await;

    assert_contains(&fix, &["replace replicas=N with failover=on"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_listing_fails_and_advises_all_that_it_needs() {
    let server = RedisServer::start();
    let _guard = long(&server.url()).lock().await.unwrap();
    for denied in ["-getrange", "-scan -getrange -exists", "-exists", "-pttl"] {
        enter(
            &format!("ACL SETUSER app on >secret ~* +@all {denied}"),
            &server,
        );
        let locks = client_for([format!("redis://app:secret@{}", server.address())]);
        let list = async || locks.list(&Search::everything()).await.unwrap();

        let error = list().await.failures[0].to_string();
        let command = &error[error.find("ACL SETUSER").unwrap()..];
        let application = Bystander::during(&server, || enter(command, &server));

        assert_eq!(list().await.held().count(), 1, "{denied}");
        application.assert_unharmed(&server);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advised_limit_a_server_accepts_another_client() {
    let server = RedisServer::start();
    let application = Bystander::during(&server, || ());
    let mut operator = redsync_testkit::Client::connect(server.address()).unwrap();
    operator.ask(&["CONFIG", "SET", "maxclients", "1"]).unwrap();

    let said = findings_of(&server.url()).await.remove(0).message;
    let setting = word_after("raise", &said).unwrap();
    operator.ask(&["CONFIG", "SET", setting, "100"]).unwrap();

    assert_free(&long(&server.url())).await;
    application.assert_unharmed(&server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_time_below_the_timeout_of_a_cluster_gets_a_note() {
    let cluster = Cluster::with_node_timeout(secs(15));
    let url = format!("redis+cluster://{}", cluster.server(0).address());

    let fix = fix_for(&format!("{url}?failover=2s"), "unbacked_cut_off").await;

    assert_lacks(&(url + &parameter_in(&fix).unwrap()), "unbacked_cut_off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advice_for_sentinels_a_holder_outlasts_a_crash() {
    let watched = Sentinels::builder().unhurried(secs(30)).start();
    let url = watched.url("mymaster");

    let fix = fix_for(&url, "slow_failover").await;
    let (_on_client, fix) = fix.split_once("; or ").unwrap();
    let advice = report_of(&url).await;
    let servers = (0..3).map(|number| watched.server(number));
    let application = Bystander::during(watched.server(0), || {
        follow(&advice, servers.chain(watched.sentinels()));
    });
    (1..3).for_each(|number| application.await_copy_on(watched.server(number)));

    assert_outlasts(&url, fix, &[watched.server(0)], || {
        _ = watched.kill_primary();
    })
    .await;
    application.assert_unharmed(watched.server(watched.await_new_primary(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advice_for_a_cluster_a_holder_outlasts_a_crash() {
    let cluster = Cluster::with_node_timeout(secs(15));
    let members = || (0..6).map(|number| cluster.server(number));

    let shorter = examine(&cluster.url(), true).await.shorter_pause.unwrap();
    let fix = fix_for(&cluster.url(), "slow_failover").await;
    let (_on_client, fix) = fix.split_once("; or ").unwrap();
    let advice = report_of(&cluster.url()).await;
    let owner = cluster.owner(cluster.slot_of("name"));
    let application = Bystander::during(cluster.server(owner), || follow(&advice, members()));
    application.await_copy_on(cluster.server(owner + 3));

    let pause = examine(&cluster.url(), true).await.failover_pause.unwrap();
    assert!(
        shorter.contains(&format!("make it {} s", pause.as_secs())),
        "{shorter}"
    );
    let primaries: Vec<_> = members().take(3).collect();
    assert_outlasts(&cluster.url(), fix, &primaries, || {
        cluster.kill_primary(owner);
    })
    .await;
    application.assert_unharmed(cluster.server(cluster.await_failover(owner)));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_failover_on_a_replica_that_lacks_a_lock_does_not_grant_it() {
    for query in ["", "?failover=off"] {
        let servers = with_replicas(1);
        let address = Proxy::before(&servers[0]);

        let fix = fix_for(&(address.url() + query), "unguarded_failover").await;
        assert_contains(&fix, &["failover=on"]);
        let url = address.url() + "?failover=on";

        let locks = || patient_builder().urls([&url]).build().unwrap();
        end_first_pause(&locks(), &[&servers[0]]).await;
        servers[1].command(&["REPLICAOF", "NO", "ONE"]);
        let _guard = locks().mutex("name").lock().await.unwrap();
        address.lead_to(&servers[1]);
        let error = locks().mutex("name").try_lock().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NoQuorum);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_advised_replicas_locks_go_on_while_one_is_missing() {
    let mut servers = with_replicas(0);
    let url = servers[0].url() + "?failover=on&replicas=1";
    let mut add_replica = || servers.push(RedisServer::builder().replica_of(&servers[0]).start());

    assert_eq!(
        fix_for(&url, "too_few_replicas").await,
        "start the other replicas"
    );
    add_replica();
    assert!(
        fix_for(&url, "no_spare_replica")
            .await
            .starts_with("add a replica")
    );
    add_replica();

    assert_lacks(&url, "no_spare_replica").await;
    servers[1].kill();
    let locks = client_for([url]);
    locks
        .mutex("name")
        .wait(SOON)
        .lock()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_second_replica_the_new_primary_grants_locks() {
    let mut servers = with_replicas(1);
    servers[0].command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);

    assert_eq!(
        fix_for(&servers[0].url(), "one_replica").await,
        "add a second replica"
    );
    servers.push(RedisServer::builder().replica_of(&servers[0]).start());

    assert_lacks(&servers[0].url(), "one_replica").await;
    let application = Bystander::during(&servers[0], || {
        for server in &servers {
            enter("CONFIG SET min-replicas-to-write 1", server);
        }
    });
    application.await_copy_on(&servers[1]);
    promote_second(&servers);
    application.assert_unharmed(&servers[1]);
    assert_free(&long(&servers[1].url())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_advised_url_grants_a_lock() {
    let (servers, member, watched) = (with_replicas(1), cluster_of_one(), Sentinels::start());
    let (plain, sharded) = (servers[0].url(), Provider::ElastiCacheCluster.start());
    let (shard, sentinel) = (
        sharded.servers()[0].address(),
        watched.sentinels()[0].address(),
    );
    let secured = RedisServer::builder().password("secret").start();
    let azure = Front::before(&servers[0], &Provider::AzureStandard.quirks());
    let refusal = Quirk::Refuses("CLUSTER", "ERR command is not allowed");
    let cloud = Front::before(&servers[0], &[refusal]);
    let as_cluster = |url: &str| url.replace("redis:", "redis+cluster:");

    for (url, advice, corrected) in [
        (servers[1].url(), "or its primary", plain.clone()),
        (
            format!("redis://{shard}"),
            "redis+cluster://",
            format!("redis+cluster://{shard}"),
        ),
        (
            format!("redis://{sentinel}"),
            "redis+sentinel://",
            format!("redis+sentinel://{sentinel}/mymaster"),
        ),
        (as_cluster(&plain), "redis://HOST", plain.clone()),
        (as_cluster(&cloud.url()), "redis://HOST", cloud.url()),
        (
            azure.url() + "?failover=on",
            "?failover=off",
            azure.url() + "?failover=off",
        ),
        (
            format!("{plain}/99"),
            "a smaller number",
            format!("{plain}/1"),
        ),
        (member.url() + "/1", "remove the number", member.url()),
        (
            format!("redis://{}", secured.address()),
            "redis://:PASSWORD@HOST",
            secured.url(),
        ),
    ] {
        let findings = findings_of(&url).await;
        let said = format!("{} {:?}", findings[0].message, findings[0].fix);
        assert_contains(&said, &[advice]);
        long(&corrected)
            .lock()
            .await
            .unwrap()
            .unlock()
            .await
            .unwrap();
    }
}

/// Cuts the primary off, and promotes its first replica. The primary must then refuse a lock after `time`.
async fn assert_stops_within(
    time: Duration,
    servers: &[RedisServer],
    url: &str,
    application: &Bystander,
) {
    application.await_copy_on(&servers[1]);
    let mutex = client_for([url.to_owned()]).mutex("name").wait(SOON);
    mutex.lock().await.unwrap().unlock().await.unwrap();

    // A frozen replica keeps its connection, as one behind a partition does.
    servers[1..].iter().for_each(RedisServer::pause);
    // The claim is about time: after this long, the primary must refuse writes.
    let began = Stopwatch::start();
    while began.net() < time {
        sleep(ms(50)).await;
    }

    assert_contains(&mutex.try_lock().await.unwrap_err(), &["NOREPLICAS"]);
    servers[1..].iter().for_each(RedisServer::resume);
    promote_second(servers);
    application.assert_unharmed(&servers[1]);
}

/// Takes a lock with the expiry that `fix` names. The holder must keep it through the `crash`.
async fn assert_outlasts(url: &str, fix: &str, primaries: &[&RedisServer], crash: impl FnOnce()) {
    let seconds = word_after("--expiry", fix).unwrap().trim_end_matches('s');
    let expiry = secs(seconds.parse().unwrap());
    let builder = patient_builder().expiry(expiry).max_expiry(expiry);
    let locks = builder.urls([url]).build().unwrap();
    end_first_pause(&locks, primaries).await;
    let guard = locks.mutex("name").lock().await.unwrap();
    for primary in primaries {
        primary.command(&["WAIT", "1", "100"]);
    }

    // The crash comes just after a renewal, which leaves room for a busy machine.
    guard.extend().await.unwrap();
    crash();

    assert!(timeout(expiry, guard.lost()).await.is_err());
    guard.unlock().await.unwrap();
}

async fn end_first_pause(locks: &Redsync, primaries: &[&RedisServer]) {
    locks
        .list(&Search::matching("none").unwrap())
        .await
        .unwrap();
    for primary in primaries {
        primary.age_markers();
        // A client does not believe a marker that gets older while it is connected.
        primary.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    }
}

/// A server that keeps its data in snapshots, as by default.
fn with_snapshots() -> ServerBuilder {
    let server = RedisServer::builder().persistent().config("save", "3600 1");
    server
        .config("appendonly", "no")
        .config("appendfsync", "everysec")
}

/// Starts a primary, and then so many replicas.
fn with_replicas(count: usize) -> Vec<RedisServer> {
    let mut servers = vec![RedisServer::start()];
    for _ in 0..count {
        servers.push(RedisServer::builder().replica_of(&servers[0]).start());
    }
    servers
}

/// Makes the second server the primary of the third.
fn promote_second(servers: &[RedisServer]) {
    servers[1].command(&["REPLICAOF", "NO", "ONE"]);
    servers[2].command(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()]);
    wait_until("the new primary writes", SOON, || {
        servers[1].accepts(&["SET", "probe", ""])
    });
}

fn long(url: &str) -> Mutex {
    client_for([url.to_owned()]).mutex("name").expiry(secs(10))
}

async fn examine(url: &str, restart_guard: bool) -> redsync::redis::Examination {
    try_examine(url, restart_guard).await.unwrap()
}

async fn try_examine(
    url: &str,
    restart_guard: bool,
) -> Result<redsync::redis::Examination, Finding> {
    let [expiry, max_expiry] = [8, 10].map(|seconds| Expiry::new(secs(seconds)).unwrap());
    let node = RedisNode::open(url).unwrap();
    Ok(node
        .examine(expiry, Some(max_expiry), restart_guard)
        .await?)
}

async fn findings_of(url: &str) -> Vec<Finding> {
    let examined = try_examine(url, false).await;
    examined.map_or_else(|finding| vec![finding], |it| it.findings)
}

/// Returns the fix of the finding of this `kind`, or else its message.
async fn fix_for(url: &str, kind: &str) -> String {
    let findings = findings_of(url).await;
    let finding = findings.iter().find(|it| it.kind == kind);
    let finding = finding
        .unwrap_or_else(|| panic!("no {kind}: {findings:?}"))
        .clone();
    finding.fix.unwrap_or(finding.message)
}

async fn assert_lacks(url: &str, kind: &str) {
    let findings = findings_of(url).await;
    assert!(findings.iter().all(|it| it.kind != kind), "{findings:?}");
}

/// Returns all fixes in `doctor`'s order, and its line on the pause.
async fn report_of(url: &str) -> String {
    let examined = examine(url, true).await;
    let fixes = examined.findings.into_iter().filter_map(|it| it.fix);
    let lines: Vec<_> = fixes.chain(examined.shorter_pause).collect();
    lines.join("\n")
}

fn cluster_of_one() -> RedisServer {
    let server = RedisServer::builder()
        .config("cluster-enabled", "yes")
        .start();
    let slots: Vec<String> = (0..16_384).map(|slot| slot.to_string()).collect();
    enter(&format!("CLUSTER ADDSLOTS {}", slots.join(" ")), &server);
    wait_until("the cluster has all its slots", SOON, || {
        server.accepts(&["GET", "name"])
    });
    server
}

/// Returns a builder whose requests may take long, so that a busy machine fails no test.
fn patient_builder() -> Builder {
    let options = LockOptions::new().timeout_factor(0.25);
    Redsync::builder().lock_options(options).query_timeout(SOON)
}

fn client_for(urls: [String; 1]) -> Redsync {
    let builder = patient_builder().restart_guard(false);
    builder.urls(urls).build().unwrap()
}

async fn assert_free(mutex: &Mutex) {
    assert!(mutex.try_lock().await.unwrap().is_some(), "it is taken");
}

#[track_caller]
fn assert_contains(text: &(impl Display + ?Sized), parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}
