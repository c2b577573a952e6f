//! The fence counter of a lock: its retention and its range.

use std::time::{Duration, Instant};

use redsync::node::{Acquired, Applied, Extended, IfFree, Placed, Released, Succession, Ticket};
use tokio::time::sleep;

use crate::trial::{
    Breach, HALF_A_SECOND, HIGHEST, LONG, Lock, Observation, RETENTION, SHORT, SHORT_OR_SLOWER,
    Trial, Verdict, Waiter, beyond, exactly, proposal,
};

pub(crate) async fn the_counter_outlives_a_release(trial: &Trial) -> Verdict {
    for succession in [Succession::HandOver, Succession::Barging] {
        let (lock, number) = (trial.lock(), trial.node_micros().await? + HALF_A_SECOND);
        let former = lock.owner("former").proposing(number);
        let fence = former.is_fenced().await?;
        former.is_answered(succession, Released::Released).await?;
        lock.is_counted_to(Some(fence)).await?;
        former.is_answered(succession, Released::NotHeld).await?;
        lock.is_counted_to(Some(fence)).await?;
        beyond(fence, lock.owner("next").proposing(1).is_fenced().await?)?;
    }
    Ok(())
}

pub(crate) async fn the_counter_outlives_the_leases_expiry(trial: &Trial) -> Verdict {
    let (lock, number) = (trial.lock(), trial.node_micros().await? + HALF_A_SECOND);
    let former = lock.owner("former").proposing(number);
    let asked = Instant::now();
    let fence = former.is_fenced_for(SHORT).await?;
    former.lease(SHORT, asked).runs_out().await?;
    lock.is_counted_to(Some(fence)).await?;
    beyond(fence, lock.owner("next").proposing(1).is_fenced().await?).map(drop)
}

pub(crate) async fn the_counter_outlives_hand_overs(trial: &Trial) -> Verdict {
    let (lock, number) = (trial.lock(), trial.node_micros().await? + HALF_A_SECOND);
    let former = lock.owner("former").proposing(number);
    let fence = former.is_fenced().await?;
    let client = trial.client();
    let [first, second] = [10, 20].map(|ticket| client.waiter(&lock, "waiter", ticket));
    let second = second.proposing(1);
    client.enter(&[(&first, LONG), (&second, LONG)]).await?;
    former.releases().await?;
    first.learns_of_its_grant(LONG).await?;
    lock.is_counted_to(Some(fence)).await?;
    first.owner().releases().await?;
    beyond(fence, second.is_handed_a_fence().await?).map(drop)
}

pub(crate) async fn a_counter_is_deleted_after_its_retention(trial: &Trial) -> Verdict {
    for retention in SHORT_OR_SLOWER {
        let lock = trial.lock();
        let holder = lock.owner("holder").asking_for(proposal(1, retention));
        let asked = Instant::now();
        holder.acquire(SHORT).await?;
        let answered = Instant::now();
        if is_deleted_after_retention(&lock, retention, asked, answered).await?
            == Observation::Close
        {
            break;
        }
    }
    Ok(())
}

pub(crate) async fn each_use_of_a_counter_restarts_its_retention(trial: &Trial) -> Verdict {
    for retention in SHORT_OR_SLOWER {
        let (locks, client) = ([(); 5].map(|()| trial.lock()), trial.client());
        let asked = Instant::now();
        let holders = locks.each_ref().map(|lock| lock.owner("holder"));
        for holder in &holders {
            holder
                .asking_for(proposal(1, retention))
                .acquire(LONG)
                .await?;
        }
        let [acquiring, entering, extending, releasing, retaking] =
            holders.each_ref().map(|holder| holder.proposing(1));
        acquiring.acquire(LONG).await?;
        client
            .waiter_as(entering, Ticket::from_micros(10))
            .enter(LONG)
            .await?;
        extending.extend(LONG, IfFree::Leave).await?;
        client
            .waiter(releasing.lock(), "next", 10)
            .proposing(1)
            .enter(LONG)
            .await?;
        releasing.release().await?;
        retaking.release().await?;
        retaking.extend(LONG, IfFree::Retake).await?;
        if asked.elapsed() >= retention * 3 / 4 {
            // The machine was too slow for this retention.
            continue;
        }
        holders[0]
            .lease(retention, asked)
            .wait_past_its_end_in_whole_seconds()
            .await;
        for (lock, by) in locks
            .iter()
            .zip(["acquire", "enter", "extend", "release", "retake"])
        {
            if lock.look().await?.fence.is_none() {
                let expected = format!(
                    "a counter that was used by {by} is kept for {RETENTION:?} from then on"
                );
                return Err(Breach::new(
                    expected,
                    format!("deleted after {:?}", asked.elapsed()),
                ));
            }
        }
        break;
    }
    Ok(())
}

pub(crate) async fn the_last_requested_retention_applies(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let holder = lock.owner("holder").proposing(1);
    holder.is_fenced().await?;
    let asked = Instant::now();
    holder
        .asking_for(proposal(1, SHORT))
        .extend(SHORT, IfFree::Leave)
        .await?;
    is_deleted_after_retention(&lock, SHORT, asked, Instant::now())
        .await
        .map(drop)
}

