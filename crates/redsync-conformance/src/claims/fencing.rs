//! Fences: which requests raise the counter, by how much, and which answers contain it.

use std::time::Instant;

use redsync::node::{IfFree, Placed, Released, Succession, Ticket};

use crate::trial::{
    Breach, HALF_A_SECOND, HIGHEST, LONG, LONGER, Owner, SECOND, SHORT, Trial, Verdict, Waiter,
    beyond, exactly,
};

pub(crate) async fn a_fenced_grant_raises_the_counter_and_returns_it(trial: &Trial) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    lock.is_counted_to(None).await?;
    let mut last = 0;
    for number in [1, trial.node_micros().await?, 1, HIGHEST, HIGHEST, 1] {
        let holder = lock.owner("holder").proposing(number);
        last = beyond(last, holder.is_fenced().await?)?;
        holder.releases().await?;
        let waiter = client.waiter(&lock, "waiter", 10).proposing(number);
        last = beyond(last, waiter.is_fenced().await?)?;
        waiter.owner().releases().await?;
    }
    Ok(())
}

pub(crate) async fn a_fenced_grant_raises_the_counter_to_the_proposal(trial: &Trial) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let first = lock.owner("first").proposing(1);
    first.is_fenced().await?;
    first.releases().await?;
    // Within the limit of the node's clock, and above the counter's start value even on a slow
    // machine.
    let number = trial.node_micros().await? + HALF_A_SECOND;
    let second = lock.owner("second").proposing(number);
    exactly(number, second.is_fenced().await?)?;
    second.releases().await?;
    let third = client.waiter(&lock, "third", 10).proposing(number + 1_000);
    exactly(number + 1_000, third.is_fenced().await?)
}

pub(crate) async fn no_proposal_raises_the_counter_far_ahead_of_the_nodes_clock(
    trial: &Trial,
) -> Verdict {
    let an_hour_ahead = trial.node_micros().await? + 3_600 * SECOND;
    for number in [an_hour_ahead, HIGHEST] {
        let (lock, client) = (trial.lock(), trial.client());
        let not_far_ahead = async |fence: u64| {
            let most = trial.node_micros().await? + SECOND + ABOUT;
            if fence <= most {
                return Ok(());
            }
            Err(Breach::answered(
                format!("a fence that is about a second ahead at most: {most}"),
                fence,
            ))
        };
        let holder = lock.owner("holder").proposing(number);
        not_far_ahead(holder.is_fenced().await?).await?;
        let waiter = client.waiter(&lock, "waiter", 10).proposing(number);
        waiter.enter(LONG).await?;
        holder.releases().await?;
        not_far_ahead(waiter.is_handed_a_fence().await?).await?;
        waiter.owner().releases().await?;
        not_far_ahead(holder.is_fenced().await?).await?;
        holder.releases().await?;
        not_far_ahead(waiter.is_fenced().await?).await?;
    }
    Ok(())
}

pub(crate) async fn no_counter_starts_far_behind_the_nodes_clock(trial: &Trial) -> Verdict {
    let least = trial.node_micros().await?.saturating_sub(SECOND + ABOUT);
    let acquiring = trial
        .lock()
        .owner("holder")
        .proposing(1)
        .is_fenced()
        .await?;
    let client = trial.client();
    let entering = client
        .waiter(&trial.lock(), "waiter", 10)
        .proposing(1)
        .is_fenced()
        .await?;
    let (lease, [first]) = trial.held_with_queue().await?;
    let first = first.proposing(1);
    first.is_queued(LONG, 1, &lease).await?;
    lease.owner().releases().await?;
    let handed = first.is_handed_a_fence().await?;
    match [acquiring, entering, handed]
        .into_iter()
        .find(|fence| *fence < least)
    {
        None => Ok(()),
        Some(fence) => Err(Breach::answered(
            format!("a counter starts at most about a second behind: {least}"),
            fence,
        )),
    }
}

