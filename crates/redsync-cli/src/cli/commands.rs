//! The subcommands, as clap's top-level definition. Their doc comments are the help and the manual
//! page; their arguments are defined in `options`.

use clap::{Parser, Subcommand};

use crate::cli::options::{
    AcquireArgs, AskArgs, ExtendArgs, Global, HoldArgs, JobsArgs, LeadArgs, LeaderArgs, LockArgs,
    LsArgs, OnceArgs, RunArgs, ScheduleArgs, Shell, StatusArgs, UnlockArgs,
};
use crate::version;

/// Run a command while holding a lock: flock(1) for a fleet
///
/// A lock has a name and at most one holder. Nodes keep it: Redis or Valkey servers, of which a
/// majority must agree, or a file on this machine. If the holder stops renewing the lock, it
/// expires.
#[derive(Debug, Parser)]
#[command(
    name = "redsync",
    version = version::text(),
    arg_required_else_help = true,
    max_term_width = 100
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: Global,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command once at each scheduled time, over all machines
    ///
    /// Put the same line into the crontab of all machines, and repeat its schedule in --schedule.
    /// One of them runs the command, as `run` does, under the lock NAME. The others wait until it
    /// has ended, and then exit with 0 without running it. If it fails or its machine crashes, the
    /// next one runs it. A command that exits with 0 counts as done, even after SIGTERM.
    ///
    /// A call belongs to the latest scheduled time, or to the next if that is at most 30s away. The
    /// command finds that time in REDSYNC_SCHEDULED. If it has run already, redsync says who ran
    /// it; --quiet hides that. Without --wait, a caller that still waits at the next time exits
    /// with 75, or with --every after one period.
    ///
    /// The nodes keep a record of the last run, and `redsync jobs` shows how it ended. FLUSHDB and
    /// eviction remove it without a trace. To repeat a job by hand, use `redsync run NAME`.
    #[command(override_usage = "redsync once [OPTIONS] --schedule CRON NAME [--] COMMAND [ARGS]...\n       \
                                redsync once [OPTIONS] --every DUR NAME [--] COMMAND [ARGS]...",
              mut_arg("wait", |wait| wait.help("Wait at most this long [default: until the next time, or one period]")),
              mut_arg("shared", |shared| shared.hide(true)), mut_arg("exclusive", |exclusive| exclusive.hide(true)),
              mut_arg("at_least", |at_least| at_least.hide(true)), mut_arg("and", |and| and.hide(true)),
              mut_arg("slots", |slots| slots.hide(true)), mut_arg("permits", |permits| permits.hide(true)))]
    Once(OnceArgs),
    /// List the scheduled jobs: ok, running, failed or overdue
    ///
    /// A job is failed if an attempt has failed or crashed, and none has succeeded since. It is
    /// overdue if its next time has not started within --grace. Jobs in trouble come first.
    ///
    /// The list has the jobs of `once --schedule` and of the library, but not those of
    /// `once --every`. A job vanishes if the nodes lose their data, and 30 days after its next
    /// time. So name your jobs in a monitor: `redsync jobs --check dump sync`.
    ///
    /// Patterns are those of `ls`. A plain name needs no scan of the keys, so it also works behind
    /// a proxy.
    Jobs(JobsArgs),
    /// Print the next times of a schedule
    ///
    /// Each line has the time in the schedule's zone, and in UTC. This needs no nodes.
    Schedule(ScheduleArgs),
    /// Run a command under the lock, and exit with its status
    ///
    /// The command begins at the first word after NAME that is not an option of redsync. All
    /// further words belong to the command, even if they look like options of redsync. Write `--`
    /// before a command whose name begins with `-`, and also before a NAME that does.
    ///
    /// redsync renews the lock while the command runs, and releases it afterwards.
    ///
    /// If renewal fails, redsync tries to end the command and its child processes before the lock
    /// expires. It sends SIGTERM when a sixth of the expiry is left (at most 2s), and SIGKILL when
    /// a twentieth is left (at most 500ms). This includes processes in other sessions (su, setsid,
    /// daemons), as long as the command itself runs. If the lock is already lost, SIGKILL follows
    /// SIGTERM at once. With --on-lost warn, the command continues without the lock.
    ///
    /// A hung minority of nodes delays neither the start nor the end. At the end, redsync waits for
    /// such a node for 25ms, or as long as the other nodes took to answer at the start (at most
    /// 500ms). A lease that the node does not release by then expires.
    ///
    /// An ordinary user cannot signal a command that runs as another user (sudo, setuid). If the
    /// lock is lost, such a command keeps running. redsync warns, waits up to 5s for the command to
    /// end, reports its state and exits with 74. If a late renewal succeeds, redsync keeps the lock
    /// until the command ends. Run redsync itself as that user instead:
    /// `sudo redsync run NAME -- COMMAND`.
    ///
    /// A command deadlocks if it waits without limit for a lock that an enclosing `redsync run`
    /// holds. redsync refuses this with exit code 64. With --wait, it waits and exits with 75. If
    /// the enclosing command does not wait for the process, unset REDSYNC_HELD and REDSYNC_TOKEN to
    /// allow the wait.
    ///
    /// redsync forwards TERM, INT, HUP and QUIT to all of the command's processes, and USR1, USR2
    /// and WINCH to its process group. After a signal or a crash, it keeps the lock until these
    /// processes have ended, and names them. A further Ctrl-C then sends them SIGTERM, and the next
    /// one SIGKILL. On Linux, Ctrl-C, a hang-up and a crash spare daemons: orphans that have been
    /// in another session for a second.
    ///
    /// If redsync stops (Ctrl-Z, SIGSTOP), nothing renews the lock, and the command is stopped
    /// before it expires. If the lock is lost when redsync continues, it ends the command at once.
    ///
    /// If redsync itself is killed by SIGKILL, the command and all processes that it started get
    /// SIGTERM. Shortly before the lock expires, a second process of redsync (`redsync-watch`)
    /// sends SIGKILL to those that still run.
    ///
    /// This watchdog finds a process in another session (`su USER -c`, setsid) by REDSYNC_TOKEN in
    /// its environment, by its parent, or because it ran at the last renewal. It misses a process
    /// that `su - USER`, sudo or `env -i` started later, if the parent has ended. Use
    /// `runuser -u USER -- COMMAND` or `setpriv` instead: they start no session and keep the
    /// environment.
    ///
    /// redsync can be the first process of a container. It reaps orphans and forwards signals, so
    /// it needs no init such as tini.
    ///
    /// The lock does not cover processes that the command leaves in the background when it ends by
    /// itself, or that another service starts for it (docker, at, systemd-run). On Linux without
    /// /proc, it also does not cover other process groups (setsid, a shell with job control). On
    /// macOS, it may miss a process that leaves the group and loses its parent soon after its
    /// start, as a daemon does. Nothing ends the command if both processes of redsync are killed or
    /// stopped.
    #[command(
        override_usage = "redsync run [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                                redsync run [OPTIONS] NAME -c TEXT"
    )]
    Run(RunArgs),
    /// Keep a command running on one machine at a time: the leader
    ///
    /// Start it on all machines: redsync lead --owner 10.0.0.7:8080 scheduler -- ./scheduler. One
    /// candidate leads and runs the command, as `run` does, under the lock NAME. The others wait.
    /// If the leader crashes, the next one starts its command when the lock expires.
    ///
    /// If the leadership is lost, redsync ends the command in time, as `run` does, and campaigns
    /// again. It starts the command anew when it leads again. An outage of the nodes does not end
    /// redsync. With --wait or --try, redsync exits with 75 if another candidate still leads then.
    ///
    /// If the command ends by itself, with any status, redsync ends what it has left running, and
    /// the next candidate leads. A command that only fails on one machine thus moves to another.
    /// This candidate campaigns again after 1s. The pause doubles, up to 1m, as long as the command
    /// runs for less than a minute each time.
    ///
    /// SIGINT, SIGTERM and SIGQUIT go to the command, and redsync ends with it. Other candidates
    /// find the leader with `redsync leader NAME`: it prints the leader's --owner, such as an
    /// address. The command finds its term in REDSYNC_FENCE. Each leader has a larger term than all
    /// earlier ones.
    #[command(override_usage = "redsync lead [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                                redsync lead [OPTIONS] NAME -c TEXT",
              mut_arg("no_fence", |no_fence| no_fence.hide(true)), mut_arg("on_lost", |on_lost| on_lost.hide(true)),
              mut_arg("shared", |shared| shared.hide(true)), mut_arg("exclusive", |exclusive| exclusive.hide(true)),
              mut_arg("at_least", |at_least| at_least.hide(true)), mut_arg("and", |and| and.hide(true)),
              mut_arg("slots", |slots| slots.hide(true)), mut_arg("permits", |permits| permits.hide(true)))]
    Lead(LeadArgs),
    /// Print who leads: the label that the leader set with --owner
    ///
    /// The exit code is 0 if a candidate leads, 1 if none does, and 69 if no majority of nodes
    /// agrees; 73, 77 and 78 mean the same as always. Without a leader, redsync prints nothing on
    /// stdout, except with --json.
    ///
    /// The leader may have changed when the line arrives. Use it to find the leader, not to decide
    /// who may write.
    ///
    /// With --json, `state` is led, vacant or unknown, and `term` grows from leader to leader.
    Leader(LeaderArgs),
    /// Hold the lock for a program in any language, until it releases
    ///
    /// redsync renews the lock, and prints a JSON line for each `event`: held (with `fence` and
    /// `expiry_ms`), at_risk, renewed (the risk is over), and lost. After lost, the program has
    /// `valid_for_ms` to stop, and redsync exits with 74. The end of stdout also means that the
    /// lock is lost.
    ///
    /// The line `release` on stdin releases the lock, and so does the end of stdin. Write the line,
    /// because a child of your program may keep the pipe open.
    ///
    /// stdin must be a pipe, a socket or a terminal. If it closes during the wait, redsync exits
    /// with 1. A signal ends the wait, but releases the lock only at a terminal.
    #[command(override_usage = "redsync hold [OPTIONS] NAME")]
    Hold(HoldArgs),
    /// Take the lock and print its lease, for `extend` and `unlock`
    ///
    /// redsync does not renew this lock: it expires unless you extend it. Check the exit status,
    /// because redsync prints no lease if it does not get the lock. The lease contains the lock's
    /// fence; --json also shows the fence separately.
    ///
    /// `lock` fails if stdout is closed, because you cannot release the lock without its lease. To
    /// hold a lock until it expires, write `> /dev/null`.
    #[command(override_usage = "redsync lock [OPTIONS] NAME")]
    Lock(LockArgs),
    /// Extend a lease to its full expiry, counted from now, and print it
    Extend(ExtendArgs),
    /// Release a lock by its lease; with --force, take it from its holder
    ///
    /// Use --force if the holder hangs or is abandoned. redsync shows the holder and asks for
    /// confirmation, unless you pass --yes. The lock then goes to the next waiter, or is free.
    ///
    /// The former holder notices at its next renewal, after at most a third of its expiry (2.7s by
    /// default). `run` then ends its command. Until then, two clients may work at once. A holder
    /// that does not renew never notices. redsync prints a fence: writes with a smaller one come
    /// from the former holder.
    ///
    /// redsync waits for all nodes, so that no lease stays on a far one. For a hung node, it waits
    /// a fortieth of the lease's expiry, and about 2s at most.
    Unlock(UnlockArgs),
    /// Ask the holder of a lock to release it
    ///
    /// The holder decides. `redsync run --ask-signal SIG` sends a signal to its command, and a
    /// program can listen with the library. Other holders hear nothing. redsync does not wait for
    /// the release: use `run` or `lock` for that.
    ///
    /// A command with --slots holds the lock of a slot. Ask for that one: redsync ask
    /// '{NAME}:redsync:slot:0'.
    ///
    /// A request lasts a minute. If the holder was asked already, the first reason stays.
    ///
    /// The exit code is 1 if no client holds the lock. To take it from a holder that hangs, use
    /// `unlock --force`.
    Ask(AskArgs),
    /// List the held locks, with their holders and waiters
    ///
    /// redsync prints a line for each lock that one client holds on a majority of nodes: the name,
    /// the holder, the time since its request, the time left, the latest fence, and the waiters. -v
    /// adds locks that no client holds on a majority. The run records of `once` show only with
    /// --all, -v, --json, or a pattern that contains `:done`.
    ///
    /// The pattern follows Redis: * matches any text, ? one byte, [ab] one of these bytes, and \
    /// quotes the next character. Quote the pattern for the shell.
    ///
    /// The search takes small steps that do not block a server. redsync recognises a lock by its
    /// value, or by the queue or fence counter beside it. --all adds every other key that expires
    /// and has a short value.
    Ls(LsArgs),
    /// Show whether the lock is free, who holds it, and who waits for it
    ///
    /// The holder's token tells when the holder requested the lock, by its own clock. If it had to
    /// wait, it has held the lock for less long. Other libraries do not provide this time.
    ///
    /// For a job of `once`, redsync also says when it last ran, except with --json or --exit-code.
    ///
    /// With --json, `state` is free, held, withheld (free, but restarted nodes do not vote yet),
    /// contended (not free, but no client has a majority), or unknown.
    ///
    /// If NAME is used with --slots, redsync shows each slot with its holder, and who waits. With
    /// --json, they are in `slots`, and `state` is held if all are taken. The lock NAME itself then
    /// belongs to the first waiter.
    ///
    /// The latest fence belongs to the holder, if it requested one. Other libraries and --no-fence
    /// do not. redsync shows it if a majority of nodes agrees, and each node's counter otherwise.
    /// --json always includes the counters.
    Status(StatusArgs),
    /// Check whether the nodes can keep locks, and say what to change
    ///
    /// redsync asks all nodes at once, for at most 4s, and changes no setting. An error keeps a
    /// node from locking. A warning means that it may lose locks. A note needs no action. With
    /// --quiet, redsync prints only errors and warnings, and nothing if there are none.
    ///
    /// The exit code is 0 without errors and warnings. It is 1 if a majority of nodes can keep
    /// locks nevertheless. Otherwise it is the code of a command that cannot take its lock: 69, 73,
    /// 77 or 78, or 64 if a server is listed twice.
    ///
    /// redsync tries every command that it needs. It does not know the names of your locks, so it
    /// does not check the user's key patterns. A lock's own error names a missing pattern.
    Doctor,
    /// Print a completion script for a shell
    Completions {
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the manual page
    Man,
}

