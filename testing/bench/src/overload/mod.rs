//! The goodput of one lock when more callers arrive than it can serve.
//!
//! The load is an open loop: callers arrive at random times, whether or not earlier ones have
//! been served. Goodput is the number of calls that succeed in a second. It is reported as a
//! percentage of the capacity, which is the goodput of a few callers that never give up.
//!
//! A cell is one scenario at one load. Each cell has its own servers and clients. Its callers
//! mostly sleep, so several cells run at the same time.

mod client;
mod crowd;
mod deployment;
pub(crate) mod restarts;
mod scenario;

use std::error::Error;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::pin::pin;
use std::time::Duration;

use clap::{Args, value_parser};
use futures_util::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::report::Report;
use crowd::{Calls, Crowd};
use deployment::Deployment;
use scenario::Scenario;

/// What the table shows.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The rows to measure, by name or by the first parts of a name: `wait/3/4`, `wait/3`, `wait`.
    /// A name is CALL/NODES/CLIENTS. `table` and `extra` select all rows of that group
    #[arg(long, value_delimiter = ',', default_value = "table")]
    rows: Vec<String>,
    /// Print the names of all rows, and measure nothing
    #[arg(long)]
    list: bool,
    /// The offered loads, as multiples of the capacity
    #[arg(long, value_delimiter = ',', value_parser = parse_load, default_value = "2,5,20")]
    loads: Vec<f64>,
    #[command(flatten)]
    cells: CellOptions,
}

/// What the chart shows.
#[derive(Debug, Args)]
pub(crate) struct CurveOptions {
    /// The rows to measure, as for `overload`
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "wait/1/1,rslock/1/1,set-nx/1/1"
    )]
    rows: Vec<String>,
    /// The offered loads, as multiples of the capacity
    #[arg(long, value_delimiter = ',', value_parser = parse_load, default_value = "0.5,1,2,5,10,20")]
    loads: Vec<f64>,
    #[command(flatten)]
    cells: CellOptions,
}

/// How the cells are measured.
#[derive(Args, Clone, Copy, Debug)]
struct CellOptions {
    /// Seconds in which a cell counts calls; tripled above 5 times the capacity
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// The number of cells that run at the same time. With too many, the clients lack processor
    /// time: goodput collapses, and `late_p99_ms` reaches hundreds
    #[arg(long, default_value = DEFAULT_JOBS)]
    jobs: NonZeroUsize,
}

fn parse_load(text: &str) -> Result<f64, &'static str> {
    match text.parse() {
        Ok(load @ 0.01..=1000.0) => Ok(load),
        _ => Err("a load is a number from 0.01 to 1000"),
    }
}

/// Prints a row for each scenario, with its goodput at each load.
pub(crate) async fn table(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    if options.list {
        return Ok(scenario::list(&mut io::stdout())?);
    }

    let scenarios = scenario::select(&options.rows)?;
    let loads = list(&options.loads, f64::to_string);
    report.begin(
        "overload",
        &format!("goodput of one lock at {loads} times its capacity"),
    )?;

    let mut cells = Vec::new();
    for &scenario in &scenarios {
        cells.extend(options.loads.iter().map(|&load| Cell { scenario, load }));
    }

    let mut rows = pin!(measure_cells(cells, options.cells).chunks(options.loads.len()));
    while let Some(row) = rows.next().await {
        let row = row.into_iter().collect::<Result<Vec<_>, _>>()?;
        let scenario = row[0].cell.scenario;
        let goodput = list(&row, |figures| format!("{:.0}", figures.goodput_percent));
        let capacity = list(&row, |figures| format!("{:.1}", figures.capacity));

        let mut columns = vec![
            ("row", json!(scenario.to_string())),
            ("goodput_percent", json!(goodput)),
            ("capacity_per_second", json!(capacity)),
        ];
        columns.extend(check_columns(&row));
        report.row(&columns)?;

        for figures in &row {
            scenario.check_holders(figures.most_holders)?;
        }
    }
    Ok(())
}

