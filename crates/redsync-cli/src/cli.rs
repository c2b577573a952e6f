//! The command line and its help.

use std::env;
use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use redsync::node::{OwnerLabel, Payload, redacted};
use redsync::{Guard, Guards, InvalidOption};
use rustix::process::Signal;

use crate::exit::Exit;
use crate::help;
use crate::process::signals;
use crate::report::{Failure, Report};
use crate::text::duration;
use crate::version;

/// Run a command while holding a lock: flock(1) for a fleet
///
/// A lock has a name and at most one holder. Nodes keep it: Redis or Valkey servers, of which a majority must
/// agree, or a file on this machine. If the holder stops renewing the lock, it expires.
#[derive(Debug, Parser)]
#[command(
    name = "redsync",
    version = version::text(),
    arg_required_else_help = true,
    max_term_width = 100,
    after_help = help::after_all()
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: Global,
}

/// The command line of `run`, without the other commands and without any help.
///
/// clap takes as long to build all commands as the kernel takes to start a program, and a script may call `run` often.
#[derive(Parser)]
struct OnlyRun {
    #[command(subcommand)]
    command: RunCommand,
    #[command(flatten)]
    global: Global,
}

#[derive(Subcommand)]
enum RunCommand {
    Run(RunArgs),
}

/// The options of all commands.
#[derive(Debug, Args)]
pub(crate) struct Global {
    /// A node to lock on; repeat the option for each node. A majority must agree
    ///
    /// redis://HOST, rediss://HOST (TLS), valkey://HOST, redis+unix:///PATH, redis+sentinel://HOST,HOST/NAME or
    /// sqlite:///PATH. Use the same nodes on all machines.
    ///
    /// A sqlite file belongs to its user. sqlite:///PATH?mode=0660 shares it with the file's group, mode=0666
    /// with all users. Its path stands as it is: write a blank, not %20.
    ///
    /// Other users can see a password on the command line; REDSYNC_NODES hides it. Percent-encode special
    /// characters in a password: a comma is %2C, an @ is %40.
    #[arg(long = "node", value_name = "URL", global = true)]
    pub(crate) nodes: Vec<String>,
    /// Lock for all users of this machine, without nodes
    ///
    /// Without nodes and without --machine, a lock excludes only processes of the same user on this machine.
    /// With --machine, the store is /run/lock/redsync, and every user can take and release its locks.
    /// REDSYNC_MACHINE=1 does the same. --node and --machine exclude each other. Both override the
    /// environment.
    #[arg(long, global = true)]
    pub(crate) machine: bool,
    /// Whether to ignore the votes of restarted nodes [default: on with several nodes]
    ///
    /// A restarted node may have forgotten the holder. Its vote does not count until it has been up for
    /// about a second longer than the lock's expiry, or than --at-least. After all nodes start together, the first lock
    /// therefore takes as long. Use `off` only for servers that keep every write through a restart (appendfsync always).
    #[arg(long, value_name = "on|off", value_enum, hide_possible_values = true, global = true)]
    pub(crate) restart_guard: Option<Switch>,
    /// The longest expiry of any client, for nodes that another server may replace [default: 10s]
    ///
    /// After a failover, the new server may have forgotten the holder. Its vote does not count for this long. Set the same
    /// value on all machines. A longer --expiry is refused.
    #[arg(long, value_name = "DUR", value_parser = duration::parse, global = true)]
    pub(crate) max_expiry: Option<Duration>,
    /// Print results on stdout and errors on stderr as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print only errors and warnings, and nothing if the lock is taken
    #[arg(long, short, global = true)]
    pub(crate) quiet: bool,
    /// Print more: which nodes redsync uses, and who holds the lock while redsync waits
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
}

