//! Pushes: which client receives which. If a node does not push, its answers contain a poll
//! interval.

use std::time::{Duration, Instant};

use redsync::node::{Placed, Ticket};

use crate::trial::{Breach, LESS_LONG, LONG, Push, SHORT, Trial, Verdict, Waiter};

pub(crate) async fn a_hand_over_pushes_one_grant_with_name_token_and_round(
    trial: &Trial,
) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    first.client().received_only(&[]).await?;
    lease.owner().releases().await?;
    first.learns_of_its_grant(LONG).await?;
    first.client().received_only(&[first.grant()]).await?;
    first.owner().releases().await?;
    second.learns_of_its_grant(LONG).await?;
    first
        .client()
        .received_only(&[first.grant(), second.grant()])
        .await
}

pub(crate) async fn a_pushed_grant_has_the_round_of_the_last_enter(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    for _ in 0..3 {
        first.is_queued(LONG, 1, &lease).await?;
    }
    second.is_queued(LONG, 2, &lease).await?;
    lease.owner().releases().await?;
    first.learns_of_its_grant(LONG).await?;
    first.client().receives(&first.grant()).await
}

pub(crate) async fn pushed_grants_contain_rounds_up_to_the_highest(trial: &Trial) -> Verdict {
    let (lease, [first, second, third]) = trial.held_with_queue().await?;
    let mut holder = lease.owner();
    for (waiter, round) in [(&first, u32::MAX), (&second, 0), (&third, u32::MAX / 2 + 1)] {
        waiter.set_next_round(round);
        waiter.enter(LONG).await?;
        holder.releases().await?;
        waiter.learns_of_its_grant(LONG).await?;
        holder = waiter.owner();
    }
    Ok(())
}

pub(crate) async fn a_request_that_is_granted_causes_no_push(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    lease.owner().releases_barging().await?;
    first.enters_and_holds(LONG).await?;
    first.at(5).keeps_its_lease_on_yield(LONG).await?;
    first.enters_and_holds(LONG).await?;
    second.enter(LONG).await?;
    let freed = Push::Freed(first.lock().name().clone());
    first.client().received_only(&[freed]).await
}

pub(crate) async fn entering_a_free_name_pushes_a_grant_to_the_first_waiter(
    trial: &Trial,
) -> Verdict {
    let (former, [first]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let other = trial.client().waiter(first.lock(), "other", 20);
    let grant = first.grant();
    let asked = Instant::now();
    other
        .is_queued(LONG, 1, &first.owner().lease(LONG, asked))
        .await?;
    first.client().receives(&grant).await?;
    first.learns_of_its_grant(LONG).await?;
    other.client().received_only(&[]).await
}

pub(crate) async fn a_yield_pushes_a_grant_to_the_next_waiter(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let yielding = trial
        .client()
        .waiter_as(lease.owner().clone(), Ticket::from_micros(20));
    yielding.yields_to(&first, LONG, LESS_LONG, 1).await?;
    first.learns_of_its_grant(LONG).await?;
    first.owner().releases().await?;
    yielding.learns_of_its_grant(LESS_LONG).await?;
    yielding.client().received_only(&[yielding.grant()]).await?;
    first.client().received_only(&[first.grant()]).await
}

pub(crate) async fn listeners_of_other_clients_receive_no_push(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let (second, idle) = (
        trial.client().waiter(first.lock(), "second", 20),
        trial.client(),
    );
    second.is_queued(LONG, 2, &lease).await?;
    lease.owner().releases().await?;
    first.learns_of_its_grant(LONG).await?;
    second.client().received_only(&[]).await?;
    idle.received_only(&[]).await?;
    first.owner().releases().await?;
    second.learns_of_its_grant(LONG).await?;
    second.client().received_only(&[second.grant()]).await?;
    first.client().received_only(&[first.grant()]).await
}

pub(crate) async fn a_push_goes_to_the_client_that_renewed_last(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let moved = trial
        .client()
        .waiter_as(first.owner().clone(), Ticket::from_micros(10));
    moved.is_queued(LONG, 1, &lease).await?;
    lease.owner().releases().await?;
    moved.learns_of_its_grant(LONG).await?;
    first.client().received_only(&[]).await
}

pub(crate) async fn a_waiter_that_left_receives_no_push(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    first.owner().leaves_the_queue().await?;
    lease.owner().releases().await?;
    second.learns_of_its_grant(LONG).await?;
    second.owner().releases().await?;
    first.client().received_only(&[second.grant()]).await
}

pub(crate) async fn barging_reports_the_free_name_to_the_first_waiter(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let second = trial.client().waiter(first.lock(), "second", 20);
    second.is_queued(LONG, 2, &lease).await?;
    lease.owner().releases_barging().await?;
    let freed = Push::Freed(first.lock().name().clone());
    first.client().receives(&freed).await?;
    first.client().received_only(&[freed]).await?;
    second.client().received_only(&[]).await?;
    first.enters_and_holds(LONG).await?.is_running().await
}

pub(crate) async fn barging_reports_nothing_to_waiters_past_their_deadline(
    trial: &Trial,
) -> Verdict {
    let (lease, [late]) = trial.held_with_queue().await?;
    let first = trial.client().waiter(late.lock(), "first", 20);
    first.is_queued(LONG, 2, &lease).await?;
    let asked = Instant::now();
    late.is_queued(SHORT, 1, &lease).await?;
    late.owner()
        .lease(SHORT, asked)
        .wait_past_its_end_in_whole_seconds()
        .await;
    lease.owner().releases_barging().await?;
    first
        .client()
        .receives(&Push::Freed(first.lock().name().clone()))
        .await?;
    late.client().received_only(&[]).await
}

pub(crate) async fn a_node_without_pushes_returns_a_poll_interval_each_time(
    trial: &Trial,
) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let at_first = first.client().poll_interval();
    let second = trial.client().waiter(first.lock(), "second", 20);
    second.is_queued(LONG, 2, &lease).await?;
    let later = second.client().poll_interval();
    let is_short =
        at_first.is_none_or(|within| !within.is_zero() && within < Duration::from_secs(1));
    if at_first.is_some() != later.is_some() || !is_short {
        let actual = format!("the interval {at_first:?}, and then {later:?}");
        return Err(Breach::new(
            "every enter returns a poll interval below a second, or none does",
            actual,
        ));
    }
    Ok(())
}

pub(crate) async fn every_waiter_gets_the_lock(trial: &Trial) -> Verdict {
    const CLIENTS: usize = 3;
    const WAITERS: u64 = 24;
    let lock = trial.lock();
    let holder = lock.owner("holder");
    let lease = holder.is_granted(LONG).await?;
    let clients: [_; CLIENTS] = std::array::from_fn(|_| trial.client());
    let queue: Vec<Waiter> = clients
        .iter()
        .cycle()
        .zip(1..=WAITERS)
        .map(|(client, ticket)| client.waiter(&lock, "waiter", ticket))
        .collect();
    for (waiter, position) in queue.iter().zip(1..) {
        waiter.is_queued(LONG, position, &lease).await?;
    }
    holder.releases().await?;
    for waiter in &queue {
        waiter.learns_of_its_grant(LONG).await?;
        if waiter.enter(LONG).await?.places != [Placed::Granted(None)] {
            return Err(Breach::answered(
                "the waiter with the push holds the lock",
                lock.look().await?,
            ));
        }
        waiter.owner().releases().await?;
    }
    lock.is_free_without_waiters().await
}
