//! When `RedisRs::from_fn` calls its function, in paused time. `testing/pools` has the tests with real
//! pools and servers.

use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisFuture, Value};
use redsync::Redsync;
use redsync::clock::TokioClock;
use redsync::redis::{Client, Command, RedisNode, RedisRs};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{patient_builder, soon};

/// The number of each connection that has got a command other than TIME, with the command.
type Log = Arc<Mutex<Vec<(usize, String)>>>;

/// Answers after 10 ms. The commands `HANG`, `BREAK` and `DEMOTE` make it fail.
#[derive(Clone)]
struct Connection {
    number: usize,
    log: Log,
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let packed = String::from_utf8(command.get_packed_command()).unwrap();
            let verb = packed.lines().nth(2).unwrap();
            if verb != "TIME" {
                self.log
                    .lock()
                    .unwrap()
                    .push((self.number, verb.to_owned()));
            }
            if self
                .log
                .lock()
                .unwrap()
                .contains(&(self.number, "HANG".into()))
            {
                pending::<()>().await;
            }
            sleep(ms(10)).await;
            match verb {
                "BREAK" => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
                "DEMOTE" => redis::parse_redis_value(b"-READONLY it is a replica\r\n"),
                "REFUSE" => redis::parse_redis_value(b"-ERR unknown command\r\n"),
                _ => Ok(Value::Okay),
            }
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        _: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        unreachable!("redsync sends no pipelines")
    }

    fn get_db(&self) -> i64 {
        0
    }
}

struct Pool {
    client: RedisRs<Connection>,
    log: Log,
    calls: Arc<Mutex<Vec<Instant>>>,
}

impl Pool {
    /// `takes` gets the number of a call, from 0. It returns how long the call takes, or its error.
    fn new(takes: fn(usize) -> Result<Duration, &'static str>) -> Self {
        let (log, calls) = (Log::default(), Arc::new(Mutex::new(Vec::new())));
        let (shared_log, shared_calls) = (Arc::clone(&log), Arc::clone(&calls));
        let client = RedisRs::from_fn("pool", move || {
            let number = shared_calls.lock().unwrap().len();
            shared_calls.lock().unwrap().push(Instant::now());
            let log = Arc::clone(&shared_log);
            async move {
                sleep(takes(number)?).await;
                Ok::<_, &str>(Connection { number, log })
            }
        });
        Self { client, log, calls }
    }

    /// Returns true if the command succeeds within `limit`.
    async fn send(&self, verb: &str, limit: Duration) -> bool {
        let sent = timeout(limit, self.client.execute(Command::new(verb))).await;
        matches!(sent, Ok(Ok(_)))
    }

    fn log(&self) -> String {
        let log = self.log.lock().unwrap();
        let entries = log.iter().map(|(number, verb)| format!("{number} {verb}"));
        entries.collect::<Vec<_>>().join(", ")
    }

