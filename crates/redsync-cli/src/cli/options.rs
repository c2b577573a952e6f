//! The options and arguments of each subcommand, as clap structs whose doc comments are the help.
//! The end of the file has the value parsers, and the checks that clap cannot express.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, ValueEnum};
use redsync::node::{OwnerLabel, Payload};
use redsync::{Guard, Guards, InvalidOption};
use rustix::process::Signal;

use crate::report::Report;
use crate::text::names::for_shell;
use crate::text::secrets::masked;
use crate::text::{duration, messages};

/// The options of all commands.
#[derive(Debug, Args)]
pub(crate) struct Global {
    /// A node, such as redis://HOST; repeat it for each node
    ///
    /// redis://HOST, rediss://HOST (TLS), valkey://HOST, redis+unix:///PATH,
    /// redis+sentinel://HOST,HOST/NAME or sqlite:///PATH. Use the same nodes on all machines: 1, 3
    /// or 5 as a rule, and 256 at most.
    ///
    /// A sqlite file belongs to its user. sqlite:///PATH?mode=0660 shares it with the file's group,
    /// mode=0666 with all users. Its path stands as it is: write a blank, not %20.
    ///
    /// Other users can see a password on the command line; /etc/redsync/nodes and REDSYNC_NODES
    /// hide it. Percent-encode special characters in a password: a comma is %2C, an @ is %40.
    #[arg(long = "node", value_name = "URL", global = true)]
    pub(crate) nodes: Vec<String>,
    /// Lock for all users of this machine, without nodes
    ///
    /// Without nodes and without --machine, a lock excludes only processes of the same user on this
    /// machine. With --machine, the store is /run/lock/redsync (on macOS: /var/tmp/redsync), and
    /// every user can take and release its locks. REDSYNC_MACHINE=1 does the same. --node and
    /// --machine exclude each other. Both override the environment and /etc/redsync/nodes.
    #[arg(long, global = true)]
    pub(crate) machine: bool,
    /// Begin the key of each lock with TEXT, such as lock:
    ///
    /// The key is TEXT and then the name. Use it to keep locks apart from other data, or several
    /// environments apart on one server. Names, patterns and leases are always without it, so pass
    /// the same prefix to every command. `ls` shows only the locks within it.
    #[arg(long, value_name = "TEXT", global = true)]
    pub(crate) prefix: Option<String>,
    /// Ignore the votes of restarted nodes [default: on with several nodes]
    ///
    /// A restarted node may have forgotten the holder. Its vote does not count until it has been up
    /// for about a second longer than the lock's expiry, or than --at-least. After all nodes start
    /// together, the first lock therefore takes as long. Use `off` only for servers that keep every
    /// write through a restart (appendfsync always).
    #[arg(
        long,
        value_name = "on|off",
        value_enum,
        hide_possible_values = true,
        global = true
    )]
    pub(crate) restart_guard: Option<Switch>,
    /// The longest expiry of any client [default: 10s with failovers]
    ///
    /// After a failover, the new server may have forgotten the holder. Its vote does not count for
    /// this long. Set the same value on all machines. A longer --expiry is refused. Independent
    /// servers have no such limit unless you set one.
    #[arg(long, value_name = "DUR", value_parser = duration::parse, global = true)]
    pub(crate) max_expiry: Option<Duration>,
    /// Print results on stdout and errors on stderr as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print only errors and warnings
    ///
    /// A taken lock shows only in the exit code. redsync names a lasting risk, such as a server
    /// that evicts keys, the first time, and again when it changes.
    #[arg(long, short, global = true)]
    pub(crate) quiet: bool,
    /// Also print the nodes, and the holder during a wait
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
}

