//! Defines a job's *order*: what operators have decided about its runs (protocol §12).
//!
//! An order has independent parts, and each says when it was given. [`Order::merge`] keeps the later
//! of each. So nodes, machines and operators that have missed one another still arrive at the same order.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use crate::{Calendar, InvalidOption, LockName, Period, ScheduledTime, Timestamp, Uptime};

/// What operators have decided about a job. The default decides nothing.
///
/// Its timestamps are by the nodes' clock, and each change gets a later one than the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// When it was last changed.
    pub changed: Option<Timestamp>,
    /// No time runs before this one.
    pub pause: Option<Given<Timestamp>>,
    /// This time does not run, and neither does any of its schedule that its record would cover.
    pub skip: Option<Given<ScheduledTime>>,
    /// The last resumption, which ends each earlier pause and skip.
    resumed: Option<Timestamp>,
    /// The last run is due again. The value is its scheduled time, if that is known.
    pub retry: Option<Given<Option<u64>>>,
    /// The [ids](token_id) of the records that were last removed on purpose, the latest first.
    removed: [Option<u32>; REMOVED],
}

/// One part of an [`Order`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Given<T> {
    /// When it was given.
    pub at: Timestamp,
    /// The content of the order.
    pub value: T,
}

/// What an operator asks for. Each action changes the job's [`Order`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Make the current run due.
    Retry,
    /// Call off one run.
    Skip,
    /// Call off all runs for this long.
    Pause(Duration),
    /// End the pause, or else take back the skip.
    Resume,
}

/// # Giving orders
///
/// `now` is the nodes' clock.
impl Order {
    /// Calls off all times for `length`, in place of any earlier pause.
    pub fn pause(&mut self, now: Duration, length: Duration) {
        self.pause = Some(self.give(now, Timestamp::new(now.saturating_add(length))));
    }

    /// Calls off `time`. The skip of a later time stays.
    pub fn skip(&mut self, now: Duration, time: ScheduledTime) {
        let later = self.for_schedule(time.schedule).skip.map(|skip| skip.value);
        let time = later.filter(|later| later.time > time.time).unwrap_or(time);
        self.skip = Some(self.give(now, time));
    }

    /// Ends the pause, or else takes back a skip. The times up to `now` stay called off, so that none is made up.
    ///
    /// `skipped` is the time that the skip calls off, which differs from the stored one after an edit of the schedule.
    pub fn resume(&mut self, now: Duration, skipped: Option<u64>) {
        let keeps_skip = self.paused_until(now).is_some() && skipped > Some(now.as_secs());
        let resumed = self.give(now, ()).at;
        match &mut self.pause {
            // The skip keeps its timestamp, so that a later retry still overrules it.
            Some(pause) if keeps_skip => pause.value = Timestamp::new(now),
            _ => {
                self.resumed = Some(resumed);
                self.end_at(Timestamp::new(now));
            }
        }
    }

    /// Makes the last run due again. Its `time` then runs even if it was called off.
    pub fn retry(&mut self, now: Duration, time: Option<u64>) {
        self.retry = Some(self.give(now, time));
    }

    /// Voids the record with this `id`, on each node and in each machine's copy that keeps it.
    pub fn remove(&mut self, now: Duration, id: u32) {
        self.give(now, ());
        self.removed = first_distinct([Some(id)].into_iter().chain(self.removed));
    }

    fn give<T>(&mut self, now: Duration, value: T) -> Given<T> {
        let at = Timestamp::new(now).after(self.changed);
        self.changed = Some(at);
        Given { at, value }
    }

    /// Applies the last resumption to parts that have arrived or moved since.
    fn apply_resumption(&mut self) {
        if let Some(resumed) = self.resumed {
            self.end_at(resumed);
        }
    }

    /// Ends the parts that precede the last resumption, which took place at `end`.
    fn end_at(&mut self, end: Timestamp) {
        if let Some(pause) = &mut self.pause
            && Some(pause.at) < self.resumed
        {
            pause.value = pause.value.min(end);
        }
        if let Some(skip) = &mut self.skip
            && Some(skip.at) < self.resumed
            && skip.value.time > end.second()
        {
            skip.value = up_to(end.second());
        }
    }
}

