//! Takes a lock for a subcommand. The library does the waiting. Beside it, this module shows the
//! `progress`.

mod progress;
mod quarantine;

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use redsync::inspect::{Holder, Inspection, TimeLeft};
use redsync::node::{OwnerLabel, Payload, drawn_reader_token, drawn_token, this_process};
use redsync::{Error, ErrorKind, Guard, Guards, LockOptions, NodeError, Permit, Token, Wait};
use redsync_proto::words::in_words;
use redsync_proto::words::{Message, quoted};
use redsync_proto::{QuarantineOption, QuarantineRule};
use tokio::time::{sleep, timeout};

use crate::cli::{AcquireArgs, RunArgs};
use crate::exit::Exit;
use crate::nesting;
use crate::report::{Failure, Report};
use crate::show::fence;
use crate::show::slots::{HOLDS_THE_NAME, plain_holder};
use crate::show::time::now_in_millis;
use crate::store::nodes::Client;
use crate::store::origin::Origin;
use crate::store::risks;

/// How long the client keeps the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldPolicy {
    /// Until it expires: nothing renews it.
    UntilExpiry,
    /// As long as the guard renews it, and at most for `at_most`. After a release, it stays closed
    /// until `at_least` is over.
    Renewed {
        at_least: Option<Duration>,
        at_most: Option<Duration>,
    },
}

impl HoldPolicy {
    /// Returns true if the guard renews the lock at all. It does not if `at_most` ends with the
    /// first lease.
    fn renews(self, expiry: Duration) -> bool {
        match self {
            Self::UntilExpiry => false,
            Self::Renewed { at_most, .. } => at_most.is_none_or(|most| most > expiry),
        }
    }
}

impl AcquireArgs {
    pub(crate) fn expiry(&self) -> Duration {
        self.expiry.unwrap_or(LockOptions::DEFAULT_EXPIRY)
    }

    /// Returns how long the nodes keep a lease.
    fn lease(&self) -> Duration {
        self.expiry()
            .saturating_add(self.lock_delay.unwrap_or_default())
    }

    pub(crate) fn has_lock_delay(&self) -> bool {
        self.lock_delay.is_some_and(|delay| !delay.is_zero())
    }

    /// Returns the exit for a lock that is still held when the wait ends.
    pub(crate) fn taken_exit(&self) -> Exit {
        self.conflict_exit_code.map_or(Exit::Taken, Exit::Conflict)
    }

    /// Returns true if a lease outlasts the usual quarantine after a restart.
    pub(crate) fn is_long_lease(&self) -> bool {
        self.lease() > QuarantineRule::LONGEST_WAIT
    }
}

/// Takes the lock, and waits for it as the arguments say. If a signal makes the caller drop this future,
/// background tasks leave the queue and release leases; `dispatch` waits for them.
pub(crate) async fn acquire(
    client: &Client,
    name: &str,
    args: &AcquireArgs,
    policy: HoldPolicy,
    report: &Report,
) -> Result<Guard, Failure> {
    Ok(acquire_for_job(client, name, args, policy, report).await?.0)
}

/// As [`acquire`]. Also returns true if a whole wait ran out before the one that got the guard.
pub(crate) async fn acquire_for_job(
    client: &Client,
    name: &str,
    args: &AcquireArgs,
    policy: HoldPolicy,
    report: &Report,
) -> Result<(Guard, bool), Failure> {
    let wait = Waiting::begin(client, vec![name], args, policy).await?;
    let calls = Cell::new(0);

    let lock = client.redsync.rw_mutex(name);
    let mutex = if args.shared {
        lock.read()
    } else {
        lock.write()
    };
    let mutex = mutex.with(wait.options()?);

    let locking = async |limit| {
        calls.set(calls.get() + 1);
        let mutex = mutex.clone().wait(limit);
        if args.no_fence {
            mutex.lock().await
        } else {
            mutex.fenced().lock().await.map(Guard::from)
        }
    };
    let guard = wait.complete(locking, report).await?;
    Ok((guard, calls.get() > 1 && !args.gives_up_at_once()))
}

