//! Renews the places of all who wait for one lock through this process.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

use super::Queue;
use super::request::{Request, Returned};
use super::state::{IDLE, LINGER};
use crate::background::driver::{Driver, Work};
use crate::clock::Clock;
use crate::events::RequestKind;
use crate::leases::Core;
use crate::protocol::Instant;

impl Queue {
    /// Makes sure that a task renews the places. Returns false if there is no runtime, or if the caller's has ended.
    pub(super) fn attend(self: &Arc<Self>, core: &Arc<Core>) -> bool {
        if self.driver.is_running(core.clock.now()) {
            return true;
        }
        let Some(runtime) = core.tasks.runtime() else { return false };
        let renewing = Renewing { queue: Arc::clone(self), core: Arc::clone(core), sent: Vec::new() };
        self.driver.start(renewing, &runtime)
    }
}

struct Renewing {
    queue: Arc<Queue>,
    core: Arc<Core>,
    /// Requests that are not answered yet.
    sent: Vec<Request>,
}

impl Renewing {
    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<(Request, Returned)> {
        for at in 0..self.sent.len() {
            if let Poll::Ready(returned) = self.sent[at].poll(context) {
                return Poll::Ready((self.sent.swap_remove(at), returned));
            }
        }
        Poll::Pending
    }
}

impl Work for Renewing {
    fn driver(&self) -> &Driver {
        &self.queue.driver
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.core.clock
    }

    fn run_due(&mut self, now: Instant) -> Option<Instant> {
        let mut state = self.queue.state.lock();
        if state.order.is_empty() && self.sent.is_empty() && state.empty_since + LINGER <= now {
            return None;
        }
        for index in 0..self.core.nodes.len() {
            let asked = state.take_due(index, now);
            if !asked.is_empty() {
                self.sent.push(Request::new(&self.core, index, RequestKind::Enter, asked));
            }
        }
        for (index, asked) in state.take_claims(now) {
            self.sent.push(Request::new(&self.core, index, RequestKind::Yield, vec![asked]));
        }
        Some(match state.order.is_empty() && !self.sent.is_empty() {
            // All waiters have left. Their requests are still answered.
            true => now + IDLE,
            false => state.next_look(now),
        })
    }

    async fn answered(&mut self) {
        let (request, returned) = poll_fn(|context| self.poll_answer(context)).await;
        if matches!(request.what, RequestKind::Enter) {
            self.queue.state.lock().views[request.index].is_asking = false;
        }
        self.queue.answered(&self.core, &request, returned);
    }

    fn take_over(&mut self, now: Instant) {
        let mut state = self.queue.state.lock();
        // The answers to the requests of the other task may never be heard.
        for index in 0..state.views.len() {
            state.views[index].is_asking = false;
            state.schedule_all(index, now);
        }
        let waiting = state.waiters.values().map(|entry| &entry.waiting);
        let needs_new_token: Vec<_> =
            waiting.filter(|waiting| waiting.leases.yields_lost()).cloned().collect();
        drop(state);
        needs_new_token.iter().for_each(|waiting| waiting.changed.notify_one());
    }

    fn abandon(&mut self, _former: Option<Handle>) {
        // Those who wait in other runtimes start a task there.
        self.queue.wake_all();
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        // Another task may have taken over while this one sent requests. It must not wait for their answers.
        let mut state = self.queue.state.lock();
        for request in self.sent.iter().filter(|request| matches!(request.what, RequestKind::Enter)) {
            state.views[request.index].is_asking = false;
        }
        drop(state);
        self.queue.driver.look_by(self.core.clock.now());
        for request in std::mem::take(&mut self.sent) {
            self.core.tasks.run(Arc::clone(&self.queue).hear(Arc::clone(&self.core), request));
        }
        (self.queue.on_idle)();
    }
}
