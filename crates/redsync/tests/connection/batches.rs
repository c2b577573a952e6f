//! The requests of many callers travel together. Each gets its own answer, and none affects
//! another.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;

use redsync::node::{
    Acquired, Claim, ClientId, Expiry, Extended, IfFree, Node, Place, Proposal, Released, Round,
    Succession, Ticket, Uptime,
};
use redsync::redis::RedisNode;
use redsync::{Fence, LockName, Token};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::task::JoinHandle;

use crate::support::assert_matches;
use crate::support::network::simulate;

/// Enough for several batches.
const MANY: usize = 200;

fn claim(number: usize) -> Claim {
    let (name, token) = (format!("lock {number}"), format!("token {number}"));
    let expiry = Expiry::new(secs(60)).unwrap();
    Claim::new(
        LockName::new(name).unwrap(),
        Token::from_text(token).unwrap(),
        expiry,
    )
}

fn fenced(number: usize) -> Claim {
    let fence = Fence::new(1_700_000_000_000_000).unwrap();
    let mut claim = claim(number);
    claim.fence = Some(Proposal::new(fence, secs(60)));
    claim
}

async fn open_node(server: &RedisServer) -> Arc<RedisNode> {
    open_node_at(&server.url()).await
}

async fn open_node_at(url: &str) -> Arc<RedisNode> {
    let node = RedisNode::open(url).unwrap();
    node.identity().await.unwrap();
    Arc::new(node)
}

/// Sends a request for each number at the same time.
fn at_once<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    numbers: impl IntoIterator<Item = usize>,
    request: impl Fn(usize) -> F,
) -> Vec<JoinHandle<T>> {
    numbers
        .into_iter()
        .map(|number| tokio::spawn(request(number)))
        .collect()
}

async fn all<T>(handles: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut answers = Vec::new();
    for handle in handles {
        answers.push(handle.await.unwrap());
    }
    answers
}

#[tokio::test]
async fn each_caller_gets_the_answer_that_it_would_get_alone() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    server.set("lock 10", "another", None);
    server.command(&["RPUSH", "lock 20", "no lock"]);
    server.set("lock 30", "token 30", None);
    let acquire = |number| {
        let node = Arc::clone(&node);
        async move { node.acquire(&claim(number)).await }
    };
    let answers = all(at_once(0..MANY, acquire)).await;
    for (number, answer) in answers.iter().enumerate() {
        match (number, answer) {
            (10, Ok(Acquired::Taken(holder))) => assert_eq!(holder.token(), "another"),
            (20, Err(fault)) => assert_eq!(fault.code(), Some("WRONGTYPE"), "{fault}"),
            (10 | 20, answer) => panic!("{number}: {answer:?}"),
            (_, answer) => assert!(
                matches!(answer, Ok(Acquired::Granted(None))),
                "{number}: {answer:?}"
            ),
        }
    }
    // Before Redis 7.0, each acquisition is a script.
    let is_old = server
        .command(&["INFO", "server"])
        .text()
        .contains("redis_version:6.");
    assert!(
        is_old || server.command_count("evalsha") < 20,
        "they travelled alone"
    );

    let extend = |number| {
        let node = Arc::clone(&node);
        async move { node.extend(&claim(number), IfFree::Leave).await }
    };
    let answers = all(at_once([10, 40, 41, 42, 43, 44, 45, 1_000], extend)).await;
    assert_matches!(answers[0], Ok(Extended::HeldByAnother(_)));
    assert!(
        answers[1..7]
            .iter()
            .all(|answer| matches!(answer, Ok(Extended::Extended(None)))),
        "{answers:?}"
    );
    assert_matches!(answers[7], Ok(Extended::NotHeld));
}

#[tokio::test]
async fn a_server_that_forgets_its_scripts_learns_them_again() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    let mut calls = 0;
    server.command(&["SCRIPT", "FLUSH"]);
    // The first round proves that the server has all keys. The second finds the script gone.
    for round in 0..3 {
        calls = server.command_count("eval") + server.command_count("evalsha");
        let acquire = |number| {
            let node = Arc::clone(&node);
            async move { node.acquire(&fenced(number)).await }
        };
        let answers = all(at_once(round * MANY..(round + 1) * MANY, acquire)).await;
        assert!(
            answers
                .iter()
                .all(|answer| matches!(answer, Ok(Acquired::Granted(Some(_))))),
            "{answers:?}"
        );
    }
    let calls = server.command_count("eval") + server.command_count("evalsha") - calls;
    assert!(calls < 50, "the last ones travelled alone: {calls} calls");
}