impl Global {
    /// Returns how to print results and messages.
    pub(crate) const fn report(&self) -> Report {
        Report { json: self.json, quiet: self.quiet, verbose: self.verbose }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding the lock, and exit with its status
    ///
    /// The command begins at the first word after NAME that is not an option of redsync. All further words
    /// belong to the command, even if they look like options of redsync. Write `--` before a command whose
    /// name begins with `-`.
    ///
    /// redsync renews the lock while the command runs, and releases it afterwards. The command finds
    /// REDSYNC_NAME, REDSYNC_TOKEN and REDSYNC_FENCE in its environment.
    ///
    /// If renewal fails, redsync tries to end the command and its child processes before the lock expires. It
    /// sends SIGTERM when a sixth of the expiry is left (at most 2s), and SIGKILL when a twentieth is left (at most
    /// 500ms). On Linux, this includes processes in other sessions (su, setsid, daemons), as long as the
    /// command itself runs. If the lock is already lost, SIGKILL follows SIGTERM at once. With --on-lost warn,
    /// the command continues without the lock.
    ///
    /// A hung minority of nodes delays neither the start nor the end. At the end, redsync waits for such a
    /// node for 25ms, or as long as the other nodes took to answer at the start (at most 500ms). A lease that
    /// the node does not release by then expires.
    ///
    /// An ordinary user cannot signal a command that runs as another user (sudo, setuid). If the lock is
    /// lost, such a command keeps running. redsync warns, waits up to 5s for the command to end, reports its
    /// state and exits with 74. If a late renewal succeeds, redsync keeps the lock until the command ends.
    /// Run redsync itself as that user instead: `sudo redsync run NAME -- COMMAND`.
    ///
    /// A command deadlocks if it waits without limit for a lock that an enclosing `redsync run` holds.
    /// redsync refuses this with exit code 64. With --wait, it waits and exits with 75. If the enclosing
    /// command does not wait for the process, unset REDSYNC_HELD and REDSYNC_TOKEN to allow the wait.
    ///
    /// redsync forwards signals to the command's process group. If redsync stops (Ctrl-Z, SIGTSTP), it stops
    /// the command too, and does not renew the lock meanwhile. If the lock is lost when redsync continues, it
    /// ends the command at once.
    ///
    /// If redsync itself is killed by SIGKILL, the command and all processes that it started get SIGTERM (on
    /// Linux; elsewhere they continue without the lock). Shortly before the lock expires, a second process of
    /// redsync (`redsync-watch`) sends SIGKILL to those that still run.
    ///
    /// The watcher finds a process in another session (`su USER -c`, setsid) by REDSYNC_TOKEN in its
    /// environment, by its parent, or because it ran at the last renewal. It misses a process that `su -
    /// USER`, sudo or `env -i` started later, if the parent has ended. Use `runuser -u USER -- COMMAND` or
    /// `setpriv` instead: they start no session and keep the environment.
    ///
    /// redsync can be the first process of a container. It reaps orphans and forwards signals, so it needs no
    /// init such as tini.
    ///
    /// The lock does not cover processes that the command leaves in the background when it ends, or that
    /// another service starts for it (docker, at, systemd-run). Without Linux or /proc, it also does not
    /// cover other process groups (setsid, a shell with job control). Nothing ends the command if both
    /// processes of redsync are killed, or if redsync is frozen (SIGSTOP, a debugger).
    #[command(override_usage = "redsync run [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                                redsync run [OPTIONS] NAME -c TEXT", after_help = help::DURATIONS)]
    Run(RunArgs),
    /// Keep a command running on one machine at a time: the leader
    ///
    /// Start it on all machines: redsync lead --owner 10.0.0.7:8080 scheduler -- ./scheduler. One candidate leads and runs
    /// the command, as `run` does, under the lock NAME. The others wait. If the leader crashes, the next one starts its
    /// command when the lock expires.
    ///
    /// If the leadership is lost, redsync ends the command in time, as `run` does, and campaigns again. It starts the
    /// command anew when it leads again. An outage of the nodes does not end redsync. With --wait or --try, redsync exits
    /// with 75 if another candidate still leads then.
    ///
    /// If the command ends by itself, with any status, redsync ends what it has left running, and the next candidate
    /// leads. A command that only fails on one machine thus moves to another. This candidate campaigns again after 1s.
    /// The pause doubles, up to 1m, as long as the command runs for less than a minute each time.
    ///
    /// SIGINT, SIGTERM and SIGQUIT go to the command, and redsync ends with it. Other candidates find the leader with
    /// `redsync leader NAME`: it prints the leader's --owner, such as an address. The command finds its term in
    /// REDSYNC_FENCE. Each leader has a larger term than all earlier ones.
    #[command(override_usage = "redsync lead [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                                redsync lead [OPTIONS] NAME -c TEXT", after_help = help::DURATIONS,
              mut_arg("no_fence", |no_fence| no_fence.hide(true)), mut_arg("on_lost", |on_lost| on_lost.hide(true)),
              mut_arg("shared", |shared| shared.hide(true)),
              mut_arg("at_least", |at_least| at_least.hide(true)), mut_arg("and", |and| and.hide(true)),
              mut_arg("slots", |slots| slots.hide(true)), mut_arg("permits", |permits| permits.hide(true)))]
    Lead(LeadArgs),
    /// Print who leads: the label that the leader set with --owner
    ///
    /// The exit code is 0 if a candidate leads, 1 if none does, and 69 if no majority of nodes agrees; 73, 77 and 78
    /// mean the same as always. Without a leader, redsync prints nothing on stdout, except with --json.
    ///
    /// The leader may have changed when the line arrives. Use it to find the leader, not to decide who may write.
    ///
    /// With --json, `state` is led, vacant or unknown, and `term` grows from leader to leader.
    Leader(LeaderArgs),
    /// Run a command once in each period, over all machines
    ///
    /// Start the same line on all machines, for example from cron. One of them runs the command, as `run` does,
    /// under the lock NAME. The others wait until it has ended, and then exit with 0 without running it. If it
    /// fails or its machine crashes, the next one runs it.
    ///
    /// The command is due a period after its last run began. It is also due after two thirds of a period, if nobody has
    /// started this line for 2/7 of one. So a daily command runs every day, even when clocks change or timers have random
    /// delays. If redsync does not run it, it says who did, when, and when it is due again; --quiet hides that.
    ///
    /// The command finds the time that it was started for in REDSYNC_SCHEDULED: a multiple of the period since 1970, in
    /// seconds. Two runs that are less than a period apart may have the same.
    ///
    /// The nodes keep a mark of the last run, under the name NAME:done:SECONDS:TIME. `redsync ls 'NAME:done:*'` shows
    /// who ran it. `redsync unlock --force` with such a name lets it run again.
    ///
    /// Nodes that lost their data cannot say whether the command has run. redsync then exits with 69, for up to two thirds
    /// of a period, unless --unknown says what to do. After that, the command may run again early.
    /// Without nodes, the marks end when the machine restarts.
    #[command(override_usage = "redsync once [OPTIONS] --every DUR NAME [--] COMMAND [ARGS]...\n       \
                                redsync once [OPTIONS] --every DUR NAME -c TEXT", after_help = help::DURATIONS,
              mut_arg("shared", |shared| shared.hide(true)),
              mut_arg("at_least", |at_least| at_least.hide(true)), mut_arg("and", |and| and.hide(true)),
              mut_arg("slots", |slots| slots.hide(true)), mut_arg("permits", |permits| permits.hide(true)))]
    Once(OnceArgs),
    /// Take the lock and print its lease, for `extend` and `unlock`
    ///
    /// redsync does not renew this lock: it expires unless you extend it. Check the exit status, because
    /// redsync prints no lease if it does not get the lock. The lease contains the lock's fence; --json also
    /// shows the fence separately.
    ///
    /// `lock` fails if stdout is closed, because you cannot release the lock without its lease. To hold a
    /// lock until it expires, write `> /dev/null`.
    #[command(after_help = help::after_lock())]
    Lock(LockArgs),
    /// Extend a lease to its full expiry, counted from now, and print it
    #[command(after_help = help::DURATIONS)]
    Extend(ExtendArgs),
    /// Release a lock by its lease; with --force, take it from its holder
    ///
    /// Use --force if the holder hangs or is abandoned. redsync shows the holder and asks for
    /// confirmation, unless you pass --yes. The lock then goes to the next waiter, or is free.
    ///
    /// The former holder notices at its next renewal, after at most a third of its expiry (2.7s by default).
    /// `run` then ends its command. Until then, two clients may work at once. A holder that does not renew
    /// never notices. redsync prints a fence: writes with a smaller one come from the former holder.
    ///
    /// redsync waits for a hung minority of nodes for 25ms, or as long as the other nodes took to answer (at
    /// most 500ms). On a hung node, the lease stays until it expires. Others can take the lock nevertheless.
    Unlock(UnlockArgs),
    /// Ask the holder of a lock to release it
    ///
    /// The holder decides. `redsync run --ask-signal SIG` sends a signal to its command, and a program can listen with
    /// the library. Other holders hear nothing. redsync does not wait for the release: use `run` or `lock` for that.
    ///
    /// A command with --slots holds the lock of a slot. Ask for that one: redsync ask '{NAME}:redsync:slot:0'.
    ///
    /// A request lasts a minute. If the holder was asked already, the first reason stays.
    ///
    /// The exit code is 1 if no client holds the lock. To take it from a holder that hangs, use `unlock --force`.
    Ask(AskArgs),
    /// List the held locks, with their holders and waiters
    ///
    /// redsync prints a line for each lock that one client holds on a majority of nodes: the name, the holder,
    /// the time since its request, the time left, the latest fence, and the waiters. -v adds locks that no
    /// client holds on a majority.
    ///
    /// The pattern follows Redis: * matches any text, ? one byte, [ab] one of these bytes, and \ quotes the
    /// next character. Quote the pattern for the shell.
    ///
    /// The search takes small steps that do not block a server. redsync recognises a lock by its value, or by
    /// the queue or fence counter beside it. --all adds every other key that expires and has a short value.
    Ls(LsArgs),
    /// Show whether the lock is free, who holds it, and who waits for it
    ///
    /// The holder's token tells when the holder requested the lock, by its own clock. If it had to wait, it
    /// has held the lock for less long. Other libraries do not provide this time.
    ///
    /// With --json, `state` is free, held, withheld (free, but restarted nodes do not vote yet), contended
    /// (not free, but no client has a majority), or unknown.
    ///
    /// If NAME is used with --slots, redsync shows each slot with its holder, and who waits. With --json, they are in
    /// `slots`, and `state` is held if all are taken. The lock NAME itself then belongs to the first waiter.
    ///
    /// The latest fence belongs to the holder, if it requested one. Other libraries and --no-fence do not.
    /// redsync shows it if a majority of nodes agrees, and each node's counter otherwise. --json always
    /// includes the counters.
    Status(StatusArgs),
    /// Check whether the nodes can keep locks, and say what to change
    ///
    /// redsync asks all nodes at once, for at most 4s, and changes no setting. An error keeps a node from locking. A
    /// warning means that it may lose locks. A note needs no action. With --quiet, redsync prints only errors and
    /// warnings, and nothing if there are none.
    ///
    /// The exit code is 0 without errors and warnings. It is 1 if a majority of nodes can keep locks
    /// nevertheless. Otherwise it is the code of a command that cannot take its lock: 69, 73, 77 or 78, or 64 if a
    /// server is listed twice.
    ///
    /// redsync tries every command that it needs. It does not know the names of your locks, so it does not check
    /// the user's key patterns. A lock's own error names a missing pattern.
    Doctor,
    /// Print a completion script for a shell
    Completions {
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the manual page
    Man,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// The variables by which the command uses the same nodes.
    #[arg(skip)]
    pub(crate) inherited: Vec<(&'static str, Option<String>)>,
    /// The lock's name: any text up to 1 KiB
    pub(crate) name: String,
    /// Hold the lock NAME too; repeat the option for each further lock
    ///
    /// The command starts when redsync has all locks, and loses all if it loses one. The order of the names does
    /// not matter: commands that name their locks in this way never wait for each other in a circle.
    ///
    /// Each lock has its own fence. REDSYNC_FENCE belongs to the first name, REDSYNC_FENCE_2 to the first --and,
    /// REDSYNC_FENCE_3 to the second.
    #[arg(long = "and", value_name = "NAME")]
    pub(crate) and: Vec<String>,
    /// Let up to K commands run at a time, instead of one: 1 to 256
    ///
    /// Each command has a slot, whose number from 0 on is in REDSYNC_SLOT. No two commands have the same slot at a
    /// time: use it to choose a port or a directory. A command that finds all slots taken waits, in the order of
    /// arrival.
    ///
    /// Pass the same K everywhere. The nodes keep it until the last command has ended, and for one expiry more. Until
    /// then, redsync refuses any other K. But a command without --slots runs beside those with it: all hosts must pass
    /// --slots. REDSYNC_FENCE orders the commands of one slot only.
    ///
    /// Do not wait for a slot of NAME in a command that has one: several such commands can wait for each other for ever.
    #[arg(long, value_name = "K", conflicts_with_all = ["and", "shared"])]
    pub(crate) slots: Option<u32>,
    /// With --slots: take N slots for this command [default: 1]
    ///
    /// The command starts when it has all of them. Those that come later wait until then.
    #[arg(long, value_name = "N", requires = "slots")]
    pub(crate) permits: Option<u32>,
    #[command(flatten)]
    pub(crate) acquire: AcquireArgs,
    /// What happens to the command if the lock is lost
    #[arg(long, value_name = "WHAT", value_enum, default_value_t = OnLost::Terminate)]
    pub(crate) on_lost: OnLost,
    /// Send this signal to the command, once, when somebody asks for its lock with `redsync ask`
    ///
    /// redsync then asks the nodes once a second, and prints who asks. The signals are those of --warn-signal, and go to
    /// the same processes. Without this option, nobody hears of the request.
    #[arg(long, value_name = "SIG", value_parser = signals::parse)]
    pub(crate) ask_signal: Option<Signal>,
    /// Send this signal to the command, once, when its lock is at risk: HUP, INT, QUIT, USR1, USR2, ALRM, TERM or WINCH
    ///
    /// The lock is at risk when less than half of its expiry is left and renewal fails, or ends because of
    /// --max-hold. The command can then save its state. SIGTERM follows when a sixth is left, unless a later
    /// renewal succeeds. A lock can also be lost without this warning.
    ///
    /// TERM, INT, QUIT and HUP go to the command's whole process group, the others to the command alone.
    #[arg(long, value_name = "SIG", value_parser = signals::parse)]
    pub(crate) warn_signal: Option<Signal>,
    /// Run TEXT with `sh -c TEXT` instead of COMMAND; no more words may follow, as with flock(1)
    #[arg(short = 'c', long = "command", id = "TEXT", value_name = "TEXT")]
    shell: Option<OsString>,
    /// The longest time to hold the lock [default: as long as the command runs]
    ///
    /// It begins when redsync gets the lock, and is at least the expiry. Shortly before its end, redsync ends the command
    /// as if the lock were lost, and exits with 74. Use it for a command that may hang and keep its lock.
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) max_hold: Option<Duration>,
    /// The shortest time to keep the lock closed [default: until the command ends]
    ///
    /// It begins when redsync gets the lock. If the command ends earlier, redsync exits at once, and the nodes
    /// keep the lock closed for the rest. Use it for a short job that many machines start at the same time:
    /// the others then give up (--try, --wait) instead of running it again. `once` runs a job once in each period.
    ///
    /// A restarted node may have forgotten a closed lock, so its vote does not count for this time. A command that uses
    /// the same lock without --at-least needs --max-expiry DUR instead.
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) at_least: Option<Duration>,
    /// The command and its arguments
    // Never empty after parsing, because `-c` becomes `sh -c TEXT`.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct LeadArgs {
    /// Lead for a single term, and exit as `run` does
    #[arg(long)]
    pub(crate) once: bool,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OnceArgs {
    /// How often the command runs, in whole seconds. Use the same on all machines
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) every: Duration,
    /// Mark the command before it runs, so that it is never repeated
    ///
    /// By default, redsync marks it after it has succeeded. If redsync cannot write the mark, the command runs
    /// again. With this option, a command that fails or crashes does not run again until it is due.
    #[arg(long)]
    pub(crate) at_most_once: bool,
    /// Exit with CODE, from 0 to 255, if the command has already run [default: 0]
    #[arg(long, value_name = "CODE")]
    pub(crate) skipped: Option<u8>,
    /// Whether to run the command if the nodes may have forgotten that it has run [default: exit with 69]
    ///
    /// That is so after most nodes have restarted without their data. A node that still has the mark of an earlier run has
    /// kept its data, except with --at-most-once.
    #[arg(long, value_name = "run|skip", hide_possible_values = true,
          value_parser = PossibleValuesParser::new(["run", "skip"]).map(|what| what == "run"))]
    pub(crate) unknown: Option<bool>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

