//! The whole library on memory nodes, a network with random delays and a driven clock. Each of
//! thousands of schedules follows from its seed. A failure prints its seed; `REDSYNC_SEED=n`
//! repeats that schedule.

use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redsync::clock::{Clock, DrivenClock, Instant, Sleep};
use redsync::node::{Claim, Expiry, IfFree, MemoryNode, Node, Proposal, Succession};
use redsync::{Fence, Guard, LockName, Redsync, Token};
use redsync_testkit::repetitions;
use tokio::task::{JoinHandle, yield_now};

use crate::support::network::Route;

/// What goes wrong in a schedule besides delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    None,
    /// Connections break at random.
    Cuts,
    /// Callers cancel their waits at random.
    Cancellations,
    /// Processes end at random, without releasing anything.
    Crashes,
}

/// One schedule, drawn from its seed.
#[derive(Debug)]
struct Schedule {
    seed: u64,
    nodes: usize,
    clients: usize,
    /// How often each client acquires the lock.
    turns: usize,
    longest_delay: Duration,
    longest_hold: Duration,
    longest_pause: Duration,
    trouble: FaultKind,
    /// True if the clients take fenced locks.
    is_fenced: bool,
    /// True if some clients have wall clocks that are five minutes off.
    has_wrong_clocks: bool,
}

const EXPIRY: Duration = Duration::from_secs(8);

impl Schedule {
    fn new(seed: u64, trouble: FaultKind) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let millis = |millis: u64| Duration::from_millis(millis);
        Self {
            seed,
            nodes: [1, 3, 3, 5][random.random_range(0..4)],
            clients: random.random_range(2..=6),
            turns: random.random_range(1..=3),
            longest_delay: [Duration::from_micros(200), millis(2), millis(20)]
                [random.random_range(0..3)],
            longest_hold: [Duration::ZERO, millis(2), millis(30)][random.random_range(0..3)],
            longest_pause: [Duration::ZERO, millis(5), millis(60)][random.random_range(0..3)],
            trouble,
            is_fenced: random.random_bool(0.5),
            // Then the order of arrival is known only after the nodes have answered.
            has_wrong_clocks: matches!(trouble, FaultKind::Cuts | FaultKind::Crashes)
                && random.random_bool(0.3),
        }
    }
}

/// The driven clock with an offset on its wall clock.
#[derive(Debug)]
struct WrongClock {
    clock: DrivenClock,
    by_micros: i64,
}

impl Clock for WrongClock {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        self.clock
            .wall_micros()
            .saturating_add_signed(self.by_micros)
    }

    fn sleep_until(&self, end: Instant) -> Sleep {
        self.clock.sleep_until(end)
    }
}

/// What the test records and checks during a schedule.
#[derive(Default)]
struct Observations {
    guards: Vec<(usize, Arc<Guard>)>,
    /// Client, start of the call and time of the acquisition, in order of acquisition.
    history: Vec<(usize, Instant, Instant)>,
    /// The largest fence so far.
    fence: Option<Fence>,
    log: String,
}

/// A client with its own connections, like a separate process.
struct Client {
    number: usize,
    redsync: Redsync,
    routes: Vec<Route>,
}

struct World {
    schedule: Schedule,
    clock: DrivenClock,
    nodes: Vec<MemoryNode>,
    watch: Mutex<Observations>,
}

impl World {
    fn client(&self, number: usize) -> Client {
        let routes: Vec<Route> = (0..self.nodes.len())
            .map(|node| {
                let seed =
                    self.schedule.seed.wrapping_mul(1_000_003) ^ ((number * 16 + node) as u64);
                Route::new(
                    &self.nodes[node],
                    &self.clock,
                    seed,
                    self.schedule.longest_delay,
                )
            })
            .collect();
        let by_micros = match self.schedule.has_wrong_clocks {
            true => [0, 300_000_000, -300_000_000][number % 3],
            false => 0,
        };
        let builder = Redsync::builder().clock(WrongClock {
            clock: self.clock.clone(),
            by_micros,
        });
        Client {
            number,
            redsync: builder
                .nodes(routes.iter().map(Route::node).collect::<Vec<_>>())
                .build()
                .unwrap(),
            routes,
        }
    }

    fn note(&self, text: impl std::fmt::Display) {
        let now = self.clock.now().as_nanos() / 1_000;
        let mut watch = self.watch.lock().unwrap();
        let _ = writeln!(watch.log, "{now:>10} us  {text}");
    }

    fn fail(&self, why: &str) -> ! {
        let log = &self.watch.lock().unwrap().log;
        panic!(
            "{why}\n{:?}\nrepeat with REDSYNC_SEED={}\n{log}",
            self.schedule, self.schedule.seed
        );
    }

