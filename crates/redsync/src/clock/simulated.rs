//! Lets a test of this project replace the clocks of its thread's nodes.

use std::cell::RefCell;

use super::TokioClock;

pub(crate) fn install(clock: Option<TokioClock>) {
    CLOCK.set(clock);
}

/// Returns `None` outside a simulation. A node also reads the time while its thread ends, when the
/// variable may be gone.
pub(super) fn read<T>(reading: impl FnOnce(&TokioClock) -> T) -> Option<T> {
    let read = CLOCK.try_with(|clock| clock.borrow().as_ref().map(reading));
    read.ok().flatten()
}

thread_local! {
    static CLOCK: RefCell<Option<TokioClock>> = const { RefCell::new(None) };
}