impl Global {
    /// Returns how to print results and messages.
    pub(crate) const fn report(&self) -> Report {
        Report {
            json: self.json,
            quiet: self.quiet,
            verbose: self.verbose,
        }
    }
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
    /// The command starts when redsync has all locks, and loses all if it loses one. The order of
    /// the names does not matter: commands that name their locks in this way never wait for each
    /// other in a circle.
    ///
    /// Each lock has its own fence. REDSYNC_FENCE belongs to the first name, REDSYNC_FENCE_2 to the
    /// first --and, REDSYNC_FENCE_3 to the second.
    #[arg(long = "and", value_name = "NAME")]
    pub(crate) and: Vec<String>,
    /// Let up to K commands run at a time, instead of one: 1 to 256
    ///
    /// Each command has a slot, whose number from 0 on is in REDSYNC_SLOT. No two commands have the
    /// same slot at a time: use it to choose a port or a directory. A command that finds all slots
    /// taken waits, in the order of arrival.
    ///
    /// Pass the same K everywhere. The nodes keep it until the last command has ended, and for one
    /// expiry more. Until then, redsync refuses any other K. But a command without --slots runs
    /// beside those with it, and keeps waiters from free slots: all hosts must pass --slots.
    /// REDSYNC_FENCE orders the commands of one slot only.
    ///
    /// Do not wait for a slot of NAME in a command that has one: several such commands can wait for
    /// each other for ever.
    #[arg(long, value_name = "K", conflicts_with_all = ["and", "shared"])]
    pub(crate) slots: Option<u32>,
    /// With --slots: take N slots for this command [default: 1]
    ///
    /// The command starts when it has all of them. Those that come later wait until then.
    #[arg(long, value_name = "N", requires = "slots")]
    pub(crate) permits: Option<u32>,
    #[command(flatten)]
    pub(crate) acquire: AcquireArgs,
    /// If the lock is lost: terminate the command, or warn
    #[arg(long, value_name = "WHAT", value_enum, default_value_t = OnLost::Terminate)]
    pub(crate) on_lost: OnLost,
    /// Signal the command, once, after `redsync ask`
    ///
    /// redsync then asks the nodes once a second, and prints who asks. The signals are those of
    /// --warn-signal, and go to the same processes. Without this option, nobody hears of the
    /// request.
    #[arg(long, value_name = "SIG", value_parser = signal)]
    pub(crate) ask_signal: Option<Signal>,
    /// Signal the command, once, when its lock is at risk
    ///
    /// SIG is HUP, INT, QUIT, USR1, USR2, ALRM, TERM or WINCH.
    ///
    /// The lock is at risk when less than half of its expiry is left and renewal fails, or ends
    /// because of --max-hold. The command can then save its state. SIGTERM follows when a sixth is
    /// left, unless a later renewal succeeds. A lock can also be lost without this warning.
    ///
    /// TERM, INT, QUIT and HUP go to all processes of the command, unless --signal-command-only.
    /// The others go to the command alone.
    #[arg(long, value_name = "SIG", value_parser = signal)]
    pub(crate) warn_signal: Option<Signal>,
    /// Forward signals to the command alone, not to its children
    ///
    /// Use it for a service that manages its own workers, such as gunicorn or Celery. If a signal
    /// ends the command, its remaining processes get SIGTERM. While redsync waits for the lock, it
    /// ignores USR1 and USR2, and without a terminal also HUP.
    #[arg(long)]
    pub(crate) signal_command_only: bool,
    /// Run `sh -c TEXT` instead of COMMAND
    ///
    /// No more words may follow, as with flock(1). But the shell is always sh, while flock uses
    /// $SHELL.
    #[arg(short = 'c', long = "command", id = "TEXT", value_name = "TEXT")]
    shell: Option<OsString>,
    /// The longest time to hold the lock [default: no limit]
    ///
    /// It begins when redsync gets the lock, and is at least the expiry. Shortly before its end,
    /// redsync ends the command as if the lock were lost, and exits with 74. Use it for a command
    /// that may hang and keep its lock.
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) max_hold: Option<Duration>,
    /// The shortest time to keep the lock closed
    ///
    /// It begins when redsync gets the lock. If the command ends earlier, redsync exits at once,
    /// and the nodes keep the lock closed for the rest. Use it for a short job that many machines
    /// start at the same time: the others then give up (--try, --wait) instead of running it again.
    /// `once` runs a job once in each period.
    ///
    /// A restarted node may have forgotten a closed lock, so its vote does not count for this time.
    /// A command that uses the same lock without --at-least needs --max-expiry DUR instead.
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
#[command(group = ArgGroup::new("when").args(["schedule", "every"]).required(true))]
pub(crate) struct OnceArgs {
    /// The times of the job, as in a crontab: '30 2 * * *' or @daily
    ///
    /// Five fields, or six with seconds in front. The time zone is that of a prefix such as
    /// 'TZ=Europe/Berlin ', else the variable TZ, else the system's.
    #[arg(long, value_name = "CRON")]
    pub(crate) schedule: Option<String>,
    /// Without a schedule: the shortest gap between two planned starts
    ///
    /// In whole seconds. It counts from the call that last ran the command. The command is also due
    /// after more than two thirds of it, if no call was skipped lately. So a daily command runs
    /// every day, even after random delays.
    #[arg(long, value_name = "DUR", value_parser = period)]
    pub(crate) every: Option<Duration>,
    /// Record the run before the command starts, so that a failure does not repeat it
    ///
    /// By default, redsync records the run after it has succeeded. If redsync cannot write the
    /// record, the command runs again. With this option, a command that fails or crashes does not
    /// run again until it is due.
    #[arg(long)]
    pub(crate) at_most_once: bool,
    /// Exit with CODE, from 0 to 255, if the command has already run [default: 0]
    #[arg(long, value_name = "CODE")]
    pub(crate) skipped: Option<u8>,
    /// Whether to run the command if restarted nodes may have forgotten its run
    ///
    /// With --schedule, that is so if most nodes have started since five minutes before the
    /// scheduled time. By default, the command then runs, or with --at-most-once, redsync exits
    /// with 69. With --every, the default is 69, for up to two thirds of a period. redsync warns if
    /// a run or a skip rests on a guess, also with --quiet.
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
    /// Print a line for each change, until redsync is ended; an empty line means that no leader is
    /// known
    ///
    /// redsync asks the nodes every second. It may miss a leader for a shorter time, but never goes
    /// back to an earlier one.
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

#[derive(Debug, Args)]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    /// The longest time to hold the lock [default: no limit]
    ///
    /// It begins when redsync gets the lock, and is at least the expiry. Shortly before its end,
    /// redsync reports the lock as lost, and exits with 74. Use it for a program that may hang and
    /// keep its lock.
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) max_hold: Option<Duration>,
}

