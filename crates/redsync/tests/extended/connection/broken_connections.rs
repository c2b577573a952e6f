//! Connections that break in different ways. The client replaces them soon, makes one new
//! connection at a time, and no caller waits longer than for an answer.

use std::time::{Duration, Instant};

use crate::support::route::Route;
use crate::support::{DEADLINE, timed};
use redsync::node::FaultKind;
use redsync::{Error, NodeError, Redsync};
use redsync_testkit::{Stopwatch, ms, secs, wait_until};

/// The request deadline of [`try_once`]: the default.
const SHORT_DEADLINE: Duration = ms(400);

/// That of [`try_patiently`].
const LONG_DEADLINE: Duration = secs(2);

/// How soon the client must use a recovered server again.
const RECOVERY: Duration = secs(1);

/// While a connection attempt is silent, the client starts another at this interval at most.
const DIAL_INTERVAL: Duration = ms(500);

/// How late a proxy forwards the end of a connection: after the test's next request, and long
/// before the deadline of [`try_patiently`].
const LATE_CLOSE: Duration = ms(600);

/// The pause between two tries of a polling caller: the shortest default delay.
const PAUSE: Duration = ms(50);

/// Tries to take the lock once, with this request deadline. Returns the time this took and the
/// result. Dropping the guard releases it in the background.
async fn try_within(redsync: &Redsync, deadline: Duration) -> (Duration, Result<(), Error>) {
    let mutex = redsync
        .mutex("name")
        .timeout_factor(deadline.as_secs_f64() / 8.0);
    let (took, locked) = timed(mutex.try_lock()).await;
    (took, locked.map(drop))
}

async fn try_once(redsync: &Redsync) -> (Duration, Result<(), Error>) {
    try_within(redsync, SHORT_DEADLINE).await
}

async fn try_patiently(redsync: &Redsync) -> (Duration, Result<(), Error>) {
    try_within(redsync, LONG_DEADLINE).await
}