/// # Obeying them
impl Order {
    /// Returns the order that has the later of each part.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let (later, earlier) = if self.changed >= other.changed {
            (self, other)
        } else {
            (other, self)
        };

        // A resumption shortens a part, and leaves its timestamp.
        let (pauses, skips) = ([earlier.pause, later.pause], [earlier.skip, later.skip]);
        let mut merged = Self {
            changed: later.changed,
            pause: latest(pauses, |until| until),
            skip: latest(skips, |skipped| skipped.time),
            resumed: later.resumed.max(earlier.resumed),
            retry: latest([earlier.retry, later.retry], |time| time),
            removed: first_distinct(later.removed.into_iter().chain(earlier.removed)),
        };
        merged.apply_resumption();
        merged
    }

    /// Returns the order without a skip that was given under another `schedule`.
    #[must_use]
    pub(crate) fn for_schedule(self, schedule: u32) -> Self {
        let skip =
            (self.skip).filter(|skip| [schedule, ANY_SCHEDULE].contains(&skip.value.schedule));
        Self { skip, ..self }
    }

    /// Moves the skip of a future time to the `calendar`'s first time after it was given, if an edit of the schedule
    /// has removed the skipped time.
    pub(crate) fn follow_edit(&mut self, calendar: &dyn Calendar) {
        let Some(skip) = &mut self.skip else { return };
        let (given, skipped) = (skip.at.second(), skip.value);
        let before = calendar.time_at(given);
        let Some(first) = before.and_then(|before| calendar.time_at(before.until)) else {
            return;
        };

        let is_edited = ![first.schedule, ANY_SCHEDULE].contains(&skipped.schedule)
            && calendar.time_at(skipped.time).map(|it| it.time) != Some(skipped.time);
        // A skip that the old schedule would have used up by then drops no run of the new one.
        if is_edited && given < skipped.time && first.time < skipped.until {
            skip.value = first;
            self.apply_resumption();
        }
    }

    /// Lets a retry that names no time stand for the `calendar`'s time when it was given. Not if the `stored` order
    /// calls that off, because the operator was then told that the job is not due.
    pub(crate) fn complete_retry(&mut self, calendar: &dyn Calendar, stored: &Self) {
        if let Some(retry) = self.retry.as_mut().filter(|retry| retry.value.is_none())
            && let Some(time) = calendar.time_at(retry.at.second())
            && !stored.calls_off(time)
        {
            retry.value = Some(time.time);
        }
    }

    /// Drops the retry if `recorded` is the run that followed it. A retry overrules a pause or a skip only once.
    pub(crate) fn end_retry_at(&mut self, recorded: ScheduledTime) {
        self.retry.take_if(|retry| {
            Some(recorded.time) >= retry.value && recorded.until > retry.at.second()
        });
    }

    /// Returns the order without a pause or a skip that was given before `moment`.
    pub(crate) fn since(self, moment: Timestamp) -> Self {
        Self {
            pause: self.pause.filter(|pause| pause.at >= moment),
            skip: self.skip.filter(|skip| skip.at >= moment),
            ..self
        }
    }

    /// Returns the end of the pause, if that is after `now`.
    pub fn paused_until(&self, now: Duration) -> Option<Duration> {
        Some(self.pause?.value.since_epoch()).filter(|until| now < *until)
    }

    /// Returns true if a pause or a skip calls `time` off.
    pub fn calls_off(&self, time: ScheduledTime) -> bool {
        self.pauses(time) || self.skips(time)
    }

    /// Returns true if a skip calls `time` off.
    pub(crate) fn skips(&self, time: ScheduledTime) -> bool {
        // Another spelling of the schedule has the same times.
        let same = self.skip.filter(|skip| skip.value.time == time.time);
        let own = self.for_schedule(time.schedule).skip;
        let skip = same.or(own.filter(|skip| skip.value.covers(time)));
        skip.is_some_and(|skip| !self.retries_after(Some(skip.at), time))
    }

    /// Returns true if a pause calls `time` off.
    pub fn pauses(&self, time: ScheduledTime) -> bool {
        let pause = self
            .pause
            .filter(|pause| time.time < pause.value.next_second());
        pause.is_some_and(|pause| !self.retries_after(Some(pause.at), time))
    }

    /// Returns true if the last retry is for `time`.
    pub fn retries(&self, time: ScheduledTime) -> bool {
        self.retries_after(None, time)
    }

    /// Returns true if `time` was retried after the `other` part was given. A retry that names a time is also for
    /// the one that was current when it was given: the operator may not have known the caller's schedule or zone.
    fn retries_after(&self, other: Option<Timestamp>, time: ScheduledTime) -> bool {
        let Some(Given {
            at,
            value: Some(retried),
        }) = self.retry
        else {
            return false;
        };
        let was_current = (time.time..time.until).contains(&at.second());
        Some(at) > other && (retried == time.time || was_current)
    }

    /// Returns the second from which on no time is called off. `None` without a pause or a skip.
    pub fn end(&self) -> Option<u64> {
        let after_skip = self.skip.map(|skip| skip.value.time.saturating_add(1));
        after_skip.max(self.pause.map(|pause| pause.value.next_second()))
    }

    /// Returns when the later one of its pause and its skip was given.
    pub fn called_off_at(&self) -> Option<Timestamp> {
        let paused = self.pause.map(|pause| pause.at);
        paused.max(self.skip.map(|skip| skip.at))
    }

    /// Returns when the last retry was given.
    pub fn retried(&self) -> Option<Timestamp> {
        self.retry.map(|retry| retry.at)
    }

    /// Returns true if the record with this `id` was removed on purpose.
    pub fn voids(&self, id: u32) -> bool {
        self.removed.contains(&Some(id))
    }

    /// Returns true if it shows that the job exists: only such a job can be paused, or have a record to remove.
    pub const fn proves_job(&self) -> bool {
        self.pause.is_some() || self.removed[0].is_some()
    }

    /// Returns true if a node has been up since a retry that was ordered after `time`. It then
    /// knows each run of that time which still counts.
    pub(crate) fn ends_doubt(&self, time: u64, clock: Duration, uptime: Uptime) -> bool {
        let (Some(retry), Uptime::AtLeast(uptime)) = (self.retry, uptime) else {
            return false;
        };
        // A timestamp may be a few milliseconds ahead. If it is further, a clock was wrong.
        let ordered = retry.at.since_epoch();
        (time..=clock.as_secs() + 1).contains(&ordered.as_secs())
            && clock.saturating_sub(ordered) <= uptime
    }
}

