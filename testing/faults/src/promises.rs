//! The promises of the manual, checked on the history of one simulation.
//!
//! Safety holds under any faults, except as the manual says. The promises about progress apply
//! where no fault could get in the way.

use std::ops::Range;

use redsync::ErrorKind;
use redsync_simulation::rules::{EARLY, Ending, SOON, Terms};
use redsync_simulation::{Millis, ensure};

use crate::exceptions as except;
use crate::history::{Call, History, Hold, NEVER, Outcome, WaitMode};
use crate::holding::{holders_regain_their_reserve, slow_nodes_serve_callers, work_keeps_its_lock};
use crate::log::{the_log_explains_waits_for_restarts, the_log_shows_the_losses_of_callers};
use crate::scenario::{Effect, Fault, Kind};

pub(crate) const PROMISES: [(&str, Check); 19] = [
    ("holders exclude each other", holders_exclude_each_other),
    ("a majority backs each guard", a_majority_backs_each_guard),
    ("promised time stays", promised_time_stays),
    ("work keeps its lock", work_keeps_its_lock),
    ("holders regain their reserve", holders_regain_their_reserve),
    ("slow nodes serve callers", slow_nodes_serve_callers),
    ("losses are reported once", losses_are_reported_once),
    ("caps are kept", caps_are_kept),
    ("minimum holds are kept", minimum_holds_are_kept),
    ("fences grow", fences_grow),
    ("counters follow the time", counters_follow_the_time),
    ("jobs run once", jobs_run_once),
    ("limits are kept", limits_are_kept),
    ("errors tell the truth", errors_tell_the_truth),
    ("waiters start promptly", waiters_start_promptly),
    ("waiters keep their order", waiters_keep_their_order),
    ("nothing is left", nothing_is_left),
    (
        "the log shows the losses of callers",
        the_log_shows_the_losses_of_callers,
    ),
    (
        "the log explains waits for restarts",
        the_log_explains_waits_for_restarts,
    ),
];

/// Checks one promise. The error describes the first violation.
type Check = fn(&History) -> Result<(), String>;

fn holders_exclude_each_other(history: &History) -> Result<(), String> {
    for (earlier, later) in history.rivals() {
        ensure!(
            later.time.start >= earlier.valid().end || history.may_miss(earlier, later),
            "call {} got {} at {}, beside call {}",
            later.call,
            later.name,
            later.time.start,
            earlier.call
        );
    }
    Ok(())
}

/// A majority has the lease for as long as the guard's `remaining()` says.
fn a_majority_backs_each_guard(history: &History) -> Result<(), String> {
    for hold in &history.holds {
        ensure!(
            hold.samples[0].is_valid(),
            "call {} got a lost guard",
            hold.call
        );
        for sample in hold.samples.iter().filter(|sample| sample.is_valid()) {
            ensure!(
                history.is_backed(hold, &sample.lease_ends, sample.at..sample.valid_until),
                "call {} trusts more than the nodes have: {sample:?}",
                hold.call
            );
        }
    }
    Ok(())
}

/// Only the caller or a loss of data shortens a guard's validity, or what an extension has set on the nodes.
fn promised_time_stays(history: &History) -> Result<(), String> {
    for hold in &history.holds {
        for pair in hold.samples.windows(2) {
            let [before, after] = pair else { continue };
            let is_callers_change = before.is_extending || after.is_extending;
            ensure!(
                after.valid_until >= before.valid_until
                    || is_callers_change
                    || history
                        .data_losses(history.call_of(hold).time.start..after.at)
                        .next()
                        .is_some(),
                "call {} was valid until {}, but at {} only until {}",
                hold.call,
                before.valid_until,
                after.at,
                after.valid_until
            );
        }

        let is_reordered = history.reordered_tokens.contains(&hold.token);
        for sample in hold
            .samples
            .iter()
            .filter(|sample| !sample.is_extending && sample.is_valid())
        {
            let Some(extension) = hold.extensions[..sample.extensions].last() else {
                continue;
            };
            let promised = sample.at..extension.time.start + extension.expiry;
            ensure!(
                extension.result != Some(Ok(()))
                    || promised.is_empty()
                    || history.is_backed(hold, &sample.lease_ends, promised.clone())
                    || except::OLDER_REQUESTS_ARRIVE_LATE.applies_if(is_reordered),
                "call {} has extended its lock until {}, but the nodes have less: {sample:?}",
                hold.call,
                promised.end
            );
        }
    }
    Ok(())
}

