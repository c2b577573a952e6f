//! The promises that a holder keeps its lock, and that a caller gets one, under strain.

use std::ops::Range;

use redsync_simulation::rules::SOON;
use redsync_simulation::{Millis, ensure};

use crate::exceptions as except;
use crate::history::{History, Hold, NEVER, Outcome, WaitMode};
use crate::scenario::{Effect, Fault, Kind};

/// While a majority has the lease and answers within a quarter of the expiry, only its maximum hold
/// time ends a guard.
pub(crate) fn work_keeps_its_lock(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    for hold in history.holds.iter().filter(|hold| hold.is_lost()) {
        let (call, lost_at) = (history.call_of(hold), hold.valid().end);
        let time = call.time.start..lost_at;
        let mut faulty = history.faulty_nodes(call.client, time.clone());
        // A job's `max_hold` includes the time for reading its records, which slow nodes lengthen.
        let has_earlier_cap = scenario.kind == Kind::Once && scenario.terms.cap.is_some();
        if scenario.renew && !has_earlier_cap && !call.was_polled_late() {
            let expiry = history.expiries(hold).min().unwrap_or_default();
            faulty.retain(|node| !history.is_only_slow(call.client, *node, &time, expiry));
        }

        let is_excused = except::A_BARE_MAJORITY_HAS_NO_RESERVE.applies_if(
            !faulty.is_empty()
                && !history.was_renewed_without(hold, &faulty)
                && history.lacked_reserve(hold),
        ) || except::LATE_CALLS_GET_LESS_TIME.applies_if(
            call.was_polled_late()
                && hold.samples[0].valid_until < hold.time.start + scenario.round_trip() * 3,
        );
        ensure!(
            lost_at >= history.due_until(hold) || is_excused,
            "call {} lost {} at {lost_at}",
            hold.call,
            hold.name
        );
    }
    Ok(())
}

/// A guard that renews has its lease on every node, once the faults are over.
pub(crate) fn holders_regain_their_reserve(history: &History) -> Result<(), String> {
    for hold in &history.holds {
        let recovery = history.recovery(hold);
        for sample in hold.samples.iter().filter(|sample| sample.is_valid()) {
            let since = sample.at.saturating_sub(recovery);
            let mut faults = history.scenario.faults.iter();
            ensure!(
                !sample.lease_ends.contains(&0)
                    || since <= hold.time.start
                    || faults.any(|fault| fault.overlaps(&(since..sample.at))),
                "call {} still lacks a lease of {}: {sample:?}",
                hold.call,
                hold.name
            );
        }
    }
    Ok(())
}

/// A call without a limit does not fail on nodes that answer within a quarter of the expiry.
pub(crate) fn slow_nodes_serve_callers(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    for (index, call) in history.calls.iter().enumerate() {
        let is_only_slow = |node| {
            history.is_only_slow(
                call.client,
                node,
                &(0..call.time.end),
                scenario.terms.expiry,
            )
        };
        ensure!(
            call.wait != WaitMode::Forever
                || !matches!(call.outcome, Outcome::Failed(_))
                || call.was_polled_late()
                || !(0..scenario.nodes).all(is_only_slow),
            "call {index} got {:?} at {}",
            call.outcome,
            call.time.end
        );
    }
    Ok(())
}

impl History {
    /// Returns true if `node` answers each request of `client` during `time` within a quarter of `expiry`.
    fn is_only_slow(
        &self,
        client: usize,
        node: usize,
        time: &Range<Millis>,
        expiry: Millis,
    ) -> bool {
        let scenario = &self.scenario;
        // Messages are under way, and votes are withheld, for a while after a fault.
        let time = time
            .start
            .saturating_sub(scenario.terms.quarantine() * 2 + SOON)..time.end;
        let faults = scenario.faults.iter().filter(|fault| {
            fault.clients.contains(&client) && fault.nodes.contains(&node) && fault.overlaps(&time)
        });
        faults.clone().all(|fault| {
            let together = faults.clone().filter(|it| it.overlaps(&fault.during));
            let delay: Option<Millis> = together.map(Fault::delay).sum();
            delay.is_some_and(|delay| delay + scenario.round_trip() <= expiry / 4)
        })
    }