/// # Storing them
impl Order {
    /// Returns the two names of the order of `job`. A new order takes the place of the older one,
    /// so that readers always find the last.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the job's name leaves no room for them.
    pub fn names(job: &LockName) -> Result<[LockName; 2], InvalidOption> {
        let name = |end| job.derive(format!("{job}{}{end}", Period::INFIX), "for an order");
        Ok([name(NAME_SUFFIXES[0])?, name(NAME_SUFFIXES[1])?])
    }

    /// Returns the job, if `name` has the form of one of these [names](Self::names).
    pub fn job_of(name: &LockName) -> Option<&str> {
        let (job, end) = name.as_str().rsplit_once(Period::INFIX)?;
        NAME_SUFFIXES.contains(&end).then_some(job)
    }

    /// Returns the TTL of its lease: 30 days after the job's next time, if that is at most `gap` after the [end](Self::end).
    pub fn expiry(&self, now: Duration, gap: Duration) -> Duration {
        up_to(self.end().unwrap_or(now.as_secs())).record_expiry(now) + gap
    }

    /// Returns the payload of its lease's token.
    pub fn payload(&self) -> String {
        let pause = |pause: Given<Timestamp>| format!("{},{}", pause.at, pause.value);
        let skip = |skip: Given<ScheduledTime>| {
            let time = skip.value.payload().replace(' ', "/");
            format!("{},{time}", skip.at)
        };
        let retry =
            |retry: Given<Option<u64>>| format!("{},{}", retry.at, retry.value.unwrap_or(NO_TIME));
        let ids = self.removed.iter().flatten().map(|id| format!("{id:x}"));
        let ids = Some(ids.collect::<Vec<_>>().join(",")).filter(|ids| !ids.is_empty());

        let parts = [
            ("order", Some(Timestamp::encode(self.changed).to_string())),
            ("pause", self.pause.map(pause)),
            ("skip", self.skip.map(skip)),
            ("resumed", self.resumed.map(|resumed| resumed.to_string())),
            ("retry", self.retry.map(retry)),
            ("removed", ids),
        ];
        let word = |(key, value): (&str, Option<String>)| Some(format!("{key}={}", value?));
        let words: Vec<_> = parts.into_iter().filter_map(word).collect();
        words.join(" ")
    }