#[derive(Debug, Args)]
pub(crate) struct LeaderArgs {
    /// The name that the candidates use
    pub(crate) name: String,
    /// Print a line for each change, until redsync is ended; an empty line means that no leader is known
    ///
    /// redsync asks the nodes every second. It may miss a leader for a shorter time, but never goes back to an earlier one.
    #[arg(long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The lock's name: any text up to 1 KiB
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) acquire: AcquireArgs,
}

/// Options of the commands that take a lock.
#[derive(Debug, Args)]
pub(crate) struct AcquireArgs {
    /// How long the lock lasts without renewal [default: 8s]
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) expiry: Option<Duration>,
    /// How much longer the lock stays closed if its holder loses it [default: 0s]
    ///
    /// A holder loses the lock if it crashes, if its machine is suspended, or if renewal fails. Requests that
    /// it has sent then have this time to arrive. Use it for mail, printers and other services that cannot
    /// compare fences. A normal release opens the lock at once.
    #[arg(long, value_name = "DUR", value_parser = duration::parse_or_zero)]
    pub(crate) lock_delay: Option<Duration>,
    /// How long one node may take to answer, as a share of the expiry between 0 and 1 [default: 0.05]
    ///
    /// The time is at least 50ms and at most 2s, and never longer than the expiry. Use a larger share for
    /// short locks on slow networks or busy machines. If all nodes are files on this machine, the default is
    /// 0.25.
    #[arg(long, value_name = "F", value_parser = factor)]
    pub(crate) timeout_factor: Option<f64>,
    /// Wait in the queue for at most this time; 0s means --try [default: no limit]
    ///
    /// Nodes serve waiters in the order of arrival. If redsync cannot reach a quorum of nodes for longer than
    /// the expiry, it stops waiting and exits with 69.
    #[arg(short, long, value_name = "DUR", value_parser = duration::parse_or_zero, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit at once if the lock is taken
    #[arg(short = 'n', long = "try", id = "no_wait")]
    no_wait: bool,
    /// Take the lock as a reader: together with other readers, but not beside a client without --shared
    ///
    /// Use it for commands that only read, next to others that write without --shared. All wait in one queue, so a
    /// stream of readers does not keep a writer out. A reader that crashes keeps writers out until its own lease
    /// expires. To write, release the lock and take it again without --shared.
    #[arg(long)]
    pub(crate) shared: bool,
    /// Exit with N, from 0 to 255, if the lock is still taken when the wait ends [default: 75]
    #[arg(short = 'E', long, value_name = "N")]
    pub(crate) conflict_exit_code: Option<u8>,
    /// The name that `status` shows for this client; blanks become `-` [default: HOST:PID]
    #[arg(long, value_name = "TEXT", value_parser = owner)]
    pub(crate) owner: Option<String>,
    /// What `status` and `ls` show beside this client, such as 'nightly backup': up to 256 bytes
    #[arg(long, value_name = "TEXT", value_parser = |text: &str| Payload::new(text))]
    pub(crate) payload: Option<Payload>,
    /// Take the lock without a fence
    ///
    /// A fence is a number that grows with every holder of the lock. A resource can refuse a fence smaller
    /// than the largest it has seen. It thereby rejects late writes from a command that was paused while
    /// others held the lock.
    ///
    /// Each lock name costs every node one small key, kept for 30 days after its last use. Use --no-fence if
    /// you use millions of names only once, or if a counter is broken and you need the lock now.
    #[arg(long)]
    pub(crate) no_fence: bool,
    #[command(flatten)]
    pub(crate) release: ReleaseArgs,
}