/// Options of the commands that take a lock.
#[derive(Debug, Args)]
pub(crate) struct AcquireArgs {
    /// How long the lock lasts without renewal [default: 8s]
    #[arg(long, value_name = "DUR", value_parser = duration::parse)]
    pub(crate) expiry: Option<Duration>,
    /// How much longer the lock stays closed if its holder loses it [default: 0s]
    ///
    /// A holder loses the lock if it crashes, if its machine is suspended, or if renewal fails.
    /// Requests that it has sent then have this time to arrive. Use it for mail, printers and other
    /// services that cannot compare fences. A normal release opens the lock at once.
    #[arg(long, value_name = "DUR", value_parser = duration::parse_or_zero)]
    pub(crate) lock_delay: Option<Duration>,
    /// A node's time to answer, as a share of the expiry [default: 0.05]
    ///
    /// F is between 0 and 1. The time is at least 50ms and at most 2s, and never longer than the
    /// expiry. Use a larger share for short locks on slow networks or busy machines. If all nodes
    /// are files on this machine, the default is 0.25.
    #[arg(long, value_name = "F", value_parser = factor)]
    pub(crate) timeout_factor: Option<f64>,
    /// Wait at most this long; 0 means --try [default: no limit]
    ///
    /// A number without a unit means seconds. --timeout is the same, as in flock(1).
    ///
    /// Nodes serve waiters in the order of arrival. While too few nodes answer, redsync retries
    /// until this limit, and then exits with 69. Without --wait, it retries for one expiry.
    #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration::parse_wait, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit at once if the lock is taken
    ///
    /// --nb and --nonblock are the same, as in flock(1).
    #[arg(short = 'n', long = "try", aliases = ["nb", "nonblock", "nonblocking"], id = "no_wait")]
    no_wait: bool,
    /// Take the lock as a reader, beside other readers only
    ///
    /// Use it for commands that only read, next to others that write without --shared. All wait in
    /// one queue, so a stream of readers does not keep a writer out. A reader that crashes keeps
    /// writers out until its own lease expires. To write, release the lock and take it again
    /// without --shared.
    #[arg(short, long, overrides_with = "exclusive")]
    pub(crate) shared: bool,
    /// Take the lock alone, which is the default
    ///
    /// -e is the same, as in flock(1). Of --shared and --exclusive, the last one counts.
    #[arg(short = 'x', short_alias = 'e', long, overrides_with_all = ["shared", "exclusive"])]
    exclusive: bool,
    /// Exit with N, 0 to 255, if the lock stays taken [default: 75]
    #[arg(short = 'E', long, value_name = "N")]
    pub(crate) conflict_exit_code: Option<u8>,
    /// This client's name in `status` [default: HOST:PID]
    ///
    /// Blanks become `-`.
    #[arg(long, value_name = "TEXT", value_parser = owner)]
    pub(crate) owner: Option<String>,
    /// A note for `status` and `ls`: up to 256 bytes
    #[arg(long, value_name = "TEXT", value_parser = |text: &str| Payload::new(text))]
    pub(crate) payload: Option<Payload>,
    /// Take the lock without a fence
    ///
    /// A fence is a number that grows with every holder of the lock. A resource can refuse a fence
    /// smaller than the largest it has seen. It thereby rejects late writes from a command that was
    /// paused while others held the lock.
    ///
    /// Each lock name costs every node one small key, kept for 30 days after its last use. Use
    /// --no-fence if you use millions of names only once, or if a counter is broken and you need
    /// the lock now.
    #[arg(long)]
    pub(crate) no_fence: bool,
    #[command(flatten)]
    pub(crate) release: ReleaseArgs,
}

