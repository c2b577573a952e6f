use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::time::Duration;

use proptest::prelude::*;
use redsync_testkit::{temporary_directory, wait_until};
use tempfile::TempDir;

use super::SqliteNode;
use super::worker::Worker;
use crate::clock::DrivenClock;
use crate::node::{
    Acquired, Claim, ClientId, Entered, Grant, IfFree, Listener, Look, Node, Place, Placed,
    Released, Succession,
};
use crate::protocol::{Expiry, Fence, LockName, Proposal, Round, Ticket, Token};

#[derive(Debug, Default)]
struct Pushes {
    grants: Mutex<Vec<Grant>>,
    freed: AtomicUsize,
}

impl Listener for Pushes {
    fn granted(&self, grant: Grant) {
        self.grants.lock().unwrap().push(grant);
    }

    fn freed(&self, _: LockName) {
        self.freed.fetch_add(1, Ordering::Relaxed);
    }

    fn interrupted(&self) {}
}

impl Pushes {
    fn grants(&self) -> Vec<(Token, Round)> {
        self.grants
            .lock()
            .unwrap()
            .iter()
            .map(|grant| (grant.token.clone(), grant.round))
            .collect()
    }
}

/// A node of one process, with its listener.
struct Peer {
    node: SqliteNode,
    client: ClientId,
    pushes: Arc<Pushes>,
}

impl Peer {
    fn new(directory: &TempDir) -> Self {
        Self::with_node(SqliteNode::new(directory.path().join("locks.db")))
    }

    fn with_node(node: SqliteNode) -> Self {
        let (client, pushes) = (ClientId::random(), Arc::new(Pushes::default()));
        let listener: Weak<dyn Listener> = Arc::<Pushes>::downgrade(&pushes);
        node.listen(&client, listener);
        Self {
            node,
            client,
            pushes,
        }
    }

    async fn enter(&self, places: &[Place]) -> Entered {
        self.node.enter(&self.client, places).await.unwrap()
    }

    async fn yield_lease(&self, place: &Place) -> Entered {
        self.node.yield_lease(&self.client, place).await.unwrap()
    }

    async fn release(&self, number: u64, succession: Succession) -> Released {
        self.node
            .release(&name(), &token(number), succession)
            .await
            .unwrap()
    }

    async fn inspect(&self) -> Look {
        self.node.inspect(&name()).await.unwrap()
    }

    fn wait_for_empty_queue(&self) {
        let is_empty = || block_on(self.inspect()).waiting == 0;
        wait_until("they are out of the queue", DEADLINE, || {
            std::thread::scope(|scope| scope.spawn(is_empty).join().unwrap())
        });
    }
}

fn name() -> LockName {
    LockName::new("name").unwrap()
}

fn token(number: u64) -> Token {
    Token::from_text(format!("token-{number:05}")).unwrap()
}

fn place(number: u64, ticket: u64, round: u32) -> Place {
    let claim = Claim::new(
        name(),
        token(number),
        Expiry::new(Duration::from_secs(60)).unwrap(),
    );
    Place::new(claim, Ticket::from_micros(ticket), Round::new(round))
}

fn reader(number: u64, seconds: u64) -> Claim {
    let token = Token::from_text(format!("{number:040x}.0ms6emw7ys@reader")).unwrap();
    Claim::new(
        name(),
        token,
        Expiry::new(Duration::from_secs(seconds)).unwrap(),
    )
}

/// Returns the queue entry with a request for a fence.
fn fenced(mut place: Place) -> Place {
    place.claim = place
        .claim
        .fenced(Proposal::new(Fence::MIN, Duration::from_secs(3_600)));
    place
}

/// Opens the file as another program would.
fn file(directory: &TempDir) -> rusqlite::Connection {
    rusqlite::Connection::open(directory.path().join("locks.db")).unwrap()
}

fn edit(directory: &TempDir, statements: &str) {
    file(directory).execute_batch(statements).unwrap();
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(future)
}

const DEADLINE: Duration = Duration::from_secs(10);

