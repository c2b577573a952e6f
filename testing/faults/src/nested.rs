//! Plays random trees of re-entrant calls over two names, and checks their four rules as they run.
//!
//! Two clients share one node, which may go down for long enough that their locks are lost. Each call
//! has its number as its payload, so the node shows which outermost call has a lock.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;

use redsync::{LockName, Redsync};
use redsync_simulation::{
    Connection, Millis, Random, Route, Server, SimulatedClock, simulate_with_seed,
};
use tokio::time::{sleep, timeout};

use crate::scenario::millis;

/// Returns the first rule that `seed` breaks, and how.
pub(crate) fn play(seed: u64) -> Option<(&'static str, String)> {
    let mut random = Random(seed).fork();
    let trees = [(); 4].map(|()| Work::draw_call(&mut random, 5));
    let outage = random.chance(25).then(|| random.within(0..1_500));

    let broken = simulate_with_seed(seed, async |clock| {
        let site = Site::new(clock);
        let client = async |trees: &[Work]| {
            let locks = site.client();
            for tree in trees {
                site.run(&locks, tree, &[]).await;
            }
        };
        tokio::join!(biased; client(&trees[..2]), client(&trees[2..]), site.fail_at(outage));
        site.broken.take()
    });
    broken.map(|(rule, how)| (rule, format!("{how}, in {trees:?}")))
}

#[derive(Debug)]
enum Work {
    Sleep(Millis),
    Call(Lock, Box<Self>),
    Timeout(Millis, Box<Self>),
    Join(Box<[Self; 2]>),
    Sequence(Box<[Self; 2]>),
}

impl Work {
    fn draw_call(random: &mut Random, depth: u8) -> Self {
        let lock = Lock {
            name: random.choose(&["a", "a", "b"]),
            reads: random.chance(50),
            delay: random.choose(&[0, 700, 2_000]),
        };
        Self::Call(lock, Box::new(Self::draw(random, depth)))
    }

