//! The options of a connection's socket, as the kernel reports them.
// Only Linux has a safe call that duplicates a descriptor by its number.
#![cfg(target_os = "linux")]

use std::fs;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use crate::support::connect_to;
use redsync_testkit::{RedisServer, secs};
use rustix::net::{getpeername, getsockname, sockopt};
use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};

#[tokio::test(flavor = "multi_thread")]
async fn connections_enable_tcp_keepalive() {
    let server = RedisServer::start();
    let _redsync = connect_to(&server).await;

    let socket = socket_connected_to(server.port());

    assert!(sockopt::socket_keepalive(&socket).unwrap());
    let (idle, interval) = (
        sockopt::tcp_keepidle(&socket).unwrap(),
        sockopt::tcp_keepintvl(&socket).unwrap(),
    );
    let noticed_after = idle + interval * sockopt::tcp_keepcnt(&socket).unwrap();
    assert!(
        noticed_after <= secs(15),
        "a peer that vanished is noticed after {noticed_after:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_limit_the_time_of_unacknowledged_data() {
    let server = RedisServer::start();
    let _redsync = connect_to(&server).await;

    let socket = socket_connected_to(server.port());

    // Zero selects the kernel's own limit, about fifteen minutes.
    let millis = sockopt::tcp_user_timeout(&socket).unwrap();
    assert!((1..=10_000).contains(&millis), "{millis} ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_disable_nagles_algorithm() {
    let server = RedisServer::start();
    let _redsync = connect_to(&server).await;

    let socket = socket_connected_to(server.port());

    assert!(sockopt::tcp_nodelay(&socket).unwrap());
}

/// Returns a second descriptor of this process's only socket that is connected to `port`.
fn socket_connected_to(port: u16) -> OwnedFd {
    let this_process = pidfd_open(getpid(), PidfdFlags::empty()).unwrap();
    let numbers = fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .filter_map(|entry| {
            // To close a second descriptor of a file would end this process's locks on it.
            let is_socket = fs::read_link(entry.path())
                .ok()?
                .to_str()?
                .starts_with("socket:");
            entry
                .file_name()
                .to_str()
                .filter(|_| is_socket)?
                .parse()
                .ok()
        });
    let is_wanted = |socket: &OwnedFd| {
        let peer = getpeername(socket).ok().flatten();
        peer.and_then(|peer| SocketAddr::try_from(peer).ok())
            .is_some_and(|peer| peer.port() == port)
    };
    // Other threads may close descriptors during the search. These errors are ignored.
    let opened = numbers
        .filter_map(|number| pidfd_getfd(&this_process, number, PidfdGetfdFlags::empty()).ok());
    let mut sockets: Vec<OwnedFd> = opened.filter(is_wanted).collect();
    // Another test that searches has second descriptors, too.
    sockets.dedup_by_key(|socket| getsockname(socket).unwrap());
    assert_eq!(sockets.len(), 1, "connections to port {port}");
    sockets.remove(0)
}
