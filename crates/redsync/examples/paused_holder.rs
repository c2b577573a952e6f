//! Pauses a holder for longer than its lock lasts. It then resumes and writes. Without fences, an
//! update is lost; with fences, the account refuses the late write.
//!
//! ```sh
//! cargo run --example paused_holder --features sqlite
//! ```
//!
//! The example needs no server: the lock and the account are in SQLite files. The program starts
//! itself again for each worker.

use std::error::Error;
use std::io::{BufRead, BufReader, Write, stdin};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use redsync::{Fence, Redsync};
use rusqlite::{Connection, OptionalExtension};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// The expiry of the lock.
const EXPIRY: Duration = Duration::from_secs(1);

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [directory, amount, account] => {
            work(Path::new(directory), amount.parse()?, account == FENCED)?;
            Ok(ExitCode::SUCCESS)
        }
        _ => run_both_variants(),
    }
}

/// Adds `amount` to the account. A program that uses redsync has this shape.
#[tokio::main]
async fn work(directory: &Path, amount: i64, fenced: bool) -> Result<(), Box<dyn Error>> {
    let redsync =
        Redsync::connect([format!("sqlite://{}", directory.join("locks.db").display())]).await?;
    let account = Account {
        rows: Connection::open(directory.join("account.db"))?,
        fenced,
    };
    // A guard renews itself, but not while its process is paused. Renewal is off here: a pause
    // during a renewal would keep the lock file blocked.
    let mutex = redsync
        .mutex("lock:account")
        .expiry(EXPIRY)
        .renew(false)
        .fenced();
    loop {
        let guard = mutex.lock().await?;
        let Some(balance) = account.read(guard.fence())? else {
            say("is refused: a later holder has used the account");
            continue;
        };
        match fenced {
            true => say(&format!(
                "has the lock with fence {} and reads {balance}",
                guard.fence()
            )),
            false => say(&format!("has the lock and reads {balance}")),
        }

        let sum = balance + amount;
        if !guard.is_valid() {
            say("checks the lock: lost. It starts again");
            continue;
        }
        say(&format!("checks the lock: valid. It {ABOUT_TO} {sum}"));
        // A pause can happen anywhere. To place it here, the worker waits for a line that arrives
        // when it resumes.
        stdin().read_line(&mut String::new())?;

        if !account.write(guard.fence(), sum)? {
            say(&format!(
                "writes {sum} and is {REFUSED}: the account has seen a larger fence. It starts again"
            ));
            continue;
        }
        say(&format!("writes {sum}"));
        if let Err(error) = guard.unlock().await {
            say(&format!("releases the lock too late: \"{error}\""));
        }
        return Ok(());
    }
}

/// A balance in a database. `fenced` is true if the database compares fences.
struct Account {
    rows: Connection,
    fenced: bool,
}

impl Account {
    /// Returns the balance, or `None` if a later holder was there.
    fn read(&self, fence: Fence) -> rusqlite::Result<Option<i64>> {
        let sql = match self.fenced {
            true => "UPDATE account SET fence = ?1 WHERE fence <= ?1 RETURNING balance",
            false => "SELECT balance FROM account WHERE ?1 = ?1",
        };
        self.rows
            .query_row(sql, [fence.as_i64()], |row| row.get(0))
            .optional()
    }

    /// Returns false if a later holder was there.
    fn write(&self, fence: Fence, balance: i64) -> rusqlite::Result<bool> {
        let sql = match self.fenced {
            true => "UPDATE account SET balance = ?1, fence = ?2 WHERE fence <= ?2",
            false => "UPDATE account SET balance = ?1 WHERE ?2 = ?2",
        };
        Ok(self.rows.execute(sql, [balance, fence.as_i64()])? == 1)
    }
}

