//! `hold`: holds a lock for another program, until that program writes `release` or closes stdin.
//!
//! The kernel closes the pipe when the program dies, so no lock outlives it. Only stdin shows that
//! the program's work has ended, so neither a signal nor a failed renewal releases the lock.

use std::io::{self, IsTerminal, Read};
use std::thread;
use std::time::Duration;

use redsync::{Error, Guards};
use redsync_proto::words::{Message, bare, quoted};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::acquire::{HoldPolicy, acquire};
use crate::cli::HoldArgs;
use crate::commands::run::is_certain_loss;
use crate::exit::Exit;
use crate::process::run_lock::{Margins, cause, until_left};
use crate::process::signals::Signals;
use crate::report::{Failure, RUN_DOCTOR, Report, millis, print, with_next_step};
use crate::store::nodes::Client;

pub(crate) async fn hold(
    client: &Client,
    HoldArgs {
        lock: args,
        max_hold,
    }: &HoldArgs,
    signals: &mut Signals,
    report: &Report,
) -> Result<Exit, Failure> {
    refuse_file_as_stdin()?;
    let name = args.name.as_str();
    let expiry = args.acquire.expiry();

    let mut closed = spawn_blocking(|| read_until_release(io::stdin()));
    let policy = HoldPolicy::Renewed {
        at_least: None,
        at_most: *max_hold,
    };
    let guard = tokio::select! {
        biased;
        _ = &mut closed => {
            let message = format!("stdin closed, or `release` was read from it, before redsync \
                                   acquired lock {}", quoted(name));
            return Err(Failure::new(Exit::Failure, "stdin_closed", message));
        }
        guard = signals.or_signal(acquire(client, name, &args.acquire, policy, report)) => guard?,
    };

    let lease = guard.lease();
    let guards = Guards::from(guard);
    // redsync may have been stopped since it got the lock.
    if !guards.is_valid() {
        return Err(Failure::new(
            Exit::Lost,
            "lost",
            format!("lock {} was lost before redsync reported it", quoted(name)),
        ));
    }

    let mut held = event("held", name, guards.remaining());
    held["token"] = json!(lease.token().as_str());
    held["fence"] = json!(lease.fence());
    held["expiry_ms"] = millis(expiry);
    held["scope"] = json!(client.scope());
    held["nodes"] = json!(client.addresses());
    held["prefix"] = json!(client.prefix);
    print(&format!("{held}\n"))?;

    let mut may_have_crashed = false;
    let exit = tokio::select! {
        biased;
        has_written = closed => {
            may_have_crashed = !matches!(has_written, Ok(true));
            Exit::Success
        }
        // The program gets as much time to stop as the command of `run`.
        () = until_left(&guards, Margins::from_expiry(expiry).terminate) => Exit::Lost,
        exit = signal_at_terminal(name, signals, report) => exit,
        never = report_risks(name, &guards, expiry) => never,
    };

    if exit == Exit::Lost || !guards.is_valid() {
        // The guard skips a last renewal that would gain little.
        let is_used_up =
            |most: &Duration| guards.valid_until() + expiry / 10 >= guards.held_since() + *most;
        let why = match (guards.lost().check(), max_hold.filter(is_used_up)) {
            (Err(lost), _) if lost.cause().is_some() => cause(&lost),
            (_, Some(most)) => format!("it reached its maximum hold (--max-hold {most:?})").into(),
            (Err(lost), None) => cause(&lost),
            (Ok(()), None) => Message::new("it could not be renewed in time").with_fix(RUN_DOCTOR),
        };

        let left = guards.remaining();
        // The lease expires by itself, because the program may still work.
        drop(guards.into_leases());
        return Err(report_loss(name, left, why));
    }

    if may_have_crashed && args.acquire.has_lock_delay() {
        // No release: the program may have crashed with requests in flight, and the lock delay
        // covers those.
        drop(guards.into_leases());
        return Ok(exit);
    }

    match guards.unlock().await {
        Ok(()) => {}
        Err(Error::Lost(lost)) => return Err(report_loss(name, Duration::ZERO, cause(&lost))),
        Err(error) if is_certain_loss(&error) => {
            return Err(report_loss(name, Duration::ZERO, error.message()));
        }
        Err(error) => {
            let (name, why) = (quoted(name), with_next_step(&error));
            let message = format!("lock {name} may stay taken until it expires: {why}");
            report.warning("not_released", &message);
        }
    }
    Ok(exit)
}