/// Takes all locks called `names`, as [`acquire`] takes one.
pub(crate) async fn acquire_all(
    client: &Client,
    names: Vec<&str>,
    args: &AcquireArgs,
    policy: HoldPolicy,
    report: &Report,
) -> Result<Guards, Failure> {
    let wait = Waiting::begin(client, names, args, policy).await?;

    let locks = client.redsync.lock_all(&wait.names).with(wait.options()?);

    let locking = async |limit| {
        let locks = locks.clone().wait(limit);
        if args.no_fence {
            locks.lock().await
        } else {
            locks.fenced().lock().await.map(Guards::from)
        }
    };
    wait.complete(locking, report).await
}

/// Takes as many of the `slots` of a semaphore as the command needs.
pub(crate) async fn acquire_slots(
    client: &Client,
    run: &RunArgs,
    slots: u32,
    policy: HoldPolicy,
    report: &Report,
) -> Result<Guards, Failure> {
    let name = run.name.as_str();
    let args = &run.acquire;
    let permits = run.permits.unwrap_or(1);

    // A wait with a limit cannot deadlock.
    if !args.has_wait_limit() {
        nesting::refuse_full(client, name, (slots, permits)).await?;
    }

    let wait = Waiting {
        slots: Some(slots),
        ..Waiting::begin(client, vec![name], args, policy).await?
    };

    let semaphore = client.redsync.semaphore(name, slots).with(wait.options()?);
    let acquiring = async |limit| {
        let semaphore = semaphore.clone().wait(limit);
        if args.no_fence {
            semaphore
                .acquire_many(permits)
                .await
                .map(Permit::into_guards)
        } else {
            semaphore
                .fenced()
                .acquire_many(permits)
                .await
                .map(|permit| permit.into_guards().into())
        }
    };

    let failure = match wait.complete(acquiring, report).await {
        // Only waiters take the lock `name`, so its holder cannot be why a single attempt failed.
        Err(failure)
            if matches!(failure.exit, Exit::Taken | Exit::Conflict(_))
                && !args.gives_up_at_once() =>
        {
            failure
        }
        outcome => return outcome,
    };

    let holder = timeout(INSPECT_INTERVAL, plain_holder(client, name))
        .await
        .ok()
        .flatten();
    let holder =
        holder.filter(|holder| !wait.tokens.contains(holder.token()) && !holder.seems_no_lock());
    Err(match holder {
        Some(holder) => failure.with_message(
            Message::new(format!(
                "semaphore {} has free slots, but {holder} {HOLDS_THE_NAME}",
                quoted(name)
            ))
            .with_fix("pass --slots everywhere, or use two names"),
        ),
        None => failure,
    })
}

/// Converts the error that ended a wait into a failure, with advice and the exit code of `-E`.
fn explain_refusal(error: Error, wait: &Waiting<'_>, began: Instant) -> Failure {
    let args = wait.args;
    let waited = began.elapsed();

    let will_vote = |node: &NodeError| matches!(node, NodeError::Withheld { wait: Some(_), .. });
    let will_pass = !error.nodes().is_empty() && error.nodes().iter().all(will_vote);
    let is_withheld = error.kind() == ErrorKind::NoQuorum && error.nodes().iter().any(will_vote);

    let fence_advice = fence::advice(&error, &wait.client.prefix);
    let way_out = NodeError::way_out_of_pause(error.nodes());
    let failure = Failure::from(error);
    if let Some(advice) = fence_advice {
        return failure.with_next_step(advice);
    }
    if let Some(LongQuarantine { reason, fix, .. }) = wait.long_quarantine().filter(|_| is_withheld)
    {
        return failure
            .with(&reason)
            .with_next_step(format!("{fix}{way_out}"));
    }

    if will_pass {
        let step = if args.gives_up_at_once() {
            "try again after that time, or omit --try to wait"
        } else {
            "try again after that time"
        };
        return failure.with_next_step(format!("{step}{way_out}"));
    }

    if failure.exit != Exit::Taken {
        return failure;
    }

    let mut failure = failure;
    failure.exit = args.taken_exit();
    if waited < NOTICEABLE_WAIT {
        return failure;
    }
    failure.with(&format!(" (waited {})", in_words(waited)))
}

/// The tokens that this call has generated, the latest last. They identify its queue entry among
/// waiters with the same label, and the locks that it already holds.
#[derive(Clone, Default)]
struct OwnTokens(Arc<Mutex<VecDeque<String>>>);

