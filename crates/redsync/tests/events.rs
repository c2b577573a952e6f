//! Names and fields of events and metrics. Dashboards and alerts depend on them.
//! `src/manual/events.md` lists the events, and `docs/reference/monitoring.md` the metrics.

mod support;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError};
use std::time::Duration;

use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use redsync::node::NodeFault;
use redsync::{Redsync, Remedy, Wait};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers};
use support::calendar::{Calendar, START};
use support::crowd::{Ending, Primitive, WORK, call, crowd, distant_clients};
use support::runtimes::current_thread;
use support::scripted::Kind;
use support::{
    DEADLINE, Held, assert_contains, assert_taken, client_for, client_on, default_client, driven,
};
use tracing::field::{Field, Visit};
use tracing::instrument::WithSubscriber;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Instrument, Level, Metadata, Subscriber};
use tracing_core::span::Current;

const SHORT: Duration = ms(300);

/// Collects the events and spans of one thread.
#[derive(Clone, Default)]
struct EventLog(Arc<Mutex<Vec<Recorded>>>);

#[derive(Clone, Debug)]
struct Recorded {
    level: Level,
    /// The event's message, or the span's name.
    name: String,
    fields: BTreeMap<&'static str, String>,
}

impl EventLog {
    /// Returns all events and spans with this name.
    fn named(&self, name: &str) -> Vec<Recorded> {
        let recorded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recorded
            .iter()
            .filter(|recorded| recorded.name == name)
            .cloned()
            .collect()
    }

    /// Returns the only event with this name. Fails with the whole log if there is none or more
    /// than one.
    #[track_caller]
    fn only(&self, name: &str) -> Recorded {
        let named = self.named(name);
        assert_eq!(named.len(), 1, "{name:?} in {:#?}", self.0.lock().unwrap());
        named[0].clone()
    }
}

thread_local! {
    /// The log of the test that runs on this thread.
    static CURRENT: RefCell<Option<EventLog>> = const { RefCell::new(None) };
    /// True while this thread is inside the span `request`, which is the only one that tests follow.
    static IS_IN_REQUEST: Cell<bool> = const { Cell::new(false) };
}

static REQUEST: OnceLock<&Metadata<'_>> = OnceLock::new();
const REQUEST_ID: u64 = 2;

/// The subscriber of all tests in this process. It writes each event to the log of the current
/// thread.
struct ThreadSubscriber;

impl ThreadSubscriber {
    fn record_on_this_thread(recorded: Recorded) {
        CURRENT.with_borrow(|log| {
            if let Some(log) = log {
                log.0
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(recorded);
            }
        });
    }
}

impl Subscriber for ThreadSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("redsync")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let metadata = span.metadata();
        let mut recorded = Recorded {
            level: *metadata.level(),
            name: metadata.name().into(),
            fields: BTreeMap::new(),
        };
        span.record(&mut recorded);
        Self::record_on_this_thread(recorded);
        if metadata.name() == "request" {
            REQUEST.get_or_init(|| metadata);
            return Id::from_u64(REQUEST_ID);
        }
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut recorded = Recorded {
            level: *event.metadata().level(),
            name: String::new(),
            fields: BTreeMap::new(),
        };
        event.record(&mut recorded);
        if IS_IN_REQUEST.get() {
            recorded.fields.insert("span", "request".into());
        }
        Self::record_on_this_thread(recorded);
    }

    fn enter(&self, span: &Id) {
        if span.into_u64() == REQUEST_ID {
            IS_IN_REQUEST.set(true);
        }
    }

    fn exit(&self, span: &Id) {
        if span.into_u64() == REQUEST_ID {
            IS_IN_REQUEST.set(false);
        }
    }

    fn current_span(&self) -> Current {
        match REQUEST.get().filter(|_| IS_IN_REQUEST.get()) {
            Some(metadata) => Current::new(Id::from_u64(REQUEST_ID), metadata),
            None => Current::none(),
        }
    }
}

impl Visit for Recorded {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.name = format!("{value:?}"),
            name => _ = self.fields.insert(name, format!("{value:?}")),
        }
    }
}

impl Recorded {
    /// Returns a field that holds milliseconds.
    #[track_caller]
    fn millis(&self, field: &str) -> u64 {
        self.fields
            .get(field)
            .and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("{field} in {self:?}"))
    }
}

/// Runs `story` on one thread and returns its log.
fn log_of<F: Future<Output = ()>>(story: impl FnOnce() -> F) -> EventLog {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| tracing::subscriber::set_global_default(ThreadSubscriber).unwrap());
    let log = EventLog::default();
    CURRENT.set(Some(log.clone()));
    let runtime = current_thread();
    runtime.block_on(story());
    drop(runtime);
    CURRENT.set(None);
    log
}

fn one_server() -> (RedisServer, Redsync) {
    let server = RedisServer::start();
    let redsync = client_for([server.url()]);
    (server, redsync)
}

#[test]
fn taking_and_releasing_a_lock_is_logged_at_debug_level() {
    let (_server, redsync) = one_server();

    let log = log_of(|| async {
        redsync.mutex("orders").held().await.unlock().await.unwrap();
    });

    let acquired = log.only("lock acquired");
    assert_eq!(acquired.level, Level::DEBUG);
    assert_eq!(acquired.fields["lock"], "orders");
    assert_eq!(acquired.fields["outcome"], "acquired");
    assert_eq!(acquired.fields["tries"], "1");
    assert!((7_000..8_000).contains(&acquired.millis("remaining_ms")));
    acquired.millis("waited_ms");
    let released = log.only("lock released");
    assert_eq!(
        (released.level, &*released.fields["outcome"]),
        (Level::DEBUG, "released")
    );
    let spans = [log.only("lock"), log.only("unlock")];
    assert!(
        spans
            .iter()
            .all(|span| span.level == Level::DEBUG && span.fields["lock"] == "orders")
    );
    let louder = log
        .0
        .lock()
        .unwrap()
        .iter()
        .filter(|recorded| recorded.level < Level::DEBUG)
        .count();
    assert_eq!(
        louder, 0,
        "a lock without incidents logs nothing above debug"
    );
}

