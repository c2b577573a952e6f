//! Draws the durations of one case from a seed: who calls when, and when the event happens.

use std::ops::Range;

use redsync_simulation::rules::Terms;
use redsync_simulation::{Millis, Random};

use crate::case::{Case, Event, Kind, LockOption, PARTS, WaitMode};

/// A call that still waits at this time hangs.
pub(crate) const NEVER: Millis = 400_000;

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) case: Case,
    pub(crate) expiry: Millis,
    /// The longest work: the expiry without renewal, or `max_hold`.
    pub(crate) cap: Option<Millis>,
    pub(crate) at_least: Millis,
    pub(crate) lock_delay: Millis,
    /// Between two tries of a caller that polls.
    pub(crate) retry_delay: Millis,
    /// When a waiter gives up, counted from its call.
    pub(crate) limit: Option<Millis>,
    pub(crate) event_at: Millis,
    /// When nodes are down.
    pub(crate) down: Option<Range<Millis>>,
    /// The node that is down alone, is slow, or restarts.
    pub(crate) faulty_node: usize,
    /// How long a message to or from a slow node takes.
    pub(crate) slow_delay: Millis,
    pub(crate) waiters_share_client: bool,
    /// The holders, and then the two waiters.
    pub(crate) callers: Vec<Caller>,
}

/// What one caller is to do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) role: Role,
    /// Set for a holder that takes only this one of the locks or permits, without the case's option.
    pub(crate) part: Option<u32>,
    pub(crate) calls_at: Millis,
    pub(crate) work_time: Millis,
    pub(crate) cancelled_at: Millis,
    /// From just before the event until this time, the call is not polled.
    pub(crate) unpolled_until: Millis,
    /// False if it holds a guard itself.
    pub(crate) uses_run: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Holder,
    First,
    Second,
}

impl Plan {
    pub(crate) fn new(case: Case, seed: u64) -> Self {
        let mix = |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(u64::from(byte));
        let mut random = Random(case.to_string().bytes().fold(seed, mix));
        let (retry_delay, at) = (random.within(1_000..1_500), random.within(1_500..3_500));

        let mut plan = Self {
            case,
            expiry: 8_000,
            cap: None,
            at_least: 0,
            lock_delay: 0,
            retry_delay,
            limit: match case.wait_mode {
                WaitMode::Limit | WaitMode::Unless | WaitMode::PollLimit => {
                    Some(random.within(18_000..21_000))
                }
                WaitMode::Tries => Some(random.within(18_000..21_000) / retry_delay * retry_delay),
                WaitMode::OneTry | WaitMode::Try => Some(0),
                WaitMode::Forever | WaitMode::Barging | WaitMode::PollForever => None,
            },
            event_at: at,
            down: None,
            faulty_node: random.index(case.nodes),
            // The request timeout is 400 ms, so some slow nodes still answer in time.
            slow_delay: random.within(100..300),
            waiters_share_client: random.choose(&[false, true])
                && !case.has_shutdown()
                && case.event != Event::WaiterCrash,
            callers: Vec::new(),
        };

        match case.option {
            LockOption::LongExpiry => plan.expiry = random.within(30_000..60_000),
            LockOption::NoRenew => plan.cap = Some(plan.expiry),
            LockOption::MaxHold => plan.cap = Some(random.within(8_000..11_000)),
            LockOption::AtLeast => plan.at_least = random.within(3_600..6_000),
            LockOption::AtLeastLong => plan.at_least = random.within(9_000..12_000),
            LockOption::LockDelay => plan.lock_delay = random.within(1_000..4_000),
            _ => {}
        }

        plan.down = match case.event {
            Event::Minority => Some(random.within(100..at)..at + random.within(500..4_000)),
            Event::Outage => Some(at..at + random.within(500..3_500)),
            Event::OutageAtCall | Event::ShutdownInOutage => Some(100..at + 300),
            Event::OutageAtRelease => Some(at - 300..at + random.within(500..3_000)),
            Event::LongOutage => Some(at..at + plan.expiry + random.within(4_000..14_000)),
            _ => None,
        };
        plan.callers = plan.draw_callers(&mut random);
        plan
    }

    fn draw_callers(&self, random: &mut Random) -> Vec<Caller> {
        let (case, at) = (self.case, self.event_at);
        let holds = match case.event {
            Event::Overrun | Event::Cancel | Event::Crash | Event::Forced | Event::LongOutage => {
                self.expiry + 16_000..self.expiry + 18_000
            }
            Event::Outage | Event::OutageAtCall | Event::ShutdownInOutage => at + 3_800..at + 4_200,
            Event::WaiterCancelled | Event::WaiterCrash | Event::Shutdown => at + 300..at + 2_000,
            Event::Restart => at + 300..at + 4_000,
            Event::OneByOne => 1_900..2_400,
            Event::OneByOneSlowly => 4_000..5_000,
            _ => at..at + 1,
        };
        let work_time = match case.event {
            Event::Overrun => 12_000..13_000,
            _ => 300..1_200,
        };

        let mut caller = |role, calls_at, work_time: Range<Millis>| {
            // After a loss, `lead` would campaign again. So only work that is never lost uses it.
            let may_be_lost = work_time.end >= 8_000 || case.loses_all_data();
            Caller {
                role,
                part: None,
                calls_at,
                work_time: random.within(work_time),
                cancelled_at: NEVER,
                unpolled_until: 0,
                uses_run: random.choose(&[false, true])
                    && !(case.kind == Kind::Election && may_be_lost),
            }
        };
        // The second try comes after the event, so that some tries find the lock free.
        let second_at = if case.only_tries() {
            at + 2_500
        } else {
            at / 3
        };
        let mut holder = caller(Role::Holder, 0, holds);
        let mut first = caller(Role::First, at / 8, work_time.clone());
        let second = caller(Role::Second, second_at, work_time);

        match case.event {
            Event::Cancel => holder.cancelled_at = at,
            Event::WaiterCancelled | Event::CancelledAtTurn => first.cancelled_at = at,
            // Its connections are cut first, so that it releases nothing.
            Event::WaiterCrash => first.cancelled_at = at + 1,
            Event::PolledLate => first.unpolled_until = at + random.within(500..3 * self.expiry),
            _ => {}
        }

        let part = |part| Caller {
            part: Some(part),
            work_time: holder.work_time * u64::from(part),
            ..holder
        };
        let mut callers = match case.has_several_holders() {
            true => (1..=PARTS).map(part).collect(),
            false => vec![holder],
        };
        callers.extend([first, second]);
        callers
    }

    pub(crate) const fn terms(&self) -> Terms {
        Terms {
            expiry: self.expiry,
            cap: self.cap,
            at_least: self.at_least,
            lock_delay: self.lock_delay,
        }
    }

    /// Returns when a majority of the nodes is down.
    pub(crate) fn outage(&self) -> Option<Range<Millis>> {
        self.down
            .clone()
            .filter(|_| self.case.event != Event::Minority)
    }

    /// Returns when `caller` is not polled.
    pub(crate) const fn unpolled_period(&self, caller: &Caller) -> Range<Millis> {
        self.event_at - 200..caller.unpolled_until
    }
}
