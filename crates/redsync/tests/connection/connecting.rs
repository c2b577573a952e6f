//! URLs and connections: every kind of address works, each server counts once, and no message
//! contains a secret.

use std::error::Error as _;
use std::fmt::Debug;
use std::fs;

use crate::support::{
    Held, assert_contains, assert_matches, assert_taken, connect_to, connect_urls, default_client,
    timed, with_causes,
};
use redsync::{Error, NodeError, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, ms, secs};

/// Takes, extends and releases a lock through `url`. Returns its token.
async fn lock_through(url: &str) -> Result<String, Error> {
    let redsync = connect_urls([url]).await?;
    let guard = redsync.mutex("name").lock().await?;
    let token = guard.token().to_string();
    guard.extend().await?;
    guard.unlock().await?;
    Ok(token)
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_works() {
    let server = RedisServer::start();
    lock_through(&server.url()).await.unwrap();
    lock_through(&server.url().replace("redis://", "valkey://"))
        .await
        .unwrap();
    assert_eq!(server.command_count("del"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unix_socket_works() {
    let server = RedisServer::builder().unix_socket_only().start();
    lock_through(&server.unix_url()).await.unwrap();
    assert_eq!(server.command_count("del"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unix_socket_with_a_password_works() {
    let server = RedisServer::builder()
        .unix_socket_only()
        .password("p@ss &?=#/")
        .start();
    lock_through(&server.unix_url()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_works() {
    let server = RedisServer::builder().tls().start();
    lock_through(&server.tls_url()).await.unwrap();
    assert_eq!(server.command_count("del"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn mutual_tls_works() {
    let server = RedisServer::builder()
        .tls_mutual()
        .password("secret")
        .start();
    lock_through(&server.tls_url()).await.unwrap();
    assert_eq!(server.command_count("del"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_requires_a_certificate_refuses_a_client_without_one() {
    let server = RedisServer::builder().tls_mutual().start();
    let url = server.tls_url();
    let (without, _) = url.split_once("&cert=").unwrap();

    let (took, connected) = timed(connect_urls([without])).await;

    assert_contains(
        &with_causes(&connected.unwrap_err()),
        &["cannot connect", "localhost", "CertificateRequired"],
    );
    assert!(took < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_an_unknown_authority_is_refused_with_the_cause() {
    let (server, other) = (
        RedisServer::builder().tls().start(),
        RedisServer::builder().tls().start(),
    );
    let url = format!(
        "rediss://localhost:{}?ca={}/ca.pem",
        server.tls_port(),
        other.dir().display()
    );

    let (took, connected) = timed(connect_urls([&url])).await;

    let message = connected.unwrap_err().to_string();
    assert_contains(&message, &["cannot connect", "certificate", "localhost"]);
    assert!(took < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn insecure_tls_accepts_any_certificate_and_warns_each_time() {
    let server = RedisServer::builder()
        .tls()
        .config("bind", "127.0.0.1 127.0.0.2")
        .start();
    let url = format!("rediss://127.0.0.2:{}?tls=insecure", server.tls_port());
    for _ in 0..2 {
        let redsync = connect_urls([&url]).await.unwrap();
        let warnings = redsync.health_warnings().await.unwrap();
        assert_contains(
            &format!("{warnings:?}"),
            &[
                "an attacker on the network can pretend to be this server",
                "ca=FILE",
            ],
        );
    }

    let both = format!("{url}&ca={}/ca.pem", server.dir().display());
    assert_contains(
        &connect_urls([both]).await.unwrap_err().to_string(),
        &["ca=FILE has no effect; remove one of them"],
    );
    let other = url.replace("insecure", "lax");
    assert_contains(
        &connect_urls([other]).await.unwrap_err().to_string(),
        &["tls must be true, false or insecure"],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn a_certificate_of_another_host_is_refused_with_the_cause() {
    // The machine answers on all of 127.0.0.0/8. The certificate is for 127.0.0.1 only.
    let server = RedisServer::builder()
        .tls()
        .config("bind", "127.0.0.1 127.0.0.2")
        .start();
    let url = server.tls_url().replace("localhost", "127.0.0.2");

    let error = connect_urls([url]).await.unwrap_err();

    assert_contains(&error, &["cannot connect", "certificate", "127.0.0.2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_client_fails_on_a_plain_port_and_does_not_hang() {
    let server = RedisServer::builder().tls().start();
    let url = server
        .tls_url()
        .replace(&server.tls_port().to_string(), &server.port().to_string());

    let (took, connected) = timed(Redsync::connect([&url])).await;

    assert_contains(
        &connected.unwrap_err().to_string(),
        &["no quorum to connect", "localhost"],
    );
    assert!(took < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_client_fails_on_a_tls_port_and_does_not_hang() {
    let server = RedisServer::builder().tls().start();
    let url = format!("redis://127.0.0.1:{}", server.tls_port());

    let (took, connected) = timed(Redsync::connect([&url])).await;

    assert_contains(
        &connected.unwrap_err().to_string(),
        &["no quorum to connect", &url],
    );
    assert!(took < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_number_is_used() {
    let server = RedisServer::start();
    let redsync = connect_urls([format!("{}/3", server.url())]).await.unwrap();

    let _guard = redsync.mutex("name").held().await;

    assert_contains(&server.info("keyspace"), &["db3:keys=1"]);
    assert_eq!(server.keys(), [""; 0], "database 0 is not used");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_number_of_a_unix_socket_is_used() {
    let server = RedisServer::builder().unix_socket_only().start();
    let redsync = connect_urls([format!("{}?db=3", server.unix_url())])
        .await
        .unwrap();

    let _guard = redsync.mutex("name").held().await;

    assert_contains(&server.info("keyspace"), &["db3:keys=1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_and_a_password_with_special_characters_work() {
    let server = RedisServer::builder()
        .user("ann", "p:a/s@s%41?#", "~* +@all")
        .user("default", "unused", "off")
        .start();

    let url = format!("redis://ann:p%3Aa%2Fs%40s%2541%3F%23@{}", server.address());

    lock_through(&url).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_string_works() {
    let server = RedisServer::builder()
        .password("p+w/d=")
        .tls_mutual()
        .start();
    let plain = format!(
        "{},password=p+w/d=,ssl=False,abortConnect=False",
        server.address()
    );
    lock_through(&plain).await.unwrap();

    let url = server.tls_url();
    let files = url.split_once('?').unwrap().1.replace('&', ",");
    let with_tls = format!(
        "localhost:{},password=p+w/d=,ssl=True,{files}",
        server.tls_port()
    );
    lock_through(&with_tls).await.unwrap();
    assert_eq!(
        redsync::node::redacted(&with_tls),
        format!("rediss://localhost:{}", server.tls_port())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_speak_resp3() {
    let server = RedisServer::start();
    let _redsync = connect_to(&server).await;

    let clients = server.command(&["CLIENT", "LIST"]);

    let clients = clients.text();
    assert_eq!(clients.matches(" resp=3").count(), 1, "{clients}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_requests_share_one_connection() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;

    let locking = (0..50).map(|number| {
        let mutex = redsync.mutex(format!("name {number}"));
        tokio::spawn(async move { mutex.held().await.unlock().await.unwrap() })
    });
    for locking in locking.collect::<Vec<_>>() {
        locking.await.unwrap();
    }

    let clients = server.command(&["CLIENT", "LIST"]);
    assert_eq!(
        clients.text().matches(" resp=3").count(),
        1,
        "{}",
        clients.text()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_closed_port_and_the_cause() {
    let error = Redsync::connect(["redis://127.0.0.1:1"]).await.unwrap_err();

    assert_contains(
        &error,
        &[
            "no quorum to connect",
            "redis://127.0.0.1:1",
            "connection refused",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_host_that_does_not_resolve() {
    let (took, connected) = timed(Redsync::connect(["redis://no-such-host.invalid"])).await;

    let error = connected.unwrap_err();
    let message = error.to_string();
    assert_contains(
        &message,
        &["no quorum to connect", "redis://no-such-host.invalid"],
    );
    // An unreachable resolver can take longer than the request deadline.
    let is_slow_resolver = matches!(error.nodes(), [NodeError::Timeout { .. }]);
    assert!(is_slow_resolver || message.contains("lookup"), "{message}");
    assert!(took < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_url_listed_twice_is_refused_and_named() {
    let server = RedisServer::start();

    let error = Redsync::connect([server.url(), server.url()])
        .await
        .unwrap_err();

    assert_matches!(error, Error::DuplicateNode { .. });
    assert_contains(&error, &[&server.url(), "is listed twice"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_listed_by_port_and_by_socket_is_refused_and_both_are_named() {
    let server = RedisServer::start();

    let error = connect_urls([server.url(), server.unix_url()])
        .await
        .unwrap_err();

    assert_matches!(error, Error::DuplicateNode { .. });
    assert_contains(
        &error,
        &[&server.url(), &server.unix_url(), "are the same server"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_listed_by_number_and_by_name_is_refused_and_both_are_named() {
    let (server, other) = (RedisServer::start(), RedisServer::start());
    let by_name = server.url().replace("127.0.0.1", "localhost");
    // Otherwise `connect` may return at a majority before the name is resolved.
    other.pause();

    let error = Redsync::connect([server.url(), other.url(), by_name.clone()])
        .await
        .unwrap_err();

    assert_matches!(error, Error::DuplicateNode { .. });
    assert_contains(&error, &[&server.url(), &by_name, "are the same server"]);
    assert!(!error.to_string().contains(&other.url()), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_databases_of_one_server_are_refused() {
    let server = RedisServer::start();
    let third = format!("{}/3", server.url());

    let error = connect_urls([server.url(), third.clone()])
        .await
        .unwrap_err();

    assert_matches!(error, Error::DuplicateNode { .. });
    assert_contains(&error, &[&server.url(), &third]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_server_that_answers_late_does_not_vote() {
    let servers = redsync_testkit::servers(2);
    let proxy = Proxy::before(&servers[0]);
    // `connect` must not hear this node, however long it waits for a minority.
    proxy.hold();
    let urls = [servers[0].url(), servers[1].url(), proxy.url()];
    let builder = Redsync::builder().restart_guard(false).urls(urls);
    let redsync = builder.connect().await.unwrap();
    proxy.delay(ms(150));
    let mutex = redsync.mutex("name").fail_fast(false);
    for mutex in [
        mutex.clone(),
        mutex.wait(Wait::tries(32).retry_delay(ms(50))),
    ] {
        let guard = mutex.held().await;
        guard.unlock().await.unwrap();
    }
    let health_warnings = redsync.health_warnings().await.unwrap();
    assert!(
        health_warnings.iter().any(|warning| warning
            .to_string()
            .contains("is the same server as another")),
        "{health_warnings:?}"
    );
    // With one server down, the other would be a majority if it voted twice.
    servers[1].kill();
    let error = redsync.mutex("name").try_lock().await.unwrap_err();
    assert_contains(&error, &["is the same server as another"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_grant_of_an_unidentified_duplicate_server_does_not_count() {
    let servers = redsync_testkit::servers(2);
    let proxy = Proxy::before(&servers[0]);
    proxy.hold();
    let urls = [servers[0].url(), servers[1].url(), proxy.url()];
    let builder = Redsync::builder().restart_guard(false).urls(urls);
    let redsync = builder.connect().await.unwrap();
    servers[1].set("name", "another", None);
    proxy.pass();

    let mutex = redsync.mutex("name").timeout_factor(0.25);
    let tried = mutex.try_lock().await;

    assert!(!matches!(tried, Ok(Some(_))), "one server voted twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_two_urls_has_one_vote_in_a_client_that_was_only_built() {
    let servers = redsync_testkit::servers(2);
    let proxy = Proxy::before(&servers[0]);
    let urls = [servers[0].url(), servers[1].url(), proxy.url()];
    let builder = Redsync::builder().restart_guard(false).urls(urls);
    let redsync = builder.build().unwrap();
    servers[1].set("name", "another", None);
    let mutex = |name: &str| redsync.mutex(name).timeout_factor(0.25);

    let tried = mutex("name").try_lock().await;

    assert!(!matches!(tried, Ok(Some(_))), "one server voted twice");
    assert_matches!(mutex("free").try_lock().await, Ok(Some(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_list_of_urls_is_refused() {
    let error = Redsync::connect([""; 0]).await.unwrap_err();

    assert_contains(
        &error,
        &["invalid nodes: the list is empty; name at least one node"],
    );
}

const SECRET: &str = "hunter2";

#[track_caller]
fn assert_secret_kept(shown: &str) {
    assert!(!shown.contains(SECRET), "the password is shown: {shown}");
}

#[track_caller]
fn assert_error_keeps_secret(error: &Error) {
    assert_secret_kept(&with_causes(error));
    assert_secret_kept(&format!("{error:?} {error:#?}"));
    let mut cause = error.source();
    while let Some(error) = cause {
        assert_secret_kept(&format!("{error:?} {error:#?}"));
        cause = error.source();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_redsync_does_not_show_its_password() {
    let server = RedisServer::builder().password(SECRET).tls().start();
    for url in [server.url(), server.unix_url(), server.tls_url()] {
        let redsync = Redsync::connect([url]).await.unwrap();
        let mutex = redsync.mutex("name");
        let guard = mutex.held().await;

        let debug = |value: &dyn Debug| format!("{value:?} {value:#?}");
        assert_secret_kept(&debug(&redsync));
        assert_secret_kept(&debug(&mutex));
        assert_secret_kept(&debug(&guard));
        assert_secret_kept(&debug(&redsync.inspect("name").await.unwrap()));
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_builder_does_not_show_passwords() {
    let builder = Redsync::builder().urls([format!("redis://ann:{SECRET}@127.0.0.1:1")]);

    assert_secret_kept(&format!("{builder:?}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_do_not_show_passwords() {
    let server = RedisServer::builder().password("another").tls().start();
    let (address, socket) = (server.address(), server.dir().join("redis.sock"));
    let urls = [
        format!("redis://:{SECRET}@{address}"),
        format!("redis://ann:{SECRET}@{address}"),
        format!("redis://:{SECRET}@127.0.0.1:1"),
        format!("redis+unix://{}?password={SECRET}", socket.display()),
        format!("rediss://:{SECRET}@localhost:{}", server.tls_port()),
    ];
    for url in urls {
        let error = Redsync::connect([&url]).await.unwrap_err();
        assert_error_keeps_secret(&error);

        let redsync = default_client([&url]);
        let error = redsync
            .mutex("name")
            .wait(Wait::tries(1))
            .lock()
            .await
            .unwrap_err();
        assert_error_keeps_secret(&error);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_about_a_node_listed_twice_does_not_show_passwords() {
    let server = RedisServer::builder().password(SECRET).start();

    let twice = Redsync::connect([server.url(), server.url()])
        .await
        .unwrap_err();
    let two_ways = Redsync::connect([server.url(), server.unix_url()])
        .await
        .unwrap_err();

    assert_error_keeps_secret(&twice);
    assert_error_keeps_secret(&two_ways);
}

/// Fails if the error about a faulty URL contains any part of its password.
async fn assert_refused_without_password(url: &str) {
    let error = Redsync::connect([url]).await.unwrap_err();
    assert_error_keeps_secret(&error);
    assert_secret_kept(&redsync::node::redacted(url));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_in_the_parameters_of_a_refused_url_is_not_shown() {
    assert_refused_without_password("redis+unix:///run/redis.sock?password=p@hunter2&colour=red")
        .await;
    assert_refused_without_password("redis://127.0.0.1:1?password=p@hunter2&colour=red").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_that_was_not_percent_encoded_is_not_shown() {
    // In a URL, the host ends at the first / or ?. The rest of the password looks like a database
    // or a parameter.
    assert_refused_without_password("redis://ann:12/hunter2@127.0.0.1").await;
    assert_refused_without_password("redis://ann:12?hunter2@127.0.0.1").await;
    assert_refused_without_password("redis://ann:12#hunter2@127.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_file_may_vanish_before_the_first_connection() {
    let server = RedisServer::builder().tls().start();
    let copy = tempfile::tempdir().unwrap();
    let ca = copy.path().join("ca.pem");
    fs::copy(server.dir().join("ca.pem"), &ca).unwrap();
    let url = format!(
        "rediss://localhost:{}?ca={}",
        server.tls_port(),
        ca.display()
    );
    let redsync = default_client([url]);

    fs::remove_file(&ca).unwrap();

    let guard = redsync.mutex("name").held().await;
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_missing_certificate_file() {
    let error = Redsync::connect(["rediss://localhost:1?ca=/no/such/file"])
        .await
        .unwrap_err();

    assert_matches!(error, Error::InvalidUrl(_));
    assert_contains(&error, &["cannot read /no/such/file"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_file_without_a_certificate_is_refused_and_named() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("empty.pem");
    fs::write(&file, "").unwrap();
    let file = file.display().to_string();

    let error = Redsync::connect([format!("rediss://localhost:1?ca={file}")])
        .await
        .unwrap_err();

    assert_contains(&error, &[&file]);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_does_not_wait_for_a_node_that_was_never_reachable() {
    let servers = redsync_testkit::servers(2);
    // The port stays reserved, so no server of another test can get it.
    let down = Proxy::before(&servers[0]);
    down.refuse();
    let urls = [servers[0].url(), servers[1].url(), down.url()];
    let builder = Redsync::builder().restart_guard(false).urls(urls);
    let redsync = builder.connect().await.unwrap();

    redsync.mutex("name").held().await.unlock().await.unwrap();

    let (took, is_done) = timed(redsync.shutdown()).await;
    assert!(is_done && took < secs(2), "{is_done} after {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_large_value_is_taken_and_breaks_one_connection_at_most() {
    let server = RedisServer::start();
    server.command(&["SET", "large", &"x".repeat(2 << 20)]);
    let redsync = connect_to(&server).await;
    let other = redsync.mutex("other").held().await;
    // The client reads the first answer and closes the connection, because SET returns the whole
    // value.
    let _ = redsync.mutex("large").try_lock().await;
    // After this request, the client has a connection again.
    redsync.inspect("large").await.unwrap();
    // Each `info` call makes a connection of its own.
    let connections = || {
        let stats = server.info("stats");
        let warning = stats
            .lines()
            .find_map(|line| line.strip_prefix("total_connections_received:"));
        warning.unwrap().trim().parse::<u64>().unwrap()
    };
    let before = connections();
    let large = redsync.mutex("large");
    for _ in 0..10 {
        assert_taken(&large).await;
        assert_taken(&large.clone().fenced()).await;
    }
    assert!(
        redsync
            .inspect("large")
            .await
            .unwrap()
            .holder()
            .is_some_and(|holder| holder.token().len() == 513)
    );
    assert_eq!(
        connections(),
        before + 1,
        "only the connection of this INFO call"
    );
    other.unlock().await.unwrap();
}

#[tokio::test]
async fn only_connect_reuses_what_the_handshake_has_read() {
    let server = RedisServer::start();
    let front = redsync_testkit::Front::before(&server, &[]);
    let infos = || front.command_count("info");

    Redsync::connect(front.url()).await.unwrap();
    let for_connect = infos();
    let redsync = default_client(front.url());
    redsync.check_nodes().await.unwrap();

    assert_eq!(infos() - for_connect, for_connect + 1);
}