/// On a distant server, a third round trip would not fit into the timeout. On a narrow link, neither
/// would the script's source for each request.
#[test]
fn after_a_flush_a_fenced_lock_takes_two_requests_and_shares_the_source() {
    for options in ["", "?failover=0s"] {
        let server = RedisServer::start();
        simulate(async |network| {
            let node = open_node_at(&format!("{}{options}", server.url())).await;
            let acquire_all = async |round: usize| {
                let acquire = |number| {
                    let node = Arc::clone(&node);
                    async move { node.acquire(&fenced(number)).await.unwrap() }
                };
                all(at_once(round * 32..(round + 1) * 32, acquire)).await
            };
            // These prove that the server has all keys, and load the scripts.
            for round in 0..3 {
                acquire_all(round).await;
            }

            server.command(&["SCRIPT", "FLUSH"]);
            let calls = Arc::new(Mutex::new(Vec::new()));
            let seen = Arc::clone(&calls);
            network.intercept(move |words| {
                if words.contains(&"lock 127") || words[0] == "SCRIPT" {
                    seen.lock().unwrap().push(words[0].to_owned());
                }
                None
            });
            let answers = acquire_all(3).await;

            assert_matches!(answers[31], Acquired::Granted(Some(_)));
            let expected = ["EVALSHA", "SCRIPT", "EVALSHA"];
            assert_eq!(*calls.lock().unwrap(), expected, "{options}");
        });
    }
}

#[tokio::test]
async fn fences_grow_in_batches_too() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    server.set("{lock 10}:redsync:fence", "1800000000000000", None);
    server.set("{lock 20}:redsync:fence", "no number", None);
    let acquire = |number| {
        let node = Arc::clone(&node);
        async move { node.acquire(&fenced(number)).await }
    };
    let answers = all(at_once(0..MANY, acquire)).await;
    let fence = |number: usize| match &answers[number] {
        Ok(Acquired::Granted(Some(fence))) => fence.as_u64(),
        answer => panic!("{number}: {answer:?}"),
    };
    assert_eq!(fence(10), 1_800_000_000_000_001);
    // A new counter is at most a second behind the server's clock.
    assert!(fence(11) > 1_700_000_000_000_000);
    assert!(
        answers[20]
            .as_ref()
            .is_err_and(|fault| fault.to_string().contains("cannot be raised")),
        "{:?}",
        answers[20]
    );
    assert_eq!(
        server.get("lock 20"),
        None,
        "a lease without its fence is no lease"
    );
}

#[tokio::test]
async fn a_cancelled_request_leaves_the_others_alone_and_can_be_undone_at_once() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    let claims: Vec<Claim> = (0..MANY).map(claim).collect();
    let mut acquiring: Vec<_> = claims.iter().map(|claim| node.acquire(claim)).collect();
    poll_fn(|context| {
        // The first requests leave alone, and the others are collected.
        acquiring
            .iter_mut()
            .for_each(|acquiring| assert!(acquiring.as_mut().poll(context).is_pending()));
        Poll::Ready(())
    })
    .await;
    let kept = acquiring.split_off(MANY / 2);
    drop(acquiring);
    // The first release is for a request that has not left yet.
    for claim in claims[..MANY / 2].iter().rev() {
        node.release(&claim.name, &claim.token, Succession::HandOver)
            .await
            .unwrap();
    }
    for acquired in kept {
        assert_matches!(acquired.await, Ok(Acquired::Granted(None)));
    }
    assert_eq!(
        server.keys().len(),
        MANY / 2,
        "a release overtook the acquisition that it undoes"
    );
}