#[test]
fn an_old_sqlite_copies_the_log_only_while_no_other_connection_writes() {
    let directory = temporary_directory();
    let path = directory.path().canonicalize().unwrap().join("locks.db");
    let ours = file(&directory);
    let theirs = file(&directory);
    ours.pragma_update(None, "journal_mode", "WAL").unwrap();
    ours.execute_batch("CREATE TABLE logged (value)").unwrap();
    let size = || path.metadata().unwrap().len();
    let before = size();

    theirs.execute_batch("BEGIN IMMEDIATE").unwrap();
    super::wal::copy_without_writers(&ours, &path, Duration::ZERO).unwrap_err();
    assert_eq!(size(), before);

    theirs.execute_batch("COMMIT").unwrap();
    super::wal::copy_without_writers(&ours, &path, Duration::ZERO).unwrap();
    assert!(size() > before);
}

#[test]
#[cfg(all(test, unix))]
fn an_old_sqlite_waits_for_another_copy_of_the_log() {
    let directory = temporary_directory();
    let path = directory.path().canonicalize().unwrap().join("locks.db");
    let ours = file(&directory);
    ours.pragma_update(None, "journal_mode", "WAL").unwrap();
    ours.execute_batch("CREATE TABLE logged (value)").unwrap();
    let size = || path.metadata().unwrap().len();
    let before = size();

    let other_copy = crate::sys::lock_advisory(&path.with_extension("db-wal")).unwrap();
    super::wal::copy_without_writers(&ours, &path, Duration::ZERO).unwrap_err();
    assert_eq!(size(), before);

    std::thread::spawn(move || {
        // The time that the other copy takes.
        std::thread::sleep(Duration::from_millis(50));
        drop(other_copy);
    });
    super::wal::copy_without_writers(&ours, &path, DEADLINE).unwrap();
    assert!(size() > before);
}

const TIMEOUT: Duration = Duration::from_millis(400);

/// A copy takes two fsyncs, and a restart takes one. A caller that sends one request after the other
/// waits for all that the node does between two replies.
#[test]
fn no_request_of_a_busy_caller_waits_for_both_a_copy_and_a_restart_of_the_log() {
    for extensions in 0..3 {
        let directory = temporary_directory();
        let path = directory.path().join("locks.db");
        let node = SqliteNode::with_clock(&path, DrivenClock::new());
        let mut states = Vec::new();
        // Reads the files on the node's thread, at the moment of the reply.
        let mut request = |step: fn(&mut Worker, &Claim)| {
            let path = path.clone();
            let state = node.request(move |worker| {
                worker.store.copy_time = TIMEOUT * 2 / 3;
                step(worker, &place(1, 1, 1).claim);
                let log = std::fs::read(path.with_extension("db-wal")).unwrap();
                // A restart changes the log's header.
                Ok((std::fs::read(path).unwrap(), log[..32].to_vec()))
            });
            states.push(block_on(state).unwrap());
        };

        for _ in 0..200 {
            request(|worker, claim| drop(worker.acquire(claim, TIMEOUT).unwrap()));
            for _ in 0..extensions {
                request(|worker, claim| drop(worker.extend(claim, IfFree::Leave).unwrap()));
            }
            request(|worker, _| drop(worker.release(name(), token(1), Succession::HandOver)));
        }

        let changes: Vec<_> = states
            .windows(2)
            .map(|pair| (pair[0].0 != pair[1].0, pair[0].1 != pair[1].1))
            .collect();
        assert!(changes.contains(&(true, false)) && changes.contains(&(false, true)));
        // An old SQLite copies at random, also after an extension.
        assert!(!changes.contains(&(true, true)) || extensions > 0 && super::wal::has_reset_bug());
    }
}

#[tokio::test]
async fn the_timeout_of_a_query_begins_when_a_new_store_is_open() {
    for is_by_name in [false, true] {
        let (directory, clock) = (temporary_directory(), DrivenClock::new());
        let node = SqliteNode::new(directory.path().join("locks.db"));
        // Stands for the disk: the node's thread waits until the test lets it go on.
        let (go_on, disk) = std::sync::mpsc::channel::<()>();
        node.submit(Box::new(move |_| _ = disk.recv())).unwrap();
        let client = crate::Redsync::builder().nodes(node).clock(clock.clone());
        let client = client.build().unwrap();
        let mut query = std::pin::pin!(async {
            if is_by_name {
                client.inspect("name").await.unwrap().nodes()[0]
                    .answer
                    .is_ok()
            } else {
                client.check_nodes().await.is_ok()
            }
        });

        for _ in 0..3 {
            let polled = std::future::poll_fn(|context| Poll::Ready(query.as_mut().poll(context)));
            assert!(polled.await.is_pending());
            clock.advance(crate::Redsync::QUERY_TIMEOUT);
        }
        drop(go_on);

        assert!(query.await);
    }
}