fn losses_are_reported_once(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    for (index, call) in history.calls.iter().enumerate() {
        let holds = || history.holds.iter().filter(move |hold| hold.call == index);
        let is_lost = holds().any(Hold::is_lost);
        // A guard may also be lost while its release waits for a connection.
        let may_be_lost = is_lost || !history.is_calm(call.client, call.time.start..NEVER);
        // A job's lock may be lost before its caller gets the turn.
        ensure!(
            (usize::from(is_lost)..=usize::from(may_be_lost)).contains(&call.reported_losses)
                || (scenario.kind == Kind::Once && call.reported_losses > 0),
            "call {index} got {} calls of `on_lost`",
            call.reported_losses
        );
    }
    Ok(())
}

/// Without renewal or with `max_hold`, only the caller prolongs a guard.
fn caps_are_kept(history: &History) -> Result<(), String> {
    for hold in &history.holds {
        let Some(capped) = history.terms().capped_between(hold.time.start) else {
            continue;
        };
        for sample in &hold.samples {
            let extensions = hold.extensions[..sample.extensions].iter();
            let latest = extensions
                .map(|it| it.time.end + it.expiry)
                .fold(capped.end, Millis::max);
            ensure!(
                sample.valid_until <= latest.max(sample.at),
                "call {} is valid until {}, but its cap is {latest}",
                hold.call,
                sample.valid_until
            );
        }
    }
    Ok(())
}

/// `hold_at_least` and `lock_delay` keep the next holder out.
fn minimum_holds_are_kept(history: &History) -> Result<(), String> {
    for (earlier, later) in history.rivals() {
        let ending = earlier.ending.unwrap_or(Ending::Lost);
        let closed_until = history.terms().closed_until(&earlier.valid(), ending);
        let release = history.call_of(earlier).time.start..closed_until;
        // A lost lock stays closed without any request.
        let may_have_failed = ending != Ending::Lost
            && earlier.unlocked != Some(Ok(()))
            && !history.is_calm(history.call_of(earlier).client, release);
        ensure!(
            later.time.start >= closed_until
                || history.may_miss(earlier, later)
                || except::OLDER_REQUESTS_CUT_HOLDS
                    .applies_if(history.reordered_tokens.contains(&earlier.token))
                || except::HOLDS_NEED_THE_NODES.applies_if(may_have_failed),
            "call {} got {} at {}, but call {} has closed it until {closed_until}",
            later.call,
            later.name,
            later.time.start,
            earlier.call
        );
    }
    Ok(())
}

fn fences_grow(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    for (earlier, later) in history
        .rivals()
        .filter(|(earlier, later)| later.fence <= earlier.fence)
    {
        let Some(fence) = later.fence else {
            ensure!(!scenario.is_fenced, "call {} has no fence", later.call);
            continue;
        };

        let calls = history
            .call_of(earlier)
            .time
            .start
            .min(history.call_of(later).time.start);
        let is_excused = history.data_losses(calls..later.time.start).any(|loss| {
            let at = loss.during.end;
            // A client's clock takes a counter at most a second ahead, or starts it a second behind.
            let is_near = earlier
                .fence
                .is_some_and(|it| it.as_u64() <= fence.as_u64() + 2_000_000);
            let has_wrong_clock =
                scenario.has_far_counters() || (scenario.wrong_clock.is_some() && is_near);
            let was_in_flight = history
                .tokens_at_data_loss
                .contains(&(later.token.clone(), at))
                || history
                    .requests_at_data_loss
                    .contains(&(later.name.clone(), at));
            except::FENCES_NEED_RIGHT_CLOCKS.applies_if(has_wrong_clock)
                || except::CALLS_IN_FLIGHT_HAVE_OLD_FENCES.applies_if(was_in_flight)
        });
        ensure!(
            is_excused,
            "call {} got the fence {fence} of {} at {}, after call {} had {:?}",
            later.call,
            later.name,
            later.time.start,
            earlier.call,
            earlier.fence
        );
    }
    Ok(())
}