pub(crate) async fn fences_up_to_the_highest_are_exact(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let holder = lock.owner("holder").proposing(1);
    holder.is_fenced().await?;
    for number in [
        HIGHEST / 2,
        HIGHEST / 2 + 1,
        HIGHEST - 3,
        HIGHEST - 2,
        HIGHEST - 1,
    ] {
        holder.proposing(number).extends_at(number).await?;
        exactly(number, holder.is_fenced().await?)?;
    }
    holder.releases().await?;
    lock.is_counted_to(Some(HIGHEST - 1)).await?;
    exactly(HIGHEST, lock.owner("last").proposing(1).is_fenced().await?)?;
    // The same holds for a handover.
    let lock = trial.lock();
    let holder = lock.owner("holder").proposing(1);
    holder.is_fenced().await?;
    holder
        .proposing(HIGHEST - 1)
        .extends_at(HIGHEST - 1)
        .await?;
    let last = trial.client().waiter(&lock, "last", 10).proposing(1);
    last.enter(LONG).await?;
    holder.releases().await?;
    exactly(HIGHEST, last.is_handed_a_fence().await?)
}

pub(crate) async fn a_counter_at_its_maximum_refuses_fenced_leases(trial: &Trial) -> Verdict {
    let lock = lock_with_counter_at_maximum(trial).await?;
    let next = lock.owner("next").proposing(1);
    match next.try_acquire(LONG).await? {
        Err(fault) if fault.applied() == Applied::No => {}
        other => {
            let expected = "acquire with the counter at its maximum is a fault with Applied::No";
            return Err(Breach::answered(expected, other));
        }
    }
    lock.is_free_without_waiters().await?;
    lock.is_counted_to(Some(HIGHEST)).await?;
    lock.owner("plain")
        .is_granted(LONG)
        .await?
        .is_running()
        .await
}

pub(crate) async fn a_counter_at_its_maximum_allows_hand_overs_without_fences(
    trial: &Trial,
) -> Verdict {
    let lock = lock_with_counter_at_maximum(trial).await?;
    let client = trial.client();
    let holder = lock.owner("holder");
    holder.is_granted(LONG).await?;
    let [first, second] =
        [10, 20].map(|ticket| client.waiter(&lock, "waiter", ticket).proposing(1));
    client.enter(&[(&first, LONG), (&second, LONG)]).await?;
    let asked = Instant::now();
    holder.releases().await?;
    first.holds_after_hand_over(LONG, asked).await?;
    has_no_fence(&first).await?;
    let asked = Instant::now();
    first.owner().releases().await?;
    second.holds_after_hand_over(LONG, asked).await?;
    has_no_fence(&second).await?;
    second.owner().releases().await?;
    let asked = Instant::now();
    let alone = client.waiter(&lock, "alone", 30).proposing(1);
    alone.enter(LONG).await?;
    alone.holds_after_hand_over(LONG, asked).await?;
    receives_no_earlier_fence(&alone).await
}

/// Returns a free lock whose counter has the largest possible value.
async fn lock_with_counter_at_maximum(trial: &Trial) -> Result<Lock, Breach> {
    let lock = trial.lock();
    let holder = lock.owner("last").proposing(1);
    holder.is_fenced().await?;
    holder.proposing(HIGHEST).extends_at(HIGHEST).await?;
    holder.releases().await?;
    Ok(lock)
}

async fn has_no_fence(waiter: &Waiter) -> Verdict {
    match waiter.learns_its_fence(LONG).await? {
        None => receives_no_earlier_fence(waiter).await,
        fence => Err(Breach::answered(
            "a hand-over without a fence, because the counter is at its maximum",
            fence,
        )),
    }
}

/// Expects that no answer to this holder contains an earlier holder's fence.
async fn receives_no_earlier_fence(waiter: &Waiter) -> Verdict {
    let without = "a holder without a fence receives no earlier fence";
    let entered = waiter.enter(LONG).await?;
    if entered.places != [Placed::Granted(None)] {
        return Err(Breach::answered(without, entered));
    }
    if let acquired @ Ok(Acquired::Granted(Some(_))) = waiter.owner().try_acquire(LONG).await? {
        return Err(Breach::answered(without, acquired));
    }
    for number in [1, HIGHEST] {
        let extended = waiter
            .owner()
            .proposing(number)
            .extend(LONG, IfFree::Leave)
            .await?;
        if extended != Extended::Extended(None) {
            return Err(Breach::answered(without, extended));
        }
    }
    Ok(())
}

/// Expects that the node keeps the counter for `retention` and deletes it afterwards. The last
/// request was sent at `asked` and answered at `answered`.
async fn is_deleted_after_retention(
    lock: &Lock,
    retention: Duration,
    asked: Instant,
    answered: Instant,
) -> Result<Observation, Breach> {
    let mut observation = Observation::Loose;
    loop {
        let looked = Instant::now();
        if lock.look().await?.fence.is_none() {
            break;
        }
        if answered.elapsed() > retention + DELETED_WITHIN {
            let expected =
                format!("a counter that is kept for {retention:?} is deleted afterwards");
            return Err(Breach::new(
                expected,
                format!("the counter still exists {:?} later", answered.elapsed()),
            ));
        }
        if looked.duration_since(asked) >= retention * 3 / 4 {
            observation = Observation::Close;
        }
        sleep(Duration::from_millis(10)).await;
    }
    // The largest allowed difference between two correct clocks.
    let drift = retention / 100 + Duration::from_millis(2);
    if asked.elapsed() < retention.saturating_sub(drift) {
        let expected = format!("a counter is kept for {retention:?}");
        return Err(Breach::new(
            expected,
            format!("the counter was deleted {:?} later", asked.elapsed()),
        ));
    }
    Ok(observation)
}

const DELETED_WITHIN: Duration = Duration::from_secs(5);
