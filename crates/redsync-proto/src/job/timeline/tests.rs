use super::*;
use crate::{Holder, LocalRun, OwnerLabel, Payload, TimeLeft, Token};

const DAY: u64 = 86_400;
const HOUR: u64 = 3_600;

/// Each day at this hour.
#[derive(Debug)]
struct Daily(u64);

impl Daily {
    const fn on(&self, day: u64) -> ScheduledTime {
        let time = day * DAY + self.0 * HOUR;
        ScheduledTime {
            time,
            until: time + DAY,
            schedule: self.0 as u32,
            offsets: None,
        }
    }
}

impl Calendar for Daily {
    fn time_at(&self, moment: u64) -> Option<ScheduledTime> {
        Some(self.on(moment.checked_sub(self.0 * HOUR)? / DAY))
    }
}

const fn night(day: u64) -> ScheduledTime {
    Daily(2).on(day)
}

const fn at(day: u64, hour: u64) -> Duration {
    Duration::from_secs(day * DAY + hour * HOUR)
}

fn entry(time: ScheduledTime, words: &str) -> Option<Entry> {
    let payload = Payload::new(format!("{} {words}", time.payload())).unwrap();
    let owner = OwnerLabel::new("a").unwrap();
    let token = Token::drawn([7; Token::RANDOM_BYTES], &owner, time.time * 1_000, false);
    let token = token.with_payload(&payload);
    Entry::parse(Holder::new(token.as_str(), TimeLeft::Unknown))
}

/// A job that runs at 02:00, as seen at noon of day 10.
#[derive(Default)]
struct Job {
    runs: StoredRuns,
    order: Order,
    local: LocalRecord,
}

impl Job {
    fn succeeded_on(day: u64) -> Self {
        let mut job = Self::default();
        job.runs.records.extend(entry(night(day), ""));
        job.runs.start = entry(night(day), "attempt=1 | text");
        job.runs.success = entry(night(day), "attempt=1");
        job
    }

    /// Tonight's attempt has failed at this hour, without a record.
    fn failed_at(hour: u64) -> Self {
        let mut job = Self::succeeded_on(9);
        let words = format!("attempt=2 ended={}", at(10, hour).as_millis());
        job.runs.start = entry(night(10), "attempt=2 | text");
        job.runs.failure = entry(night(10), &words);
        job
    }

    /// The nodes have nothing, and the machine remembers the run of `day`.
    fn remembered(day: u64) -> Self {
        let mut job = Self::default();
        job.local.run = Some(LocalRun {
            began: at(day, 2),
            called: at(day, 2),
            retried: None,
            id: 1,
        });
        job
    }

    fn ordered(mut self, change: impl FnOnce(&mut Order)) -> Self {
        change(&mut self.order);
        self
    }

    /// Stores what a call or a loop tells the nodes, and drops the local record.
    fn registered(mut self, at_most_once: bool) -> Self {
        let lost = self
            .timeline()
            .lost_runs(night(10), at_most_once, None, night(10).time);
        let registration = lost.unwrap();
        self.runs.registration = entry(
            registration.after,
            &format!("{}| text", registration.words()),
        );
        self.local = LocalRecord::default();
        self
    }

    fn under(&self, schedule: Daily) -> Timeline {
        let now = at(10, 12);
        let runs = StoredRuns {
            now,
            ..self.runs.clone()
        };
        Timeline::new(runs, self.order, self.local, now, Some(Arc::new(schedule)))
    }

    fn timeline(&self) -> Timeline {
        self.under(Daily(2))
    }

    /// Returns tonight's status, whether it is still to be run, and whether the list raises an alarm.
    fn tonight(&self) -> (Status, bool, bool) {
        let timeline = self.timeline();
        let summary = timeline.summary().unwrap();
        let is_alarm = summary.is_failing || summary.is_unknown || !summary.late_by.is_zero();
        assert_eq!(is_alarm, summary.due <= night(10).time, "{summary:?}");
        (
            timeline.status(night(10)),
            timeline.is_open(night(10)),
            is_alarm,
        )
    }
}

#[test]
fn times_without_an_attempt_are_missed_due_or_upcoming() {
    let timeline = Job::succeeded_on(8).timeline();
    assert_eq!(
        [8, 9, 10, 11].map(|day| timeline.status(night(day))),
        [
            Status::Succeeded,
            Status::Missed,
            Status::Due,
            Status::Upcoming
        ]
    );
    assert_eq!(timeline.missed_before(night(10)), Some(night(9)));
    assert_eq!(Job::failed_at(3).timeline().missed_before(night(11)), None);
}

#[test]
fn a_pause_silences_only_an_earlier_failure() {
    let pause = |order: &mut Order| order.pause(at(10, 4), Duration::from_secs(60));
    assert_eq!(Job::failed_at(3).tonight(), (Status::Failed, true, true));
    assert_eq!(
        Job::failed_at(3).ordered(pause).tonight(),
        (Status::Skipped, false, false)
    );
    assert_eq!(
        Job::failed_at(5).ordered(pause).tonight(),
        (Status::Failed, false, true)
    );
}