pub(crate) async fn the_holder_gets_the_same_fence_again(trial: &Trial) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let holder = lock.owner("holder").proposing(1);
    let fence = holder.is_fenced().await?;
    let entering = |owner: &Owner| client.waiter_as(owner.clone(), Ticket::from_micros(10));
    for number in [1, fence + 1_000, HIGHEST] {
        let holder = holder.proposing(number);
        exactly(fence, holder.is_fenced().await?)?;
        exactly(fence, entering(&holder).is_fenced().await?)?;
    }
    let next = client.waiter(&lock, "next", 20).proposing(1);
    next.enter(LONG).await?;
    holder.releases().await?;
    let fence = next.is_handed_a_fence().await?;
    for number in [fence + 1_000, HIGHEST] {
        exactly(fence, next.proposing(number).is_fenced().await?)?;
        exactly(fence, next.owner().proposing(number).is_fenced().await?)?;
    }
    Ok(())
}

pub(crate) async fn refused_and_queued_requests_keep_the_counter(trial: &Trial) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let holder = lock.owner("holder").proposing(1);
    let fence = holder.is_fenced().await?;
    let lease = holder.is_granted(LONGER).await?;
    let other = lock.owner("other").proposing(HIGHEST);
    other.is_refused(LONG, &lease).await?;
    lock.is_counted_to(Some(fence)).await?;
    let waiter = client.waiter(&lock, "waiter", 10).proposing(HIGHEST);
    waiter.is_queued(LONG, 1, &lease).await?;
    waiter.is_queued(LONG, 1, &lease).await?;
    waiter.has_nothing_to_yield(LONG, 1, &lease).await?;
    waiter.owner().is_refused(LONG, &lease).await?;
    other.cannot_release(&lease).await?;
    lock.is_counted_to(Some(fence)).await?;
    waiter.owner().leaves_the_queue().await?;
    lock.is_counted_to(Some(fence)).await?;
    exactly(fence, holder.is_fenced().await?)
}

pub(crate) async fn an_unfenced_request_gets_no_fence_and_keeps_the_counter(
    trial: &Trial,
) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let mut counter = None;
    loop {
        let (holder, waiter) = (lock.owner("holder"), client.waiter(&lock, "waiter", 10));
        holder.is_granted(LONGER).await?;
        lock.is_counted_to(counter).await?;
        let lease = holder.extends(LONGER, IfFree::Leave).await?;
        lock.is_counted_to(counter).await?;
        waiter.is_queued(LONG, 1, &lease).await?;
        holder.releases().await?;
        waiter.learns_of_its_grant(LONG).await?;
        lock.is_counted_to(counter).await?;
        waiter.keeps_its_lease_on_yield(LONG).await?;
        lock.is_counted_to(counter).await?;
        waiter.owner().releases().await?;
        waiter.enters_and_holds(LONG).await?;
        lock.is_counted_to(counter).await?;
        waiter.owner().releases().await?;
        holder.retakes(LONG).await?;
        lock.is_counted_to(counter).await?;
        holder.releases().await?;
        if counter.is_some() {
            return Ok(());
        }
        let fenced = lock.owner("fenced").proposing(1);
        counter = Some(fenced.is_fenced().await?);
        fenced.releases().await?;
    }
}

pub(crate) async fn an_extend_raises_the_counter_and_never_lowers_it(trial: &Trial) -> Verdict {
    let holder = trial.lock().owner("holder").proposing(1);
    let fence = holder.is_fenced().await?;
    holder.proposing(fence).extends_at(fence).await?;
    holder
        .proposing(fence + 1_000)
        .extends_at(fence + 1_000)
        .await?;
    holder
        .proposing(fence + 999)
        .extends_at(fence + 1_000)
        .await?;
    holder.proposing(1).extends_at(fence + 1_000).await?;
    // The clock does not limit a number in `extend`, because other nodes have already counted to
    // it.
    let an_hour_ahead = trial.node_micros().await? + 3_600 * SECOND;
    holder
        .proposing(an_hour_ahead)
        .extends_at(an_hour_ahead)
        .await?;
    exactly(an_hour_ahead, holder.is_fenced().await?)?;
    holder.releases().await?;
    // The lock has no counter yet.
    let plain = trial.lock().owner("plain");
    plain.is_granted(LONG).await?;
    plain
        .proposing(an_hour_ahead)
        .extends_at(an_hour_ahead)
        .await
}