impl AcquireArgs {
    /// Returns true if the client makes a single attempt.
    pub(crate) fn gives_up_at_once(&self) -> bool {
        self.no_wait || self.wait.is_some_and(|wait| wait.is_zero())
    }
}

/// Parses an owner label. Joins its words with `-`, because a space ends the label in messages.
fn owner(text: &str) -> Result<String, InvalidOption> {
    let words: Vec<&str> = text.split_whitespace().collect();
    OwnerLabel::new(words.join("-")).map(|label| label.as_str().to_owned())
}

/// Options of the commands that release a lock.
#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Release the lock without handing it to the next waiter
    ///
    /// Programs that use other libraries poll. They may starve on a lock that redsync clients hand
    /// over. If such programs share a busy lock with redsync, pass --barging to every `run`, `lock`
    /// and `unlock` of it.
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
pub(crate) struct JobsArgs {
    /// The names to list [default: all]
    #[arg(value_name = "PATTERN")]
    pub(crate) patterns: Vec<String>,
    /// Exit with 1 if a job is failed or overdue, or a pattern matches none
    ///
    /// Any other code but 0 means that there is no answer, such as 69 if too few nodes respond.
    #[arg(long)]
    pub(crate) check: bool,
    /// How late a job may start before it is overdue
    ///
    /// Runs never overlap, so this must be longer than the longest run, plus any random delay of
    /// its start.
    #[arg(long, value_name = "DUR", value_parser = duration::parse, default_value = "5m")]
    pub(crate) grace: Duration,
    /// Print a gauge for each job, for a textfile collector of Prometheus
    #[arg(long, conflicts_with = "json")]
    pub(crate) prometheus: bool,
    /// Take a retired job off the list, until it next starts
    #[arg(long, value_name = "NAME", conflicts_with_all = ["patterns", "check", "prometheus"])]
    pub(crate) forget: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    /// The schedule in quotes, as for `once --schedule`
    #[arg(value_name = "CRON")]
    pub(crate) schedule: String,
    /// How many times to print
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) count: u16,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// The lock's name
    pub(crate) name: String,
    /// Exit with 0 if the lock is held, 1 if it is free, 75 if it is contended or withheld
    ///
    /// With slots: 0 if all are taken, 1 if one is free.
    ///
    /// Any other code means that there is no answer: 69, 73, 77 and 78 as always, and 71 if redsync
    /// cannot write its output or open files.
    #[arg(long)]
    pub(crate) exit_code: bool,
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

impl RunArgs {
    /// Returns the names of all locks, in command-line order.
    pub(crate) fn names(&self) -> Vec<&str> {
        std::iter::once(&self.name)
            .chain(&self.and)
            .map(String::as_str)
            .collect()
    }

