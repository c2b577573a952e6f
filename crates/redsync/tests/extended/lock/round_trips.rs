//! Counts the round trips and requests of each kind of lock on each kind of deployment. The limits
//! are the tables in `testing/bench/README.md`.
//!
//! Clients and servers take turns. The clients run until they are idle, and a relay then exchanges
//! all their requests for the replies: that is one round trip. All clocks stand still, unless a
//! waiter can only go on by polling. So no renewal, heartbeat or timeout depends on the machine.

use std::io::{Read, Write};
use std::mem::take;
use std::net::{TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::{LazyLock, mpsc};
use std::time::Duration;
use std::{fmt, fs, future, thread};

use redsync::clock::{Clock, DrivenClock};
use redsync::redis::{RedisNode, RedisRs};
use redsync::{Redsync, blocking};
use redsync_testkit::{
    Cluster, RedisServer, Sentinels, ServerBuilder, Stopwatch, secs, wait_until,
};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn, yield_now};

use crate::support::tls_config;

/// The name of each row, its number of nodes, and their URL.
const DEPLOYMENTS: [(&str, usize, &str); 11] = [
    ("one node", 1, "redis://HOST"),
    ("three nodes", 3, "redis://HOST"),
    ("TLS", 1, "rediss://HOST?ca=DIRECTORY/ca.pem"),
    ("blocking client", 1, "redis://HOST"),
    ("named ACL user", 1, "redis://app:secret@HOST"),
    ("user without channels", 1, "redis://polls:secret@HOST"),
    ("cluster", 1, "redis+cluster://HOST"),
    ("`failover=on`", 1, "redis://HOST?failover=on"),
    ("RESP2, one node", 1, "redis://HOST?protocol=2"),
    ("RESP2, three nodes", 3, "redis://HOST?protocol=2"),
    ("redis-rs, three nodes", 3, "redis://HOST"),
];

