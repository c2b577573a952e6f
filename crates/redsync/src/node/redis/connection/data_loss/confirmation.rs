//! Waits until a server's replicas have the record of a job that runs at most once (protocol §12).
//!
//! The client reads the primary's offset from `INFO`, and then waits in rounds. Each round calls `WAIT`,
//! which ends the wait if it counts all replicas. Otherwise the client reads `INFO` again, and a [`Tally`]
//! compares the replicas' offsets with that first one.
//!
//! SAFETY RULE (protocol §12): nothing but the replicas' word confirms a record. No error does.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::replicas::{WAIT_TIMEOUT, taken_over, write_briefly};
use crate::node::fault::UNREPLICATED;
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::faults::{is_command_refusal, is_lasting_refusal};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replication::{Replica, Replication};
use crate::node::redis::dialect::replies::text;
use crate::node::replica_wait::{REPLICATION_TIME, ReplicaWait};
use crate::node::{CONNECT_TIMEOUT, NodeFault};
use crate::protocol::LockName;

/// Waits until the connected replicas have all that `primary` has now, such as the record `name`. Succeeds
/// at once if the server hides its replicas, or the URL says that it has none.
pub(crate) async fn await_replicas(
    primary: &ReconnectingConnection,
    name: &LockName,
) -> Result<(), NodeFault> {
    if primary.address().has_no_replica {
        return Ok(());
    }

    let (terms, began) = (ReplicaWait::current(), Instant::now());
    let Some(handshake) = primary.server_info().await? else {
        return Ok(());
    };
    // Only a probe may go by the handshake, because replicas come and go.
    if terms.is_probe && handshake.replicas == 0 && primary.known_replicas().is_none() {
        return Ok(());
    }

    let key = Keys::new(name).replicated().concat();
    let first = match read(primary, terms.is_probe.then_some(&key)).await {
        Err(fault) if is_lasting_refusal(&fault) => return Ok(()),
        // A proxy may hide the section in any words.
        Err(fault) if is_command_refusal(&fault) && !handshake.has_role => return Ok(()),
        first => first?,
    };
    let is_chosen_replica = handshake.is_replica() && primary.address().failover == Failover::Off;
    if first.is_replica && !is_chosen_replica {
        return Err(taken_over());
    }

    // A replica may have left since the probe.
    let recent = primary
        .known_replicas()
        .and_then(|it| *it.last_listed.lock());
    let recent = recent.filter(|(_, at)| at.elapsed() < REPLICATION_TIME);
    let mut tally = Tally::new(
        &first,
        recent.map_or_default(|(count, _)| count),
        began.elapsed(),
    );
    let mut wait_fault = None;
    while !tally.is_complete() {
        *primary.replicas().last_listed.lock() = Some((tally.listed, Instant::now()));
        if wait_fault.is_some() {
            sleep(WAIT_TIMEOUT).await;
        } else {
            let time_left = terms.limit.saturating_sub(began.elapsed());
            let round = tally.next_round(time_left);
            let waited = tokio::select! {
                biased;
                waited = wait(primary, &key, round) => waited,
                left = until_complete(primary, &mut tally, began), if round.is_long() => return left,
            };
            match waited {
                Ok(count) if count >= tally.needed_by_wait() => return Ok(()),
                Ok(_) => {}
                Err(fault) if tally.has_offsets() => wait_fault = Some(fault),
                // Such a server has no way to tell how far its replicas are, so it hides them.
                Err(fault) if is_lasting_refusal(&fault) => return Ok(()),
                Err(fault) => return Err(fault),
            }
        }

        let asked = began.elapsed();
        let reading = read(primary, None).await?;
        tally.update(&reading, asked, began.elapsed())?;

        // Replicas that `WAIT` does not reach speak only once a second.
        let limit = if wait_fault.is_some() || tally.may_be_loading {
            terms.limit.max(REPLICATION_TIME)
        } else {
            terms.limit
        };
        if !tally.is_complete() && began.elapsed() >= limit {
            return Err(tally.fault());
        }
    }
    Ok(())
}

