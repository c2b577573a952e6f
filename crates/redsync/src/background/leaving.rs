//! The releases of dropped guards and cancelled calls that the background has not sent yet.
//!
//! A try for the same lock waits for them. Otherwise a lock that its program has just given up would look taken.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::watch;

use crate::protocol::LockName;
use crate::sync::Mutex;

/// For each lock, a channel that closes when its last release has left.
#[derive(Debug, Default)]
pub(crate) struct Leaving(Mutex<HashMap<LockName, watch::Sender<()>>>);

impl Leaving {
    /// Returns `release`, which counts as unsent from now until after its first poll.
    pub(crate) fn track<R: Future<Output = ()>>(
        self: &Arc<Self>,
        name: LockName,
        release: R,
    ) -> impl Future<Output = ()> + use<R> {
        let open = Some(self.0.lock().entry(name.clone()).or_default().subscribe());
        let mut unsent = Some(Unsent { leaving: Arc::clone(self), name, open });
        async move {
            let mut release = pin!(release);
            poll_fn(|context| {
                let _until_after_the_poll = unsent.take();
                release.as_mut().poll(context)
            })
            .await;
        }
    }

    /// Returns a future that completes when the releases of `name` have left. `None` if they have.
    pub(crate) fn sent(&self, name: &LockName) -> Option<impl Future<Output = ()> + use<>> {
        let channel = self.0.lock().get(name)?.clone();
        Some(async move { channel.closed().await })
    }

    /// Gives up on the releases of `name`, because their runtime stands still.
    pub(crate) fn forget(&self, name: &LockName) {
        self.0.lock().remove(name);
    }
}

struct Unsent {
    leaving: Arc<Leaving>,
    name: LockName,
    open: Option<watch::Receiver<()>>,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        drop(self.open.take());
        let mut names = self.leaving.0.lock();
        if names.get(&self.name).is_some_and(watch::Sender::is_closed) {
            names.remove(&self.name);
        }
    }
}