fn in_request<F: Future>(call: F) -> impl Future<Output = F::Output> {
    call.instrument(tracing::info_span!(target: "redsync_test", "request"))
}

#[test]
fn blocking_work_runs_in_the_span_of_its_call() {
    log_of(|| async {
        let (_clock, redsync) = driven();
        let (mutex, all) = (redsync.mutex("name"), redsync.lock_all(["a", "b"]));
        let reentrant = mutex.clone().reentrant();
        let work = |_: &_| IS_IN_REQUEST.get();

        assert!(in_request(mutex.run_blocking(work)).await.unwrap());
        assert!(in_request(reentrant.run_blocking(work)).await.unwrap());
        assert!(
            in_request(all.run_blocking(|_| IS_IN_REQUEST.get()))
                .await
                .unwrap()
        );
        assert!(!mutex.run_blocking(work).await.unwrap());
    });
}

/// A subscriber for one request, which is always inside a span. Like `tracing-subscriber`, it must be
/// the thread's default when that span is left or dropped. It calls its function at the drop.
struct Scoped(&'static Metadata<'static>, fn());

impl Subscriber for Scoped {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn current_span(&self) -> Current {
        Current::new(Id::from_u64(1), self.0)
    }

    fn exit(&self, _: &Id) {
        let is_default = tracing::dispatcher::get_default(|it| it.is::<Self>());
        assert!(is_default || std::thread::panicking());
    }

    fn try_close(&self, span: Id) -> bool {
        self.exit(&span);
        self.1();
        false
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
}

#[test]
fn blocking_work_leaves_its_span_under_that_span_s_subscriber_and_keeps_no_lock() {
    for (on_close, panics) in [
        ((|| ()) as fn(), false),
        (|| panic!("in the subscriber"), true),
    ] {
        log_of(|| async {
            let (_clock, redsync) = driven();
            let span = tracing::info_span!(target: "redsync_test", "request");
            let mutex = redsync.mutex("name");
            let call = async move { mutex.run_blocking(|_| ()).await };

            let scoped = Scoped(span.metadata().unwrap(), on_close);
            let ended = tokio::spawn(call.with_subscriber(scoped)).await;

            assert_eq!(ended.is_err(), panics);
            assert!(redsync.mutex("name").try_lock().await.unwrap().is_some());
        });
    }
}

#[test]
fn cancelled_work_is_logged_once_in_the_span_of_its_call() {
    for kind in ["mutex", "all", "reentrant"] {
        let log = log_of(|| async {
            let (clock, redsync) = driven();
            let mutex = redsync.mutex("name");
            let work = async {
                clock.advance(secs(60));
                std::future::pending::<()>().await;
            };
            let lost = match kind {
                "mutex" => in_request(mutex.run(work)).await,
                "all" => in_request(redsync.lock_all(["name"]).run(work)).await,
                _ => in_request(mutex.reentrant().run(work)).await,
            };
            lost.unwrap_err();
        });

        let event = log.only("work cancelled");
        assert_eq!(event.level, Level::INFO);
        assert_eq!(
            [&event.fields["lock"], &event.fields["span"]],
            ["name", "request"]
        );
    }
}

/// A subscriber may block, and must not delay the work's destructors, such as `kill_on_drop`.
#[test]
fn cancelled_work_is_dropped_before_it_is_logged() {
    struct CountsEventsAtDrop<'a>(&'a Cell<Option<usize>>);

    impl Drop for CountsEventsAtDrop<'_> {
        fn drop(&mut self) {
            let log = CURRENT.with_borrow(Clone::clone).unwrap();
            self.0.set(Some(log.named("work cancelled").len()));
        }
    }

    for kind in ["mutex", "all", "reentrant"] {
        let logged_before = Cell::new(None);
        let log = log_of(|| async {
            let (clock, redsync) = driven();
            let mutex = redsync.mutex("name");
            let work = async {
                let _counts = CountsEventsAtDrop(&logged_before);
                clock.advance(secs(60));
                std::future::pending::<()>().await;
            };
            let lost = match kind {
                "mutex" => mutex.run(work).await,
                "all" => redsync.lock_all(["name"]).run(work).await,
                _ => mutex.reentrant().run(work).await,
            };
            lost.unwrap_err();
        });

        assert_eq!(logged_before.get(), Some(0), "{kind}");
        log.only("work cancelled");
    }
}

#[test]
fn a_job_that_fails_is_reported_and_one_that_succeeds_is_not() {
    let redsync = client_for(["memory:".to_owned()]);

    let log = log_of(|| async {
        let job = redsync.once("report", secs(60));
        job.run(async { Err::<(), _>("disk full") }).await.unwrap();
        job.run(async { Ok::<_, ()>(()) }).await.unwrap();
    });

    let failed = log.only("job failed");
    assert_eq!(
        (failed.level, &*failed.fields["lock"]),
        (Level::WARN, "report")
    );
    assert_eq!(
        log.named("unlock").len(),
        2,
        "both calls wait for their release"
    );
}

#[test]
fn a_thread_that_waits_for_its_own_lock_is_reported() {
    let log = log_of(|| async {});
    let mutex = redsync::blocking::Redsync::connect(["memory:"])
        .unwrap()
        .mutex("orders");
    let _held = mutex.lock().unwrap();
    let own = log.clone();

    // Redsync's thread polls this future, and logs the event.
    let waited = mutex.expiry(secs(1)).lock_unless(async move {
        CURRENT.set(Some(own));
        tokio::time::sleep(secs(3)).await;
    });

    assert!(waited.is_err());
    assert_contains(
        &log.only("lock is held by its own waiter").fields["advice"],
        &["reentrant", "lock_all"],
    );
    assert_eq!(
        log.only("lock is held by its own waiter").fields["lock"],
        "orders"
    );
}