#[tokio::test]
async fn a_call_gets_extra_time_only_to_create_a_store() {
    let directory = temporary_directory();
    for is_new in [true, false] {
        let node = SqliteNode::new(directory.path().join("locks.db"));

        let connecting = node.connecting(None);
        assert_eq!(connecting.is_some(), is_new);
        if let Some(connecting) = connecting {
            connecting.await.ok();
        }

        let openings = node.request(|worker| Ok(worker.store.openings)).await;
        assert_eq!(openings.unwrap(), u64::from(is_new));
        assert!(node.connecting(None).is_none());
        node.acquire(&place(1, 1, 1).claim).await.unwrap();
    }
}

#[tokio::test]
async fn a_failed_opening_does_not_fail_a_later_request() {
    let directory = temporary_directory();
    let missing = directory.path().join("missing");
    let node = SqliteNode::new(missing.join("locks.db"));
    node.connecting(None).unwrap().await.unwrap_err();

    std::fs::create_dir(missing).unwrap();

    node.acquire(&place(1, 1, 1).claim).await.unwrap();
}

#[tokio::test]
async fn a_store_measures_the_copies_of_its_log() {
    let directory = temporary_directory();
    let node = SqliteNode::new(directory.path().join("locks.db"));

    for _ in 0..200 {
        node.acquire(&place(1, 1, 1).claim).await.unwrap();
        node.release(&name(), &token(1), Succession::HandOver)
            .await
            .unwrap();
    }

    let copy_time = node.request(|worker| Ok(worker.store.copy_time)).await;
    assert!(copy_time.unwrap() > Duration::ZERO);
}

#[tokio::test]
async fn a_node_learns_the_timeout_only_from_a_caller_that_gives_up() {
    let (directory, clock) = (temporary_directory(), DrivenClock::new());
    let node = SqliteNode::with_clock(directory.path().join("locks.db"), clock.clone());
    let (go_on, disk) = std::sync::mpsc::channel::<()>();
    node.submit(Box::new(move |_| _ = disk.recv())).unwrap();
    let claim = place(1, 1, 1).claim;

    tokio::select! {
        biased;
        _ = node.acquire(&claim) => panic!("the node's thread is blocked"),
        () = async { clock.advance(TIMEOUT) } => drop(go_on),
    }
    node.acquire(&claim).await.unwrap();

    assert_eq!(*node.last_timeout.lock(), TIMEOUT);
}

/// Its caller may exit after the timeout. Nobody would release a lease from before the copy.
#[test]
fn a_copy_of_the_log_precedes_the_grant_unless_it_is_known_to_end_in_time() {
    for copy_time in [Duration::ZERO, TIMEOUT] {
        let directory = temporary_directory();
        let node = SqliteNode::with_clock(directory.path().join("locks.db"), DrivenClock::new());
        let mut files = BTreeSet::new();
        for _ in 0..200 {
            let file = node.path().to_owned();
            let granted = node.request(move |worker| {
                let read = || std::fs::read(&file).unwrap();
                worker.store.copy_time = copy_time;
                let at_grant = worker.store.grant(TIMEOUT, |_| Ok(read()))?;
                Ok((at_grant, read()))
            });
            let (at_grant, at_reply) = block_on(granted).unwrap();
            assert!(at_grant == at_reply);
            files.insert(at_reply);
            block_on(node.acquire(&place(1, 1, 1).claim)).unwrap();
            block_on(node.release(&name(), &token(1), Succession::HandOver)).unwrap();
        }
        assert!(files.len() > 1, "the log was never copied");
    }
}

#[tokio::test]
async fn the_first_waiter_is_granted_and_the_others_are_notified_once_in_order() {
    let directory = temporary_directory();
    let ours = Peer::new(&directory);
    let theirs = Peer::new(&directory);

    let first = ours.enter(&[place(1, 10, 1)]).await;
    let others = theirs.enter(&[place(3, 30, 7), place(2, 20, 8)]).await;
    assert_eq!(first.places, [Placed::Granted(None)]);
    assert_eq!(others.places, [Placed::Queued(2), Placed::Queued(1)]);
    assert_eq!(others.holder.token(), token(1).as_str());

    assert_eq!(
        ours.release(1, Succession::HandOver).await,
        Released::Released
    );
    wait_until("the second is notified", DEADLINE, || {
        theirs.pushes.grants().len() == 1
    });
    // The second request gets no push, because its answer already contains the result.
    assert_eq!(
        theirs.enter(&[place(2, 20, 9)]).await.places,
        [Placed::Granted(None)]
    );
    assert_eq!(
        theirs.release(2, Succession::HandOver).await,
        Released::Released
    );
    wait_until("the third is notified", DEADLINE, || {
        theirs.pushes.grants().len() == 2
    });

    assert_eq!(
        theirs.pushes.grants(),
        [(token(2), Round::new(8)), (token(3), Round::new(7))]
    );
    assert_eq!(ours.pushes.grants(), []);
}

