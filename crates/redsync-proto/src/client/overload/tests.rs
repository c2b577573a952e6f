use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(time: u64) -> Instant {
    Instant::default() + millis(time)
}

/// A caller that arrives at `time`, on a wall clock that is in step with the monotonic one.
fn caller(time: u64, limit: Option<u64>) -> Caller {
    Caller {
        ticket: Ticket::from_micros(time * 1_000),
        arrived: at(time),
        deadline: limit.map(|limit| at(time + limit)),
        needs_another_lock: false,
        has_returned: false,
    }
}

/// Returns the departure of such a caller, as of its arrival.
fn departure(monitor: &LoadMonitor, time: u64, limit: Option<u64>) -> Option<Departure> {
    monitor.departure(&caller(time, limit), ROUND_TRIP, at(time))
}

/// A monitor that has seen an overload at 10 s, with callers that timed out after 300 ms.
fn overloaded() -> LoadMonitor {
    let mut monitor = LoadMonitor::default();
    for _ in 0..3 {
        monitor.record_timeout(millis(300), at(10_000));
        monitor.record_missed_hand_over(at(10_000));
    }
    monitor
}

#[test]
fn callers_that_give_up_are_no_overload_by_themselves() {
    let mut monitor = LoadMonitor::default();
    for time in 10_000..11_000 {
        monitor.record_timeout(millis(300), at(time));
    }
    monitor.record_missed_hand_over(at(11_000));
    monitor.record_missed_hand_over(at(11_000));

    assert_eq!(departure(&monitor, 11_000, Some(300)), None);
}

#[test]
fn missed_hand_overs_that_are_over_a_second_apart_are_no_overload() {
    let mut monitor = LoadMonitor::default();
    for time in (10_000..20_000).step_by(100) {
        monitor.record_timeout(millis(100), at(time));
        if time % 1_100 == 0 {
            monitor.record_missed_hand_over(at(time));
        }

        assert!(!monitor.is_overloaded(at(time)));
    }
}

#[test]
fn an_overload_ends_once_after_a_quiet_second() {
    let mut monitor = overloaded();
    monitor.record_timeout(millis(300), at(10_500));

    assert_eq!(monitor.expire(at(11_499)), None);
    assert!(monitor.is_overloaded(at(11_499)));
    assert!(!monitor.is_overloaded(at(11_500)));
    assert_eq!(
        monitor.expire(at(11_500)),
        Some(Overload {
            duration: millis(500),
            missed_hand_overs: 3
        })
    );
    assert_eq!(monitor.expire(at(11_600)), None);
}

#[test]
fn waiters_leave_on_ticks_in_the_second_half_of_their_limit() {
    let monitor = overloaded();
    for time in 10_000..10_500 {
        let departure = departure(&monitor, time, Some(300)).unwrap();

        assert_eq!(departure.at.as_nanos() % 131_072_000, 0);
        assert!((at(time + 150)..=at(time + 300)).contains(&departure.at));
        assert_eq!(departure.returns_at, None);
    }
}

#[test]
fn no_limit_is_too_short_or_too_long_for_the_rule() {
    let mut monitor = overloaded();
    monitor.record_cancelled_work(millis(200), millis(100), at(10_000));

    for limit in [
        Duration::ZERO,
        Duration::from_nanos(1),
        Duration::from_micros(3),
        Duration::MAX,
    ] {
        let deadline = at(10_000) + limit;
        let caller = Caller {
            deadline: Some(deadline),
            needs_another_lock: true,
            ..caller(10_000, None)
        };
        let departure = monitor.departure(&caller, ROUND_TRIP, at(10_000)).unwrap();

        assert!((caller.arrived..=deadline).contains(&departure.at));
    }
}

#[test]
fn a_caller_without_a_limit_stays_in_a_client_that_cancels_nothing() {
    assert_eq!(departure(&overloaded(), 10_000, None), None);
}

#[test]
fn a_cancellation_in_the_middle_of_the_queue_makes_nobody_step_out() {
    let mut monitor = overloaded();
    monitor.record_cancellation(millis(20), at(10_000));

    assert_eq!(departure(&monitor, 10_000, None), None);
}

#[test]
fn a_caller_steps_out_once_around_the_time_at_which_others_were_cancelled() {
    let mut monitor = overloaded();
    monitor.record_cancellation(millis(300), at(10_000));

    for limit in [None, Some(5_000)] {
        let mut caller = caller(10_000, limit);
        let first = monitor.departure(&caller, ROUND_TRIP, at(10_000)).unwrap();
        assert!((at(10_150)..at(10_300)).contains(&first.at));
        assert_eq!(first.returns_at, Some(at(10_310)));

        caller.has_returned = true;
        let second = monitor.departure(&caller, ROUND_TRIP, at(10_000));
        assert_eq!(second.is_some(), limit.is_some());
        assert!(second.is_none_or(|second| second.at > at(14_900) && second.returns_at.is_none()));
    }
}

#[test]
fn work_that_hangs_or_takes_seconds_is_no_missed_hand_over() {
    let mut monitor = LoadMonitor::default();
    for _ in 0..10 {
        assert!(!monitor.record_cancelled_work(millis(10), millis(290), at(10_000)));
        assert!(!monitor.record_cancelled_work(millis(40_000), millis(20_000), at(10_000)));
    }

    assert!(!monitor.is_overloaded(at(10_000)));
}

#[test]
fn the_time_for_work_reaches_a_quarter_of_the_patience_at_once_and_then_doubles() {
    let mut monitor = LoadMonitor::default();
    let estimates = [(); 3].map(|()| {
        monitor.record_cancelled_work(millis(600), millis(400), at(10_000));
        monitor.service_time.as_millis()
    });

    assert_eq!(estimates, [262, 524, 524]);
}

#[test]
fn after_a_short_wait_nobody_leaves_early_until_a_hand_over_is_missed() {
    let mut monitor = overloaded();
    let leaves = |monitor: &LoadMonitor| departure(monitor, 10_000, Some(300)).is_some();

    monitor.record_grant(millis(100), at(10_000));
    assert!(leaves(&monitor));
    monitor.record_grant(millis(20), at(10_000));
    assert!(!leaves(&monitor) && monitor.is_overloaded(at(10_000)));
    monitor.record_missed_hand_over(at(10_000));
    assert!(leaves(&monitor));
}

#[test]
fn the_waiters_of_an_unserved_client_stay_longer_unless_that_has_cut_off_their_work() {
    let now = at(10_000);
    let mut monitor = overloaded();
    let mut departures = || {
        monitor.record_grant(millis(880), at(9_000));
        monitor.record_cancelled_work(millis(880), millis(120), now);
        [0, GIVE_UPS_UNTIL_STARVED].map(|give_ups| {
            (0..give_ups).for_each(|_| monitor.record_cancellation(millis(1_000), now));
            monitor
                .departure(&caller(10_000, None), millis(1), now)
                .unwrap()
                .at
        })
    };

    let [usual, unserved] = departures();
    assert!(unserved > usual + millis(40));
    assert_eq!(departures(), [usual, usual]);
}