/// Runs both variants and prints what happens. The code below only serves this purpose.
fn run_both_variants() -> Result<ExitCode, Box<dyn Error>> {
    println!(
        "There is 100 in an account. Worker A adds 10 to it, worker B adds 50, each in a process of its own and under the\n\
         same lock, which lasts {} s. A is paused just before it writes.\n",
        EXPIRY.as_secs_f32()
    );
    println!("WITHOUT FENCES: the account accepts every write.");
    let without = run(PLAIN)?;
    println!(
        "          The account has {} instead of 160: B's update is lost.\n",
        without.balance
    );

    println!("WITH FENCES: the account refuses a fence that is smaller than one that it has seen.");
    let with = run(FENCED)?;
    println!(
        "          The account has {}: both updates are there.",
        with.balance
    );

    let is_as_expected = without
        == Run {
            balance: 110,
            refused: 0,
        }
        && with
            == Run {
                balance: 160,
                refused: 1,
            };
    if !is_as_expected {
        eprintln!("Unexpected result: {without:?}, {with:?}");
    }
    Ok(if is_as_expected {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The result of one variant.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    balance: i64,
    /// The number of refused writes.
    refused: usize,
}

fn run(account: &'static str) -> Result<Run, Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let rows = Connection::open(directory.path().join("account.db"))?;
    rows.execute_batch(
        "CREATE TABLE account (balance INTEGER NOT NULL, fence INTEGER NOT NULL);
         INSERT INTO account VALUES (100, 0);",
    )?;
    let began = Instant::now();

    let mut a = Worker::start("A", 10, directory.path(), account, began)?;
    a.wait_until_it_is_about_to_write()?;
    a.pause()?;
    note(
        began,
        "      A is paused for longer than its lock lasts. B starts and waits for the lock",
    );
    let b = Worker::start("B", 50, directory.path(), account, began)?;
    let refused = b.end()?;
    note(began, "      A resumes");
    a.go_on()?;
    let refused = refused + a.end()?;

    let balance = rows.query_row("SELECT balance FROM account", [], |row| row.get(0))?;
    Ok(Run { balance, refused })
}

/// A worker process. Its output is printed with the time.
struct Worker {
    child: Child,
    said: mpsc::Receiver<String>,
}

impl Worker {
    fn start(
        name: &'static str,
        amount: i64,
        directory: &Path,
        account: &str,
        began: Instant,
    ) -> Result<Self, Box<dyn Error>> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(directory)
            .args([&amount.to_string(), account])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (sender, said) = mpsc::channel();
        let lines = BufReader::new(child.stdout.take().ok_or("no output pipe")?).lines();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                note(began, &format!("{name} {line}"));
                let _ = sender.send(line);
            }
        });
        Ok(Self { child, said })
    }

    fn wait_until_it_is_about_to_write(&self) -> Result<(), Box<dyn Error>> {
        while !self.said.recv()?.contains(ABOUT_TO) {}
        Ok(())
    }

    /// Stops the process and waits until it has stopped.
    fn pause(&self) -> Result<(), Box<dyn Error>> {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::STOP)?;
        waitpid(Some(pid), WaitOptions::UNTRACED)?;
        Ok(())
    }

    fn go_on(&mut self) -> Result<(), Box<dyn Error>> {
        self.child
            .stdin
            .as_mut()
            .ok_or("no input pipe")?
            .write_all(b"\n")?;
        kill_process(Pid::from_child(&self.child), Signal::CONT)?;
        Ok(())
    }

    /// Waits until the process ends. Returns the number of refused writes.
    fn end(mut self) -> Result<usize, Box<dyn Error>> {
        // The worker reads no further line.
        drop(self.child.stdin.take());
        let refused = self
            .said
            .iter()
            .filter(|line| line.contains(REFUSED))
            .count();
        let status = self.child.wait()?;
        if status.success() {
            Ok(refused)
        } else {
            Err(format!("a worker failed: {status}").into())
        }
    }
}

/// Kills the process, even if it is paused.
impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reports to the parent process.
fn say(what: &str) {
    println!("{what}");
}

fn note(began: Instant, what: &str) {
    println!("  {:.2} s  {what}", began.elapsed().as_secs_f32());
}

/// Selects the account for a worker.
const FENCED: &str = "fenced";
const PLAIN: &str = "plain";

/// Phrases that the parent process looks for.
const ABOUT_TO: &str = "is about to write";
const REFUSED: &str = "refused";
