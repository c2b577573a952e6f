//! Defects of pushes.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use futures_util::FutureExt;
use redsync::node::{Answer, ClientId, Grant, Listener, Node, NodeFault, Round};
use redsync::{LockName, Token};

use super::fencing::preceding;
use super::{Defect, Notes, WrongNode};

/// Relays between the node and its listeners.
#[derive(Default)]
pub(super) struct Pushes {
    by_client: Mutex<HashMap<ClientId, Arc<Relay>>>,
    /// Grants for waiters that have left.
    left: Mutex<Vec<(ClientId, Grant)>>,
}

impl Pushes {
    pub(super) fn note_left(&self, client: ClientId, grant: Grant) {
        self.left.lock().unwrap().push((client, grant));
    }

    pub(super) fn push(&self, client: &ClientId, grant: Grant) {
        let relay = self.by_client.lock().unwrap().get(client).cloned();
        if let Some(listener) = relay.and_then(|relay| relay.listener.upgrade()) {
            listener.granted(grant);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<dyn Listener>> {
        self.by_client
            .lock()
            .unwrap()
            .values()
            .filter_map(|relay| relay.listener.upgrade())
            .collect()
    }
}

thread_local! {
    static IS_SILENT: Cell<bool> = const { Cell::new(false) };
}

/// Returns the answer of the memory node, which is ready at once. Suppresses pushes meanwhile.
pub(super) fn silently<T>(answer: Answer<'_, T>) -> Result<T, NodeFault> {
    IS_SILENT.set(true);
    let answer = answer
        .now_or_never()
        .expect("a memory node answers when it is asked");
    IS_SILENT.set(false);
    answer
}

impl WrongNode {
    pub(super) fn listen_to_inner(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let notes = Arc::downgrade(&self.notes);
        let relay = Arc::new(Relay {
            defect: self.defect,
            notes,
            listener,
        });
        let weak = Arc::downgrade(&relay);
        self.inner.listen(client, weak);
        self.notes
            .pushes
            .by_client
            .lock()
            .unwrap()
            .insert(client.clone(), relay);
    }

    /// Drops relays whose listener has ended.
    pub(super) fn drop_ended_listeners(&self) {
        let is_there = |relay: &Relay| relay.listener.strong_count() > 0;
        self.notes
            .pushes
            .by_client
            .lock()
            .unwrap()
            .retain(|_, relay| is_there(relay));
    }
}

struct Relay {
    defect: Defect,
    notes: Weak<Notes>,
    listener: Weak<dyn Listener>,
}

impl Listener for Relay {
    fn granted(&self, grant: Grant) {
        let (Some(listener), Some(notes)) = (self.listener.upgrade(), self.notes.upgrade()) else {
            return;
        };
        let fence = grant
            .fence
            .map(|fence| notes.fences.misreport(self.defect, &grant.name, fence));
        let grant = grant.fenced(fence);
        match self.defect {
            _ if IS_SILENT.get() => {}
            Defect::PushesNothing => {}
            Defect::PushesNoFences => listener.granted(grant.fenced(None)),
            Defect::PushesThePreviousFence => listener.granted(grant.fenced(fence.map(preceding))),
            Defect::PushesTwice => {
                listener.granted(grant.clone());
                listener.granted(grant);
            }
            Defect::PushesToOtherClients => {
                notes
                    .pushes
                    .all()
                    .iter()
                    .for_each(|listener| listener.granted(grant.clone()));
            }
            Defect::PushesToWaitersThatLeft => {
                let left: Vec<_> = {
                    let left = notes.pushes.left.lock().unwrap();
                    left.iter()
                        .filter(|(_, other)| other.name == grant.name)
                        .cloned()
                        .collect()
                };
                left.into_iter()
                    .for_each(|(client, grant)| notes.pushes.push(&client, grant));
                listener.granted(grant);
            }
            Defect::ReadsGrantsToTheFirstColon => listener.granted(reread(&grant)),
            _ => listener.granted(grant),
        }
    }

    fn freed(&self, name: LockName) {
        let (Some(listener), Some(notes)) = (self.listener.upgrade(), self.notes.upgrade()) else {
            return;
        };
        match self.defect {
            _ if IS_SILENT.get() => {}
            Defect::BargingPushesNothing => {}
            Defect::BargingPushesToAll => {
                notes
                    .pushes
                    .all()
                    .iter()
                    .for_each(|listener| listener.freed(name.clone()));
            }
            _ => listener.freed(name),
        }
    }

    fn interrupted(&self) {
        if let Some(listener) = self.listener.upgrade() {
            listener.interrupted();
        }
    }
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Relay({:?})", self.defect)
    }
}

/// Splits `ROUND:TOKEN:NAME` again.
fn reread(grant: &Grant) -> Grant {
    let text = format!("{}:{}:{}", grant.round, grant.token, grant.name);
    let mut parts = text.splitn(3, ':');
    let round = parts
        .next()
        .and_then(|round| round.parse().ok())
        .unwrap_or_default();
    let (token, name) = (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    );
    match (Token::from_text(token), LockName::new(name)) {
        (Ok(token), Ok(name)) => Grant::new(name, token, Round::new(round)).fenced(grant.fence),
        _ => grant.clone(),
    }
}
