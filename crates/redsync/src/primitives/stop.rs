//! A program's stop signal, as a flag that a loop and its work can both wait for.

use std::convert::Infallible;
use std::future::pending;

use tokio::sync::watch;

/// The default is never requested.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Option<watch::Receiver<bool>>);

impl Stop {
    /// Returns the flag, and the future that sets it when `signal` completes. That future never
    /// ends.
    pub(crate) fn after(signal: impl Future) -> (Self, impl Future<Output = Infallible>) {
        let (set, flag) = watch::channel(false);
        let relay = async move {
            drop(signal.await);
            set.send_replace(true);
            pending().await
        };
        (Self(Some(flag)), relay)
    }

    pub(crate) async fn requested(&self) {
        let Some(mut flag) = self.0.clone() else {
            return pending().await;
        };
        if flag.wait_for(|is_set| *is_set).await.is_err() {
            pending::<()>().await;
        }
    }

    /// Runs `work`, and drops it if the stop comes first.
    pub(crate) async fn unless_requested<W: Future>(&self, work: W) -> Option<W::Output> {
        tokio::select! {
            biased;
            () = self.requested() => None,
            output = work => Some(output),
        }
    }
}
