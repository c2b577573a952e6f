//! Acts as one task of a program. In a loop, it acquires a lock, works, extends and releases, each in
//! a random way.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use redsync::{
    Error, ErrorKind, Guard, Guards, Leadership, Lease, LockOptions, Lost, Redsync, Wait,
};
use redsync_simulation::rules::Ending;
use redsync_simulation::{Millis, Random};
use tokio::time::timeout;

use crate::history::{Call, Extension, NEVER, Outcome, WaitMode};
use crate::log::CALL;
use crate::scenario::{Kind, NAME, NAMES, millis};
use crate::world::World;

pub(crate) struct Caller {
    world: Arc<World>,
    client: usize,
    redsync: Redsync,
    random: Random,
}

/// What a call has acquired.
pub(crate) enum Held {
    Guards(Guards),
    Leadership(Leadership),
}

/// The locks, and for a job the future that records its run. `None` if the call gets no turn.
type Acquired = Option<(Held, Option<Boxed<()>>)>;
type Boxed<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

impl Caller {
    pub(crate) const fn new(
        world: Arc<World>,
        client: usize,
        redsync: Redsync,
        random: Random,
    ) -> Self {
        Self {
            world,
            client,
            redsync,
            random,
        }
    }

    pub(crate) async fn run(mut self) {
        let world = Arc::clone(&self.world);
        loop {
            world
                .sleep(self.random.within(1..world.scenario.work))
                .await;
            if world.now() >= world.scenario.duration() {
                return;
            }

            let call = self.begin_call();
            let acquiring = Box::pin(CALL.scope(call, self.acquire(call)));
            let result = self.poll_call(call, acquiring).await;
            let outcome = match &result {
                None => Outcome::Dropped,
                Some(Ok(Some(_))) => Outcome::Acquired,
                Some(Ok(None)) if world.scenario.kind == Kind::Once => Outcome::Skipped,
                Some(Ok(None)) => Outcome::Failed(ErrorKind::Taken),
                Some(Err(error)) => Outcome::Failed(error.kind()),
            };
            let error = result.as_ref().and_then(|result| result.as_ref().err());
            world.trace(format_args!("call {call} ends: {outcome:?} {error:?}"));
            {
                let call = &mut world.history().calls[call];
                (call.outcome, call.time.end) = (outcome, world.now());
            }

            if let Some(Ok(Some((held, record_run)))) = result {
                self.hold(call, held, record_run).await;
            }
        }
    }

    /// Draws how the next call waits, and returns its index.
    fn begin_call(&mut self) -> usize {
        let (scenario, random) = (&self.world.scenario, &mut self.random);
        let expiry = scenario.terms.expiry;
        let limit = random.choose(&[5, 50, expiry / 4, expiry, expiry * 3]);
        let wait = match (random.index(10), scenario.kind) {
            _ if !scenario.has_limits => WaitMode::Forever,
            (_, Kind::Mutex | Kind::ReadWrite | Kind::LockAll | Kind::Election)
                if self.client == 0 && scenario.has_polling_client =>
            {
                WaitMode::Tries(4)
            }
            (0..=2, _) => WaitMode::Forever,
            (3..=5, _) | (6 | 7, Kind::Semaphore { .. }) => WaitMode::UpTo(limit),
            (6, _) => WaitMode::PollUpTo(limit),
            (7, _) => WaitMode::Tries(4),
            (_, Kind::Election | Kind::Once) => WaitMode::Tries(1),
            _ => WaitMode::Try,
        };
        let call = Call {
            client: self.client,
            wait,
            is_reader: matches!(scenario.kind, Kind::ReadWrite | Kind::LockAll)
                && random.chance(35),
            time: self.world.now()..NEVER,
            outcome: Outcome::Pending,
            unpolled_from: NEVER,
            reported_losses: 0,
            recorded_at: None,
        };

        let index = self.world.history().calls.len();
        self.world
            .trace(format_args!("call {index} begins: {call:?}"));
        self.world.history().calls.push(call);
        index
    }

    fn options(&self, call: usize, wait: WaitMode) -> LockOptions {
        let retry_delay = millis(self.world.scenario.terms.expiry / 20);
        let wait = match wait {
            WaitMode::Forever | WaitMode::Try => Wait::forever(),
            WaitMode::UpTo(limit) => Wait::up_to(millis(limit)),
            WaitMode::PollUpTo(limit) => Wait::up_to(millis(limit)).retry_delay(retry_delay),
            WaitMode::Tries(tries) => Wait::tries(tries).retry_delay(retry_delay),
        };
        let world = Arc::clone(&self.world);
        let options = self
            .world
            .scenario
            .options()
            .wait(wait)
            .owner(format!("call-{call}"));
        options.on_lost(move |_| world.history().calls[call].reported_losses += 1)
    }

