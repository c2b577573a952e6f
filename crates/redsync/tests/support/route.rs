//! A server behind a faulty network.

use redsync::Redsync;
use redsync_testkit::{Proxy, RedisServer};

use crate::support::client_for;

/// A server, a proxy before it, and a [`Redsync`] that uses only this server.
pub(crate) struct Route {
    pub(crate) redsync: Redsync,
    pub(crate) proxy: Proxy,
    pub(crate) server: RedisServer,
}

impl Route {
    /// Starts a healthy route and connects.
    pub(crate) async fn open() -> Self {
        let server = RedisServer::start();
        let proxy = Proxy::before(&server);
        let redsync = client_for([proxy.url()]);
        redsync
            .check_nodes()
            .await
            .expect("the testkit's server answers");
        Self {
            redsync,
            proxy,
            server,
        }
    }
}