impl OwnTokens {
    /// Generates and remembers a new token for the next attempt.
    fn generate(
        &self,
        owner: &OwnerLabel,
        payload: Option<&Payload>,
        renews: bool,
        shares: bool,
        origin: Origin,
    ) -> String {
        let draw = if shares {
            drawn_reader_token
        } else {
            drawn_token
        };

        let token = draw(owner, now_in_millis(), renews);
        let token = payload.map_or_else(|| token.clone(), |payload| token.with_payload(payload));
        let token = origin.tag(token.as_str());

        let mut tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if tokens.len() == MAX_TOKENS {
            tokens.pop_front();
        }
        tokens.push_back(token.clone());
        token
    }

    /// Returns the latest token, in the form in which `inspection` shows it.
    fn latest_in(&self, inspection: &Inspection) -> String {
        let tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = tokens.back().map_or_default(String::as_str);
        let mut shown = inspection.nodes().iter().flat_map(|node| {
            let holder = node.answer.iter().flatten().map(|holder| holder.token());
            holder.chain(node.queue.iter().map(|entry| entry.token()))
        });
        shown
            .find(|shown| Token::is_form_of(shown, latest))
            .unwrap_or(latest)
            .to_owned()
    }

    fn contains(&self, token: &str) -> bool {
        let tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.iter().any(|own| Token::is_form_of(token, own))
    }
}

/// Why a quarantine is longer than usual, and what to do.
struct LongQuarantine {
    option: &'static str,
    /// The end of a message about restarted nodes.
    reason: String,
    fix: &'static str,
}

/// Locks that the client waits for.
struct Waiting<'a> {
    client: &'a Client,
    /// In the order in which the client waits for them.
    names: Vec<&'a str>,
    args: &'a AcquireArgs,
    policy: HoldPolicy,
    /// The number of slots, if the name is a semaphore's.
    slots: Option<u32>,
    tokens: OwnTokens,
    /// True once the wait has warned that a key does not seem to be a lock.
    has_warned_of_key: Cell<bool>,
}

impl<'a> Waiting<'a> {
    /// Prepares the wait for `names`. Fails if it would deadlock.
    async fn begin(
        client: &'a Client,
        mut names: Vec<&'a str>,
        args: &'a AcquireArgs,
        policy: HoldPolicy,
    ) -> Result<Self, Failure> {
        names.sort_unstable();
        names.dedup();

        // A wait with a limit cannot deadlock.
        if !args.has_wait_limit() {
            for name in &names {
                nesting::refuse_deadlock(client, name).await?;
            }
        }

        Ok(Self {
            client,
            names,
            args,
            policy,
            slots: None,
            tokens: OwnTokens::default(),
            has_warned_of_key: Cell::new(false),
        })
    }

    /// Returns for how long this lock may stay closed, as far as a quarantine depends on that. `None` if no
    /// server has one.
    fn restart_guard(&self) -> Option<Duration> {
        let at_least = match self.policy {
            HoldPolicy::Renewed { at_least, .. } if self.client.redsync.has_restart_guard() => {
                at_least
            }
            _ => None,
        };
        self.client
            .restart_guard_for(self.args.lease().max(at_least.unwrap_or_default()))
    }

    fn quarantine_rule(&self) -> Option<QuarantineRule> {
        self.client
            .redsync
            .pause_rule(self.names.first()?, self.options().ok()?)
    }

