//! Reads what a primary with a young marker shows of past promotions (protocol §10). The protocol's
//! `Sighting` decides what that proves. Whatever a server hides counts against it.
//!
//! A promoted replica shows its former replication id as `master_replid2`. It forgets that id when it
//! frees its replication backlog. So the absence of the id only rules out a promotion within the
//! backlog's lifetime.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;

use super::epoch::parse_setting;
use super::predecessor::parse_incarnation;
use super::promotion::{has_accepted_failover, would_show_any_promotion};
use crate::clock::node::TimerInstant;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::{SECOND, ServerInfo, age_of_first_second, field};
use crate::node::redis::dialect::keys::marker_in_slot;
use crate::node::redis::wire::{Command, Value};
use crate::protocol::resharding::{Owner, Primary};

/// Reads a primary's `INFO`. For a member of a cluster, [`add_hidden_promotions`] completes it.
pub(crate) fn parse_owner(info: &str) -> Option<Owner<Arc<str>>> {
    field(info, "role").filter(|role| *role == "master")?;
    Some(Owner {
        primary: Primary {
            run: field(info, "run_id")?.into(),
            history: field(info, "master_replid")?.into(),
        },
        shows_promotion: field(info, "master_replid2") != Some(&"0".repeat(40)),
        uptime: age_of_first_second(info).map_or_default(|age| age.saturating_sub(SECOND)),
        backlog_ttl: NEVER_FREED,
    })
}

/// Adds to `owner` whether a promotion may have left no trace in its `info`.
///
/// SAFETY RULE (protocol §10): a server clears `master_replid2` when it frees its backlog, and when it
/// creates one. A replica has none if it is promoted before it has synchronised, which takes a command.
pub(crate) async fn add_hidden_promotions(
    connection: &Connection,
    info: &str,
    owner: &mut Owner<Arc<str>>,
) -> Option<()> {
    let setting = Command::new("CONFIG").arg("GET").arg("repl-backlog-ttl");
    let [setting, stats] = connection
        .wire
        .send_all([&setting, &ServerInfo::command_stats()]);

    owner.backlog_ttl = match parse_setting(&setting.await.ok()?) {
        Some(0) => NEVER_FREED,
        Some(seconds) => SECOND * seconds,
        // The server hides the setting.
        None if would_show_any_promotion(info) => NEVER_FREED,
        None => PERHAPS_JUST_FREED,
    };
    if let Value::Text(stats) = stats.await.ok()? {
        owner.shows_promotion |= has_accepted_failover(&String::from_utf8_lossy(&stats));
    }
    Some(())
}

/// The age of the oldest marker that names a primary, and when it was read.
pub(crate) type OldestMarker = OnceCell<(Primary<Arc<str>>, Duration, TimerInstant)>;

/// Returns the age of the oldest marker in these `slots` that names `primary`. A connection reads them
/// once, because any later marker is younger.
pub(crate) async fn oldest_marker_age(
    connection: &Connection,
    primary: &Primary<Arc<str>>,
    slots: impl FnOnce() -> Vec<u16>,
) -> Option<Duration> {
    let read = || async {
        let age = read_recorders(connection, primary, &slots())
            .await
            .ok_or(())?;
        Ok::<_, ()>((primary.clone(), age, TimerInstant::now()))
    };
    let (named, age, read_at) = connection.oldest_marker.get_or_try_init(read).await.ok()?;
    (named == primary).then(|| *age + read_at.elapsed())
}

async fn read_recorders(
    connection: &Connection,
    primary: &Primary<Arc<str>>,
    slots: &[u16],
) -> Option<Duration> {
    let time = connection.wire.send(&Command::new("TIME"));
    let read = |slot: &u16| {
        connection
            .wire
            .send(&Command::new("GET").arg(marker_in_slot(*slot)))
    };
    let markers: Vec<_> = slots.iter().map(read).collect();

    let Value::Array(time) = time.await.ok()? else {
        return None;
    };
    let [Value::Text(seconds), _] = time.as_slice() else {
        return None;
    };
    let now = Duration::from_secs(parse_number(seconds)?);

    let mut oldest = Duration::ZERO;
    for marker in markers {
        let Value::Text(text) = marker.await.ok()? else {
            continue;
        };
        let named = parse_incarnation(&text);
        let stamp = text
            .rsplit(|byte| *byte == b' ')
            .next()
            .and_then(parse_number);
        if let Some(stamp) = stamp
            && (named.run, named.history) == (&*primary.run, &*primary.history)
        {
            oldest = oldest.max(now.saturating_sub(Duration::from_micros(stamp)));
        }
    }
    Some(oldest)
}

fn parse_number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Lifetimes of a backlog. With the first, `INFO` shows a promotion of any age. With the second, it
/// rules out none.
const NEVER_FREED: Duration = Duration::MAX;
const PERHAPS_JUST_FREED: Duration = Duration::ZERO;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_may_have_started_at_the_end_of_its_first_second() {
        let uptimes = [(0, 900_000), (4, 0), (4, 900_000)].map(|(seconds, micros)| {
            let info = format!(
                "role:master\nrun_id:a\nmaster_replid:b\nuptime_in_seconds:{seconds}\n\
                 server_time_usec:1800000000{micros:06}\n"
            );
            parse_owner(&info).unwrap().uptime.as_millis()
        });
        assert_eq!(uptimes, [0, 3_000, 3_900]);
    }
}
