//! Opens the byte stream to a server: TCP, TLS over TCP, or a unix socket. It records the server's
//! first bytes, so that a fault can say what answered if it is not Redis, or if only one side uses
//! TLS.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::addresses::{Addresses, first_to_answer, in_fixed_order};
use crate::node::latency::LatencyEstimate;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::wire::Transport;
use crate::runtime::cold::Cold;
use crate::runtime::fallback::spawn_blocking;
use crate::sync::Mutex;
use crate::sys;

/// Resolves the name and connects. `first` keeps the first bytes from the server, before TLS
/// decrypts them.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    addresses: &Addresses,
    first: &FirstBytes,
    on_connected: &(dyn Fn() + Sync),
) -> io::Result<Box<dyn Transport>> {
    match endpoint {
        Endpoint::Tcp { host, port } => {
            let (stream, _) = connect_tcp(host, *port, addresses, first).await?;
            on_connected();
            Ok(Box::new(first.record(stream)))
        }
        #[cfg(feature = "tls")]
        Endpoint::Tls {
            host,
            port,
            name,
            settings,
            is_announced,
        } => {
            let config = settings.config(*is_announced).await;
            // A balancer that ends TLS completes that handshake even if it has lost its server.
            let decrypted = FirstBytes::default();
            let (stream, peer) = connect_tcp(host, *port, addresses, &decrypted).await?;
            on_connected();

            let connector = tokio_rustls::TlsConnector::from(config);
            tokio::select! {
                biased;
                secured = LatencyEstimate::step(connector.connect(name.clone(), first.record(stream))) => {
                    let secured = secured?;
                    addresses.record_tls();
                    Ok(Box::new(decrypted.record(secured)))
                }
                said = probe_plaintext(peer) => {
                    first.replace(said);
                    Err(io::Error::other("the server does not answer in TLS"))
                }
            }
        }
        Endpoint::Unix(path) => {
            let stream = sys::connect_unix(path).await?;
            on_connected();
            Ok(Box::new(first.record(stream)))
        }
    }
}

/// Finds out whether a server that does not answer a TLS handshake speaks plain Redis. Such a
/// server takes the handshake for the beginning of a line, and waits for the rest. Never completes
/// for other servers.
#[cfg(feature = "tls")]
async fn probe_plaintext(peer: SocketAddr) -> Vec<u8> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let ping = async {
        tokio::time::sleep(SILENT_HANDSHAKE).await;
        let mut stream = open_socket(peer).await?;
        stream.write_all(b"PING\r\n").await?;
        let mut said = vec![0; FirstBytes::KEPT];
        let length = stream.read(&mut said).await?;
        said.truncate(length);
        io::Result::Ok(said)
    };

    match ping.await {
        // A Redis reply or error.
        Ok(said) if said.starts_with(b"+") || said.starts_with(b"-") => said,
        _ => std::future::pending().await,
    }
}

/// True if the server answers a TLS handshake. Called after it has closed a plain connection
/// without a reply, as Redis does on its TLS port.
#[cfg(feature = "tls")]
pub(crate) async fn speaks_tls(endpoint: &Endpoint, addresses: &Addresses) -> bool {
    let Endpoint::Tcp { host, .. } = endpoint else {
        return false;
    };
    let handshake = async {
        let first = FirstBytes::default();
        let config = crate::node::redis::config::tls::probe_config().ok()?;
        let name = rustls::pki_types::ServerName::try_from(host.clone()).ok()?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));

        // The handshake always fails. Only the first bytes of the answer matter.
        let stream = first.record(open_socket(addresses.accepted()?).await.ok()?);
        let _ = connector.connect(name, stream).await;

        // A TLS record begins with its type (alert or handshake) and the major version.
        Some(matches!(first.read().as_slice(), [0x15 | 0x16, 0x03, ..]))
    };

    matches!(
        tokio::time::timeout(TLS_PROBE_TIMEOUT, handshake).await,
        Ok(Some(true))
    )
}

#[cfg(not(feature = "tls"))]
pub(crate) async fn speaks_tls(_: &Endpoint, _: &Addresses) -> bool {
    false
}

