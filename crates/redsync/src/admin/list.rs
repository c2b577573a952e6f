//! Lists the locks that are held.
//!
//! The client scans all nodes concurrently, page by page, and merges the results by majority. Locks
//! change hands during a scan. So if the nodes disagree on a holder, the client queries that lock
//! again by name.

use std::collections::{BTreeMap, HashMap, HashSet};

use tokio::task::JoinSet;

use crate::admin::inspect::{LockState, agreed_fence};
use crate::engine::Engine;
use crate::error::{Error, NodeError};
use crate::events;
use crate::node::{Holder, Listed, Node, NodeFault, Remedy, Search};
use crate::protocol::{Fence, LockName, Quorum};
use crate::redsync::Redsync;

/// The locks that are held: the result of [`Redsync::list`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Listing {
    /// The locks with a lease on at least one node, sorted by name.
    pub locks: Vec<ListedLock>,
    /// The nodes whose scan failed. Unless a majority succeeded, no lock counts as held.
    pub failures: Vec<NodeError>,
    /// True if there are more locks than [`Listing::MOST`], and the others are left out.
    pub is_cut: bool,
    /// A message for each node that has left locks out, because the user lacks a permission to list
    /// those whose keys were evicted. It ends with the remedy.
    pub omissions: Vec<String>,
    quorum: Quorum,
}

/// One lock in a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedLock {
    /// The lock.
    pub name: LockName,
    /// Whether the lock is held, by majority. It is [`Free`](LockState::Free) if only a minority of
    /// nodes has a lease, as during an attempt.
    pub state: LockState,
    /// The holder. If there is none, all tokens that have a lease.
    pub holders: Vec<Holder>,
    /// The lock's last fencing token, if the lock is held. It is the holder's, if the holder has
    /// one.
    pub fence: Option<Fence>,
    /// How many clients wait in the queue.
    pub waiting: u64,
}

impl Listing {
    /// The maximum number of locks in one listing. It bounds the use of memory.
    pub const MOST: usize = 100_000;

    /// Returns what an operator must fix, if so many nodes need fixing that no majority can answer;
    /// see [`Error::remedy`].
    pub fn remedy(&self) -> Option<Remedy> {
        Remedy::of_too_many(
            self.failures.iter().filter_map(NodeError::remedy),
            self.quorum,
        )
    }

    /// Returns the locks that one token holds by majority, with their holders.
    pub fn held(&self) -> impl Iterator<Item = (&ListedLock, &Holder)> {
        self.locks.iter().filter_map(|lock| match &lock.state {
            LockState::Held(holder) => Some((lock, holder)),
            _ => None,
        })
    }
}

/// # Listing locks
impl Redsync {
    /// Lists the held locks that match `search`, without taking any. A Redis server is read with
    /// `SCAN`, in small steps.
    ///
    /// Waits for every node, up to a second for each page of about 1,000 names. The list includes
    /// every lock that is held during the whole call. It leaves out keys that are not locks; see
    /// [`Search::and_others`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use redsync::Redsync;
    /// use redsync::inspect::Search;
    ///
    /// let redsync = Redsync::connect(["memory:"]).await?;
    /// let guard = redsync.mutex("orders:42").lock().await?;
    /// let listing = redsync.list(&Search::matching("orders:*")?).await?;
    /// for (lock, holder) in listing.held() {
    ///     println!("{} is held by {holder}", lock.name);
    /// }
    /// # assert_eq!(listing.held().count(), 1);
    /// # guard.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Runtime`] outside a tokio runtime. Failures of nodes are reported in the result.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn list(&self, search: &Search) -> Result<Listing, Error> {
        self.engine.enter_runtime()?;

        // Dropping the set aborts the scans.
        let mut scans = JoinSet::new();
        self.engine.connect(None).await;
        for (index, node) in self.engine.nodes.iter().enumerate() {
            let node = node.clone();
            let engine = self.engine.clone();
            let search = search.clone();
            scans.spawn(async move { (index, scan(index, &*node, &engine, &search).await) });
        }

        let mut votes = Votes {
            quorum: self.engine.quorum,
            answered: Vec::new(),
            by_name: BTreeMap::new(),
        };
        let mut failures = Vec::new();
        let mut is_cut = false;
        let mut omissions = Vec::new();
        let mut finished = HashSet::new();
        while let Some(done) = scans.join_next().await {
            // A task that panicked does not return its node's index. The next loop reports that
            // node.
            let Ok((index, found)) = done else { continue };
            finished.insert(index);

            match found {
                Ok(scan) => {
                    is_cut |= !scan.is_finished;
                    if let Some(omission) = scan.omission {
                        let node = self.engine.node_name(index);
                        events::incomplete_listing(&node, &omission);
                        omissions.push(format!("{node}: {omission}"));
                    }
                    votes.answered.push(index);
                    for lock in scan.locks.into_values() {
                        votes.add(index, lock);
                    }
                }
                Err(error) => failures.push((index, error)),
            }
        }

        for (index, node) in self.engine.nodes.iter().enumerate() {
            if finished.contains(&index) {
                continue;
            }
            let source = NodeFault::nonsense("it panicked while listing its locks");
            let error = NodeError::failed(node.to_string(), source);
            failures.push((index, error));
        }
        failures.sort_by_key(|(index, _)| *index);

        self.recheck_unclear(&mut votes).await;
        let mut locks: Vec<ListedLock> = votes.listed_locks().collect();
        is_cut |= locks.len() > Listing::MOST;
        locks.truncate(Listing::MOST);
        let failures = failures.into_iter().map(|(_, error)| error).collect();

