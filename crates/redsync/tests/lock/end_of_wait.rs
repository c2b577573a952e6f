//! What a caller gets at the end of a wait during which something went wrong, in simulated time.

use redsync::ErrorKind;
use redsync_simulation::{Server, simulate};
use redsync_testkit::secs;
use tokio::time::{sleep, timeout};

use crate::support::Held;
use crate::support::simulated::{delayed_client, finish_background_work, guard_after_a_wait};

#[test]
fn a_short_wait_on_a_frozen_server_is_no_quorum() {
    simulate(async |clock| {
        let frozen_later = |_, now| if now < 1_000 { 1 } else { 5_000 };
        let mutex = delayed_client(&Server::start(1, clock), clock, frozen_later).mutex("report");
        mutex.run(sleep(secs(1) / 2)).await.unwrap();
        sleep(secs(1)).await;

        let error = mutex.wait(secs(1) / 50).lock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::NoQuorum);
        finish_background_work().await;
    });
}

#[test]
fn a_waiter_that_was_overtaken_gets_a_larger_fence_after_a_loss_of_data() {
    simulate(async |clock| {
        let servers = Server::start(1, clock);
        let mutex = delayed_client(&servers, clock, |_, _| 1).mutex("report");
        let mutex = mutex.expiry(secs(1)).barging(true).fenced();
        let first = mutex.held().await;
        let waiter = tokio::spawn(mutex.lock());
        sleep(secs(1) / 10).await;
        let (released, overtaker) = tokio::join!(biased; first.unlock(), mutex.lock_now());
        let overtaker = released.and(overtaker).unwrap();
        sleep(secs(1) / 10).await;

        servers[0].flush();

        assert!(waiter.await.unwrap().unwrap().fence() > overtaker.fence());
        drop(overtaker);
        finish_background_work().await;
    });
}

#[test]
fn a_call_that_is_polled_too_late_for_an_extension_gets_no_lost_guard() {
    simulate(async |clock| {
        let slow_later = |_, now| {
            if (7_000..8_000).contains(&now) {
                300
            } else {
                1
            }
        };
        let mutex = delayed_client(&Server::start(1, clock), clock, slow_later).mutex("report");
        let holder = mutex.held().await;
        let mut call = Box::pin(mutex.lock());
        assert!(timeout(secs(1) / 100, &mut call).await.is_err());
        holder.unlock().await.unwrap();
        clock.until(7_800).await;

        let guard = call.await.unwrap();

        assert!(guard.remaining() > secs(1), "{guard:?}");
        drop(guard);
        finish_background_work().await;
    });
}

#[test]
fn an_outage_that_has_ended_does_not_end_a_later_wait() {
    simulate(async |clock| {
        let servers = Server::start(1, clock);
        let (ours, theirs) = (
            delayed_client(&servers, clock, |_, _| 1),
            delayed_client(&servers, clock, |_, _| 1),
        );
        // This guard comes from the queue, so the client keeps what it has seen there.
        let holder = guard_after_a_wait(&ours).await;
        holder.extend_by(secs(60)).await.unwrap();
        servers[0].set_down(true);
        assert!(ours.mutex("report").wait(secs(1)).lock().await.is_err());
        servers[0].set_down(false);
        let first = tokio::spawn(theirs.mutex("first").run(sleep(secs(20))));
        sleep(secs(1)).await;

        let both = tokio::spawn(ours.lock_all(["first", "report"]).run(async {}));
        sleep(secs(30)).await;
        holder.unlock().await.unwrap();

        first.await.unwrap().unwrap();
        both.await.unwrap().unwrap();
        finish_background_work().await;
    });
}
