//! Two instances of the service under load. Each order goes to both at once.
//!
//! A trigger holds an instance's charge inside PostgreSQL, before the comparison of fences. So each
//! fault hits a charge that is under way.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use redsync_testkit::{PostgresServer, PsqlSession, RedisServer, wait_until};
use rustix::process::Signal;

use crate::instance::{DEADLINE, Instance};

#[test]
fn a_charge_counts_if_redis_dies_before_the_release_or_the_lock_is_lost() {
    let mut shop = Shop::open(SHORT);

    for outage in [Duration::ZERO, SHORT] {
        shop.hold_charge(0);
        shop.redis.kill();
        // After an expiry without renewal, the lock is lost.
        thread::sleep(outage);
        let charges = shop.count("charges");
        shop.free_charge();
        wait_until("the charge is written", DEADLINE, || {
            shop.count("charges") > charges
        });
        shop.redis.restart();
        shop.await_charges();
    }
    shop.hand_over();

    shop.audit();
}

#[test]
fn the_late_charge_of_a_paused_instance_is_refused() {
    let mut shop = Shop::open(SHORT);

    shop.hold_charge(0);
    shop.instances[0].signal(Signal::STOP);
    wait_until("the other instance charges", DEADLINE, || {
        shop.count("orders WHERE NOT paid") == 0
    });
    shop.free_charge();
    shop.instances[0].signal(Signal::CONT);
    shop.await_charges();

    shop.audit();
}

#[test]
fn after_sigterm_open_charges_finish_and_the_next_leader_waits_for_no_expiry() {
    let mut shop = Shop::open(Duration::from_secs(8));

    // A lease that is renewed has more than this left.
    assert!(shop.hand_over() < Duration::from_secs(5));

    shop.audit();
}

#[test]
fn an_instance_starts_without_redis_answers_503_and_409_and_finishes_the_charge_of_a_client_that_has_gone()
 {
    let (redis, postgres) = (RedisServer::start(), PostgresServer::start());
    let mut session = prepare(&postgres);
    redis.kill();
    let instance = start(0, &redis, &postgres, DEADLINE);
    let address = instance.await_line("listens on ");
    let charge = |request| http(&address, &format!("POST /orders/1/charges/{request}")).unwrap();
    assert_eq!(status(&charge("a")), "503");
    redis.restart();

    session.run("SELECT pg_advisory_lock(0);").unwrap();
    let mut gone = TcpStream::connect(&address).unwrap();
    gone.write_all(b"POST /orders/1/charges/b HTTP/1.0\r\n\r\n")
        .unwrap();
    wait_until("the charge has the lock", DEADLINE, || {
        redis.get("lock:orders:1").is_some()
    });
    drop(gone);

    assert_eq!(status(&charge("c")), "409");
    session.run("SELECT pg_advisory_unlock_all();").unwrap();
    wait_until("the charge is written", DEADLINE, || {
        session.run("SELECT request FROM charges;").unwrap().trim() == "b"
    });
}

#[test]
fn after_sigterm_the_charge_of_a_client_that_has_gone_is_finished_under_its_lock() {
    let (redis, postgres) = (RedisServer::start(), PostgresServer::start());
    let mut session = prepare(&postgres);
    let mut instance = start(0, &redis, &postgres, DEADLINE);
    let address = instance.await_line("listens on ");
    session.run("SELECT pg_advisory_lock(0);").unwrap();
    let mut gone = TcpStream::connect(&address).unwrap();
    gone.write_all(b"POST /orders/1/charges/a HTTP/1.0\r\n\r\n")
        .unwrap();
    wait_until("the charge is under way", DEADLINE, || {
        let waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted;";
        session.run(waiting).unwrap().trim() == "1"
    });
    drop(gone);

    instance.signal(Signal::TERM);

    wait_until("only the charge is left", DEADLINE, || {
        TcpStream::connect(&address).is_err() && redis.get("lock:orders:leader").is_none()
    });
    assert!(redis.get("lock:orders:1").is_some());
    session.run("SELECT pg_advisory_unlock_all();").unwrap();
    instance.await_success();
    assert_eq!(
        session.run("SELECT request FROM charges;").unwrap().trim(),
        "a"
    );
    assert_eq!(redis.get("lock:orders:1"), None);
}

#[test]
fn prometheus_gets_the_series_of_redsync() {
    let shop = Shop::open(DEADLINE);

    let page = http(&shop.load.addresses[0], "GET /metrics").unwrap();

    for series in [
        "acquisitions_total",
        "wait_seconds",
        "hold_seconds",
        "node_seconds",
    ] {
        assert!(
            page.contains(&format!("\nredsync_{series}")),
            "no {series} in {page}"
        );
    }
}

fn prepare(postgres: &PostgresServer) -> PsqlSession {
    let mut session = postgres.session();
    session.run(include_str!("../orders.sql")).unwrap();
    session.run(TRIGGER).unwrap();
    session
}

fn start(
    number: usize,
    redis: &RedisServer,
    postgres: &PostgresServer,
    expiry: Duration,
) -> Instance {
    let database = format!(
        "host={} user=postgres application_name={number}",
        postgres.dir().display()
    );
    Instance::start(
        Command::new(env!("CARGO_BIN_EXE_orders"))
            .env("REDIS_URL", redis.url())
            .env("DATABASE_URL", database)
            .env("EXPIRY_SECONDS", expiry.as_secs().to_string())
            .env("LISTEN", "127.0.0.1:0"),
    )
}

struct Shop {
    instances: [Instance; 2],
    load: Arc<Load>,
    customers: Vec<JoinHandle<()>>,
    session: PsqlSession,
    redis: RedisServer,
    _postgres: PostgresServer,
}