    /// Reads a [payload](Self::payload). Later versions may add words.
    pub fn in_payload(payload: &str) -> Option<Self> {
        let value = |key: &str| {
            let mut words = payload.split(' ');
            words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
        };
        let timestamp = |text: &str| text.parse::<Timestamp>().ok();
        let ids = value("removed").unwrap_or_default().split(',');

        Some(Self {
            changed: Timestamp::decode(value("order")?.parse().ok()?),
            pause: Given::parse(value("pause"), timestamp),
            skip: Given::parse(value("skip"), |time| {
                ScheduledTime::in_payload(&time.replace('/', " "))
            }),
            resumed: value("resumed").and_then(timestamp),
            retry: Given::parse(value("retry"), |time| match time.parse().ok()? {
                NO_TIME => Some(None),
                time => Some(Some(time)),
            }),
            removed: first_distinct(ids.map(|id| u32::from_str_radix(id, 16).ok())),
        })
    }
}

impl<T> Given<T> {
    fn parse(text: Option<&str>, parse: impl Fn(&str) -> Option<T>) -> Option<Self> {
        let (at, value) = text?.split_once(',')?;
        Some(Self {
            at: at.parse().ok()?,
            value: parse(value)?,
        })
    }
}

/// Identifies a run record, or the lock of an attempt, by its token. Nodes shorten long tokens, so only the start counts.
pub fn token_id(token: &str) -> u32 {
    const_fnv1a_hash::fnv1a_hash_32(token.as_bytes(), Some(64))
}

/// Returns a time that covers exactly the times up to `time`, of any schedule.
pub(crate) const fn up_to(time: u64) -> ScheduledTime {
    ScheduledTime {
        time,
        until: time,
        schedule: ANY_SCHEDULE,
        offsets: None,
    }
}

/// Returns the part that was given later, and of two equal ones that with the earlier `end`.
fn latest<T: Copy, E: Ord>(parts: [Option<Given<T>>; 2], end: impl Fn(T) -> E) -> Option<Given<T>> {
    let parts = parts.into_iter().flatten();
    parts.max_by_key(|part| (part.at, Reverse(end(part.value))))
}

fn first_distinct(ids: impl Iterator<Item = Option<u32>>) -> [Option<u32>; REMOVED] {
    let mut distinct = [None; REMOVED];
    for id in ids.flatten() {
        if let Some(place) = distinct.iter_mut().find(|it| it.is_none_or(|it| it == id)) {
            *place = Some(id);
        }
    }
    distinct
}

const ANY_SCHEDULE: u32 = 0;

/// What a stored retry has in place of a time that is unknown.
const NO_TIME: u64 = 0;

const NAME_SUFFIXES: [&str; 2] = ["order", "order:1"];