impl Command {
    /// Returns the arguments of a subcommand that runs a command.
    pub(crate) const fn run(&self) -> Option<&RunArgs> {
        match self {
            Self::Run(run)
            | Self::Lead(LeadArgs { run, .. })
            | Self::Once(OnceArgs { run, .. }) => Some(run),
            _ => None,
        }
    }

    /// Returns the arguments of a subcommand that takes a lock.
    pub(crate) const fn acquire(&mut self) -> Option<&mut AcquireArgs> {
        match self {
            Self::Run(run)
            | Self::Lead(LeadArgs { run, .. })
            | Self::Once(OnceArgs { run, .. }) => Some(&mut run.acquire),
            Self::Hold(HoldArgs { lock, .. }) | Self::Lock(lock) => Some(&mut lock.acquire),
            _ => None,
        }
    }

    /// Returns the names of the locks that the subcommand refers to, or the pattern of `ls`.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Run(run) => run.names(),
            Self::Lead(lead) => lead.run.names(),
            Self::Once(once) => once.run.names(),
            Self::Lock(LockArgs { name, .. })
            | Self::Hold(HoldArgs {
                lock: LockArgs { name, .. },
                ..
            })
            | Self::Leader(LeaderArgs { name, .. })
            | Self::Ask(AskArgs { name, .. })
            | Self::Status(StatusArgs { name, .. })
            | Self::Ls(LsArgs {
                pattern: Some(name),
                ..
            })
            | Self::Unlock(UnlockArgs {
                lease: name,
                force: true,
                ..
            }) => vec![name],
            _ => Vec::new(),
        }
    }
}