    fn acquire(&mut self, call: usize) -> Boxed<Acquired> {
        let Call {
            wait, is_reader, ..
        } = self.world.history().calls[call];
        let (scenario, options) = (&self.world.scenario, self.options(call, wait));

        // The kinds of lock share no trait, and a fence changes their types.
        macro_rules! acquire {
            ($lock:expr, $take:ident, $try_take:ident, ($($count:expr)?), $into_guards:expr) => {{
                let lock = $lock.with(options);
                match scenario.is_fenced {
                    true => acquire!(@ lock.fenced(), $take, $try_take, ($($count)?), $into_guards),
                    false => acquire!(@ lock, $take, $try_take, ($($count)?), $into_guards),
                }
            }};
            (@ $lock:expr, $take:ident, $try_take:ident, ($($count:expr)?), $into_guards:expr) => {{
                let lock = $lock;
                Box::pin(async move {
                    let held = match wait {
                        WaitMode::Try => lock.$try_take($($count)?).await?,
                        _ => Some(lock.$take($($count)?).await?),
                    };
                    Ok(held.map($into_guards).map(|guards: Guards<_>| (Held::Guards(guards.into()), None)))
                }) as Boxed<Acquired>
            }};
        }

        match scenario.kind {
            Kind::LockAll if !is_reader && self.random.chance(70) => {
                let mut names = NAMES.to_vec();
                for _ in 0..self.random.index(3) {
                    names.remove(self.random.index(names.len()));
                }
                acquire!(self.redsync.lock_all(names), lock, try_lock, (), |guards| {
                    guards
                })
            }
            Kind::Mutex | Kind::ReadWrite | Kind::LockAll => {
                let name = if scenario.kind == Kind::LockAll {
                    self.random.choose(&NAMES)
                } else {
                    NAME
                };
                let both = self.redsync.rw_mutex(name);
                let mutex = if is_reader { both.read() } else { both.write() };
                acquire!(mutex, lock, try_lock, (), Guards::from)
            }
            Kind::Semaphore { slots, takes_many } => {
                let most = if takes_many && self.random.chance(30) {
                    slots
                } else {
                    1
                };
                let permits = 1 + self.random.index(most as usize) as u32;
                let semaphore = self.redsync.semaphore(NAME, slots);
                acquire!(
                    semaphore,
                    acquire_many,
                    try_acquire_many,
                    (permits),
                    redsync::Permit::into_guards
                )
            }
            Kind::Election => {
                let campaign = self.redsync.election(NAME).with(options).campaign();
                Box::pin(async { Ok(Some((Held::Leadership(campaign.await?), None))) })
            }
            Kind::Once => {
                let begin = self
                    .redsync
                    .once(NAME, millis(scenario.period()))
                    .with(options)
                    .begin();
                Box::pin(async {
                    let Some(turn) = begin.await? else {
                        return Ok(None);
                    };
                    let (guard, record_run) = turn.split();
                    Ok(Some((
                        Held::Guards(guard.into()),
                        Some(Box::pin(record_run) as _),
                    )))
                })
            }
        }
    }

    /// Polls a call, perhaps with a long break. Returns `None` if it cancels the call.
    async fn poll_call(
        &mut self,
        call: usize,
        mut acquiring: Boxed<Acquired>,
    ) -> Option<Result<Acquired, Error>> {
        let (world, random) = (&self.world, &mut self.random);
        let expiry = world.scenario.terms.expiry;
        let moments = [0, 1, 3, 10, 50, expiry / 3, expiry];

        if world.scenario.polls_calls_late && random.chance(25) {
            if let Ok(result) = timeout(millis(random.choose(&moments)), &mut acquiring).await {
                return Some(result);
            }
            let ignored = expiry * random.choose(&[1, 5, 9, 10, 30]) / 10;
            world.trace(format_args!("call {call} is not polled for {ignored} ms"));
            world.history().calls[call].unpolled_from = world.now();
            world.sleep(ignored).await;
        }

        match world.scenario.cancels_calls && random.chance(25) {
            true => timeout(millis(random.choose(&moments)), acquiring)
                .await
                .ok(),
            false => Some(acquiring.await),
        }
    }

