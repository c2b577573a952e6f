//! Listing returns all held locks that match, and no others. It changes nothing.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::trial::{Breach, LESS_LONG, LONG, RETENTION, SHORT, Trial, Verdict, proposal};

pub(crate) async fn list_contains_held_locks_with_holder_and_time(trial: &Trial) -> Verdict {
    let prefix = trial.fresh_prefix();
    let mut leases = Vec::new();
    for (name, expiry) in [("a", LONG), ("b", LESS_LONG)] {
        leases.push(
            trial
                .lock_named(&format!("{prefix}{name}"))
                .owner("holder")
                .is_granted(expiry)
                .await?,
        );
    }
    trial
        .lists(&format!("{prefix}*"), &leases.iter().collect::<Vec<_>>())
        .await
}

pub(crate) async fn list_omits_free_locks(trial: &Trial) -> Verdict {
    let prefix = trial.fresh_prefix();
    let released = trial
        .lock_named(&format!("{prefix}released"))
        .owner("holder");
    released.is_granted(LONG).await?;
    released.releases().await?;
    let expired = trial
        .lock_named(&format!("{prefix}expired"))
        .owner("holder");
    expired.is_granted(SHORT).await?.runs_out().await?;
    trial.lists(&format!("{prefix}*"), &[]).await
}

pub(crate) async fn list_contains_only_matching_names(trial: &Trial) -> Verdict {
    let prefix = trial.fresh_prefix();
    let names = ["a", "ab", "abc", "b", "b-c"];
    let mut leases = Vec::new();
    for name in names {
        leases.push(
            trial
                .lock_named(&format!("{prefix}{name}"))
                .owner("holder")
                .is_granted(LONG)
                .await?,
        );
    }
    let cases: [(&str, &[&str]); 9] = [
        ("*", &names),
        ("a", &["a"]),
        ("a*", &["a", "ab", "abc"]),
        ("*c", &["abc", "b-c"]),
        ("?", &["a", "b"]),
        ("[a-b]", &["a", "b"]),
        ("[^a]*", &["b", "b-c"]),
        (r"b\-*", &["b-c"]),
        (r"\*", &[]),
    ];
    for (pattern, expected) in cases {
        let matching: Vec<_> = names
            .iter()
            .zip(&leases)
            .filter(|(name, _)| expected.contains(name))
            .map(|(_, lease)| lease)
            .collect();
        trial
            .lists(&format!("{prefix}{pattern}"), &matching)
            .await?;
    }
    Ok(())
}

pub(crate) async fn list_contains_the_number_of_waiters_and_the_fence_counter(
    trial: &Trial,
) -> Verdict {
    let (lease, _queue) = trial.held_with_queue::<2>().await?;
    let lock = lease.owner().lock();
    let listed = trial.listed(lock.name().as_str()).await?;
    if listed.iter().map(|found| found.waiting).ne([2]) {
        return Err(Breach::answered(
            format!("list of {lock} returns 2 waiters"),
            listed,
        ));
    }
    let lock = trial.lock();
    lock.owner("holder")
        .asking_for(proposal(1, RETENTION))
        .is_granted(LONG)
        .await?;
    let (listed, expected) = (
        trial.listed(lock.name().as_str()).await?,
        lock.look().await?.fence,
    );
    if listed.iter().map(|found| found.fence).ne([expected]) {
        return Err(Breach::answered(
            format!("list of {lock} returns the counter {expected:?}, as inspect does"),
            listed,
        ));
    }
    Ok(())
}

pub(crate) async fn list_contains_every_one_of_many_locks(trial: &Trial) -> Verdict {
    let prefix = trial.fresh_prefix();
    let names: BTreeSet<String> = (0..MANY)
        .map(|number| format!("{prefix}{number}"))
        .collect();
    let granted = names.iter().map(|name| {
        let owner = trial.lock_named(name).owner("holder");
        async move { owner.is_granted(LONG).await.map(drop) }
    });
    join_all(granted).await.into_iter().collect::<Verdict>()?;
    let listed = trial.listed(&format!("{prefix}*")).await?;
    let listed: BTreeSet<String> = listed.iter().map(|found| found.name.to_string()).collect();
    match names.symmetric_difference(&listed).count() {
        0 => Ok(()),
        _ => Err(Breach::new(
            format!("a list of {MANY} names"),
            format!("one of {}", listed.len()),
        )),
    }
}

pub(crate) async fn list_changes_nothing(trial: &Trial) -> Verdict {
    let prefix = trial.fresh_prefix();
    let lock = trial.lock_named(&format!("{prefix}a"));
    let lease = lock.owner("holder").is_granted(LONG).await?;
    for _ in 0..CALLS {
        trial.listed(&format!("{prefix}*")).await?;
    }
    lease.is_running().await?;
    lock.has_waiters(&[]).await?;
    let brief = trial
        .lock_named(&format!("{prefix}b"))
        .owner("holder")
        .is_granted(SHORT)
        .await?;
    trial.listed(&format!("{prefix}*")).await?;
    brief.runs_out().await
}

/// More than a page usually contains.
const MANY: usize = 300;

/// Enough calls that a small extension by each would show.
const CALLS: usize = 50;