#[tokio::test]
async fn a_reader_learns_of_its_grant_although_another_has_left_since() {
    let (directory, clock) = (temporary_directory(), DrivenClock::new());
    let peer = || {
        Peer::with_node(SqliteNode::with_clock(
            directory.path().join("locks.db"),
            clock.clone(),
        ))
    };
    let ours = peer();
    let theirs = peer();
    let [leaving, staying] = [2, 3].map(|number| {
        Place::new(
            reader(number, 60),
            Ticket::from_micros(number),
            Round::new(7),
        )
    });
    ours.enter(&[place(1, 1, 1), leaving.clone()]).await;
    theirs.enter(std::slice::from_ref(&staying)).await;
    // After this request, their node does not read the file until a millisecond has passed.
    theirs.inspect().await;

    for token in [token(1), leaving.claim.token] {
        clock.advance(Duration::from_micros(1));
        ours.node
            .release(&name(), &token, Succession::HandOver)
            .await
            .unwrap();
    }
    clock.advance(Duration::from_secs(1));

    let expected = [(staying.claim.token, staying.round)];
    wait_until("the other reader is notified", DEADLINE, || {
        theirs.pushes.grants() == expected
    });
}

#[tokio::test]
async fn a_lease_with_an_invalid_token_keeps_readers_out() {
    let directory = temporary_directory();
    let peer = Peer::new(&directory);
    peer.enter(&[place(1, 10, 1)]).await;
    edit(&directory, "UPDATE redsync_leases SET token = ''");

    let entered = peer
        .enter(&[Place::new(
            reader(2, 60),
            Ticket::from_micros(20),
            Round::new(1),
        )])
        .await;

    assert_eq!(entered.places, [Placed::Queued(1)]);
}

#[tokio::test]
async fn crashed_readers_leave_the_file_while_others_read() {
    let (directory, clock) = (temporary_directory(), DrivenClock::new());
    let node = SqliteNode::with_clock(directory.path().join("locks.db"), clock.clone());
    for claim in [reader(1, 60), reader(2, 1), reader(3, 1)] {
        node.acquire(&claim).await.unwrap();
    }
    clock.advance(Duration::from_secs(2));

    node.extend(&reader(1, 60), IfFree::Leave).await.unwrap();

    let count = |row: &rusqlite::Row<'_>| row.get::<_, i64>(0);
    let left = file(&directory).query_row("SELECT count(*) FROM redsync_readers", (), count);
    assert_eq!(left, Ok(1));
}

#[tokio::test]
async fn a_yielding_token_returns_to_its_ticket() {
    let directory = temporary_directory();
    let peer = Peer::new(&directory);
    peer.enter(&[place(5, 50, 1)]).await;

    let alone = peer.yield_lease(&place(5, 50, 2)).await;
    assert_eq!(alone.places, [Placed::Granted(None)]);

    peer.enter(&[place(6, 60, 1), place(4, 40, 1)]).await;
    let yielded = peer.yield_lease(&place(5, 50, 3)).await;
    assert_eq!(yielded.places, [Placed::Queued(1)]);
    assert_eq!(yielded.holder.token(), token(4).as_str());
    wait_until("the first in the queue is notified", DEADLINE, || {
        peer.pushes.grants() == [(token(4), Round::new(1))]
    });
}

#[tokio::test]
async fn a_release_by_a_waiter_only_leaves_the_queue() {
    let directory = temporary_directory();
    let peer = Peer::new(&directory);
    peer.enter(&[place(1, 10, 1), place(2, 20, 1), place(3, 30, 1)])
        .await;

    assert_eq!(peer.release(2, Succession::HandOver).await, Released::Left);
    assert!(matches!(
        peer.release(2, Succession::HandOver).await,
        Released::HeldByAnother(_)
    ));

    let look = peer.inspect().await;
    assert_eq!(look.waiting, 1);
    assert_eq!(look.queue[0].token(), token(3).as_str());
    assert_eq!(look.queue[0].ticket(), Ticket::from_micros(30));
}

