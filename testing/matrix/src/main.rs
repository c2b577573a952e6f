//! Plays the matrix, a part of it, or one cell.

use std::process::ExitCode;

use clap::Parser;
use redsync_matrix::{Cell, Report};

/// Plays combinations of locks, options and events, and prints each broken promise.
///
/// Exits with 1 if a cell fails.
#[derive(Parser)]
struct Arguments {
    /// Selects the cells that have all these words. A whole name, such as
    /// LockAll/Tries/MaxHold/3/Crash, replays one cell.
    words: Vec<String>,
    /// Varies the durations, who calls `run`, and the library's random numbers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Plays only one cell in N.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    every: u32,
    /// Also prints each cell's plan, and what each caller has seen.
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
    let mut cells = Cell::sample(every, seed);
    cells.retain(|cell| words.iter().all(|word| cell.has(word)));
    if cells.is_empty() {
        eprintln!("redsync-matrix: no cell has the words {words:?}");
        return ExitCode::from(2);
    }

    let mut failed = 0;
    for &cell in &cells {
        let report = Report::new(cell, seed);
        if trace {
            print!("{}", report.timeline());
        }
        print!("{report}");
        failed += usize::from(!report.passes());
    }
    println!("{failed} of {} cells fail with seed {seed}", cells.len());
    ExitCode::from(u8::from(failed > 0))
}