/// No client's clock takes a counter more than a second ahead of the node's time, and each attempt
/// proposes the time at which it begins.
fn counters_follow_the_time(history: &History) -> Result<(), String> {
    ensure!(
        history.counter_lead <= 1_000 || history.scenario.has_far_counters(),
        "a counter was {} ms ahead",
        history.counter_lead
    );
    // A new token that proposes an old time would get a low fence after a loss of data.
    let scenario = &history.scenario;
    ensure!(
        history.proposal_lag <= scenario.request_timeout()
            || scenario.wrong_clock.is_some()
            || scenario.polls_calls_late
            || scenario
                .faults
                .iter()
                .any(|fault| matches!(fault.effect, Effect::Stops(_))),
        "a token proposed a time {} ms before its own",
        history.proposal_lag
    );
    Ok(())
}

/// A job that is recorded does not run again too early, and a call skips it only after a run.
fn jobs_run_once(history: &History) -> Result<(), String> {
    let (period, calls) = (history.scenario.period(), history.calls.iter().enumerate());
    let runs = || {
        calls
            .clone()
            .filter(|(_, call)| call.outcome == Outcome::Acquired)
    };
    for (index, call) in calls.clone() {
        let repeats = |run: &Call| {
            run.recorded_at
                .is_some_and(|at| at <= call.time.end && run.time.end < call.time.end)
                && call.time.end < run.time.start + period * 2 / 3
                && history
                    .data_losses(run.time.start.min(call.time.start)..call.time.end)
                    .next()
                    .is_none()
        };
        match call.outcome {
            Outcome::Acquired => ensure!(
                !runs().any(|(_, run)| repeats(run)),
                "call {index} repeated the job"
            ),
            Outcome::Skipped => ensure!(
                runs().any(|(_, run)| run.time.end <= call.time.end),
                "call {index} skipped a job that has not run"
            ),
            _ => {}
        }
    }
    Ok(())
}

/// Each call ends: neither after its limit, nor with an error before it.
fn limits_are_kept(history: &History) -> Result<(), String> {
    let timeout = history.scenario.request_timeout();
    for (index, call) in history.calls.iter().enumerate() {
        ensure!(call.outcome != Outcome::Pending, "call {index} hangs");
        let took = call.time.end - call.time.start;
        let (WaitMode::UpTo(limit) | WaitMode::PollUpTo(limit)) = call.wait else {
            // A wait without a limit outlasts an outage of one expiry.
            let has_failed =
                call.wait == WaitMode::Forever && matches!(call.outcome, Outcome::Failed(_));
            ensure!(
                !has_failed
                    || took + EARLY >= history.scenario.terms.expiry
                    || history.is_job_in_doubt(call),
                "call {index} gave up after {took} ms, without a limit"
            );
            continue;
        };

        let first_try = if except::FIRST_TRIES_OUTLAST_THE_LIMIT
            .applies_if(limit < SOON || history.scenario.kind == Kind::Once)
        {
            // Amid faults, a try may find a split vote several times.
            let is_calm = history.is_calm(call.client, call.time.clone());
            timeout * if is_calm { 3 } else { 12 }
        } else if history.is_calm(call.client, call.time.clone()) {
            0
        } else {
            timeout
        };
        let rereads = except::JOBS_REREAD_THEIR_RECORDS.applies_if(
            history.scenario.kind == Kind::Once && !history.is_calm(call.client, call.time.clone()),
        );
        let rereading = if rereads {
            history.scenario.terms.expiry
        } else {
            0
        };
        // One reading comes before the lock, and the last retry may begin at the end of the expiry.
        let readings = if rereads && limit < SOON {
            2 * 5 * timeout
        } else {
            0
        };
        let is_stopped =
            history.scenario.faults.iter().any(|fault| {
                matches!(fault.effect, Effect::Stops(_)) && fault.overlaps(&call.time)
            });
        ensure!(
            took <= limit + SOON + first_try + rereading + readings
                || call.was_polled_late()
                || is_stopped,
            "call {index} took {took} ms, with a limit of {limit} ms"
        );
        let is_exhausted = call.outcome == Outcome::Failed(ErrorKind::ValidityExhausted)
            && history.lacks_majority(call.client, call.time.clone());
        ensure!(
            took + EARLY >= if rereads { limit.min(rereading) } else { limit }
                || !matches!(call.outcome, Outcome::Failed(_))
                || history.is_job_in_doubt(call)
                || except::LATE_GRANTS_END_THE_WAIT.applies_if(is_exhausted),
            "call {index} gave up after {took} ms, with a limit of {limit} ms"
        );
    }
    Ok(())
}