    /// Returns true if a majority has renewed `hold` that contains none of the `faulty` nodes.
    fn was_renewed_without(&self, hold: &Hold, faulty: &[usize]) -> bool {
        let scenario = &self.scenario;
        hold.samples.iter().any(|sample| {
            let healthy = (0..scenario.nodes).filter(|node| !faulty.contains(node));
            // A lease that ends much later or earlier than the guard is a handover, and no renewal.
            let latest = sample.valid_until
                + scenario.terms.lock_delay
                + scenario.terms.expiry / 100
                + scenario.round_trip() * 2;
            let renewed = healthy.filter(|node| {
                let earliest = (sample.valid_until + scenario.terms.lock_delay)
                    .max(hold.samples[0].lease_ends[*node] + 1);
                (earliest..=latest).contains(&sample.lease_ends[*node])
            });
            renewed.count() >= scenario.majority()
                && sample.at + scenario.round_trip() < hold.valid().end
        })
    }

    /// Returns true if a fault has hit `hold` before it had all its leases, or has left too few nodes
    /// that had recovered from their own faults.
    fn lacked_reserve(&self, hold: &Hold) -> bool {
        let (scenario, recovery) = (&self.scenario, self.recovery(hold));
        let mut starts = scenario
            .faults
            .iter()
            .map(|fault| fault.during.start.max(hold.time.start));
        starts.any(|at| {
            let recent = at.saturating_sub(recovery)..at;
            let is_out = |node: &usize| {
                scenario
                    .faults
                    .iter()
                    .any(|fault| fault.nodes.contains(node) && fault.overlaps(&recent))
            };
            let tolerated = match recent.start <= hold.time.start {
                true => 0,
                false => scenario.nodes - scenario.majority(),
            };
            at <= hold.valid().end && (0..scenario.nodes).filter(is_out).count() > tolerated
        })
    }

    /// Returns how long `hold` may lack a lease after a fault, or after it has begun.
    fn recovery(&self, hold: &Hold) -> Millis {
        let scenario = &self.scenario;
        if scenario.terms.cap.is_some() {
            return NEVER;
        }

        // A former holder, or a waiter that is cut off, may leave a lease that has to expire first.
        let may_leave_leases = scenario.terms.at_least + scenario.terms.lock_delay > 0
            || scenario
                .faults
                .iter()
                .any(|fault| fault.effect != Effect::Restart);
        let longest_lease = scenario.terms.expiry * if scenario.extends { 3 } else { 1 };
        let leftover = match except::LEFTOVER_LEASES_EXPIRE_FIRST.applies_if(may_leave_leases) {
            true => longest_lease + scenario.terms.quarantine(),
            false => 0,
        };
        self.expiries(hold).max().unwrap_or_default() + leftover
    }

    fn expiries(&self, hold: &Hold) -> impl Iterator<Item = Millis> {
        let extended = hold.extensions.iter().map(|it| it.expiry);
        extended.chain([self.scenario.terms.expiry])
    }

    /// Returns until when `hold` must stay valid if the nodes answer.
    fn due_until(&self, hold: &Hold) -> Millis {
        let scenario = &self.scenario;
        let Some(capped) = self.terms().capped_between(hold.time.start) else {
            return NEVER;
        };

        let margin = scenario.terms.expiry / 8 + scenario.round_trip() * 3;
        let by_cap = capped.start.saturating_sub(scenario.round_trip() * 3);
        let by_cap = if except::LATE_CALLS_GET_LESS_TIME
            .applies_if(self.call_of(hold).was_polled_late() && !scenario.renew)
        {
            0
        } else {
            by_cap
        };
        let extended = hold.extensions.iter().fold(by_cap, |due, extension| {
            let end = (extension.time.start + extension.expiry).saturating_sub(margin);
            if extension.result == Some(Ok(())) {
                end
            } else {
                end.min(due)
            }
        });
        if scenario.renew {
            extended.max(by_cap)
        } else {
            extended
        }
    }
}
