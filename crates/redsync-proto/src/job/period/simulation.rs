//! Simulates callers, a queue and a node over a calendar, with runs that fail or overrun, restarts,
//! and run records that expire.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;

use super::*;

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// 2027-03-01, at midnight in UTC.
const MONDAY: Duration = Duration::from_secs(1_803_859_200);

#[test]
fn a_takeover_does_not_cost_the_next_period_its_run() {
    for percent in 1..100 {
        let mut calls = planned(DAY, 5, 2);
        calls[0] = Call {
            takes: DAY * percent / 100,
            succeeds: false,
            ..calls[0]
        };
        assert_eq!(
            Job::every(DAY).play(&calls).days(),
            [0, 1, 2, 3, 4],
            "after {percent} %"
        );
    }
}

#[test]
fn an_overrun_does_not_cost_the_next_period_its_run_nor_is_it_repeated() {
    // The next start is an hour early when clocks go forward.
    for early in [Duration::ZERO, HOUR] {
        for percent in 1..190 {
            let mut calls = planned(DAY, 5, 2);
            calls[0].takes = DAY * percent / 100;
            calls[2..].iter_mut().for_each(|call| call.at -= early);
            assert_eq!(
                Job::every(DAY).play(&calls).days(),
                [0, 1, 2, 3, 4],
                "{percent} %, {early:?} early"
            );
        }
    }
}

#[test]
fn callers_do_not_pile_up_while_a_job_fails() {
    let fails = |call| Call {
        takes: 16 * HOUR,
        succeeds: false,
        ..call
    };
    let calls: Vec<Call> = planned(DAY, 30, 3).into_iter().map(fails).collect();
    assert!(Job::every(DAY).play(&calls).most_waiters <= 3);
}

#[test]
fn a_job_on_weekdays_runs_without_a_guess_after_a_restart_that_keeps_the_data() {
    // Friday, and then Monday or, after a holiday, Tuesday.
    for next in [7, 8] {
        for hour in 0..24 {
            for before in [MINUTE, 5 * HOUR, 15 * HOUR] {
                let on = |day: u32| Call::at(MONDAY + DAY * day + HOUR * hour);
                let mut job = Job::every(DAY).play(&[on(3), on(4)]);
                job.started = on(next).at - before;
                let job = job.play(&[on(next)]);
                assert_eq!(
                    (job.runs.len(), job.guesses),
                    (3, 0),
                    "day {next} at {hour}:00, {before:?} later"
                );
                assert_eq!(job.marks.len(), 1, "a run releases all earlier marks");
            }
        }
    }
}

#[test]
fn a_second_run_after_a_loss_of_data_is_known_to_be_a_guess() {
    let mut guesses = 0;
    for hour in 0..24 {
        for later in 1..16 {
            let first = MONDAY + HOUR * hour;
            let mut job = Job::every(DAY).play(&[Call::at(first)]);
            (job.started, job.marks) = (first + MINUTE, BTreeMap::new());
            let job = job.play(&[Call::at(first + HOUR * later)]);
            assert_eq!(
                job.runs.len(),
                1 + job.guesses,
                "at {hour}:00, and {later} h later"
            );
            guesses += job.guesses;
        }
    }
    assert!(guesses > 0);
}

#[test]
fn every_run_record_is_read_for_as_long_as_it_lasts() {
    let period = Period::new(DAY).unwrap();
    for written in (0..48).map(|half| MONDAY + HOUR * half / 2) {
        for took in [Duration::ZERO, 7 * HOUR, DAY, 3 * DAY] {
            let number = period.number_at(micros(written));
            // The clock may also be set back.
            for now in [
                written - HOUR,
                written,
                written + period.record_expiry(took),
            ] {
                assert!(
                    period
                        .numbers_of_records(micros(now))
                        .any(|read| read == number),
                    "{written:?} {took:?}"
                );
            }
        }
    }
}

#[test]
fn no_common_schedule_depends_on_the_milliseconds_of_cron() {
    let minutes = [
        1, 2, 3, 4, 5, 6, 10, 12, 15, 20, 30, 45, 60, 90, 120, 180, 240, 360, 480, 720, 1440, 2880,
        4320, 10_080,
    ];
    let mut schedules: Vec<(Duration, Vec<Duration>)> = Vec::new();
    for every in minutes {
        for gap in minutes
            .into_iter()
            .filter(|gap| *gap <= every && every / gap <= 60)
        {
            schedules.push((
                MINUTE * every,
                (0..4 * every / gap)
                    .map(|call| MINUTE * gap * call)
                    .collect(),
            ));
        }
    }
    schedules.push((
        12 * HOUR,
        (0..9)
            .flat_map(|day| [9, 17].map(|hour| DAY * day + HOUR * hour))
            .collect(),
    ));
    schedules.push((
        7 * DAY,
        (0..9)
            .flat_map(|week| [0, 3, 5].map(|day| DAY * (7 * week + day)))
            .collect(),
    ));
    for (every, times) in schedules {
        // Each call is on time or a second late, by the bits of `late`.
        let runs = |late: u64| {
            let call = |(nth, time): (usize, &Duration)| {
                Call::at(MONDAY + *time + Duration::from_secs((late >> (nth % 64)) & 1))
            };
            let runs = Job::every(every)
                .play(&times.iter().enumerate().map(call).collect::<Vec<_>>())
                .runs;
            runs.iter()
                .map(|run| run.as_secs() / 60)
                .collect::<Vec<_>>()
        };
        for late in [
            0x5555_5555_5555_5555,
            0xaaaa_aaaa_aaaa_aaaa,
            0x9e37_79b9_7f4a_7c15,
        ] {
            assert_eq!(
                runs(late),
                runs(0),
                "every {every:?}, called at {:?}",
                &times[..3]
            );
        }
    }
}

