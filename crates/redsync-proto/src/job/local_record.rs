//! Defines what one machine remembers of a job, for the case that the nodes lose it (protocol §12).
//!
//! All times are by the nodes' clock.

use core::time::Duration;

use crate::job::order::up_to;
use crate::{Given, Order, ScheduledTime, Timestamp};

/// A job's last run, its pause and its skip, as one machine has last seen them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalRecord {
    /// The last run that the machine has made or seen.
    pub run: Option<LocalRun>,
    /// Only its pause and its skip are stored.
    pub order: Order,
}

/// A run that the machine has made or seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalRun {
    /// The scheduled time, or with a period the start of the run.
    pub began: Duration,
    /// The machine's last call, which decides whether a job with a period is called often.
    pub called: Duration,
    /// [`Order::retried`] when the machine saw the run. A later retry voids it.
    pub retried: Option<Timestamp>,
    /// The [id](crate::token_id) of the record.
    pub id: u32,
}

impl LocalRecord {
    /// Returns the part of this record that still counts, with the `stored` order of the nodes merged in. A run may
    /// begin up to `lead` after their `clock`.
    ///
    /// SAFETY RULE (protocol §12): a part from a clock that was ahead does not count. It would stop the job until
    /// that time, and no order could outvote it.
    ///
    /// SAFETY RULE (protocol §12): a retry outvotes a run by its timestamp, and not by a clock.
    #[must_use]
    pub fn reconcile(self, stored: &Order, clock: Duration, lead: Duration) -> Self {
        let Self { run, mut order } = self;
        let latest = Some(Timestamp::new(clock + ScheduledTime::TOLERANCE)).max(stored.changed);
        order.pause.take_if(|pause| Some(pause.at) > latest);
        order.skip.take_if(|skip| Some(skip.at) > latest);

        let run = run.filter(|run| {
            let is_future = run.began > clock + lead || run.retried > latest;
            let is_void = stored.retried() > run.retried || stored.voids(run.id);
            !is_future && !is_void
        });
        let order = stored.merge(order);
        Self { run, order }
    }

    /// Returns only the pause that lasts beyond `now`, and the skip that was not taken back. `current` is the latest
    /// scheduled time. The run stays only if they call that off anyway, so that it can be named as the reason.
    #[must_use]
    pub fn orders_in_force(self, now: Duration, current: Option<ScheduledTime>) -> Self {
        let mut order = self.order;
        order
            .pause
            .take_if(|pause| pause.value.since_epoch() <= now);
        // A resumption moves the skip to its own moment, which is no scheduled time.
        if let Some(current) = current {
            (order.skip)
                .take_if(|skip| current.time < skip.value.time && skip.value.time < current.until);
        }
        let run = match current {
            Some(current) if order.calls_off(current) => self.run,
            _ => None,
        };
        Self { run, order }
    }

    /// Returns eight little-endian numbers of 48 bits: four for the run, and four for the order.
    pub fn to_bytes(self) -> [u8; 48] {
        let millis = |timestamp| Timestamp::encode(Some(timestamp));
        let run = self.run.map_or([0; 4], |run| {
            let [began, called] = [run.began, run.called].map(Timestamp::new).map(millis);
            [began, called, Timestamp::encode(run.retried), run.id.into()]
        });
        let (pause, skip) = (self.order.pause, self.order.skip);
        let pause = pause.map_or([0; 2], |it| [millis(it.at), millis(it.value)]);
        let skip = skip.map_or([0; 2], |it| [millis(it.at), it.value.time]);

        let numbers = [run, [pause[0], pause[1], skip[0], skip[1]]];
        core::array::from_fn(|index| numbers.as_flattened()[index / 6].to_le_bytes()[index % 6])
    }

    /// Reads [`to_bytes`](Self::to_bytes). Zeros mean that the machine knows nothing.
    pub fn from_bytes(bytes: [u8; 48]) -> Self {
        let [began, called, retried, id, paused, until, skipped, time] =
            core::array::from_fn(|index| {
                let [a, b, c, d, e, f] = bytes.as_chunks().0[index];
                u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
            });

        let run = u32::try_from(id).ok().filter(|_| began > 0);
        let mut order = Order::default();
        order.pause = given(paused, Timestamp::from_millis(until));
        order.skip = given(skipped, up_to(time));
        Self {
            run: run.map(|id| LocalRun {
                began: Duration::from_millis(began),
                called: Duration::from_millis(called),
                retried: Timestamp::decode(retried),
                id,
            }),
            order,
        }
    }
}

fn given<T>(millis: u64, value: T) -> Option<Given<T>> {
    Timestamp::decode(millis).map(|at| Given { at, value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_record_has_this_format_in_all_versions() {
        let numbers: [u64; 8] = [
            1_804_645_800_000,
            1_804_649_400_000,
            1_804_600_000_000,
            0xabcd_ef12,
            1_804_680_000_000,
            1_804_766_400_000,
            1_804_680_000_001,
            1_804_732_200,
        ];
        let bytes = core::array::from_fn(|index| (numbers[index / 6] >> (index % 6 * 8)) as u8);

        let copy = LocalRecord::from_bytes(bytes);
        let run = copy.run.unwrap();
        assert_eq!(
            [run.began, run.called],
            [numbers[0], numbers[1]].map(Duration::from_millis)
        );
        assert_eq!(run.retried, Some(Timestamp::from_millis(numbers[2])));
        assert_eq!(
            (run.id, copy.order.end()),
            (0xabcd_ef12, Some(1_804_766_400))
        );
        assert_eq!(copy.order.skip, given(numbers[6], up_to(numbers[7])));
        assert_eq!(copy.to_bytes(), bytes);
        assert_eq!(LocalRecord::from_bytes([0; 48]), LocalRecord::default());
    }
}
