use redsync::ErrorKind;
use redsync_simulation::in_parallel;
use redsync_simulation::rules::Ending;

use crate::Report;
use crate::history::{History, Outcome, WaitMode};
use crate::promises::PROMISES;
use crate::report::simulate;
use crate::scenario::{Kind, Scenario};

#[test]
fn a_sample_of_seeds_keeps_the_promises() {
    assert_pass(0..30);
}

/// These seeds find faults that few others find: in the retry of a minimum hold, in a counter that a
/// waiter creates, in a holder's queue entry, in a stopped waiter,
/// in a renewal beside `extend_by`, in a job's slow query, and in a late reply after cancelled work.
#[test]
fn rare_seeds_keep_the_promises() {
    assert_pass([
        32, 146, 165, 354, 368, 4_700, 11_467, 773_244, 2_600_947, 3_000_349,
    ]);
}

#[test]
fn a_seed_replays_exactly() {
    let is_demanding = |scenario: &Scenario| {
        matches!(scenario.kind, Kind::Semaphore { slots: 6, .. })
            && scenario.nodes > 1
            && !scenario.faults.is_empty()
            && scenario.cancels_calls
    };
    let seed = first_seed(is_demanding);
    let trace = || Report::with_trace(seed).to_string();

    let first = trace();

    assert!(first.lines().count() > 500);
    assert!(first == trace(), "two plays of seed {seed} differ");
}

#[test]
fn each_promise_notices_when_it_is_broken() {
    type Forgery = fn(&mut History);
    let forgeries: [Forgery; 19] = [
        |history| history.holds[1].time.start = history.holds[0].time.start,
        |history| history.holds[0].samples[0].lease_ends.fill(0),
        |history| {
            let hold = &mut history.holds[0];
            hold.samples.insert(0, hold.samples[0].clone());
            hold.samples[0].valid_until += 1;
        },
        |history| history.holds[0].ending = Some(Ending::Lost),
        |history| {
            let sample = &mut history.holds[0].samples[0];
            sample.at += history.scenario.duration();
            sample.valid_until += history.scenario.duration();
            sample.lease_ends[0] = 0;
        },
        |history| history.calls[0].outcome = Outcome::Failed(ErrorKind::NoQuorum),
        |history| history.calls[0].reported_losses = 1,
        |history| history.scenario.terms.cap = Some(history.scenario.terms.expiry / 2),
        |history| history.scenario.terms.at_least = history.scenario.duration(),
        |history| history.holds[1].fence = history.holds[0].fence,
        |history| history.counter_lead = 1_001,
        |history| history.calls[0].outcome = Outcome::Skipped,
        |history| history.calls[0].outcome = Outcome::Pending,
        |history| history.calls[0].outcome = Outcome::Failed(ErrorKind::NoQuorum),
        |history| history.calls[0].time.end = history.scenario.duration() * 10,
        |history| history.calls[0].time.end = history.scenario.duration(),
        |history| history.leftovers.push("a task".to_owned()),
        |history| {
            history.log.losses.push(("door".to_owned(), 0..1));
            history.log.counted_losses = 1;
        },
        |history| history.log.restart_waits = vec![(Some(0), 0), (Some(0), 1)],
    ];
    let is_plain = |scenario: &Scenario| {
        let terms = scenario.terms;
        let has_options =
            terms.cap.is_some() || terms.at_least + terms.lock_delay > 0 || scenario.barging;
        let has_faults =
            !scenario.faults.is_empty() || scenario.polls_calls_late || scenario.cancels_calls;
        scenario.kind == Kind::Mutex
            && scenario.is_fenced
            && !(has_options || has_faults || scenario.has_limits || scenario.has_far_counters())
    };
    let history = simulate(first_seed(is_plain), None);
    assert!(Report::of(&history).passes());
    assert_eq!(history.calls[0].wait, WaitMode::Forever);

    for ((promise, check), forge) in PROMISES.into_iter().zip(forgeries) {
        let mut forged = history.clone();
        forge(&mut forged);

        assert!(check(&forged).is_err(), "{promise}");
    }
}

fn first_seed(is_wanted: impl Fn(&Scenario) -> bool) -> u64 {
    (0..).find(|seed| is_wanted(&Scenario::new(*seed))).unwrap()
}

fn assert_pass(seeds: impl IntoIterator<Item = u64>) {
    let seeds = Vec::from_iter(seeds);
    let broken = in_parallel(&seeds, |seed| Report::new(*seed).to_string()).concat();
    assert!(
        broken.is_empty(),
        "{broken}replay a seed with: cargo run -p redsync-faults -- SEED --trace"
    );
}