/// Reads `INFO replication`, after a write to the key `probe`.
async fn read(
    primary: &ReconnectingConnection,
    probe: Option<&String>,
) -> Result<Replication, NodeFault> {
    let writing = async {
        if let Some(key) = probe {
            // If the server refuses it, the replicas only need the earlier writes.
            _ = primary.execute(write_briefly(key)).await;
        }
    };
    let reading = async {
        let info = Command::new("INFO").arg("replication");
        primary.execute(info).await
    };
    let both = async { tokio::join!(biased; writing, reading).1 };

    // The wait may be long, and must not be spent on a dead connection.
    let reply = timeout(CONNECT_TIMEOUT, both).await;
    let reply = reply.map_err(|_| NodeFault::disconnected("it has stopped answering"))??;
    Ok(Replication::parse(&text(Ok(reply))?))
}

/// Updates the `tally` during a long round of `WAIT`, because only `INFO` shows that the server has dropped
/// a replica. Returns once no replica is missing.
async fn until_complete(
    primary: &ReconnectingConnection,
    tally: &mut Tally,
    began: Instant,
) -> Result<(), NodeFault> {
    while !tally.is_complete() {
        sleep(WAIT_TIMEOUT).await;
        let asked = began.elapsed();
        tally.update(&read(primary, None).await?, asked, began.elapsed())?;
    }
    Ok(())
}

/// Calls `WAIT`, and returns its count.
async fn wait(primary: &ReconnectingConnection, key: &str, round: Round) -> Result<u32, NodeFault> {
    let replicas = primary.replicas();
    let waiting = replicas.wait(primary, key, false, round.needed, round.length);
    let count = timeout(round.timeout, waiting).await;
    count.map_err(|_| NodeFault::disconnected("it does not answer WAIT"))?
}

/// One call of `WAIT`.
#[derive(Clone, Copy)]
struct Round {
    needed: u32,
    /// How long the server waits.
    length: Duration,
    /// How long the client waits.
    timeout: Duration,
}

impl Round {
    fn is_long(self) -> bool {
        self.length > WAIT_TIMEOUT
    }
}

/// Counts the replicas that have reached the offset of the first reading. A later offset would run away
/// from a replica that lags. Times count from the start of the wait.
struct Tally {
    first: Replication,
    listed: usize,
    confirmed: usize,
    missing: usize,
    /// When a replica has left the list.
    left_at: Option<Duration>,
    /// For each replica without an offset, by when it was first heard, in seconds.
    first_heard: HashMap<String, f64>,
    /// True if the next readings may show that a missing replica is loading.
    may_be_loading: bool,
}

impl Tally {
    /// Counts by the `first` reading, before which so many replicas were `listed`.
    fn new(first: &Replication, listed: usize, answered: Duration) -> Self {
        let mut tally = Self {
            first: first.clone(),
            listed,
            confirmed: 0,
            missing: 0,
            left_at: None,
            first_heard: HashMap::new(),
            may_be_loading: false,
        };
        tally.count(&first.replicas, Duration::ZERO, answered);
        tally
    }

    /// Counts again, by a `reading` that the server made between the times `asked` and `answered`.
    fn update(
        &mut self,
        reading: &Replication,
        asked: Duration,
        answered: Duration,
    ) -> Result<(), NodeFault> {
        // SAFETY RULE (protocol §12): offsets count only on the same primary. A demoted one has no replicas left.
        if (reading.is_replica, &reading.id) != (self.first.is_replica, &self.first.id) {
            return Err(taken_over());
        }
        self.count(&reading.replicas, asked, answered);
        Ok(())
    }

