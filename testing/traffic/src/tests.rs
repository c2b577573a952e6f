use std::sync::Arc;

use crate::clients::Clients;
use crate::ideal::Ideal;
use crate::simulation::{Lock, Simulation};
use crate::workload::Call;
use crate::{Fault, Kind, Summary, Verdict, Workload};

// Any change of the library's timing changes each simulation, so these seeds must be far from each
// threshold.
#[test]
fn locks_keep_up_with_the_ideal_lock() {
    for (kind, seeds) in [
        (Kind::Mutex, [2, 3]),
        (Kind::Fenced, [5, 7]),
        (Kind::ReadWrite, [3, 5]),
        (Kind::LockAll, [1, 3]),
    ] {
        for seed in seeds {
            let verdict = Verdict::new(&Workload::new(kind, seed));
            assert_eq!(verdict.fault, None, "{verdict}");
        }
    }
}

#[test]
fn a_semaphore_is_safe() {
    for seed in [1, 2] {
        let workload = Workload::new(Kind::Semaphore, seed);
        let record = Simulation::run::<Clients>(&workload, 0, workload.afterwards.end);
        assert!(record.served(&workload.calm) > 0, "seed {seed}");
        assert!(!record.is_unsafe, "seed {seed}");
    }
}

#[test]
fn the_judge_catches_overlapping_holders() {
    struct Open;

    impl Lock for Open {
        fn new(_: &Arc<Simulation>) -> Self {
            Self
        }

        async fn call(&self, simulation: &Arc<Simulation>, call: &Call) {
            simulation.work(call, None).await;
        }
    }

    for &kind in <Kind as clap::ValueEnum>::value_variants() {
        let verdict = Verdict::of::<Open>(&Workload::new(kind, 4));
        assert_eq!(verdict.fault, Some(Fault::Unsafe), "{verdict}");
    }
}

#[test]
fn the_judge_catches_a_slow_lock_in_each_phase() {
    /// Delays the calls of one phase, or those of one client, beyond the end of the simulation.
    struct Slow<const CASE: usize>(Ideal);

    impl<const CASE: usize> Lock for Slow<CASE> {
        fn new(simulation: &Arc<Simulation>) -> Self {
            Self(Ideal::new(simulation))
        }

        async fn call(&self, simulation: &Arc<Simulation>, call: &Call) {
            let (workload, now) = (&simulation.workload, simulation.now());
            let is_delayed = [
                false,
                workload.calm.contains(&now) && call.work_quantile < 0.2,
                workload.afterwards.contains(&now) && call.work_quantile < 0.2,
                workload.disturbed.contains(&now),
                workload.disturbed.contains(&now) && call.client == 0,
            ];
            if is_delayed[CASE] {
                simulation.sleep(workload.afterwards.end).await;
            }
            self.0.call(simulation, call).await;
        }
    }

    let mut crowd = Workload::new(Kind::Mutex, 3);
    crowd.clients = 2;
    for (verdict, fault) in [
        (Verdict::of::<Slow<0>>(&crowd), None),
        (Verdict::of::<Slow<1>>(&crowd), Some(Fault::Calm)),
        (Verdict::of::<Slow<2>>(&crowd), Some(Fault::Afterwards)),
        (Verdict::of::<Slow<3>>(&crowd), Some(Fault::During)),
        (Verdict::of::<Slow<4>>(&crowd), Some(Fault::Starved)),
    ] {
        assert_eq!(verdict.fault, fault, "{verdict}");
    }
}

#[test]
fn a_search_tolerates_only_rare_shortfalls_in_the_disturbance() {
    let mut verdict = Verdict::of::<Ideal>(&Workload::new(Kind::Mutex, 0));
    for (fault, seeds, passes) in [
        (Fault::During, 50, true),
        (Fault::Starved, 50, true),
        (Fault::During, 49, false),
        (Fault::Unsafe, 500, false),
        (Fault::Calm, 500, false),
        (Fault::Afterwards, 500, false),
    ] {
        let mut summary = Summary::default();
        for seed in 0..seeds {
            verdict.fault = (seed == 0).then_some(fault);
            summary.add(&verdict);
        }
        assert_eq!(summary.passes(), passes, "{summary}");
    }
}