#[tokio::test]
async fn releases_that_travel_together_hand_their_locks_over() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    let other_client = open_node(&server).await;
    for number in 0..MANY {
        node.acquire(&claim(number)).await.unwrap();
        if number % 2 == 0 {
            let mut next = claim(number);
            next.token = Token::from_text("next").unwrap();
            let place = Place::new(next, Ticket::from_micros(1), Round::new(1));
            other_client
                .enter(&ClientId::random(), &[place])
                .await
                .unwrap();
        }
    }
    let release = |number| {
        let node = Arc::clone(&node);
        async move {
            node.release(
                &claim(number).name,
                &claim(number).token,
                Succession::HandOver,
            )
            .await
        }
    };
    let released = all(at_once(0..MANY, release)).await;
    assert!(
        released
            .iter()
            .all(|released| matches!(released, Ok(Released::Released))),
        "{released:?}"
    );
    for number in 0..MANY {
        let next = (number % 2 == 0).then(|| "next".to_owned());
        assert_eq!(server.get(&format!("lock {number}")), next, "{number}");
    }
}

#[tokio::test]
async fn a_waiter_leaves_a_busy_lock_with_one_request() {
    let server = RedisServer::start();
    let node = open_node(&server).await;
    let waiter = |number| {
        let mut claim = claim(number);
        claim.name = LockName::new("busy").unwrap();
        claim
    };
    let place = |number| {
        Place::new(
            waiter(number),
            Ticket::from_micros(number as u64 + 1),
            Round::new(1),
        )
    };
    let places: Vec<_> = (0..=MANY).map(place).collect();
    node.enter(&ClientId::random(), &places).await.unwrap();
    let leave = |number| {
        let node = Arc::clone(&node);
        async move {
            node.release(
                &waiter(number).name,
                &waiter(number).token,
                Succession::HandOver,
            )
            .await
        }
    };
    // The first release loads the script.
    leave(MANY).await.unwrap();
    let calls = || server.command_count("eval") + server.command_count("evalsha");
    let calls_before = calls();

    let released = all(at_once(1..MANY, leave)).await;

    assert!(
        released
            .iter()
            .all(|released| matches!(released, Ok(Released::Left))),
        "{released:?}"
    );
    assert_eq!(
        (calls() - calls_before) as usize,
        MANY - 1,
        "a batch was tried first"
    );
}

/// Another server may take this one's place, so each grant counts only with the marker that the
/// server shows after it.
#[tokio::test]
async fn requests_that_travel_together_notice_that_the_server_has_lost_its_data() {
    const MARKER: &str = "{}:redsync:marker";
    let server = RedisServer::start();
    let url = format!("{}?failover=0s", server.url());
    open_node_at(&url).await;
    let marker = server.get(MARKER).unwrap();
    let (incarnation, stamped) = marker.split_once(' ').unwrap();
    let an_hour_ago = stamped.parse::<u64>().unwrap() - 3_600_000_000;
    server.set(MARKER, &format!("{incarnation} {an_hour_ago}"), None);

    let node = open_node_at(&url).await;
    let lost = Arc::new(OnceLock::new());
    let work = |number| {
        let (node, lost, claim) = (Arc::clone(&node), Arc::clone(&lost), claim(number));
        async move {
            let mut after = 0;
            while after < 10 {
                let is_after = lost.get().is_some();
                assert_matches!(node.acquire(&claim).await, Ok(Acquired::Granted(None)));
                let uptime = node.uptime(&claim.name).await.unwrap();
                let is_old = matches!(uptime, Uptime::AtLeast(uptime) if uptime > secs(3_000));
                assert!(is_old || lost.get().is_some(), "{uptime:?}");
                assert!(
                    !(is_old && is_after),
                    "the client trusts a server that has lost its leases"
                );
                node.release(&claim.name, &claim.token, Succession::HandOver)
                    .await
                    .unwrap();
                after += usize::from(is_after);
            }
        }
    };
    let working = at_once(0..MANY, work);
    wait_until_busy(&server).await;
    server.flushall();
    lost.set(()).unwrap();
    all(working).await;
}

async fn wait_until_busy(server: &RedisServer) {
    while server.command_count("set") < 1_000 {
        tokio::time::sleep(ms(1)).await;
    }
}
