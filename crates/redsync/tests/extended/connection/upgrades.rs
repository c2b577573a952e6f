//! A client leaves a connection that works only for a better one to the same server. It first looks for
//! one after 10 s.

use std::time::Duration;

use redis::aio::ConnectionManagerConfig;
use redsync::redis::{RedisNode, RedisRs, RedisRsPushes};
use redsync::{ErrorKind, Guard, NodeError, Redsync};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, ms, secs, wait_until};
use tokio::time::timeout;

use crate::support::{DEADLINE, Held, client_for, patient_builder, soon};

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_stays_with_its_server_if_the_better_connection_leads_to_another() {
    let [server, other] = [RedisServer::start(), RedisServer::start()];
    let mut holders = Vec::new();
    // The second handshake does not show which server it has reached.
    for period in [2, 3] {
        let proxy = Proxy::before(&server);
        proxy.reset_most_new(period);
        let guard = hold(&client_for([proxy.url()]), &period.to_string()).await;
        proxy.pass();
        proxy.lead_to(&other);
        holders.push((guard, proxy.connections(), proxy));
    }

    for (guard, before, proxy) in holders {
        await_look(&proxy, before);
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_subscribes_again_only_once_that_no_longer_breaks_its_connection() {
    let mut waiters = Vec::new();
    for quirk in [
        Quirk::ClosesAt("SUBSCRIBE"),
        Quirk::OnlyListensAfterSubscribe,
    ] {
        for has_passed in [false, true] {
            let server = RedisServer::start();
            let front = Front::before(&server, &[quirk]);
            let proxy = Proxy::to(front.address());
            let holder = hold(&client_for([server.url()]), "name").await;
            tokio::spawn(client_for([proxy.url()]).mutex("name").lock());
            wait_until("it polls", DEADLINE, || contact(&server) == Some(false));
            if has_passed {
                proxy.lead_to(&server);
            }
            waiters.push((
                has_passed,
                proxy.connections(),
                proxy,
                server,
                (front, holder),
            ));
        }
    }

    for (has_passed, before, proxy, server, _rest) in &waiters {
        await_look(proxy, *before);
        wait_until("it waits", DEADLINE, || {
            contact(server) == Some(*has_passed)
        });
        assert_eq!(proxy.connections(), before + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_on_a_connection_manager_polls_only_while_its_channel_is_denied() {
    let server = RedisServer::builder()
        .user("app", "secret", "~* &* +@all")
        .start();
    let pushes = RedisRsPushes::default();
    let url = format!("redis://app:secret@{}?protocol=resp3", server.address());
    let config = ConnectionManagerConfig::new().set_push_sender(pushes.sender());
    let client = redis::Client::open(url).unwrap();
    let manager = client.get_connection_manager_with_config(config).await;
    let node = RedisNode::with_client(RedisRs::new("own", manager.unwrap()).with_pushes(&pushes));
    let locks = patient_builder().nodes([node]).build().unwrap();
    let holder = hold(&client_for([server.url()]), "name").await;
    let waiter = tokio::spawn(locks.mutex("name").lock());
    wait_until("it subscribes", DEADLINE, || contact(&server) == Some(true));

    server.command(&["ACL", "SETUSER", "app", "resetchannels"]);
    wait_until("it polls", DEADLINE, || contact(&server) == Some(false));
    server.command(&["ACL", "SETUSER", "app", "allchannels"]);
    wait_until("it subscribes again", TWO_LOOKS, || {
        contact(&server) == Some(true)
    });

    drop(holder);
    let _next = soon(waiter).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_on_a_replaced_connection_does_not_count_after_a_loss_of_data() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let client = || {
        let builder = patient_builder().max_expiry(LONG);
        builder
            .urls([proxy.url() + "?failover=on"])
            .build()
            .unwrap()
    };
    client().inspect("name").await.unwrap();
    server.age_markers();
    let (_holder, locks) = (hold(&client(), "name").await, client());
    let _warm = hold(&locks, "warm").await;
    proxy.hold();
    proxy.delay_new(ms(0));
    let mut delayed = Box::pin(locks.mutex("name").expiry(LONG).try_lock());
    timeout(ms(10), &mut delayed).await.unwrap_err();
    let on_new_connection = locks.mutex("other").expiry(LONG).timeout_factor(0.001);
    let _other = on_new_connection.lock().await.unwrap();

    server.flushall();
    proxy.pass();

    let error = delayed.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoQuorum, "{error}");
    let is_withheld = matches!(error.nodes(), [NodeError::Withheld { .. }]);
    assert!(is_withheld, "{error}");
}

async fn hold(locks: &Redsync, name: &str) -> Guard {
    locks.mutex(name).expiry(LONG).held().await
}

/// Waits until the client has opened another connection, and has closed one of the two.
fn await_look(proxy: &Proxy, before: usize) {
    wait_until(
        "the client looks for a better connection",
        TWO_LOOKS,
        || proxy.connections() > before && proxy.open_connections() == 1,
    );
}

/// Returns whether the waiter for the lock `name` expects a push, if there is one.
fn contact(server: &RedisServer) -> Option<bool> {
    let queue = server.command(&["ZRANGE", "{name}:redsync:line", "0", "-1"]);
    Some(queue.array().last()?.text().contains("redsync:grants:"))
}

const TWO_LOOKS: Duration = secs(40);
const LONG: Duration = secs(600);