        Ok(Listing {
            locks,
            failures,
            is_cut,
            omissions,
            quorum: self.engine.quorum,
        })
    }

    /// Queries the locks on which the nodes disagreed once more, by name.
    async fn recheck_unclear(&self, votes: &mut Votes) {
        if votes.answered.len() < votes.quorum.majority() || votes.quorum.nodes() == 1 {
            return;
        }

        for name in votes.unclear(MAX_RECHECKS) {
            let mut answers = self.engine.inspect(
                &name,
                votes.answered.iter().copied(),
                self.engine.defaults.query_timeout,
            );
            while let Some((index, answer)) = answers.next().await {
                // If the node fails now, its earlier answer counts.
                let Ok(snapshot) = answer else { continue };

                if let Some(on_nodes) = votes.by_name.get_mut(&name) {
                    on_nodes.retain(|(other, _)| *other != index);
                }
                if let Some(holder) = snapshot.holder {
                    let lock = Listed::new(name.clone(), holder, snapshot.waiting);
                    votes.add(index, lock.fenced(snapshot.fence));
                }
            }
        }
    }
}

/// The locks of one node.
#[derive(Default)]
struct Scan {
    /// A node may list a lock twice. The last one counts.
    locks: HashMap<LockName, Listed>,
    /// False if the scan stopped early.
    is_finished: bool,
    omission: Option<String>,
}

/// Reads the locks of one node, page by page.
async fn scan(
    index: usize,
    node: &dyn Node,
    engine: &Engine,
    search: &Search,
) -> Result<Scan, NodeError> {
    let (clock, timeout) = (&*engine.clock, engine.defaults.query_timeout);
    let mut scan = Scan::default();
    let mut cursor = String::new();

    for _ in 0..MAX_PAGES {
        let deadline = clock.now() + timeout;
        let page = engine
            .reply_by(deadline, node.list(search, &cursor))
            .await
            .ok_or_else(|| NodeError::timeout(index, node.to_string(), timeout))?
            .map_err(|source| NodeError::failed(node.to_string(), source))?;

        let locks = page.locks.into_iter();
        scan.locks
            .extend(locks.map(|lock| (lock.name.clone(), lock)));
        scan.omission = page.omission.or(scan.omission);
        scan.is_finished = page.next.is_none();
        match page.next {
            None => break,
            Some(_) if scan.locks.len() > Listing::MOST => break,
            // The cursor did not advance.
            Some(next) if next == cursor => break,
            Some(next) => cursor = next,
        }
    }

    Ok(scan)
}

/// The most pages to read from one node: about 50 million keys.
const MAX_PAGES: u32 = 100_000;

/// The merged results of all scans.
struct Votes {
    quorum: Quorum,
    answered: Vec<usize>,
    /// For each name, the leases that were found, each with its node's index.
    by_name: BTreeMap<LockName, Vec<(usize, Listed)>>,
}

impl Votes {
    /// Adds a node's lease.
    fn add(&mut self, index: usize, lock: Listed) {
        // There may be many names, and most get a vote from each node, so allocate exactly that
        // much.
        let nodes = self.quorum.nodes();
        let on_nodes = self
            .by_name
            .entry(lock.name.clone())
            .or_insert_with(|| Vec::with_capacity(nodes));

        on_nodes.push((index, lock));
    }

    fn state(&self, on_nodes: &[(usize, Listed)]) -> LockState {
        let holder_on_node = |index: &usize| {
            on_nodes
                .iter()
                .find(|(other, _)| other == index)
                .map(|(_, lock)| &lock.holder)
        };
        let answers = self.answered.iter().map(holder_on_node);
        LockState::from_answers(self.quorum, &answers.collect::<Vec<_>>())
    }

    /// Returns the first `limit` names without a clear holder.
    fn unclear(&self, limit: usize) -> Vec<LockName> {
        let is_unclear = |(_, on_nodes): &(&LockName, &Vec<(usize, Listed)>)| {
            !matches!(self.state(on_nodes), LockState::Held(_))
        };

        self.by_name
            .iter()
            .filter(is_unclear)
            .take(limit)
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn listed_locks(&self) -> impl Iterator<Item = ListedLock> {
        let held = self
            .by_name
            .iter()
            .filter(|(_, on_nodes)| !on_nodes.is_empty());

        held.map(|(name, on_nodes)| {
            let state = self.state(on_nodes);
            let mut leases: Vec<&Listed> = on_nodes.iter().map(|(_, lock)| lock).collect();
            let (holders, fence) = match &state {
                LockState::Held(holder) => {
                    // Counts only the nodes with the holder's lease. On the others, the holder may
                    // still be in the queue.
                    leases.retain(|lock| lock.holder.token() == holder.token());
                    let counters = leases.iter().filter_map(|lock| lock.fence);
                    (vec![holder.clone()], agreed_fence(self.quorum, counters))
                }
                _ => (distinct_holders(&leases), None),
            };

            let waiting = leases
                .iter()
                .map(|lock| lock.waiting)
                .max()
                .unwrap_or_default();
            ListedLock {
                name: name.clone(),
                state,
                holders,
                fence,
                waiting,
            }
        })
    }
}

/// Returns one holder for each token.
fn distinct_holders(locks: &[&Listed]) -> Vec<Holder> {
    let mut seen = HashSet::new();
    let holders = locks.iter().map(|lock| &lock.holder);
    holders
        .filter(|holder| seen.insert(holder.token()))
        .cloned()
        .collect()
}

/// The maximum number of locks to query again, so that many unclear ones do not delay the listing.
const MAX_RECHECKS: usize = 200;
