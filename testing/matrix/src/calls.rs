//! Says how a program uses each kind of lock, wait mode and option.

use std::time::Duration;

use redsync::node::{OwnerLabel, drawn_reader_token, random_token};
use redsync::{Error, LockOptions, Redsync, Wait};
use redsync_simulation::Millis;

use crate::case::{Kind, LockOption, PARTS, WaitMode};
use crate::plan::{Caller, Plan, Role};

/// The name of the lock.
pub(crate) const NAME: &str = "lock";

/// Begins the label in each token that `token_fn` draws.
pub(crate) const OWN_TOKEN: &str = "own-";

pub(crate) fn options(plan: &Plan, caller: Caller) -> LockOptions {
    let (limit, retry_delay) = (plan.limit.unwrap_or(0), millis(plan.retry_delay));
    let wait = match wait_mode(plan, caller) {
        WaitMode::Forever | WaitMode::Barging | WaitMode::Unless | WaitMode::Try => Wait::forever(),
        WaitMode::Limit => Wait::up_to(millis(limit)),
        WaitMode::Tries | WaitMode::OneTry => {
            Wait::tries((limit / plan.retry_delay) as u32 + 1).retry_delay(retry_delay)
        }
        WaitMode::PollLimit => Wait::up_to(millis(limit)).retry_delay(retry_delay),
        WaitMode::PollForever => Wait::forever().retry_delay(retry_delay),
    };
    let options = LockOptions::new()
        .expiry(millis(plan.expiry))
        .owner(format!("{:?}", caller.role))
        .barging(plan.case.wait_mode == WaitMode::Barging)
        .wait(wait);

    match plan.case.option {
        _ if caller.part.is_some() => options,
        LockOption::Plain | LockOption::LongExpiry | LockOption::Prefix => options,
        LockOption::NoRenew => options.renew(false),
        LockOption::MaxHold => options.max_hold(millis(plan.cap.unwrap_or(0))),
        LockOption::AtLeast | LockOption::AtLeastLong => {
            options.hold_at_least(millis(plan.at_least))
        }
        LockOption::LockDelay => options.lock_delay(millis(plan.lock_delay)),
        LockOption::TokenFn => options.token_fn(own_tokens(plan, caller)),
        LockOption::Confirm => options.confirm_grants(true),
        LockOption::NoFailFast => options.fail_fast(false),
    }
}

