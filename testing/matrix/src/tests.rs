use std::sync::atomic::Ordering;

use redsync::ErrorKind;
use redsync_simulation::in_parallel;

use crate::promises::PROMISES;
use crate::runner::Outcome;
use crate::{Case, Report};

#[test]
fn a_sample_of_all_cells_keeps_the_promises() {
    assert_pass(&Case::sample(75, 1));
}

/// A sample of all cases would miss these, because they need several things at once.
#[test]
fn rare_combinations_keep_the_promises() {
    let rare = [
        "LockAll/Forever/NoRenew/1/OneByOne",
        "LockAll/Limit/MaxHold/3/OneByOne",
        "Many/Forever/MaxHold/1/OneByOne",
        "LockAll/Tries/Plain/1/Overrun",
        "Forever/AtLeastLong/1/OutageAtRelease",
        "Forever/AtLeast/3/CancelledAtTurn",
        "Limit/AtLeast/1/Release",
        "Limit/AtLeast/3/Release",
        "PollForever/Plain/1/Shutdown",
        "Election/OneTry/Plain",
        "LockAll/Forever/Plain/1/Joined",
    ];
    let mut cases = Case::sample(1, 1);
    cases.retain(|case| rare.iter().any(|words| case.has(words)));
    assert_pass(&cases);
}

#[test]
fn each_promise_notices_when_it_is_broken() {
    type Forgery = fn(&mut Outcome);
    // The callers are the holder, the first waiter and the second.
    let forgeries: [(&str, Forgery); 9] = [
        ("Release", |outcome| {
            outcome.traces[1].work_period = Some(500..600);
        }),
        ("Release", |outcome| {
            outcome.traces[1].on_lost_calls.store(1, Ordering::Relaxed);
        }),
        ("Release", |outcome| {
            outcome.traces[1].result = Err(ErrorKind::Lost);
        }),
        ("Release", |outcome| {
            outcome.traces[2].work_period = Some(9_000..9_100);
        }),
        ("Release", |outcome| {
            outcome.traces[1].work_period = Some(9_000..9_100);
        }),
        ("Release", |outcome| {
            outcome.traces[2].work_period = Some(30_000..30_100);
        }),
        ("Shutdown", |outcome| outcome.traces[1].returned_at += 1_000),
        ("Shutdown", |outcome| {
            outcome.traces[1].result = Err(ErrorKind::NoQuorum);
        }),
        ("Release", |outcome| outcome.at_end.waiting = 1),
    ];

    for ((promise, _), (event, forge)) in PROMISES.into_iter().zip(forgeries) {
        let name = format!("Mutex/Limit/Plain/1/{event}");
        let case = Case::sample(1, 1).into_iter().find(|case| case.has(&name));
        let mut outcome = Report::run(case.unwrap(), 1);
        forge(&mut outcome);

        let faults = Report::of(outcome).faults;

        assert!(
            faults.iter().any(|(broken, _)| *broken == promise),
            "{promise}"
        );
    }
}

fn assert_pass(cases: &[Case]) {
    assert!(!cases.is_empty());
    let faults = in_parallel(cases, |case| Report::new(*case, 1).to_string()).concat();
    assert!(
        faults.is_empty(),
        "{faults}replay a case with: cargo run -p redsync-matrix -- CASE --trace"
    );
}
