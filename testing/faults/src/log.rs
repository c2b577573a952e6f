//! Records what the library tells an operator, and checks it against what has happened.

use std::cell::RefCell;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Recorder, SharedString, Unit};
use redsync_simulation::{Millis, SimulatedClock, ensure};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::history::{Call, History, Hold};
use crate::scenario::{Effect, Kind};

/// The events and the metric of one simulation.
#[derive(Clone, Default)]
pub(crate) struct Log {
    /// For each `lock lost`: the lock, and the time for which the event says it was held.
    pub(crate) losses: Vec<(String, Range<Millis>)>,
    /// The value of `redsync_losses_total`.
    pub(crate) counted_losses: u64,
    /// For each `waiting for restarted nodes`: the call, unless a task of its own has logged it, and
    /// the time.
    pub(crate) restart_waits: Vec<(Option<usize>, Millis)>,
}

impl Log {
    /// Adds the log of the simulation `run` to its history. It must run on this thread.
    pub(crate) fn record(run: impl FnOnce() -> History) -> History {
        // With a subscriber for each thread, `tracing` may switch an event off for all of them.
        static SUBSCRIBED: Once = Once::new();
        SUBSCRIBED.call_once(|| {
            tracing::subscriber::set_global_default(Listener).expect("there is no other");
        });

        let counter = LossCounter::default();
        let mut history = metrics::with_local_recorder(&counter, run);
        let (_, log) = CURRENT.take().expect("the simulation has begun");
        history.log = Self {
            counted_losses: counter.0.load(Ordering::Relaxed),
            ..log
        };
        history
    }

    pub(crate) fn begin(clock: SimulatedClock) {
        CURRENT.set(Some((clock, Self::default())));
    }
}

/// `lock lost` and its metric appear once for each lost guard, and for no lock that a call has only
/// used on its way.
pub(crate) fn the_log_shows_the_losses_of_callers(history: &History) -> Result<(), String> {
    let log = &history.log;
    ensure!(
        log.counted_losses == log.losses.len() as u64,
        "the metric counts {} losses, and the log {}",
        log.counted_losses,
        log.losses.len()
    );

    // An event does not name its caller. So each hold takes the first event that fits it.
    let take_event = |events: &mut Vec<(String, Range<Millis>)>, hold: &Hold| {
        let index = events.iter().position(|(lock, held)| {
            // After a fault, a guard may also be lost while it is being released.
            let mut faults = history.scenario.faults.iter();
            hold.name.as_str() == lock
                && (held.start..=held.end).contains(&hold.time.start)
                && (hold.is_lost() || faults.any(|fault| fault.during.start <= held.end))
        });
        index.map(|index| events.remove(index))
    };

    let mut events = log.losses.clone();
    for hold in history.holds.iter().filter(|hold| hold.is_lost()) {
        let event = take_event(&mut events, hold);
        ensure!(
            event.is_some(),
            "call {} lost {} in silence",
            hold.call,
            hold.name
        );
    }

    let mut events = log.losses.clone();
    for hold in &history.holds {
        take_event(&mut events, hold);
    }
    ensure!(
        events.is_empty(),
        "no caller had these lost locks: {events:?}"
    );
    Ok(())
}

/// No call says twice that it waits for restarted nodes. If a restart keeps a free lock from its
/// waiters, one of them says so.
pub(crate) fn the_log_explains_waits_for_restarts(history: &History) -> Result<(), String> {
    let (scenario, waits) = (&history.scenario, &history.log.restart_waits);
    for (index, (call, _)) in waits.iter().enumerate() {
        ensure!(
            call.is_none() || waits[..index].iter().all(|(other, _)| other != call),
            "call {call:?} says twice that it waits for restarted nodes"
        );
    }

    let restarts = scenario.faults.iter().filter(|fault| {
        fault.effect == Effect::Restart
            && fault.nodes.len() == scenario.nodes
            && scenario.has_restart_guard
    });
    for restart in restarts {
        let pause = restart.during.end..restart.during.end + scenario.terms.expiry;
        let is_disturbed = scenario
            .faults
            .iter()
            .any(|fault| !std::ptr::eq(fault, restart) && fault.overlaps(&(0..pause.end)));
        let is_held = |hold: &Hold| hold.time.start < pause.end && pause.start < hold.time.end;
        if is_disturbed || history.holds.iter().any(is_held) {
            continue;
        }

        let covers = |call: &&Call| {
            call.time.start <= pause.start + scenario.terms.expiry / 4 && pause.end <= call.time.end
        };
        let mut present = history
            .calls
            .iter()
            .filter(|call| call.time.start < pause.end && pause.start < call.time.end);
        let is_awaited = history
            .calls
            .iter()
            .filter(covers)
            .any(|call| call.wait.queues());
        // A job waits for its run records first, and does not ask for the lock meanwhile.
        ensure!(
            !is_awaited
                || present.any(Call::was_polled_late)
                || scenario.kind == Kind::Once
                || waits.iter().any(|(_, at)| *at <= pause.end),
            "calls wait in silence after the restart at {}",
            pause.start
        );
    }
    Ok(())
}

tokio::task_local! {
    /// The index of the call that is being polled.
    pub(crate) static CALL: usize;
}

thread_local! {
    /// The clock and the log of the simulation on this thread.
    static CURRENT: RefCell<Option<(SimulatedClock, Log)>> = const { RefCell::new(None) };
}

struct Listener;

impl Subscriber for Listener {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        matches!(*metadata.level(), Level::ERROR | Level::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        let [mut message, mut lock, mut held] = <[String; 3]>::default();
        event.record(
            &mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
                "message" => message = format!("{value:?}"),
                "lock" => lock = format!("{value:?}"),
                "held_ms" => held = format!("{value:?}"),
                _ => {}
            },
        );

        CURRENT.with_borrow_mut(|current| {
            let Some((clock, log)) = current else { return };
            let now = clock.millis();
            match &*message {
                "lock lost" => {
                    let held: Millis = held.parse().expect("it is a number");
                    log.losses.push((lock, now.saturating_sub(held + 1)..now));
                }
                "waiting for restarted nodes" => {
                    log.restart_waits
                        .push((CALL.try_with(|call| *call).ok(), now));
                }
                _ => {}
            }
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct LossCounter(Arc<AtomicU64>);

impl Recorder for LossCounter {
    fn register_counter(&self, key: &Key, _: &metrics::Metadata<'_>) -> Counter {
        match key.name() {
            "redsync_losses_total" => Counter::from(Arc::clone(&self.0)),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &metrics::Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &metrics::Metadata<'_>) -> Histogram {
        Histogram::noop()
    }

    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
}
