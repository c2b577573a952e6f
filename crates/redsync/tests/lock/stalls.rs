//! The client's own process stalls between a request and its reply. Its clock jumps past the timeout, and
//! it polls the call before anything has read the reply.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redsync::clock::{Clock, DrivenClock, Instant, Sleep};
use redsync::inspect::Search;
use redsync::{ErrorKind, Redsync};
use redsync_testkit::{RedisServer, ms, secs, temporary_directory};

use crate::support::scripted::{Kind, Scripted};
use crate::support::{Held, client_on, soon};

#[tokio::test]
async fn a_stall_fails_no_try_extension_query_or_release() {
    let (server, directory) = (RedisServer::start(), temporary_directory());
    let store = format!("sqlite://{}/locks.db", directory.path().display());
    for url in [server.url(), store] {
        let clock = DrivenClock::new();
        let builder = Redsync::builder().clock(Unhurried(clock.clone()));
        let locks = builder.urls([url]).connect().await.unwrap();
        let mutex = locks.mutex("name").expiry(secs(600)).renew(false);

        let guard = stalled(&clock, mutex.try_lock()).await.unwrap().unwrap();
        // The drift is 6 s.
        assert!(guard.remaining() < secs(594) - STALL);
        stalled(&clock, guard.extend()).await.unwrap();
        let inspection = stalled(&clock, locks.inspect("name")).await.unwrap();
        assert!(inspection.holder().is_some());
        stalled(&clock, guard.unlock()).await.unwrap();
    }
}

#[tokio::test]
async fn a_try_does_not_wait_for_a_grant_that_a_stall_has_nearly_used_up() {
    for (stall, waits) in [(secs(5), true), (secs(7), false)] {
        let clock = DrivenClock::new();
        let node = Scripted::with_clock(clock.clone());
        let mutex = client_on(&Unhurried(clock.clone()), node.clone()).mutex("name");
        node.hangs(&[Kind::Acquire]);
        let mut tried = pin!(mutex.try_lock());
        assert!(tried.as_mut().poll(&mut context()).is_pending());

        clock.advance(stall);

        assert_eq!(tried.poll(&mut context()).is_pending(), waits);
    }
}

#[tokio::test]
async fn a_stall_fails_no_listing() {
    let (server, clock) = (RedisServer::start(), DrivenClock::new());
    let builder = Redsync::builder().clock(Unhurried(clock.clone()));
    let locks = builder.urls([server.url()]).connect().await.unwrap();
    let search = Search::matching("*").unwrap();
    server.pause();

    // The scan runs in a task of its own.
    let (listing, ()) = tokio::join!(biased; locks.list(&search), async {
        tokio::task::yield_now().await;
        clock.advance(STALL);
        tokio::task::yield_now().await;
        server.resume();
    });

    assert!(listing.unwrap().failures.is_empty());
}

#[tokio::test]
async fn only_a_late_timer_is_extended_and_only_once() {
    for jumps in [
        &[ms(450)][..],
        &[ms(451), ms(49), ms(1)],
        &[secs(1), secs(1)],
    ] {
        let clock = DrivenClock::new();
        let node = Scripted::with_clock(clock.clone());
        let locks = client_on(&Unhurried(clock.clone()), node.clone());
        let guard = locks.mutex("name").renew(false).held().await;
        node.hangs(&[Kind::Extend]);
        let mut extension = pin!(guard.extend());

        for jump in jumps {
            assert!(extension.as_mut().poll(&mut context()).is_pending());
            clock.advance(*jump);
        }

        assert!(extension.poll(&mut context()).is_ready(), "{jumps:?}");
    }
}

#[tokio::test]
async fn a_request_times_out_although_a_test_s_clock_stands_still_after_a_jump() {
    let clock = DrivenClock::new();
    let node = Scripted::with_clock(clock.clone());
    let mutex = client_on(&clock, node.clone()).mutex("name");
    node.hangs(&[Kind::Acquire]);

    let error = stalled(&clock, mutex.try_lock()).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::NoQuorum);
}

async fn stalled<T>(clock: &DrivenClock, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    // This sends the request. A store's thread may answer at once.
    let first_poll = call.as_mut().poll(&mut context());
    clock.advance(STALL);
    match first_poll {
        Poll::Ready(output) => output,
        Poll::Pending => soon(call).await,
    }
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// A driven clock whose sleeps have no limit in real time, so that a slow machine changes nothing.
#[derive(Clone, Debug)]
struct Unhurried(DrivenClock);

impl Clock for Unhurried {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_micros(&self) -> u64 {
        self.0.wall_micros()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        self.0.sleep_until(deadline)
    }

    fn may_stand_still(&self) -> bool {
        false
    }
}

const STALL: Duration = secs(3);