/// Prints a row for each load and scenario, which `plot` draws.
pub(crate) async fn curve(
    options: &CurveOptions,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let scenarios = scenario::select(&options.rows)?;
    report.begin(
        "overload-curve",
        "goodput of one lock against the offered load",
    )?;

    let mut cells = Vec::new();
    for &load in &options.loads {
        cells.extend(scenarios.iter().map(|&scenario| Cell { scenario, load }));
    }

    let mut rows = pin!(measure_cells(cells, options.cells));
    while let Some(figures) = rows.next().await {
        let figures = figures?;
        let Cell { scenario, load } = figures.cell;

        let mut columns = vec![
            ("nodes", json!(scenario.nodes)),
            ("clients", json!(scenario.clients)),
            ("load", json!(format!("{load} × capacity"))),
            ("contestant", json!(scenario.contestant())),
            ("goodput_percent", json!(figures.goodput_percent)),
            ("capacity_per_second", json!(figures.capacity)),
        ];
        columns.extend(check_columns(std::slice::from_ref(&figures)));
        report.row(&columns)?;

        scenario.check_holders(figures.most_holders)?;
    }
    Ok(())
}

fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(", ")
}

/// The columns that show whether the cells kept the lock's promises.
fn check_columns(cells: &[Figures]) -> [(&'static str, Value); 4] {
    let calls = || cells.iter().map(|figures| &figures.calls);
    let lateness = calls().filter_map(Calls::lateness_p99).max();

    [
        (
            "most_holders",
            json!(cells.iter().map(|figures| figures.most_holders).max()),
        ),
        (
            "failed_early",
            json!(calls().map(Calls::early_failures).sum::<usize>()),
        ),
        (
            "late_p99_ms",
            json!(lateness.map(|lateness| lateness.as_millis())),
        ),
        (
            "errors",
            json!(calls().map(|calls| calls.errors().count()).sum::<usize>()),
        ),
    ]
}

/// Measures several cells at the same time, and returns their figures in the order of `cells`.
fn measure_cells(
    cells: Vec<Cell>,
    options: CellOptions,
) -> impl Stream<Item = Result<Figures, String>> {
    let measure = move |(index, cell): (usize, Cell)| async move {
        // The testkit blocks while it starts servers, which must not delay the other cells.
        let thread = tokio::task::spawn_blocking(move || {
            cell.measure(options.seconds)
                .map_err(|error| error.to_string())
        });
        let figures = thread.await.unwrap_or_else(|panic| Err(panic.to_string()));
        (index, figures.map_err(|error| format!("{cell}: {error}")))
    };

    // With `buffered`, a long cell would keep the next ones from starting.
    let mut finished: Vec<_> = cells.iter().map(|_| None).collect();
    let mut next = 0;
    let unordered = stream::iter(cells)
        .enumerate()
        .map(measure)
        .buffer_unordered(options.jobs.get());
    unordered.flat_map(move |(index, figures)| {
        finished[index] = Some(figures);

        let in_order: Vec<_> = finished[next..]
            .iter_mut()
            .map_while(Option::take)
            .collect();
        next += in_order.len();
        stream::iter(in_order)
    })
}

/// One scenario at one load.
#[derive(Clone, Copy)]
struct Cell {
    scenario: Scenario,
    /// The rate of arrivals, as a multiple of the capacity.
    load: f64,
}

impl Cell {
    /// Starts servers, and measures first the capacity and then the goodput. Blocks the thread.
    fn measure(self, seconds: u32) -> Result<Figures, Box<dyn Error>> {
        // At a high load, everything takes three times as long, to spare the processor.
        let slowdown = if self.load > 5.0 { 3 } else { 1 };
        let start = RAMP_UP * slowdown;
        let end = start + Duration::from_secs(seconds.into()) * slowdown;
        let deployment = Deployment::start(self.scenario, slowdown)?;

        Handle::current().block_on(async {
            let crowd = Crowd::connect(self.scenario, deployment.urls(), slowdown).await?;
            let capacity = crowd.capacity().await?;
            let calls = crowd.offer(self.load * capacity, end).await?;

            if let Some(error) = calls.errors().next() {
                writeln!(io::stderr(), "{self}: the first error: {error}")?;
            }
            Ok(Figures {
                cell: self,
                capacity,
                goodput_percent: 100.0 * calls.goodput(start..end) / capacity,
                most_holders: crowd.most_holders(),
                calls,
            })
        })
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {} times the capacity", self.scenario, self.load)
    }
}

/// The results of one cell.
struct Figures {
    cell: Cell,
    /// In calls per second.
    capacity: f64,
    goodput_percent: f64,
    most_holders: u32,
    calls: Calls,
}

/// The time in which the queue fills. It does not count.
const RAMP_UP: Duration = Duration::from_secs(1);
/// Without optimisation, one cell needs about half a core.
const DEFAULT_JOBS: &str = if cfg!(debug_assertions) { "1" } else { "4" };
