//! The queue: its order, its positions, and which requests leave it unchanged.

use std::time::{Duration, Instant};

use redsync::node::{Look, Placed, Ticket};
use tokio::time::sleep;

use crate::trial::{Breach, LESS_LONG, LONG, LONGER, SHORT, Trial, Verdict, Waiter};

pub(crate) async fn entering_a_held_lock_queues_the_place_and_names_the_holder(
    trial: &Trial,
) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONGER).await?;
    let waiter = trial.client().waiter(&lock, "waiter", 7);
    waiter.is_queued(LONG, 1, &lease).await?;
    lock.has_waiters(&[&waiter]).await?;
    lease.is_running().await
}

pub(crate) async fn positions_start_at_one_and_follow_the_tickets(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONGER).await?;
    let client = trial.client();
    let [late, early, later, between] =
        [30, 10, 200, 20].map(|ticket| client.waiter(&lock, "waiter", ticket));
    late.is_queued(LONG, 1, &lease).await?;
    early.is_queued(LONG, 1, &lease).await?;
    later.is_queued(LONG, 3, &lease).await?;
    between.is_queued(LONG, 2, &lease).await?;
    lock.has_waiters(&[&early, &between, &late, &later]).await?;
    late.is_queued(LONG, 3, &lease).await
}

pub(crate) async fn equal_tickets_are_ordered_by_token(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONGER).await?;
    let client = trial.client();
    let mut queue: Vec<Waiter> = (0..8).map(|_| client.waiter(&lock, "waiter", 10)).collect();
    for waiter in &queue {
        waiter.enter(LONG).await?;
    }
    queue.sort_by_key(|waiter| waiter.owner().token().clone());
    for (waiter, position) in queue.iter().zip(1..) {
        waiter.is_queued(LONG, position, &lease).await?;
    }
    lock.has_waiters(&queue.iter().collect::<Vec<_>>()).await?;
    let asked = Instant::now();
    lease.owner().releases().await?;
    queue[0].holds_after_hand_over(LONG, asked).await.map(drop)
}

pub(crate) async fn tickets_up_to_the_highest_are_ordered_exactly(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("holder").is_granted(LONGER).await?;
    let (client, highest) = (trial.client(), Ticket::MAX.as_micros());
    let tickets = [highest, highest - 2, 0, highest - 1, 1];
    let [last, third, first, fourth, second] =
        tickets.map(|ticket| client.waiter(&lock, "waiter", ticket));
    for waiter in [&last, &third, &first, &fourth, &second] {
        waiter.enter(LONG).await?;
    }
    let queue = [&first, &second, &third, &fourth, &last];
    for (waiter, position) in queue.iter().zip(1..) {
        waiter.is_queued(LONG, position, &lease).await?;
    }
    lock.has_waiters(&queue).await
}

pub(crate) async fn entering_twice_keeps_one_place(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    first.is_queued(LONG, 1, &lease).await?;
    second.is_queued(LONG, 2, &lease).await?;
    first.lock().has_waiters(&[&first, &second]).await?;
    first.owner().leaves_the_queue().await?;
    first.lock().has_waiters(&[&second]).await
}

pub(crate) async fn entering_again_at_another_ticket_moves_the_place(trial: &Trial) -> Verdict {
    let (lease, [first, second, third]) = trial.held_with_queue().await?;
    let first = first.at(25);
    first.is_queued(LONG, 2, &lease).await?;
    first.lock().has_waiters(&[&second, &first, &third]).await?;
    let third = third.at(5);
    third.is_queued(LONG, 1, &lease).await?;
    first.lock().has_waiters(&[&third, &second, &first]).await
}

pub(crate) async fn several_places_in_one_request_are_answered_in_order(trial: &Trial) -> Verdict {
    let (lease, [first, second, third, fourth]) = trial.held_with_queue().await?;
    let another = trial.client().waiter(first.lock(), "another", 25);
    another.is_queued(LONG, 3, &lease).await?;
    let holder = first
        .client()
        .waiter_as(lease.owner().clone(), Ticket::from_micros(1));
    let last = first.client().waiter(first.lock(), "last", 99);
    let request = [&last, &third, &holder, &first, &fourth, &second].map(|waiter| (waiter, LONG));
    let entered = first.client().enter(&request).await?;
    let expected = [6, 4, 0, 1, 5, 2].map(|position| match position {
        0 => Placed::Granted(None),
        position => Placed::Queued(position),
    });
    if entered.places != expected {
        return Err(Breach::answered(
            format!("enter of six is answered {expected:?}"),
            entered,
        ));
    }
    first
        .lock()
        .has_waiters(&[&first, &second, &another, &third, &fourth, &last])
        .await
}