impl Shop {
    fn open(expiry: Duration) -> Self {
        let (redis, postgres) = (RedisServer::start(), PostgresServer::start());
        let session = prepare(&postgres);
        let instances = [0, 1].map(|number| start(number, &redis, &postgres, expiry));
        let addresses = instances
            .each_ref()
            .map(|instance| instance.await_line("listens on "));
        let load = Arc::new(Load {
            addresses,
            ..Load::default()
        });
        let customers = (0..8)
            .map(|_| Arc::clone(&load))
            .map(|load| thread::spawn(move || load.run()))
            .collect();
        let mut shop = Self {
            instances,
            load,
            customers,
            session,
            redis,
            _postgres: postgres,
        };
        shop.await_charges();
        shop
    }

    fn hold_charge(&mut self, instance: usize) {
        self.session
            .run(&format!("SELECT pg_advisory_lock({instance});"))
            .unwrap();
        wait_until("a charge is under way", DEADLINE, || {
            self.count("pg_locks WHERE locktype = 'advisory' AND NOT granted") > 0
        });
    }

    fn free_charge(&mut self) {
        self.session
            .run("SELECT pg_advisory_unlock_all();")
            .unwrap();
    }

    /// Sends SIGTERM to the leader in mid-charge, and returns the time until the next leader
    /// starts.
    fn hand_over(&mut self) -> Duration {
        wait_until("one instance leads and the other waits", DEADLINE, || {
            self.redis.waiting("lock:orders:leader") > 0 && self.leader().is_some()
        });
        let leader = self.leader().unwrap();
        self.hold_charge(leader);
        self.load.is_closed[leader].store(true, Relaxed);
        let began = Instant::now();
        self.instances[leader].signal(Signal::TERM);
        wait_until("the other instance leads", DEADLINE, || {
            self.leader() != Some(leader)
        });
        let took = began.elapsed();
        println!("the next leader starts {took:.1?} after SIGTERM");
        self.free_charge();
        self.instances[leader].await_success();
        self.await_charges();
        took
    }

    /// Returns the instance with the latest term. Terms have equal length, so their text sorts
    /// them.
    fn leader(&self) -> Option<usize> {
        let terms = (0..2).filter_map(|number| {
            Some((
                self.instances[number].printed("leads in term ").pop()?,
                number,
            ))
        });
        terms.max().map(|(_, number)| number)
    }

    fn await_charges(&mut self) {
        let before = self.count("charges");
        wait_until("the service charges", DEADLINE, || {
            self.count("charges") >= before + 40
        });
    }

    fn count(&mut self, rows: &str) -> u64 {
        self.session
            .run(&format!("SELECT count(*) FROM {rows};"))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    }

    /// Ends the load, and compares the answers with the database.
    fn audit(mut self) {
        self.load.is_ending.store(true, Relaxed);
        wait_until("all orders are answered", DEADLINE, || {
            self.customers.iter().all(JoinHandle::is_finished)
        });
        let twice = self
            .session
            .run("SELECT order_id FROM charges GROUP BY 1 HAVING count(*) > 1;")
            .unwrap();
        assert_eq!(twice, "", "orders that were charged twice");
        let charges = self.session.run("SELECT request FROM charges;").unwrap();
        let failed = self.load.failed.lock().unwrap();
        assert_eq!(
            charges.lines().find(|request| failed.contains(*request)),
            None,
            "a charge was reported as failed"
        );
        let orders = self.load.orders.load(Relaxed);
        assert_eq!(
            charges.lines().count() as u64,
            orders,
            "each order has a charge"
        );
        println!(
            "{orders} orders, each charged once; {} requests failed and charged nothing",
            failed.len()
        );
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.load.is_ending.store(true, Relaxed);
        self.load
            .is_closed
            .iter()
            .for_each(|closed| closed.store(true, Relaxed));
    }
}

#[derive(Default)]
struct Load {
    addresses: [String; 2],
    /// True if the instance gets no more requests.
    is_closed: [AtomicBool; 2],
    /// True if no more orders begin.
    is_ending: AtomicBool,
    orders: AtomicU64,
    /// The requests that got no answer, or one that says that they charged nothing.
    failed: Mutex<BTreeSet<String>>,
}

impl Load {
    fn run(&self) {
        while !self.is_ending.load(Relaxed) {
            let order = self.orders.fetch_add(1, Relaxed);
            let first = (order % 2) as usize;
            thread::scope(|scope| {
                scope.spawn(|| self.pay(order, 1 - first));
                self.pay(order, first);
            });
        }
    }

    fn pay(&self, order: u64, instance: usize) {
        for attempt in (0..).take_while(|_| !self.is_closed[instance].load(Relaxed)) {
            let request = format!("{order}-{instance}-{attempt}");
            let answer = http(
                &self.addresses[instance],
                &format!("POST /orders/{order}/charges/{request}"),
            );
            match answer.as_deref().map_or("none", status) {
                "200" => return,
                "500" => {}
                _ => _ = self.failed.lock().unwrap().insert(request),
            }
            // A customer pauses before the next attempt.
            thread::sleep(Duration::from_millis(50));
        }
    }
}

fn http(address: &str, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn status(answer: &str) -> &str {
    answer.split(' ').nth(1).unwrap_or("none")
}

const SHORT: Duration = Duration::from_secs(2);

const TRIGGER: &str = "
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_advisory_xact_lock_shared(current_setting('application_name')::bigint);
        RETURN NULL;
    END $$;
    CREATE TRIGGER hold BEFORE INSERT ON charges FOR EACH STATEMENT EXECUTE FUNCTION hold();";