#[tokio::test]
async fn each_release_without_a_hand_over_notifies_one_waiter_once() {
    let directory = temporary_directory();
    let ours = Peer::new(&directory);
    let theirs = Peer::new(&directory);
    for time in 1..=3 {
        ours.enter(&[place(1, 10, 1)]).await;
        theirs.enter(&[place(2, 20, time)]).await;
        assert_eq!(
            ours.release(1, Succession::Barging).await,
            Released::Released
        );
        wait_until("they are notified", DEADLINE, || {
            theirs.pushes.freed.load(Ordering::Relaxed) == time as usize
        });
        let look = theirs.inspect().await;
        assert_eq!((look.holder, look.waiting), (None, 1));
        // The first waiter that sends a request gets the lease.
        assert_eq!(
            theirs.enter(&[place(2, 20, time)]).await.places,
            [Placed::Granted(None)]
        );
        theirs.release(2, Succession::HandOver).await;
    }
    assert_eq!(theirs.pushes.grants(), []);
}

#[tokio::test]
async fn waiters_without_a_listener_leave_the_queue() {
    let directory = temporary_directory();
    let ours = Peer::new(&directory);
    let theirs = Peer::new(&directory);
    ours.enter(&[place(1, 10, 1)]).await;
    let Peer {
        node,
        client,
        pushes,
    } = theirs;
    node.enter(&client, &[place(2, 20, 1), place(3, 30, 1)])
        .await
        .unwrap();

    drop(pushes);

    ours.wait_for_empty_queue();
}

#[tokio::test]
async fn a_client_that_asks_is_granted_although_its_listener_is_gone() {
    let directory = temporary_directory();
    let Peer {
        node,
        client,
        pushes,
    } = Peer::new(&directory);
    drop(pushes);

    let entered = node.enter(&client, &[place(1, 10, 1)]).await.unwrap();

    assert_eq!(entered.places, [Placed::Granted(None)]);
}

#[tokio::test]
async fn the_waiters_of_a_dropped_node_leave_the_queue() {
    let directory = temporary_directory();
    let ours = Peer::new(&directory);
    let theirs = Peer::new(&directory);
    ours.enter(&[place(1, 10, 1)]).await;
    theirs.enter(&[place(2, 20, 1)]).await;

    drop(theirs.node);

    ours.wait_for_empty_queue();
}

#[tokio::test]
async fn a_waiter_with_an_expired_queue_entry_is_skipped() {
    let directory = temporary_directory();
    let ours = Peer::new(&directory);
    let theirs = Peer::new(&directory);
    ours.enter(&[place(1, 10, 1), place(2, 20, 1)]).await;
    theirs.enter(&[place(3, 30, 1)]).await;
    edit(
        &directory,
        "UPDATE redsync_line SET deadline = deadline - expiry WHERE ticket = 20",
    );

    ours.release(1, Succession::HandOver).await;

    wait_until("the third is notified", DEADLINE, || {
        theirs.pushes.grants() == [(token(3), Round::new(1))]
    });
    assert_eq!(ours.inspect().await.waiting, 0);
}

#[tokio::test]
async fn a_file_of_the_former_format_keeps_its_lease_and_its_queue() {
    let directory = temporary_directory();
    let former = Peer::new(&directory);
    former
        .enter(&[place(1, 10, 1), place(2, 20, 1), place(3, 30, 1)])
        .await;
    // A part of the schema that the former version does not know.
    edit(
        &directory,
        "BEGIN IMMEDIATE;
         DROP TABLE redsync_readers;
         DROP TABLE redsync_fences;
         ALTER TABLE redsync_leases DROP COLUMN fence;
         ALTER TABLE redsync_line DROP COLUMN proposal;
         ALTER TABLE redsync_line DROP COLUMN retention;
         PRAGMA user_version = 2;
         COMMIT;",
    );

    let present = Peer::new(&directory);
    let look = present.inspect().await;
    assert_eq!(look.holder.unwrap().token(), token(1).as_str());
    assert_eq!((look.waiting, look.fence), (2, None));
    let format: i64 = file(&directory)
        .pragma_query_value(None, "user_version", |row| row.get(0))
        .unwrap();
    assert_eq!(format, super::schema::VERSION);

    let entered = present
        .enter(&[place(2, 20, 2), fenced(place(4, 40, 1))])
        .await;
    assert_eq!(entered.places, [Placed::Queued(1), Placed::Queued(3)]);
    for number in 1..=3 {
        assert_eq!(
            present.release(number, Succession::HandOver).await,
            Released::Released
        );
    }
    wait_until("the last is notified", DEADLINE, || {
        present.pushes.grants().last() == Some(&(token(4), Round::new(1)))
    });
    let fence = present.pushes.grants.lock().unwrap().last().unwrap().fence;
    assert!(fence.is_some());
    assert_eq!(present.inspect().await.fence, fence);
}

