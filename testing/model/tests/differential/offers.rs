//! Compares `offer.lua` with `MemoryNode`. Both get the same random history of one semaphore, in
//! driven time. After each step, their replies, pushes, holders and queues must be equal.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::prelude::*;
use redsync::node::{
    Acquired, Claim, ClientId, Expiry, Grant, Listener, MemoryNode, Node, Offer, Offered,
    OwnerLabel, Place, Proposal, Round, Succession, Ticket,
};
use redsync::redis::RedisNode;
use redsync::{Fence, LockName, Token};
use redsync_testkit::{RedisServer, ServerBuilder, repetitions};

use super::{BEGINNING, clock, evicting, seed};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn memory_and_redis_answer_offers_alike() {
    compare_with(RedisServer::builder());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn the_ledger_changes_no_answer_to_an_offer() {
    compare_with(evicting());
}

fn compare_with(server: ServerBuilder) {
    let seed = seed();
    println!("REDSYNC_SEED={seed}");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .unwrap()
        .block_on(compare(server, &mut StdRng::seed_from_u64(seed)));
}

async fn compare(server: ServerBuilder, random: &mut StdRng) {
    let (clock, mut micros) = (clock(), u64::try_from(BEGINNING.as_micros()).unwrap());
    let server = server.driven_clock(micros).start();
    let memory = MemoryNode::with_clock(clock.clone());
    let connect = || Client::connect(&memory, &server);
    let mut clients = [connect().await, connect().await];
    let mut answers = BTreeSet::new();

    for history in 0..500 {
        // Declined; and none, one or several reservations, with and without `wants_more`.
        if history >= repetitions(20, 300) && answers.len() == 7 {
            return;
        }
        let door = LockName::new(format!("semaphore-{history}")).unwrap();
        let mut all = Offer::new(door, Fence::MIN, 1..=4).unwrap();
        let names: Vec<_> = all.slots.iter().chain([&all.door]).cloned().collect();

        // The capacity lease has no counter yet.
        clients[0].offer(&all).await;
        let proposal = Proposal::new(Fence::new(micros).unwrap(), Duration::from_secs(60));
        let capacity = claim(&all.capacity, token(0), 60_000).fenced(proposal);
        all.epoch = clients[0].acquire(&capacity).await.unwrap();

        for step in 1..=40 {
            let index = random.random_range(0..clients.len());
            let client = &clients[index];
            match random.random_range(0..20) {
                0..8 => {
                    let recipient = match random.random_range(0..10) {
                        0 => None,
                        1 => Some(ClientId::random()),
                        _ => Some(client.id.clone()),
                    };
                    let token = recipient.map_or(token(step), |id| {
                        token(step)
                            .with_recipient(id.as_str(), step.into())
                            .unwrap()
                    });
                    let claim = claim(&all.door, token, random.random_range(10_000..20_000));
                    // Tickets differ, because the clients' ids would break a tie without the seed.
                    let ticket = random.random_range(0..3) * 100 + u64::from(step);
                    let (ticket, round) = (Ticket::from_micros(ticket), Round::new(step.into()));
                    client.enter(Place::new(claim, ticket, round)).await;
                }
                8 => {
                    // It ends between two steps: Redis keeps a key through its last millisecond.
                    let claim = claim(all.slots.choose(random).unwrap(), token(step), 55);
                    client.acquire(&claim).await;
                }
                9..13 => client.release(all.slots.choose(random).unwrap()).await,
                13..15 => client.release(&all.door).await,
                15 if random.random_bool(0.5) => {
                    let gone = std::mem::replace(&mut clients[index], connect().await);
                    gone.disconnect(&server).await;
                }
                _ => {
                    let mut offer = all.clone();
                    offer.slots.shuffle(random);
                    offer.slots.truncate(random.random_range(0..=4));
                    let error = *[-1, 0, 0, 0, 0, 0, 0, 1].choose(random).unwrap();
                    offer.epoch =
                        Fence::new(all.epoch.as_u64().wrapping_add_signed(error)).unwrap();
                    answers.insert(match client.offer(&offer).await {
                        Offered::Reserved { slots, wants_more } => Some((slots.min(2), wants_more)),
                        Offered::Declined => None,
                    });
                }
            }

            for client in &clients {
                client.compare(&names).await;
            }
            micros += 10_000;
            server.set_clock(micros);
            clock.advance(Duration::from_millis(10));
        }
    }
    panic!("some kinds of answers never occurred: only {answers:?}");
}

/// A client that sends each request to both nodes, memory first, and expects equal replies.
struct Client {
    id: ClientId,
    nodes: [Box<dyn Node>; 2],
    pushes: [Arc<Pushes>; 2],
}

impl Client {
    async fn connect(memory: &MemoryNode, server: &RedisServer) -> Self {
        let redis = RedisNode::open(&server.url()).unwrap();
        let client = Self {
            id: ClientId::random(),
            nodes: [Box::new(memory.clone()), Box::new(redis)],
            pushes: Default::default(),
        };
        for (node, pushes) in client.nodes.iter().zip(&client.pushes) {
            node.listen(&client.id, Arc::<Pushes>::downgrade(pushes));
        }

        // Entering subscribes. Before that, a `RedisNode` may answer offers without its script.
        let claim = claim(&LockName::new(client.id.as_str()).unwrap(), token(0), 55);
        client
            .enter(Place::new(claim, Ticket::from_micros(1), Round::new(1)))
            .await;
        client
    }

    async fn disconnect(self, server: &RedisServer) {
        println!("disconnect {}", self.id);
        let channel = format!("redsync:grants:{}", self.id);
        drop(self);
        while server.command(&["PUBSUB", "NUMSUB", &channel]).array()[1].int() != 0 {
            // A task of this runtime closes the connection.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn offer(&self, offer: &Offer) -> Offered {
        println!("{offer:?}");
        self.both(async |node| node.offer(&self.id, offer).unwrap().await.unwrap())
            .await
    }

    async fn enter(&self, place: Place) {
        println!("enter by {}: {place:?}", self.id);
        let places = [place];
        self.both(async |node| node.enter(&self.id, &places).await.unwrap().places)
            .await;
    }

    async fn acquire(&self, claim: &Claim) -> Option<Fence> {
        println!("acquire {claim:?}");
        let acquired = self.both(async |node| match node.acquire(claim).await.unwrap() {
            Acquired::Granted(fence) => Ok(fence),
            Acquired::Taken(holder) => Err(holder.token().to_owned()),
        });
        acquired.await.ok()?
    }

    /// Releases the lock for its holder, if it has one.
    async fn release(&self, name: &LockName) {
        println!("release {name}");
        self.both(async |node| {
            let holder = node.inspect(name).await.unwrap().holder?;
            let token = Token::from_text(holder.token()).unwrap();
            Some(
                node.release(name, &token, Succession::HandOver)
                    .await
                    .unwrap(),
            )
        })
        .await;
    }

    /// Compares the locks, and then the pushes, which arrive before the replies to `inspect`.
    async fn compare(&self, names: &[LockName]) {
        for name in names {
            self.both(async |node| {
                let look = node.inspect(name).await.unwrap();
                (name, look.holder, look.queue, look.fence)
            })
            .await;
        }
        let take = |pushes: &Pushes| std::mem::take(&mut *pushes.0.lock().unwrap());
        assert_eq!(take(&self.pushes[0]), take(&self.pushes[1]));
    }

    async fn both<T: PartialEq + std::fmt::Debug>(
        &self,
        request: impl AsyncFn(&dyn Node) -> T,
    ) -> T {
        let reply = request(&*self.nodes[0]).await;
        assert_eq!(reply, request(&*self.nodes[1]).await);
        reply
    }
}

#[derive(Debug, Default)]
struct Pushes(Mutex<Vec<Grant>>);

impl Listener for Pushes {
    fn granted(&self, grant: Grant) {
        self.0.lock().unwrap().push(grant);
    }

    fn freed(&self, name: LockName) {
        panic!("{name} was freed without a handover");
    }

    fn interrupted(&self) {}
}

fn claim(name: &LockName, token: Token, millis: u64) -> Claim {
    Claim::new(
        name.clone(),
        token,
        Expiry::new(Duration::from_millis(millis)).unwrap(),
    )
}

fn token(number: u8) -> Token {
    Token::drawn(
        [number; Token::RANDOM_BYTES],
        &OwnerLabel::new("caller").unwrap(),
        0,
        true,
    )
}
