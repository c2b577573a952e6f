//! Provides a program's stop signal, as a flag that a loop and its work can both wait for.
//!
//! The signal is a future, which only one task can await. A relay awaits it and sets a watch
//! channel, which any number of clones can observe.

use std::future::pending;

use tokio::sync::watch;

/// A stop flag. The default one is never set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Option<watch::Receiver<bool>>);

impl Stop {
    /// Returns the flag, and the future that sets it when `signal` completes. That future never
    /// ends.
    pub(crate) fn after(signal: impl Future) -> (Self, impl Future<Output = !>) {
        let (sender, flag) = watch::channel(false);
        let relay = async move {
            drop(signal.await);
            sender.send_replace(true);
            pending().await
        };

        (Self(Some(flag)), relay)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.as_ref().is_some_and(|flag| *flag.borrow())
    }

    /// Completes once the flag is set.
    pub(crate) async fn requested(&self) {
        let Some(mut flag) = self.0.clone() else {
            return pending().await;
        };

        // If the relay was dropped before the signal came, the flag will never be set.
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