/// Polls for `time`, like a caller that waits.
async fn poll_for(redsync: &Redsync, time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        let _ = try_once(redsync).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Polls until a server answers, and returns the time until then.
async fn time_until_recovered(redsync: &Redsync) -> Duration {
    let began = Stopwatch::start();
    let polling = async {
        while try_once(redsync).await.1.is_err() {
            assert!(
                began.net() < DEADLINE,
                "the client never uses the server again"
            );
            tokio::time::sleep(PAUSE).await;
        }
    };
    timed(polling).await.0
}

/// Polls until the client reports that it cannot connect.
async fn wait_until_unreachable(redsync: &Redsync) {
    let began = Stopwatch::start();
    while !try_once(redsync)
        .await
        .1
        .is_err_and(|error| is_unreachable(&error))
    {
        assert!(
            began.net() < DEADLINE,
            "the client never reports that the server is down"
        );
    }
}

fn is_unreachable(error: &Error) -> bool {
    let unreachable = |node: &NodeError| matches!(node, NodeError::Failed { source, .. } if source.kind() == FaultKind::Unreachable);
    error.nodes().iter().all(unreachable)
}

/// Fails unless the client replaces a broken connection after two requests have timed out on it.
async fn assert_replaced_after_two_time_outs(route: &Route) {
    let (before, redsync, began) = (
        route.proxy.connections(),
        route.redsync.clone(),
        Stopwatch::start(),
    );
    tokio::spawn(async move { poll_for(&redsync, DEADLINE).await });

    wait_until("the connection is replaced", DEADLINE, || {
        route.proxy.connections() > before
    });

    assert!(
        began.net() < 3 * SHORT_DEADLINE,
        "it took a third time-out: {:?}",
        began.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_drops_replies_is_replaced_within_two_request_deadlines() {
    let route = Route::open().await;

    route.proxy.drop_replies();

    assert_replaced_after_two_time_outs(&route).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_drops_requests_is_replaced_within_two_request_deadlines() {
    let route = Route::open().await;

    route.proxy.drop_requests();

    assert_replaced_after_two_time_outs(&route).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_on_a_closed_connection_goes_on_at_once_on_a_new_one() {
    let route = Route::open().await;
    route.proxy.slow_close(LATE_CLOSE);
    route.server.command(&["CLIENT", "KILL", "TYPE", "normal"]);

    let (took, result) = try_patiently(&route.redsync).await;

    result.unwrap();
    assert!(took < LONG_DEADLINE, "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_retries_of_a_broken_attempt_stop_at_its_expiry() {
    // The pauses between retries double. Without the limit, the last retry would come 1.2 s after
    // the expiry.
    const EXPIRY: Duration = ms(1_900);
    let route = Route::open().await;
    route.proxy.reset_on_request();
    let tried = route.redsync.mutex("name").expiry(EXPIRY).try_lock().await;
    tried.expect_err("the connection is reset");
    route.proxy.pass();

    let (took, is_done) = timed(route.redsync.drain(DEADLINE)).await;

    assert!(is_done);
    assert!(took < EXPIRY + ms(600), "{took:?}");
}

/// Fails if one of eight consecutive callers waits longer than for an answer.
async fn assert_callers_wait_one_answer_at_most(redsync: &Redsync) {
    let (deadline, tolerance) = (secs(1), ms(800));
    for number in 1..=8 {
        let (took, result) = try_within(redsync, deadline).await;
        result.expect_err("the server is down");
        // The first caller finds that the connection is dead, and waits half as long for a new one.
        let for_connecting = if number == 1 {
            deadline / 2
        } else {
            Duration::ZERO
        };
        assert!(
            took < deadline + for_connecting + tolerance,
            "caller {number} took {took:?}"
        );
    }
}

/// Fails if more than three of 30 callers wait for the network. The machine may delay a few.
async fn assert_callers_fail_fast(redsync: &Redsync) {
    let mut times = Vec::new();
    for _ in 0..30 {
        let (took, result) = try_patiently(redsync).await;
        result.expect_err("the server is down");
        times.push(took);
        // Spread out, so that callers meet every state of the connection.
        tokio::time::sleep(PAUSE / 2).await;
    }
    times.sort_unstable();
    // A wait for the network would last until the request's deadline, or until the next attempt to
    // connect.
    assert!(times[26] < DIAL_INTERVAL * 4 / 5, "{times:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_of_a_refusing_server_wait_one_request_deadline_at_most() {
    let route = Route::open().await;
    route.proxy.refuse();

    assert_callers_wait_one_answer_at_most(&route.redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_of_a_resetting_server_wait_one_request_deadline_at_most() {
    let route = Route::open().await;
    route.proxy.reset_each_new();
    route.proxy.reset();

    assert_callers_wait_one_answer_at_most(&route.redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_of_a_silent_server_wait_one_request_deadline_at_most() {
    let route = Route::open().await;
    route.proxy.black_hole();

    assert_callers_wait_one_answer_at_most(&route.redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_without_a_first_connection_wait_for_one_attempt_to_connect_at_most() {
    let route = Route::open().await;
    route.proxy.black_hole();
    let redsync = crate::support::client_for([route.proxy.url()]);

    let (took, first) = try_once(&redsync).await;

    assert!(first.is_err() && took < secs(3) + LONG_DEADLINE, "{took:?}");
    assert_callers_wait_one_answer_at_most(&redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_fail_fast_once_a_server_has_refused() {
    let route = Route::open().await;
    route.proxy.refuse();
    wait_until_unreachable(&route.redsync).await;

    assert_callers_fail_fast(&route.redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_fail_fast_once_a_server_has_reset_connections() {
    let route = Route::open().await;
    route.proxy.reset_each_new();
    route.proxy.reset();
    wait_until_unreachable(&route.redsync).await;

    assert_callers_fail_fast(&route.redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_fail_fast_once_a_server_is_known_to_be_silent() {
    let route = Route::open().await;
    route.proxy.black_hole();
    wait_until_unreachable(&route.redsync).await;

    assert_callers_fail_fast(&route.redsync).await;
}

/// Breaks a route and repairs it after `outage`. Fails unless the client uses the server again
/// soon.
async fn assert_used_again_after(outage: Duration, break_it: fn(&Route), mend_it: fn(&Route)) {
    let route = Route::open().await;
    break_it(&route);
    poll_for(&route.redsync, outage).await;

    mend_it(&route);
    let took = time_until_recovered(&route.redsync).await;

    println!("used again after {took:?}");
    assert!(took < RECOVERY, "{took:?}");
}

/// Long enough that the pauses between connection attempts reach their maximum, and that a silent
/// attempt is abandoned.
const OUTAGE: Duration = secs(4);

/// Just long enough that the client abandons a silent connection.
const SHORT_OUTAGE: Duration = secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn the_client_uses_a_restarted_server_again_within_a_second() {
    assert_used_again_after(
        OUTAGE,
        |route| route.server.kill(),
        |route| route.server.restart(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_uses_a_refusing_server_again_within_a_second() {
    assert_used_again_after(
        OUTAGE,
        |route| route.proxy.refuse(),
        |route| route.proxy.pass(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_uses_a_silent_server_again_within_a_second_after_2_s() {
    assert_used_again_after(
        SHORT_OUTAGE,
        |route| route.proxy.black_hole(),
        |route| route.proxy.pass(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_uses_a_silent_server_again_within_a_second_after_4_s() {
    assert_used_again_after(
        OUTAGE,
        |route| route.proxy.black_hole(),
        |route| route.proxy.pass(),
    )
    .await;
}

/// Starts a thousand callers at once, each for its own lock, and waits for all of them.
async fn a_thousand_callers(redsync: &Redsync) {
    let callers: Vec<_> = (0..1000)
        .map(|number| {
            let mutex = redsync.mutex(format!("name {number}"));
            tokio::spawn(async move { mutex.try_lock().await.map(drop) })
        })
        .collect();
    for caller in callers {
        let _ = caller.await.expect("no caller panics");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_callers_make_one_connection_each_half_second_to_a_silent_server() {
    let route = Route::open().await;
    let before = route.proxy.connections();
    let began = Instant::now();
    route.proxy.black_hole();

    // Longer than one connection attempt lasts, so the client starts several.
    while began.elapsed() < OUTAGE {
        a_thousand_callers(&route.redsync).await;
    }

    let (made, took) = (route.proxy.connections() - before, began.elapsed());
    let most = 1 + took.as_millis() / DIAL_INTERVAL.as_millis();
    println!("{made} connections in {took:?}");
    assert!(
        (1..=most).contains(&(made as u128)),
        "{made} connections in {took:?}"
    );
}