impl AcquireArgs {
    /// True if the client makes a single attempt.
    pub(crate) fn gives_up_at_once(&self) -> bool {
        self.no_wait || self.wait.is_some_and(|wait| wait.is_zero())
    }
}

/// Joins words by `-`, because a blank ends the label in messages.
fn owner(text: &str) -> Result<String, InvalidOption> {
    let words: Vec<&str> = text.split_whitespace().collect();
    OwnerLabel::new(words.join("-")).map(|label| label.as_str().to_owned())
}

/// Options of the commands that release a lock.
#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Release the lock without handing it to the next waiter
    ///
    /// Programs that use other libraries poll. They may starve on a lock that redsync clients hand over. If
    /// such programs share a busy lock with redsync, pass --barging to every `run`, `lock` and `unlock` of
    /// it.
    #[arg(long)]
    pub(crate) barging: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExtendArgs {
    /// The line that `lock` printed, or `-` to read it from stdin
    pub(crate) lease: String,
    /// A new expiry, counted from now [default: that of the lease]
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) expiry: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct UnlockArgs {
    /// The line that `lock` printed, or `-` to read it from stdin; with --force, the lock's name
    #[arg(value_name = "LEASE|NAME")]
    pub(crate) lease: String,
    /// Take the lock NAME from its holder
    #[arg(long)]
    pub(crate) force: bool,
    /// With --force: do not ask for confirmation
    #[arg(long, requires = "force")]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) release: ReleaseArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AskArgs {
    /// The lock's name
    pub(crate) name: String,
    /// Why, for the holder's log: up to 256 bytes
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) reason: String,
}

