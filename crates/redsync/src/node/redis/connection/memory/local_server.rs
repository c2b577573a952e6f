//! Finds out whether a server on this machine is the first at its address. Each living client shows a
//! *sign* for the first one that it has met there.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::node::redis::config::endpoint::Endpoint;
use crate::sys::signs::{self, Sign};

/// One run of a server on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalServer {
    /// How the signs of all servers at its address begin.
    place: String,
    /// How its own signs begin.
    own: String,
}

impl LocalServer {
    /// Returns the server that a connection to `endpoint` has reached at `peer`, if it is local.
    pub(super) fn at(endpoint: &Endpoint, peer: Option<SocketAddr>, run_id: &str) -> Option<Self> {
        let address = if let Endpoint::Unix(path) = endpoint {
            let real = std::fs::canonicalize(path);
            real.as_deref().unwrap_or(path).display().to_string()
        } else {
            // One server may listen on all loopback addresses, so only the port counts. A connection to
            // 0.0.0.0 goes to loopback too.
            let (ip, port) = (peer?.ip().to_canonical(), peer?.port());
            (ip.is_loopback() || ip.is_unspecified()).then(|| port.to_string())?
        };

        // A socket's name has room for 107 bytes.
        let digest = |text: &str| sha1_smol::Sha1::from(text).digest().to_string();
        let place = format!("redsync/{}/", &digest(&address)[..16]);
        let own = format!("{place}{}/", &digest(run_id)[..16]);
        Some(Self { place, own })
    }

    pub(super) fn sign(&self) -> Option<Arc<Sign>> {
        Sign::shared(&self.own)
    }

    /// Returns false if a living client has met another server at this address. It reads the list of all
    /// Unix sockets, which is slow on a busy machine.
    pub(super) fn is_first(&self) -> bool {
        !signs::any(|sign| sign.starts_with(&self.place) && !sign.starts_with(&self.own))
    }
}
