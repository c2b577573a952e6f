//! Passwords that change while a program runs.

use std::fs;
use std::sync::{Arc, Mutex};

use redsync::redis::Credentials;
use redsync::{Guard, Redsync, Remedy};
use redsync_testkit::{Front, Liar, Lie, RedisServer, Stage, ms, secs, wait_until};

use crate::support::{
    DEADLINE, Held, assert_contains, client_for, patient_builder, soon, with_causes,
};

fn server() -> RedisServer {
    RedisServer::builder()
        .user("app", "token-one", "~* &* +@all")
        .start()
}

/// Ends the user's connections, and extends the lock on a new one.
async fn survives_a_new_connection(server: &RedisServer, guard: &Guard) {
    server.command(&["CLIENT", "KILL", "USER", "app"]);
    // The first request may still go to the closed connection. On a busy machine, further ones may time
    // out before the new one is open.
    let mut extended = guard.extend().await;
    soon(async {
        while extended.is_err() {
            extended = guard.extend().await;
            if let Err(error) = &extended {
                assert_contains(error, &[" within "]);
            }
        }
    })
    .await;
}

/// A client whose function returns the password in the cell, or fails if there is none.
fn by_function(address: &str) -> (Redsync, Arc<Mutex<Option<&'static str>>>) {
    let cell = Arc::new(Mutex::new(Some("token-one")));
    let (shared, name) = (Arc::clone(&cell), format!("redis://{address}"));
    let builder = patient_builder().urls([&name]).credentials(move |node| {
        assert_eq!(node, name);
        let password = *shared.lock().unwrap();
        async move {
            Ok(Credentials::new(
                "app",
                password.ok_or("the vault is sealed")?,
            ))
        }
    });
    (builder.build().unwrap(), cell)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_the_password_in_a_file_changes() {
    let server = server();
    let file = server.dir().join("token");
    fs::write(&file, "token-one\n").unwrap();
    let redsync = client_for([format!(
        "redis://app@{}?password_file={}",
        server.address(),
        file.display()
    )]);
    let guard = redsync.mutex("name").expiry(secs(600)).held().await;

    for half_done in ["", "token-two\r\n"] {
        // The file is being written, or is ahead of the server.
        fs::write(&file, half_done).unwrap();
        survives_a_new_connection(&server, &guard).await;
    }
    server.command(&["ACL", "SETUSER", "app", "resetpass", ">token-two"]);
    survives_a_new_connection(&server, &guard).await;
    fs::remove_file(&file).unwrap();
    survives_a_new_connection(&server, &guard).await;

    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_connection_logs_in_again_once_when_the_credentials_change() {
    let server = server();
    let front = Front::before(&server, &[]);
    let (redsync, password) = by_function(&front.address());
    let guard = redsync.mutex("name").held().await;
    server.command(&["ACL", "SETUSER", "app", ">token-two"]);

    *password.lock().unwrap() = Some("token-two");

    wait_until("the client logs in again", DEADLINE, || {
        front.command_count("AUTH") > 0
    });
    // Long enough for a further reading of the credentials.
    tokio::time::sleep(ms(1_500)).await;
    assert_eq!(
        ["AUTH", "HELLO"].map(|command| front.command_count(command)),
        [1, 1]
    );
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_function_matters_only_before_the_first_login() {
    let server = server();
    let (redsync, password) = by_function(&server.address());
    let guard = redsync.mutex("name").timeout_factor(0.25).held().await;
    *password.lock().unwrap() = None;
    survives_a_new_connection(&server, &guard).await;

    let (redsync, password) = by_function(&server.address());
    *password.lock().unwrap() = None;
    assert_contains(
        &redsync.check_nodes().await.unwrap_err().to_string(),
        &["the vault is sealed"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_outlasts_a_password_that_arrives_after_the_server_has_changed() {
    let server = server();
    let (redsync, password) = by_function(&server.address());
    redsync.check_nodes().await.unwrap();
    server.command(&["ACL", "SETUSER", "app", "resetpass", ">token-two"]);
    server.command(&["CLIENT", "KILL", "USER", "app"]);
    let mutex = redsync.mutex("name");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    wait_until("the old password is refused", DEADLINE, || {
        server.command_count("hello") > 2
    });

    *password.lock().unwrap() = Some("token-two");

    waiter.await.unwrap().unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_function_replaces_a_token_that_has_expired_without_a_connection() {
    let server = server();
    let password = Arc::new(Mutex::new("token-one"));
    let shared = Arc::clone(&password);
    let builder = Redsync::builder()
        .urls([format!("redis://{}", server.address())])
        .credentials(move |_| {
            let password = *shared.lock().unwrap();
            async move {
                // Longer than a new connection waits if it has former credentials.
                tokio::time::sleep(ms(800)).await;
                Ok(Credentials::new("app", password))
            }
        });
    let redsync = builder.connect().await.unwrap();
    server.command(&["ACL", "SETUSER", "app", "resetpass", ">token-two"]);
    server.command(&["CLIENT", "KILL", "USER", "app"]);
    *password.lock().unwrap() = "token-two";

    redsync
        .mutex("name")
        .wait(DEADLINE)
        .held()
        .await
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_whose_login_has_ended_is_replaced() {
    let is_logged_out = Arc::new(Mutex::new(true));
    let server = Liar::start(move |stage, _| {
        let is_refused =
            stage == Stage::Extend && std::mem::take(&mut *is_logged_out.lock().unwrap());
        is_refused.then(|| Lie::Reply(b"-NOAUTH Authentication required.\r\n".to_vec()))
    });
    let guard = client_for([server.url()]).mutex("name").held().await;
    guard.extend().await.unwrap();
    assert_eq!(server.connections(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_or_missing_password_file_fails_at_once_and_shows_no_secret() {
    let server = server();
    let file = server.dir().join("hunter2");
    let url = format!(
        "redis://app@{}?password_file={}",
        server.address(),
        file.display()
    );
    for said in ["password_file=", "wrong user or password"] {
        let error = client_for([url.clone()])
            .mutex("name")
            .lock()
            .await
            .unwrap_err();
        assert_eq!(error.remedy(), Some(Remedy::Access), "{error}");
        assert_contains(&error, &[said]);
        assert!(!with_causes(&error).contains("hunter2"), "{error}");
        fs::write(&file, "hunter2").unwrap();
    }
    assert!(!format!("{:?}", Credentials::new("app", "hunter2")).contains("hunter2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_the_function_panics() {
    let (server, is_broken) = (server(), Arc::new(Mutex::new(false)));
    let shared = Arc::clone(&is_broken);
    let builder = patient_builder().urls(server.url()).credentials(move |_| {
        assert!(
            !*shared
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner),
            "the test asked for this"
        );
        async { Ok(Credentials::new("app", "token-one")) }
    });
    let guard = builder
        .build()
        .unwrap()
        .mutex("name")
        .expiry(secs(600))
        .held()
        .await;

    *is_broken.lock().unwrap() = true;

    survives_a_new_connection(&server, &guard).await;
}

#[tokio::test]
async fn the_default_user_may_have_its_password_before_the_server_does() {
    let server = RedisServer::start();
    for protocol in [2, 3] {
        let address = server.address();
        let redsync = client_for([format!(
            "redis://default:secret@{address}?protocol={protocol}"
        )]);

        let guard = redsync.mutex("name").held().await;

        guard.unlock().await.unwrap();
    }
}
