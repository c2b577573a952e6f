//! Runs the matrix, a part of it, or one case.

use std::process::ExitCode;

use clap::Parser;
use redsync_matrix::{Case, Report};

/// Runs combinations of locks, options and events, and prints each broken promise.
///
/// Exits with 1 if a case fails.
#[derive(Parser)]
struct Arguments {
    /// Selects the cases that have all these words. A whole name, such as
    /// LockAll/Tries/MaxHold/3/Crash, replays one case.
    words: Vec<String>,
    /// Varies the durations, who calls `run`, and the library's random numbers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Runs only one case in N.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    every: u32,
    /// Also prints each case's plan, and what each caller has seen.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let Arguments {
        words,
        seed,
        every,
        trace,
    } = Arguments::parse();
    let mut cases = Case::sample(every, seed);
    cases.retain(|case| words.iter().all(|word| case.has(word)));
    if cases.is_empty() {
        eprintln!("redsync-matrix: no case has the words {words:?}");
        return ExitCode::from(2);
    }

    let mut failed = 0;
    for &case in &cases {
        let report = Report::new(case, seed);
        if trace {
            print!("{}", report.timeline());
        }
        print!("{report}");
        failed += usize::from(!report.passes());
    }
    println!("{failed} of {} cases fail with seed {seed}", cases.len());
    ExitCode::from(u8::from(failed > 0))
}