#[test]
fn a_task_that_waits_for_its_own_lock_is_reported() {
    let redsync = client_for(["memory:".to_owned()]);

    let log = log_of(|| async {
        let _held = redsync.mutex("orders").held().await;
        let mutex = redsync.mutex("orders").expiry(secs(1));
        assert!(tokio::time::timeout(secs(3), mutex.lock()).await.is_err());
    });

    assert_eq!(
        log.only("lock is held by its own waiter").fields["lock"],
        "orders"
    );
}

#[test]
fn a_token_function_that_repeats_itself_is_reported_once() {
    for (tokens, warnings) in [(["a", "b", "c"], 0), (["a", "a", "a"], 1)] {
        let redsync = client_for(["memory:".to_owned()]);

        let log = log_of(|| async {
            for token in tokens {
                let mutex = redsync.mutex("orders").token_fn(|| token.into());
                mutex.run(async {}).await.unwrap();
            }
        });

        assert_eq!(
            log.named("token_fn returned the same token twice").len(),
            warnings
        );
    }
}

#[test]
fn a_name_cannot_forge_a_line_of_the_log() {
    let redsync = client_for(["memory:".to_owned()]);
    let name = "a\nERROR \u{1b}[2Jb";

    let log = log_of(|| async {
        let guard = redsync.mutex(name).held().await;
        assert_taken(&redsync.mutex(name)).await;
        guard.unlock().await.unwrap();
        redsync
            .lock_all([name])
            .held()
            .await
            .unlock()
            .await
            .unwrap();
        drop(redsync.semaphore(name, 2).held().await);
    });

    assert_eq!(
        log.only("lock not acquired").fields["lock"],
        r"a\nERROR \u{1b}[2Jb"
    );
    for recorded in log.0.lock().unwrap().iter() {
        assert!(
            !recorded
                .fields
                .values()
                .any(|value| value.contains(char::is_control)),
            "{recorded:?}"
        );
    }
}