    fn calls(&self) -> usize {
        self.calls.lock().unwrap().len()
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_broken_demoted_or_hung_connection_is_replaced() {
    for (verb, limit, pause, next) in [
        ("BREAK", secs(1), secs(0), "1 GET"),
        ("DEMOTE", secs(1), secs(0), "1 GET"),
        ("HANG", ms(400), ms(1_600), "1 GET"),
        ("HANG", ms(400), ms(1_590), "0 GET"),
        ("REFUSE", secs(1), secs(60), "0 GET"),
        ("CANCELLED", ms(5), secs(60), "0 GET"),
    ] {
        let pool = Pool::new(|_| Ok(Duration::ZERO));

        assert!(!pool.send(verb, limit).await);
        sleep(pause).await;
        pool.send("GET", secs(1)).await;

        assert_eq!(pool.log(), format!("0 {verb}, {next}"));
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_commands_share_one_call_and_keep_their_order() {
    let pool = Pool::new(|_| Ok(secs(1)));
    // This one is not polled again until the others are done.
    let mut first = pool.client.execute(Command::new("FIRST"));
    assert!((&mut first).now_or_never().is_none());
    assert!(!pool.send("CANCELLED", ms(100)).await);
    let verbs: Vec<_> = (0..200).map(|number| format!("C{number}")).collect();

    let sent = join_all(verbs.iter().map(|verb| pool.send(verb, secs(2)))).await;

    assert!(first.await.is_ok() && !sent.contains(&false));
    assert_eq!(pool.log(), format!("0 FIRST, 0 {}", verbs.join(", 0 ")));
}

#[tokio::test]
async fn more_waiting_commands_than_a_real_connection_buffers_keep_their_order() {
    let server = RedisServer::start();
    let real = redis::Client::open(server.url()).unwrap();
    let client = RedisRs::from_fn("real", move || {
        let real = real.clone();
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        async move {
            real.get_multiplexed_async_connection_with_config(&config.set_connection_timeout(None))
                .await
        }
    });
    let numbers: Vec<_> = (0..200).map(|number| number.to_string()).collect();
    let push = |number| client.execute(Command::new("RPUSH").arg("list").arg(number));
    let mut pushes: Vec<_> = numbers.iter().map(push).collect();
    for push in &mut pushes {
        assert!(push.now_or_never().is_none());
    }

    for push in pushes.into_iter().rev() {
        soon(push).await.unwrap();
    }

    let list = server.command(&["LRANGE", "list", "0", "-1"]);
    assert!(list.array().iter().map(|it| it.text()).eq(&numbers));
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_outlives_its_callers() {
    let pool = Pool::new(|_| Ok(secs(5)));

    while !pool.send("GET", ms(400)).await {
        assert_eq!(pool.calls(), 1);
    }

    assert_eq!(pool.log(), "0 GET");
}

#[tokio::test(start_paused = true)]
async fn the_time_of_a_call_does_not_count_against_a_request() {
    let pool = Pool::new(|_| Ok(secs(2)));
    let builder = Redsync::builder().clock(TokioClock::new());
    let redsync = builder
        .nodes(RedisNode::with_client(pool.client))
        .build()
        .unwrap();

    redsync.check_nodes().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn at_most_ten_calls_begin_in_a_second() {
    for pool in [
        Pool::new(|_| Err("it is down")),
        Pool::new(|_| Ok(Duration::ZERO)),
    ] {
        let end = Instant::now() + secs(3);
        while Instant::now() < end {
            assert!(!pool.send("DEMOTE", secs(1)).await);
            sleep(ms(1)).await;
        }

        let calls = pool.calls.lock().unwrap();
        assert!(calls.len() > 20);
        assert!(calls.windows(2).all(|pair| pair[1] - pair[0] >= ms(100)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_fails_hangs_or_panics_is_followed_by_another() {
    for pool in [
        Pool::new(|call| {
            if call == 0 {
                Err("it is down")
            } else {
                Ok(ms(1))
            }
        }),
        Pool::new(|call| Ok(if call == 0 { secs(3600) } else { ms(1) })),
        Pool::new(|call| {
            if call == 0 {
                panic!("on purpose")
            } else {
                Ok(ms(1))
            }
        }),
    ] {
        let began = Instant::now();

        assert!(!pool.send("FIRST", secs(60)).await);
        sleep(ms(100)).await;
        assert!(pool.send("SECOND", secs(1)).await);

        assert_eq!(pool.log(), "1 SECOND");
        assert!(began.elapsed() < secs(11));
    }
}

#[tokio::test]
async fn a_try_succeeds_although_the_server_has_closed_the_idle_connection() {
    let server = RedisServer::start();
    let client = redis::Client::open(server.url()).unwrap();
    let node = RedisNode::with_client(RedisRs::from_fn("pool", move || {
        let client = client.clone();
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None);
        async move {
            client
                .get_multiplexed_async_connection_with_config(&config)
                .await
        }
    }));
    let locks = patient_builder().nodes(node).build().unwrap();
    locks
        .mutex("first")
        .lock()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();

    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);

    let _guard = locks.mutex("second").lock_now().await.unwrap();
}