#[tokio::test]
async fn a_counter_outlives_the_boot_that_its_leases_end_with() {
    let directory = temporary_directory();
    let claim = fenced(place(1, 10, 1)).claim;
    let fence = match Peer::new(&directory).node.acquire(&claim).await.unwrap() {
        Acquired::Granted(fence) => fence.unwrap(),
        taken @ Acquired::Taken(_) => panic!("{taken:?}"),
    };
    edit(&directory, "UPDATE redsync_leases SET boot = 'the former'");

    let peer = Peer::new(&directory);
    assert_eq!(
        (peer.inspect().await.holder, peer.inspect().await.fence),
        (None, Some(fence))
    );
    let next = peer
        .node
        .acquire(&fenced(place(2, 20, 1)).claim)
        .await
        .unwrap();
    assert!(
        matches!(next, Acquired::Granted(Some(next)) if next > fence),
        "{next:?} after {fence}"
    );
}

#[tokio::test]
async fn opening_the_file_removes_expired_rows() {
    let directory = temporary_directory();
    Peer::new(&directory)
        .node
        .acquire(&fenced(place(1, 10, 1)).claim)
        .await
        .unwrap();
    edit(&directory, "UPDATE redsync_fences SET kept_until = 1");

    assert_eq!(Peer::new(&directory).inspect().await.fence, None);

    let counters: i64 = file(&directory)
        .query_row("SELECT count(*) FROM redsync_fences", [], |row| row.get(0))
        .unwrap();
    assert_eq!(counters, 0);
}

#[test]
fn inspect_returns_only_the_first_waiters_of_a_long_queue() {
    let directory = temporary_directory();
    let peer = Peer::new(&directory);
    let places: Vec<Place> = (0..=150).map(|number| place(number, number, 1)).collect();
    block_on(peer.enter(&places));

    let look = block_on(peer.inspect());

    assert_eq!((look.queue.len(), look.waiting), (Look::SHOWN, 150));
    assert_eq!(look.holder.unwrap().token(), token(0).as_str());
    assert_eq!(look.queue[0].token(), token(1).as_str());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Queues longer and shorter than the part that is read from the end.
    #[test]
    fn positions_count_those_before(
        length in 1_u64..700,
        spread in 1_u64..500,
        asking in prop::collection::btree_set(0_u64..700, 1..40),
        leaving in prop::collection::btree_set(0_u64..700, 0..40),
    ) {
        let directory = temporary_directory();
        let peer = Peer::new(&directory);
        let ticket = |number: u64| 1 + number * 7 % spread;
        let asking: Vec<u64> = asking.into_iter().filter(|number| *number < length).collect();
        prop_assume!(!asking.is_empty());
        block_on(async {
            peer.enter(&[place(99_999, 0, 1)]).await;
            let places: Vec<Place> = (0..length).map(|number| place(number, ticket(number), 1)).collect();
            peer.enter(&places).await;
            for number in &leaving {
                peer.release(*number, Succession::HandOver).await;
            }
            let entered = peer.enter(&asking.iter().map(|&number| place(number, ticket(number), 2)).collect::<Vec<_>>()).await;

            let present = (0..length).filter(|number| !leaving.contains(number) || asking.contains(number));
            let queue: BTreeSet<(u64, u64)> = present.map(|number| (ticket(number), number)).collect();
            let expected = asking.iter().map(|&number| Placed::Queued(queue.range(..=(ticket(number), number)).count() as u64));
            prop_assert_eq!(entered.places, expected.collect::<Vec<_>>());
            Ok(())
        })?;
    }
}
