//! Shows a text to the other processes on this machine, for as long as its owner lives.
//!
//! On Linux, the text is the name of an abstract socket, the *presence socket*. Like a loopback address, it reaches one
//! network namespace, and it needs no file and no permission. Other systems have none.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only a Redis node opens presence sockets")
)]

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::random;
use crate::sync::Mutex;

/// A presence socket, which is open until it is dropped.
#[derive(Debug)]
pub(crate) struct PresenceSocket {
    #[cfg(target_os = "linux")]
    _socket: std::os::unix::net::UnixDatagram,
}

impl PresenceSocket {
    /// Returns this process's socket whose name begins with `text`. All its clients share one, because each needs
    /// a file descriptor.
    pub(crate) fn shared(text: &str) -> Option<Arc<Self>> {
        static SHOWN: Mutex<BTreeMap<String, Weak<PresenceSocket>>> = Mutex::new(BTreeMap::new());

        let mut shown = SHOWN.lock();
        shown.retain(|_, socket| socket.strong_count() > 0);
        shown.get(text).and_then(Weak::upgrade).or_else(|| {
            let socket = Arc::new(Self::show(&format!("{text}{:x}", random::number::<u64>()))?);
            shown.insert(text.to_owned(), Arc::downgrade(&socket));
            Some(socket)
        })
    }

    /// Shows `text`, which must be unique. `None` if the process may not open the socket.
    #[cfg(target_os = "linux")]
    fn show(text: &str) -> Option<Self> {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};

        let name = SocketAddr::from_abstract_name(text).ok()?;
        let socket = UnixDatagram::bind_addr(&name).ok()?;
        // Nothing reads it, so it must accept nothing.
        _ = socket.shutdown(std::net::Shutdown::Both);
        Some(Self { _socket: socket })
    }

    #[cfg(not(target_os = "linux"))]
    const fn show(_text: &str) -> Option<Self> {
        None
    }
}

/// Returns true if `is_wanted` accepts the name of any abstract socket that this process can see.
pub(crate) fn any(is_wanted: impl Fn(&str) -> bool) -> bool {
    // See proc_net(5). The last column is the socket's name, with `@` before an abstract one.
    let sockets = std::fs::read("/proc/thread-self/net/unix").unwrap_or_default();
    let sockets = String::from_utf8_lossy(&sockets);
    let mut names = sockets.lines().filter_map(|line| line.split_once(" @"));
    names.any(|(_, name)| is_wanted(name))
}