    /// Returns the advice for a quarantine that an option makes longer than usual.
    fn long_quarantine(&self) -> Option<LongQuarantine> {
        let run = self.client.server_run().unwrap_or_default();
        let (option, length) = self.quarantine_rule()?.long_wait(run)?;
        let (option, fix) = match option {
            QuarantineOption::HoldAtLeast => {
                ("--at-least", "use `redsync once` for a periodic job")
            }
            // Locks need the longer time to outlast a failover, as `doctor` advises.
            QuarantineOption::MaxExpiry if self.client.may_fail_over() => {
                ("--max-expiry", "wait for that time")
            }
            QuarantineOption::MaxExpiry => ("--max-expiry", "set a shorter value on all machines"),
            QuarantineOption::LockDelay => ("--lock-delay", "use a shorter value"),
            QuarantineOption::Expiry if self.policy == HoldPolicy::UntilExpiry => (
                "--expiry",
                "use `redsync run`, which renews a short expiry, or a shorter --expiry and `redsync extend`",
            ),
            QuarantineOption::Expiry => (
                "--expiry",
                "use a shorter value, since redsync renews the lock for as long as the work takes",
            ),
        };
        let length = in_words(length);
        let abstains = if self.client.size() == 1 {
            "is in quarantine"
        } else {
            "does not vote"
        };
        let reason = format!("; because of {option}, a restarted node {abstains} for {length}");
        Some(LongQuarantine {
            option,
            reason,
            fix,
        })
    }

    /// Builds the library's lock options from the arguments, without the wait's limit.
    fn options(&self) -> Result<LockOptions, Failure> {
        let args = self.args;
        let owner = match &args.owner {
            Some(owner) => OwnerLabel::new(owner).map_err(Error::from)?,
            None => this_process(),
        };
        let tokens = self.tokens.clone();
        let renews = self.policy.renews(args.expiry());
        let payload = args.payload.clone();
        let shares = args.shared;
        let origin = self.client.origin();

        let mut options = self
            .client
            .options(args.expiry())
            .barging(args.release.barging)
            .lock_delay(args.lock_delay.unwrap_or_default())
            .token_fn(move || tokens.generate(&owner, payload.as_ref(), renews, shares, origin));
        if let Some(factor) = args.timeout_factor {
            options = options.timeout_factor(factor);
        }
        if let HoldPolicy::Renewed { at_least, at_most } = self.policy {
            if let Some(at_most) = at_most {
                options = options.max_hold(at_most);
            }
            if let Some(at_least) = at_least {
                options = options.hold_at_least(at_least);
            }
        }

        Ok(options)
    }

    /// Waits for the result of `locking`, and shows the progress meanwhile.
    async fn complete<T>(
        &self,
        locking: impl AsyncFn(Wait) -> Result<T, Error>,
        report: &Report,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let mut outcome = tokio::select! {
            biased;
            outcome = self.outlast_quarantines(locking) => outcome,
            never = self.warn_of_foreign_key(report) => never,
            never = self.show_progress(report) => never,
        };

        if !matches!(&outcome, Err(error) if error.kind() != ErrorKind::Taken) {
            self.client.places.record();
        }
        match &mut outcome {
            Ok(_) => self.forget_foreign_keys(report),
            Err(error) => {
                self.look_up_time_left(error, report).await;
                self.warn_if_refused_by_foreign_key(error, report);
            }
        }
        outcome.map_err(|error| explain_refusal(error, self, began))
    }

    /// Inspects the lock that the client waits for: the first one that it does not hold yet.
    async fn inspect(&self) -> (&'a str, Result<Inspection, Error>) {
        let mut names = self.names.iter().copied();
        let mut name = names.next().unwrap_or_default();
        loop {
            let inspection = self.client.redsync.inspect(name).await;
            let holder = inspection.as_ref().ok().and_then(Inspection::holder);
            if holder.is_some() {
                // A standby may wait for days.
                self.client.places.record();
            }
            let is_own = holder.is_some_and(|holder| self.tokens.contains(holder.token()));
            match names.next() {
                Some(next) if is_own => name = next,
                _ => return (name, inspection),
            }
        }
    }

    /// Warns once if the client waits behind a key that is probably not a lock. That wait may never
    /// end.
    async fn warn_of_foreign_key(&self, report: &Report) -> ! {
        sleep(FOREIGN_KEY_DELAY).await;

        // With several names, a later one may be such a key.
        loop {
            let (name, inspection) = self.inspect().await;
            let holder = inspection.ok().and_then(|inspection| inspection.holder());
            if let Some(holder) = holder.filter(Holder::seems_no_lock) {
                let message = format!(
                    "waiting for lock {name}, but {}",
                    self.advice_on_foreign_key(name),
                    name = quoted(name)
                );
                self.warn_of_key(name, holder.token(), &message, report);
                self.has_warned_of_key.set(true);
                break;
            }

            if self.names.len() == 1 {
                break;
            }
            sleep(LOG_DELAY).await;
        }

        pending().await
    }

