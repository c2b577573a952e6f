//! Shares one reading of a server's uptime among the grants that arrive together.
//!
//! A lone caller reads at once. Any other joins the open group, and yields so that more can join.
//! The first member to continue closes the group, and reads for all.
//!
//! SAFETY RULE (protocol §10): a grant uses only a reading that was sent after it. An earlier one
//! may come from before a restart. So no member reads until its group is closed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;

use crate::node::{NodeFault, Uptime};
use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct UptimeReadings {
    open_group: Mutex<Option<Arc<OnceCell<Reading>>>>,
    /// Each caller holds a clone, so that the reference count shows whether there are others.
    callers: Arc<()>,
}

type Reading = Result<Uptime, NodeFault>;

impl UptimeReadings {
    /// Returns the result of a `read` that began after this call did.
    ///
    /// Cancel safe: if the member that reads is dropped, another one reads.
    pub(crate) async fn share<F: Future<Output = Reading>>(&self, read: impl Fn() -> F) -> Reading {
        let is_alone = Arc::strong_count(&self.callers) == 1;
        let _caller = Arc::clone(&self.callers);
        if is_alone {
            return read().await;
        }

        let group = Arc::clone(self.open_group.lock().get_or_insert_default());
        tokio::task::yield_now().await;
        let closed = self
            .open_group
            .lock()
            .take_if(|open| Arc::ptr_eq(open, &group));

        let own_reading = async {
            tokio::time::sleep(MAX_WAIT).await;
            Box::pin(read()).await
        };
        tokio::select! {
            biased;
            reading = group.get_or_init(&read) => reading.clone(),
            reading = own_reading, if closed.is_none() => reading,
        }
    }
}

/// After this time, a member also reads for itself. The one that reads may no longer be polled.
const MAX_WAIT: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use tokio::sync::oneshot;

    use super::*;

    /// A server whose readings the test answers. Reading number N reports N seconds.
    #[derive(Default)]
    struct Server {
        readings: UptimeReadings,
        sent: Mutex<Vec<Option<oneshot::Sender<u64>>>>,
    }

    type Call<'a> = Pin<Box<dyn Future<Output = Reading> + 'a>>;

    impl Server {
        /// Starts `N` calls together, and runs them until they wait for a reading.
        fn calls<const N: usize>(&self) -> [Call<'_>; N] {
            let mut calls =
                [(); N].map(|()| Box::pin(self.readings.share(|| self.read())) as Call<'_>);
            for _ in 0..2 {
                assert!(calls.iter_mut().all(|call| poll(call).is_pending()));
            }
            calls
        }

        async fn read(&self) -> Reading {
            let (sender, reply) = oneshot::channel();
            self.sent.lock().push(Some(sender));
            let seconds = reply.await.map_err(|_| NodeFault::disconnected("lost"))?;
            Ok(Uptime::AtLeast(Duration::from_secs(seconds)))
        }

        fn answer(&self, number: usize) {
            _ = self.sent.lock()[number].take().unwrap().send(number as u64);
        }
    }

    /// Returns the number of the reading that `call` got, or `None` for a fault.
    fn poll(call: &mut Call<'_>) -> Poll<Option<u64>> {
        let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        polled.map(|reading| match reading {
            Ok(Uptime::AtLeast(uptime)) => Some(uptime.as_secs()),
            _ => None,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_grant_shares_only_a_reading_that_was_sent_after_it() {
        let server = Server::default();
        let mut early = server.calls::<4>();
        let [mut late] = server.calls();

        server.answer(0);
        server.answer(1);

        assert_eq!(
            early.each_mut().map(poll),
            [0, 1, 1, 1].map(|number| Poll::Ready(Some(number)))
        );
        assert_eq!(poll(&mut late), Poll::Pending);
        server.answer(2);
        assert_eq!(poll(&mut late), Poll::Ready(Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_reading_that_replaces_a_cancelled_one_serves_no_later_grant() {
        let server = Server::default();
        let [_alone, reader, mut member] = server.calls();
        drop(reader);
        assert_eq!(poll(&mut member), Poll::Pending);
        let [mut late] = server.calls();

        server.answer(2);

        assert_eq!(poll(&mut member), Poll::Ready(Some(2)));
        assert_eq!(poll(&mut late), Poll::Pending);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_reading_fails_only_its_group() {
        let server = Server::default();
        let [_alone, mut reader, mut member] = server.calls();
        let [mut late] = server.calls();

        server.sent.lock()[1] = None;

        assert_eq!([&mut reader, &mut member].map(poll), [Poll::Ready(None); 2]);
        assert_eq!(poll(&mut late), Poll::Pending);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_is_no_longer_polled_does_not_block_its_group() {
        let server = Server::default();
        let [_alone, _reader, mut member] = server.calls();

        tokio::time::sleep(2 * MAX_WAIT).await;
        assert_eq!(poll(&mut member), Poll::Pending);
        server.answer(2);

        assert_eq!(poll(&mut member), Poll::Ready(Some(2)));
    }
}