pub(crate) async fn several_places_for_a_free_name_grant_it_to_the_lowest_ticket(
    trial: &Trial,
) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let [third, first, second] = [30, 10, 20].map(|ticket| client.waiter(&lock, "waiter", ticket));
    let asked = Instant::now();
    let entered = client
        .enter(&[(&third, LONG), (&first, LESS_LONG), (&second, LONGER)])
        .await?;
    let expected = [Placed::Queued(2), Placed::Granted(None), Placed::Queued(1)];
    if entered.places != expected {
        return Err(Breach::answered(
            format!("enter of three is answered {expected:?}"),
            entered,
        ));
    }
    first.holds_after_hand_over(LESS_LONG, asked).await?;
    lock.has_waiters(&[&second, &third]).await
}

pub(crate) async fn entering_a_free_name_without_waiters_grants_it(trial: &Trial) -> Verdict {
    let waiter = trial.client().waiter(&trial.lock(), "waiter", 10);
    let lease = waiter.enters_and_holds(LONG).await?;
    lease.is_running().await?;
    waiter.lock().has_waiters(&[]).await?;
    waiter.lock().owner("other").is_refused(LONG, &lease).await
}

pub(crate) async fn entering_a_free_name_grants_it_to_the_first_waiter(trial: &Trial) -> Verdict {
    let (former, [first, second]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let asked = Instant::now();
    let third = trial.client().waiter(first.lock(), "third", 30);
    third
        .is_queued(LONG, 2, &first.owner().lease(LONG, asked))
        .await?;
    first.holds_after_hand_over(LONG, asked).await?;
    first.lock().has_waiters(&[&second, &third]).await
}

pub(crate) async fn entering_a_free_name_with_the_lowest_ticket_is_granted_before_the_queue(
    trial: &Trial,
) -> Verdict {
    let (former, [first, second]) = trial.held_with_queue().await?;
    former.owner().releases_barging().await?;
    let before = trial.client().waiter(first.lock(), "before", 5);
    before
        .enters_and_holds(LESS_LONG)
        .await?
        .is_running()
        .await?;
    first.lock().has_waiters(&[&first, &second]).await
}

pub(crate) async fn entering_after_the_holders_expiry_grants_the_name(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let lease = lock.owner("former").is_granted(SHORT).await?;
    let client = trial.client();
    let [first, second] = [10, 20].map(|ticket| client.waiter(&lock, "waiter", ticket));
    // On a slow machine, the waiter may get the lock at once. The rest of the clause holds as well.
    first.enter(LESS_LONG).await?;
    let asked = Instant::now();
    lease.wait_past_its_end_in_whole_seconds().await;
    second
        .is_queued(LONG, 1, &first.owner().lease(LESS_LONG, asked))
        .await?;
    first.enters_and_holds(LONG).await?.is_running().await?;
    lock.has_waiters(&[&second]).await
}

pub(crate) async fn entering_as_the_holder_restarts_the_expiry(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    // With any ticket, the holder does not wait.
    for (ticket, expiry) in [(5, LONG), (99, LESS_LONG), (1, LONGER)] {
        let holder = first
            .client()
            .waiter_as(lease.owner().clone(), Ticket::from_micros(ticket));
        holder.enters_and_holds(expiry).await?.is_running().await?;
        first.lock().has_waiters(&[&first]).await?;
    }
    Ok(())
}

pub(crate) async fn inspect_returns_the_queue_in_order_with_labels(trial: &Trial) -> Verdict {
    let (_, [first, second, third]) = trial.held_with_queue().await?;
    let look = first.lock().look().await?;
    let shown: Vec<_> = look
        .queue
        .iter()
        .map(|one| (one.owner(), one.ticket().as_micros()))
        .collect();
    let expected = [
        (Some("first"), 10),
        (Some("second"), 20),
        (Some("third"), 30),
    ];
    if shown != expected || look.waiting != 3 {
        return Err(Breach::answered(
            format!("inspect returns the queue {expected:?}"),
            look,
        ));
    }
    first.lock().has_waiters(&[&first, &second, &third]).await
}

pub(crate) async fn inspect_returns_the_beginning_and_the_length_of_a_long_queue(
    trial: &Trial,
) -> Verdict {
    const MORE: usize = 7;
    let (lock, client) = (trial.lock(), trial.client());
    lock.owner("holder").is_granted(LONGER).await?;
    let queue: Vec<Waiter> = (1..)
        .take(Look::SHOWN + MORE)
        .map(|ticket| client.waiter(&lock, "waiter", ticket))
        .collect();
    let backwards: Vec<(&Waiter, Duration)> =
        queue.iter().rev().map(|waiter| (waiter, LONG)).collect();
    client.enter(&backwards).await?;
    let look = lock.look().await?;
    let expected: Vec<_> = queue[..Look::SHOWN].iter().map(Waiter::in_queue).collect();
    if look.queue == expected && look.waiting == queue.len() as u64 {
        return Ok(());
    }
    let expected = format!(
        "inspect returns the first {} of {} waiters, and the number of all",
        Look::SHOWN,
        queue.len()
    );
    Err(Breach::new(
        expected,
        format!(
            "{} waiters, and the number {}: {look:?}",
            look.queue.len(),
            look.waiting
        ),
    ))
}

pub(crate) async fn inspect_does_not_change_the_queue(trial: &Trial) -> Verdict {
    let (lease, [first, second]) = trial.held_with_queue().await?;
    for _ in 0..CALLS {
        lease.is_running().await?;
        first.lock().has_waiters(&[&first, &second]).await?;
    }
    lease.owner().releases_barging().await?;
    for _ in 0..CALLS {
        first.lock().is_free().await?;
        first.lock().has_waiters(&[&first, &second]).await?;
    }
    Ok(())
}

pub(crate) async fn tokens_without_a_place_are_refused_and_leave_the_queue_unchanged(
    trial: &Trial,
) -> Verdict {
    use redsync::node::IfFree::{Leave, Retake};
    let (lease, [first, second]) = trial.held_with_queue().await?;
    let other = first.lock().owner("other");
    other.is_refused(LESS_LONG, &lease).await?;
    other.cannot_extend(LESS_LONG, Leave, &lease).await?;
    other.cannot_extend(LESS_LONG, Retake, &lease).await?;
    other.cannot_release(&lease).await?;
    lease.is_running().await?;
    first.lock().has_waiters(&[&first, &second]).await
}

pub(crate) async fn waiters_cannot_acquire_or_extend_a_held_lock(trial: &Trial) -> Verdict {
    use redsync::node::IfFree::{Leave, Retake};
    let (lease, [first]) = trial.held_with_queue().await?;
    first.owner().is_refused(LESS_LONG, &lease).await?;
    first
        .owner()
        .cannot_extend(LESS_LONG, Leave, &lease)
        .await?;
    first
        .owner()
        .cannot_extend(LESS_LONG, Retake, &lease)
        .await?;
    lease.is_running().await?;
    first.lock().has_waiters(&[&first]).await
}

pub(crate) async fn the_holder_extends_while_waiters_are_in_the_queue(trial: &Trial) -> Verdict {
    use redsync::node::IfFree::{Leave, Retake};
    let (lease, [first]) = trial.held_with_queue().await?;
    lease
        .owner()
        .extends(LONG, Leave)
        .await?
        .is_running()
        .await?;
    lease
        .owner()
        .extends(LESS_LONG, Retake)
        .await?
        .is_running()
        .await?;
    lease.owner().is_granted(LONGER).await?.is_running().await?;
    first.lock().has_waiters(&[&first]).await
}

pub(crate) async fn one_token_can_wait_for_several_locks(trial: &Trial) -> Verdict {
    let (lease, [first]) = trial.held_with_queue().await?;
    let lock = trial.lock();
    let other_lease = lock.owner("holder").is_granted(LESS_LONG).await?;
    let same = lock.owner_with(first.owner().token().clone());
    let same = first.client().waiter_as(same, Ticket::from_micros(99));
    same.is_queued(LONG, 1, &other_lease).await?;
    first.lock().has_waiters(&[&first]).await?;
    first.owner().leaves_the_queue().await?;
    lock.has_waiters(&[&same]).await?;
    let asked = Instant::now();
    other_lease.owner().releases().await?;
    same.holds_after_hand_over(LONG, asked).await?;
    lease.is_running().await?;
    first.lock().has_waiters(&[]).await
}

pub(crate) async fn the_nodes_clock_counts_microseconds_and_never_goes_back(
    trial: &Trial,
) -> Verdict {
    const STEP: Duration = Duration::from_millis(20);
    const STEPS: u32 = 5;
    // The clock may be set or corrected by this much during the clause.
    const CORRECTED: Duration = Duration::from_secs(2);
    let waiter = trial.client().waiter(&trial.lock(), "waiter", 10);
    let asked = Instant::now();
    let first = waiter.enter(LONG).await?.micros;
    let mut last = first;
    for _ in 0..STEPS {
        sleep(STEP).await;
        let micros = waiter.enter(LONG).await?.micros;
        if micros < last {
            return Err(Breach::answered(
                format!("a time of at least {last}"),
                micros,
            ));
        }
        last = micros;
    }
    let (passed, most) = (
        Duration::from_micros(last - first),
        asked.elapsed() + CORRECTED,
    );
    if passed < STEP * STEPS / 2 || passed > most {
        let expected = format!(
            "{:?} later, the node's clock has advanced by about as much",
            STEP * STEPS
        );
        return Err(Breach::answered(expected, passed));
    }
    Ok(())
}

/// Enough calls that a small change by each would show.
const CALLS: usize = 20;
