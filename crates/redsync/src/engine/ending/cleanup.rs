//! Runs a cleanup in the background that is not the release of a lock, but must outlast its runtime as
//! that does. If the runtime ends first, the cleanup starts over among the [`orphans`](super::orphans).

use std::sync::Arc;

use super::orphans::OrphanScope;
use crate::engine::Engine;
use crate::runtime::cold::Cold;

impl Engine {
    /// Runs what `start` returns. That must be safe to interrupt and to repeat.
    pub(crate) fn clean_up(
        self: &Arc<Self>,
        start: impl Fn() -> Cold<'static, ()> + Send + 'static,
    ) {
        let runtime = self.tasks.runtime().map(|runtime| runtime.id());
        let cleaning = start();
        let unfinished = UnfinishedCleanup {
            engine: Arc::clone(self),
            scope: self.orphaned_releases.scope(runtime),
            restart: Some(Box::new(start)),
        };

        self.tasks.run_cold(async move {
            cleaning.await;
            unfinished.finish();
        });
    }
}

struct UnfinishedCleanup {
    engine: Arc<Engine>,
    scope: Arc<OrphanScope>,
    restart: Option<Box<dyn Fn() -> Cold<'static, ()> + Send>>,
}

impl UnfinishedCleanup {
    fn finish(mut self) {
        self.restart = None;
    }
}

impl Drop for UnfinishedCleanup {
    fn drop(&mut self) {
        let Some(restart) = self.restart.take() else {
            return;
        };

        let orphans = Arc::clone(&self.engine.orphaned_releases);
        orphans.resume(&self.engine, self.scope.runtime, None, |progress| {
            Box::pin(async move {
                restart().await;
                drop(progress);
            })
        });
        self.scope.wait_on_drop();
    }
}
