//! Readers, which share a lock.

use std::time::Instant;

use redsync::inspect::Holder;
use redsync::node::{IfFree, Ticket};

use crate::trial::{Breach, LESS_LONG, LONG, LONGER, SHORT, Trial, Verdict, beyond, exactly};

pub(crate) async fn readers_hold_a_lock_together(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let readers = [
        lock.reader("one"),
        lock.reader("another"),
        lock.reader("third"),
    ];
    readers[0].is_granted(LESS_LONG).await?;
    let asked = Instant::now();
    readers[1].is_granted(LONG).await?;
    readers[2].is_granted(LONGER).await?;
    readers[2].releases().await?;
    lock.is_read_for(LONG, asked).is_running().await?;
    let look = lock.look().await?;
    let shown: Vec<&str> = look.readers.iter().map(Holder::token).collect();
    if shown == [readers[0].token().as_str(), readers[1].token().as_str()] {
        return Ok(());
    }
    Err(Breach::answered(
        "inspect returns the readers, the next to end first",
        look,
    ))
}

pub(crate) async fn readers_and_other_tokens_exclude_each_other(trial: &Trial) -> Verdict {
    let (lock, asked) = (trial.lock(), Instant::now());
    let (reader, other) = (lock.reader("reader"), lock.owner("other"));
    reader.is_granted(LONG).await?;
    let read = lock.is_read_for(LONG, asked);
    other.is_refused(LONG, &read).await?;
    other.cannot_extend(LONG, IfFree::Retake, &read).await?;
    other.cannot_release(&read).await?;
    reader.releases().await?;
    let lease = other.is_granted(LONG).await?;
    reader.is_refused(LONG, &lease).await?;
    reader.cannot_extend(LONG, IfFree::Retake, &lease).await?;
    reader.cannot_release(&lease).await
}

pub(crate) async fn a_lock_is_free_after_its_last_reader(trial: &Trial) -> Verdict {
    let (lock, asked) = (trial.lock(), Instant::now());
    let (one, other) = (lock.reader("one"), lock.reader("other"));
    other.is_granted(LESS_LONG).await?;
    one.is_granted(LONGER).await?;
    one.releases().await?;
    // The time of the other one is left.
    lock.is_read_for(LESS_LONG, asked).is_running().await?;
    other.releases().await?;
    lock.is_free().await?;
    one.has_nothing_to_release().await
}

pub(crate) async fn each_reader_has_its_own_expiry(trial: &Trial) -> Verdict {
    let (lock, asked) = (trial.lock(), Instant::now());
    let (brief, other) = (lock.reader("brief"), lock.reader("other"));
    other.is_granted(LONG).await?;
    brief
        .is_granted(SHORT)
        .await?
        .wait_past_its_end_in_whole_seconds()
        .await;
    brief
        .cannot_extend(LONG, IfFree::Leave, &lock.is_read_for(LONG, asked))
        .await?;
    brief.cannot_release(&lock.is_read_for(LONG, asked)).await?;
    let asked = Instant::now();
    other.extend(LESS_LONG, IfFree::Leave).await?;
    lock.is_read_for(LESS_LONG, asked).is_running().await?;
    other.releases().await?;
    lock.is_free().await
}

pub(crate) async fn a_reader_does_not_pass_waiters(trial: &Trial) -> Verdict {
    let (lock, client, asked) = (trial.lock(), trial.client(), Instant::now());
    let first = lock.reader("first");
    first.is_granted(LONG).await?;
    let read = lock.is_read_for(LONG, asked);
    let writer = client.waiter(&lock, "writer", 10);
    writer.is_queued(LONG, 1, &read).await?;
    lock.reader("impatient").is_refused(LONG, &read).await?;
    let patient = client.waiter_as(lock.reader("patient"), Ticket::from_micros(20));
    patient.is_queued(LONG, 2, &read).await?;
    let asked = Instant::now();
    first.releases().await?;
    writer.holds_after_hand_over(LONG, asked).await?;
    lock.has_waiters(&[&patient]).await
}

pub(crate) async fn a_hand_over_reaches_all_readers_before_the_next_other_waiter(
    trial: &Trial,
) -> Verdict {
    let (lock, client) = (trial.lock(), trial.client());
    let holder = lock.owner("holder").is_granted(LONG).await?;
    let reader = |label, ticket| client.waiter_as(lock.reader(label), Ticket::from_micros(ticket));
    let (one, other, late) = (reader("one", 10), reader("other", 20), reader("late", 40));
    let writer = client.waiter(&lock, "writer", 30);
    client
        .enter(&[(&one, LONG), (&other, LONG), (&writer, LONG), (&late, LONG)])
        .await?;
    holder.owner().releases().await?;
    one.learns_of_its_grant(LONG).await?;
    other.learns_of_its_grant(LONG).await?;
    lock.has_waiters(&[&writer, &late]).await?;
    // Nobody keeps the last one from reading, once the writer has left.
    writer.owner().leaves_the_queue().await?;
    late.learns_of_its_grant(LONG).await?;
    lock.has_waiters(&[]).await
}

pub(crate) async fn readers_share_a_fence_between_those_of_writers(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    let (writer, unfenced) = (lock.owner("writer").proposing(1), lock.reader("unfenced"));
    let written = writer.is_fenced().await?;
    writer.releases().await?;
    unfenced.is_granted(LONG).await?;
    let (one, other) = (
        lock.reader("one").proposing(1),
        lock.reader("other").proposing(1),
    );
    let read = beyond(written, one.is_fenced().await?)?;
    exactly(read, other.is_fenced().await?)?;
    for reader in [&unfenced, &one, &other] {
        reader.releases().await?;
    }
    beyond(read, writer.is_fenced().await?).map(drop)
}

pub(crate) async fn a_reader_retakes_a_lock_that_others_read(trial: &Trial) -> Verdict {
    let lock = trial.lock();
    lock.reader("other").is_granted(LESS_LONG).await?;
    let (reader, asked) = (lock.reader("reader"), Instant::now());
    reader.retakes(LONG).await?;
    lock.is_read_for(LONG, asked).is_running().await?;
    reader.releases().await
}

pub(crate) async fn a_hand_over_does_not_shorten_a_readers_lease(trial: &Trial) -> Verdict {
    let (lock, client, asked) = (trial.lock(), trial.client(), Instant::now());
    lock.reader("first").is_granted(LONG).await?;
    let read = lock.is_read_for(LONG, asked);
    let writer = client.waiter(&lock, "writer", 10);
    writer.is_queued(LONG, 1, &read).await?;
    let second = client.waiter_as(lock.reader("second"), Ticket::from_micros(20));
    second.is_queued(LESS_LONG, 2, &read).await?;
    let asked = Instant::now();
    second.owner().retakes(LONGER).await?;
    // The second one is next, and has a lease already.
    writer.owner().leaves_the_queue().await?;
    lock.is_read_for(LONGER, asked).is_running().await
}
