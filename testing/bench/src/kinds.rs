//! Each kind of lock beside the same kind of Redisson, with default settings on both sides.
//!
//! Redisson runs in one JVM for the whole measurement, with a thread for each task. It is about half as fast until
//! the JVM has compiled it, so it first runs all kinds for a while.

use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use redsync::Redsync;
use redsync_testkit::servers;
use serde_json::json;
use tokio::task::JoinSet;

use crate::relay::Relay;
use crate::report::Report;
use crate::rounds::median;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Kinds of lock [default: all]
    #[arg(long, value_delimiter = ',')]
    kinds: Vec<Kind>,
    /// Milliseconds of work under each lock
    #[arg(long, value_delimiter = ',', default_values_t = [0, 5])]
    work: Vec<u64>,
    /// Milliseconds to add to each round trip
    #[arg(long, value_name = "MILLIS", default_value_t = 0.2)]
    delay: f64,
    /// Seconds for which Redisson warms up
    #[arg(long, default_value_t = 40)]
    warm_up: u64,
    /// How often the whole table is measured
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Rounds of each library for one row; the libraries take turns
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Length of a round in milliseconds
    #[arg(long, default_value_t = 200)]
    millis: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Mutex,
    Fenced,
    Reader,
    TenNames,
    #[value(name = "semaphore-3")]
    Semaphore3,
    #[value(name = "semaphore-100")]
    Semaphore100,
}

impl Kind {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_default(|value| value.get_name().to_owned())
    }
}

/// What both libraries do in one row of the table.
#[derive(Clone, Copy)]
struct Case {
    kind: Kind,
    tasks: usize,
    /// The tasks are spread over this many names.
    names: usize,
    work_millis: u64,
}

/// Prints a row for each case and run.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let servers = servers(1);
    let (addresses, _relay) = Relay::if_delayed(&servers, options.delay)?;
    let url = format!("redis://{}", addresses[0]);
    let redsync = Redsync::connect([&url]).await?;
    let mut redisson = Redisson::start(&url)?;

    let length = Duration::from_millis(options.millis);
    let warm = Instant::now() + Duration::from_secs(options.warm_up);
    let without_work = options.cases(&[0]);
    for &case in without_work.iter().cycle() {
        if Instant::now() >= warm {
            break;
        }
        redisson.round(case, length)?;
    }

    report.begin("kinds", "pairs of each kind of lock, beside Redisson")?;
    for run in 1..=options.runs {
        for case in options.cases(&options.work) {
            let mut rates = Vec::new();
            for _ in 0..options.rounds {
                let ours = round(&redsync, case, length).await?;
                rates.push((ours, redisson.round(case, length)?));
            }

            let of = |figure: fn(&(f64, f64)) -> f64| json!(median(rates.iter().map(figure)));
            report.row(&[
                ("run", json!(run)),
                ("kind", json!(case.kind.name())),
                ("tasks", json!(case.tasks)),
                ("names", json!(case.names)),
                ("work_ms", json!(case.work_millis)),
                ("pairs_per_second", of(|(ours, _)| *ours)),
                ("redisson_per_second", of(|(_, theirs)| *theirs)),
                ("speed_to_redisson", of(|(ours, theirs)| ours / theirs)),
            ])?;
        }
    }
    Ok(())
}

impl Options {
    fn cases(&self, work: &[u64]) -> Vec<Case> {
        let kinds = match &self.kinds[..] {
            [] => Kind::value_variants(),
            kinds => kinds,
        };

        let mut cases = Vec::new();
        for &work_millis in work {
            for &kind in kinds {
                cases.extend([(1, 1), (64, 64), (64, 1)].map(|(tasks, names)| Case {
                    kind,
                    tasks,
                    names,
                    work_millis,
                }));
            }
        }
        cases
    }
}

/// Returns redsync's pairs per second. The time includes that of the calls which are waiting at the end.
async fn round(redsync: &Redsync, case: Case, length: Duration) -> Result<f64, Box<dyn Error>> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..case.tasks {
        let name = format!("redsync:{}:{}", case.kind.name(), task % case.names);
        tasks.spawn(repeat(redsync.clone(), case, name, began + length));
    }

    let pairs = tasks.join_all().await.into_iter().sum::<Result<u32, _>>()?;
    Ok(f64::from(pairs) / began.elapsed().as_secs_f64())
}

/// Locks, works and unlocks until `end`. Returns how often.
async fn repeat(
    redsync: Redsync,
    case: Case,
    name: String,
    end: Instant,
) -> Result<u32, redsync::Error> {
    let work = async || {
        if case.work_millis > 0 {
            // tokio's timer would round this up by a millisecond, and Java's does not.
            let length = Duration::from_millis(case.work_millis);
            _ = tokio::task::spawn_blocking(move || std::thread::sleep(length)).await;
        }
    };
    let (mutex, reader) = (redsync.mutex(&name), redsync.rw_mutex(&name).read());
    let fenced = mutex.clone().fenced();
    let ten_names = redsync.lock_all((0..10).map(|number| format!("{name}:{number}")));
    let slots = match case.kind {
        Kind::Semaphore3 => 3,
        _ => 100,
    };
    let semaphore = redsync.semaphore(&name, slots);

    let mut pairs = 0;
    while Instant::now() < end {
        match case.kind {
            Kind::Mutex => {
                let guard = mutex.lock().await?;
                work().await;
                guard.unlock().await?;
            }
            Kind::Fenced => {
                let guard = fenced.lock().await?;
                work().await;
                guard.unlock().await?;
            }
            Kind::Reader => {
                let guard = reader.lock().await?;
                work().await;
                guard.unlock().await?;
            }
            Kind::TenNames => {
                let guards = ten_names.lock().await?;
                work().await;
                guards.unlock().await?;
            }
            Kind::Semaphore3 | Kind::Semaphore100 => {
                let permit = semaphore.acquire().await?;
                work().await;
                permit.release().await?;
            }
        }
        pairs += 1;
    }
    Ok(pairs)
}

/// The program in `testing/bench/peers/java`. Dropping this ends it.
struct Redisson {
    process: Child,
    replies: BufReader<ChildStdout>,
}

impl Redisson {
    fn start(url: &str) -> Result<Self, Box<dyn Error>> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/bench-redisson");
        let mut process = Command::new(script)
            .arg(url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let replies = BufReader::new(process.stdout.take().ok_or("Redisson has no output")?);
        let mut redisson = Self { process, replies };

        // The script may have to build the program first.
        redisson.read_line()?;
        Ok(redisson)
    }

    /// Returns its pairs per second. Blocks the thread meanwhile.
    fn round(&mut self, case: Case, length: Duration) -> Result<f64, Box<dyn Error>> {
        let Case {
            tasks,
            names,
            work_millis,
            ..
        } = case;
        let (kind, millis) = (case.kind.name(), length.as_millis());
        let requests = self.process.stdin.as_mut().ok_or("Redisson has no input")?;
        writeln!(requests, "{kind} {tasks} {names} {work_millis} {millis}")?;
        Ok(self.read_line()?.trim().parse()?)
    }

    fn read_line(&mut self) -> Result<String, Box<dyn Error>> {
        let mut line = String::new();
        match self.replies.read_line(&mut line)? {
            0 => Err("the program for Redisson has ended".into()),
            _ => Ok(line),
        }
    }
}

impl Drop for Redisson {
    fn drop(&mut self) {
        // `wait` closes the program's input first, which ends it.
        _ = self.process.wait();
    }
}
