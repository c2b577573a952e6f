//! Defines a server's endpoint: a TCP address, with or without TLS, or a unix socket. Servers that
//! a cluster or a sentinel announces inherit the TLS settings of the URL's endpoint.

use std::io;
use std::path::PathBuf;
#[cfg(feature = "tls")]
use std::sync::Arc;

#[cfg(feature = "tls")]
use super::tls_settings::TlsSettings;

/// Where a server is.
#[derive(Clone)]
pub(crate) enum Endpoint {
    Tcp {
        host: String,
        port: u16,
    },
    #[cfg(feature = "tls")]
    Tls {
        host: String,
        port: u16,
        /// The host, as its certificate must name it.
        name: rustls::pki_types::ServerName<'static>,
        settings: Arc<TlsSettings>,
        /// True if a cluster or a sentinel has named the host. If it is an IP address, the
        /// certificate may name a host of the URL instead.
        is_announced: bool,
    },
    Unix(PathBuf),
}

impl Endpoint {
    pub(crate) fn host_and_port(&self) -> Option<(String, u16)> {
        match self {
            Self::Tcp { host, port } => Some((host.clone(), *port)),
            #[cfg(feature = "tls")]
            Self::Tls { host, port, .. } => Some((host.clone(), *port)),
            Self::Unix(_) => None,
        }
    }

    /// Returns an endpoint for another host and port. It uses TLS if this one does.
    pub(crate) fn at(&self, host: String, port: u16) -> io::Result<Self> {
        match self {
            #[cfg(feature = "tls")]
            Self::Tls { settings, .. } => {
                let name = rustls::pki_types::ServerName::try_from(host.clone())
                    .map_err(io::Error::other)?;
                Ok(Self::Tls {
                    host,
                    port,
                    name,
                    settings: Arc::clone(settings),
                    is_announced: true,
                })
            }
            _ => Ok(Self::Tcp { host, port }),
        }
    }

    /// False with `tls=insecure`. True without TLS too, because such a URL promises nothing.
    pub(crate) fn is_verified(&self) -> bool {
        match self {
            #[cfg(feature = "tls")]
            Self::Tls { settings, .. } => settings.is_verified,
            _ => true,
        }
    }

    pub(crate) fn has_tls(&self) -> bool {
        match self {
            #[cfg(feature = "tls")]
            Self::Tls { .. } => true,
            _ => false,
        }
    }
}