/// Fails for a stdin that ends by itself, such as /dev/null. The program would read `held`, and
/// then work without the lock.
fn refuse_file_as_stdin() -> Result<(), Failure> {
    match fstat(io::stdin()).map(|stdin| FileType::from_raw_mode(stdin.st_mode)) {
        Ok(FileType::Fifo | FileType::Socket) => Ok(()),
        _ if io::stdin().is_terminal() => Ok(()),
        _ => Err(Failure::usage("`hold` releases the lock when stdin closes")
            .with_fix("start it with a pipe as stdin")),
    }
}

/// Reads up to the line `release`, or to the end. Returns true if the program has written
/// something.
fn read_until_release(mut stdin: impl Read) -> bool {
    let mut has_written = false;
    let mut line = Vec::new();
    let mut bytes = [0; 512];

    loop {
        match stdin.read(&mut bytes).map_err(|error| error.kind()) {
            Ok(length @ 1..) => {
                has_written = true;
                for byte in &bytes[..length] {
                    if *byte != b'\n' {
                        if line.len() <= MAX_LINE_LEN {
                            line.push(*byte);
                        }
                    } else if line.len() <= MAX_LINE_LEN
                        && bare(&String::from_utf8_lossy(&line)) == "release"
                    {
                        return true;
                    } else {
                        line.clear();
                    }
                }
            }
            // The program may have made the pipe non-blocking.
            Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                thread::sleep(POLL_INTERVAL);
            }
            Ok(0) | Err(_) => return has_written,
        }
    }
}

/// Waits for a signal if stdin is a terminal. Otherwise it never returns, because systemd and
/// Ctrl-C also signal the program, which needs its lock while it finishes.
async fn signal_at_terminal(name: &str, signals: &mut Signals, report: &Report) -> Exit {
    loop {
        let signal = signals.next().await;
        if io::stdin().is_terminal() {
            return Exit::Signal(signal);
        }
        let name = quoted(name);
        let message = format!("received a signal, but still holds lock {name} until stdin closes");
        report.note("still_held", &message);
    }
}

/// Prints an event when the lock is at risk, and one when a renewal ends the risk. The lock stays
/// held if the program does not read them.
async fn report_risks(name: &str, guards: &Guards, expiry: Duration) -> ! {
    loop {
        guards.at_risk().await;
        let end = guards.valid_until();
        print_without_blocking(&event("at_risk", name, guards.remaining()));

        while guards.valid_until() <= end || guards.remaining() <= expiry / 2 {
            sleep(POLL_INTERVAL).await;
        }
        print_without_blocking(&event("renewed", name, guards.remaining()));
    }
}

fn report_loss(name: &str, left: Duration, why: Message) -> Failure {
    let message = why.preceded_by(format!("lock {} was lost: ", quoted(name)));
    let mut lost = event("lost", name, left);
    lost["message"] = json!(message.to_string());
    // A program that has closed the pipe learns of the loss from the exit code.
    print_without_blocking(&lost);
    Failure::new(Exit::Lost, "lost", message)
}

/// Prints `event`, or drops it if the pipe is full. A blocking write would stall the renewals, and
/// the exit that reports a loss.
fn print_without_blocking(event: &Value) {
    let stdout = io::stdout();
    let ready = poll(
        &mut [PollFd::new(&stdout, PollFlags::OUT)],
        Some(&Timespec::default()),
    );
    if ready != Ok(0) {
        let _ = print(&format!("{event}\n"));
    }
}

fn event(event: &str, name: &str, left: Duration) -> Value {
    json!({ "event": event, "name": name, "valid_for_ms": millis(left) })
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A longer line is not `release`, whatever surrounds the word.
const MAX_LINE_LEN: usize = 64;