/// The columns.
#[derive(Clone, Copy)]
enum Kind {
    Mutex,
    Fenced,
    Reader,
    TenNames,
    Semaphore,
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn no_lock_costs_more_than_the_manual_says() {
    // The jitter of a waiter without pushes can add a poll.
    redsync::with_random_seed(1, compare_costs_with_the_manual);
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn compare_costs_with_the_manual() {
    use Kind::{Fenced, Mutex, Reader, Semaphore, TenNames};

    let page = fs::read_to_string(PAGE).unwrap();
    let mut tables = [String::new(), String::new()];
    let mut rises = Vec::new();
    for (row, nodes, url) in DEPLOYMENTS {
        let mut network = Network::start(row, nodes, url);
        // The first client writes the failover marker. An hour later, all nodes may vote.
        network.connect(row).await;
        network.advance(secs(3600));
        let holder = network.connect(row).await;
        let caller = match row {
            "blocking client" => network.connect_blocking().await,
            _ => network.connect(row).await,
        };

        let head = format!("| {row} |");
        let mut documented = page.lines().filter_map(|line| line.strip_prefix(&head));
        for (table, holder) in tables.iter_mut().zip([None, Some(&holder)]) {
            let mut limits = documented.next().unwrap_or_default().split('|');
            *table += &format!("\n{head}");
            for kind in [Mutex, Fenced, Reader, TenNames, Semaphore] {
                // The first call loads scripts, subscribes, and probes the server.
                network.measure(kind, &caller, holder).await;
                let cost = network.measure(kind, &caller, holder).await;

                *table += &format!(" {cost} |");
                let limit = limits.next().unwrap_or_default().trim();
                if cost.exceeds(limit) {
                    rises.push(format!("{row}: from {limit} to {cost}"));
                }
            }
        }
    }

    let [free, busy] = tables;
    assert!(
        rises.is_empty(),
        "counts in testing/bench/README.md have risen: {rises:#?}\nfree:{free}\nbusy:{busy}"
    );
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
async fn neither_a_first_lock_nor_a_rare_one_costs_more_than_the_manual_says() {
    let (sentinels, cluster) = (Sentinels::start(), Cluster::start());
    let watched = sentinels.server(sentinels.primary());
    let watchers: Vec<_> = sentinels.sentinels().iter().chain([watched]).collect();
    let members: Vec<_> = (0..6).map(|number| cluster.server(number)).collect();
    let name_on = |is_first: bool| {
        let is_on_first = |name: &String| cluster.owner(cluster.slot_of(name)) == cluster.owner(0);
        (0..)
            .map(|number| format!("job-{number}"))
            .find(|name| is_on_first(name) == is_first)
            .unwrap()
    };

    let mut rows = Vec::new();
    for (row, nodes, url) in DEPLOYMENTS {
        // The blocking client has the async one's connections.
        if !["cluster", "blocking client"].contains(&row) {
            rows.push((row, Network::start(row, nodes, url), "job".to_owned()));
        }
    }
    rows.extend([
        (
            "Sentinel",
            Network::before(&watchers, &sentinels.url("mymaster")),
            "job".to_owned(),
        ),
        (
            "cluster, the primary of slot 0",
            Network::before(&members, &cluster.url()),
            name_on(true),
        ),
        (
            "cluster, another primary",
            Network::before(&members, &cluster.url()),
            name_on(false),
        ),
    ]);

    let mut clients = Vec::new();
    for (row, network, name) in &mut rows {
        network.connect(row).await;
        network.advance(secs(3600));

        // The failover guard checks its server once in each real second, so a stall can add a round
        // trip.
        let mut best = network.first_lock(row, name).await;
        for _ in 0..2 {
            let next = network.first_lock(row, name).await;
            best = std::cmp::min_by_key(best, next, |(count, _)| *count);
        }
        clients.push(best);
    }

    // Longer than the guard trusts the server and its sentinels.
    thread::sleep(secs(3));

    let page = fs::read_to_string(PAGE).unwrap();
    let (_, page) = page.split_once("| first lock |").unwrap();
    let (mut table, mut has_risen) = (String::new(), false);
    for ((row, network, name), (first, client)) in rows.iter_mut().zip(clients) {
        network.cost = Cost::default();
        let rare = network.count_until_held(client, name).await;

        let head = format!("| {row} |");
        let limits = page
            .lines()
            .find_map(|line| line.strip_prefix(&head))
            .unwrap_or_default();
        let limits: Vec<usize> = limits
            .split('|')
            .filter_map(|cell| cell.trim().parse().ok())
            .collect();
        has_risen |= !matches!(limits[..], [a, b] if first <= a && rare <= b);
        table += &format!("\n{head} {first} | {rare} |");
    }
    println!("{table}");
    assert!(!has_risen, "counts have risen");
}

/// A server with the commands that the manual counts. With compare-and-delete, a client would release
/// in another way.
fn documented_server() -> ServerBuilder {
    static BUILDER: LazyLock<ServerBuilder> = LazyLock::new(|| {
        let server = RedisServer::start();
        let is_old = server.info("server").contains("redis_version:6.");
        assert!(!is_old, "this test needs Redis 7");
        ["DELEX", "DELIFEQ"]
            .into_iter()
            .filter(|name| !server.command(&["COMMAND", "INFO", name]).array()[0].is_nil())
            .fold(RedisServer::builder(), |builder, name| {
                builder.config("rename-command", format!("{name} \"\""))
            })
    });
    BUILDER.clone()
}

#[derive(Clone, Copy, Default)]
struct Cost {
    round_trips: usize,
    requests: usize,
    slept: Duration,
    /// The round trips that open connections or refresh the failover marker.
    preparations: usize,
}

impl Cost {
    fn exceeds(self, cell: &str) -> bool {
        let mut limits = cell.split(' ').filter_map(|word| word.parse().ok());
        [
            self.round_trips,
            self.requests,
            self.slept.as_millis() as usize,
        ]
        .into_iter()
        .any(|count| count > limits.next().unwrap_or(0))
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} / {}", self.round_trips, self.requests)?;
        match self.slept.as_millis() {
            0 => Ok(()),
            millis => write!(f, " + {millis} ms"),
        }
    }
}

#[derive(Clone)]
enum Client {
    Async(Redsync),
    Blocking(blocking::Redsync),
}

/// Releases a lock when it is awaited.
type Release = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Client {
    async fn acquire(self, kind: Kind, name: String) -> Release {
        macro_rules! hold {
            ($client:ident => $acquire:expr, $release:ident) => {
                match self {
                    Self::Async($client) => {
                        let held = $acquire.await.unwrap();
                        Box::pin(async { held.$release().await.unwrap() })
                    }
                    Self::Blocking($client) => {
                        let held = on_thread(move || $acquire.unwrap()).await;
                        Box::pin(on_thread(|| held.$release().unwrap()))
                    }
                }
            };
        }

        let names: Vec<_> = (0..10).map(|part| format!("{name}-{part}")).collect();
        match kind {
            Kind::Mutex => hold!(client => client.mutex(name).lock(), unlock),
            Kind::Fenced => hold!(client => client.mutex(name).fenced().lock(), unlock),
            Kind::Reader => hold!(client => client.mutex(name).shared().lock(), unlock),
            Kind::TenNames => hold!(client => client.lock_all(names).lock(), unlock),
            Kind::Semaphore => hold!(client => client.semaphore(name, SLOTS).acquire(), release),
        }
    }
}

/// Unlike `spawn_blocking`, this does not keep a failed test from ending.
async fn on_thread<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, output) = tokio::sync::oneshot::channel();
    thread::spawn(|| sender.send(call()));
    output.await.unwrap()
}

