//! Receives the signals that redsync itself receives, as async events. [`Signals`] interrupt a wait
//! or are forwarded to the command; [`JobSignals`] drive job control.

use std::fs::File;
use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::{Signal, getpid, getppid, kill_process};
use signal_hook::flag;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::exit::Exit;
use crate::report::Failure;
use crate::sys;

/// The signals that end a wait, or that redsync forwards to a running command. From now on, they
/// end redsync only within [`interruptible`].
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The senders of INT. `None` without a terminal.
    interrupts: Option<SignalsInfo<WithRawSiginfo>>,
    on_reload: OnReload,
    /// The first INT, TERM or QUIT.
    exit_request: Option<Signal>,
    /// The first of those that `--ask-signal` or `--warn-signal` has sent to the command.
    sent_stop: Option<Signal>,
    has_seen_ctrl_c: bool,
}

/// What HUP, USR1 and USR2 do to a redsync that waits. Tools send them to a service on every
/// machine, to reload it or to reopen its logs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnReload {
    End,
    /// Like `End`, but prints the reason, because nobody expects a standby to end.
    EndAndReport,
    /// redsync keeps waiting, unless its terminal was closed.
    Ignore,
}

impl Signals {
    const ALL: [Signal; 6] = [
        Signal::INT,
        Signal::TERM,
        Signal::HUP,
        Signal::QUIT,
        Signal::USR1,
        Signal::USR2,
    ];

    const STOPS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::QUIT];

    /// Installs the handlers.
    ///
    /// A signal that was ignored when redsync started stays ignored, so that the command inherits
    /// this. `nohup` relies on it, and so do scripts: a shell ignores INT and QUIT for a command
    /// with `&`.
    pub(crate) fn listen(on_reload: OnReload) -> Result<Self, Failure> {
        let wanted = Self::ALL
            .into_iter()
            .filter(|signal| !sys::was_ignored_at_start(*signal));
        let streams = wanted
            .map(|signal| Ok((signal, stream(signal)?)))
            .collect::<Result<_, Failure>>()?;

        let interrupt = (!sys::was_ignored_at_start(Signal::INT)).then_some(Signal::INT.as_raw());
        let interrupts = File::open("/dev/tty")
            .and_then(|_| SignalsInfo::new(interrupt))
            .ok();

        install_exit_handlers(on_reload, interrupts.is_some())?;
        Ok(Self {
            streams,
            interrupts,
            on_reload,
            exit_request: None,
            sent_stop: None,
            has_seen_ctrl_c: false,
        })
    }

    /// Returns the next signal. Cancel safe: loses none.
    pub(crate) async fn next(&mut self) -> Signal {
        let signal = poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await;

        self.record(signal, false);
        signal
    }

    /// Records a signal that was meant for the whole job, even if only the command got it.
    pub(crate) fn record(&mut self, signal: Signal, is_ctrl_c: bool) {
        self.has_seen_ctrl_c |= is_ctrl_c;
        if Self::STOPS.contains(&signal) {
            self.exit_request.get_or_insert(signal);
        }
    }

    /// Records a signal that redsync has sent to the command of its own accord.
    pub(crate) fn record_sent(&mut self, signal: Signal) {
        if Self::STOPS.contains(&signal) {
            self.sent_stop.get_or_insert(signal);
        }
    }

    /// Returns true if INT, TERM or QUIT has arrived. Other signals, such as HUP, may be meant for
    /// the command alone.
    pub(crate) const fn requests_exit(&self) -> bool {
        self.exit_request.is_some()
    }

    /// Returns the INT, TERM or QUIT that told the command to stop. Also reads the pending signals,
    /// because one that was sent to all processes may have ended the command before redsync has
    /// handled it.
    pub(crate) fn stop_of_command(&mut self) -> Option<Signal> {
        while self.next().now_or_never().is_some() {}
        self.exit_request.or(self.sent_stop)
    }

    /// Returns true if `signal`, which [`next`](Self::next) has just returned, may be from Ctrl-C,
    /// and not from kill(2).
    pub(crate) fn may_be_ctrl_c(&mut self, signal: Signal) -> bool {
        let (Signal::INT, Some(interrupts)) = (signal, &mut self.interrupts) else {
            return false;
        };

        let senders: Vec<_> = interrupts
            .pending()
            .map(|sender| sys::is_from_terminal(sender.si_code))
            .collect();
        self.has_seen_ctrl_c |= senders.contains(&Some(true));
        senders.iter().any(|is_key| *is_key != Some(false))
    }

    /// Returns [`Exit::CtrlC`] if that is why redsync ends with `exit`.
    pub(crate) fn blame_ctrl_c(&mut self, exit: Exit) -> Exit {
        self.may_be_ctrl_c(Signal::INT);

        // An enclosing redsync forwards Ctrl-C by kill(2), and has to see that it was fatal.
        let is_inner = || {
            getppid()
                .and_then(sys::process_name)
                .is_some_and(|parent| Some(parent) == sys::process_name(getpid()))
        };

        let is_ctrl_c = exit.signal() == Some(Signal::INT) && (self.has_seen_ctrl_c || is_inner());
        if is_ctrl_c { Exit::CtrlC } else { exit }
    }

    /// Returns the result of `work`, or fails at once if a signal ends the wait.
    pub(crate) async fn or_signal<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        loop {
            let signal = tokio::select! {
                biased;
                signal = self.next() => signal,
                outcome = &mut work => return outcome,
            };

            let is_reload = [Signal::HUP, Signal::USR1, Signal::USR2].contains(&signal);
            let is_hang_up = signal == Signal::HUP && self.interrupts.is_some();
            match self.on_reload {
                OnReload::Ignore if is_reload && !is_hang_up => {}
                OnReload::EndAndReport if is_reload => {
                    let message = format!(
                        "{} ends this standby, which has no command to forward it to",
                        name(signal)
                    );
                    return Err(Failure::new(Exit::Signal(signal), "signal", message)
                        .with_fix("pass --signal-command-only to keep it waiting"));
                }
                _ => return Err(Failure::silent(Exit::Signal(signal))),
            }
        }
    }
}