/// As many as fit into a payload beside all other parts.
const REMOVED: usize = 7;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Payload;

    const NOON: Duration = Duration::from_secs(1_804_680_000);
    const DAY: Duration = Duration::from_secs(86_400);

    /// 02:30 in UTC, `day` days after that noon's.
    fn night(day: u64) -> ScheduledTime {
        let time = 1_804_645_800 + day * DAY.as_secs();
        ScheduledTime {
            time,
            until: time + DAY.as_secs(),
            schedule: 0xfeed_f00d,
            offsets: Some([-36_000; 2]),
        }
    }

    fn after(change: impl FnOnce(&mut Order)) -> Order {
        let mut order = Order::default();
        change(&mut order);
        order
    }

    fn nights_off(order: Order) -> [bool; 4] {
        [0, 1, 2, 3].map(|day| order.calls_off(night(day)))
    }

    #[test]
    fn an_order_has_this_format_in_all_versions() {
        let stored = "order=1804680000004 pause=1804680000001,1804766400000 \
            skip=1804680000002,1804732200/1804818600/feedf00d/zone=-36000,-36000 resumed=1804680000000 \
            retry=1804680000003,1804645800 removed=abcdef12";
        let mut order = after(|order| {
            order.resume(NOON, order.skip.map(|it| it.value.time));
            order.pause(NOON, DAY);
            order.skip(NOON, night(1));
            order.retry(NOON, Some(night(0).time));
            order.remove(NOON, 0xabcd_ef12);
        });

        assert_eq!(order.payload(), stored);
        assert_eq!(Order::in_payload(&format!("{stored} more=1")), Some(order));
        let names = Order::names(&LockName::new("pay").unwrap()).unwrap();
        assert_eq!(
            names.each_ref().map(LockName::as_str),
            ["pay:done:order", "pay:done:order:1"]
        );

        (0..20).for_each(|id| order.remove(NOON, u32::MAX - id));
        assert!(order.payload().len() <= Payload::MAX_BYTES);
        assert!(order.voids(u32::MAX - 19) && !order.voids(u32::MAX));
    }

    #[test]
    fn only_a_resumption_or_a_new_pause_shortens_a_pause() {
        let paused = after(|order| order.pause(NOON, DAY * 2));
        // Each of these operators has missed the pause, as after a flush.
        let then = |change: fn(&mut Order, Duration)| {
            nights_off(paused.merge(after(|order| change(order, NOON + DAY))))
        };

        let whole = [true, true, true, false];
        assert_eq!(then(|order, now| order.skip(now, night(1))), whole);
        assert_eq!(then(|order, now| order.retry(now, None)), whole);
        assert_eq!(then(|order, now| order.remove(now, 1)), whole);
        let shortened = [true, true, false, false];
        assert_eq!(then(|order, now| order.resume(now, None)), shortened);
        assert_eq!(then(|order, now| order.pause(now, DAY / 4)), shortened);
    }

    #[test]
    fn a_retry_lets_only_its_own_time_run_until_that_is_called_off_again() {
        let mut order = after(|order| order.pause(NOON, DAY * 2));
        order.retry(NOON, Some(night(0).time));
        assert_eq!(nights_off(order), [false, true, true, false]);

        order.skip(NOON, night(0));
        assert_eq!(nights_off(order), [true, true, true, false]);
    }

    #[test]
    fn a_skip_outlasts_that_of_an_earlier_time_but_not_an_edit_of_the_schedule() {
        let mut order = after(|order| order.skip(NOON, night(2)));
        order.skip(NOON, night(0));
        assert_eq!(nights_off(order), [true, true, true, false]);

        let edited = |day| ScheduledTime {
            schedule: 7,
            ..night(day)
        };
        assert!(!order.calls_off(edited(1)) && order.calls_off(edited(2)));
    }

    #[test]
    fn a_resumption_calls_nothing_off_and_takes_back_only_a_skip_that_is_to_come() {
        assert_eq!(
            nights_off(after(
                |order| order.resume(NOON, order.skip.map(|it| it.value.time))
            )),
            [false; 4]
        );

        let mut order = after(|order| order.skip(NOON, night(1)));
        assert_eq!(nights_off(order), [true, true, false, false]);
        // The first one ends only the pause.
        order.pause(NOON, DAY * 3);
        order.resume(NOON, order.skip.map(|it| it.value.time));
        assert_eq!(nights_off(order), [true, true, false, false]);
        order.resume(NOON, order.skip.map(|it| it.value.time));
        assert_eq!(nights_off(order), [true, false, false, false]);
    }
}