/// The servers of one deployment, and the relay before them.
#[derive(Default)]
struct Network {
    /// Each listener of the relay, with the port of its server.
    doors: Vec<(TcpListener, u16)>,
    /// The servers whose clocks the network drives.
    servers: Vec<RedisServer>,
    urls: Vec<String>,
    links: Vec<Link>,
    clock: DrivenClock,
    blocking_runtime: Option<Handle>,
    names: usize,
    cost: Cost,
}

impl Network {
    fn start(row: &str, nodes: usize, url: &str) -> Self {
        let mut network = Self::default();
        network.advance(secs(1_800_000_000));
        for _ in 0..nodes {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let address = listener.local_addr().unwrap();
            let builder = documented_server()
                .driven_clock(network.clock.wall_micros())
                .user("app", "secret", "~* &* +@all")
                .user("polls", "secret", "~* resetchannels +@all");
            let builder = match row {
                "TLS" => builder.tls(),
                "cluster" => builder
                    .config("cluster-enabled", "yes")
                    .config("cluster-announce-ip", "127.0.0.1")
                    .config("cluster-announce-port", address.port().to_string()),
                _ => builder,
            };

            let server = builder.start();
            let url = url.replace("HOST", &address.to_string());
            network
                .urls
                .push(url.replace("DIRECTORY", server.dir().to_str().unwrap()));
            network.doors.push((listener, server.port()));
            network.servers.push(server);
        }

        if row == "cluster" {
            let server = &network.servers[0];
            server.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
            wait_until("the cluster has all its slots", DEADLINE, || {
                network.advance(secs(1));
                server
                    .command(&["CLUSTER", "INFO"])
                    .text()
                    .contains("cluster_state:ok")
            });
        }
        network
    }

    /// Puts a relay before `servers`, whose clocks run. They are the one node `url`.
    fn before(servers: &[&RedisServer], url: &str) -> Self {
        let (mut network, mut url) = (Self::default(), url.to_owned());
        for server in servers {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            url = url.replace(
                &server.address(),
                &listener.local_addr().unwrap().to_string(),
            );
            network.doors.push((listener, server.port()));
        }
        network.urls.push(url);
        network
    }

    /// Connects a new client. Returns it, and the round trips until it held the lock `name`.
    async fn first_lock(&mut self, row: &'static str, name: &str) -> (usize, Client) {
        self.cost = Cost::default();
        let client = self.connect(row).await;
        (self.count_until_held(client.clone(), name).await, client)
    }

    /// Takes and releases the lock `name`. Returns all round trips so far, until it was held.
    async fn count_until_held(&mut self, client: Client, name: &str) -> usize {
        let release = self.run(client.acquire(Kind::Mutex, name.to_owned())).await;
        let count = self.cost.round_trips + self.cost.preparations;
        self.run(release).await;
        self.drain().await;
        count
    }

    async fn connect(&mut self, row: &'static str) -> Client {
        let mut builder = Redsync::builder().clock(self.clock.clone());
        if self.servers.is_empty() {
            // These servers cannot age by an hour. The guard adds no round trip there.
            builder = builder.restart_guard(false);
        }
        let urls = self.urls.clone();
        self.run(async move {
            for url in urls {
                builder = if row.starts_with("redis-rs") {
                    // Nagle's algorithm would hold requests back, for a time that the kernel measures.
                    let tcp = redis::io::tcp::TcpSettings::default().set_nodelay(true);
                    let address: redis::ConnectionInfo = url.parse().unwrap();
                    let client = redis::Client::open(address.set_tcp_settings(tcp)).unwrap();
                    let connection = client.get_connection_manager().await.unwrap();
                    builder.nodes([RedisNode::with_client(RedisRs::new(url, connection))])
                } else {
                    builder.urls([url])
                };
            }
            Client::Async(builder.connect().await.unwrap())
        })
        .await
    }