    /// Records an acquisition. Fails if another client holds the lock, or if the fence is not
    /// larger than every earlier one.
    fn acquired(&self, client: usize, asked: Instant, guard: &Arc<Guard>, fence: Option<Fence>) {
        self.note(format_args!(
            "client {client} holds the lock with fence {fence:?}"
        ));
        let former = self.watch.lock().unwrap().fence;
        if fence.is_some() && fence <= former {
            self.fail(&format!(
                "client {client} has fence {fence:?} after {former:?}"
            ));
        }
        self.watch.lock().unwrap().fence = fence.or(former);
        let other = {
            let mut watch = self.watch.lock().unwrap();
            watch.guards.retain(|(_, guard)| guard.is_valid());
            let other = watch.guards.first().map(|(other, _)| *other);
            watch.guards.push((client, Arc::clone(guard)));
            watch.history.push((client, asked, self.clock.now()));
            other
        };
        if let Some(other) = other {
            self.fail(&format!(
                "clients {other} and {client} hold the lock at the same time"
            ));
        }
    }

    fn releases(&self, client: usize, guard: Arc<Guard>) -> Guard {
        self.note(format_args!("client {client} releases"));
        self.watch
            .lock()
            .unwrap()
            .guards
            .retain(|(_, held)| !Arc::ptr_eq(held, &guard));
        Arc::into_inner(guard).expect("only the watch has another reference")
    }

    fn is_free_everywhere(&self) -> bool {
        let name = LockName::new("name").unwrap();
        self.nodes.iter().all(|node| {
            let looked = now_or_never(node.inspect(&name));
            looked.holder.is_none() && looked.waiting == 0
        })
    }
}

fn now_or_never<T>(mut answer: redsync::node::Answer<'_, T>) -> T {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match answer.as_mut().poll(&mut context) {
        std::task::Poll::Ready(Ok(answer)) => answer,
        _ => unreachable!("memory answers at once"),
    }
}

/// Raises the fence counter to `number`, as a holder may.
fn count_to(node: &MemoryNode, number: u64) {
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text("before").unwrap(),
    );
    let proposal = Proposal::new(Fence::new(number).unwrap(), Proposal::DEFAULT_RETENTION);
    let claim =
        Claim::new(name.clone(), token.clone(), Expiry::new(EXPIRY).unwrap()).fenced(proposal);
    now_or_never(node.acquire(&claim));
    now_or_never(node.extend(&claim, IfFree::Leave));
    now_or_never(node.release(&name, &token, Succession::HandOver));
}

/// Lets one client acquire and release the lock several times.
async fn take_turns(world: Arc<World>, client: Client) {
    let number = client.number;
    let mut random = SmallRng::seed_from_u64(world.schedule.seed ^ (number as u64 * 7_919));
    let mut below = |most: Duration| {
        Duration::from_micros(random.random_range(0..=u64::try_from(most.as_micros()).unwrap()))
    };
    let sleep = |duration: Duration| world.clock.sleep_until(world.clock.now() + duration);
    sleep(below(Duration::from_millis(20))).await;
    for turn in 0..world.schedule.turns {
        let tokens = std::sync::atomic::AtomicUsize::new(0);
        let token = move || {
            let drawn = tokens.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            // The first 16 characters of a token serve as its random part.
            format!(
                "{:016x}-{number}-{turn}-{drawn}",
                (number * 31 + turn * 7 + drawn) as u64 * 0x9e37_79b9
            )
        };
        let mutex = client
            .redsync
            .mutex("name")
            .expiry(EXPIRY)
            .renew(false)
            .token_fn(token);
        let asked = world.clock.now();
        world.note(format_args!("client {number} asks"));
        let cancels = world.schedule.trouble == FaultKind::Cancellations
            && below(Duration::from_micros(3)).as_micros() == 0;
        let is_fenced = world.schedule.is_fenced;
        let lock = || async {
            match is_fenced {
                true => {
                    let guard = mutex.clone().fenced().lock().await?;
                    Ok((Some(guard.fence()), guard.into()))
                }
                false => mutex.lock().await.map(|guard| (None, guard)),
            }
        };
        let (fence, guard) = if cancels {
            let patience = below(Duration::from_millis(60));
            tokio::select! {
                biased;
                locked = lock() => locked.unwrap(),
                () = sleep(patience) => {
                    world.note(format_args!("client {number} cancels its wait"));
                    continue;
                }
            }
        } else {
            match lock().await {
                Ok(locked) => locked,
                Err::<_, redsync::Error>(error) => {
                    world.fail(&format!("client {number} failed: {error}"))
                }
            }
        };
        let guard = Arc::new(guard);
        world.acquired(number, asked, &guard, fence);
        sleep(below(world.schedule.longest_hold)).await;
        // The result does not matter here: later acquisitions show any damage.
        let _ = world.releases(number, guard).unlock().await;
        sleep(below(world.schedule.longest_pause)).await;
    }
    client.redsync.drain(Duration::from_secs(60)).await;
}

/// Lets all tasks run until they wait. The driven clock does not advance.
async fn settle() {
    for _ in 0..12 {
        yield_now().await;
    }
}

