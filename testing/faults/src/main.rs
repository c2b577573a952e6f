//! Runs a range of seeds, or replays one.

use std::process::ExitCode;

use clap::Parser;
use redsync_faults::Report;

/// Runs locks under random faults, and prints each broken promise.
///
/// Exits with 1 if a seed fails.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    first: u64,
    /// How many seeds to run.
    #[arg(default_value_t = 1)]
    count: u64,
    /// Also prints the scenario, and each call, request and fault.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let Arguments {
        first,
        count,
        trace,
    } = Arguments::parse();

    let mut failed = 0;
    for seed in first..first + count {
        let report = if trace {
            Report::with_trace(seed)
        } else {
            Report::new(seed)
        };
        print!("{report}");
        failed += usize::from(!report.passes());
    }

    println!("{failed} of {count} seeds fail");
    ExitCode::from(u8::from(failed > 0))
}