    async fn hold(&mut self, call: usize, held: Held, record_run: Option<Boxed<()>>) {
        let (world, held) = (Arc::clone(&self.world), Arc::new(held));
        let holds = world.record_guards(call, &held);

        let mut ending = self.work(&held, &holds).await;
        if let Some(record_run) =
            record_run.filter(|_| ending == Ending::Released && self.random.chance(80))
            && record_run.await.is_ok()
        {
            world.history().calls[call].recorded_at = Some(world.now());
        }
        if world.scenario.cancels_calls && self.random.chance(20) && ending == Ending::Released {
            _ = timeout(millis(1), held.run(pending())).await;
            ending = Ending::Cancelled;
        }

        world.sample_holds(&holds);
        world.trace(format_args!("call {call} gives its lock up: {ending:?}"));
        for (place, index) in holds.iter().enumerate() {
            let hold = &mut world.history().holds[*index];
            hold.time.end = world.now();
            hold.ending = Some(match ending {
                _ if held.valid_until(place, world.now()) <= world.now() => Ending::Lost,
                // The loss of another lock has cut the work off.
                Ending::Lost => Ending::Released,
                ending => ending,
            });
        }

        let held = Arc::into_inner(held).expect("the world only borrows it");
        match self.random.index(5) {
            _ if ending == Ending::Cancelled => drop(held),
            0 => drop(held),
            1 => _ = timeout(millis(self.random.within(0..4)), held.unlock()).await,
            _ => {
                let unlocked = held.unlock().await.map_err(|error| error.kind());
                world.trace(format_args!("call {call} has unlocked: {unlocked:?}"));
                for index in holds {
                    world.history().holds[index].unlocked = Some(unlocked);
                }
            }
        }
    }

    /// Works in steps, and extends the lock between some of them.
    async fn work(&mut self, held: &Held, holds: &[usize]) -> Ending {
        let world = Arc::clone(&self.world);
        let (scenario, expiry) = (&world.scenario, world.scenario.terms.expiry);
        let longest = if self.random.chance(15) {
            expiry * 3
        } else {
            scenario.work
        };
        let end = world.now() + self.random.within(0..longest);

        loop {
            if scenario.extends && self.random.chance(20) {
                let place = self.random.index(holds.len());
                self.extend(held, place, holds[place]).await;
            }
            let step = self
                .random
                .choose(&[1, scenario.round_trip(), expiry / 3, expiry]);
            if held
                .run(world.clock.until(end.min(world.now() + step)))
                .await
                .is_err()
            {
                return Ending::Lost;
            }
            world.sample_holds(holds);
            if world.now() >= end {
                return Ending::Released;
            }
        }
    }

    async fn extend(&mut self, held: &Held, place: usize, hold: usize) {
        let world = &self.world;
        let usual = world.scenario.terms.expiry;
        let expiry = self
            .random
            .choose(&[usual / 2, usual, usual, usual * 2, usual * 3]);
        let limit = match world.scenario.cancels_calls {
            true => self.random.choose(&[0, 2, NEVER, NEVER]),
            false => NEVER,
        };

        world.trace(format_args!("hold {hold} is extended by {expiry} ms"));
        let extension = Extension {
            time: world.now()..NEVER,
            expiry,
            result: None,
        };
        world.history().holds[hold].extensions.push(extension);
        world.sample_holds(&[hold]);

        let extending = held.extend(place, (expiry != usual).then(|| millis(expiry)));
        let result = timeout(millis(limit), extending).await.ok();

        world.trace(format_args!(
            "hold {hold} is valid until {} after {result:?}",
            held.valid_until(place, world.now())
        ));
        if let Some(extension) = world.history().holds[hold].extensions.last_mut() {
            extension.time.end = world.now();
            extension.result = result.map(|result| result.map_err(|error| error.kind()));
        }
        world.sample_holds(&[hold]);
    }
}

impl Held {
    pub(crate) fn leases(&self) -> Vec<Lease> {
        match self {
            Self::Guards(guards) => guards.iter().map(Guard::lease).collect(),
            Self::Leadership(leadership) => vec![leadership.guard().lease()],
        }
    }

    /// Returns when one guard's validity ends or ended. `place` is its index among the leases.
    pub(crate) fn valid_until(&self, place: usize, now: Millis) -> Millis {
        fn valid_until<F>(guard: &Guard<F>, now: Millis) -> Millis {
            match guard.remaining().as_nanos().div_ceil(1_000_000) as Millis {
                0 => now.min(guard.valid_until().as_nanos().div_ceil(1_000_000)),
                remaining => now + remaining,
            }
        }

        match self {
            Self::Guards(guards) => valid_until(&guards.iter().as_slice()[place], now),
            Self::Leadership(leadership) => valid_until(leadership.guard(), now),
        }
    }

    async fn extend(&self, place: usize, expiry: Option<Duration>) -> Result<(), Error> {
        async fn extend<F>(guard: &Guard<F>, expiry: Option<Duration>) -> Result<(), Error> {
            match expiry {
                Some(expiry) => guard.extend_by(expiry).await,
                None => guard.extend().await,
            }
        }

        match self {
            Self::Guards(guards) => extend(&guards.iter().as_slice()[place], expiry).await,
            Self::Leadership(leadership) => extend(leadership.guard(), expiry).await,
        }
    }

    async fn run(&self, work: impl Future<Output = ()>) -> Result<(), Lost> {
        match self {
            Self::Guards(guards) => guards.run(work).await,
            Self::Leadership(leadership) => leadership.run(work).await,
        }
    }

    async fn unlock(self) -> Result<(), Error> {
        match self {
            Self::Guards(guards) => guards.unlock().await,
            Self::Leadership(leadership) => leadership.resign().await,
        }
    }
}