    fn count(&mut self, replicas: &[Replica], asked: Duration, answered: Duration) {
        (self.confirmed, self.missing, self.may_be_loading) = (0, 0, false);
        for replica in replicas {
            let offsets = replica.offset.zip(self.first.offset);
            if offsets.is_some_and(|(reached, needed)| reached >= needed) {
                self.confirmed += 1;
            } else if !self.is_loading(replica, asked, answered) {
                self.missing += 1;
            }
        }

        // A replica also leaves when it is promoted. Its former primary learns of that only later.
        if replicas.len() < self.listed {
            self.left_at = Some(answered);
        }
        if self.left_at.is_some_and(|at| asked < at + REPLICATION_TIME) {
            self.missing += 1;
        }
        self.listed = replicas.len();
    }

    /// Returns true if `replica` is loading a snapshot, so that it cannot take over.
    ///
    /// It then has no offset, but sends a newline each second, which resets its lag. One that has reconnected
    /// with its data has no offset either, but is silent until it reports one.
    fn is_loading(&mut self, replica: &Replica, asked: Duration, answered: Duration) -> bool {
        let (Some(0), Some(lag)) = (replica.offset, replica.lag) else {
            return false;
        };
        let heard_by = answered.as_secs_f64() - f64::from(lag);
        // The lag is rounded by up to a second.
        let heard_after = asked.as_secs_f64() - f64::from(lag) - 1.0;

        let entry = self.first_heard.entry(replica.label.clone());
        let first_heard = entry.or_insert(heard_by);
        *first_heard = first_heard.min(heard_by);
        self.may_be_loading |= lag <= 1;
        heard_after >= *first_heard
    }

    const fn is_complete(&self) -> bool {
        self.missing == 0
    }

    const fn has_offsets(&self) -> bool {
        self.first.offset.is_some()
    }

    fn next_round(&self, time_left: Duration) -> Round {
        let (length, timeout) = if self.has_offsets() {
            (WAIT_TIMEOUT, REPLICATION_TIME)
        } else {
            // Each round waits for a new write, so it must outlast the replicas' delay. It may have to follow
            // the round of another job.
            let length = time_left.clamp(WAIT_TIMEOUT, LONGEST_ROUND);
            (length, REPLICATION_TIME + LONGEST_ROUND + length)
        };
        Round {
            needed: self.needed_by_wait(),
            length,
            timeout,
        }
    }

    /// Returns the count of `WAIT` that leaves out no replica.
    fn needed_by_wait(&self) -> u32 {
        let replicas = self.listed.max(self.confirmed + self.missing);
        u32::try_from(replicas + self.first.tools).unwrap_or(u32::MAX)
    }

    fn fault(&self) -> NodeFault {
        let (confirmed, all) = (self.confirmed, self.confirmed + self.missing);
        let message = format!(
            "only {confirmed} of its {all} replicas keep up, so a failover could repeat the job"
        );
        let fix = if self.first.has_placeholder() {
            "check the replica in the provider's console, because INFO lists only a placeholder; if \
             your plan has no replica, add replicas=0 to the URL's parameters"
        } else {
            "check the replicas with INFO replication, and call the job again"
        };
        NodeFault::refused(UNREPLICATED, message).with_fix(fix)
    }
}

