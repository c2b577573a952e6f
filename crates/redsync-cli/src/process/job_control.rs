//! Implements job control. It forwards signals to the command, and handles Ctrl-Z, `fg` and `bg`.
//!
//! The shell sees only redsync, while the command has a process group of its own. The two stop and
//! continue together, because a stopped redsync does not renew the lock.

use std::future::Future;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpgrp, getpid, kill_process, kill_process_group, waitid,
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::process::daemons::Daemons;
use crate::process::group::{Group, describe_command};
use crate::process::run_lock::RunLock;
use crate::process::signals::{JobSignal, JobSignals, name};
use crate::process::terminal::Terminal;
use crate::process::terminal_signals::{TERMINAL_SIGNALS, TerminalSignalListener};
use crate::process::tree::Tree;
use crate::report::Report;
use crate::sys;

/// The command and redsync as one job.
pub(crate) struct Job {
    command: Group,
    tree: Tree,
    daemons: Daemons,
    /// `--signal-command-only`.
    is_command_only: bool,
    signals: JobSignals,
    terminal: Option<Terminal>,
    listener: Option<TerminalSignalListener>,
    /// When the terminal signal listener starts. The delay saves short commands the cost of that
    /// process.
    listens_from: Option<Instant>,
    /// The signals that redsync has forwarded, and that may have ended the command before its
    /// children.
    forwarded: Vec<Signal>,
    /// The last signal that the terminal has sent to the command.
    received: Option<Signal>,
    /// True if the command's group has received SIGINT, even if the command ignored it then.
    was_interrupted: bool,
    /// The key that ended the command, until redsync passes it on to its own group.
    key: Option<Signal>,
    /// Until this time, a SIGSTOP of the command is assumed to come from the watchdog, which will
    /// continue it.
    ignores_stop_until: Option<Instant>,
    /// True once the command itself has ended. Processes that it started may still run.
    has_ended: bool,
    /// What the next Ctrl-C sends, while redsync waits for the command's remaining processes.
    escalation: Option<Signal>,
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

/// What ended a command that did not end by itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// A key or a hang-up, which redsync itself did not get.
    Terminal { signal: Signal, is_ctrl_c: bool },
    /// A signal from redsync or another process.
    Signal,
}

impl Job {
    /// Creates the job of a command that has just started, and gives it the terminal if it needs
    /// one.
    pub(crate) fn new(tree: Tree, signals: JobSignals, held: &RunLock<'_>) -> Self {
        let command = tree.group;
        let terminal = Terminal::open(command.leader);
        let listens_from = terminal.as_ref().map(|_| Instant::now() + SHORT_COMMAND);

        let mut daemons = Daemons::new(tree.clone());
        if held.ends_rest {
            daemons.count_as_work();
        }

        Self {
            command,
            tree,
            daemons,
            is_command_only: held.signals_command_only,
            signals,
            terminal,
            listener: None,
            listens_from,
            forwarded: Vec::new(),
            received: None,
            was_interrupted: false,
            key: None,
            ignores_stop_until: None,
            has_ended: false,
            escalation: None,
            report: *held.report,
        }
    }

    /// Returns the command's processes, without its daemons.
    pub(crate) fn work(&self) -> Tree {
        self.daemons.work()
    }

    pub(crate) const fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Forwards a signal that redsync has received.
    pub(crate) fn forward(&mut self, signal: Signal, may_be_ctrl_c: bool) {
        self.include_daemons_if_terminating(signal);

        let escalated = self.escalation.take_if(|_| may_be_ctrl_c);
        if escalated.is_some() {
            self.escalation = Some(Signal::KILL);
        }
        self.send(escalated.unwrap_or(signal));
    }

    /// Counts the daemons as work if `signal` ends a job. Only a signal that a terminal may have
    /// sent spares them.
    fn include_daemons_if_terminating(&mut self, signal: Signal) {
        let may_be_from_terminal = self.has_terminal() && TERMINAL_SIGNALS.contains(&signal);
        if TERMINATING.contains(&signal) && !may_be_from_terminal {
            self.daemons.count_as_work();
        }
    }

    /// Sends a signal to the processes that it is meant for. Warns about those that redsync may not
    /// signal.
    fn send(&mut self, signal: Signal) {
        let work = self.work();
        let is_for_command = self.is_command_only && !self.has_ended;
        let mut forbidden = work.forbidden();

        if is_for_command {
            forbidden.retain(|pid| *pid == self.command.leader);
            self.send_to_command(signal);
        } else if signal == Signal::KILL {
            work.kill(&[]);
        } else if TERMINATING.contains(&signal) {
            work.send(signal);
            // The listener has received this signal too, and would report it as one from the
            // terminal.
            self.replace_listener();
        } else {
            self.command.send(signal);
        }

        if TERMINATING.contains(&signal) {
            self.daemons.stop_scanning();
        }
        if (is_for_command || TERMINATING.contains(&signal)) && !self.forwarded.contains(&signal) {
            self.forwarded.push(signal);
        }

        if !forbidden.is_empty() {
            let name = name(signal);
            let command = describe_command(&forbidden);
            let message = format!("cannot forward {name} to {command}: no permission to signal it");
            self.report.warning("not_forwarded", &message);
        }
    }