    async fn connect_blocking(&mut self) -> Client {
        let builder = Redsync::builder().clock(self.clock.clone());
        let client = blocking::Redsync::build(builder.urls(&self.urls)).unwrap();

        // The client polls this future in its own runtime.
        let (sender, runtime) = mpsc::channel();
        let never = async move {
            sender.send(Handle::current()).unwrap();
            future::pending::<()>().await;
        };
        let mutex = client.mutex("first");
        self.run(on_thread(move || drop(mutex.lock_unless(never))))
            .await;
        self.blocking_runtime = Some(runtime.recv().unwrap());
        Client::Blocking(client)
    }

    /// Measures a pair on a new name, or with a `holder`, a handover from it to `caller`.
    async fn measure(&mut self, kind: Kind, caller: &Client, holder: Option<&Client>) -> Cost {
        self.names += 1;
        let name = format!("order-{}", self.names);
        let mut held = Vec::new();
        if let Some(holder) = holder {
            let (kind, times) = match kind {
                Kind::Reader => (Kind::Mutex, 1),
                Kind::Semaphore => (kind, SLOTS),
                _ => (kind, 1),
            };
            for _ in 0..times {
                held.push(self.run(holder.clone().acquire(kind, name.clone())).await);
            }
        }
        self.drain().await;

        self.cost = Cost::default();
        let call = spawn(caller.clone().acquire(kind, name));
        if let Some(release) = held.pop() {
            while self.cost.requests == 0 && !call.is_finished() {
                self.drain().await;
            }
            assert!(!call.is_finished(), "the caller did not wait");
            self.cost.round_trips = 0;
            spawn(release);
            held.push(self.finish(call, self.blocking_runtime.is_none()).await);
        } else {
            let release = self.finish(call, false).await;
            self.run(release).await;
        }

        // Requests in the background count, although nobody waits for them.
        let mut cost = self.cost;
        self.drain().await;
        cost.requests = self.cost.requests.div_ceil(self.servers.len());

        for release in held {
            self.run(release).await;
        }
        self.drain().await;
        cost
    }

    async fn run<T: Send + 'static>(
        &mut self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.finish(spawn(call), false).await
    }

    /// Makes round trips until `call` returns. If it `may_poll`, time passes while nothing is sent.
    async fn finish<T>(&mut self, call: JoinHandle<T>, may_poll: bool) -> T {
        let stopwatch = Stopwatch::start();
        loop {
            assert!(stopwatch.net() < DEADLINE, "a call hangs: {:?}", self.urls);
            // A thread returns whenever it is scheduled, so its background work always counts.
            if self.blocking_runtime.is_some() {
                self.drain().await;
            }
            self.collect().await;
            if call.is_finished() {
                return call.await.unwrap();
            }

            if !self.exchange() && may_poll {
                let sleep = self
                    .clock
                    .next_wake()
                    .unwrap()
                    .saturating_since(self.clock.now());
                self.cost.slept += sleep;
                self.advance(sleep);
            }
        }
    }

    /// Makes round trips until the clients send nothing more.
    async fn drain(&mut self) {
        for _ in 0..1_000 {
            self.collect().await;
            if !self.exchange() {
                return;
            }
        }
        panic!("the requests never end: {:?}", self.urls);
    }

    /// Runs the clients until they are idle, and collects their requests.
    async fn collect(&mut self) {
        // At each yield, the runtime polls its sockets and runs the tasks that are ready.
        let settle = || async {
            for _ in 0..LONGEST_CHAIN {
                yield_now().await;
            }
        };
        loop {
            settle().await;
            if let Some(runtime) = &self.blocking_runtime {
                let settled = runtime.spawn(settle());
                // Awaiting it would let tokio's paused clock jump.
                while !settled.is_finished() {
                    thread::yield_now();
                }
            }

            let tls = self
                .servers
                .first()
                .filter(|_| self.urls[0].starts_with("rediss:"));
            for (listener, port) in &self.doors {
                let clients = listener.incoming().map_while(Result::ok);
                self.links
                    .extend(clients.map(|client| Link::new(client, *port, tls)));
            }
            if !self.links.iter_mut().any(Link::receive) {
                return;
            }
        }
    }

    /// Makes one round trip with the collected requests. Returns false if there are none.
    fn exchange(&mut self) -> bool {
        let sent: String = self
            .links
            .iter()
            .map(|link| String::from_utf8_lossy(&link.requests))
            .collect();
        if sent.is_empty() {
            return false;
        }

        // The failover marker is refreshed once a second, by a clock that no test can stop.
        let refreshes = sent.matches(MARKER_SCRIPT).count();
        let requests = sent.split("\r\n").filter(|line| line.starts_with('*'));
        self.cost.requests += requests.count() - refreshes;
        self.cost.round_trips += usize::from(refreshes == 0);
        let handshakes = self.links.iter_mut().map(|link| take(&mut link.handshakes));
        self.cost.preparations += usize::from(refreshes > 0) + handshakes.max().unwrap_or(0);

        // The second pass fetches the pushes that requests on later links have caused.
        let replies: Vec<_> = self.links.iter_mut().map(Link::forward).collect();
        for (link, mut replies) in self.links.iter_mut().zip(replies) {
            replies.extend(link.forward());
            for (listener, port) in &self.doors {
                replace_port(&mut replies, *port, listener.local_addr().unwrap().port());
            }
            // The client may have disconnected.
            _ = link.client.write_all(&replies);
        }
        true
    }

    fn advance(&self, time: Duration) {
        self.clock.advance(time);
        for server in &self.servers {
            server.set_clock(self.clock.wall_micros());
        }
    }
}

