use std::sync::atomic::Ordering;

use redsync::ErrorKind;

use crate::promises::PROMISES;
use crate::stage::Play;
use crate::{Cell, Report, exceptions};

#[test]
fn a_sample_of_all_cells_keeps_the_promises() {
    assert_pass(Cell::sample(75, 1));
}

/// A sample of all cells would miss these, because they need several things at once.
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
    let mut cells = Cell::sample(1, 1);
    cells.retain(|cell| rare.iter().any(|words| cell.has(words)));
    assert_pass(cells);
}

#[test]
fn each_promise_notices_when_it_is_broken() {
    type Forgery = fn(&mut Play);
    // The callers are the holder, the first waiter and the second.
    let forgeries: [(&str, Forgery); 9] = [
        ("Release", |play| play.traces[1].worked = Some(500..600)),
        ("Release", |play| {
            play.traces[1].on_lost_calls.store(1, Ordering::Relaxed);
        }),
        ("Release", |play| {
            play.traces[1].outcome = Err(ErrorKind::Lost);
        }),
        ("Release", |play| play.traces[2].worked = Some(9_000..9_100)),
        ("Release", |play| play.traces[1].worked = Some(9_000..9_100)),
        ("Release", |play| {
            play.traces[2].worked = Some(30_000..30_100);
        }),
        ("Shutdown", |play| play.traces[1].returned += 1_000),
        ("Shutdown", |play| {
            play.traces[1].outcome = Err(ErrorKind::NoQuorum);
        }),
        ("Release", |play| play.at_end.waiting = 1),
    ];

    for ((promise, _), (event, forge)) in PROMISES.into_iter().zip(forgeries) {
        let name = format!("Mutex/Limit/Plain/1/{event}");
        let cell = Cell::sample(1, 1).into_iter().find(|cell| cell.has(&name));
        let mut play = Report::play(cell.unwrap(), 1);
        forge(&mut play);

        let faults = Report::of(play).faults;

        assert!(
            faults.iter().any(|(broken, _)| *broken == promise),
            "{promise}"
        );
    }
}

#[test]
fn each_exception_is_stated_on_its_page() {
    for exception in exceptions::ALL {
        exception.source.assert_is_on_its_page();
    }
}

fn assert_pass(cells: Vec<Cell>) {
    assert!(!cells.is_empty());
    let faults: String = cells
        .into_iter()
        .map(|cell| Report::new(cell, 1).to_string())
        .collect();
    assert!(
        faults.is_empty(),
        "{faults}replay a cell with: cargo run -p redsync-matrix -- CELL --trace"
    );
}