#[test]
fn a_waiter_behind_other_data_warns_once_and_one_behind_a_lock_does_not() {
    let server = RedisServer::start();
    server.command(&["SET", "cached", r#"{"id":42}"#, "EX", "50"]);
    server.command(&["SET", "counter", "7"]);
    server.command(&["SET", "foreign", "q0Zl3n1d+8uJm2Yx/TbA9w==", "EX", "600"]);
    let redsync = client_for([server.url()]);

    let log = log_of(|| async {
        let wait =
            async |name, wait: Wait| redsync.mutex(name).wait(wait).lock().await.unwrap_err();
        let limit = Wait::from(secs(2));
        let polling = Wait::tries(3).retry_delay(ms(10));
        tokio::join!(
            wait("cached", limit.clone()),
            wait("cached", polling),
            wait("counter", limit.clone()),
            wait("foreign", limit),
        );
    });

    let warnings = log.named("waiting behind a key that seems to be no lock");
    let mut locks: Vec<&str> = warnings
        .iter()
        .map(|warning| warning.fields["lock"].as_str())
        .collect();
    locks.sort_unstable();
    assert_eq!(locks, ["cached", "cached", "counter"]);
}

#[test]
fn the_event_of_a_taken_lock_names_the_holder() {
    let (server, redsync) = one_server();
    server.set("orders", "5f1c@web-2:311", Some(60_000));

    let log = log_of(|| async {
        assert_taken(&redsync.mutex("orders")).await;
    });

    let recorded = log.only("lock not acquired");
    assert_eq!(
        (recorded.level, &*recorded.fields["outcome"]),
        (Level::DEBUG, "taken")
    );
    assert!(
        recorded.fields["error"].contains("held by web-2:311"),
        "{recorded:?}"
    );
}

#[test]
fn a_cancelled_wait_is_logged() {
    let (server, redsync) = one_server();
    server.set("orders", "another-holder", Some(60_000));

    let log = log_of(|| async {
        let waiting = redsync.mutex("orders").wait(Wait::forever());
        tokio::select! {
            biased;
            _ = waiting.lock() => panic!("another client holds the lock"),
            // In a block, so that this time starts after the wait has begun.
            () = async { tokio::time::sleep(SHORT).await } => {}
        }
    });

    let recorded = log.only("lock not acquired");
    assert_eq!(recorded.fields["outcome"], "cancelled");
    assert!(recorded.millis("waited_ms") >= 250, "{recorded:?}");
}

#[test]
fn failed_renewals_cause_one_warning_and_the_loss_an_error() {
    let (server, redsync) = one_server();

    let log = log_of(|| async {
        // The first renewal has 300 ms to succeed, and two more have the time to fail before the
        // loss.
        let mutex = redsync
            .mutex("orders")
            .expiry(ms(1_500))
            .timeout_factor(0.2);
        let guard = mutex.held().await;
        let renewed = guard.valid_until();
        while guard.valid_until() == renewed {
            tokio::task::yield_now().await;
        }
        server.pause();
        let lost = guard.lost().await;
        assert_contains(&lost, &["did not answer"]);
        server.resume();
    });

    let renewed = log.named("lock renewed");
    assert!(
        renewed
            .iter()
            .all(|recorded| recorded.level == Level::TRACE && recorded.fields["lock"] == "orders")
    );
    assert!(renewed[0].millis("remaining_ms") > 1_150);
    let failed = log.named("lock not renewed");
    let warnings: Vec<&Recorded> = failed
        .iter()
        .filter(|recorded| recorded.level == Level::WARN)
        .collect();
    assert_eq!(warnings.len(), 1, "{failed:#?}");
    assert_eq!(warnings[0].fields["outcome"], "no_quorum");
    assert!(
        failed.len() > 1
            && failed
                .iter()
                .all(|recorded| recorded.fields["lock"] == "orders")
    );
    let lost = log.only("lock lost");
    assert_eq!(
        (lost.level, &*lost.fields["lock"]),
        (Level::ERROR, "orders")
    );
    assert!(lost.millis("held_ms") >= 1_500, "{lost:?}");
    assert_eq!(lost.fields["remaining_ms"], "0");
    assert!(lost.fields["error"].contains("did not answer"), "{lost:?}");
}

#[test]
fn dropping_a_guard_during_renewal_is_logged_at_debug_level() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let redsync = client_for([proxy.url()]);

    let log = log_of(|| async {
        // The renewal's request deadline is longer than this test.
        let mutex = redsync.mutex("orders").expiry(secs(1)).timeout_factor(0.8);
        let guard = mutex.held().await;
        proxy.hold();
        // Renewal starts after a third of a second.
        tokio::time::sleep(ms(400)).await;
        // If the thread has stalled, the renewal has not started yet. It does in this pause.
        tokio::time::sleep(ms(50)).await;
        drop(guard);
        proxy.pass();
        assert!(redsync.drain(DEADLINE).await);
        assert!(redsync.shutdown().await, "the renewal has ended");
    });

    assert!(
        server.command_count("evalsha") > 1,
        "the guard was being renewed"
    );
    let louder: Vec<Recorded> = log
        .0
        .lock()
        .unwrap()
        .iter()
        .filter(|recorded| recorded.level < Level::DEBUG)
        .cloned()
        .collect();
    assert!(louder.is_empty(), "{louder:#?}");
}

#[test]
fn the_release_of_a_dropped_guard_is_logged_once() {
    let (_server, redsync) = one_server();

    let log = log_of(|| async {
        drop(redsync.mutex("orders").held().await);
        assert!(redsync.drain(DEADLINE).await);
    });

    let released = log.only("lock released");
    assert_eq!(
        (released.level, &*released.fields["outcome"]),
        (Level::DEBUG, "released")
    );
    assert_eq!(released.fields["lock"], "orders");
}

#[test]
fn the_failed_release_of_a_dropped_guard_is_logged() {
    let (server, redsync) = one_server();

    let log = log_of(|| async {
        let guard = redsync
            .mutex("orders")
            .expiry(secs(1))
            .renew(false)
            .held()
            .await;
        server.kill();
        drop(guard);
        assert!(redsync.drain(DEADLINE).await);
    });

    let recorded = log.only("lock not released");
    assert_eq!(
        (recorded.level, &*recorded.fields["outcome"]),
        (Level::DEBUG, "no_quorum")
    );
    assert!(log.named("lock released").is_empty());
}

#[test]
fn dropping_or_unlocking_a_lost_guard_logs_one_loss() {
    for unlocks in [false, true] {
        let (clock, redsync) = driven();

        let log = log_of(|| async {
            let guard = redsync.mutex("orders").renew(false).held().await;
            clock.advance(secs(8));
            guard.lost().await;
            match unlocks {
                true => _ = guard.unlock().await.unwrap_err(),
                false => drop(guard),
            }
            assert!(redsync.drain(DEADLINE).await);
        });

        let recorded = log.only("lock not released");
        assert_eq!(
            (recorded.level, &*recorded.fields["outcome"]),
            (Level::DEBUG, "lost")
        );
        assert!(log.named("lock released").is_empty());
    }
}

#[test]
fn a_failed_attempt_logs_no_release() {
    let servers = servers(3);
    let redsync = client_for(servers.iter().map(RedisServer::url));
    for server in &servers[..2] {
        server.set("orders", "another-holder", Some(60_000));
    }

    let log = log_of(|| async {
        assert_taken(&redsync.mutex("orders")).await;
        assert!(redsync.drain(DEADLINE).await);
    });

    log.only("lock not acquired");
    assert!(log.named("lock released").is_empty() && log.named("lock not released").is_empty());
}

#[test]
fn converting_adopting_and_releasing_a_lease_are_logged() {
    let (_server, redsync) = one_server();

    let log = log_of(|| async {
        let lease = redsync.mutex("orders").held().await.into_lease();
        let lease = redsync.adopt(&lease).await.unwrap().into_lease();
        redsync.mutex("orders").release(&lease).await.unwrap();
        redsync.adopt(&lease).await.unwrap_err();
    });

    assert_eq!(log.named("lock handed on").len(), 2);
    let adopted = log.only("lock adopted");
    assert_eq!(
        (adopted.level, &*adopted.fields["outcome"]),
        (Level::DEBUG, "adopted")
    );
    assert!(
        (7_000..8_000).contains(&adopted.millis("remaining_ms")),
        "{adopted:?}"
    );
    assert_eq!(log.only("lock released").fields["outcome"], "released");
    assert_eq!(
        log.only("lock not adopted").fields["outcome"],
        "already_expired"
    );
}

#[test]
fn every_time_field_names_its_unit() {
    let (server, redsync) = one_server();

    let log = log_of(|| async {
        let guard = redsync.mutex("orders").expiry(secs(1)).held().await;
        server.pause();
        guard.lost().await;
        server.resume();
    });

    let times = ["waited", "remaining", "held", "wait", "expiry"];
    let recorded = log.0.lock().unwrap();
    assert!(
        recorded
            .iter()
            .any(|recorded| recorded.fields.contains_key("held_ms"))
    );
    for recorded in recorded.iter() {
        let mut fields = recorded.fields.keys();
        assert!(
            fields.all(|field| !times.contains(field)),
            "a time without its unit: {recorded:?}"
        );
    }
}

#[test]
fn an_outage_is_logged_at_its_start_and_its_end_only() {
    let (server, redsync) = one_server();

    let log = log_of(|| async {
        redsync.mutex("orders").held().await.unlock().await.unwrap();
        server.kill();
        let gone = std::time::Instant::now();
        while gone.elapsed() < SHORT {
            redsync.mutex("orders").try_lock().await.unwrap_err();
            tokio::task::yield_now().await;
        }
        server.restart();
        let back = std::time::Instant::now();
        while redsync.mutex("orders").try_lock().await.is_err() {
            assert!(back.elapsed() < DEADLINE, "the server never votes again");
            tokio::task::yield_now().await;
        }
    });

    let gone = log.only("node is unreachable");
    assert_eq!(
        (gone.level, &gone.fields["node"]),
        (Level::WARN, &server.url())
    );
    assert!(gone.fields["error"].contains("refused"), "{gone:?}");
    let back = log.only("node is back");
    assert_eq!(
        (back.level, &back.fields["node"]),
        (Level::INFO, &server.url())
    );
}

#[test]
fn waiting_for_restarted_nodes_is_logged_once_for_each_call() {
    let servers = servers(3);
    let redsync = default_client(servers.iter().map(RedisServer::url));

    let log = log_of(|| async {
        let mutex = redsync
            .mutex("orders")
            .wait(Wait::up_to(SHORT).retry_delay(ms(20)));
        mutex.lock().await.unwrap_err();
        redsync
            .mutex("orders")
            .wait(SHORT)
            .lock()
            .await
            .unwrap_err();
    });

    let waits = log.named("waiting for restarted nodes");
    assert_eq!(waits.len(), 2, "once for each call: {waits:#?}");
    assert!(
        waits[0].level == Level::INFO && waits[0].millis("wait_ms") > 5_000,
        "{waits:?}"
    );
    assert!(
        waits[0].fields["error"].contains("grant no lock for up to"),
        "{waits:?}"
    );
    let withheld = log.named("vote withheld");
    assert!(withheld.iter().all(
        |recorded| recorded.level == Level::DEBUG && recorded.millis_in_some("wait_ms") > 5_000
    ));
    assert!(withheld.len() >= 3);
}

impl Recorded {
    fn millis_in_some(&self, field: &str) -> u64 {
        let value = self.fields[field]
            .trim_start_matches("Some(")
            .trim_end_matches(')');
        value
            .parse()
            .unwrap_or_else(|_| panic!("{field} in {self:?}"))
    }
}

#[test]
fn a_server_that_evicts_keys_causes_a_warning() {
    let server = RedisServer::builder()
        .config("maxmemory", "64mb")
        .config("maxmemory-policy", "allkeys-lru")
        .start();
    let redsync = client_for([server.url()]);

    let log = log_of(|| async {
        redsync.mutex("orders").held().await.unlock().await.unwrap();
    });

    let recorded = log.only("node is unfit to hold locks");
    assert_eq!(
        (recorded.level, &recorded.fields["node"]),
        (Level::WARN, &server.url())
    );
    assert!(
        recorded.fields["warning"].contains("maxmemory-policy allkeys-lru"),
        "{recorded:?}"
    );
}

#[test]
fn an_unfit_server_is_reported_again_only_for_another_reason_or_process() {
    let server = RedisServer::builder()
        .config("maxmemory", "64mb")
        .config("maxmemory-policy", "allkeys-lru")
        .start();
    let redsync = client_for([server.url()]);
    let reconnect = async || {
        server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        support::soon(async {
            while redsync
                .inspect("orders")
                .await
                .ok()
                .is_none_or(|it| it.nodes()[0].answer.is_err())
            {}
        })
        .await;
    };

    let log = log_of(|| async {
        for _ in 0..3 {
            reconnect().await;
        }
        server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lfu"]);
        reconnect().await;
        server.restart();
        reconnect().await;
    });

    let warnings = log.named("node is unfit to hold locks");
    let is_first = warnings
        .iter()
        .map(|it| it.fields["warning"].contains("allkeys-lru"));
    assert_eq!(Vec::from_iter(is_first), [true, false, true]);
}

#[test]
fn a_term_is_logged_at_its_start_and_with_the_reason_for_its_end() {
    let clock = redsync::clock::DrivenClock::new();
    let redsync = client_on(&clock, redsync::node::MemoryNode::with_clock(clock.clone()));
    let election = |name| redsync.election(name);

    let log = log_of(|| async {
        election("a")
            .lead(|_| async { Err::<(), _>("failed") })
            .await
            .unwrap()
            .unwrap_err();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let mut stop = Some(stop);
        let work = |leadership: Arc<redsync::Leadership>| {
            stop.take();
            async move { leadership.stop_requested().await }
        };
        election("b").lead_until(stopped, work).await.unwrap();
        election("c")
            .campaign()
            .await
            .unwrap()
            .resign()
            .await
            .unwrap();
        drop(election("d").campaign().await.unwrap());
        let _lost = election("e").campaign().await.unwrap();
        clock.advance(secs(9));
    });

    let [began, ended] = ["elected as leader", "term ended"].map(|name| log.named(name));
    let terms = |events: &[Recorded]| {
        Vec::from_iter(
            events
                .iter()
                .map(|it| (it.level, it.millis_in_some("term"))),
        )
    };
    assert_eq!(terms(&began), terms(&ended));
    assert_eq!(began[0].level, Level::INFO);
    assert_eq!(
        Vec::from_iter(ended.iter().map(|it| &it.fields["reason"])),
        [
            "the work returned",
            "the work returned after a stop",
            "the leader resigned",
            "the leadership was dropped",
            "the lock was lost"
        ]
    );
}

#[test]
fn a_term_ends_with_its_lock_although_the_program_keeps_the_leadership() {
    let clock = redsync::clock::DrivenClock::new();
    let redsync = client_on(&clock, redsync::node::MemoryNode::with_clock(clock.clone()));
    let reported = Arc::new(tokio::sync::Notify::new());
    let report = Arc::clone(&reported);
    let election = redsync.election("a").on_lost(move |_| report.notify_one());

    let log = log_of(|| async {
        let _kept = election.campaign().await.unwrap();
        clock.advance(secs(9));
        support::soon(reported.notified()).await;
        clock.advance(secs(60));
    });

    let ended = log.named("term ended");
    let lengths = Vec::from_iter(ended.iter().map(|it| &it.fields["held_ms"]));
    assert_eq!(lengths, ["9000"]);
}

#[test]
fn a_wait_for_restarted_nodes_names_the_option_that_makes_it_long() {
    let server = RedisServer::start();
    let redsync = client_for([server.url()]);
    let mutex = || {
        redsync
            .mutex("orders")
            .restart_guard(true)
            .timeout_factor(0.5)
    };
    let refusal = |mutex: redsync::Mutex| current_thread().block_on(mutex.lock_now()).unwrap_err();

    assert_contains(
        &refusal(mutex().hold_at_least(secs(300))),
        &["because of hold_at_least"],
    );
    assert_contains(&refusal(mutex().expiry(secs(300))), &["because of expiry"]);
}

#[test]
fn retaking_a_lease_is_logged() {
    let servers = servers(3);
    let redsync = client_for(servers.iter().map(RedisServer::url));

    let log = log_of(|| async {
        let guard = redsync.mutex("orders").fail_fast(false).held().await;
        servers[1].flushall();
        guard.extend().await.unwrap();
    });

    let recorded = log.only("lease taken again on a node that had lost it");
    assert_eq!(
        (recorded.level, &*recorded.fields["lock"]),
        (Level::INFO, "orders")
    );
    assert_eq!(recorded.fields["node"], servers[1].url());
}

#[test]
fn differing_fence_counters_are_logged_and_counted() {
    let servers = servers(3);
    let redsync = client_for(servers.iter().map(RedisServer::url));
    // The two remaining nodes must agree. The counter of one is ahead of its clock.
    servers[2].stop();
    servers[0].set("{orders}:redsync:fence", "8000000000000000", None);
    let story = || async {
        redsync
            .mutex("orders")
            .fenced()
            .held()
            .await
            .unlock()
            .await
            .unwrap();
    };

    let log = log_of(story);
    let recorded = log.only("fence counters differ");
    assert_eq!(
        (recorded.level, &*recorded.fields["lock"]),
        (Level::DEBUG, "orders")
    );
    assert_eq!(recorded.fields["fence"], "8000000000000001");

    servers[0].set("{orders}:redsync:fence", "8000000000001000", None);
    let metrics = metrics_of(story);
    assert_eq!(metrics["redsync_fence_confirmations_total{}"], 1.0);
}

/// Sends callers with a limit to one lock for four seconds of paused time, one in each `mean_gap`.
/// Then waits.
async fn load(mean_gap: Duration) {
    tokio::time::pause();
    let call = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Wait, WORK);

    let clients = distant_clients(1, 3);
    crowd(&clients, 1, mean_gap, secs(4), call).await;
    tokio::time::sleep(secs(2)).await;
}