/// Runs `work`, which may block the thread, and lets TERM, INT, HUP and QUIT end the process
/// meanwhile. Without this, they would wait for the runtime. The process must hold no lock.
pub(crate) fn interruptible<T>(work: impl FnOnce() -> T) -> T {
    IS_INTERRUPTIBLE.store(true, Ordering::SeqCst);
    let result = work();
    IS_INTERRUPTIBLE.store(false, Ordering::SeqCst);
    result
}

/// Installs the handlers that end the process within [`interruptible`], as a signal ends a wait.
fn install_exit_handlers(on_reload: OnReload, has_terminal: bool) -> Result<(), Failure> {
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT] {
        let is_reload = signal == Signal::HUP && on_reload == OnReload::Ignore && !has_terminal;
        if is_reload || sys::was_ignored_at_start(signal) {
            continue;
        }

        let number = signal.as_raw();
        let condition = Arc::clone(&*IS_INTERRUPTIBLE);
        // This may be Ctrl-C; see `die_by_interrupt`.
        let installed = if signal == Signal::INT && has_terminal && !getpid().is_init() {
            flag::register_conditional_default(number, condition)
        } else {
            flag::register_conditional_shutdown(number, 128 + number, condition)
        };
        installed.map_err(|error| Failure::system("cannot listen for signals", &error))?;
    }
    Ok(())
}

static IS_INTERRUPTIBLE: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Ends this process by INT. bash ends a script after Ctrl-C only if its child has died by that
/// signal.
///
/// Returns in the first process of a container, which cannot send itself a fatal signal.
pub(crate) fn die_by_interrupt() {
    if !getpid().is_init() {
        let _ = signal_hook::low_level::emulate_default_handler(Signal::INT.as_raw());
    }
}