/// The calls of several `machines`, a second apart, from Monday at 06:00 on.
fn planned(every: Duration, periods: u32, machines: u64) -> Vec<Call> {
    let call = |period, machine| {
        Call::at(MONDAY + 6 * HOUR + every * period + Duration::from_secs(machine))
    };
    (0..periods)
        .flat_map(|period| (0..machines).map(move |machine| call(period, machine)))
        .collect()
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap()
}

/// One call of the job, and how its run would go.
#[derive(Clone, Copy)]
struct Call {
    at: Duration,
    takes: Duration,
    succeeds: bool,
}

impl Call {
    const fn at(at: Duration) -> Self {
        Self {
            at,
            takes: Duration::from_millis(100),
            succeeds: true,
        }
    }
}

/// A job on one node, with callers that act as the `redsync` command does. All times are
/// since 1970.
struct Job {
    period: Period,
    /// When the node started.
    started: Duration,
    /// When each run record expires, by its period number.
    marks: BTreeMap<u64, Duration>,
    called_until: Duration,
    /// The caller at work, and when it is done.
    holder: Option<(Call, Duration)>,
    /// The waiting calls, each with true if the job had been skipped recently when it arrived.
    waiters: VecDeque<(Call, bool)>,
    /// The arrival times of the calls whose runs succeeded.
    runs: Vec<Duration>,
    guesses: usize,
    most_waiters: usize,
}

impl Job {
    fn every(length: Duration) -> Self {
        Self {
            period: Period::new(length).unwrap(),
            started: Duration::ZERO,
            marks: BTreeMap::new(),
            called_until: Duration::ZERO,
            holder: None,
            waiters: VecDeque::new(),
            runs: vec![],
            guesses: 0,
            most_waiters: 0,
        }
    }

    /// Plays the `calls` in their order, until all have finished.
    fn play(mut self, calls: &[Call]) -> Self {
        for call in calls {
            self.work_until(call.at);
            self.come(*call);
        }
        self.work_until(Duration::MAX);
        self
    }

    /// The days that have had a run, from Monday on.
    fn days(&self) -> Vec<u64> {
        self.runs
            .iter()
            .map(|run| (*run - MONDAY).as_secs() / DAY.as_secs())
            .collect()
    }

    fn come(&mut self, call: Call) {
        let (now, is_called) = (call.at, call.at < self.called_until);
        let (vote, ago) = self.vote(now, call, is_called);
        let age = if vote == JobVote::Ran {
            ago
        } else {
            self.holder.map(|(holder, _)| now - holder.at)
        };
        if age.is_some_and(|age| age >= self.period.third()) {
            self.called_until = now + self.period.silence();
        }
        if vote != JobVote::Ran {
            self.waiters.push_back((call, is_called));
            self.hand_over(now);
        }
    }

    fn work_until(&mut self, time: Duration) {
        while let Some((call, now)) = self.holder.take_if(|(_, end)| *end <= time) {
            if call.succeeds {
                let (period, ago) = (self.period, now - call.at);
                let read: Vec<u64> = period.numbers_of_records(micros(now)).collect();
                self.marks.retain(|number, _| !read.contains(number));
                self.marks.insert(
                    period.number_at(micros(now)),
                    now + period.record_expiry(ago),
                );
                self.runs.push(call.at);
            }
            self.hand_over(now);
        }
    }

    fn hand_over(&mut self, now: Duration) {
        self.waiters
            .retain(|(call, _)| now < call.at + self.period.length());
        while self.holder.is_none() {
            let Some((call, is_called)) = self.waiters.pop_front() else {
                break;
            };
            let (vote, _) = self.vote(now, call, is_called);
            let is_guess = vote
                == JobVote::Unknown {
                    wait: Duration::ZERO,
                };
            self.guesses += usize::from(is_guess);
            self.holder = (vote == JobVote::Due || is_guess).then_some((call, now + call.takes));
        }
        self.most_waiters = self.most_waiters.max(self.waiters.len());
    }

    /// The node's vote, and the age of its latest run record.
    fn vote(&self, now: Duration, call: Call, is_called: bool) -> (JobVote, Option<Duration>) {
        let read = |number| {
            Some(self.period.read_record(
                number,
                self.marks.get(&number)?.checked_sub(now)?,
                micros(now),
            ))
        };
        let (ago, needs_whole_period) = self
            .period
            .numbers_of_records(micros(now))
            .filter_map(read)
            .min()
            .unzip();
        let known = KnownRun {
            ago,
            is_called: is_called || needs_whole_period == Some(true),
            uptime: Uptime::AtLeast(now - self.started),
            present: self.period.since_its_start(micros(now)),
        };
        (self.period.vote(known, now - call.at, false), ago)
    }
}