/// Does `work` under the lock. Returns `None` if a try finds the lock taken.
pub(crate) async fn call(
    client: &Redsync,
    plan: &Plan,
    caller: Caller,
    options: LockOptions,
    work: impl Future,
) -> Result<Option<()>, Error> {
    let (case, wait_mode) = (plan.case, wait_mode(plan, caller));

    // The kinds of lock share no trait.
    macro_rules! hold {
        ($guard:expr, $release:ident) => {{
            let Some(guard) = $guard else { return Ok(None) };
            guard.run(work).await?;
            _ = guard.$release().await;
        }};
    }
    macro_rules! enter {
        ($lock:expr, $work:expr, $take:ident, $try_take:ident, $release:ident) => {
            match (caller.uses_run, wait_mode == WaitMode::Try) {
                (true, true) => return Ok($lock.try_run($work).await?.map(drop)),
                (true, false) => _ = $lock.run($work).await?,
                (false, true) => hold!($lock.$try_take().await?, $release),
                (false, false) => hold!(Some($lock.$take().await?), $release),
            }
        };
    }

    let both = client.rw_mutex(NAME);
    let mutex = if reads(plan, caller) {
        both.read()
    } else {
        both.write()
    };
    let mutex = mutex.with(options.clone());
    let semaphore = client
        .semaphore(NAME, case.slots().unwrap_or(1))
        .with(options.clone());
    let stop = tokio::time::sleep(millis(plan.limit.unwrap_or(0)));

    match case.kind {
        Kind::Fenced if wait_mode == WaitMode::Unless => {
            hold!(Some(mutex.fenced().lock_unless(stop).await?), unlock);
        }
        _ if wait_mode == WaitMode::Unless => hold!(Some(mutex.lock_unless(stop).await?), unlock),
        Kind::Mutex | Kind::Reader | Kind::Writer => enter!(mutex, work, lock, try_lock, unlock),
        Kind::Fenced => enter!(mutex.fenced(), |_| work, lock, try_lock, unlock),
        Kind::Reentrant => {
            let mutex = mutex.reentrant();
            let nested = mutex.run(work);
            if wait_mode == WaitMode::Try {
                return Ok(mutex.try_run(nested).await?.transpose()?.map(drop));
            }
            mutex.run(nested).await??;
        }
        Kind::LockAll => {
            let locks = client.lock_all(wanted_names(plan, caller)).with(options);
            enter!(locks, work, lock, try_lock, unlock);
        }
        Kind::Many if wait_mode == WaitMode::Try => {
            hold!(semaphore.try_acquire_many(PARTS + 1).await?, release);
        }
        Kind::Many if caller.part.is_none() => {
            let permits = PARTS + u32::from(caller.role != Role::Holder);
            hold!(Some(semaphore.acquire_many(permits).await?), release);
        }
        Kind::Slots1 | Kind::Slots3 | Kind::Slots16 | Kind::Many => {
            enter!(semaphore, work, acquire, try_acquire, release);
        }
        Kind::Election if caller.uses_run => {
            let (election, mut work) = (client.election(NAME).with(options), Some(work));
            election
                .lead(|_| work.take().expect("the leader is never deposed"))
                .await?;
        }
        Kind::Election => {
            let election = client.election(NAME).with(options);
            hold!(Some(election.campaign().await?), resign);
        }
        Kind::Once => {
            // The holder's job fails, so one waiter does it, and the other skips it.
            let job = async {
                work.await;
                if caller.role == Role::Holder {
                    Err(())
                } else {
                    Ok(())
                }
            };
            let once = client.once(NAME, Duration::from_secs(3600)).with(options);
            once.run(job).await?;
        }
    }
    Ok(Some(()))
}

/// Returns the name of one lock of `lock_all`.
pub(crate) fn part_name(part: u32) -> String {
    format!("{NAME}:{part}")
}

pub(crate) const fn millis(time: Millis) -> Duration {
    Duration::from_millis(time)
}

/// Returns the names that a caller passes to `lock_all`. Only waiters request lock 0. With several
/// holders, the second waiter omits it, so that it can take any lock that the first fails to keep.
fn wanted_names(plan: &Plan, caller: Caller) -> impl Iterator<Item = String> {
    let parts = match (caller.part, caller.role) {
        (Some(part), _) => part..=part,
        (None, Role::Holder) => 1..=PARTS,
        (None, Role::Second) if plan.case.has_several_holders() => 1..=PARTS,
        (None, _) => 0..=PARTS,
    };
    parts.map(part_name)
}

fn own_tokens(plan: &Plan, caller: Caller) -> impl Fn() -> String + use<> {
    let owner = OwnerLabel::new(format!("{OWN_TOKEN}{:?}", caller.role)).expect("it is a label");
    let reads = reads(plan, caller);
    move || match reads {
        true => drawn_reader_token(&owner, 0, true).as_str().to_owned(),
        false => random_token(&owner).as_str().replace(['@', ':'], "-"),
    }
}

fn wait_mode(plan: &Plan, caller: Caller) -> WaitMode {
    match caller.role {
        Role::Holder => WaitMode::Forever,
        Role::First | Role::Second => plan.case.wait_mode,
    }
}

fn reads(plan: &Plan, caller: Caller) -> bool {
    match caller.role {
        Role::Holder => plan.case.kind == Kind::Writer,
        Role::First | Role::Second => plan.case.kind == Kind::Reader,
    }
}
