//! The subcommands, as clap's top-level definition. Their doc comments are the help and the manual
//! page; their arguments are defined in `options`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Arg, Parser, Subcommand};
use redsync_proto::words::Topic;

use crate::cli::options::{
    AcquireArgs, AskArgs, DoctorArgs, ExtendArgs, Global, HoldArgs, JobsArgs, LeadArgs, LeaderArgs,
    LockArgs, LsArgs, OnceArgs, RunArgs, ScheduleArgs, Shell, StatusArgs, UnlockArgs,
};
use crate::version;

/// Run commands under a distributed lock, like flock(1) across machines
///
/// redsync ensures that only one process runs a job at a time. It stores its locks on one or more
/// Redis or Valkey servers, called nodes, of which a majority must agree. If a holder crashes, its
/// lock expires.
///
/// Without --node, REDSYNC_NODES or /etc/redsync/nodes, redsync uses a local file. Other users and
/// other machines can then still run the job at the same time, so `once` and `lead` refuse to
/// start.
#[derive(Debug, Parser)]
#[command(
    name = "redsync",
    version = version::text(),
    arg_required_else_help = true,
    max_term_width = 79
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: Global,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a scheduled job on only one of your machines
    ///
    /// Put the same line in the crontab of every machine, and repeat its schedule in --schedule.
    /// One machine runs the command under the lock NAME, as `run` does. The others wait for it to
    /// finish, then exit with 0 without running it. If the command fails or its machine crashes,
    /// the next machine runs it. After SIGTERM, SIGINT or SIGQUIT, a command counts as failed even
    /// if it exits with 0, and redsync then exits with 128 plus the number of the signal.
    ///
    /// Each call counts towards the most recent scheduled time, or the next one if that is at most
    /// 30s away (less for a job that runs more often than every five minutes). If the job has
    /// already run for that time, redsync prints who ran it, unless you pass --quiet.
    ///
    /// The nodes keep a record of the last run, which `redsync jobs` shows. In case they lose it,
    /// this machine also keeps a local record. Unless you pass --at-most-once, only its pauses
    /// and skips count if the servers are on loopback, and nothing does if the restart guard is
    /// turned off.
    ///
    /// To retry a failed run, repeat the `once` command. If it has --at-most-once, run `redsync
    /// jobs --retry NAME` first. To repeat a run that has succeeded, use `redsync run NAME --
    /// COMMAND`.
    #[command(
        override_usage = "redsync once [OPTIONS] --schedule CRON NAME [--] COMMAND [ARGS]...\n       \
                          redsync once [OPTIONS] --every DUR NAME [--] COMMAND [ARGS]...",
        mut_args(hide_run_only),
        mut_arg("wait", describe_once_wait)
    )]
    Once(OnceArgs),
    /// List scheduled jobs, or retry, skip or pause one
    ///
    /// A job is failed if an attempt failed or crashed, and none has succeeded since. It is overdue
    /// if it has not started within --grace of its scheduled time. It is unknown if the nodes have
    /// lost the outcome of its last scheduled run. Such jobs are listed first.
    ///
    /// The list includes jobs from `once --schedule` and from the library, but not from `once
    /// --every`. A job disappears if the nodes lose their data, or 30 days after it was next due. A
    /// monitor should therefore name the jobs that it expects.
    ///
    /// A retry, a skip or a pause applies to all machines. A job with --every can be retried or
    /// paused, but not skipped.
    Jobs(JobsArgs),
    /// Print the next times at which a cron schedule is due
    ///
    /// Each line shows the time in the schedule's time zone and in UTC. redsync does not contact
    /// any node.
    Schedule(ScheduleArgs),
    /// Run a command while holding a lock
    ///
    /// redsync waits for the lock NAME, runs the command, releases the lock, and exits with the
    /// command's exit code. It renews the lock for as long as the command runs. If renewal fails,
    /// it tries to stop the command and its child processes before the lock expires, first with
    /// SIGTERM and then with SIGKILL.
    ///
    /// The command begins after `--`, or at the first word after NAME that is not an option.
    /// Everything from there on is passed to the command. If NAME begins with `-`, put `--` before
    /// NAME.
    ///
    /// redsync forwards signals to the command. The man page explains how, and which processes
    /// redsync cannot stop.
    #[command(
        override_usage = "redsync run [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                          redsync run [OPTIONS] NAME -c TEXT"
    )]
    Run(RunArgs),
    /// Keep a service running on one machine at a time
    ///
    /// Start this on every machine. One candidate becomes the leader, and runs the command under
    /// the lock NAME, as `run` does. The others wait. If the leader crashes, the next candidate
    /// takes over when the lock expires.
    ///
    /// If the leader loses the lock, redsync stops the command and becomes a candidate again. It
    /// keeps trying through an outage of the nodes.
    ///
    /// If the command exits by itself, with any code, redsync stops its remaining processes and
    /// lets the next candidate lead. A service that fails on one machine therefore moves to
    /// another. The former leader becomes a candidate again after 1s. This backoff doubles, up to
    /// 1m, each time the command runs for less than a minute.
    ///
    /// SIGINT, SIGTERM and SIGQUIT are forwarded to the command, and redsync then exits when the
    /// command does.
    ///
    /// `redsync leader NAME` prints the leader's --owner, so set that to an address if others need
    /// to find the leader. REDSYNC_FENCE contains the leader's term, a number that grows with each
    /// new leader.
    #[command(
        override_usage = "redsync lead [OPTIONS] NAME [--] COMMAND [ARGS]...\n       \
                          redsync lead [OPTIONS] NAME -c TEXT",
        mut_args(hide_run_only),
        mut_arg("no_fence", |option| option.hide(true)),
        mut_arg("on_lost", |option| option.hide(true)),
        mut_arg("owner", |option| option.hide_short_help(false))
    )]
    Lead(LeadArgs),
    /// Print the current leader
    ///
    /// This prints the --owner that the leader passed to `redsync lead`. If there is no leader,
    /// stdout is empty, except with --json.
    ///
    /// The leader can change at any moment. Use the answer to find the leader, not to decide who
    /// may write.
    ///
    /// With --json, `state` is led, vacant or unknown, and `term` grows with each new leader. It
    /// is null if the nodes agree on the leader but not on its term.
    Leader(LeaderArgs),
    /// Hold a lock on behalf of a program in any language
    ///
    /// Start redsync as a child process. It takes the lock, renews it, and prints one line of JSON
    /// for each `event`: held (with `fence`, `expiry_ms` and `scope`), at_risk, renewed (no longer
    /// at risk) or lost.
    ///
    /// Begin your work after held. After lost, you have `valid_for_ms` to stop, which is at most a
    /// sixth of the expiry or 2s, whichever is shorter. If stdout closes, treat the lock as lost
    /// too. If you stop reading and the pipe fills up, redsync drops events.
    ///
    /// To release the lock, write the line `release` to redsync's stdin. Closing stdin also works,
    /// but is less reliable, because a child of your program may keep the pipe open. With
    /// --lock-delay, closing stdin without writing anything counts as a crash, so the delay
    /// applies.
    ///
    /// If the nodes do not respond to the release, redsync warns, leaves the lock to expire, and
    /// still exits with 0. It also leaves the lock to expire when it exits with 74.
    ///
    /// stdin must be a pipe, a socket or a terminal. SIGTERM, SIGINT or SIGHUP cancels the wait for
    /// the lock. Once redsync holds the lock, it keeps it after these signals so that your program
    /// can finish, unless stdin is a terminal.
    #[command(override_usage = "redsync hold [OPTIONS] NAME")]
    Hold(HoldArgs),
    /// Take a lock and print a lease for `extend` and `unlock`
    ///
    /// The lease is one line of text that proves you hold the lock. It includes the fencing token,
    /// which --json also shows separately. Always check the exit code, because redsync prints no
    /// lease if it does not get the lock.
    ///
    /// Nothing renews this lock, and nothing stops your script when it expires. Prefer `redsync
    /// run` where you can.
    ///
    /// `lock` fails if stdout is closed, because you need the lease to release the lock. To hold a
    /// lock until it expires, redirect stdout to /dev/null.
    #[command(override_usage = "redsync lock [OPTIONS] NAME")]
    Lock(LockArgs),
    /// Renew a lock that you took with `lock`
    ///
    /// This resets the lock's TTL to its full expiry, and prints the lease again. It fails if the
    /// lock has already expired, and does not wait for nodes that are down.
    Extend(ExtendArgs),
    /// Release a lock, or take it from its holder with --force
    ///
    /// Pass the lease that `redsync lock` printed. If a holder hangs or has been abandoned, pass
    /// --force and the name of the lock instead. Either way, the next waiter gets the lock.
    ///
    /// --force does not stop the former holder, so two clients may work at the same time. The
    /// holder finds out at its next renewal, within a third of its expiry (2.7s by default), and
    /// `run` then stops its command. A holder that does not renew never finds out. redsync prints a
    /// fencing token: any write with a smaller one comes from a former holder.
    ///
    /// Check the name before you use --force. redsync cannot tell another library's lock from your
    /// application's data, and would delete that data.
    ///
    /// redsync waits for every node, so that the lock is also released on distant ones. If a node
    /// hangs, it gives up after a fortieth of the expiry, or about 2s at most.
    Unlock(UnlockArgs),
    /// Ask the holder of a lock to release it
    ///
    /// The holder decides whether to do so. It sees the request only if it was started with
    /// --ask-signal, or listens for requests through the library. To take the lock from a holder
    /// that hangs, use `unlock --force`.
    ///
    /// redsync does not wait for the release; use `run` or `lock` for that. A request lasts for one
    /// minute, during which further requests do not change its reason.
    ///
    /// With --slots, each slot is a separate lock. To ask for slot 0, use the name
    /// '{NAME}:redsync:slot:0'.
    Ask(AskArgs),
    /// List held locks with their holders and waiters
    ///
    /// Each line shows a lock's name, its holder, how long ago the holder requested it, the time
    /// left, the latest fencing token, and the waiters.
    ///
    /// redsync scans the keys in small steps, so it does not block the server. That is slow on a
    /// server with many keys, but a pattern makes it cheaper. redsync lists up to 100,000 locks,
    /// and may miss one that changes during the scan.
    ///
    /// A lock is listed if one client holds it on a majority of nodes; -v also lists the others.
    /// The run records of `once` appear only with --all, -v, --json, or a pattern that contains
    /// `:done`.
    ///
    /// The pattern `NAME*` also lists the held slots of the semaphore NAME. Without a pattern,
    /// redsync also shows its size, and requests from `redsync ask`.
    Ls(LsArgs),
    /// Show who holds a lock and who is waiting for it
    ///
    /// The time shown is when the holder requested the lock, by its own clock, so it includes any
    /// time spent waiting. Other libraries do not record this time.
    ///
    /// For a `once` job, redsync also shows the last run. To find that of `once --every`, it scans
    /// the keys for at most 2s, except with --json or --exit-code.
    ///
    /// With --json, `state` is free, held, withheld (free, but too many nodes are in quarantine),
    /// contended (not free, but no client has a majority) or unknown.
    ///
    /// For a semaphore (`run --slots`), redsync shows the holder of each slot, and the waiters.
    /// With --json, these are in `slots`, and `state` is held if all slots are in use. The holder
    /// of the lock NAME is the first waiter.
    ///
    /// The latest fencing token is the holder's, unless the holder uses --no-fence or another
    /// library. If no majority of nodes agrees on it, redsync shows each node's counter. --json
    /// always includes the counters.
    Status(StatusArgs),
    /// Check that the nodes can store locks, and suggest fixes
    ///
    /// redsync checks all nodes in parallel, and changes no settings. Once connected, each server
    /// has 6s to complete the checks, or 15 request timeouts if that is longer.
    ///
    /// An error means that the node cannot grant locks, and a warning that it may lose them. A note
    /// is a limit, or a risk that depends on your setup, such as two holders after a failover. Read
    /// the notes too: they do not change the exit code, and with --quiet, redsync prints nothing
    /// unless there are errors or warnings.
    ///
    /// redsync tries every Redis command that it needs. It cannot check the user's ACL key
    /// patterns, because it does not know the names of your locks. If a pattern is missing, you get
    /// an error that names it when you take the lock.
    Doctor(DoctorArgs),
    /// Print the procedure for a change to the servers
    ///
    /// When a message advises you to change a server's settings, it ends with the topic to read, as
    /// in "(redsync explain eviction)".
    ///
    /// Three topics cover planned work: `nodes` for adding, removing or moving a node,
    /// `maintenance` for failing over, restarting or backing up a server, and `resharding` for
    /// moving a cluster's hash slots.
    ///
    /// Without a topic, redsync lists them all. It does not contact any node.
    Explain {
        /// The change to explain
        #[arg(value_parser = topic_parser())]
        topic: Option<Topic>,
    },
    /// Print a completion script for a shell
    Completions {
        /// The shell that will load the script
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
    pub(crate) const fn acquire(&self) -> Option<&AcquireArgs> {
        match self {
            Self::Run(run)
            | Self::Lead(LeadArgs { run, .. })
            | Self::Once(OnceArgs { run, .. }) => Some(&run.acquire),
            Self::Hold(HoldArgs { lock, .. }) | Self::Lock(lock) => Some(&lock.acquire),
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

/// Accepts the names of the topics, and tells them to the help and the completions.
fn topic_parser() -> impl TypedValueParser<Value = Topic> {
    PossibleValuesParser::new(Topic::ALL.map(Topic::name)).try_map(|name| {
        let topic = Topic::ALL.into_iter().find(|it| it.name() == name);
        topic.ok_or("there is no such topic")
    })
}

/// Hides the options of `run` that both `once` and `lead` refuse.
fn hide_run_only(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "shared" | "exclusive" | "and" | "slots" | "permits" | "at_least" => option.hide(true),
        _ => option,
    }
}

/// Describes `--wait` for `once`, where it has a different default.
fn describe_once_wait(wait: Arg) -> Arg {
    wait.help("Wait limit [default: until next due, 8s in an outage]")
        .long_help(
            "Wait at most this long [default: until the next scheduled time, or one period with \
             --every]\n\n\
             A number without a unit means seconds, and 0 is the same as --try. As in flock(1), \
             you can also write --timeout.\n\n\
             If too few nodes respond, redsync keeps retrying until this limit. Without --wait, it \
             keeps retrying only for the length of --expiry, so pass --wait if the job should \
             still run after an outage.",
        )
}
