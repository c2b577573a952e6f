//! Collects the requests that one poll of a future sends, and writes them together. Each further write
//! would cost the client and the server two system calls.
//!
//! The state belongs to the thread, so that other callers of the connection never wait for it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;

use super::Multiplexer;

impl Multiplexer {
    /// Waits for `requests`. What their first poll sends on this connection goes out in one write.
    #[inline]
    pub(crate) fn in_one_write<F: Future>(
        &self,
        mut requests: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let mut is_first_poll = true;
        poll_fn(move |context| {
            let _cork = match std::mem::take(&mut is_first_poll) {
                true => Cork::insert(self),
                false => None,
            };
            requests.as_mut().poll(context)
        })
    }

    /// Returns true if new requests will be written when this thread removes its cork.
    #[inline]
    pub(super) fn holds_back(&self) -> bool {
        let is_corked = CORKED
            .get()
            .is_some_and(|(wire, _)| std::ptr::eq(wire, self));
        if is_corked {
            CORKED.set(Some((self, true)));
        }
        is_corked
    }
}

/// Writes the requests that were held back when it is dropped.
struct Cork<'a>(&'a Multiplexer);

impl<'a> Cork<'a> {
    /// Returns `None` if the thread has a cork already.
    fn insert(wire: &'a Multiplexer) -> Option<Self> {
        if CORKED.get().is_some() {
            return None;
        }
        CORKED.set(Some((wire, false)));
        Some(Self(wire))
    }
}

impl Drop for Cork<'_> {
    fn drop(&mut self) {
        if let Some((_, true)) = CORKED.take() {
            // All unwritten requests count as new. Another thread may have seen the held ones, and
            // concluded that the driver was awake already.
            self.0.write_or_wake(self.0.state.lock(), usize::MAX);
        }
    }
}

thread_local! {
    /// The connection whose writes this thread holds back, and whether it has held any.
    static CORKED: Cell<Option<(*const Multiplexer, bool)>> = const { Cell::new(None) };
}
