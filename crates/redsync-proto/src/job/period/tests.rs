//! Tests the rule for jobs, over two months of calls.

use super::*;
use crate::LocalRun;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const DAYS: u64 = 60;

fn daily() -> Period {
    Period::new(Duration::from_secs(DAY)).unwrap()
}

/// Calls a daily job at these times, in seconds, and returns when it ran.
fn runs(mut calls: Vec<u64>) -> Vec<u64> {
    calls.sort_unstable();
    let (mut runs, mut last_call): (Vec<u64>, Option<u64>) = (Vec::new(), None);
    for now in calls {
        let since = |then: u64| Duration::from_secs(now - then);
        let is_called = last_call.is_some_and(|call| since(call) < daily().silence());
        match runs
            .last()
            .map(|last| since(*last))
            .filter(|ago| !daily().wait(*ago, is_called).is_zero())
        {
            None => runs.push(now),
            Some(ago) if ago >= daily().third() => last_call = Some(now),
            Some(_) => {}
        }
    }
    runs
}

/// The calls of two machines, three minutes apart, at `start` on each day. From the middle on, they
/// come `shift` seconds later.
fn planned(start: u64, shift: i64) -> Vec<u64> {
    let on = |day: u64| {
        (DAY + day * DAY + start).saturating_add_signed(if day < DAYS / 2 { 0 } else { shift })
    };
    (0..DAYS)
        .flat_map(|day| [on(day), on(day) + 3 * MINUTE])
        .collect()
}

/// Random numbers below `most`.
fn random(seed: u64, most: u64) -> impl FnMut() -> u64 {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % most
    }
}

#[test]
fn a_daily_job_runs_every_day_when_clocks_change() {
    for start in (0..DAY).step_by(15 * 60) {
        for shift in [-3_600, 3_600] {
            let runs = runs(planned(start, shift));
            assert_eq!(runs.len() as u64, DAYS, "at {start} s, {shift} s");
        }
    }
}

#[test]
fn a_daily_job_runs_every_day_after_random_delays() {
    for seed in 1..200 {
        let mut delay = random(seed, DAY / 3);
        let calls = (0..DAYS)
            .flat_map(|day| [(); 5].map(|()| day * DAY + 3 * HOUR + delay()))
            .collect();
        assert_eq!(runs(calls).len() as u64, DAYS, "seed {seed}");
    }
}

#[test]
fn callers_that_ask_all_the_time_do_not_run_a_job_early() {
    for every in [1, 60, 180, 240, 360] {
        let calls = (0..DAYS * 24 * 60)
            .step_by(every)
            .map(|minute| minute * MINUTE)
            .collect();
        assert_eq!(runs(calls).len() as u64, DAYS, "each {every} minutes");
    }
}

#[test]
fn callers_that_ask_all_the_time_cost_no_day_if_they_start_seconds_late() {
    let mut late = random(7, 5);
    for every in [1, 15, 60, 180, 360] {
        let calls = (0..DAYS * 24 * 60)
            .step_by(every)
            .map(|minute| minute * MINUTE + late())
            .collect();
        assert_eq!(runs(calls).len() as u64, DAYS, "each {every} minutes");
    }
}

#[test]
fn a_start_by_hand_costs_no_day() {
    for hours in 1..24 {
        let by_hand = (5..DAYS)
            .step_by(10)
            .map(|day| DAY + day * DAY + 3 * HOUR + hours * HOUR);
        let runs = runs(planned(3 * HOUR, 0).into_iter().chain(by_hand).collect());
        assert_eq!(runs.len() as u64, DAYS, "{hours} hours later");
        let longest = runs.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
        // In the last third of a day, a manual start replaces the next planned one.
        assert!(
            longest <= DAY + if hours <= 16 { 0 } else { 8 * HOUR },
            "{hours} hours later: {longest} s"
        );
    }
}

#[test]
fn one_stray_call_costs_no_run_when_clocks_go_forward() {
    for stray in (0..23 * HOUR).step_by(60) {
        assert_eq!(
            runs(alloc::vec![0, stray, 23 * HOUR]).len(),
            2,
            "{stray} s later"
        );
    }
}