    /// Adds the time left to the foreign holders in `error`. An attempt without a fence does not
    /// learn it, but it may be the only sign that a key is not a lock.
    async fn look_up_time_left(&self, error: &mut Error, report: &Report) {
        let Error::Taken { name, nodes, .. } = error else {
            return;
        };

        let is_unclear = |holder: &Holder| {
            holder.time_left() == TimeLeft::Unknown
                && !holder.has_redsync_token()
                && (report.quiet || !holder.seems_no_lock())
        };
        let has_unclear_holder = nodes
            .iter()
            .any(|node| matches!(node, NodeError::Taken { holder, .. } if is_unclear(holder)));
        if !has_unclear_holder {
            return;
        }

        let inspecting = timeout(INSPECT_INTERVAL, self.client.redsync.inspect(name.as_str()));
        let Ok(Ok(inspection)) = inspecting.await else {
            return;
        };
        let Some(present) = inspection.holder() else {
            return;
        };

        for node in nodes {
            if let NodeError::Taken { holder, .. } = node
                && holder.token() == present.token()
            {
                holder.clone_from(&present);
            }
        }
    }

    /// Warns if `error` is due to a key that is probably not a lock, unless the wait has warned
    /// already.
    fn warn_if_refused_by_foreign_key(&self, error: &Error, report: &Report) {
        let Error::Taken { name, nodes, .. } = error else {
            return;
        };
        if self.has_warned_of_key.get() {
            return;
        }

        // With `--quiet`, an expiring key counts as another program's lock, so cron sends no mail.
        let deserves_warning = |holder: &Holder| match holder.time_left() {
            TimeLeft::For(_) if report.quiet => false,
            _ => holder.seems_no_lock(),
        };
        let value = nodes.iter().find_map(|node| match node {
            NodeError::Taken { holder, .. } if deserves_warning(holder) => Some(holder.token()),
            _ => None,
        });
        let Some(value) = value else { return };

        let name = name.as_str();
        self.warn_of_key(name, value, &self.advice_on_foreign_key(name), report);
    }

    /// Prints `message` about the key `name`. With `--quiet`, a changed `value` makes the warning new. The
    /// value is never printed, because it may be secret.
    fn warn_of_key(&self, name: &str, value: &str, message: &str, report: &Report) {
        let risk = format!("{message} {value}");
        if risks::is_new(NO_LOCK, &self.warning_subject(name), &risk, report) {
            report.warning(NO_LOCK, message);
        }
    }

    /// Lets `--quiet` warn again if other data returns to the keys that the client has just locked.
    fn forget_foreign_keys(&self, report: &Report) {
        for name in &self.names {
            risks::report(NO_LOCK, &self.warning_subject(name), &[], report);
        }
    }

    fn warning_subject(&self, name: &str) -> String {
        format!("{} {}{name}", self.client.origin(), self.client.prefix)
    }

    fn advice_on_foreign_key(&self, name: &str) -> String {
        let key = format!("{}{name}", self.client.prefix);
        format!(
            "the key {} seems to be no lock; if it is other data, use another name or --prefix",
            quoted(&key)
        )
    }
}

/// The kind of the warning about a key that is probably not a lock.
const NO_LOCK: &str = "no_lock";

/// How many tokens a call remembers. It generates at most a few new ones each second.
const MAX_TOKENS: usize = 1_000;

/// Shorter than [`NOTICEABLE_WAIT`], so that the warning comes before the status line.
const FOREIGN_KEY_DELAY: Duration = Duration::from_millis(700);
const NOTICEABLE_WAIT: Duration = Duration::from_secs(1);
/// A wait of this length is worth a log line.
const LOG_DELAY: Duration = Duration::from_secs(5);
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_does_not_renew_a_hold_that_ends_with_its_first_lease() {
        let expiry = Duration::from_secs(20);
        let renews = |at_most| {
            HoldPolicy::Renewed {
                at_least: None,
                at_most,
            }
            .renews(expiry)
        };
        assert!(renews(None) && renews(Some(expiry * 2)));
        assert!(!renews(Some(expiry)) && !HoldPolicy::UntilExpiry.renews(expiry));
    }
}
