//! Shared by the integration tests: connecting to the testkit's servers, waiting and reading
//! errors.
#![allow(dead_code, unused_macros, reason = "each test file uses a part of it")]

pub(crate) mod calendar;
mod checks;
pub(crate) mod crowd;
pub(crate) mod delayed_node;
pub(crate) mod hooked_clock;
pub(crate) mod in_flight;
pub(crate) mod jobs;
pub(crate) mod network;
#[path = "../../examples/own_client.rs"]
pub(crate) mod own_client;
pub(crate) mod ported;
pub(crate) mod put_back;
pub(crate) mod route;
pub(crate) mod runtimes;
pub(crate) mod scripted;
pub(crate) mod seed;
pub(crate) mod simulated;
pub(crate) mod stores;
pub(crate) mod timing;
pub(crate) mod warnings;
pub(crate) mod workers;
pub(crate) mod wrong_clock;

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use redsync::clock::{Clock, DrivenClock};
use redsync::node::{IntoNodes, IntoUrls, MemoryNode};
use redsync::{Builder, LockOptions, Mutex, Redsync, Wait};
use redsync_testkit::{RedisServer, Stopwatch, secs, wait_until};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::server::{WebPkiClientVerifier, danger::ClientCertVerifier};

#[allow(unused_imports, reason = "each test program uses a part of them")]
pub(crate) use self::checks::{
    Held, assert_free, assert_matches, assert_taken, before_expiry, soon, wait_for_release,
};

/// How long a test waits for an event on a busy machine.
pub(crate) const DEADLINE: Duration = secs(10);

/// How long a test waits for a release, including the machine's stalls. A renewed lease with the
/// default expiry has more time left, so its expiry cannot pass for a release.
pub(crate) const RELEASE_DEADLINE: Duration = secs(5);

/// Connects a new [`Redsync`] to all `servers`. The restart guard is off, because the testkit's
/// servers have just started.
pub(crate) async fn connect(servers: &[RedisServer]) -> Redsync {
    let redsync = client_for(servers.iter().map(RedisServer::url));
    redsync
        .check_nodes()
        .await
        .expect("the testkit's servers answer");
    redsync
}

/// As [`connect`], for a test in which queries must time out: after the library's own second.
pub(crate) async fn connect_with_query_timeouts(servers: &[RedisServer]) -> Redsync {
    let options = LockOptions::new().timeout_factor(PATIENT_FACTOR);
    let builder = Redsync::builder().restart_guard(false);
    let builder = builder.urls(servers.iter().map(RedisServer::url));
    let redsync = builder.lock_options(options).build().unwrap();
    // This opens the connections. Its own query may time out.
    _ = redsync.check_nodes().await;
    redsync
}

/// Returns a [`Redsync`] for `urls` with the restart guard off. It has not connected yet.
pub(crate) fn client_for(urls: impl IntoIterator<Item = String>) -> Redsync {
    let builder = patient_builder().restart_guard(false);
    builder.urls(urls).build().expect("the URLs are valid")
}

/// Returns a builder for a test that is not about timeouts, so that a busy machine does not fail it.
/// A request may take a quarter of the expiry, which is 2 s by default. A query, such as that of
/// `connect`, may take as long as a test waits for an event.
pub(crate) fn patient_builder() -> Builder {
    let options = LockOptions::new().timeout_factor(PATIENT_FACTOR);
    Redsync::builder()
        .lock_options(options)
        .query_timeout(DEADLINE)
}

/// Does what [`Redsync::connect`] does, with a [`patient_builder`].
pub(crate) async fn connect_urls<U>(urls: impl IntoUrls<U>) -> Result<Redsync, redsync::Error> {
    patient_builder().urls(urls).connect().await
}

/// Returns a [`Redsync`] for `urls` with the library's defaults. It has not connected yet.
#[track_caller]
pub(crate) fn default_client<U>(urls: impl IntoUrls<U>) -> Redsync {
    Redsync::builder().urls(urls).build().unwrap()
}

/// Connects a [`Redsync`] with the restart guard on.
#[track_caller]
pub(crate) fn guarded_client<U>(urls: impl IntoUrls<U>) -> impl Future<Output = Redsync> {
    let builder = Redsync::builder().query_timeout(DEADLINE);
    checks::succeeds(builder.restart_guard(true).urls(urls).connect())
}

/// Returns a [`Redsync`] for `nodes` that reads its time from `clock`.
#[track_caller]
pub(crate) fn client_on(clock: &(impl Clock + Clone), nodes: impl IntoNodes) -> Redsync {
    let builder = Redsync::builder().clock(clock.clone());
    builder.nodes(nodes).build().unwrap()
}

/// Returns a client of a memory node. The time of both passes only when the test advances it.
pub(crate) fn driven() -> (DrivenClock, Redsync) {
    let clock = DrivenClock::new();
    let redsync = client_on(&clock, MemoryNode::with_clock(clock.clone()));
    (clock, redsync)
}

