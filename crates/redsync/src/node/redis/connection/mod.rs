//! Keeps a connection to one server open, and sends requests on it.
//!
//! `dial` opens a connection by way of `stream`, `handshake` and `greeting`, after `sentinel` and `discovery`
//! have found the primary. `open` holds it with its `capabilities`, `driver` serves it, and
//! `reconnecting` replaces it when it breaks, or when `silence` says so. `requests` sends each
//! request with its checks: `epoch`, `predecessor` and `promotion` for failovers, `replicas` for
//! replication, and `lax_servers` for servers that accept writes which they should refuse.
//! `exchange` is the future of one request. `uptime` shares readings of the uptime. `databases`
//! handles a server whose scripts ignore `SELECT`. `membership` keeps a client in its own cluster.
//! `addresses` serves a host name with several addresses. `subscriptions` remembers those that fail.

mod addresses;
pub(crate) mod capabilities;
mod databases;
mod dial;
mod driver;
pub(crate) mod epoch;
pub(crate) mod exchange;
mod forgetting;
mod greeting;
pub(crate) mod handshake;
pub(crate) mod lax_servers;
pub(crate) mod open;
pub(crate) mod predecessor;
pub(crate) mod primary;
pub(crate) mod promotion;
pub(crate) mod reconnecting;
pub(crate) mod replicas;
pub(crate) mod requests;
mod silence;
pub(crate) mod stream;
pub(crate) mod subscriptions;
pub(crate) mod uptime;