    /// Returns the guards of the locks in command-line order, or the guards of the slots.
    pub(crate) fn ordered_guards<'a>(&self, guards: &'a Guards) -> Vec<&'a Guard> {
        match self.slots {
            None => self
                .names()
                .into_iter()
                .filter_map(|name| guards.get(name))
                .collect(),
            Some(_) => guards.iter().collect(),
        }
    }

    /// Returns the lock's name for a usage error: as text, and as the words of a suggested command.
    pub(super) fn name_in_usage(&self) -> (String, String) {
        let shown = messages::abbreviate(&masked(self.name.clone()));
        let word = if shown == self.name {
            for_shell(&shown)
        } else {
            "NAME".to_owned()
        };
        let words = if shown.starts_with('-') {
            format!("-- {word}")
        } else {
            word
        };
        (shown, words)
    }

    pub(super) fn has_command(&self) -> bool {
        self.shell.is_some() || !self.command.is_empty()
    }

    /// Checks that there is exactly one command, and turns `-c TEXT` into one. `words` is the whole
    /// command line, and `subcommand` is `run`, `lead` or `once`.
    pub(super) fn resolve_command(
        &mut self,
        subcommand: &str,
        words: &[OsString],
    ) -> Result<(), String> {
        let (shown, name) = self.name_in_usage();

        // The command is the last part of the line. After a `--` before NAME, clap treats all
        // remaining words as the command.
        let own_words = &words[..words.len().saturating_sub(self.command.len())];
        let name_follows_dashes = own_words
            .iter()
            .nth_back(1)
            .is_some_and(|word| word == "--");
        if self.shell.is_none() && name_follows_dashes {
            match self.command.as_slice() {
                [first, ..] if first == "--" => drop(self.command.remove(0)),
                [first, _, ..] if first == "-c" || first == "--command" => {
                    self.shell = self.command.drain(..2).nth(1);
                }
                _ if self.name.starts_with('-') => {}
                // The user forgot the name: `run -- make report`.
                _ => {
                    let program = if shown == self.name { &name } else { "COMMAND" };
                    return Err(format!(
                        "there is no lock name before `--`; write `redsync {subcommand} NAME -- {program} …`"
                    ));
                }
            }
        }

        match (self.shell.take(), self.command.first()) {
            (None, Some(_)) => {}
            (Some(text), None) => self.command = vec!["sh".into(), "-c".into(), text],
            (None, None) => {
                return Err(format!(
                    "there is no command to run under lock {shown:?}; write `redsync {subcommand} {name} COMMAND` or \
                     `redsync {subcommand} {name} -c 'SHELL TEXT'`"
                ));
            }
            (Some(_), Some(word)) => {
                return Err(format!(
                    "{:?} follows the lock's name, but -c TEXT is the whole command; put all of it into TEXT",
                    masked(word.to_string_lossy().into_owned())
                ));
            }
        }

        Ok(())
    }
}

/// Parses the value of `--every`.
fn period(text: &str) -> Result<Duration, String> {
    let is_schedule = text.contains(['@', '*']) || text.split_whitespace().count() >= 5;
    duration::parse(text).map_err(|reason| {
        if is_schedule {
            "that is a schedule; write --schedule in place of --every".to_owned()
        } else {
            reason
        }
    })
}

/// Parses a share between 0 and 1, exclusive.
fn factor(text: &str) -> Result<f64, String> {
    let factor: f64 = text
        .parse()
        .map_err(|_| "it is not a number; write 0.05 for 5 %".to_owned())?;

    if factor > 0.0 && factor < 1.0 {
        Ok(factor)
    } else {
        Err(format!("{factor} is not between 0 and 1"))
    }
}

/// Parses the name of a signal that a command can handle, with or without SIG.
fn signal(text: &str) -> Result<Signal, String> {
    let name = text.to_ascii_uppercase();
    match name.strip_prefix("SIG").unwrap_or(&name) {
        "HUP" => Ok(Signal::HUP),
        "INT" => Ok(Signal::INT),
        "QUIT" => Ok(Signal::QUIT),
        "USR1" => Ok(Signal::USR1),
        "USR2" => Ok(Signal::USR2),
        "ALRM" => Ok(Signal::ALARM),
        "TERM" => Ok(Signal::TERM),
        "WINCH" => Ok(Signal::WINCH),
        _ => Err("it is none of HUP, INT, QUIT, USR1, USR2, ALRM, TERM and WINCH".into()),
    }
}