const PATIENT_FACTOR: f64 = 0.25;

/// The library's own time-out factor, for a test in which requests must time out: after 400 ms by
/// default.
pub(crate) const DEFAULT_FACTOR: f64 = 0.05;

/// Connects a new [`Redsync`] to one server.
pub(crate) async fn connect_to(server: &RedisServer) -> Redsync {
    connect(std::slice::from_ref(server)).await
}

/// Starts a cluster of one server.
pub(crate) fn cluster() -> RedisServer {
    let server = RedisServer::builder()
        .config("cluster-enabled", "yes")
        .start();
    assign_all_slots(&server);
    server
}

pub(crate) fn assign_all_slots(server: &RedisServer) {
    let slots: Vec<String> = (0..16384).map(|slot| slot.to_string()).collect();
    let words = ["CLUSTER", "ADDSLOTS"]
        .into_iter()
        .chain(slots.iter().map(String::as_str));
    server.command(&words.collect::<Vec<_>>());
    wait_until("the cluster has all its slots", DEADLINE, || {
        server
            .command(&["CLUSTER", "INFO"])
            .text()
            .contains("cluster_state:ok")
    });
}

/// Returns all keys of all servers, each with the index of its server.
pub(crate) fn keys_on(servers: &[RedisServer]) -> Vec<(usize, String)> {
    let numbered = servers.iter().enumerate();
    numbered
        .flat_map(|(number, server)| server.keys().into_iter().map(move |key| (number, key)))
        .collect()
}

/// Waits until all keys on all servers are released.
#[track_caller]
pub(crate) fn wait_until_empty(servers: &[RedisServer]) {
    wait_for_release("no key is left on any server", || {
        keys_on(servers).is_empty()
    });
}

/// Returns `mutex` with both ways to wait for as long as `wait` says: in the queue, and polling
/// with `pause`.
pub(crate) fn both_ways(mutex: &Mutex, wait: Wait, pause: Duration) -> [Mutex; 2] {
    [wait.clone(), wait.retry_delay(pause)].map(|wait| mutex.clone().wait(wait))
}

/// Returns the duration of `future` without the machine's stalls, and its output. It is for upper
/// bounds.
pub(crate) async fn timed<T>(future: impl Future<Output = T>) -> (Duration, T) {
    let (took, output) = timed_both_ways(future).await;
    (took.net, output)
}

/// As [`timed`], for a test that also has a lower bound.
pub(crate) async fn timed_both_ways<T>(future: impl Future<Output = T>) -> (Elapsed, T) {
    let stopwatch = Stopwatch::start();
    let output = future.await;
    (
        Elapsed {
            real: stopwatch.elapsed(),
            net: stopwatch.net(),
        },
        output,
    )
}

/// A time as it has passed, and without the machine's stalls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Elapsed {
    pub(crate) real: Duration,
    pub(crate) net: Duration,
}

/// Returns the text of an error with all its causes.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("\n  caused by: ")
}

/// Fails if the median of `times` exceeds three times that of `floors` by `margin`. A floor is the
/// time of similar work without the wait in question, taken in turn with it. So a slow machine
/// raises both.
#[track_caller]
pub(crate) fn assert_near_floor(times: Vec<Duration>, floors: Vec<Duration>, margin: Duration) {
    let (time, floor) = (median(times), median(floors));
    assert!(
        time < 3 * floor + margin,
        "{time:?}, with a floor of {floor:?}"
    );
}

/// Returns the median.
pub(crate) fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort_unstable();
    durations[durations.len() / 2]
}

/// Fails with the whole text if one of `parts` is missing.
#[track_caller]
pub(crate) fn assert_contains(text: &(impl Display + ?Sized), parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// Returns the settings for a proxy that ends TLS with the certificate of `server`.
pub(crate) fn tls_config(server: &RedisServer) -> Arc<rustls::ServerConfig> {
    tls_config_with(server, WebPkiClientVerifier::no_client_auth())
}

/// As [`tls_config`], but it requires a client certificate.
pub(crate) fn mutual_tls_config(server: &RedisServer) -> Arc<rustls::ServerConfig> {
    let authority = CertificateDer::from_pem_file(server.dir().join("ca.pem"));
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.unwrap()).unwrap();
    #[expect(deprecated, reason = "the library uses ring too")]
    let verifier = WebPkiClientVerifier::builder(roots.into()).build();
    tls_config_with(server, verifier.unwrap())
}

fn tls_config_with(
    server: &RedisServer,
    clients: Arc<dyn ClientCertVerifier>,
) -> Arc<rustls::ServerConfig> {
    let certificate = CertificateDer::from_pem_file(server.dir().join("server.pem"));
    let key = PrivateKeyDer::from_pem_file(server.dir().join("server.key"));
    #[expect(deprecated, reason = "the library uses ring too")]
    let config = rustls::ServerConfig::builder()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![certificate.unwrap()], key.unwrap());
    Arc::new(config.unwrap())
}
