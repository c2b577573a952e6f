//! Thousands of dead waiters. Each script call stays short, live waiters keep their order, and the
//! lock is handed over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, Held, assert_matches, client_for, soon};
use redsync::inspect::Holder;
use redsync::node::{
    Acquired, Claim, ClientId, Expiry, Grant, Listener, Node, Place, Placed, Released, Round,
    SqliteNode, Succession, Ticket,
};
use redsync::redis::RedisNode;
use redsync::{LockName, Redsync, Token};
use redsync_testkit::{RedisServer, ms, secs, temporary_directory, wait_until};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const LINE: &str = "{name}:redsync:line";
const DEAD: usize = 30_000;
/// A call drops 256 dead waiters, and a few more because it checks them in groups.
const MOST_DROPPED: usize = 256 + 32;

/// Adds `DEAD` waiters without a connection to the front of the queue. Every other one is also past
/// its deadline.
fn fill(server: &RedisServer) {
    fill_with(server, |number| {
        if number % 2 == 0 {
            "1"
        } else {
            "9000000000000000"
        }
    });
}

fn fill_with(server: &RedisServer, deadline: impl Fn(usize) -> &'static str) {
    for first in (0..DEAD).step_by(1_000) {
        let members = (first..first + 1_000).flat_map(|number| {
            let (token, ticket) = (format!("{number:040x}@dead:1"), (number + 1).to_string());
            let deadline = deadline(number);
            let place = format!(
                "{token}\0{deadline}:1:60000:0:60000:Predsync:grants:{:032x}",
                number % 7
            );
            [ticket.clone(), token, ticket, place]
        });
        let words: Vec<String> = ["ZADD", LINE]
            .map(String::from)
            .into_iter()
            .chain(members)
            .collect();
        server.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

fn start_waiter(
    redsync: &Redsync,
    server: &RedisServer,
    waiting: usize,
) -> JoinHandle<redsync::Guard> {
    let mutex = redsync.mutex("name");
    let waiter = tokio::spawn(async move { mutex.held().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == waiting
    });
    waiter
}

fn calls(server: &RedisServer) -> u64 {
    server.command_counts(["eval", "evalsha"]).iter().sum()
}

/// Returns the duration of the slowest command.
fn longest(server: &RedisServer) -> Duration {
    let log = server.command(&["SLOWLOG", "GET", "-1"]);
    let micros = log
        .array()
        .iter()
        .map(|entry| entry.array()[2].int())
        .max()
        .unwrap_or_default();
    Duration::from_micros(micros.unsigned_abs())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_skips_thousands_of_dead_waiters_in_short_calls() {
    for barging in [false, true] {
        let server = RedisServer::builder()
            .config("slowlog-log-slower-than", "1000")
            .start();
        let (first, second, third) = (
            client_for([server.url()]),
            client_for([server.url()]),
            client_for([server.url()]),
        );
        // The lock would outlast the test, so only the release can hand it over.
        let holder = first
            .mutex("name")
            .expiry(12 * DEADLINE)
            .barging(barging)
            .held()
            .await;
        let waiters = [
            start_waiter(&second, &server, 1),
            start_waiter(&third, &server, 2),
        ];
        fill(&server);
        server.command(&["SLOWLOG", "RESET"]);
        let (before, began) = (calls(&server), Instant::now());

        // On a busy machine, all calls together may exceed the request deadline. The client then
        // finishes in the background.
        let _ = holder.unlock().await;
        let [next, last] = waiters;
        let guard = timeout(3 * DEADLINE, next)
            .await
            .expect("the waiter gets the lock")
            .unwrap();

        let (took, sent) = (began.elapsed(), calls(&server) - before);
        println!(
            "barging: {barging}: {sent} calls, {took:?}; the longest {:?}",
            longest(&server)
        );
        assert!(!last.is_finished() && guard.is_valid());
        assert!(sent as usize >= DEAD / MOST_DROPPED, "{sent} calls");
        assert_eq!(server.waiting("name"), 1, "the dead waiters are gone");
        guard.unlock().await.unwrap();
        soon(last).await.unwrap().unlock().await.unwrap();
        crate::support::wait_until_empty(std::slice::from_ref(&server));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entering_a_free_lock_skips_thousands_of_dead_waiters() {
    let server = RedisServer::start();
    fill(&server);
    let node = RedisNode::open(&server.url()).unwrap();
    let expiry = Expiry::new(secs(60)).unwrap();
    let claim = |token: &str| {
        Claim::new(
            LockName::new("name").unwrap(),
            Token::from_text(token).unwrap(),
            expiry,
        )
    };
    let place = |token: &str, ticket: u64| {
        Place::new(claim(token), Ticket::from_micros(ticket), Round::new(1))
    };
    let (client, late) = (ClientId::random(), 1_000_000);

    let entered = node.enter(&client, &[place("first", late)]).await.unwrap();

    assert_matches!(entered.places[..], [Placed::Granted(None)]);
    assert_eq!(entered.holder.token(), "first");
    assert!(calls(&server) as usize >= DEAD / MOST_DROPPED);
    // `yield_lease` drops dead waiters as `enter` does.
    fill(&server);
    let entered = node
        .yield_lease(&client, &place("first", late))
        .await
        .unwrap();
    assert_matches!(entered.places[..], [Placed::Granted(None)]);
    // So does `release` when a waiter leaves the queue.
    fill(&server);
    node.enter(&client, &[place("second", late)]).await.unwrap();
    server.command(&["DEL", "name"]);
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text("second").unwrap(),
    );
    let left = node
        .release(&name, &token, Succession::HandOver)
        .await
        .unwrap();
    assert_eq!(left, Released::Left);
    assert_eq!(server.keys(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_cancelled_among_thousands_of_dead_waiters_does_not_delay_the_next() {
    let server = RedisServer::start();
    let (first, second) = (client_for([server.url()]), client_for([server.url()]));
    let holder = first.mutex("name").held().await;
    let waiter = start_waiter(&second, &server, 1);
    fill(&server);
    let before = calls(&server);
    {
        let mut unlocking = std::pin::pin!(holder.unlock());
        let until_midway = async {
            while calls(&server) < before + 3 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            unlocked = &mut unlocking => panic!("the release ended too soon: {unlocked:?}"),
            () = until_midway => {}
        }
    }

    let guard = soon(waiter).await.unwrap();
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_overtakes_the_waiters_while_the_last_reader_s_release_drops_dead_ones() {
    let server = RedisServer::start();
    let node = RedisNode::open(&server.url()).unwrap();
    let reader = reader(1);
    node.acquire(&reader).await.unwrap();
    fill(&server);
    let before = calls(&server);
    {
        let mut releasing =
            std::pin::pin!(node.release(&reader.name, &reader.token, Succession::HandOver));
        let until_midway = async {
            while calls(&server) < before + 3 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            released = &mut releasing => panic!("the release ended too soon: {released:?}"),
            () = until_midway => {}
        }
    }

    assert!(
        server.command(&["SET", "name", "newcomer", "NX"]).is_nil(),
        "a newcomer overtook the waiters"
    );

    let released = node
        .release(&reader.name, &reader.token, Succession::HandOver)
        .await;
    assert!(released.is_ok(), "{released:?}");
    assert_eq!(server.keys(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_expired_queue_entries_keep_no_reader_out() {
    let server = RedisServer::start();
    let node = RedisNode::open(&server.url()).unwrap();
    node.acquire(&reader(1)).await.unwrap();
    fill_with(&server, |_| "1");

    let acquired = node.acquire(&reader(2)).await.unwrap();

    assert_eq!(acquired, Acquired::Granted(None));
}

/// The claim of a reader.
fn reader(number: usize) -> Claim {
    let token = Token::from_text(format!("{number:040x}.0ms6emw7ys@reader")).unwrap();
    Claim::new(
        LockName::new("name").unwrap(),
        token,
        Expiry::new(secs(60)).unwrap(),
    )
}

/// A listener without reactions. It ends early.
#[derive(Debug)]
struct IgnoreGrants;

impl Listener for IgnoreGrants {
    fn granted(&self, _: Grant) {}
    fn freed(&self, _: LockName) {}
    fn interrupted(&self) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sqlite_store_skips_more_dead_waiters_than_it_drops_in_one_step() {
    const DEAD: u64 = 1_000;
    let directory = temporary_directory();
    let node = SqliteNode::new(directory.path().join("locks.db"));
    let (name, token) = (LockName::new("name").unwrap(), |text: &str| {
        Token::from_text(text).unwrap()
    });
    let place = |text: &str, ticket, expiry| {
        let expiry = Expiry::new(expiry).unwrap();
        let claim = Claim::new(
            LockName::new("name").unwrap(),
            Token::from_text(text).unwrap(),
            expiry,
        );
        Place::new(claim, Ticket::from_micros(ticket), Round::new(1))
    };
    let (short, long) = (ms(1), secs(60));
    let clients = [ClientId::random(), ClientId::random()];
    let listeners: [Arc<dyn Listener>; 2] = [Arc::new(IgnoreGrants), Arc::new(IgnoreGrants)];
    clients
        .iter()
        .zip(&listeners)
        .for_each(|(client, listener)| node.listen(client, Arc::downgrade(listener)));
    node.acquire(&place("holder", 0, long).claim).await.unwrap();
    let places: Vec<Place> = (0..DEAD)
        .map(|number| place(&format!("dead-{number}"), number, short))
        .collect();
    node.enter(&clients[0], &places).await.unwrap();
    node.enter(
        &clients[1],
        &[place("first", DEAD, long), place("second", DEAD + 1, long)],
    )
    .await
    .unwrap();
    // Longer than the expiry of the dead places. The store sends no event for this.
    tokio::time::sleep(ms(20)).await;

    let mut waiting = DEAD + 2;
    for (holder, next) in [("holder", "first"), ("first", "second")] {
        node.release(&name, &token(holder), Succession::HandOver)
            .await
            .unwrap();
        let look = node.inspect(&name).await.unwrap();
        assert_eq!(look.holder.as_ref().map(Holder::token), Some(next));
        assert!(
            (waiting - 300..waiting - 200).contains(&look.waiting),
            "{} of {waiting}",
            look.waiting
        );
        waiting = look.waiting;
    }
    drop(listeners);
}
