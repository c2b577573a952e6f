//! Which name a certificate must have if a cluster or a sentinel announces the server's address.

use std::fs;

use crate::support::{DEADLINE, assert_contains, client_for, with_causes};
use redsync_testkit::{RedisServer, ServerBuilder, wait_until};

/// The address that is announced. The URL names `localhost`.
const ANNOUNCED: &str = "127.0.0.2";

fn with_tls() -> ServerBuilder {
    RedisServer::builder()
        .tls()
        .config("bind", format!("127.0.0.1 {ANNOUNCED}"))
}

/// Starts a cluster of one server, which says that all slots are at `port` of [`ANNOUNCED`]. `None`
/// is its own port.
fn member(port: Option<u16>) -> RedisServer {
    let server = with_tls()
        .config("cluster-enabled", "yes")
        .config("cluster-announce-ip", ANNOUNCED)
        .start();
    let port = port.unwrap_or(server.tls_port());
    for setting in ["cluster-announce-port", "cluster-announce-tls-port"] {
        server.command(&["CONFIG", "SET", setting, &port.to_string()]);
    }
    let slots: Vec<String> = (0..16384).map(|slot| slot.to_string()).collect();
    let words = ["CLUSTER", "ADDSLOTS"]
        .into_iter()
        .chain(slots.iter().map(String::as_str));
    server.command(&words.collect::<Vec<_>>());
    server
}

/// Gives `server` one certificate after the other, and locks through `announcer`, whose URL begins
/// with `start`.
async fn assert_names_are_checked(server: &RedisServer, announcer: &RedisServer, start: &str) {
    let authorities = announcer.dir().join("both.pem");
    let url = format!("{start}?failover=off&ca={}", authorities.display());
    for (name, is_signed, refusal) in [
        ("localhost", true, None),
        (ANNOUNCED, true, None),
        (
            "other.invalid",
            true,
            Some("certificate not valid for name \"127.0.0.2\""),
        ),
        (
            "127.0.0.3",
            true,
            Some("certificate not valid for name \"127.0.0.2\""),
        ),
        ("localhost", false, Some("invalid peer certificate")),
    ] {
        server.renew_certificates(&[name]);
        let signers = [announcer, if is_signed { server } else { announcer }];
        let signers =
            signers.map(|signer| fs::read_to_string(signer.dir().join("ca.pem")).unwrap());
        fs::write(&authorities, signers.concat()).unwrap();

        let locked = client_for([url.clone()]).mutex("name").lock().await;

        match refusal {
            None => locked.unwrap().unlock().await.unwrap(),
            Some(refusal) => assert_contains(&with_causes(&locked.unwrap_err()), &[refusal]),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn a_member_of_a_cluster_needs_the_name_of_its_address_or_of_the_url() {
    let server = member(None);
    let seed = member(Some(server.tls_port()));
    wait_until("the cluster has all its slots", DEADLINE, || {
        server
            .command(&["CLUSTER", "INFO"])
            .text()
            .contains("cluster_state:ok")
    });
    assert_names_are_checked(
        &server,
        &seed,
        &format!("rediss+cluster://localhost:{}", seed.tls_port()),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn a_primary_of_sentinels_needs_the_name_of_its_address_or_of_the_url() {
    let server = with_tls().start();
    let sentinel = with_tls().sentinel_of(ANNOUNCED, server.tls_port()).start();
    let start = format!("rediss+sentinel://localhost:{}/main", sentinel.tls_port());
    assert_names_are_checked(&server, &sentinel, &start).await;
}