/// Connects to the first of the `addresses` that answers, and also returns that address.
async fn connect_tcp(
    host: &str,
    port: u16,
    addresses: &Addresses,
    received: &FirstBytes,
) -> io::Result<(Socket, SocketAddr)> {
    let candidates = match addresses.candidates() {
        Some(candidates) => candidates,
        None => addresses.record_lookup(LatencyEstimate::step(resolve(host, port)).await?),
    };
    let Some((first, others)) = candidates.split_first() else {
        return Err(io::Error::other("no address found for host"));
    };

    let connect = |&address: &SocketAddr| -> Cold<'static, _> {
        Box::pin(async move { Ok((open_socket(address).await?, address)) })
    };
    let others: Vec<_> = others.iter().map(connect).collect();
    let (socket, address) =
        LatencyEstimate::step(first_to_answer(connect(first), others.into_iter())).await?;
    addresses.record_connection(address, candidates, received);
    Ok((socket, address))
}

#[cfg(not(feature = "_simulated-network"))]
type Socket = TcpStream;
#[cfg(feature = "_simulated-network")]
type Socket = Box<dyn Transport>;

async fn open_socket(address: SocketAddr) -> io::Result<Socket> {
    #[cfg(feature = "_simulated-network")]
    if let Some(network) = crate::simulated_network::network() {
        return Ok(Box::new(network.connect(address).await?));
    }

    let stream = open_tcp(address).await?;
    #[cfg(feature = "_simulated-network")]
    let stream = Box::new(stream);
    Ok(stream)
}

async fn open_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    set_socket_options(&stream);
    Ok(stream)
}

/// Returns the addresses of `host`, in the order in which a dial tries them.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let look_up = async || {
        #[cfg(feature = "_simulated-network")]
        if let Some(network) = crate::simulated_network::network() {
            return network.look_up(host, port).await.map(Vec::into_iter);
        }
        let name = (host.to_owned(), port);
        spawn_blocking(move || name.to_socket_addrs()).await?
    };
    let looking_up = async {
        let found = Lookups::wait_for(repeat_while_silent(look_up)).await?;
        Ok(in_fixed_order(found.collect()))
    };
    Lookups::unless_recent((host, port), looking_up).await
}

/// Starts up to two more lookups while the first has no answer. After a lost packet, glibc asks again
/// only after 5 s, which is too late for a renewal. Only the first lookup's failure counts.
async fn repeat_while_silent<T, F: Future<Output = io::Result<T>>>(
    look_up: impl Fn() -> F,
) -> io::Result<T> {
    tokio::select! {
        biased;
        found = look_up() => found,
        Ok(found) = async { sleep(LOOK_UP_AGAIN).await; look_up().await } => Ok(found),
        Ok(found) = async { sleep(3 * LOOK_UP_AGAIN).await; look_up().await } => Ok(found),
    }
}

/// Disables Nagle's algorithm, and enables TCP keepalive. Lets the kernel notice a vanished server
/// within seconds, even without requests.
///
/// A system may refuse any of these options, as Windows Server 2016 does the number of probes.
/// Locks are safe without them, because each request has a timeout.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(5))
        .with_interval(Duration::from_secs(2))
        .with_retries(3);
    let _ = socket.set_tcp_keepalive(&keepalive);
    let _ = sys::limit_unacknowledged(&socket, Duration::from_secs(5));
}

/// The first bytes from a server on one connection. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct FirstBytes(Arc<Mutex<Vec<u8>>>);

impl FirstBytes {
    pub(crate) const KEPT: usize = 64;

    /// Wraps `stream` so that its first bytes are kept here.
    pub(crate) fn record<S>(&self, stream: S) -> Recorded<S> {
        Recorded {
            stream,
            first: Some(self.clone()),
        }
    }

    pub(crate) fn read(&self) -> Vec<u8> {
        self.0.lock().clone()
    }

    /// Replaces the recorded bytes with the first bytes of another connection.
    #[cfg(feature = "tls")]
    pub(crate) fn replace(&self, bytes: Vec<u8>) {
        *self.0.lock() = bytes;
    }
}