fn unknown(seconds: u64) -> JobVote {
    let wait = Duration::from_secs(seconds);
    JobVote::Unknown { wait }
}

fn known(ago: Option<u64>, uptime: u64) -> KnownRun {
    let uptime = Uptime::AtLeast(Duration::from_secs(uptime));
    KnownRun {
        ago: ago.map(Duration::from_secs),
        is_called: false,
        uptime,
        present: Duration::from_secs(20 * HOUR),
    }
}

#[test]
fn a_caller_that_waited_gets_no_turn_for_a_job_that_was_not_due_when_it_came() {
    let vote = |waited: u64| {
        daily().vote(
            known(Some(25 * HOUR), 9 * DAY),
            Duration::from_secs(waited),
            false,
        )
    };
    assert_eq!(vote(0), JobVote::Due);
    assert_eq!(vote(8 * HOUR), JobVote::Due);
    assert_eq!(vote(9 * HOUR), JobVote::Ran);
}

#[test]
fn a_node_without_a_run_record_knows_only_what_it_can_remember() {
    let vote = |known, at_most_once| daily().vote(known, Duration::ZERO, at_most_once);
    assert_eq!(vote(known(None, 15 * HOUR + 30), false), unknown(HOUR));
    assert_eq!(vote(known(None, 16 * HOUR + 30), false), JobVote::Due);
    // A run record from before the restart shows that the node has kept its data.
    assert_eq!(vote(known(Some(25 * HOUR), HOUR), false), JobVote::Due);
    assert_eq!(
        vote(known(Some(25 * HOUR), HOUR), true),
        unknown(15 * HOUR + 30)
    );
    assert_eq!(vote(known(Some(HOUR), 2 * HOUR), true), JobVote::Ran);
    assert_eq!(
        vote(known(Some(2 * HOUR), HOUR), true),
        JobVote::Ran,
        "a young mark has survived the restart"
    );
}

#[test]
fn a_node_that_lost_its_data_before_the_present_period_began_presumes_that_a_job_is_due() {
    let vote = |uptime: u64, at_most_once| {
        let known = KnownRun {
            present: Duration::from_secs(5 * HOUR),
            ..known(None, uptime)
        };
        daily().vote(known, Duration::ZERO, at_most_once)
    };
    let unknown = |hours: u64| unknown(hours * HOUR + hours.min(1) * 30);
    assert_eq!(
        [vote(5 * HOUR, false), vote(5 * HOUR, true)],
        [unknown(0), unknown(11)]
    );
    assert_eq!(
        vote(4 * HOUR, false),
        unknown(12),
        "it may have run in this period"
    );

    let is_presumed_due =
        |votes: &[JobVote]| JobVote::is_presumed_due(votes, Quorum::of(3).unwrap());
    assert!(is_presumed_due(&[unknown(0), unknown(0), unknown(11)]));
    assert!(is_presumed_due(&[unknown(0), JobVote::Due]));
    assert!(!is_presumed_due(&[unknown(0), unknown(0), JobVote::Ran]));
    assert!(!is_presumed_due(&[unknown(0), unknown(1), unknown(1)]));
}

#[test]
fn one_run_record_is_enough_to_skip_and_a_job_is_due_on_a_majority() {
    let decide = |votes: &[JobVote]| JobVote::decide(votes, Quorum::of(3).unwrap());
    let unknown = unknown(0);
    assert_eq!(
        decide(&[JobVote::Due, JobVote::Due, JobVote::Ran]),
        Some(JobVote::Ran)
    );
    assert_eq!(
        decide(&[JobVote::Due, unknown, JobVote::Due]),
        Some(JobVote::Due)
    );
    assert_eq!(decide(&[JobVote::Due, unknown, unknown]), None);
}