#[test]
fn a_retry_makes_the_current_time_due_and_late_whatever_was_ordered_before() {
    let earlier: [fn(&mut Order); 3] = [
        |order| order.pause(at(9, 12), at(7, 0)),
        |order| order.skip(at(9, 12), night(10)),
        |order| order.skip(at(10, 3), night(11)),
    ];
    for earlier in earlier {
        let job = Job::succeeded_on(9).ordered(earlier);
        assert_eq!(job.tonight(), (Status::Skipped, false, false));
        let job = job.ordered(|order| order.retry(at(10, 11), Some(night(10).time)));
        assert_eq!(job.tonight(), (Status::Due, true, true));
    }
}

#[test]
fn a_retry_in_a_pause_frees_one_run_even_if_the_schedule_is_edited_after_it() {
    let job = Job::succeeded_on(10).ordered(|order| {
        order.pause(at(9, 12), at(7, 0));
        order.retry(at(10, 11), Some(night(10).time));
    });
    assert_eq!(
        job.under(Daily(9)).obstacle(Daily(9).on(10)),
        Some(Obstacle::Order)
    );
}

#[test]
fn a_skip_moves_to_the_first_new_time_after_an_edit() {
    let job = Job::succeeded_on(10).ordered(|order| order.skip(at(10, 9), night(11)));
    let skipped = |hour| {
        [11, 12].map(|day| {
            job.under(Daily(hour))
                .obstacle(Daily(hour).on(day))
                .is_some()
        })
    };
    assert_eq!(
        [skipped(1), skipped(3), skipped(20)],
        [[true, false], [true, false], [false, false]]
    );
}

#[test]
fn a_payment_that_the_nodes_have_lost_is_unknown_and_not_due() {
    for day in [9, 10] {
        let job = Job::remembered(day).registered(true);
        assert_eq!(job.tonight(), (Status::Unknown, false, true));
        let job = job.ordered(|order| order.retry(at(10, 12), Some(night(10).time)));
        assert_eq!(job.tonight(), (Status::Due, true, true));
    }
}

#[test]
fn any_other_job_that_the_nodes_have_lost_goes_by_its_local_record() {
    assert_eq!(
        Job::remembered(10).registered(false).tonight(),
        (Status::Recorded, false, false)
    );
    assert_eq!(
        Job::remembered(9).registered(false).tonight(),
        (Status::Due, true, true)
    );
}

#[test]
fn only_an_order_that_follows_the_loss_dismisses_an_unknown_time() {
    let paused_at = |hour| {
        let job = Job::remembered(10).registered(true);
        job.ordered(|order| order.pause(at(10, hour), Duration::from_secs(1)))
            .tonight()
    };
    assert_eq!(paused_at(11), (Status::Unknown, false, true));
    assert_eq!(paused_at(12), (Status::Skipped, false, false));
}

#[test]
fn a_registration_has_this_format_in_all_versions() {
    let unknown = LostRuns::Unknown {
        since: 60,
        noticed: Timestamp::from_millis(90_000),
    };
    for (lost, words) in [
        (None, ""),
        (Some(LostRuns::Succeeded), "succeeded=true "),
        (Some(unknown), "unknown=60 noticed=90000 "),
    ] {
        let registration = Registration {
            after: night(1),
            lost,
        };
        assert_eq!(registration.words(), words);
        let stored = entry(night(1), &format!("{words}tz=UTC | text")).unwrap();
        assert_eq!(Registration::in_entry(&stored), registration);
    }
}

#[test]
fn a_retry_that_names_no_time_overrules_only_a_pause_that_the_nodes_have_lost() {
    let pause = |order: &mut Order| order.pause(at(9, 12), at(7, 0));
    let retry = |order: &mut Order| order.retry(at(10, 11), None);
    let stored = Job::succeeded_on(9).ordered(pause).ordered(retry);
    assert_eq!(stored.timeline().obstacle(night(10)), Some(Obstacle::Order));

    let mut lost = Job::default().ordered(retry);
    pause(&mut lost.local.order);
    assert!(lost.timeline().is_open(night(10)));
}

#[test]
fn a_registration_that_an_order_has_prolonged_shows_no_missed_payment() {
    let mut job = Job::default();
    job.runs.registration = entry(night(9), "| text");
    assert_eq!(job.timeline().lost_runs(night(10), true, None, 0), None);

    let job = job.ordered(|order| order.resume(at(9, 12), None));
    assert_eq!(
        job.registered(true).tonight(),
        (Status::Unknown, false, true)
    );
}

#[test]
fn a_remembered_skip_beyond_the_next_time_does_not_count() {
    let obstacle = |day| {
        let mut job = Job::succeeded_on(9);
        job.local.order.skip(at(10, 3), night(day));
        job.timeline().obstacle(night(10))
    };
    assert_eq!(
        [obstacle(11), obstacle(12)],
        [Some(Obstacle::LocalOrder), None]
    );
}
