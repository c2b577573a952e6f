//! The URLs that people have for other clients, on real servers.

use std::fs;

use crate::support::{assert_contains, client_for};
use redsync_testkit::RedisServer;

/// Takes a lock through `url`, and returns what `server` says about its keys and clients meanwhile.
async fn while_locked(server: &RedisServer, url: &str) -> String {
    let locked = client_for([url.to_owned()]).mutex("name").lock().await;
    let guard = locked.unwrap_or_else(|error| panic!("{url}: {error}"));
    let said = format!(
        "{} {}",
        server.info("keyspace"),
        server.command(&["CLIENT", "LIST"]).text()
    );
    guard.unlock().await.unwrap();
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn each_form_locks_as_its_user_in_its_database() {
    let server = RedisServer::builder()
        .tls()
        .password("other")
        .user("ann", "p@ss", "~* &* +@all")
        .start();
    let sentinel = RedisServer::builder()
        .password("watch")
        .sentinel_of("127.0.0.1", server.port())
        .start();
    let (plain, secure) = (server.address(), format!("localhost:{}", server.tls_port()));
    let (directory, sentinel) = (server.dir().display(), sentinel.address());
    let urls = [
        format!("redis://{plain}?username=ann&password=p@ss&db=1&socket_timeout=5"),
        format!("tcp://ann@{plain}?password=p%40ss&database=2"),
        format!(
            "redis://ann:p%40ss@{secure}/3?ssl=true&ssl_cert_reqs=required&ssl_ca_certs={directory}/ca.pem"
        ),
        format!("rediss://ann:p%40ss@{secure}/4#insecure"),
        format!("unix://ann:p%40ss@{directory}/redis.sock?db=5"),
        format!(
            "redis-sentinel://ann:p%40ss@{sentinel}/6?sentinelPassword=watch&failover=off#main"
        ),
    ];
    for (database, url) in (1..).zip(urls) {
        let said = while_locked(&server, &url).await;
        assert_contains(&said, &[&format!("db{database}:keys=")]);
        let is_ours = |client: &str| {
            client.contains(&format!(" db={database} ")) && client.contains("user=ann")
        };
        assert!(said.lines().any(is_ours), "{url}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_a_password_is_not_the_default_user() {
    let server = RedisServer::builder()
        .user("ann", "unused", "nopass ~* &* +@all")
        .user("default", "unused", "off")
        .start();
    for url in [
        format!("redis://ann:@{}", server.address()),
        format!("redis://{}?username=ann", server.address()),
        format!("{},user=ann", server.address()),
    ] {
        assert_contains(&while_locked(&server, &url).await, &["user=ann"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_works_under_each_name_and_in_one_file_with_its_key() {
    let server = RedisServer::builder().tls_mutual().start();
    let both = ["client.pem", "client.key"]
        .map(|file| fs::read_to_string(server.dir().join(file)).unwrap());
    fs::write(server.dir().join("both.pem"), both.concat()).unwrap();
    for files in [
        "ssl_ca_certs=DIR/ca.pem&ssl_certfile=DIR/client.pem&ssl_keyfile=DIR/client.key",
        "ssl[cafile]=DIR/ca.pem&ssl[local_cert]=DIR/client.pem&ssl[local_pk]=DIR/client.key",
        "ca=DIR/ca.pem&cert=DIR/both.pem",
    ] {
        let files = files.replace("DIR", &server.dir().display().to_string());
        while_locked(
            &server,
            &format!("rediss://localhost:{}?{files}", server.tls_port()),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_without_a_password_locks_on_a_server_without_logins() {
    let server = RedisServer::start();
    for login in ["app@", "app:@", "default@"] {
        for parameters in ["", "?protocol=2"] {
            let said = while_locked(
                &server,
                &format!("redis://{login}{}{parameters}", server.address()),
            )
            .await;
            assert_contains(&said, &["user=default"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_word_alone_is_a_password() {
    let server = RedisServer::builder().password("sesame").start();
    let url = |login| format!("redis://{login}@{}", server.address());

    while_locked(&server, &url("sesame")).await;
    for wrong in ["simsalabim", "app:"] {
        let error = client_for([url(wrong)])
            .mutex("name")
            .lock()
            .await
            .unwrap_err();
        assert!(
            error.remedy().is_some()
                && !format!("{error} {error:?} {error:#?}").contains("simsalabim"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_of_a_user_is_refused_on_a_server_without_logins() {
    let server = RedisServer::start();

    let connected =
        redsync::Redsync::connect(format!("redis://app:wrong@{}", server.address())).await;

    assert_eq!(
        connected.unwrap_err().remedy(),
        Some(redsync::Remedy::Access)
    );
}