    /// Sends the signal of `--ask-signal` or `--warn-signal`.
    pub(crate) fn notify(&mut self, signal: Signal) {
        if TERMINATING.contains(&signal) {
            // These signals may end a shell, whose children would otherwise run on after the
            // release.
            self.daemons.count_as_work();
            self.send(signal);
        } else {
            // Its children may have no handler for this signal, which would end them.
            self.send_to_command(signal);
        }
    }

    fn send_to_command(&self, signal: Signal) {
        if !self.has_ended {
            let _ = kill_process(self.command.leader, signal);
        }
    }

    /// Waits until the caller has to act. Cancel safe.
    pub(crate) async fn next(&mut self) -> Action {
        loop {
            // Without a terminal, no shell waits for the job to stop, so redsync does not follow a
            // stopped command.
            if let (Some(terminal), State::Stopped(by)) =
                (&mut self.terminal, state(self.command.leader))
                && !(by == Signal::STOP
                    && self
                        .ignores_stop_until
                        .is_some_and(|until| Instant::now() < until))
            {
                let needs_terminal = [Signal::TTIN, Signal::TTOU].contains(&by);
                if !(needs_terminal && terminal.lend()) {
                    return Action::Stop;
                }
                self.command.send(Signal::CONT);
            }

            let listens_from = self.listens_from.unwrap_or_else(Instant::now);
            let signal = tokio::select! {
                biased;
                signal = self.signals.next() => signal,
                () = sleep_until(listens_from), if self.listens_from.is_some() => {
                    self.listener = TerminalSignalListener::start(self.command);
                    self.listens_from = None;
                    continue;
                }
                never = self.daemons.scan() => never,
            };

            match signal {
                JobSignal::WindowChanged if self.is_command_only => {
                    self.send_to_command(Signal::WINCH);
                }
                JobSignal::WindowChanged => self.command.send(Signal::WINCH),
                JobSignal::StopRequested => return Action::Stop,
                JobSignal::Continued => return Action::Continue,
                JobSignal::CommandChanged => {
                    if self.relay() {
                        self.replace_listener();
                    }
                }
            }
        }
    }

    /// Stops the command and then redsync itself. Returns when redsync continues; the command is
    /// still stopped. The command first gets SIGTSTP, and [`STOP_GRACE`] to handle it, unless
    /// `cancel` completes earlier.
    ///
    /// Processes outside the group keep running, as under a shell. The watchdog stops them at the
    /// deadline.
    pub(crate) async fn stop(&mut self, cancel: impl Future<Output = ()>) {
        let has_stopped_by_itself = matches!(state(self.command.leader), State::Stopped(_));
        if !has_stopped_by_itself {
            self.command.send(Signal::TSTP);
            tokio::select! {
                biased;
                () = self.command_stopped() => {}
                () = cancel => {}
                () = sleep(STOP_GRACE) => {}
            }
        }

        // Processes that catch or ignore TSTP would run on without the lock.
        self.command.send(Signal::STOP);
        if state(self.command.leader) == State::Ended && !self.has_ended {
            return;
        }

        let mut not_stopped = self.tree.unstoppable();
        if !not_stopped.is_empty() && has_stopped_by_itself {
            // The terminal stops these processes too, but not at once.
            sleep(STOP_GRACE).await;
            not_stopped = self.tree.unstoppable();
        }
        if !not_stopped.is_empty() {
            // If redsync stopped, this process would run on without a renewal. The caller continues
            // the processes that did stop.
            let message = format!(
                "cannot stop {}: no permission to signal it; redsync keeps running too",
                describe_command(&not_stopped)
            );
            self.report.warning("not_stopped", &message);
            return self.signals.discard_stop().await;
        }

        if let Some(terminal) = &self.terminal {
            terminal.take_back();
        }

        // redsync stops itself with TTIN. The kernel ignores TTIN if no process could continue
        // redsync: in an orphaned group, or as the first process of a container. STOP would stop
        // redsync there forever, and TSTP goes to redsync's own handler.
        if has_stopped_by_itself {
            // The terminal stopped its foreground group, which is the command's. The shell waits
            // for redsync's group, and so may a script in that group. One signal stops them
            // together: if the script stopped first, the shell could continue the group before
            // redsync had stopped.
            let _ = kill_process_group(getpgrp(), Signal::TTIN);
            self.signals.continued(STOP_TIMEOUT).await;
        } else if !self.signals.continued(Duration::ZERO).await {
            let _ = kill_process(getpid(), Signal::TTIN);
            self.signals.continued(STOP_TIMEOUT).await;
        }

        self.signals.discard_stop().await;
    }

    /// Continues the command, and gives it the terminal back if it had it.
    pub(crate) fn resume(&mut self) {
        if let Some(terminal) = self.terminal.as_mut().filter(|_| !self.has_ended) {
            terminal.lend_again();
        }
        self.command.send(Signal::CONT);
    }

