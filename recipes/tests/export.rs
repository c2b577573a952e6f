//! The export service, with clients that read slowly, stop reading or hang up.
//!
//! The large export does not fit into the sockets' buffers, so it lasts until its client has read most of it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread;

use redsync_testkit::{PostgresServer, PsqlSession, RedisServer, wait_until};

use crate::instance::{DEADLINE, Instance};

/// The customers, and how many invoices of 1,000 bytes each has.
const LARGE: (u32, usize) = (1, 40_000);
const SMALL: (u32, usize) = (2, 250);
const LOCK: &str = "lock:export:1";

#[test]
fn a_slow_client_keeps_the_lock_until_it_has_its_whole_export() {
    let service = Service::start(&[("WAIT_SECONDS", "2")]);
    let mut slow = service.request(LARGE.0);
    assert_eq!(slow.status(), "200");

    for _ in 0..2 {
        slow.read(1 << 20);
        assert_eq!(service.request(LARGE.0).status(), "409");
    }
    assert_eq!(service.request(SMALL.0).rows(), Some(SMALL.1));

    assert_eq!(slow.rows(), Some(LARGE.1));
    assert_eq!(service.redis.get(LOCK), None);
}

#[test]
fn a_client_that_stops_reading_loses_the_lock_and_gets_no_complete_response() {
    for (settings, reason) in [
        (
            &[("EXPIRY_SECONDS", "4"), ("MAX_HOLD_SECONDS", "4")][..],
            "was lost",
        ),
        (&[("MAX_STALL_SECONDS", "1")], "timed out"),
    ] {
        let mut service = Service::start(settings);
        let mut stalled = service.request(LARGE.0);
        assert_eq!(stalled.status(), "200");

        service.await_end_of_export();

        let logged = service.instance.await_line("the export failed: ");
        assert!(logged.contains(reason), "{logged}");
        assert_eq!(stalled.rows(), None);
    }
}

#[test]
fn a_client_that_hangs_up_frees_the_lock_and_the_connection() {
    let mut service = Service::start(&[]);

    // More than the pool has connections.
    for _ in 0..5 {
        let mut gone = service.request(LARGE.0);
        assert_eq!(gone.status(), "200");
        drop(gone);

        service.await_end_of_export();
    }
}

#[test]
fn a_lost_lock_breaks_the_response_off() {
    let mut service = Service::start(&[("EXPIRY_SECONDS", "4")]);
    let mut client = service.request(LARGE.0);
    assert_eq!(client.status(), "200");

    service.redis.command(&["DEL", LOCK]);
    service.await_end_of_export();

    assert_eq!(client.rows(), None);
}

#[test]
fn more_callers_than_the_pool_has_connections_are_all_served() {
    let mut service = Service::start(&[]);
    let mut first = service.request(LARGE.0);
    assert_eq!(first.status(), "200");
    let waiters: Vec<_> = (0..12).map(|_| service.request(LARGE.0)).collect();
    wait_until("all wait", DEADLINE, || {
        let queue = format!("{{{LOCK}}}:redsync:line");
        service
            .redis
            .command(&["ZRANGE", &queue, "0", "-1"])
            .array()
            .len()
            >= waiters.len()
    });

    assert_eq!(service.transactions(), "1");
    thread::scope(|scope| {
        for mut client in (0..12).map(|_| service.request(SMALL.0)) {
            scope.spawn(move || assert_eq!(client.rows(), Some(SMALL.1)));
        }
    });
}

#[test]
fn an_error_before_the_first_row_has_its_own_status() {
    let mut service = Service::start(&[("WAIT_SECONDS", "2")]);
    assert_eq!(service.request(3).status(), "200");

    service.session.run("DROP TABLE invoices;").unwrap();
    assert_eq!(service.request(SMALL.0).status(), "500");

    service.redis.kill();
    assert_eq!(service.request(SMALL.0).status(), "503");
}

struct Service {
    address: String,
    instance: Instance,
    session: PsqlSession,
    redis: RedisServer,
    _postgres: PostgresServer,
}

impl Service {
    /// Unless the `settings` say otherwise, no lock expires and no wait ends during a test.
    fn start(settings: &[(&str, &str)]) -> Self {
        let (redis, postgres) = (RedisServer::start(), PostgresServer::start());
        let mut session = postgres.session();
        session.run(include_str!("../export.sql")).unwrap();
        for (customer, count) in [LARGE, SMALL] {
            let rows = format!("SELECT {customer}, generate_series(1, {count}), repeat('x', 1000)");
            session
                .run(&format!("INSERT INTO invoices {rows};"))
                .unwrap();
        }

        let database = format!("host={} user=postgres", postgres.dir().display());
        let instance = Instance::start(
            Command::new(env!("CARGO_BIN_EXE_export"))
                .env("REDIS_URL", redis.url())
                .env("DATABASE_URL", database)
                .env("LISTEN", "127.0.0.1:0")
                .envs([("EXPIRY_SECONDS", "600"), ("WAIT_SECONDS", "600")])
                .env("MAX_STALL_SECONDS", "600")
                .envs(settings.iter().copied()),
        );
        Self {
            address: instance.await_line("listens on "),
            instance,
            session,
            redis,
            _postgres: postgres,
        }
    }

    fn request(&self, customer: u32) -> Client {
        let mut socket = TcpStream::connect(&self.address).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let request = format!(
            "GET /customers/{customer}/invoices HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        );
        socket.write_all(request.as_bytes()).unwrap();
        Client {
            socket,
            received: Vec::new(),
        }
    }

    fn transactions(&mut self) -> String {
        let others = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' \
                      AND xact_start IS NOT NULL AND pid <> pg_backend_pid();";
        self.session.run(others).unwrap().trim().to_owned()
    }

    fn await_end_of_export(&mut self) {
        wait_until("the lock and the transaction end", DEADLINE, || {
            self.redis.get(LOCK).is_none() && self.transactions() == "0"
        });
    }
}

struct Client {
    socket: TcpStream,
    received: Vec<u8>,
}

impl Client {
    fn read(&mut self, bytes: u64) {
        // A response that is broken off may end with a reset.
        _ = (&self.socket).take(bytes).read_to_end(&mut self.received);
    }

    fn status(&mut self) -> String {
        self.read("HTTP/1.1 200".len() as u64);
        String::from_utf8_lossy(&self.received["HTTP/1.1 ".len()..]).into_owned()
    }

    /// Reads the rest, and counts its rows. Returns `None` if the last chunk is missing.
    fn rows(&mut self) -> Option<usize> {
        self.read(u64::MAX);
        let text = str::from_utf8(&self.received).unwrap();
        let is_complete = text.ends_with("\r\n0\r\n\r\n");
        is_complete.then(|| text.matches("x\n").count())
    }
}