pub(crate) async fn an_extend_by_another_token_keeps_the_counter(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let holder = lock.owner("holder").proposing(1);
    let fence = holder.is_fenced().await?;
    let lease = holder.is_granted(LONGER).await?;
    let other = lock.owner("other").proposing(fence + 1_000);
    for if_free in [IfFree::Leave, IfFree::Retake] {
        other.cannot_extend(LONG, if_free, &lease).await?;
        lock.is_counted_to(Some(fence)).await?;
    }
    exactly(fence, holder.is_fenced().await?)
}

pub(crate) async fn an_extend_of_a_free_name_keeps_the_counter(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let former = lock.owner("former").proposing(1);
    former.proposing(HIGHEST).has_nothing_to_extend().await?;
    lock.is_counted_to(None).await?;
    let fence = former.is_fenced().await?;
    former.releases().await?;
    former
        .proposing(fence + 1_000)
        .has_nothing_to_extend()
        .await?;
    lock.is_counted_to(Some(fence)).await
}

pub(crate) async fn a_retake_raises_the_counter_and_never_lowers_it(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let holder = lock.owner("holder").proposing(1);
    let fence = holder.is_fenced().await?;
    for (number, expected) in [
        (fence, fence),
        (fence + 1_000, fence + 1_000),
        (1, fence + 1_000),
    ] {
        holder.releases().await?;
        holder.proposing(number).retakes(LONG).await?;
        lock.is_counted_to(Some(expected)).await?;
    }
    let new_lock = trial.lock();
    new_lock
        .owner("holder")
        .proposing(fence)
        .retakes(LONG)
        .await?;
    new_lock.is_counted_to(Some(fence)).await
}

pub(crate) async fn a_hand_over_uses_the_proposal_of_the_new_holder(trial: &Trial) -> Verdict {
    let Queue {
        holder,
        waiters: [first, second, third],
        numbers,
        ..
    } = Queue::new(trial).await?;
    holder.releases().await?;
    exactly(numbers[0], first.is_handed_a_fence().await?)?;
    first.owner().releases().await?;
    exactly(numbers[1], second.is_handed_a_fence().await?)?;
    // The release of a token without a lease hands the free name over, too.
    second.owner().releases_barging().await?;
    holder.has_nothing_to_release().await?;
    exactly(numbers[2], third.is_handed_a_fence().await?)
}

pub(crate) async fn a_hand_over_raises_the_counter_by_one_at_least(trial: &Trial) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let holder = lock.owner("holder").proposing(HIGHEST);
    let mut last = holder.is_fenced().await?;
    let queue = [10, 20, 30].map(|ticket| client.waiter(&lock, "waiter", ticket).proposing(1));
    for waiter in &queue {
        waiter.enter(LONG).await?;
    }
    let mut holder = &holder;
    for waiter in &queue {
        holder.releases().await?;
        last = beyond(last, waiter.is_handed_a_fence().await?)?;
        holder = waiter.owner();
    }
    Ok(())
}

pub(crate) async fn a_yield_uses_the_proposal_of_the_new_holder(trial: &Trial) -> Verdict {
    let Queue {
        holder,
        waiters: [first, second, ..],
        numbers,
        ..
    } = Queue::new(trial).await?;
    let yielding = first
        .client()
        .waiter_as(holder.proposing(HIGHEST), Ticket::from_micros(15));
    yielding.yields_to(&first, LONG, LONG, 1).await?;
    exactly(numbers[0], first.is_handed_a_fence().await?)?;
    // If the yield returns the lease to the same waiter, this is a new grant.
    yielding.owner().leaves_the_queue().await?;
    let before = first.at(5).proposing(numbers[1] - 1_000);
    before.keeps_its_lease_on_yield(LONG).await?;
    exactly(numbers[1] - 1_000, before.is_fenced().await?)?;
    before.owner().releases().await?;
    exactly(numbers[1], second.is_handed_a_fence().await?)
}

