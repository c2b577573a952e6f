//! Keeps a connection to one server open, and sends requests on it.
//!
//! `dial` opens a connection by way of `stream`, `handshake` and `greeting`, after `primary` has found
//! the server. `open` holds it with its `capabilities`, `driver` serves it, and `reconnecting` replaces it
//! when it breaks, or when `silence` says so. `requests` sends each request with its checks: `data_loss` for
//! restarts and failovers, and `lax_servers` for servers that accept writes which they should refuse.
//! `exchange` is the future of one request. `databases` handles a server whose scripts ignore `SELECT`.
//! `addresses` chooses among those of a host name. `flushes` asks the server to announce those. `subscriptions` remembers those
//! that fail. `lost_scripts` loads a script that the server lacks.

mod addresses;
pub(crate) mod capabilities;
pub(crate) mod data_loss;
mod databases;
mod dial;
mod driver;
pub(crate) mod exchange;
pub(crate) mod flushes;
mod greeting;
pub(crate) mod handshake;
pub(crate) mod lax_servers;
pub(crate) mod lost_scripts;
pub(crate) mod open;
pub(crate) mod primary;
pub(crate) mod reconnecting;
pub(crate) mod requests;
mod silence;
pub(crate) mod stream;
pub(crate) mod subscriptions;
