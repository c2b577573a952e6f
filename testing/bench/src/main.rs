//! Measures redsync beside a baseline and other libraries, in the same run and on the same servers.

mod bare;
mod command;
mod contend;
mod contestant;
mod cores;
mod cost;
mod driver;
mod failovers;
mod faulty;
mod floor;
mod growth;
mod guarded;
mod hold;
mod hung;
mod kinds;
mod load;
mod overload;
mod pairs;
mod peers;
mod plot;
mod relay;
mod report;
mod rounds;
mod scale;
mod slots;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Instant;

use clap::{Parser, Subcommand, ValueEnum};

use report::Report;

/// Measures redsync on Redis servers that it starts itself, beside a baseline: the same commands
/// through the bare client.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    measurement: Measurement,
    /// Append JSON lines to FILE, for `plot`. Without FILE, print them in place of the table
    #[arg(long, global = true, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    json: Option<PathBuf>,
    /// The tokio runtime of the clients; `all` chooses its own
    #[arg(long, global = true, value_enum, default_value = "multi")]
    runtime: Runtime,
    /// Pin the clients and the servers of a comparison of pairs
    #[arg(long, global = true, value_enum)]
    cores: Option<cores::Cores>,
}

#[derive(Debug, Subcommand)]
enum Measurement {
    /// Uncontended lock and unlock: pairs per second, and the time of a pair.
    Pairs(pairs::Options),
    /// Instructions and allocations of a pair, counted by valgrind.
    Cost(cost::Options),
    #[command(hide = true)]
    Counted(cost::CountedRun),
    #[command(hide = true)]
    Relay(relay::Options),
    /// Pairs with fences, beside pairs without.
    Fenced(rounds::Rounds),
    /// Pairs with hung, slow and dead nodes, beside pairs on healthy nodes.
    Faulty(faulty::Options),
    /// What a failover costs with each setup: the pause, lost locks and second holders.
    Failovers(failovers::Options),
    /// Pairs with many names and many tasks.
    Scale(scale::Options),
    /// The processor time for ten times the names, waiters or permits.
    Growth(growth::Options),
    /// Pairs of the lock libraries of Go, Node and Python.
    Peers(peers::Options),
    /// Pairs of each kind of lock, beside Redisson.
    Kinds(kinds::Options),
    /// Many callers that want one lock: the gap between two holders, and the time that callers
    /// wait.
    Contend(contend::Options),
    /// A full semaphore: the share of its slots in use, and commands per permit and node.
    Slots(slots::Options),
    /// More callers than one lock can serve: its goodput as a percentage of its capacity.
    Overload(overload::Options),
    /// Goodput against the offered load, beside rslock and a plain SET NX, for a chart.
    OverloadCurve(overload::CurveOptions),
    /// Overload on three servers while one at a time restarts.
    OverloadRestarts(overload::restarts::Options),
    /// Many guards at once: the cost of their renewal, and their memory.
    Hold(hold::Options),
    /// `redsync run` around a command that does nothing, beside flock.
    Command(command::Options),
    /// The command with hung nodes, beside the command with healthy nodes.
    HungCommand(hung::Options),
    /// The main measurements in short form, in about 12 minutes.
    All,
    /// Draw bar charts of JSON lines.
    Plot(plot::Options),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Runtime {
    /// As many worker threads as processors
    Multi,
    /// One thread
    Current,
}

/// What `all` runs.
const SHORT: [&str; 19] = [
    // First, because it would reuse memory that other measurements have freed, and so measure too
    // little.
    "hold --guards 20000 --expiry 10 --seconds 10",
    "pairs --rounds 15 --millis 100",
    "pairs --rounds 15 --millis 100 --runtime current",
    "pairs --rounds 9 --millis 100 --delay 1",
    "pairs --rounds 9 --millis 100 --delay 1 --runtime current",
    "pairs --rounds 15 --millis 100 --beside plain --nodes 1 --tasks 1,2,8,64",
    "cost",
    "fenced --rounds 15 --millis 100",
    "pairs --rounds 15 --millis 100 --beside fast --nodes 1,3",
    "faulty --rounds 15 --millis 100",
    "scale --rounds 3 --millis 250",
    "growth",
    "peers --rounds 3 --millis 400 --nodes 1,3",
    "contend --nodes 1,3 --waiters 16,1000 --hold 0 --acquisitions 2000 --seconds 10",
    "contend --nodes 1,3 --waiters 16 --hold 0 --acquisitions 2000 --seconds 10 --delay 1",
    "overload",
    "overload-curve",
    "command --times 100",
    "hung-command --times 10",
];

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    if let Some(cores) = arguments.cores {
        cores::pin_clients(cores)?;
    }
    let mut report = Report::new(arguments.json.as_deref())?;
    let Measurement::All = arguments.measurement else {
        return run(&arguments, &mut report);
    };
    report::machine(&mut report)?;
    let (begun, mut failed) = (Instant::now(), Vec::new());
    for line in SHORT {
        let words = ["redsync-bench"].into_iter().chain(line.split(' '));
        if let Err(error) = run(&Arguments::try_parse_from(words)?, &mut report) {
            failed.push(format!("{line}: {error}"));
        }
        writeln!(
            io::stderr(),
            "after {} s: {line}",
            begun.elapsed().as_secs()
        )?;
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(failed.join("\n").into())
    }
}

/// Runs one measurement in a runtime of its own.
fn run(arguments: &Arguments, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let runtime = match arguments.runtime {
        Runtime::Multi => tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?,
        Runtime::Current => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?,
    };
    runtime.block_on(measure(&arguments.measurement, report))
}

async fn measure(measurement: &Measurement, report: &mut Report) -> Result<(), Box<dyn Error>> {
    match measurement {
        Measurement::Pairs(options) => pairs::measure(options, report).await,
        Measurement::Fenced(rounds) => {
            pairs::measure(&pairs::Options::fenced(*rounds), report).await
        }
        Measurement::Cost(options) => cost::measure(options, report).await,
        Measurement::Counted(counted) => counted.run().await,
        Measurement::Relay(options) => relay::serve(options),
        Measurement::Faulty(options) => faulty::measure(options, report).await,
        Measurement::Failovers(options) => failovers::measure(options, report),
        Measurement::Scale(options) => scale::measure(options, report).await,
        Measurement::Growth(options) => growth::measure(options, report).await,
        Measurement::Peers(options) => peers::measure(options, report).await,
        Measurement::Kinds(options) => kinds::measure(options, report).await,
        Measurement::Contend(options) => contend::measure(options, report).await,
        Measurement::Slots(options) => slots::measure(options, report).await,
        Measurement::Overload(options) => overload::table(options, report).await,
        Measurement::OverloadCurve(options) => overload::curve(options, report).await,
        Measurement::OverloadRestarts(options) => {
            overload::restarts::measure(*options, report).await
        }
        Measurement::Hold(options) => hold::measure(options, report).await,
        Measurement::Command(options) => command::measure(options, report),
        Measurement::HungCommand(options) => hung::measure(options, report),
        Measurement::Plot(options) => plot::plot(options),
        Measurement::All => Err("`all` does not contain itself".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_forms_are_valid() {
        for line in SHORT {
            let words = ["redsync-bench"].into_iter().chain(line.split(' '));
            assert!(Arguments::try_parse_from(words).is_ok(), "{line}");
        }
    }
}