#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// The names to list [default: all]
    pub(crate) pattern: Option<String>,
    /// Also list keys that may be locks of other libraries, or other short values that expire
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// The lock's name
    pub(crate) name: String,
    /// Exit with 0 if the lock is held, 1 if it is free, 75 if it is contended or withheld
    ///
    /// With slots: 0 if all are taken, 1 if one is free.
    ///
    /// Any other code means that there is no answer: 69, 73, 77 and 78 as always, and 71 if redsync cannot
    /// write its output or open files.
    #[arg(long)]
    pub(crate) exit_code: bool,
}

impl Command {
    /// The names of the locks that this is about.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Run(run) => run.names(),
            Self::Lead(lead) => lead.run.names(),
            Self::Once(once) => once.run.names(),
            Self::Lock(LockArgs { name, .. })
            | Self::Leader(LeaderArgs { name, .. })
            | Self::Ask(AskArgs { name, .. })
            | Self::Status(StatusArgs { name, .. })
            | Self::Ls(LsArgs { pattern: Some(name), .. })
            | Self::Unlock(UnlockArgs { lease: name, force: true, .. }) => vec![name],
            _ => Vec::new(),
        }
    }
}

/// What happens to the command if the lock is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// End it, if possible before the lock expires; exit with 74
    Terminate,
    /// Let it continue, after a warning; exit with 74 if it succeeds, else with its own code
    Warn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Parses and checks the command line.