fn errors_tell_the_truth(history: &History) -> Result<(), String> {
    for (index, call) in history.calls.iter().enumerate() {
        let Outcome::Failed(kind) = call.outcome else {
            continue;
        };
        let is_disturbed =
            call.was_polled_late() || history.lacks_majority(call.client, call.time.clone());
        let is_hurried = matches!(call.wait, WaitMode::UpTo(_) | WaitMode::PollUpTo(_));
        let is_true = match kind {
            ErrorKind::Taken => call.wait != WaitMode::Forever || is_disturbed,
            ErrorKind::NoQuorum => is_disturbed || history.is_job_in_doubt(call) || is_hurried,
            ErrorKind::ValidityExhausted => is_disturbed || is_hurried,
            ErrorKind::Lost => history.scenario.kind == Kind::Once && is_disturbed,
            _ => false,
        };
        ensure!(is_true, "call {index} got {kind:?} at {}", call.time.end);
    }

    for hold in history.holds.iter().filter(|hold| {
        history.is_calm(
            history.call_of(hold).client,
            history.call_of(hold).time.start..NEVER,
        )
    }) {
        let is_lost = history
            .holds
            .iter()
            .any(|other| other.call == hold.call && other.is_lost());
        let mut results = hold
            .extensions
            .iter()
            .map(|it| it.result)
            .chain([hold.unlocked])
            .flatten();
        ensure!(
            is_lost || results.all(|result| result.is_ok()),
            "call {} could not extend or release {}",
            hold.call,
            hold.name
        );
    }
    Ok(())
}