pub(crate) async fn entering_a_free_name_uses_the_proposal_of_the_new_holder(
    trial: &Trial,
) -> Verdict {
    let Queue {
        holder,
        waiters: [first, second, third],
        numbers,
        ..
    } = Queue::new(trial).await?;
    holder.releases_barging().await?;
    // The first waiter is not the one that sends the request.
    let last = trial
        .client()
        .waiter(first.lock(), "last", 99)
        .proposing(HIGHEST);
    last.enter(LONG).await?;
    exactly(numbers[0], first.is_handed_a_fence().await?)?;
    first.owner().releases_barging().await?;
    // The first waiter is one of those in the request.
    let entered = second
        .client()
        .enter(&[(&third, LONG), (&second, LONG)])
        .await?;
    match entered.places[..] {
        [Placed::Queued(1), Placed::Granted(Some(fence))] => exactly(numbers[1], fence.as_u64())?,
        _ => {
            let expected = format!("enter of two is [Queued(1), Granted({})]", numbers[1]);
            return Err(Breach::answered(expected, entered));
        }
    }
    exactly(numbers[1], second.is_fenced().await?)
}

pub(crate) async fn a_grant_uses_the_last_proposal_of_a_place(trial: &Trial) -> Verdict {
    let Queue {
        holder,
        waiters: [first, second, third],
        numbers,
        fence,
    } = Queue::new(trial).await?;
    // Waiters may correct their proposals in either direction.
    let (first, second) = (
        first.proposing(fence + 500),
        second.proposing(numbers[2] - 500),
    );
    first
        .client()
        .enter(&[(&first, LONG), (&second, LONG)])
        .await?;
    // A waiter may also withdraw its request for a fence.
    let third = third.asking_for_none();
    third.enter(LONG).await?;
    holder.releases().await?;
    exactly(fence + 500, first.is_handed_a_fence().await?)?;
    first.owner().releases().await?;
    exactly(numbers[2] - 500, second.is_handed_a_fence().await?)?;
    second.owner().releases().await?;
    third.learns_of_its_grant(LONG).await?;
    first.lock().is_counted_to(Some(numbers[2] - 500)).await
}

pub(crate) async fn barging_keeps_the_counter(trial: &Trial) -> Verdict {
    let Queue {
        holder,
        waiters: [first, ..],
        numbers,
        fence,
    } = Queue::new(trial).await?;
    holder.releases_barging().await?;
    first.lock().is_counted_to(Some(fence)).await?;
    holder
        .is_answered(Succession::Barging, Released::NotHeld)
        .await?;
    first.lock().is_counted_to(Some(fence)).await?;
    exactly(numbers[0], first.is_fenced().await?)
}

pub(crate) async fn skipped_waiters_do_not_raise_the_counter(trial: &Trial) -> Verdict {
    let Queue {
        holder,
        waiters: [next, dead, late],
        fence,
        ..
    } = Queue::new(trial).await?;
    let (dead, late) = (dead.at(5), late.at(6));
    let asked = Instant::now();
    dead.enter(SHORT).await?;
    late.enter(SHORT).await?;
    late.owner()
        .lease(SHORT, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    let next = next.proposing(fence + 10);
    next.enter(LONG).await?;
    holder.releases().await?;
    exactly(fence + 10, next.is_handed_a_fence().await?)?;
    next.owner().releases().await?;
    next.lock().is_counted_to(Some(fence + 10)).await
}

/// A held lock and three waiters with the tickets 10, 20 and 30. Their proposals increase and are
/// within the limit of the clock.
struct Queue {
    holder: Owner,
    waiters: [Waiter; 3],
    numbers: [u64; 3],
    /// The value of the counter.
    fence: u64,
}

impl Queue {
    async fn new(trial: &Trial) -> Result<Self, Breach> {
        let (lock, client) = (trial.lock(), trial.client());
        let holder = lock.owner("holder").proposing(1);
        let fence = holder.is_fenced().await?;
        let numbers = [1, 2, 3].map(|number| fence + number * 100_000);
        let waiter = |ticket: u64, number| client.waiter(&lock, "waiter", ticket).proposing(number);
        let waiters = [
            waiter(10, numbers[0]),
            waiter(20, numbers[1]),
            waiter(30, numbers[2]),
        ];
        let places = [
            (&waiters[0], LONG),
            (&waiters[1], LONG),
            (&waiters[2], LONG),
        ];
        client.enter(&places).await?;
        Ok(Self {
            holder,
            waiters,
            numbers,
            fence,
        })
    }
}

/// The tolerance in microseconds beyond the second that the contract allows, because clocks may be
/// set.
const ABOUT: u64 = SECOND;
