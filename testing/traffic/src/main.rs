//! Runs the search, or replays one of its seeds.

use std::process::ExitCode;

use clap::Parser;
use redsync_traffic::{Kind, Summary, Verdict, Workload};

/// Compares redsync with an ideal fair lock, on seeded workloads in simulated time.
#[derive(Parser)]
enum Command {
    /// Runs COUNT seeds from FIRST, and prints those that fail, with served/ideal for each phase.
    ///
    /// Exits with 1 if a seed is unsafe or fails in a calm phase, or if over 2 % fail otherwise.
    Search {
        kind: Kind,
        first: u64,
        count: usize,
        /// Also prints the seeds that pass.
        #[arg(long)]
        all: bool,
        /// Runs only the seeds that have a slow node.
        #[arg(long)]
        slow_node: bool,
    },
    /// Shows one seed over time. Exits with 1 if it fails.
    Replay { kind: Kind, seed: u64 },
}

fn main() -> ExitCode {
    let passes = match Command::parse() {
        Command::Search {
            kind,
            first,
            count,
            all,
            slow_node,
        } => {
            let mut summary = Summary::default();
            let workloads = (first..=u64::MAX).map(|seed| Workload::new(kind, seed));
            for workload in workloads
                .filter(|it| !slow_node || it.has_slow_node())
                .take(count)
            {
                let verdict = Verdict::new(&workload);
                if all || verdict.fault.is_some() {
                    println!("{verdict}");
                }
                summary.add(&verdict);
            }
            println!("{kind:?}: {summary}");
            summary.passes()
        }
        Command::Replay { kind, seed } => {
            let verdict = Verdict::new(&Workload::new(kind, seed));
            println!("{}{verdict}", verdict.timeline());
            verdict.fault.is_none()
        }
    };
    ExitCode::from(u8::from(!passes))
}