/// Without faults, no caller stays in the queue beside a free lock.
fn waiters_start_promptly(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    if !scenario.faults.is_empty()
        || except::IGNORED_CALLS_DELAY_OTHERS.applies_if(scenario.polls_calls_late)
    {
        return Ok(());
    }

    let capacity = match scenario.kind {
        Kind::Semaphore {
            slots,
            takes_many: false,
        } if !except::SOME_WAITERS_GET_NO_OFFERS
            .applies_if(scenario.barging || !scenario.has_pushes) =>
        {
            slots as usize
        }
        _ => 1,
    };
    let polling = if scenario.has_pushes { 0 } else { 1_000 };
    let agreeing = if except::FAR_COUNTERS_DELAY_A_GRANT.applies_if(scenario.has_far_counters()) {
        scenario.request_timeout()
    } else {
        0
    };
    // A `lock_all` that polls keeps its earlier locks until its next try.
    let collecting = match scenario.kind == Kind::LockAll && scenario.has_limits {
        true => scenario.terms.expiry / 20,
        false => 0,
    };
    let slack = SOON + scenario.round_trip() * 10 + polling + agreeing + collecting;
    let taken: Vec<_> = history
        .holds
        .iter()
        .map(|hold| {
            let closed_until = history
                .terms()
                .closed_until(&hold.valid(), hold.ending.unwrap_or(Ending::Lost));
            // With a lock delay, nobody releases a lost lock.
            let expires = hold
                .samples
                .iter()
                .flat_map(|sample| &sample.lease_ends)
                .max();
            let expires = expires.filter(|_| hold.is_lost() && scenario.terms.lock_delay > 0);
            hold.time.start..closed_until.max(*expires.unwrap_or(&hold.time.end)) + slack
        })
        .collect();

    let may_step_aside = |call| {
        except::OVERLOAD_DELAYS_WAITERS
            .applies_if(scenario.cancels_calls && history.may_assume_overload(call))
    };
    for (index, call) in history
        .calls
        .iter()
        .enumerate()
        .filter(|(_, call)| call.wait.queues() && !may_step_aside(call))
    {
        // The fewest locks are taken when the wait begins to count, or just after a lock has ended.
        let waiting = call.time.start + slack..call.time.end;
        for at in taken
            .iter()
            .map(|it| it.end)
            .chain([waiting.start])
            .filter(|at| waiting.contains(at))
        {
            ensure!(
                taken.iter().filter(|it| it.contains(&at)).count() >= capacity,
                "call {index} waited beside a free lock at {at}"
            );
        }
    }
    Ok(())
}

/// Without faults, no caller overtakes one that has queued earlier for the same lock.
fn waiters_keep_their_order(history: &History) -> Result<(), String> {
    let scenario = &history.scenario;
    let Terms {
        at_least,
        lock_delay,
        ..
    } = scenario.terms;
    // Permits of different slots may arrive a few round trips apart.
    let tolerance = match scenario.kind {
        Kind::Mutex | Kind::ReadWrite | Kind::Election => 0,
        Kind::Semaphore { .. } if scenario.nodes == 1 && !scenario.has_limits => {
            scenario.round_trip() * 4 + 50
        }
        _ => NEVER,
    };
    if tolerance == NEVER
        || !scenario.faults.is_empty()
        || except::IGNORED_CALLS_DELAY_OTHERS.applies_if(scenario.polls_calls_late)
        || except::BARGING_HAS_NO_ORDER.applies_if(scenario.barging)
        || except::FREE_LOCKS_HAVE_NO_ORDER.applies_if(at_least > 0 || lock_delay > 0)
    {
        return Ok(());
    }

    let calls = history.calls.iter().enumerate();
    for (index, waiter) in calls
        .clone()
        .filter(|(_, call)| call.wait == WaitMode::Forever)
    {
        for (other, later) in calls
            .clone()
            .skip(index + 1)
            .filter(|(_, call)| call.outcome == Outcome::Acquired)
        {
            let is_close = later.time.start <= waiter.time.start + scenario.round_trip() * 2 + 1;
            let has_expired = |hold: &Hold| hold.is_lost() && waiter.time.contains(&hold.time.end);
            ensure!(
                later.time.end + tolerance >= waiter.time.end
                    || (waiter.is_reader && later.is_reader)
                    || except::OVERLOAD_DELAYS_WAITERS
                        .applies_if(history.may_assume_overload(waiter))
                    || except::CLOSE_ARRIVALS_HAVE_NO_ORDER.applies_if(is_close)
                    || except::FREE_LOCKS_HAVE_NO_ORDER
                        .applies_if(history.holds.iter().any(has_expired)),
                "call {other} overtook call {index} at {}",
                later.time.end
            );
        }
    }
    Ok(())
}

fn nothing_is_left(history: &History) -> Result<(), String> {
    ensure!(
        history.leftovers.is_empty(),
        "{}",
        history.leftovers.join("; ")
    );
    Ok(())
}

