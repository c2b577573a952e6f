use core::iter;

use super::*;

const ONE: Setup = Setup {
    nodes: 1,
    may_fail_over: false,
    is_go: false,
    is_unattended: false,
};
const THREE: Setup = Setup { nodes: 3, ..ONE };
const GO: Setup = Setup {
    is_go: true,
    ..THREE
};

#[test]
fn each_setting_setup_and_event_has_its_pause() {
    // The seconds after a start, a first start on this machine, a promotion and none of these. The expiry
    // is 8 s. The second row has a `max_expiry` of 30 s.
    let none = [[0, 0, 0, 0], [0, 0, 0, 0]];
    let default = [[8, 0, 20, 0], [30, 0, 42, 0]];
    let guard = [[8, 8, 20, 0], [30, 30, 42, 0]];
    let table = [
        (None, [default, guard, default]),
        (Some(true), [guard, guard, guard]),
        (Some(false), [none, none, none]),
    ];

    let events = [run(0, None), first(), run(900, Some(0)), run(900, None)];
    for (setting, expected) in table {
        let quarantines = [ONE, THREE, GO].map(|setup| {
            let mode = QuarantineMode::of(setting, iter::empty(), setup).unwrap();
            [None, Some(30)].map(|max_expiry| events.map(|run| left(mode, 8, max_expiry, run)))
        });
        assert_eq!(quarantines, expected, "{setting:?}");
    }
}

#[test]
fn only_the_guard_and_an_unattended_lease_wait_for_more_than_a_minute() {
    let kept = ServerRun {
        has_kept_data: true,
        ..run(3, None)
    };
    let events = [run(3, None), kept, first(), run(100, Some(0))];
    let quarantines = [
        QuarantineMode::Default,
        QuarantineMode::Unattended,
        QuarantineMode::Guard,
    ]
    .map(|mode| events.map(|run| left(mode, 600, None, run)));

    assert_eq!(
        quarantines,
        [[57, 57, 0, 72], [597, 57, 0, 72], [597, 597, 600, 500]]
    );
}

#[test]
fn the_later_end_counts_and_a_hidden_age_does_not() {
    let events = [run(900, Some(15)), run(1, Some(15)), ServerRun::default()];
    assert_eq!(
        events.map(|run| left(QuarantineMode::Default, 8, None, run)),
        [5, 7, 0]
    );
}

#[test]
fn urls_count_unless_there_is_a_setting_and_must_agree() {
    let (on, off) = (Some(true), Some(false));
    for (setting, urls, mode) in [
        (None, [off, off], Some(QuarantineMode::Off)),
        (None, [None, on], Some(QuarantineMode::Guard)),
        (None, [None, None], Some(QuarantineMode::Default)),
        (None, [on, off], None),
        (None, [None, off], None),
        (on, [off, off], Some(QuarantineMode::Guard)),
        (off, [on, off], Some(QuarantineMode::Off)),
    ] {
        assert_eq!(QuarantineMode::of(setting, urls.into_iter(), GO).ok(), mode);
    }
}

#[test]
fn a_long_wait_comes_with_the_option_that_causes_it() {
    use QuarantineMode::{Default, Guard, Off, Unattended};
    use QuarantineOption as By;

    let expiry_of = |seconds| Expiry::new(Duration::from_secs(seconds)).unwrap();
    let drift = |expiry| Drift::of(expiry, DriftFactor::new(0.0).unwrap()).unwrap();
    // The times are the expiry, the lease, the minimum hold and max_expiry.
    for (mode, times, has_kept_data, expected) in [
        (Guard, [10, 10, 1, 1], false, None),
        (Off, [600, 600, 1, 1], false, None),
        (Guard, [600, 600, 1, 1], true, Some((By::Expiry, 600))),
        (Guard, [8, 600, 1, 1], false, Some((By::LockDelay, 600))),
        (Guard, [8, 8, 600, 10], false, Some((By::HoldAtLeast, 600))),
        (Default, [8, 8, 600, 1], false, None),
        (Default, [8, 8, 1, 600], false, Some((By::MaxExpiry, 60))),
        (Unattended, [600, 600, 1, 1], false, Some((By::Expiry, 600))),
        (Unattended, [600, 600, 1, 1], true, Some((By::Expiry, 60))),
    ] {
        let [expiry, lease, hold, most] = times.map(expiry_of);
        let hold = Some(hold);
        let rule = QuarantineRule::new(
            mode,
            LockTimes {
                expiry,
                lease,
                hold,
            },
            Some(most),
            drift,
        );
        let wait = rule.long_wait(ServerRun {
            has_kept_data,
            ..run(0, None)
        });
        assert_eq!(
            wait.map(|(by, time)| (by, time.as_secs())),
            expected,
            "{mode:?} {times:?}"
        );
    }
}

/// Returns the whole seconds for which a lock with this `expiry` still waits.
fn left(mode: QuarantineMode, expiry: u64, max_expiry: Option<u64>, run: ServerRun) -> u64 {
    let expiry_of = |seconds| Expiry::new(Duration::from_secs(seconds)).unwrap();
    let drift = |expiry| Drift::of(expiry, DriftFactor::new(0.0).unwrap()).unwrap();
    let lease = expiry_of(expiry).into();
    let rule = QuarantineRule::new(mode, lease, max_expiry.map(expiry_of), drift);
    let quarantine = rule.quarantine(Some(run), run.age.map_or(Uptime::Unknown, Uptime::AtLeast));
    let withheld = quarantine.vote(Duration::ZERO).err();
    withheld.map_or(0, |it| it.wait.unwrap().as_secs())
}

fn run(age: u64, since_promotion: Option<u64>) -> ServerRun {
    ServerRun {
        age: Some(Duration::from_secs(age)),
        since_promotion: since_promotion.map(Duration::from_secs),
        ..ServerRun::default()
    }
}

fn first() -> ServerRun {
    ServerRun {
        is_first: true,
        ..run(0, None)
    }
}
