//! A memory node that can go down, restart, and lose its data.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redsync::LockName;
use redsync::node::{ClientId, Listener, Look, MemoryNode, Node, Uptime};

use crate::{Millis, SimulatedClock};

/// One simulated server. Its clones are the same server.
#[derive(Clone, Debug)]
pub struct Server {
    pub(crate) index: usize,
    pub(crate) clock: SimulatedClock,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    node: MemoryNode,
    is_down: bool,
    restarted: Option<Millis>,
    restarts: u64,
    listeners: Vec<(ClientId, Weak<dyn Listener>)>,
}

impl Server {
    /// Starts `count` servers, which count as having been up for ever.
    pub fn start(count: usize, clock: SimulatedClock) -> Vec<Self> {
        (0..count).map(|index| Self::new(index, clock)).collect()
    }

    /// Starts the server with this `index`.
    pub fn new(index: usize, clock: SimulatedClock) -> Self {
        let state = State {
            node: MemoryNode::with_clock(clock),
            is_down: false,
            restarted: None,
            restarts: 0,
            listeners: Vec::new(),
        };
        Self {
            index,
            clock,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Makes the server refuse new requests, or accept them again. It keeps its data.
    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
        self.interrupt();
    }

    /// Restarts the server without its data.
    pub fn restart(&self) {
        self.flush();
        let mut state = self.state();
        state.restarted = Some(self.clock.millis());
        state.restarts += 1;
        drop(state);
        self.interrupt();
    }

    /// Makes the server forget all leases, queues and counters, as `FLUSHALL` does. No client notices.
    pub fn flush(&self) {
        let node = MemoryNode::with_clock(self.clock);
        let mut state = self.state();
        for (client, listener) in &state.listeners {
            node.listen(client, Weak::clone(listener));
        }
        state.node = node;
    }

    /// Returns what the server has for the lock `name` at this moment.
    pub fn look(&self, name: &LockName) -> Look {
        let mut context = Context::from_waker(Waker::noop());
        match self.node().inspect(name).as_mut().poll(&mut context) {
            Poll::Ready(Ok(look)) => look,
            _ => unreachable!("a memory node answers at once"),
        }
    }

    /// Returns the server's data, to use it without a network.
    pub fn node(&self) -> MemoryNode {
        self.state().node.clone()
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.state().restarts
    }

    pub(crate) fn is_down(&self) -> bool {
        self.state().is_down
    }

    pub(crate) fn uptime(&self) -> Uptime {
        let since = |restarted| Duration::from_millis(self.clock.millis() - restarted);
        let uptime = self.state().restarted.map(since);
        uptime.map_or(Uptime::Unbroken, Uptime::AtLeast)
    }

    pub(crate) fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let mut state = self.state();
        state.node.listen(client, Weak::clone(&listener));
        state.listeners.push((client.clone(), listener));
    }

    fn interrupt(&self) {
        let listeners = self.state().listeners.clone();
        for listener in listeners.iter().filter_map(|(_, it)| it.upgrade()) {
            listener.interrupted();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}
