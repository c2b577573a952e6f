//! Servers with wrong answers. The client pauses between requests to them, and honest nodes decide.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, client_for};
use redsync_testkit::{Liar, Lie, RedisServer, Stage, secs, servers, wait_until};

/// How long the client waits for a lock on each lying server.
const TIME: Duration = secs(2);

/// A first burst plus one request every 20 ms, with a reserve. Without pauses, it would be
/// thousands.
const MOST_REQUESTS: usize = 300;

/// The answer to `enter` behind a holder, with this remaining time, server time and position.
fn queued(left: &str, micros: &str, position: &str) -> Lie {
    Lie::Reply(format!("*4\r\n$5\r\nother\r\n:{left}\r\n:{micros}\r\n:{position}\r\n").into_bytes())
}

/// Returns how many requests a waiter sends to a lying server that is its only node.
async fn requests_of_a_waiter(lie: impl Fn() -> Lie + Send + Sync + 'static) -> usize {
    let liar = Liar::start(move |stage, command| match stage {
        Stage::Acquire if command.len() == 9 => {
            Some(Lie::Reply(b"*2\r\n$5\r\nother\r\n:5000\r\n".to_vec()))
        }
        Stage::Acquire => Some(Lie::Reply(b"$5\r\nother\r\n".to_vec())),
        Stage::Enter => Some(lie()),
        _ => None,
    });
    let redsync = client_for([liar.url()]);
    let _ = redsync.mutex("name").fenced().wait(TIME).lock().await;
    liar.requests()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_limits_its_requests_to_a_node_with_a_wild_clock() {
    let number = Arc::new(AtomicU64::new(1));
    let wild = move || {
        let number = number.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        queued("5000", &(number >> 1).to_string(), "1")
    };
    let requests = requests_of_a_waiter(wild).await;
    assert!(requests < MOST_REQUESTS, "{requests} requests in {TIME:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_limits_its_requests_to_a_node_with_absurd_answers() {
    let most = i64::MAX.to_string();
    for (left, micros, position) in [
        ("5000", most.as_str(), "1"),
        ("0", "1", "1"),
        ("-1", "0", &most),
        (&most, &most, &most),
        // A grant with an impossible fence, and positions that no queue has.
        ("0", "1", "-9007199254740991"),
        ("0", "1", "0"),
        ("0", &most, "-9223372036854775807"),
    ] {
        let lie = (left.to_owned(), micros.to_owned(), position.to_owned());
        let requests = requests_of_a_waiter(move || queued(&lie.0, &lie.1, &lie.2)).await;
        assert!(
            requests < MOST_REQUESTS,
            "{left} {micros} {position}: {requests} requests in {TIME:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_limits_its_requests_to_a_node_with_an_absurd_uptime() {
    for uptime in ["18446744073709551615", "0", "-1", "x"] {
        let liar = Liar::start(move |stage, command| match stage {
            Stage::Info if command[1] == "server" => {
                let info = format!("run_id:liar\r\nuptime_in_seconds:{uptime}\r\n");
                Some(Lie::Reply(
                    format!("${}\r\n{info}\r\n", info.len()).into_bytes(),
                ))
            }
            _ => None,
        });
        let redsync = redsync::Redsync::builder()
            .urls([liar.url()])
            .restart_guard(true)
            .build()
            .unwrap();
        let _ = redsync.mutex("name").wait(TIME).lock().await;
        assert!(
            liar.requests() < MOST_REQUESTS,
            "{uptime}: {} requests in {TIME:?}",
            liar.requests()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_limits_its_connections_to_a_node_that_breaks_each_one() {
    // The server answers the first requests, and then sends a reply that fits no request.
    let liar = Liar::start(|stage, _| match stage {
        Stage::Acquire | Stage::Enter => Some(Lie::Reply(b"$9999999999\r\n".to_vec())),
        _ => None,
    });
    let redsync = client_for([liar.url()]);
    let began = Instant::now();
    while began.elapsed() < TIME {
        redsync.mutex("name").try_lock().await.unwrap_err();
    }
    // A first burst, then one connection every 100 ms.
    assert!(
        liar.connections() < 80,
        "{} connections in {TIME:?}",
        liar.connections()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_honest_nodes_grant_the_lock_whatever_the_third_answers() {
    let honest: Vec<RedisServer> = servers(2);
    for stage in [
        Stage::Hello,
        Stage::Info,
        Stage::Acquire,
        Stage::Extend,
        Stage::Release,
        Stage::Inspect,
    ] {
        for lie in [
            Lie::Endless(b"$2147483647\r\n".to_vec(), b"xxxxxxxx".to_vec()),
            Lie::Endless(b"*2147483647\r\n".to_vec(), b":1\r\n".to_vec()),
            Lie::Endless(b"*1\r\n".to_vec(), b"*1\r\n".to_vec()),
            Lie::Endless(b"+".to_vec(), b"x\n".to_vec()),
            Lie::Reply(b":9223372036854775807\r\n".to_vec()),
            Lie::Reply(b"*-9\r\n".to_vec()),
            Lie::Reply(b"?\r\n".to_vec()),
        ] {
            let lying = lie.clone();
            let liar = Liar::start(move |asked, _| (asked == stage).then(|| lying.clone()));
            let redsync = client_for(honest.iter().map(RedisServer::url).chain([liar.url()]));
            let name = format!("{stage:?} {lie:?}");
            let mutex = redsync.mutex("name").expiry(secs(5)).wait(TIME).fenced();
            let guard = mutex
                .lock()
                .await
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            // The liar may be part of the majority, while the client still connects to an honest
            // node.
            wait_until("both honest nodes have the key", DEADLINE, || {
                honest
                    .iter()
                    .all(|server| server.get("name").as_deref() == Some(guard.token().as_str()))
            });
            guard
                .extend()
                .await
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            redsync.inspect("name").await.unwrap();
            guard
                .unlock()
                .await
                .unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }
}
