//! The next holder: handovers, skipped waiters, yields and barging.

use std::time::{Duration, Instant};

use redsync::node::{Placed, Released, Succession, Ticket};

use crate::trial::{Breach, LESS_LONG, LONG, LONGER, SHORT, Trial, Verdict, ever_longer};

pub(crate) async fn release_hands_over_to_the_lowest_ticket_for_its_own_expiry(
    trial: &Trial,
) -> Verdict {
    let (lease, [third, first, second]) = trial.held_with_queue().await?;
    let (first, second, third) = (first.at(5), second.at(15), third.at(25));
    for (waiter, expiry) in [(&second, LONG), (&first, LESS_LONG), (&third, LONGER)] {
        waiter.enter(expiry).await?;
    }
    let mut holder = lease.owner();
    for (waiter, expiry) in [(&first, LESS_LONG), (&second, LONG), (&third, LONGER)] {
        let asked = Instant::now();
        holder.releases().await?;
        waiter.holds_after_hand_over(expiry, asked).await?;
        holder = waiter.owner();
    }
    Ok(())
}

pub(crate) async fn a_lease_from_a_hand_over_ends_at_its_expiry(trial: &Trial) -> Verdict {
    for expiry in ever_longer() {
        let (lease, [first]) = trial.held_with_queue().await?;
        let asked = Instant::now();
        first.is_queued(expiry, 1, &lease).await?;
        let place = first.owner().lease(expiry, asked);
        let asked = Instant::now();
        lease.owner().releases().await?;
        let is_free = first.lock().inspect().await?.is_none();
        if !(is_free && place.may_be_over()) {
            return first.owner().lease(expiry, asked).runs_out().await;
        }
    }
    unreachable!("the expiries never end")
}

pub(crate) async fn release_by_a_waiter_removes_its_place_and_keeps_the_holder(
    trial: &Trial,
) -> Verdict {
    let (lease, [first, second, third]) = trial.held_with_queue().await?;
    second.owner().leaves_the_queue().await?;
    first.lock().has_waiters(&[&first, &third]).await?;
    first
        .owner()
        .is_answered(Succession::Barging, Released::Left)
        .await?;
    first.lock().has_waiters(&[&third]).await?;
    second.owner().cannot_release(&lease).await?;
    lease.is_running().await?;
    let asked = Instant::now();
    lease.owner().releases().await?;
    third.holds_after_hand_over(LONG, asked).await.map(drop)
}

pub(crate) async fn release_after_a_hand_over_hands_the_lease_over_again(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    lease.owner().releases().await?;
    let asked = Instant::now();
    first.owner().releases().await?;
    let lease = second.holds_after_hand_over(LONG, asked).await?;
    first.owner().cannot_release(&lease).await?;
    lease.is_running().await
}

pub(crate) async fn release_by_the_last_waiter_frees_the_name(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    lease.owner().releases().await?;
    first.owner().releases().await?;
    first.lock().is_free_without_waiters().await?;
    first.owner().has_nothing_to_release().await?;
    first
        .lock()
        .owner("next")
        .is_granted(LONG)
        .await?
        .is_running()
        .await
}

pub(crate) async fn release_removes_the_holders_own_place(trial: &Trial) -> Verdict {
    for is_first in [true, false] {
        let (former, [first, second]) = trial.held_with_queue().await?;
        former.owner().releases_barging().await?;
        let (holder, next) = if is_first {
            (first, second)
        } else {
            (second, first)
        };
        // A token can get the lease while it has a place in the queue, for example when a guard
        // retakes a lease. Its place remains.
        holder.owner().retakes(LONGER).await?;
        let asked = Instant::now();
        holder.owner().releases().await?;
        next.holds_after_hand_over(LONG, asked).await?;
        next.lock().has_waiters(&[]).await?;
        next.owner().releases().await?;
        next.lock().is_free_without_waiters().await?;
    }
    Ok(())
}

pub(crate) async fn a_barging_release_removes_the_holders_own_place(trial: &Trial) -> Verdict {
    for is_first in [true, false] {
        let (former, [first, second]) = trial.held_with_queue().await?;
        former.owner().releases_barging().await?;
        let (holder, next) = if is_first {
            (first, second)
        } else {
            (second, first)
        };
        holder.owner().is_granted(LONGER).await?;
        holder.owner().releases_barging().await?;
        next.lock().is_free().await?;
        next.lock().has_waiters(&[&next]).await?;
    }
    Ok(())
}

