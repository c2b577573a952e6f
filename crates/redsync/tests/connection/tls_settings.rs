//! Connecting and reconnecting under a server's TLS settings.

use redsync::Remedy;
use redsync_testkit::RedisServer;

use crate::support::{Held, assert_contains, client_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_reconnects_under_each_setting() {
    for version in ["TLSv1.2", "TLSv1.3"] {
        for (is_mutual, caching) in [(false, "yes"), (false, "no"), (true, "yes"), (true, "no")] {
            let builder = RedisServer::builder()
                .config("tls-protocols", version)
                .config("tls-session-caching", caching);
            let server = if is_mutual {
                builder.tls_mutual()
            } else {
                builder.tls()
            }
            .start();
            let guard = client_for([server.tls_url()]).mutex("name").held().await;

            for _ in 0..2 {
                server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
                // This one may still meet the closed connection.
                _ = guard.extend().await;
                let extended = guard.extend().await;
                assert!(
                    extended.is_ok(),
                    "{version}, {is_mutual}, {caching}: {extended:?}"
                );
            }
            let log = server.log_tail();
            assert!(!log.contains("session id context"), "{log}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_client_certificate_is_named_under_each_version() {
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = RedisServer::builder()
            .tls_mutual()
            .config("tls-protocols", version)
            .start();
        let url = server.tls_url();
        let (without_certificate, _) = url.split_once("&cert").unwrap();

        let error = client_for([without_certificate.to_owned()])
            .check_nodes()
            .await
            .unwrap_err();

        assert_contains(&error, &["cert=FILE&key=FILE"]);
        assert_eq!(error.nodes()[0].remedy(), Some(Remedy::Access));
    }
}
