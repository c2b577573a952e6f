//! Tracks the listeners of this process, by client. The map holds weak references, so it also shows
//! which clients have been dropped.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use crate::node::{ClientId, Listener};
use crate::sync::Mutex;

/// The listeners, by the client's name. The node does not keep them alive.
#[derive(Debug, Default)]
pub(super) struct Listeners(Mutex<HashMap<ClientId, Weak<dyn Listener>>>);

impl Listeners {
    pub(super) fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        self.0.lock().insert(client.clone(), listener);
    }

    pub(super) fn get(&self, client: &ClientId) -> Option<Arc<dyn Listener>> {
        self.0.lock().get(client).and_then(Weak::upgrade)
    }

    pub(super) fn all(&self) -> Vec<Arc<dyn Listener>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Returns true if the client's listener was registered here and is gone. Nothing is known of
    /// clients of other nodes.
    pub(super) fn is_gone(&self, client: &str) -> bool {
        self.0.lock().get(client).is_some_and(is_gone)
    }

    pub(super) fn gone(&self) -> Vec<ClientId> {
        let listeners = self.0.lock();
        listeners
            .iter()
            .filter(|(_, listener)| is_gone(listener))
            .map(|(client, _)| client.clone())
            .collect()
    }

    pub(super) fn forget(&self, client: &ClientId) {
        self.0.lock().remove(client);
    }
}

fn is_gone(listener: &Weak<dyn Listener>) -> bool {
    listener.strong_count() == 0
}
