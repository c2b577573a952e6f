//! Finds out whether a server on this machine is the first at its address. Each living client keeps a
//! presence socket open for the first one that it has met there.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::addresses::is_local;
use crate::sync::Mutex;
use crate::sys::presence::{self, PresenceSocket};

/// One run of a server on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalServer {
    /// How the names of the sockets of all servers at its address begin.
    place: String,
    /// How the names of its own sockets begin.
    own: String,
}

impl LocalServer {
    /// Returns the server that a connection to `endpoint` has reached at `peer`, if it is local.
    pub(super) fn at(endpoint: &Endpoint, peer: Option<SocketAddr>, run_id: &str) -> Option<Self> {
        let address = if let Endpoint::Unix(path) = endpoint {
            let real = std::fs::canonicalize(path);
            real.as_deref().unwrap_or(path).display().to_string()
        } else {
            // One server may listen on all loopback addresses, so only the port counts.
            peer.filter(|peer| is_local(*peer))?.port().to_string()
        };

        // A socket's name has room for 107 bytes.
        let digest = |text: &str| sha1_smol::Sha1::from(text).digest().to_string();
        let place = format!("redsync/{}/", &digest(&address)[..16]);
        let own = format!("{place}{}/", &digest(run_id)[..16]);
        Some(Self { place, own })
    }

    pub(super) fn presence_socket(&self) -> Option<Arc<PresenceSocket>> {
        PresenceSocket::shared(&self.own)
    }

    /// Returns false if a living client has met another server at this address. It reads the list of all
    /// Unix sockets, which is slow on a busy machine. So a server that was the first once stays that.
    pub(super) fn is_first(&self) -> bool {
        static FIRST_AT: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

        if FIRST_AT.lock().get(&self.place) == Some(&self.own) {
            return true;
        }
        let is_first =
            !presence::any(|name| name.starts_with(&self.place) && !name.starts_with(&self.own));
        if is_first {
            FIRST_AT.lock().insert(self.place.clone(), self.own.clone());
        }
        is_first
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_sockets_are_read_again_only_for_a_server_that_was_not_the_first() {
        let endpoint = Endpoint::Unix(format!("/no/socket/{}", std::process::id()).into());
        let [first, second] = ["a", "b"].map(|id| LocalServer::at(&endpoint, None, id).unwrap());
        assert!(first.is_first());

        let sockets = [first.presence_socket(), second.presence_socket()];
        assert!(first.is_first() && !second.is_first());

        drop(sockets);
        assert!(second.is_first());
    }
}