pub(crate) fn parse(
    inherited: impl Fn(&Global) -> Vec<(&'static str, Option<String>)>,
) -> Result<Cli, clap::Error> {
    let words: Vec<OsString> = env::args_os().collect();
    let is_run = words.iter().any(|word| word == "run");
    // Only the whole definition explains errors, and prints the help.
    let mut cli = match is_run.then(|| OnlyRun::try_parse_from(&words)) {
        Some(Ok(OnlyRun { command: RunCommand::Run(run), global })) => {
            Cli { command: Command::Run(run), global }
        }
        _ => Cli::try_parse_from(&words).map_err(unknown_option)?,
    };
    let refused = |kind, message: &str| Err(Cli::command().error(kind, message));
    if cli.global.quiet && cli.global.verbose {
        return refused(ErrorKind::ArgumentConflict, "--quiet and --verbose cannot be used together");
    }
    let running = match &mut cli.command {
        Command::Run(run) => Some((run, "run")),
        Command::Lead(lead) => Some((&mut lead.run, "lead")),
        Command::Once(once) => Some((&mut once.run, "once")),
        _ => None,
    };
    let Some((run, name)) = running else { return Ok(cli) };
    run.inherited = inherited(&cli.global);
    run.settle(name, &words).map_err(|message| {
        let mut command = Cli::command();
        let run = command.find_subcommand_mut(name);
        run.map_or_else(Cli::command, |run| run.clone()).error(ErrorKind::MissingRequiredArgument, message)
    })?;
    Ok(cli)
}

/// clap suggests no correction for a mistyped option if a command may follow. Parses the option alone to get
/// the suggestion.
fn unknown_option(error: clap::Error) -> clap::Error {
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) if word.starts_with('-') => {
            let alone = Cli::try_parse_from(["redsync", "run", word]).err();
            alone.filter(|alone| alone.get(ContextKind::SuggestedArg).is_some()).unwrap_or(error)
        }
        _ => error,
    }
}