/// A round cannot be cancelled, and the client's other jobs share its connection.
const LONGEST_ROUND: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether each of the `readings` confirms offset 100. They are half a second apart.
    fn verdicts(readings: &[&[&str]]) -> Vec<bool> {
        let parse = |replicas: &[&str]| {
            let lines = replicas.iter().enumerate();
            let lines = lines.map(|(number, it)| format!("slave{number}:ip=::1,port=1,{it}\r\n"));
            Replication::parse(&format!(
                "role:master\r\n{}master_repl_offset:100\r\n",
                lines.collect::<String>()
            ))
        };
        let mut tally = Tally::new(&parse(readings[0]), 0, Duration::ZERO);
        let mut verdicts = vec![tally.is_complete()];
        for (reading, number) in readings[1..].iter().zip(1..) {
            let at = Duration::from_millis(500 * number);
            tally.update(&parse(reading), at, at).unwrap();
            verdicts.push(tally.is_complete());
        }
        verdicts
    }

    #[test]
    fn a_record_is_confirmed_when_the_last_replica_reaches_its_offset() {
        let readings: [&[&str]; 3] = [
            &["state=online,offset=7", "offset=7"],
            &["state=online,offset=100", "offset=99"],
            &["state=online,offset=100", "offset=100"],
        ];
        assert_eq!(verdicts(&readings), [false, false, true]);
    }

    #[test]
    fn a_replica_that_waits_for_its_snapshot_is_not_awaited() {
        assert_eq!(verdicts(&[&["state=wait_bgsave,offset=0,lag=0"]]), [true]);
    }

    #[test]
    fn a_replica_that_is_heard_without_an_offset_is_loading() {
        let heard: &[&str] = &["state=online,offset=0,lag=0"];
        assert_eq!(verdicts(&[heard; 3]), [false, false, true]);
    }

    #[test]
    fn a_silent_replica_without_an_offset_is_awaited_however_its_lag_is_rounded() {
        for lags in [[0, 0, 1, 1, 2, 2], [0, 1, 1, 2, 2, 3]] {
            let lines = lags.map(|lag| format!("state=online,offset=0,lag={lag}"));
            let lines = lines.each_ref().map(|line| [line.as_str()]);
            let readings = lines.each_ref().map(|it| it.as_slice());
            assert_eq!(verdicts(&readings), [false; 6]);
        }
    }

    #[test]
    fn offsets_that_say_nothing_neither_confirm_nor_show_a_replica_that_loads() {
        for section in [
            "slave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\n",
            "slave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\nmaster_repl_offset:100\n",
            "slave0:ip=::1,port=1,state=online,offset=0,lag=0\nmaster_repl_offset:0\n",
            "slave0:ip=::1,port=1,state=online,lag=0\nmaster_repl_offset:100\n",
        ] {
            let reading = Replication::parse(section);
            let mut tally = Tally::new(&reading, 0, Duration::ZERO);
            tally
                .update(&reading, REPLICATION_TIME, REPLICATION_TIME)
                .unwrap();
            assert!(!tally.has_offsets() && !tally.is_complete(), "{section}");
        }
    }

    #[test]
    fn a_replica_that_leaves_is_awaited_for_two_more_seconds() {
        let readings: [&[&str]; 6] = [&["offset=7"], &[], &[], &[], &[], &[]];
        assert_eq!(
            verdicts(&readings),
            [false, false, false, false, false, true]
        );
    }

    #[test]
    fn a_replica_that_has_left_since_the_probe_is_awaited_too() {
        let first = Replication::parse("role:master\nmaster_repl_offset:100\n");
        assert!(!Tally::new(&first, 1, Duration::ZERO).is_complete());
    }

    #[test]
    fn the_offsets_of_a_demoted_or_another_server_confirm_nothing() {
        let first = "role:master\nslave0:offset=7\nmaster_replid:a\nmaster_repl_offset:100\n";
        for later in [
            "role:slave\nmaster_replid:a\nmaster_repl_offset:100\n",
            "role:master\nslave0:offset=200\nmaster_replid:b\nmaster_repl_offset:200\n",
        ] {
            let mut tally = Tally::new(&Replication::parse(first), 0, Duration::ZERO);
            let later = Replication::parse(later);
            tally
                .update(&later, REPLICATION_TIME, REPLICATION_TIME)
                .unwrap_err();
        }
    }

    #[test]
    fn a_tool_that_copies_the_stream_cannot_answer_in_place_of_a_replica() {
        let section = "slave0:ip=::1,port=0,state=online,offset=50\n\
                       slave1:ip=::1,port=0,state=online,offset=0\n\
                       slave2:ip=0.0.0.0,port=0,state=online,offset=50\n\
                       master_repl_offset:100\n";
        let tally = Tally::new(&Replication::parse(section), 0, Duration::ZERO);
        assert_eq!((tally.missing, tally.needed_by_wait()), (1, 2));
    }
}
