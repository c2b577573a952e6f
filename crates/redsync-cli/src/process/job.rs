//! Job control: the command stops and continues together with redsync, because only redsync renews the lock.

use std::future::Future;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpgrp, getpid, kill_process, kill_process_group, waitid,
};
use tokio::time::sleep;

use crate::process::group::{Group, named};
use crate::process::signals::{JobSignal, JobSignals};
use crate::process::terminal::Terminal;
use crate::report::Report;

/// The command and redsync as one job.
pub(crate) struct Job {
    command: Group,
    signals: JobSignals,
    terminal: Option<Terminal>,
    /// The last signal that redsync forwarded to the command.
    forwarded: Option<Signal>,
    report: Report,
}

/// What the caller does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// redsync got a stop signal, or the terminal stopped the command. Call [`Job::stop`].
    Stop,
    /// redsync continued. Check the lock, and then call [`Job::resume`].
    Continue,
}

impl Job {
    /// Creates the job of a command that has just started, and gives it the terminal if it needs one.
    pub(crate) fn new(command: Group, signals: JobSignals, report: Report) -> Self {
        Self { command, signals, terminal: Terminal::open(command.leader), forwarded: None, report }
    }

    /// Forwards a signal to the command. Warns about processes that redsync may not signal.
    pub(crate) fn forward(&mut self, signal: Signal) {
        let out_of_reach = self.command.out_of_reach();
        self.command.send(signal);
        self.forwarded = Some(signal);
        if !out_of_reach.is_empty() {
            let (name, command) = (name(signal), named(&out_of_reach));
            let message = format!("cannot forward {name} to {command}: no permission to signal it");
            self.report.warning("not_forwarded", &message);
        }
    }

    /// Sends the signal of `--ask-signal` or `--warn-signal`.
    pub(crate) fn notify(&mut self, signal: Signal) {
        match ENDING.contains(&signal) {
            // It may end a shell. What the shell has started would then run on after the release.
            true => self.forward(signal),
            // Only to the command itself: the programs that it started may not know this signal, and end.
            false => _ = kill_process(self.command.leader, signal),
        }
    }

    /// Waits until the caller has to act. Cancel safe.
    pub(crate) async fn next(&mut self) -> Action {
        loop {
            // Only at a terminal does a shell wait for the job to stop.
            if let (Some(terminal), State::Stopped(by)) = (&mut self.terminal, state(self.command.leader)) {
                let needs_terminal = [Signal::TTIN, Signal::TTOU].contains(&by);
                if !(needs_terminal && terminal.lend()) {
                    return Action::Stop;
                }
                self.command.send(Signal::CONT);
            }
            match self.signals.next().await {
                JobSignal::StopRequested => return Action::Stop,
                JobSignal::Continued => return Action::Continue,
                JobSignal::CommandChanged => {}
            }
        }
    }

    /// Stops the command and then redsync itself. Returns when redsync continues; the command is still
    /// stopped. The command gets 100 ms to tidy up first, unless `patience` completes earlier.
    pub(crate) async fn stop(&mut self, patience: impl Future<Output = ()>) {
        let has_stopped_by_itself = matches!(state(self.command.leader), State::Stopped(_));
        if !has_stopped_by_itself {
            self.command.send(Signal::TSTP);
            tokio::select! {
                biased;
                () = self.command_stopped() => {}
                () = patience => {}
                () = sleep(TIDY_TIME) => {}
            }
        }
        // Processes that catch or ignore TSTP would run on without the lock.
        self.command.send(Signal::STOP);
        if state(self.command.leader) == State::Ended {
            return;
        }
        let mut not_stopped = self.command.not_stopped();
        if !not_stopped.is_empty() && has_stopped_by_itself {
            // The terminal stops these processes too, but not at once.
            sleep(TIDY_TIME).await;
            not_stopped = self.command.not_stopped();
        }
        if !not_stopped.is_empty() {
            // If redsync stopped, this process would run on without a renewal. The caller continues the
            // processes that did stop.
            let message = format!(
                "cannot stop {}: no permission to signal it; redsync keeps running too",
                named(&not_stopped)
            );
            self.report.warning("not_stopped", &message);
            return self.signals.forget_stop().await;
        }
        if let Some(terminal) = &self.terminal {
            terminal.take_back();
        }
        // Uses TTIN, because the kernel ignores it if no process could continue redsync: in an orphaned group, or for the first
        // process of a container. STOP would stop redsync there for good, and redsync handles TSTP itself.
        if has_stopped_by_itself {
            // The terminal stopped its foreground group, which is the command's. The shell waits for redsync's group, and so may a
            // script in that group. One signal stops them together: if the script stopped first, the shell could continue the group
            // before redsync had stopped.
            let _ = kill_process_group(getpgrp(), Signal::TTIN);
            self.signals.continued(STOP_TIMEOUT).await;
        } else if !self.signals.continued(Duration::ZERO).await {
            let _ = kill_process(getpid(), Signal::TTIN);
            self.signals.continued(STOP_TIMEOUT).await;
        }
        self.signals.forget_stop().await;
    }

    /// Continues the command, and gives it the terminal back if it had it.
    pub(crate) fn resume(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.lend_again();
        }
        self.command.send(Signal::CONT);
    }

    /// Takes the terminal back after the command has ended.
    pub(crate) fn ended(self, status: ExitStatus) {
        let Some(terminal) = &self.terminal else { return };
        let key = status
            .signal()
            .and_then(|signal| [Signal::INT, Signal::QUIT].into_iter().find(|key| key.as_raw() == signal));
        let Some(key) = key.filter(|key| self.forwarded != Some(*key)) else { return };
        if terminal.take_back() {
            // The key that ended the command is meant for the whole job. Without this, a script in redsync's
            // group would run on.
            let _ = kill_process_group(getpgrp(), key);
        }
    }

    async fn command_stopped(&mut self) {
        while state(self.command.leader) == State::Running {
            self.signals.command_changed().await;
        }
    }
}

/// The name of a forwarded signal.
fn name(signal: Signal) -> String {
    let known = [
        (Signal::INT, "SIGINT"),
        (Signal::TERM, "SIGTERM"),
        (Signal::HUP, "SIGHUP"),
        (Signal::QUIT, "SIGQUIT"),
        (Signal::USR1, "SIGUSR1"),
        (Signal::USR2, "SIGUSR2"),
    ];
    let name = known.iter().find(|(known, _)| *known == signal).map(|(_, name)| (*name).to_owned());
    name.unwrap_or_else(|| format!("signal {}", signal.as_raw()))
}

/// The state of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    /// Stopped by this signal.
    Stopped(Signal),
    Ended,
}

/// Leaves the status in place, so that `child` can still reap the process.
fn state(child: Pid) -> State {
    let look = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    match waitid(WaitId::Pid(child), look) {
        Ok(None) => State::Running,
        Ok(Some(status)) => match status.stopping_signal() {
            Some(signal) => State::Stopped(Signal::from_named_raw(signal).unwrap_or(Signal::STOP)),
            None => State::Ended,
        },
        Err(_) => State::Ended,
    }
}

/// Signals that ask a whole job to end.
const ENDING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP];

/// How long a command may take to stop by itself. An editor restores the screen first.
const TIDY_TIME: Duration = Duration::from_millis(100);

/// If redsync still runs after this time, the kernel has ignored the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_millis(100);