#[test]
fn an_overload_is_logged_at_its_start_and_its_end_only() {
    let log = log_of(|| load(ms(15)));

    let began = log.only("lock is overloaded");
    assert_eq!(
        (began.level, began.fields["lock"].as_str()),
        (Level::WARN, "hot")
    );
    let ended = log.only("lock is no longer overloaded");
    assert_eq!(
        (ended.level, ended.fields["lock"].as_str()),
        (Level::INFO, "hot")
    );
    assert!(
        (2_000..4_500).contains(&ended.millis("overloaded_ms")),
        "{ended:?}"
    );
    assert!(
        ended.fields["missed_hand_overs"].parse::<u64>().unwrap() >= 3,
        "{ended:?}"
    );
}

#[test]
fn missed_hand_overs_are_counted_under_overload_only() {
    let missed = |mean_gap| metrics_of(|| load(mean_gap))["redsync_missed_hand_overs_total{}"];

    assert!(missed(ms(15)) >= 3.0);
    assert_eq!(missed(ms(150)), 0.0);
}

/// Runs `story` on one thread and returns its metrics, keyed by name and labels.
fn metrics_of<F: Future<Output = ()>>(story: impl FnOnce() -> F) -> BTreeMap<String, f64> {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    // The recipes test version 0.25.
    metrics_0_24::with_local_recorder(&recorder, || {
        let runtime = current_thread();
        runtime.block_on(story());
    });
    let mut metrics = BTreeMap::new();
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let key = key.key();
        let mut labels: Vec<String> = key
            .labels()
            .map(|label| format!("{}={}", label.key(), label.value()))
            .collect();
        labels.sort();
        let value = match value {
            DebugValue::Counter(count) => count as f64,
            DebugValue::Gauge(value) => value.into_inner(),
            DebugValue::Histogram(values) => {
                assert!(
                    values
                        .iter()
                        .all(|value| (0.0..100.0).contains(&value.into_inner())),
                    "{values:?}: seconds"
                );
                values.len() as f64
            }
        };
        metrics.insert(format!("{}{{{}}}", key.name(), labels.join(",")), value);
    }
    metrics
}

