//! Acquiring: a free name is granted, a taken name is refused, and a lease ends at its expiry.

use std::time::Duration;

use redsync::node::{Acquired, Applied, Expiry, IfFree};

use crate::trial::{
    Breach, LESS_LONG, LONG, LONGER, Observation, SHORT, SHORT_OR_SLOWER, Trial, Verdict,
};

pub(crate) async fn a_free_name_is_granted(trial: &Trial) -> Verdict {
    trial
        .lock()
        .owner("holder")
        .is_granted(LONG)
        .await?
        .is_running()
        .await
}

pub(crate) async fn a_taken_name_is_refused_and_the_answer_names_the_holder(
    trial: &Trial,
) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONG).await?;
    let other = lock.owner("other");
    other.is_refused(LONG, &lease).await?;
    other.is_refused(LONG, &lease).await?;
    lock.owner("third").is_refused(LONG, &lease).await
}

pub(crate) async fn a_refused_acquire_changes_neither_the_holder_nor_its_time(
    trial: &Trial,
) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONG).await?;
    for expiry in [LONGER, LESS_LONG] {
        // Another clause checks the answer.
        lock.owner("other").acquire(expiry).await?;
        lease.is_running().await?;
    }
    Ok(())
}

pub(crate) async fn acquiring_again_with_the_same_token_is_granted(trial: &Trial) -> Verdict {
    let holder = trial.lock().owner("holder");
    holder.is_granted(LONG).await?;
    holder.is_granted(LONG).await?.is_running().await
}

pub(crate) async fn acquiring_again_restarts_the_expiry(trial: &Trial) -> Verdict {
    let holder = trial.lock().owner("holder");
    let short = holder.is_granted(SHORT).await?;
    // On a slow machine, the short lease may have ended. The claim then holds for the new one.
    let long = holder.is_granted(LONG).await?;
    short.wait_past_its_end().await;
    long.is_running().await?;
    holder.is_granted(LONGER).await?.is_running().await
}

pub(crate) async fn acquiring_again_does_not_shorten_the_lease(trial: &Trial) -> Verdict {
    let holder = trial.lock().owner("holder");
    let lease = holder.is_granted(LONGER).await?;
    for expiry in [LESS_LONG, SHORT] {
        holder.is_granted(expiry).await?;
        lease.is_running().await?;
    }
    Ok(())
}

pub(crate) async fn a_lease_ends_at_its_expiry_and_not_before(trial: &Trial) -> Verdict {
    for expiry in SHORT_OR_SLOWER {
        let lease = trial.lock().owner("holder").is_granted(expiry).await?;
        if lease.is_observed_until_its_end().await? == Observation::Close {
            break;
        }
    }
    Ok(())
}

pub(crate) async fn another_token_gets_an_expired_name(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let expired = lock.owner("former").is_granted(SHORT).await?;
    expired
        .is_followed_by(&lock.owner("next"), LONG)
        .await?
        .is_running()
        .await
}

pub(crate) async fn a_lease_with_the_shortest_expiry_is_granted_and_ends(trial: &Trial) -> Verdict {
    trial
        .lock()
        .owner("holder")
        .is_granted(Duration::from_millis(1))
        .await?
        .runs_out()
        .await
}

pub(crate) async fn the_longest_expiry_is_granted_or_refused_without_effect(
    trial: &Trial,
) -> Verdict {
    let longest = Expiry::MAX.as_duration();
    let lock = trial.lock();
    let holder = lock.owner("holder");
    match holder.try_acquire(longest).await? {
        Ok(Acquired::Granted(_)) => {
            holder.is_granted(longest).await?.is_running().await?;
            holder
                .extends(longest, IfFree::Leave)
                .await?
                .is_running()
                .await?;
            holder.releases().await
        }
        Err(fault) if fault.applied() == Applied::No => lock.is_free().await,
        other => {
            let expected =
                format!("acquire for {longest:?} is Granted, or a fault with Applied::No");
            Err(Breach::answered(expected, other))
        }
    }
}
