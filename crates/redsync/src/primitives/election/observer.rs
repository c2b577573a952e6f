//! Finds the leader by inspecting the election's lock at an interval. It remembers the largest
//! term, and never reports an earlier one.

use std::fmt;
use std::time::Duration;

use crate::admin::inspect::{Inspection, LockState};
use crate::clock::Instant;
use crate::error::Error;
use crate::protocol::Fence;
use crate::redsync::Redsync;

/// Reports who leads. [`Election::observe`](crate::Election::observe) returns it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redsync::inspect::LeaderState;
///
/// let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// let election = redsync.election("scheduler").owner("10.0.0.7:8080");
/// let leadership = election.campaign().await?;
///
/// let mut observer = election.observe();
/// match observer.next().await? {
///     LeaderState::Led(leader) => assert_eq!(leader.label, "10.0.0.7:8080"),
///     state => println!("{state:?}"),
/// }
/// # leadership.resign().await?;
/// # Ok(())
/// # }
/// ```
///
/// It polls all nodes every second while a caller waits in [`next`](Observer::next);
/// [`every`](Observer::every) sets another interval. So it notices a new leader up to one interval
/// late, and up to a second later still if a node hangs.
///
/// **The answer may be out of date** when it arrives. Use it to find the leader, for example its
/// address, and retry a request that the reported leader does not serve. To decide who may write,
/// let the resource compare [terms](crate::Leadership::term).
#[derive(Clone, Debug)]
#[must_use = "an observer asks nothing until `next` is awaited"]
pub struct Observer {
    redsync: Redsync,
    name: String,
    interval: Duration,
    /// When to poll next. `None` before the first poll.
    due: Option<Instant>,
    reported: Option<LeaderState>,
    /// The leader with the largest term so far.
    newest: Option<Leader>,
}

/// Who leads, by majority.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaderState {
    /// This candidate leads.
    Led(Leader),
    /// No candidate leads: the lock is free.
    Vacant,
    /// No majority of nodes agrees: too few answer, or the leader is changing. It is also the
    /// answer if the holder's term is no larger than that of an earlier leader that this observer
    /// has seen. Then the holder took the lock without a fencing token, or nodes have lost data.
    ///
    /// After nodes have stalled, they may agree on the holder but not on its term. An observer that
    /// has not seen that leader before then gives this answer too.
    /// [`Inspection::holder`](crate::inspect::Inspection::holder) still names the holder.
    Unknown,
}

/// A leader and its term.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's [owner label](crate::Election::owner), such as its address.
    pub label: String,
    /// The leader's term.
    pub term: Fence,
    /// The token of the leader's lock.
    pub token: String,
}

impl Observer {
    /// The shortest interval.
    const MIN_INTERVAL: Duration = Duration::from_millis(10);

    pub(super) fn new(redsync: Redsync, name: &str) -> Self {
        Self {
            redsync,
            name: name.to_owned(),
            interval: Duration::from_secs(1),
            due: None,
            reported: None,
            newest: None,
        }
    }

    /// Polls the nodes at this interval: 10 ms or more. Default: 1 s.
    pub fn every(self, interval: Duration) -> Self {
        Self {
            interval: interval.max(Self::MIN_INTERVAL),
            ..self
        }
    }

    /// Returns who leads, as soon as that differs from the last answer. The first call returns the
    /// current state.
    ///
    /// It misses a leader whose whole term lies between two polls, and never goes back to a smaller
    /// term.
    ///
    /// # Errors
    ///
    /// As [`Redsync::inspect`](crate::Redsync::inspect). The failure of a node is not an error.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The next call misses no change.
    pub async fn next(&mut self) -> Result<LeaderState, Error> {
        loop {
            let (state, _) = self.poll().await?;
            if self.reported.as_ref() != Some(&state) {
                self.reported = Some(state.clone());
                return Ok(state);
            }
        }
    }

    /// Waits for the next poll. Returns its state, changed or not, and the nodes' answers. The
    /// `redsync` command uses this.
    #[doc(hidden)]
    pub async fn poll(&mut self) -> Result<(LeaderState, Inspection), Error> {
        let clock = &self.redsync.engine.clock;
        if let Some(due) = self.due {
            clock.sleep_until(due).await;
        }

        let inspection = self.redsync.inspect(&self.name).await?;
        self.due = Some(clock.now() + self.interval);

        let state = match self.known_leader(&inspection) {
            Some(leader) => LeaderState::Led(leader),
            None => self.reject_stale(LeaderState::from_inspection(&inspection)),
        };
        Ok((state, inspection))
    }

    /// Returns the newest known leader if it still holds the lock. It keeps its term, although
    /// failed attempts of other candidates may have raised the nodes' counters since.
    fn known_leader(&self, inspection: &Inspection) -> Option<Leader> {
        let holder = inspection.holder()?;
        let newest = self.newest.as_ref();
        newest.filter(|it| it.token == holder.token()).cloned()
    }

    /// Returns `state`, or `Unknown` if its leader is neither the newest known leader nor one with
    /// a larger term.
    fn reject_stale(&mut self, state: LeaderState) -> LeaderState {
        if let LeaderState::Led(leader) = &state {
            match &self.newest {
                Some(newest) if leader.term < newest.term => return LeaderState::Unknown,
                // A lock without a fence leaves the counter as it was.
                Some(newest) if leader.term == newest.term && leader.token != newest.token => {
                    return LeaderState::Unknown;
                }
                _ => self.newest = Some(leader.clone()),
            }
        }

        state
    }
}

impl LeaderState {
    fn from_inspection(inspection: &Inspection) -> Self {
        match (inspection.state(), inspection.fence()) {
            (LockState::Held(holder), Some(term)) => Self::Led(Leader {
                label: holder.to_string(),
                term,
                token: holder.token().to_owned(),
            }),
            (LockState::Free, _) => Self::Vacant,
            _ => Self::Unknown,
        }
    }
}

/// Shows the leader's label.
impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::MemoryNode;

    fn led(token: &str, term: u64) -> LeaderState {
        let term = Fence::new(term).unwrap();
        LeaderState::Led(Leader {
            label: token.to_owned(),
            term,
            token: token.to_owned(),
        })
    }

    #[test]
    fn an_observer_never_goes_back_to_a_smaller_term() {
        let mut observer = Redsync::new(MemoryNode::new())
            .unwrap()
            .election("name")
            .observe();
        assert_eq!(observer.reject_stale(led("a", 5)), led("a", 5));
        assert_eq!(observer.reject_stale(led("b", 7)), led("b", 7));
        assert_eq!(observer.reject_stale(led("a", 5)), LeaderState::Unknown);
        assert_eq!(
            observer.reject_stale(LeaderState::Vacant),
            LeaderState::Vacant
        );
        assert_eq!(observer.reject_stale(led("c", 6)), LeaderState::Unknown);
        assert_eq!(observer.reject_stale(led("b", 7)), led("b", 7));
        assert_eq!(observer.reject_stale(led("c", 8)), led("c", 8));
    }

    #[test]
    fn a_holder_without_a_term_of_its_own_is_no_leader() {
        let mut observer = Redsync::new(MemoryNode::new())
            .unwrap()
            .election("name")
            .observe();
        assert_eq!(observer.reject_stale(led("a", 5)), led("a", 5));
        assert_eq!(observer.reject_stale(led("b", 5)), LeaderState::Unknown);
    }
}