#[test]
fn building_redsync_describes_all_metrics_and_sets_counters_to_0() {
    let server = RedisServer::start();
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();

    // The recipes test version 0.25.
    metrics_0_24::with_local_recorder(&recorder, || default_client([server.url()]));

    let recorded = snapshotter.snapshot().into_vec();
    for (key, unit, description, value) in &recorded {
        assert_eq!(unit, &Some(metrics_0_24::Unit::Count), "{key:?}");
        assert!(
            description.as_ref().is_some_and(|text| text.ends_with('.')),
            "{key:?}"
        );
        assert_eq!(value, &DebugValue::Counter(0), "{key:?}");
    }
    let node = server.url();
    let count = |name: &str| {
        recorded
            .iter()
            .filter(|(key, ..)| key.key().name() == name)
            .count()
    };
    assert_eq!(count("redsync_losses_total"), 1, "{recorded:#?}");
    assert_eq!(count("redsync_acquisitions_total"), 9);
    assert_eq!(count("redsync_renewals_total"), 5);
    assert_eq!(count("redsync_fence_confirmations_total"), 1);
    assert_eq!(count("redsync_withheld_votes_total"), 1);
    assert_eq!(count("redsync_node_errors_total"), 30);
    let labelled = |(key, ..): &(metrics_util::CompositeKey, _, _, _)| {
        key.key().labels().any(|label| label.value() == node)
    };
    assert_eq!(
        recorded
            .iter()
            .filter(|recorded| labelled(recorded))
            .count(),
        31
    );
}