    fn draw(random: &mut Random, depth: u8) -> Self {
        let Some(depth) = depth.checked_sub(1) else {
            return Self::Sleep(random.choose(&[0, 50, 300, 1_200]));
        };
        let pair = |random: &mut Random| Box::new([(); 2].map(|()| Self::draw(random, depth)));
        match random.index(8) {
            0 | 1 => Self::Join(pair(random)),
            2 => Self::Sequence(pair(random)),
            3 => Self::Timeout(random.within(1..500), Box::new(Self::draw(random, depth))),
            _ => Self::draw_call(random, depth),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Lock {
    name: &'static str,
    reads: bool,
    delay: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Call {
    number: u32,
    lock: Lock,
}

impl Call {
    fn excludes(self, other: Self) -> bool {
        self != other && self.lock.name == other.lock.name && !(self.lock.reads && other.lock.reads)
    }
}

struct Site {
    clock: SimulatedClock,
    server: Server,
    calls: Cell<u32>,
    working: RefCell<Vec<Call>>,
    /// The outermost calls under which work was dropped, each with the end of its delay.
    delays: RefCell<Vec<(Call, Millis)>>,
    broken: RefCell<Option<(&'static str, String)>>,
}

impl Site {
    fn new(clock: SimulatedClock) -> Self {
        Self {
            clock,
            server: Server::new(0, clock),
            calls: Cell::new(0),
            working: RefCell::default(),
            delays: RefCell::default(),
            broken: RefCell::default(),
        }
    }

    fn client(&self) -> Redsync {
        let route = Route {
            delay: Arc::new(|_| 1),
            has_pushes: true,
        };
        let builder = Redsync::builder().nodes(Connection::new(&self.server, &route));
        builder
            .clock(self.clock)
            .expiry(millis(EXPIRY))
            .build()
            .expect("the settings are valid")
    }

    async fn fail_at(&self, time: Option<Millis>) {
        let Some(time) = time else { return };
        self.clock.until(time).await;
        self.server.set_down(true);
        sleep(millis(EXPIRY)).await;
        self.server.set_down(false);
    }

    /// Runs `work` inside the calls `around`, of which the first is the outermost.
    async fn run(&self, locks: &Redsync, work: &Work, around: &[Call]) {
        let run = |work| Box::pin(self.run(locks, work, around));
        match work {
            Work::Sleep(time) => sleep(millis(*time)).await,
            Work::Call(lock, work) => self.call(locks, *lock, work, around).await,
            Work::Timeout(time, work) => _ = timeout(millis(*time), run(work)).await,
            Work::Join(both) => _ = tokio::join!(biased; run(&both[0]), run(&both[1])),
            Work::Sequence(both) => {
                run(&both[0]).await;
                run(&both[1]).await;
            }
        }
    }

    async fn call(&self, locks: &Redsync, lock: Lock, work: &Work, around: &[Call]) {
        let call = Call {
            number: self.calls.replace(self.calls.get() + 1),
            lock,
        };
        let outermost = *around
            .iter()
            .find(|it| it.lock.name == lock.name)
            .unwrap_or(&call);
        let (inside, called) = ([around, &[call]].concat(), self.clock.millis());

        let checked_work = async {
            let may_wait = call == outermost || !outermost.lock.reads;
            self.check(
                "readers inside a reader never wait",
                call,
                may_wait || called == self.clock.millis(),
            );
            let mut working = self.begin(call, outermost, around);
            let mut work = Box::pin(self.run(locks, work, &inside));
            poll_fn(|context| {
                self.check(
                    "no work is polled without the lock",
                    call,
                    self.has_lease(outermost),
                );
                work.as_mut().poll(context)
            })
            .await;
            working.finish();
        };

        let both = locks.rw_mutex(lock.name);
        let mut mutex = if lock.reads {
            both.read()
        } else {
            both.write()
        };
        if lock.delay > 0 {
            mutex = mutex.lock_delay(millis(lock.delay));
        }
        // Names are nested in any order, so only the limit ends a deadlock.
        let mutex = mutex.payload(call.number.to_string()).wait(millis(2_500));
        _ = mutex.reentrant().run(checked_work).await;
    }

    fn begin(&self, call: Call, outermost: Call, around: &[Call]) -> Working<'_> {
        let is_beside = |other: &Call| call.excludes(*other) && !around.contains(other);
        self.check(
            "nested writers never overlap",
            call,
            !self.working.borrow().iter().any(is_beside),
        );

        let is_delaying = |(other, end): &(Call, Millis)| {
            outermost.excludes(*other) && self.clock.millis() < *end
        };
        self.check(
            "a dropped call keeps the delay",
            call,
            !self.delays.borrow().iter().any(is_delaying),
        );

        self.working.borrow_mut().push(call);
        Working {
            site: self,
            call,
            unfinished_under: Some(outermost),
        }
    }

    fn has_lease(&self, call: Call) -> bool {
        let look = self
            .server
            .look(&LockName::new(call.lock.name).expect("it is a name"));
        let mut holders = look.holder.iter().chain(&look.readers);
        holders.any(|holder| {
            holder
                .payload()
                .is_some_and(|it| it == call.number.to_string())
        })
    }

    fn check(&self, rule: &'static str, call: Call, holds: bool) {
        if !holds {
            let how = format!("{call:?} at {} ms", self.clock.millis());
            self.broken.borrow_mut().get_or_insert((rule, how));
        }
    }
}

/// Exists while a call's work does.
struct Working<'a> {
    site: &'a Site,
    call: Call,
    /// The outermost call, until the work has finished.
    unfinished_under: Option<Call>,
}

impl Working<'_> {
    const fn finish(&mut self) {
        self.unfinished_under = None;
    }
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        let Site {
            working,
            delays,
            clock,
            ..
        } = self.site;
        working.borrow_mut().retain(|other| *other != self.call);
        if let Some(outermost) = self.unfinished_under {
            delays
                .borrow_mut()
                .push((outermost, clock.millis() + outermost.lock.delay));
        }
    }
}

const EXPIRY: Millis = 1_000;