/// Changes a port that a sentinel or a slot map names, so that the client stays on the relay.
fn replace_port(replies: &mut [u8], old: u16, new: u16) {
    let (old, new) = (format!("{old}\r\n"), format!("{new}\r\n"));
    assert_eq!(old.len(), new.len());
    for at in 2..replies.len() {
        let is_whole = replies[..at].ends_with(b"\n") || replies[..at].ends_with(b"\n:");
        if is_whole && replies[at..].starts_with(old.as_bytes()) {
            replies[at..at + new.len()].copy_from_slice(new.as_bytes());
        }
    }
}

/// One connection through the relay. TLS ends here, so that the relay can count requests.
struct Link {
    client: Box<dyn Stream>,
    server: TcpStream,
    requests: Vec<u8>,
    /// The round trips of TCP and TLS, until they are counted.
    handshakes: usize,
}

impl Link {
    /// Connects `client` to the server at `port`. With `tls`, it shows that server's certificate.
    fn new(client: TcpStream, port: u16, tls: Option<&RedisServer>) -> Self {
        client.set_nonblocking(true).unwrap();
        client.set_nodelay(true).unwrap();
        let mut client: Box<dyn Stream> = Box::new(client);
        if let Some(server) = tls {
            let session = rustls::ServerConnection::new(tls_config(server));
            client = Box::new(rustls::StreamOwned::new(session.unwrap(), client));
        }

        let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        Self {
            client,
            server,
            requests: Vec::new(),
            handshakes: 1 + usize::from(tls.is_some()),
        }
    }

    /// Returns true if the client has sent more.
    fn receive(&mut self) -> bool {
        let before = self.requests.len();
        _ = self.client.read_to_end(&mut self.requests);
        self.requests.len() > before
    }

    /// Sends the requests and a `PING`. Returns all that the server sends before it answers that.
    fn forward(&mut self) -> Vec<u8> {
        self.requests.extend(b"PING over\r\n");
        self.server.write_all(&self.requests).unwrap();
        self.requests.clear();

        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            let length = self.server.read(&mut buffer).unwrap();
            assert!(length > 0, "the server has closed the connection");
            received.extend(&buffer[..length]);
            if let Some(replies) = received.strip_suffix(b"$4\r\nover\r\n") {
                // A subscriber in RESP2 gets its answer in an array.
                return replies
                    .strip_suffix(b"*2\r\n$4\r\npong\r\n")
                    .unwrap_or(replies)
                    .to_vec();
            }
        }
    }
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testing/bench/README.md");
/// A word that only `marker.lua` contains.
const MARKER_SCRIPT: &str = "cmdstat_slaveof";
const DEADLINE: Duration = secs(30);
const SLOTS: u32 = 3;

/// An upper bound on how many tasks wake each other between a reply and the next request.
const LONGEST_CHAIN: usize = 8;
