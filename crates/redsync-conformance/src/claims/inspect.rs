//! Inspecting returns the holder and changes nothing.

use crate::trial::{LESS_LONG, LONG, LONGER, SHORT, Trial, Verdict};

pub(crate) async fn inspect_of_a_free_name_returns_no_holder(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    lock.is_free().await?;
    let holder = lock.owner("holder");
    holder.is_granted(LONG).await?;
    holder.releases().await?;
    lock.is_free().await
}

pub(crate) async fn inspect_returns_the_holder_and_its_remaining_time(trial: &Trial) -> Verdict {
    for expiry in [LESS_LONG, LONG, LONGER] {
        trial
            .lock()
            .owner("holder")
            .is_granted(expiry)
            .await?
            .is_running()
            .await?;
    }
    Ok(())
}

pub(crate) async fn inspect_changes_nothing(trial: &Trial) -> Verdict {
    let free = trial.lock();
    free.is_free().await?;
    free.is_free().await?;
    let lease = free.owner("holder").is_granted(LONG).await?;
    for _ in 0..CALLS {
        lease.is_running().await?;
    }
    // `runs_out` inspects the lock every 10 ms.
    trial
        .lock()
        .owner("holder")
        .is_granted(SHORT)
        .await?
        .runs_out()
        .await
}

/// Enough calls that a small extension by each would show.
const CALLS: usize = 50;