/// A stream that keeps its first bytes.
pub(crate) struct Recorded<S> {
    stream: S,
    /// `None` once enough bytes have come.
    first: Option<FirstBytes>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Recorded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));

        if let Some(first) = &self.first {
            let mut kept = first.0.lock();
            let room = FirstBytes::KEPT.saturating_sub(kept.len());
            let new = buffer.filled().get(before..).unwrap_or_default();
            kept.extend(new.iter().take(room));
            let is_full = kept.len() >= FirstBytes::KEPT;
            drop(kept);
            if is_full {
                self.first = None;
            }
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Recorded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    /// Sends all messages of a TLS flight at once. A server that refuses the first closes the
    /// connection, and a second write would fail before the client has read why.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// After this long without an answer to the handshake, a second connection sends PING without TLS.
#[cfg(feature = "tls")]
const SILENT_HANDSHAKE: Duration = Duration::from_secs(1);

/// The limit for a handshake that only shows whether the server speaks TLS.
#[cfg(feature = "tls")]
const TLS_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const LOOK_UP_AGAIN: Duration = Duration::from_millis(500);

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Succeeds with `number`, or fails, after so many milliseconds.
    fn answer(number: usize, (millis, succeeds): (u64, bool)) -> Cold<'static, io::Result<usize>> {
        Box::pin(async move {
            sleep(Duration::from_millis(millis)).await;
            succeeds
                .then_some(number)
                .ok_or(io::ErrorKind::Other.into())
        })
    }

    async fn timed(race: impl Future<Output = io::Result<usize>>) -> (Option<usize>, u128) {
        let began = tokio::time::Instant::now();
        (race.await.ok(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_address_wins_unless_it_is_much_slower() {
        for (first, second, expected) in [
            ((15, true), (1, true), (Some(0), 15)),
            ((100, true), (90, true), (Some(0), 100)),
            ((9_000, true), (1, true), (Some(1), 21)),
            ((1, false), (1, true), (Some(1), 2)),
            ((100, true), (1, false), (Some(0), 100)),
            ((100, false), (1, false), (None, 100)),
        ] {
            let race = first_to_answer(answer(0, first), [answer(1, second)].into_iter());
            assert_eq!(timed(race).await, expected, "{first:?}, {second:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_without_an_answer_is_repeated_at_most_twice() {
        let (lost, quick, failing) = ((5_000, true), (1, true), (1, false));
        for (lookups, expected) in [
            (&[quick][..], (Some(0), 1)),
            (&[failing], (None, 1)),
            (&[lost, quick], (Some(1), 501)),
            (&[lost, lost, quick], (Some(2), 1_501)),
            (&[lost, failing, lost], (Some(0), 5_000)),
        ] {
            let started = std::cell::Cell::new(0);
            let look_up = || {
                let number = started.replace(started.get() + 1);
                answer(number, lookups[number])
            };
            assert_eq!(timed(repeat_while_silent(look_up)).await, expected);
        }
    }

    #[cfg(all(feature = "tls", has_testkit))]
    #[tokio::test]
    async fn the_bytes_of_a_tls_handshake_are_no_reply() {
        use crate::node::redis::config::address::{self, Target};

        let server = redsync_testkit::RedisServer::builder().tls().start();
        let Target::Server(endpoint) = address::parse(&server.tls_url()).unwrap().target else {
            panic!("it is a plain server");
        };
        let (addresses, first) = (Addresses::default(), FirstBytes::default());

        let _stream = connect(&endpoint, &addresses, &first, &|| ())
            .await
            .unwrap();

        assert!(!first.read().is_empty() && !addresses.has_reply());
    }

    async fn connected() -> TcpStream {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        open_tcp(server.local_addr().unwrap()).await.unwrap()
    }

    #[tokio::test]
    async fn connections_enable_tcp_keepalive() {
        let stream = connected().await;
        let socket = SockRef::from(&stream);

        assert!(socket.keepalive().unwrap());
        let noticed_after = socket.tcp_keepalive_time().unwrap()
            + socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        assert!(
            noticed_after <= Duration::from_secs(15),
            "{noticed_after:?}"
        );
    }

    #[tokio::test]
    async fn connections_limit_the_time_of_unacknowledged_data() {
        let limit = SockRef::from(&connected().await).tcp_user_timeout();

        // The kernel's own limit is about fifteen minutes.
        assert!(limit.unwrap().expect("it is set") <= Duration::from_secs(10));
    }

    #[tokio::test]
    async fn connections_disable_nagles_algorithm() {
        assert!(connected().await.nodelay().unwrap());
    }
}