#[test]
fn a_recorder_installed_after_redsync_gets_all_metrics_at_the_first_use() {
    let (_server, redsync) = {
        let server = RedisServer::start();
        let redsync = default_client([server.url()]);
        (server, redsync)
    };

    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    // The recipes test version 0.25.
    metrics_0_24::with_local_recorder(&recorder, || {
        let runtime = current_thread();
        runtime.block_on(async {
            redsync.mutex("orders").held().await.unlock().await.unwrap();
        });
    });

    let recorded = snapshotter.snapshot().into_vec();
    assert!(
        recorded
            .iter()
            .any(|(key, ..)| key.key().name() == "redsync_losses_total")
    );
    for (key, unit, description, _) in &recorded {
        let expected = match key.key().name().ends_with("_seconds") {
            true => metrics_0_24::Unit::Seconds,
            false => metrics_0_24::Unit::Count,
        };
        assert_eq!(unit, &Some(expected), "{key:?}");
        assert!(description.is_some(), "{key:?}");
    }
    let times = [
        "redsync_wait_seconds",
        "redsync_hold_seconds",
        "redsync_node_seconds",
    ];
    assert!(
        times
            .iter()
            .all(|name| recorded.iter().any(|(key, ..)| key.key().name() == *name)),
        "{recorded:#?}"
    );
}

#[test]
fn acquisitions_waits_and_holds_are_counted() {
    let (server, redsync) = one_server();
    server.set("taken", "another-holder", Some(60_000));

    let metrics = metrics_of(|| async {
        for _ in 0..3 {
            redsync.mutex("orders").held().await.unlock().await.unwrap();
        }
        assert_taken(&redsync.mutex("taken")).await;
    });

    assert_eq!(
        metrics["redsync_acquisitions_total{outcome=acquired}"], 3.0,
        "{metrics:#?}"
    );
    assert_eq!(metrics["redsync_acquisitions_total{outcome=taken}"], 1.0);
    assert_eq!(metrics["redsync_wait_seconds{outcome=acquired}"], 3.0);
    assert_eq!(metrics["redsync_hold_seconds{}"], 3.0);
    let node = server.url();
    assert_eq!(
        metrics[&format!("redsync_node_seconds{{node={node},operation=acquire}}")],
        4.0
    );
    assert_eq!(
        metrics[&format!("redsync_node_seconds{{node={node},operation=release}}")],
        3.0
    );
}

#[test]
fn renewals_losses_and_errors_of_nodes_are_counted() {
    let (server, redsync) = one_server();

    let metrics = metrics_of(|| async {
        let guard = redsync.mutex("orders").expiry(secs(1)).held().await;
        let renewed = guard.valid_until();
        while guard.valid_until() == renewed {
            tokio::task::yield_now().await;
        }
        server.pause();
        guard.lost().await;
        server.resume();
    });

    assert!(
        metrics["redsync_renewals_total{outcome=renewed}"] >= 1.0,
        "{metrics:#?}"
    );
    assert!(metrics["redsync_renewals_total{outcome=no_quorum}"] >= 1.0);
    assert_eq!(metrics["redsync_losses_total{}"], 1.0);
    let node = server.url();
    assert!(
        metrics
            [&format!("redsync_node_errors_total{{error=timeout,node={node},operation=extend}}")]
            >= 1.0
    );
}

#[test]
fn withheld_votes_are_counted() {
    let servers = servers(3);
    let redsync = default_client(servers.iter().map(RedisServer::url));

    let metrics = metrics_of(|| async {
        redsync
            .mutex("orders")
            .fail_fast(false)
            .try_lock()
            .await
            .unwrap_err();
    });

    for server in &servers {
        assert_eq!(
            metrics[&format!("redsync_withheld_votes_total{{node={}}}", server.url())],
            1.0,
            "{metrics:#?}"
        );
    }
    assert_eq!(
        metrics["redsync_acquisitions_total{outcome=no_quorum}"],
        1.0
    );
}

#[test]
fn each_loss_is_logged_with_its_reason() {
    let reason_of = |case: &str| {
        let (clock, case) = (redsync::clock::DrivenClock::new(), case.to_owned());
        let node = redsync::node::MemoryNode::with_clock(clock.clone());
        let redsync = client_on(&clock, node.clone());
        let log = log_of(|| async {
            let mutex = redsync
                .mutex("orders")
                .renew(case != "off")
                .max_hold(secs(20));
            let guard = mutex.held().await;
            match &*case {
                "gone" | "unlocked" => mutex.release(&guard.lease()).await.unwrap(),
                "down" => node.set_down(true),
                "shutdown" => _ = redsync.shutdown().await,
                "stalled" => clock.advance(secs(9)),
                _ => {}
            }
            if case == "unlocked" {
                return drop(guard.unlock().await);
            }
            for _ in 0..200 {
                clock.advance(secs(1) / 8);
                for _ in 0..5 {
                    tokio::task::yield_now().await;
                }
            }
        });
        log.only("lock lost").fields["reason"].clone()
    };

    assert_eq!(reason_of("gone"), "a renewal found the key gone");
    assert_eq!(reason_of("unlocked"), "the release found the key gone");
    assert_eq!(reason_of("down"), "too few nodes confirmed the renewals");
    assert_eq!(reason_of("off"), "renewal is off");
    assert_eq!(reason_of("held"), "max_hold is over");
    assert_eq!(reason_of("shutdown"), "redsync was shut down");
    assert_eq!(
        reason_of("stalled"),
        "the process or its runtimes stood still"
    );
}

