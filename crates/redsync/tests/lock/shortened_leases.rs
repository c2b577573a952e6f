//! An extension may shorten a lease. The signals of a risk and of the loss then come earlier too.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync_simulation::{Server, simulate};
use redsync_testkit::secs;

use crate::support::runtimes::current_thread;
use crate::support::simulated::delayed_client;
use crate::support::{Held, client_on};

#[test]
fn a_signal_follows_a_shortened_lease_although_the_runtime_stands_still() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    let runtime = current_thread();
    let clock = DrivenClock::new();
    let redsync = client_on(&clock, MemoryNode::with_clock(clock.clone()));
    let guard = runtime
        .block_on(redsync.mutex("report").renew(false).lock())
        .unwrap();
    let (mut lost, is_woken) = (pin!(guard.lost()), Arc::new(Flag(AtomicBool::new(false))));
    let waker = Waker::from(Arc::clone(&is_woken));
    let mut poll = || lost.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll().is_pending());
    runtime.block_on(guard.extend_by(secs(1))).unwrap();
    assert!(poll().is_pending());
    is_woken.0.store(false, Ordering::SeqCst);

    clock.advance(secs(1));

    assert!(is_woken.0.load(Ordering::SeqCst) && poll().is_ready());
}

#[test]
fn the_warning_of_a_risk_follows_a_shortened_lease() {
    simulate(async |clock| {
        let redsync = delayed_client(&Server::start(1, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;

        let ((), shortened) = tokio::join!(biased; guard.at_risk(), guard.extend_by(secs(2)));

        shortened.unwrap();
        assert!(guard.remaining() > secs(1) / 2, "{guard:?}");
    });
}