impl RunArgs {
    /// The names of all locks, in the order of the command line.
    pub(crate) fn names(&self) -> Vec<&str> {
        std::iter::once(&self.name).chain(&self.and).map(String::as_str).collect()
    }

    /// The guards of these locks in the same order, or those of the slots.
    pub(crate) fn in_order<'a>(&self, guards: &'a Guards) -> Vec<&'a Guard> {
        match self.slots {
            None => self.names().into_iter().filter_map(|name| guards.get(name)).collect(),
            Some(_) => guards.iter().collect(),
        }
    }

    /// Checks that there is exactly one command, and turns `-c TEXT` into one. `words` is the whole command
    /// line, and `subcommand` is `run`, `lead` or `once`.
    fn settle(&mut self, subcommand: &str, words: &[OsString]) -> Result<(), String> {
        let name = &self.name;
        // The command is the last part of the line. If `--` comes directly before NAME, the user forgot the
        // name: `run -- true`.
        let own = &words[..words.len().saturating_sub(self.command.len())];
        if self.shell.is_none() && own.iter().nth_back(1).is_some_and(|word| word == "--") {
            return Err(format!(
                "there is no lock name before `--`; write `redsync {subcommand} NAME -- {name} …`"
            ));
        }
        match (self.shell.take(), self.command.first()) {
            (None, Some(_)) => {}
            (Some(text), None) => self.command = vec!["sh".into(), "-c".into(), text],
            (None, None) => {
                return Err(format!(
                    "there is no command to run under lock '{name}'; write `redsync {subcommand} {name} COMMAND` or \
                     `redsync {subcommand} {name} -c 'SHELL TEXT'`"
                ));
            }
            (Some(_), Some(word)) => {
                return Err(format!(
                    "'{}' follows the lock's name, but -c TEXT is the whole command; put all of it into TEXT",
                    word.display()
                ));
            }
        }
        Ok(())
    }
}