/// # What the faults and the options allow
impl History {
    pub(crate) fn terms(&self) -> Terms {
        match except::JOBS_HAVE_NO_MINIMUM_HOLD.applies_if(self.scenario.kind == Kind::Once) {
            true => Terms {
                at_least: 0,
                ..self.scenario.terms
            },
            false => self.scenario.terms,
        }
    }

    fn data_losses(&self, time: Range<Millis>) -> impl Iterator<Item = &Fault> {
        self.scenario
            .faults
            .iter()
            .filter(move |fault| fault.loses_data() && fault.overlaps(&time))
    }

    /// Returns true if a majority has a lease for all of `time`, or would have it but for a loss of data.
    fn is_backed(&self, hold: &Hold, lease_ends: &[Millis], time: Range<Millis>) -> bool {
        let backs = |(node, end): &(usize, &Millis)| {
            **end >= time.end
                || self
                    .data_losses(self.call_of(hold).time.start..time.start)
                    .any(|loss| loss.nodes.contains(node))
        };
        lease_ends.iter().enumerate().filter(backs).count() >= self.scenario.majority()
    }

    /// Returns true if the call of `later` cannot know of the leases of `earlier`, because nodes have lost them.
    fn may_miss(&self, earlier: &Hold, later: &Hold) -> bool {
        let (scenario, call) = (&self.scenario, self.call_of(later));
        let since = self.call_of(earlier).time.start.min(call.time.start);
        let has_long_lease = [earlier, later]
            .iter()
            .flat_map(|hold| &hold.extensions)
            .any(|it| it.expiry > scenario.terms.expiry);

        self.data_losses(since..later.time.start).any(|loss| {
            except::KEYS_DISAPPEAR_UNNOTICED.applies_if(loss.effect == Effect::Flush)
                || except::LONG_LEASES_OUTLAST_THE_RESTART_GUARD.applies_if(has_long_lease)
        })
    }

    /// Returns the nodes whose faults may affect `client` during `time`.
    pub(crate) fn faulty_nodes(&self, client: usize, time: Range<Millis>) -> Vec<usize> {
        let affects = |fault: &&Fault| {
            let lasts = match fault.effect {
                Effect::Delay(most)
                | Effect::Reorder(most)
                | Effect::Slow(most)
                | Effect::Stops(most) => most * 2,
                Effect::Restart => self.scenario.terms.quarantine(),
                Effect::Crash => NEVER / 2,
                _ => 0,
            };
            let start = time.start.saturating_sub(lasts + SOON);
            fault.clients.contains(&client) && fault.overlaps(&(start..time.end))
        };
        let faults: Vec<_> = self.scenario.faults.iter().filter(affects).collect();
        (0..self.scenario.nodes)
            .filter(|node| faults.iter().any(|fault| fault.nodes.contains(node)))
            .collect()
    }

    fn is_calm(&self, client: usize, time: Range<Millis>) -> bool {
        self.faulty_nodes(client, time).is_empty()
    }

    fn lacks_majority(&self, client: usize, time: Range<Millis>) -> bool {
        self.scenario.nodes - self.faulty_nodes(client, time).len() < self.scenario.majority()
    }

    /// Returns true if the client of `call` has seen three callers give up or be cancelled by its end.
    fn may_assume_overload(&self, call: &Call) -> bool {
        let is_cancelled = |index| {
            self.holds
                .iter()
                .any(|hold| hold.call == index && hold.ending == Some(Ending::Cancelled))
        };
        let gave_up = self.calls.iter().enumerate().filter(|(index, other)| {
            other.client == call.client
                && other.time.end <= call.time.end
                && (other.outcome != Outcome::Acquired || is_cancelled(*index))
        });
        gave_up.count() >= 3
    }

    /// Returns true if a restarted node may keep `call` from knowing whether its job has run.
    fn is_job_in_doubt(&self, call: &Call) -> bool {
        self.scenario.kind == Kind::Once && self.data_losses(0..call.time.end).next().is_some()
    }
}