pub(crate) async fn release_of_a_free_name_grants_it_to_the_first_waiter(trial: &Trial) -> Verdict {
    let (former, [first, second]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let asked = Instant::now();
    former.owner().has_nothing_to_release().await?;
    let lease = first.holds_after_hand_over(LONG, asked).await?;
    first.lock().has_waiters(&[&second]).await?;
    former.owner().cannot_release(&lease).await
}

pub(crate) async fn leaving_the_queue_of_a_free_name_grants_it_to_the_first_waiter(
    trial: &Trial,
) -> Verdict {
    let (former, [first, second, third]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let asked = Instant::now();
    first.owner().leaves_the_queue().await?;
    second.holds_after_hand_over(LONG, asked).await?;
    first.lock().has_waiters(&[&third]).await
}

pub(crate) async fn release_after_expiry_grants_the_name_to_the_first_waiter(
    trial: &Trial,
) -> Verdict {
    for expiry in ever_longer() {
        let lock = trial.lock();
        let former = lock.owner("former");
        let expired = former.is_granted(expiry).await?;
        let first = trial.client().waiter(&lock, "first", 10);
        let entered = first.enter(LONG).await?;
        match entered.places[..] {
            [Placed::Queued(1)] => {}
            // On a slow machine, the lease has ended before the waiter entered.
            _ if expired.may_be_over() => continue,
            _ => return Err(Breach::answered("enter returns Queued(1)", entered.places)),
        }

        expired.wait_past_its_end_in_whole_seconds().await;
        let asked = Instant::now();
        former.has_nothing_to_release().await?;
        first.holds_after_hand_over(LONG, asked).await?;
        return lock.has_waiters(&[]).await;
    }
    unreachable!("the expiries never end")
}

pub(crate) async fn a_waiter_past_its_deadline_is_skipped(trial: &Trial) -> Verdict {
    let (lease, [dead, first, late, second]) = trial.held_with_queue().await?;
    let asked = Instant::now();
    dead.is_queued(SHORT, 1, &lease).await?;
    late.enter(SHORT).await?;
    late.owner()
        .lease(SHORT, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    let asked = Instant::now();
    lease.owner().releases().await?;
    first.holds_after_hand_over(LONG, asked).await?;
    let asked = Instant::now();
    first.owner().releases().await?;
    second.holds_after_hand_over(LONG, asked).await?;
    dead.lock().has_waiters(&[]).await?;
    dead.client()
        .received_only(&[first.grant(), second.grant()])
        .await
}

pub(crate) async fn a_queue_of_waiters_past_their_deadlines_frees_the_name(
    trial: &Trial,
) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let asked = Instant::now();
    first.enter(SHORT).await?;
    second.enter(SHORT).await?;
    second
        .owner()
        .lease(SHORT, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    lease.owner().releases().await?;
    first.lock().is_free_without_waiters().await
}

pub(crate) async fn a_waiter_that_renewed_its_place_is_not_skipped(trial: &Trial) -> Verdict {
    let (lease, [brief]) = trial.held_with_queue().await?;
    let first = brief.client().waiter(brief.lock(), "first", 5);
    first.is_queued(SHORT, 1, &lease).await?;
    let asked = Instant::now();
    first.is_queued(LESS_LONG, 1, &lease).await?;
    // A short place behind long ones does not remove them.
    brief.enter(SHORT).await?;
    brief
        .owner()
        .lease(SHORT, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    let asked = Instant::now();
    lease.owner().releases().await?;
    first
        .holds_after_hand_over(LESS_LONG, asked)
        .await
        .map(drop)
}

pub(crate) async fn yield_hands_over_to_the_lowest_ticket(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let yielding = first
        .client()
        .waiter_as(lease.owner().clone(), Ticket::from_micros(15));
    let lease = yielding.yields_to(&first, LONG, LESS_LONG, 1).await?;
    lease.is_running().await?;
    first.lock().has_waiters(&[&yielding, &second]).await?;
    let asked = Instant::now();
    first.owner().releases().await?;
    yielding
        .holds_after_hand_over(LESS_LONG, asked)
        .await
        .map(drop)
}

pub(crate) async fn yield_with_the_lowest_ticket_keeps_the_lease(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let yielding = first
        .client()
        .waiter_as(lease.owner().clone(), Ticket::from_micros(5));
    yielding
        .keeps_its_lease_on_yield(LESS_LONG)
        .await?
        .is_running()
        .await?;
    first.lock().has_waiters(&[&first, &second]).await?;
    first.owner().leaves_the_queue().await?;
    second.owner().leaves_the_queue().await?;
    yielding
        .keeps_its_lease_on_yield(LONGER)
        .await?
        .is_running()
        .await?;
    first.lock().has_waiters(&[]).await
}

pub(crate) async fn yield_without_a_lease_only_queues(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let other = trial.client().waiter(first.lock(), "other", 15);
    other.has_nothing_to_yield(LONG, 2, &lease).await?;
    let second = second.at(5);
    second.has_nothing_to_yield(LONG, 1, &lease).await?;
    first.lock().has_waiters(&[&second, &first, &other]).await?;
    lease.is_running().await
}

pub(crate) async fn yield_of_a_free_name_grants_it_to_the_first_waiter(trial: &Trial) -> Verdict {
    let (former, [first, second]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let former = first
        .client()
        .waiter_as(former.owner().clone(), Ticket::from_micros(15));
    former
        .yields_to(&first, LONG, LESS_LONG, 1)
        .await?
        .is_running()
        .await?;
    first.lock().has_waiters(&[&former, &second]).await?;
    let alone = first.client().waiter(&trial.lock(), "alone", 10);
    alone
        .keeps_its_lease_on_yield(LONG)
        .await?
        .is_running()
        .await
}

pub(crate) async fn barging_frees_the_name_and_keeps_the_queue(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    lease.owner().releases_barging().await?;
    first.lock().is_free().await?;
    first.lock().has_waiters(&[&first, &second]).await?;
    lease
        .owner()
        .is_answered(Succession::Barging, Released::NotHeld)
        .await?;
    first.lock().is_free().await?;
    first.lock().has_waiters(&[&first, &second]).await
}

pub(crate) async fn barging_lets_any_token_take_the_name(trial: &Trial) -> Verdict {
    for retakes in [false, true] {
        let (former, [first, second]) = trial.held_with_queue().await?;
        former.owner().releases_barging().await?;
        let other = first.lock().owner("other");
        let lease = match retakes {
            true => other.retakes(LESS_LONG).await?,
            false => other.is_granted(LESS_LONG).await?,
        };
        lease.is_running().await?;
        first.is_queued(LONG, 1, &lease).await?;
        first.lock().has_waiters(&[&first, &second]).await?;
        other.releases().await?;
        first.enters_and_holds(LONG).await?.is_running().await?;
    }
    Ok(())
}

pub(crate) async fn barging_lets_the_first_waiter_take_the_name(trial: &Trial) -> Verdict {
    let (former, [first, second]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let lease = first.enters_and_holds(LESS_LONG).await?;
    lease.is_running().await?;
    second.is_queued(LONG, 1, &lease).await?;
    first.lock().has_waiters(&[&second]).await
}

pub(crate) async fn no_lease_and_no_place_remain_after_all_releases(trial: &Trial) -> Verdict {
    let (lease, [first, second, third, fourth]) = trial.held_with_queue().await?;
    let lock = first.lock();
    second.owner().leaves_the_queue().await?;
    lease.owner().releases().await?;
    first.at(99).yields_to(&third, LONG, LONG, 2).await?;
    third.owner().releases_barging().await?;
    fourth.enters_and_holds(LONG).await?;
    fourth.owner().releases().await?;
    first.owner().releases().await?;
    lock.is_free_without_waiters().await?;
    for waiter in [&first, &second, &third, &fourth] {
        waiter.owner().has_nothing_to_release().await?;
    }
    lease.owner().has_nothing_to_release().await?;
    lock.is_free_without_waiters().await
}

pub(crate) async fn the_longest_expiry_is_queued_or_refused_without_a_new_place(
    trial: &Trial,
) -> Verdict {
    let longest = redsync::node::Expiry::MAX.as_duration();
    let (lease, [first]) = trial.held_with_queue().await?;
    let last = trial.client().waiter(first.lock(), "last", 99);
    if last.may_be_queued(longest).await? {
        last.is_queued(longest, 2, &lease).await?;
        lease.owner().releases().await?;
        let asked = Instant::now();
        first.owner().releases().await?;
        last.holds_after_hand_over(longest, asked).await?;
        return last.owner().releases().await;
    }
    first.lock().has_waiters(&[&first]).await
}

pub(crate) async fn a_place_with_the_shortest_expiry_is_queued_and_ends(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let brief = Duration::from_millis(1);
    let asked = Instant::now();
    first.is_queued(brief, 1, &lease).await?;
    first
        .owner()
        .lease(brief, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    let asked = Instant::now();
    lease.owner().releases().await?;
    second.holds_after_hand_over(LONG, asked).await.map(drop)
}