#[test]
fn a_loss_that_only_the_release_shows_is_counted() {
    let (server, redsync) = one_server();
    let mutex = redsync.mutex("orders").expiry(secs(300));

    let metrics = metrics_of(|| async {
        mutex.run(async { server.flushall() }).await.unwrap();
        mutex
            .clone()
            .hold_at_least(secs(60))
            .run(async { server.flushall() })
            .await
            .unwrap();
        let guard = mutex.held().await;
        server.set("orders", "another", None);
        drop(guard);
        assert!(redsync.drain(secs(10)).await);
    });

    assert_eq!(metrics["redsync_losses_total{}"], 3.0);
}

#[test]
fn a_release_that_is_sent_again_counts_no_loss() {
    let (server, redsync) = one_server();

    let log = log_of(|| async {
        let guard = redsync.mutex("orders").expiry(secs(300)).held().await;
        // The unlock is dropped after its first poll, which sends the request. The drop sends
        // another.
        tokio::select! {
            biased;
            _ = guard.unlock() => {}
            () = async {} => {}
        }
        assert!(redsync.drain(secs(10)).await);
    });

    assert_eq!(
        (log.named("lock lost").len(), server.get("orders")),
        (0, None)
    );
}

#[test]
fn the_loop_of_a_job_reports_each_run_and_when_the_job_is_due() {
    let story = || async {
        tokio::time::pause();
        let calendar = Calendar::new();
        let job = calendar
            .client(&calendar.nodes(1))
            .once_at("dump", "TZ=UTC @hourly");
        let fails_at_two = async |time: Duration| {
            if time.as_secs() == START + 2 * 3_600 {
                Err("disk full")
            } else {
                Ok(())
            }
        };
        job.repeat(calendar.at(2.5 * 3_600.0), fails_at_two)
            .await
            .unwrap();
    };

    let log = log_of(story);
    let metrics = metrics_of(story);

    let hour_of =
        |event: &Recorded| (event.fields["scheduled"].parse::<u64>().unwrap() - START) / 3_600;
    assert_eq!(
        log.named("job started")
            .iter()
            .map(hour_of)
            .collect::<Vec<_>>(),
        [1, 2]
    );
    assert_eq!(hour_of(&log.only("job succeeded")), 1);
    assert_eq!(hour_of(&log.only("job failed")), 2);
    assert_eq!(
        metrics["redsync_job_runs_total{name=dump,outcome=succeeded}"] as u64,
        1
    );
    assert_eq!(
        metrics["redsync_job_runs_total{name=dump,outcome=failed}"] as u64,
        1
    );
    assert_eq!(
        metrics["redsync_job_due_timestamp_seconds{name=dump}"] as u64,
        START + 2 * 3_600
    );
}

#[test]
fn a_loop_whose_calls_fail_does_not_report_its_job_as_healthy() {
    let metrics = metrics_of(|| async {
        tokio::time::pause();
        let calendar = Calendar::new();
        // The nodes refuse all calls of a machine whose clock is a day ahead.
        let client = calendar.ahead_by(86_400_000).client(&calendar.nodes(1));
        let job = client.once_at("dump", "TZ=UTC @hourly");
        job.repeat(calendar.at(600.0), async |_| Ok::<(), &str>(()))
            .await
            .unwrap();
    });

    assert_eq!(
        metrics["redsync_job_due_timestamp_seconds{name=dump}"] as u64,
        START + 86_400
    );
}

#[test]
fn a_note_that_the_user_may_not_read_is_no_error_of_the_node() {
    let server = RedisServer::start();
    let rule = "ACL SETUSER app on >secret +@all &* ~dump ~dump:done:* ~{dump}:* ~{dump:done:*";
    server.command(&rule.split(' ').collect::<Vec<_>>());

    let metrics = metrics_of(|| async {
        let client = client_for([format!("redis://app:secret@{}", server.address())]);
        let error = client.job("dump").await.unwrap_err();
        assert_eq!(error.remedy(), Some(Remedy::Access));
    });

    let mut errors = metrics
        .iter()
        .filter(|(name, _)| name.starts_with("redsync_node_errors_total"));
    assert!(errors.all(|(_, count)| *count == 0.0), "{metrics:?}");
}

#[test]
fn a_note_that_the_user_may_not_write_is_no_error_of_the_node() {
    let metrics = metrics_of(|| async {
        tokio::time::pause();
        let calendar = Calendar::new();
        let nodes = calendar.nodes(1);
        nodes[0].on(&[Kind::Acquire], |request, apply| {
            let is_note = request.name.as_str().contains(":redsync-");
            let refusal = NodeFault::refused("NOPERM", "no such right").with_remedy(Remedy::Access);
            async move { if is_note { Err(refusal) } else { apply.await } }
        });
        let job = calendar
            .client(&nodes)
            .once_at("dump", "TZ=UTC @hourly")
            .at_most_once();
        job.run(async { Ok::<(), &str>(()) })
            .await
            .unwrap()
            .unwrap()
            .unwrap();
    });

    let mut errors = metrics
        .iter()
        .filter(|(name, _)| name.starts_with("redsync_node_errors_total"));
    assert!(errors.all(|(_, count)| *count == 0.0), "{metrics:?}");
}