/// Returns the name of a signal, such as `SIGTERM`.
pub(crate) fn name(signal: Signal) -> &'static str {
    nix::sys::signal::Signal::try_from(signal.as_raw())
        .map_or("a signal", nix::sys::signal::Signal::as_str)
}

/// The signals of job control. redsync listens to them only while a command runs. During a wait for
/// the lock, a stop signal simply stops redsync.
pub(crate) struct JobSignals {
    /// TSTP. `None` if redsync ignored it at its start.
    stop_requests: Option<unix::Signal>,
    /// WINCH, which is also the stop signal of Apache's images.
    window_changes: Option<unix::Signal>,
    /// CONT.
    continued: unix::Signal,
    /// CHLD: the command stopped, continued or ended.
    command_changed: unix::Signal,
}

impl JobSignals {
    /// Installs the handlers. Call this before the command starts.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            stop_requests: stream_unless_ignored(Signal::TSTP)?,
            window_changes: stream_unless_ignored(Signal::WINCH)?,
            continued: stream(Signal::CONT)?,
            command_changed: stream(Signal::CHILD)?,
        })
    }

    /// Returns the next signal. Cancel safe: loses none.
    pub(crate) async fn next(&mut self) -> JobSignal {
        tokio::select! {
            biased;
            () = next_or_never(self.stop_requests.as_mut()) => JobSignal::StopRequested,
            _ = self.continued.recv() => JobSignal::Continued,
            _ = self.command_changed.recv() => JobSignal::CommandChanged,
            () = next_or_never(self.window_changes.as_mut()) => JobSignal::WindowChanged,
        }
    }

    /// Waits until the command stops, continues or ends. Cancel safe.
    pub(crate) async fn command_changed(&mut self) {
        self.command_changed.recv().await;
    }

    /// Returns true if CONT has arrived, or arrives `within` that time.
    pub(crate) async fn continued(&mut self, within: Duration) -> bool {
        timeout(within, self.continued.recv()).await.is_ok()
    }

    /// Drops a pending TSTP after redsync has been stopped.
    pub(crate) async fn discard_stop(&mut self) {
        let _ = timeout(Duration::ZERO, next_or_never(self.stop_requests.as_mut())).await;
    }
}

/// Stops redsync at Ctrl-Z between two commands. The handler of [`JobSignals`] cannot be removed,
/// so TSTP no longer does that by itself. The default does nothing, which is right before the first
/// command.
#[derive(Default)]
pub(crate) struct StopRequests(Option<unix::Signal>);

impl StopRequests {
    /// Call this after each command, so that the signals during that command do not count.
    pub(crate) fn listen() -> Self {
        Self(stream_unless_ignored(Signal::TSTP).unwrap_or_default())
    }

    /// Returns the result of `work`, and stops redsync at each TSTP until then.
    pub(crate) async fn obey_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            never = self.obey() => never,
            outcome = work => outcome,
        }
    }

    async fn obey(&mut self) -> ! {
        loop {
            next_or_never(self.0.as_mut()).await;
            // As with TSTP, the kernel ignores TTIN if no process could continue redsync.
            let _ = kill_process(getpid(), Signal::TTIN);
        }
    }
}

/// An event of job control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobSignal {
    StopRequested,
    Continued,
    CommandChanged,
    WindowChanged,
}

async fn next_or_never(stream: Option<&mut unix::Signal>) {
    match stream {
        Some(stream) => drop(stream.recv().await),
        None => pending().await,
    }
}

fn stream_unless_ignored(signal: Signal) -> Result<Option<unix::Signal>, Failure> {
    if sys::was_ignored_at_start(signal) {
        return Ok(None);
    }
    stream(signal).map(Some)
}

fn stream(signal: Signal) -> Result<unix::Signal, Failure> {
    let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
    stream.map_err(|error| Failure::system("cannot listen for signals", &error))
}