/// Runs one schedule to its end and returns its world.
async fn run(schedule: Schedule) -> Arc<World> {
    let clock = DrivenClock::new();
    clock.advance(Duration::from_secs(1_000));
    let nodes = (0..schedule.nodes)
        .map(|_| MemoryNode::with_clock(clock.clone()))
        .collect();
    let (clients, seed, trouble) = (schedule.clients, schedule.seed, schedule.trouble);
    let world = Arc::new(World {
        schedule,
        clock,
        nodes,
        watch: Mutex::default(),
    });
    let mut random = SmallRng::seed_from_u64(!seed);
    if world.schedule.is_fenced && random.random_bool(0.5) {
        // Gives the nodes different counters, some ahead of the clock.
        world
            .nodes
            .iter()
            .for_each(|node| count_to(node, random.random_range(900_000_000..1_100_000_000)));
    }
    let began = world.clock.now();
    let mut routes = Vec::new();
    let mut tasks: Vec<(usize, JoinHandle<()>)> = Vec::new();
    for number in 0..clients {
        let client = world.client(number);
        routes.push(client.routes.clone());
        tasks.push((number, tokio::spawn(take_turns(Arc::clone(&world), client))));
    }
    settle().await;
    let mut steps = 0_u64;
    while !tasks.iter().all(|(_, task)| task.is_finished()) {
        let Some(next) = world.clock.next_wake() else {
            world.fail("no task waits for the clock, but not all have ended")
        };
        world
            .clock
            .advance(next.saturating_since(world.clock.now()));
        settle().await;
        steps += 1;
        if steps.is_multiple_of(16) && trouble == FaultKind::Cuts && random.random_bool(0.1) {
            let (client, node) = (
                random.random_range(0..clients),
                random.random_range(0..world.nodes.len()),
            );
            world.note(format_args!(
                "the connection of client {client} to node {node} breaks"
            ));
            routes[client][node].cut();
        }
        if steps.is_multiple_of(16)
            && trouble == FaultKind::Crashes
            && tasks.len() > 1
            && random.random_bool(0.02)
        {
            let (client, task) = tasks.swap_remove(random.random_range(0..tasks.len()));
            world.note(format_args!("client {client} dies"));
            routes[client].iter().for_each(Route::hang_up);
            task.abort();
            // The guards of a dead process affect no other client.
            settle().await;
        }
        let patience = match trouble {
            FaultKind::None | FaultKind::Cancellations => EXPIRY / 2,
            FaultKind::Cuts | FaultKind::Crashes => EXPIRY * 12,
        };
        let elapsed = world.clock.now().saturating_since(began);
        if elapsed > patience {
            world.fail(&format!("the schedule takes too long: {elapsed:?}"));
        }
    }
    for (_, task) in tasks {
        if task.await.is_err() {
            world.fail("a client failed");
        }
    }
    world
}

/// Runs `count` schedules, or only that of `REDSYNC_SEED`.
fn simulate(trouble: FaultKind, count: u64, check: impl Fn(&World)) {
    let seeds = match std::env::var("REDSYNC_SEED") {
        Ok(seed) => vec![seed.parse().expect("REDSYNC_SEED is a number")],
        Err(_) => (0..repetitions(count / 25, count)).collect::<Vec<u64>>(),
    };
    for seed in seeds {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let world = runtime.block_on(run(Schedule::new(seed, trouble)));
        check(&world);
    }
}

/// Fails if a client got the lock before one that had asked earlier.
fn assert_order_of_arrival(world: &World) {
    let history = world.watch.lock().unwrap().history.clone();
    for (at, (client, asked, _)) in history.iter().enumerate() {
        for (other, other_asked, _) in &history[..at] {
            // A node knows a waiter's place after the first answer and one more request.
            let slack = world.schedule.longest_delay * 3 + Duration::from_millis(1);
            if *other_asked > *asked + slack {
                world.fail(&format!(
                    "client {other} overtook client {client}, who asked at {asked:?}"
                ));
            }
        }
    }
}

#[test]
fn with_delays_alone_holders_exclude_one_another_and_waiters_keep_their_order() {
    simulate(FaultKind::None, 3_000, |world| {
        assert_order_of_arrival(world);
        assert!(world.is_free_everywhere());
    });
}

#[test]
fn cancelled_waits_leave_no_lease_and_no_place() {
    simulate(FaultKind::Cancellations, 2_500, |world| {
        assert_order_of_arrival(world);
        if !world.is_free_everywhere() {
            world.fail("a lease or a place is left on a node");
        }
    });
}

#[test]
fn every_client_gets_the_lock_although_connections_break() {
    simulate(FaultKind::Cuts, 2_500, |_| {});
}

#[test]
fn every_surviving_client_gets_the_lock_after_crashes() {
    simulate(FaultKind::Crashes, 2_500, |_| {});
}

#[test]
fn a_seed_reproduces_its_schedule() {
    let log = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let world = runtime.block_on(run(Schedule::new(seed, FaultKind::Cuts)));
        world.watch.lock().unwrap().log.clone()
    };
    for seed in [1, 7, 42] {
        assert_eq!(log(seed), log(seed));
    }
    assert_ne!(log(1), log(7));
}
