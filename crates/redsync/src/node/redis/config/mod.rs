//! Describes how to reach a server. `address` reads the URL into an `endpoint` and a login (`auth`,
//! `credentials`). `tls`, `tls_settings` and `pem` hold the certificates. `account` and `acl` put
//! the user into messages, and keep the password out of them. `lookups` excludes DNS and password
//! lookups from the connect timeout.

pub(crate) mod account;
pub(crate) mod acl;
pub(crate) mod address;
pub(crate) mod auth;
pub(crate) mod credentials;
pub(crate) mod endpoint;
pub(crate) mod lookups;
#[cfg(feature = "tls")]
pub(crate) mod pem;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "tls")]
pub(crate) mod tls_settings;