/// Parses a share between 0 and 1, exclusive.
fn factor(text: &str) -> Result<f64, String> {
    let factor: f64 = text.parse().map_err(|_| "it is not a number; write 0.05 for 5 %".to_owned())?;
    if factor > 0.0 && factor < 1.0 { Ok(factor) } else { Err(format!("{factor} is not between 0 and 1")) }
}

/// Prints the help or version that the user asked for, or the usage error on one line.
pub(crate) fn explain(error: &clap::Error) -> Exit {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match error.print() {
            Ok(()) => Exit::Success,
            Err(_) => Exit::Failure,
        },
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            Exit::Usage
        }
        _ => {
            let json =
                env::args_os().take_while(|argument| argument != "--").any(|argument| argument == "--json");
            Report::new(json, false).failure(&Failure::usage(message(error)))
        }
    }
}

/// Turns clap's message into one line, and hides the passwords of misplaced URLs.
fn message(error: &clap::Error) -> String {
    let text = masked(error.render().to_string());
    let (text, usage) = text.split_once("\n\nUsage:").unwrap_or((&text, ""));
    // After the program's name comes the subcommand, or something in brackets.
    let command =
        usage.split_whitespace().nth(1).filter(|word| word.starts_with(|c: char| c.is_ascii_lowercase()));
    let command = command.map(|command| format!("{command} ")).unwrap_or_default();
    let text = text.split("\n\nFor more information").next().unwrap_or_default();
    let text = text.strip_prefix("error: ").unwrap_or(text).replace("\n  tip: ", "\n\ntip: ");
    let paragraphs =
        text.split("\n\n").map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
    // For a mistyped option, clap explains how to pass it as a value. Only a command that takes nothing but a name has a use for that.
    let takes_command = ["", "run ", "lead ", "once "].contains(&&*command);
    let is_mistyped = takes_command || text.contains("tip: a similar");
    let paragraphs = paragraphs.filter_map(|paragraph| match paragraph.starts_with("tip: to pass '-") {
        false => Some(paragraph),
        true if is_mistyped => None,
        true => Some("write -- before a name that begins with -".to_owned()),
    });
    let paragraphs: Vec<String> = paragraphs.filter(|paragraph| !paragraph.is_empty()).collect();
    format!("{} (see redsync {command}--help)", paragraphs.join("; "))
}

/// Hides everything in `text` that may be a password, in whichever argument it stands.
pub(crate) fn masked(mut text: String) -> String {
    for argument in env::args_os().skip(1) {
        let argument = argument.to_string_lossy();
        let value = argument.split_once('=').map_or("", |(_, value)| value);
        for suspect in [argument.as_ref(), value] {
            // A connection string, or a password that is an option of another program.
            let is_option =
                suspect.contains('=') && (suspect.contains(',') || suspect.to_lowercase().contains("pas"));
            if is_option || suspect.contains('@') || suspect.contains("://") {
                text = text.replace(suspect, &redacted(suspect));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definitions_are_sound() {
        Cli::command().debug_assert();
    }
}
