//! Finds out since when a plain server has been this primary (protocol §10).
//!
//! Nothing in INFO dates a promotion. But it is older than the marker, which records when any client first
//! saw the server as a primary. It is older than each link of the server's own replicas, because it closes
//! those. And it is older than any date that was known before. The oldest of these counts.

use std::time::Duration;

use super::known_promotions;
use super::promotion::was_never_replica;
use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::connection::handshake::RawConnection;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{disconnect_before_use, unless_transient};
use crate::node::redis::dialect::info::{self, ServerInfo};
use crate::node::redis::dialect::keys::MarkerPlace;
use crate::node::redis::dialect::{replies, scripts};
use crate::node::redis::wire::Value;
use crate::protocol::server::Promotion;
use crate::protocol::{Instant, QuarantineRule};

/// Dates the server that has answered `info`, and `INFO stats` with `stats`.
pub(super) async fn find_promotion(
    open: &mut RawConnection,
    (info, stats): (&ServerInfo, &str),
    prefix: &str,
    account: &Account,
) -> Result<Promotion, NodeFault> {
    if !info.facts.has_former_history() || info.is_replica() {
        return Ok(Promotion::Never);
    }

    // A primary that restarts from a snapshot also names a former history. The proof that it was never a
    // replica can vanish, so a new proof is stored below, on the server and in this process, as the date `NEVER`.
    let primary = info.incarnation();
    let remembered = known_promotions::get(&primary);
    let known = match (was_never_replica(info, stats), remembered) {
        (true, Some(NEVER)) => return Ok(Promotion::Never),
        (true, _) => Some(NEVER),
        (false, date) => date,
    };

    let mut reading = Reading::take(open, info, known, prefix, account).await?;
    let mut age = reading.age();

    // While a quarantine may still last, a replica's link may prove that the promotion is older.
    let may_be_in_quarantine = age.is_none_or(|age| age <= QuarantineRule::LONGEST);
    if may_be_in_quarantine
        && info.replicas > 0
        && reading.may_list
        && let Some(link_age) = age_of_oldest_link(open, account).await?
        && age.is_none_or(|age| age < link_age)
    {
        age = Some(link_age);
        if let Some(now) = reading.now {
            let linked_at = now.saturating_sub(link_age.as_micros() as u64);
            reading = Reading::take(open, info, Some(linked_at), prefix, account).await?;
        }
    }

    let date = reading.date.or(known);
    if let Some(date) = date.filter(|date| Some(*date) != remembered) {
        known_promotions::set(&primary, date);
    }
    Ok(match age {
        _ if date == Some(NEVER) => Promotion::Never,
        Some(age) => Promotion::By(Instant::from(TimerInstant::now()) - age),
        None => Promotion::TimeUnknown,
    })
}

/// The reply of `date.lua`. Times are microseconds of the server's clock.
struct Reading {
    now: Option<u64>,
    date: Option<u64>,
    /// False if the user is known to lack `CLIENT LIST`.
    may_list: bool,
}

impl Reading {
    /// Reads the stored dates, and adds the `known` one.
    async fn take(
        open: &mut RawConnection,
        info: &ServerInfo,
        known: Option<u64>,
        prefix: &str,
        account: &Account,
    ) -> Result<Self, NodeFault> {
        let script = scripts::DATE.head(true).number(0).arg(info.incarnation());
        let known = known.map_or_default(|date| date.to_string());
        let mut script = script.number(info.slaveof_calls()).arg(known);
        for place in MarkerPlace::all(prefix) {
            script = script.arg(place.marker).arg(place.since);
        }

        let reply = open.request(&script).await;
        let reply = unless_transient(reply.map_err(|it| disconnect_before_use(&it))?, account)?;
        let number = |index: usize| match &reply {
            Value::Array(parts) => match parts.get(index)? {
                Value::Int(number) => u64::try_from(*number).ok(),
                Value::Text(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
                _ => None,
            },
            _ => None,
        };
        Ok(Self {
            may_list: number(0) != Some(0),
            now: number(1),
            date: number(2),
        })
    }

    fn age(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.now?.saturating_sub(self.date?)))
    }
}

async fn age_of_oldest_link(
    open: &mut RawConnection,
    account: &Account,
) -> Result<Option<Duration>, NodeFault> {
    let list = Command::new("CLIENT")
        .arg("LIST")
        .arg("TYPE")
        .arg("replica");
    let links = text(open, &list, account).await?;
    let ages = links
        .split(' ')
        .filter_map(|field| field.strip_prefix("age=")?.parse::<u64>().ok());
    // The server counts in whole seconds, so an age may be up to one second too long.
    Ok(ages
        .max()
        .map(|age| Duration::from_secs(age.saturating_sub(1))))
}

/// Returns true if the server has started from an append-only file that had data.
pub(super) async fn has_kept_data(
    open: &mut RawConnection,
    account: &Account,
) -> Result<bool, NodeFault> {
    let persistence = text(open, &info::section("persistence"), account).await?;
    Ok(info::has_kept_data(&persistence))
}

/// Returns the reply to `command`, or nothing if the server refuses it.
async fn text(
    open: &mut RawConnection,
    command: &Command,
    account: &Account,
) -> Result<String, NodeFault> {
    let reply = open.request(command).await;
    let reply = reply.map_err(|error| disconnect_before_use(&error))?;
    Ok(replies::text(Reply::read(reply, account)).unwrap_or_default())
}

/// The date of a primary that never was a replica.
const NEVER: u64 = 0;
