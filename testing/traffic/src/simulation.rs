//! Runs a workload's callers on one lock, in tokio's paused time. Each caller is a task. The work
//! under the lock checks safety, and records who was served when.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use redsync::Fence;
use redsync_simulation::{Random, SimulatedClock, simulate_with_seed};
use tokio::task::JoinSet;

use crate::Millis;

use crate::workload::{Arrivals, Call, Disturbance, MAX_NAMES, Workload};

pub(crate) trait Lock: Send + Sync + 'static {
    fn new(simulation: &Arc<Simulation>) -> Self;

    /// Runs [`Simulation::work`] under the lock, or gives up.
    fn call(&self, simulation: &Arc<Simulation>, call: &Call) -> impl Future<Output = ()> + Send;
}

#[derive(Debug)]
pub(crate) struct Simulation {
    pub(crate) workload: Workload,
    pub(crate) clock: SimulatedClock,
    record: Mutex<Record>,
}

impl Simulation {
    /// Runs `workload` up to the time `end`. Each `sample` has other random callers.
    pub(crate) fn run<L: Lock>(workload: &Workload, sample: u64, end: Millis) -> Record {
        simulate_with_seed(workload.seed ^ sample << 32, async |clock| {
            let simulation = Arc::new(Self {
                workload: workload.clone(),
                clock,
                record: Mutex::default(),
            });
            let lock = Arc::new(L::new(&simulation));
            let mut tasks: JoinSet<()> = Caller::all(workload, sample)
                .into_iter()
                .map(|caller| caller.run(Arc::clone(&simulation), Arc::clone(&lock)))
                .collect();

            simulation.sleep(end).await;
            let record = simulation.record().clone();
            tasks.abort_all();
            while let Some(result) = tasks.join_next().await {
                let has_panicked = result.is_err_and(|error| error.is_panic());
                assert!(!has_panicked, "a caller of seed {} panicked", workload.seed);
            }
            // The cancelled calls need this runtime to release their leases.
            simulation.sleep(20_000).await;
            record
        })
    }

    pub(crate) async fn work(&self, call: &Call, fence: Option<Fence>) {
        let workload = &self.workload;
        let _holding = Holding::new(self, call, fence);
        let quantile = if workload.disturbed.contains(&self.now()) {
            // Overloaded locks serve different callers. Steps of the golden ratio spread the work
            // evenly, so that neither lock wins by picking the short calls.
            let mut record = self.record();
            record.quantile = (record.quantile + 0.618_034).fract();
            record.quantile
        } else {
            call.work_quantile
        };
        let usual = workload.mean_work * workload.work.at(quantile);
        self.sleep(workload.work_time(self.now(), usual)).await;
        self.record().served.push((self.now(), call.client));
    }

    pub(crate) fn now(&self) -> Millis {
        self.clock.millis()
    }

    pub(crate) async fn sleep(&self, duration: Millis) {
        self.clock.until(self.now() + duration).await;
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("nothing panics under this lock")
    }
}

/// What has happened in a simulation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) is_unsafe: bool,
    calls: Vec<Millis>,
    /// The end of each completed work, and its client.
    served: Vec<(Millis, usize)>,
    permits_held: [u32; MAX_NAMES],
    fence: Option<Fence>,
    quantile: f64,
}

impl Record {
    pub(crate) fn calls(&self, window: &Range<Millis>) -> usize {
        self.calls.iter().filter(|at| window.contains(at)).count()
    }

    pub(crate) fn served(&self, window: &Range<Millis>) -> usize {
        self.clients_served(window).count()
    }

    pub(crate) fn clients_served(&self, window: &Range<Millis>) -> impl Iterator<Item = usize> {
        let served = self.served.iter();
        served.filter_map(|(at, client)| window.contains(at).then_some(*client))
    }
}

/// Counts a call's permits until its work ends or is cancelled.
struct Holding<'a>(&'a Simulation, &'a Call);

impl<'a> Holding<'a> {
    fn new(simulation: &'a Simulation, call: &'a Call, fence: Option<Fence>) -> Self {
        let mut record = simulation.record();
        for &name in &call.names {
            record.permits_held[name] += call.permits;
            record.is_unsafe |= record.permits_held[name] > simulation.workload.resource.permits();
        }
        if let Some(fence) = fence {
            record.is_unsafe |= record.fence.replace(fence) >= Some(fence);
        }
        Self(simulation, call)
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        let Self(simulation, call) = self;
        for &name in &call.names {
            simulation.record().permits_held[name] -= call.permits;
        }
    }
}

/// Calls once at the start of its window or, as a worker, until the end.
struct Caller {
    window: Range<Millis>,
    random: Random,
}

impl Caller {
    fn all(workload: &Workload, sample: u64) -> Vec<Self> {
        let mut callers = Vec::new();
        let mut add = |stream: u64, Range { start, end }: Range<Millis>, rate: f64| {
            let mut random = Random(workload.seed ^ (sample << 48) ^ (stream << 56));
            let mean_interval = workload.mean_interval / rate;
            let mut offset = 0.0;
            for number in (0_u32..).map(f64::from) {
                match workload.arrivals {
                    Arrivals::Poisson => offset += random.exponential(mean_interval),
                    Arrivals::Bursts { period } => {
                        let burst = (number / (period as f64 / mean_interval).round()).floor();
                        offset = burst * period as f64 + random.index(5) as f64;
                    }
                    Arrivals::Workers(count) if number < count as f64 * rate => {}
                    Arrivals::Workers(_) => break,
                }
                let (window, random) = (start + offset as Millis..end, random.fork());
                if window.is_empty() {
                    break;
                }
                callers.push(Self { window, random });
            }
        };

        add(1, 0..workload.calm.start, 1.0);
        // The calm phases share a stream, so that a difference comes from the disturbance.
        add(2, workload.calm.start..workload.afterwards.start, 1.0);
        add(2, workload.afterwards.clone(), 1.0);
        if let Disturbance::Peak(factor) = workload.disturbance {
            add(3, workload.disturbed.clone(), factor - 1.0);
        }
        callers
    }

    async fn run(mut self, simulation: Arc<Simulation>, lock: Arc<impl Lock>) {
        simulation.sleep(self.window.start).await;
        let Arrivals::Workers(count) = simulation.workload.arrivals else {
            return self.call(&simulation, &*lock).await;
        };
        let pause = simulation.workload.mean_interval * count as f64;
        loop {
            simulation
                .sleep(self.random.exponential(pause) as Millis)
                .await;
            if simulation.now() >= self.window.end {
                break;
            }
            self.call(&simulation, &*lock).await;
        }
    }

    async fn call(&mut self, simulation: &Arc<Simulation>, lock: &impl Lock) {
        simulation.record().calls.push(simulation.now());
        let call = simulation.workload.draw_call(&mut self.random);
        Box::pin(lock.call(simulation, &call)).await;
    }
}
