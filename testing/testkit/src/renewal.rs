//! New certificates for a server that runs.

use crate::RedisServer;
use crate::certificates::Certificates;

impl RedisServer {
    /// Replaces the authority and all certificates in [`dir`](Self::dir) by new ones. The server's
    /// certificate names only `hosts`. Open connections stay.
    #[track_caller]
    pub fn renew_certificates(&self, hosts: &[&str]) {
        let files = Certificates::for_hosts(self.dir(), hosts);
        // A server reads all its files anew when a setting of TLS changes.
        for size in ["1", "2"] {
            let reply = self.command(&["CONFIG", "SET", "tls-session-cache-size", size]);
            assert_eq!(reply.text(), "OK", "the server refuses {files:?}");
        }
    }
}