#[test]
fn the_time_left_of_a_run_record_tells_when_its_run_began() {
    let hours = |hours: u64| Duration::from_secs(hours * HOUR);
    for (ago, later) in [(0, 0), (0, 23), (3, 1), (30, 0), (48, 23)] {
        let left = daily().record_expiry(hours(ago)) - hours(later);
        assert_eq!(
            daily().began(left),
            Some(hours(ago + later)),
            "{ago} h, read {later} h later"
        );
    }
    assert_eq!(
        daily().began(hours(48)),
        None,
        "no version writes a longer one"
    );
}

#[test]
fn marks_are_named_after_the_job_and_a_time_that_no_job_starts_at() {
    let quarter = Period::new(Duration::from_secs(900)).unwrap();
    let noon = 1_766_404_800 * 1_000_000;
    let number = quarter.number_at(noon);
    assert_eq!(quarter.time_of(number), Duration::from_micros(noon));
    assert_eq!(quarter.number_at(noon - MINUTE * 1_000_000), number);
    assert_eq!(
        quarter.number_at(noon + 14 * MINUTE * 1_000_000),
        number + 1
    );
    assert_eq!(
        quarter.since_its_start(noon),
        Duration::from_micros(900_000_000 / 11)
    );
    let name = LockName::new("report").unwrap();
    assert_eq!(
        quarter.record_of(&name, 2).unwrap().as_str(),
        "report:done:900:1800"
    );
}

#[test]
fn a_name_that_leaves_no_room_for_a_run_record_is_refused_in_its_own_terms() {
    let refusal = |name: &str| {
        daily()
            .record_of(&LockName::new(name).unwrap(), 2)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        refusal(&"n".repeat(1011)),
        "invalid name: it has 1011 bytes; the maximum for a job with this period is 1006"
    );
    assert!(refusal("{a}:redsync").contains("a job's name cannot have"));
}

#[test]
fn the_name_of_a_run_record_tells_its_job() {
    let job = LockName::new("a:done:b").unwrap();
    assert_eq!(
        Period::job_of(&daily().record_of(&job, 7).unwrap()),
        Some(("a:done:b", daily(), true))
    );
    assert_eq!(
        Period::job_of(&daily().call_of(&job).unwrap()),
        Some(("a:done:b", daily(), false))
    );
    for other in [
        "a",
        "a:done:60",
        "a:done:0:0",
        "a:done:60:61",
        "a:done::",
        "a:done:60:60:60",
    ] {
        assert_eq!(
            Period::job_of(&LockName::new(other).unwrap()),
            None,
            "{other}"
        );
    }
}

#[test]
fn a_refusal_lasts_until_a_majority_can_tell() {
    let wait = |votes: &[JobVote]| JobVote::wait_for_majority(votes, Quorum::of(3).unwrap());
    assert_eq!(
        wait(&[unknown(9), JobVote::Due, unknown(5)]),
        Some(Duration::from_secs(5))
    );
    assert_eq!(
        (wait(&[unknown(9)]), wait(&[unknown(9), JobVote::Ran])),
        (None, None)
    );
}

#[test]
fn a_period_is_in_whole_seconds() {
    assert_eq!(
        Period::new(Duration::from_millis(1500))
            .unwrap_err()
            .to_string(),
        "invalid period: 1.5s is not a whole number of seconds from 1 s to 1,000 days"
    );
    assert!(Period::new(Duration::ZERO).is_err() && Period::new(Duration::MAX).is_err());
}

#[test]
fn by_its_local_record_only_a_job_that_is_called_often_waits_for_its_whole_period() {
    let period = Period::new(Duration::from_hours(24)).unwrap();
    // The run began at hour 0, and this call comes at hour 23.
    let is_done = [0, 9, 22].map(|last_call| {
        let run = LocalRun {
            began: Duration::ZERO,
            called: Duration::from_hours(last_call),
            retried: None,
            id: 1,
        };
        PastRun::remembered(period, run, Duration::from_hours(23), Duration::ZERO)
            .blocks(Duration::ZERO)
    });
    assert_eq!(is_done, [false, false, true]);
}