    /// Call this after sending a new deadline to a watchdog that may have stopped the command.
    pub(crate) fn expect_watchdog_resume(&mut self) {
        self.ignores_stop_until = Some(Instant::now() + WATCHDOG_RESUME_TIMEOUT);
    }

    /// Call this before redsync ends all processes, because their lock ends.
    pub(crate) fn begin_termination(&mut self) {
        self.stop_listening();
        self.daemons.count_as_work();
    }

    /// Ends the listener, which would count as a process of the command.
    fn stop_listening(&mut self) {
        self.listener = None;
        self.listens_from = None;
    }

    /// Takes the terminal back after the command has ended. Returns `None` if it ended by itself.
    pub(crate) fn ended(&mut self, status: ExitStatus) -> Option<Cause> {
        let fatal = status.signal().and_then(Signal::from_named_raw);
        if let Some(listener) = &self.listener {
            listener.catch_up();
        }
        self.relay();

        let has_listened = self.listener.is_some();
        self.stop_listening();
        self.daemons.stop_scanning();

        // redsync may have missed this signal, and mistaken the resulting orphans for daemons.
        if let Some(signal) = fatal {
            self.include_daemons_if_terminating(signal);
        }

        self.has_ended = true;
        let had_terminal = self.terminal.as_ref().is_some_and(Terminal::take_back);
        let is_new =
            |signal: &Signal| TERMINAL_SIGNALS.contains(signal) && !self.forwarded.contains(signal);
        self.key = fatal.filter(|key| had_terminal && is_new(key) && *key != Signal::HUP);

        if let Some(signal) = fatal
            && TERMINATING.contains(&signal)
            && !self.forwarded.contains(&signal)
            && self.received.is_none()
            && !self.is_command_only
        {
            // The command's group got a signal that redsync missed: a key before the listener
            // started, or `kill 0`. The rest of the work needs it too.
            self.work().pass_on(signal);
        }

        if let Some(signal) = self.key.or(self.received) {
            // Without a listener, redsync concludes from the command's death, as shells do.
            let is_ctrl_c =
                self.key == Some(Signal::INT) && (self.was_interrupted || !has_listened);
            return Some(Cause::Terminal { signal, is_ctrl_c });
        }
        (status.signal().is_some() || !self.forwarded.is_empty()).then_some(Cause::Signal)
    }

    /// Wakes the processes that remain after a signal has ended the command. Call this before
    /// waiting for them. `may_run` is false after the deadline.
    pub(crate) fn wake_rest(&mut self, may_run: bool) {
        let work = self.work();
        if self.is_command_only {
            work.send(Signal::TERM);
        }
        // A stopped process handles its signal only after this.
        if may_run {
            work.send(Signal::CONT);
        }
        self.escalation = Some(Signal::TERM);
    }

    /// Passes the key that ended the command on to the whole job. Without this, a script in
    /// redsync's group would run on.
    pub(crate) fn finish(self) {
        if let Some(key) = self.key {
            let _ = kill_process_group(getpgrp(), key);
        }
    }

    /// Passes a signal from the terminal on to the processes outside the group. Returns false if
    /// there was none.
    fn relay(&mut self) -> bool {
        let Some(signal) = self
            .listener
            .as_ref()
            .and_then(TerminalSignalListener::received)
        else {
            return false;
        };

        let command = self.command.leader;
        self.daemons.stop_scanning();
        self.was_interrupted |= signal == Signal::INT;

        // A key at the prompt of a shell is not meant for its background jobs.
        if !sys::ignores(command, signal) && (signal == Signal::HUP || !sys::controls_jobs(command))
        {
            self.work().pass_on(signal);
            self.received = Some(signal);
        }
        true
    }

    fn replace_listener(&mut self) {
        if self.listener.is_some() {
            self.listener = TerminalSignalListener::start(self.command);
        }
    }

    async fn command_stopped(&mut self) {
        while state(self.command.leader) == State::Running {
            self.signals.command_changed().await;
        }
    }
}

/// The state of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    /// Stopped by this signal.
    Stopped(Signal),
    Ended,
}

/// Returns the state of `child`. Does not reap it, so that the `child` module still gets its
/// status.
fn state(child: Pid) -> State {
    let options = WaitIdOptions::STOPPED
        | WaitIdOptions::EXITED
        | WaitIdOptions::NOWAIT
        | WaitIdOptions::NOHANG;
    match waitid(WaitId::Pid(child), options) {
        Ok(None) => State::Running,
        Ok(Some(status)) => match status.stopping_signal() {
            Some(signal) => State::Stopped(Signal::from_named_raw(signal).unwrap_or(Signal::STOP)),
            None => State::Ended,
        },
        Err(_) => State::Ended,
    }
}

/// The signals that request the end of a whole job.
const TERMINATING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP];

/// A command that ends within this time gets no listener.
const SHORT_COMMAND: Duration = Duration::from_millis(50);

/// How long the watchdog may take to read a new deadline.
const WATCHDOG_RESUME_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a command may take to stop by itself. An editor restores the screen first.
const STOP_GRACE: Duration = Duration::from_millis(100);

/// If redsync still runs after this time, the kernel has ignored the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_millis(100);
