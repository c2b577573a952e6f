//! The claims that every recipe must satisfy.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use rand::RngExt;
use rand::SeedableRng;
use rand::rngs::StdRng;
use redsync::Fence;

use crate::support::seed::seed;

/// One number, protected by one lock.
pub(crate) trait Resource: Sync {
    /// Returns another user with its own connection.
    fn user(&self) -> Box<dyn User + '_>;

    /// Returns the fences of all admitted requests in the order of their effect, if the resource
    /// can tell.
    fn admitted(&self) -> Option<Vec<u64>> {
        None
    }
}

/// A program that uses the resource as the page describes.
pub(crate) trait User {
    fn write(&mut self, number: u64, fence: Fence) -> Result<(), Refused>;
    fn read(&mut self, fence: Fence) -> Result<u64, Refused>;
}

/// The resource refused the request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refused;

/// Returns the fence of holder number `holder`.
pub(crate) fn fence(holder: u64) -> Fence {
    Fence::new(1_700_000_000_000_000 + holder).unwrap()
}

pub(crate) fn holders_are_admitted_in_order(resource: &dyn Resource) {
    let (mut first, mut second) = (resource.user(), resource.user());
    assert_eq!(first.write(10, fence(1)), Ok(()));
    assert_eq!(second.read(fence(2)), Ok(10));
    assert_eq!(second.write(20, fence(2)), Ok(()));
    assert_eq!(first.write(30, fence(3)), Ok(()));
    assert_eq!(second.read(fence(4)), Ok(30));
    // The largest possible fence.
    assert_eq!(first.write(40, Fence::MAX), Ok(()));
    assert_eq!(first.read(Fence::MAX), Ok(40));
    assert_eq!(
        second.read(Fence::new(Fence::MAX.as_u64() - 1).unwrap()),
        Err(Refused)
    );
}

pub(crate) fn a_holder_may_repeat_requests(resource: &dyn Resource) {
    let (mut once, mut again) = (resource.user(), resource.user());
    assert_eq!(once.write(10, fence(1)), Ok(()));
    assert_eq!(again.write(10, fence(1)), Ok(()));
    assert_eq!(once.read(fence(1)), Ok(10));
    assert_eq!(again.write(11, fence(1)), Ok(()));
    assert_eq!(once.read(fence(1)), Ok(11));
}

pub(crate) fn a_late_write_is_refused_and_changes_nothing(resource: &dyn Resource) {
    let (mut paused, mut present) = (resource.user(), resource.user());
    paused.write(10, fence(1)).unwrap();
    present.write(20, fence(2)).unwrap();
    assert_eq!(paused.write(11, fence(1)), Err(Refused));
    // The resource must compare numbers, not text: as text, "9" is greater than "17…".
    for small in [1, 9] {
        assert_eq!(paused.write(11, Fence::new(small).unwrap()), Err(Refused));
    }
    assert_eq!(present.read(fence(2)), Ok(20));
    assert_eq!(present.write(21, fence(2)), Ok(()));
}

pub(crate) fn a_late_read_is_refused(resource: &dyn Resource) {
    let (mut paused, mut present) = (resource.user(), resource.user());
    paused.write(10, fence(1)).unwrap();
    present.write(20, fence(2)).unwrap();
    assert_eq!(paused.read(fence(1)), Err(Refused));
    assert_eq!(present.read(fence(2)), Ok(20));
}

/// Otherwise an earlier holder could write between a read and the write that depends on it.
pub(crate) fn a_read_counts_for_later_comparisons(resource: &dyn Resource) {
    let (mut paused, mut present) = (resource.user(), resource.user());
    paused.write(100, fence(7)).unwrap();
    let read = present.read(fence(8)).unwrap();
    assert_eq!(paused.write(110, fence(7)), Err(Refused));
    assert_eq!(paused.read(fence(7)), Err(Refused));
    assert_eq!(present.write(read + 50, fence(8)), Ok(()));
    assert_eq!(present.read(fence(9)), Ok(150));
}

/// Each user writes the number of its fence.
pub(crate) fn no_concurrent_request_is_admitted_after_a_later_holder(resource: &dyn Resource) {
    let (seed, _) = seed();
    println!("REDSYNC_SEED={seed}");
    let (answered, written, largest) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for thread in 0..THREADS {
            let (answered, written, largest) = (&answered, &written, &largest);
            scope.spawn(move || {
                let mut random = StdRng::seed_from_u64(seed + thread);
                let mut user = resource.user();
                for turn in 0..TURNS {
                    let fence = fence(random.random_range(0..THREADS * TURNS));
                    let number = fence.as_u64();
                    // A request that was answered before this point took effect earlier.
                    let (before, before_written) = (
                        answered.load(Ordering::SeqCst),
                        written.load(Ordering::SeqCst),
                    );
                    // The first write creates the row if it is missing.
                    if turn == 0 || random.random() {
                        largest.fetch_max(number, Ordering::SeqCst);
                        if user.write(number, fence).is_err() {
                            continue;
                        }
                        written.fetch_max(number, Ordering::SeqCst);
                    } else {
                        let Ok(read) = user.read(fence) else { continue };
                        assert!(
                            (before_written..=number).contains(&read),
                            "{number} has read {read}"
                        );
                    }
                    assert!(before <= number, "{number} was admitted after {before}");
                    answered.fetch_max(number, Ordering::SeqCst);
                }
            });
        }
    });
    let last = fence(THREADS * TURNS);
    let (written, largest) = (written.into_inner(), largest.into_inner());
    assert_eq!(
        resource.user().read(last),
        Ok(written),
        "the resource has the largest admitted write"
    );
    assert!(written <= largest);
    if let Some(admitted) = resource.admitted() {
        assert!(admitted.is_sorted(), "{admitted:?}");
        assert_eq!(admitted.last(), Some(&last.as_u64()));
    }
}

const THREADS: u64 = 4;
const TURNS: u64 = 50;
