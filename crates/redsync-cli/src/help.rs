//! The parts of the help that clap does not know: examples, variables and exit codes. They are
//! plain data, so that `--help` and the manual page can each lay them out in their own way.

use crate::exit::codes;

/// A word and its meaning.
pub(crate) type Row = (&'static str, &'static str);

pub(crate) type Table = &'static [Row];

/// What the help says about one subcommand, besides its description and options.
pub(crate) struct Topic {
    pub(crate) name: &'static str,
    pub(crate) group: Group,
    /// Where or when the examples work, if they do not work on their own. `tests/help.rs` runs such
    /// examples, and `tests/examples.rs` runs all others.
    pub(crate) situation: Option<&'static str>,
    /// `-h` shows only the first example.
    pub(crate) examples: &'static [Example],
    /// The variables that the subcommand reads.
    pub(crate) reads: &'static [Table],
    /// The variables that it sets for its command.
    pub(crate) sets: &'static [Table],
    pub(crate) exit_codes: Table,
}

impl Topic {
    /// Returns true if the subcommand connects to nodes.
    pub(crate) fn uses_nodes(&self) -> bool {
        self.reads.contains(&NODE_VARIABLES)
    }
}

/// The groups in which `redsync --help` lists the subcommands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    Run,
    Hold,
    Inspect,
    Other,
}

impl Group {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Run => "Run under a lock",
            Self::Hold => "Hold a lock by hand",
            Self::Inspect => "Inspect",
            Self::Other => "Other",
        }
    }
}

/// A script, and what it does. Both are already broken into lines that fit the screen.
pub(crate) struct Example {
    pub(crate) purpose: &'static str,
    pub(crate) script: &'static str,
}

/// All subcommands, in the order in which the help lists them.
pub(crate) const TOPICS: &[Topic] = &[
    ONCE,
    RUN,
    LEAD,
    HOLD,
    LOCK,
    EXTEND,
    UNLOCK,
    ASK,
    STATUS,
    LS,
    JOBS,
    LEADER,
    SCHEDULE,
    DOCTOR,
    COMPLETIONS,
    MAN,
];

/// The examples of `redsync --help`.
pub(crate) const MAIN_EXAMPLES: &[Example] = &[BACKUP, NIGHTLY_REPORT];

const BACKUP: Example = Example {
    purpose: "Run one backup at a time. A second one waits for the first to finish.",
    script: "redsync run backup -- pg_dump -f /backup/db.dump",
};

const NIGHTLY_REPORT: Example = Example {
    purpose: "Have cron start this on every machine at 02:30. Only one runs the job.\n\
              Use the full path to redsync, because cron's PATH may not include it.",
    script: "~/.cargo/bin/redsync once -q --wait 6h --schedule '30 2 * * *' report -- make",
};

const ONCE: Topic = Topic {
    name: "once",
    group: Group::Run,
    situation: None,
    examples: &[
        NIGHTLY_REPORT,
        Example {
            purpose: "Clean up once an hour, however often this is called. If the nodes may\n\
                      have forgotten the last run, clean up anyway.",
            script: "redsync once --every 1h --unknown run cleanup -- make clean",
        },
    ],
    reads: &[NODE_VARIABLES, ENCLOSING_LOCKS, TIME_ZONE],
    sets: &[LOCK_VARIABLES, ONCE_VARIABLES, INHERITED_VARIABLES],
    exit_codes: &[
        (
            "0",
            "The command succeeded, or the job has already run (see --skipped).",
        ),
        codes::FAILURE,
        codes::USAGE,
        (
            "69",
            "Too few nodes can vote, or they may have forgotten the last run.",
        ),
        codes::NO_STORE,
        codes::LOST,
        codes::TAKEN,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
        codes::NOT_EXECUTABLE,
        codes::NOT_FOUND,
        codes::SIGNAL,
        codes::COMMAND,
    ],
};

const RUN: Topic = Topic {
    name: "run",
    group: Group::Run,
    situation: None,
    examples: &[
        BACKUP,
        Example {
            purpose: "Wait up to ten minutes for the lock, then run two commands in a shell.",
            script: "redsync run --wait 10m deploy -c './deploy && ./smoke-test'",
        },
        Example {
            purpose: "In a crontab, skip the backup silently if another is running. Use the\n\
                      full path to redsync, and list the nodes in /etc/redsync/nodes.",
            script: "~/.cargo/bin/redsync run --quiet --try -E 0 backup -- ./backup.sh",
        },
    ],
    reads: &[NODE_VARIABLES, ENCLOSING_LOCKS],
    sets: &[LOCK_VARIABLES, RUN_VARIABLES, INHERITED_VARIABLES],
    exit_codes: &[
        ("0", "The command succeeded."),
        codes::FAILURE,
        codes::USAGE,
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::LOST,
        codes::TAKEN,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
        codes::NOT_EXECUTABLE,
        codes::NOT_FOUND,
        codes::SIGNAL,
        codes::COMMAND,
    ],
};

const LEAD: Topic = Topic {
    name: "lead",
    group: Group::Run,
    situation: Some("to start on every machine"),
    examples: &[
        Example {
            purpose: "Keep one scheduler running, and publish the address of its machine.",
            script: "redsync lead --owner \"$(hostname):8080\" scheduler -- ./scheduler",
        },
        Example {
            purpose: "Exit after one term, and leave the restart to systemd or Kubernetes.",
            script: "redsync lead --once scheduler -- ./scheduler",
        },
    ],
    reads: &[NODE_VARIABLES, ENCLOSING_LOCKS],
    sets: &[LOCK_VARIABLES, INHERITED_VARIABLES],
    exit_codes: &[
        (
            "0",
            "The command exited with 0, after a signal or with --once.",
        ),
        codes::FAILURE,
        codes::USAGE,
        (
            "69",
            "With --once, too few nodes responded or too many recently restarted.",
        ),
        codes::NO_STORE,
        (
            "74",
            "The lock was lost with --once, or the command could not be stopped.",
        ),
        (
            "75",
            "With --try or --wait, another candidate still leads (see -E).",
        ),
        codes::NO_ACCESS,
        codes::WRONG_NODES,
        codes::NOT_EXECUTABLE,
        codes::NOT_FOUND,
        codes::SIGNAL,
        (
            "other",
            "The command's own exit code, after a signal or with --once.",
        ),
    ],
};

const HOLD: Topic = Topic {
    name: "hold",
    group: Group::Hold,
    situation: None,
    examples: &[Example {
        purpose: "Hold the lock until stdin closes five seconds later, and print the events.",
        script: "sleep 5 | redsync hold backup",
    }],
    reads: &[NODE_VARIABLES, ENCLOSING_LOCKS],
    sets: &[],
    exit_codes: &[
        ("0", "The lock was held until the program released it."),
        (
            "1",
            "stdin closed during the wait, or another error occurred.",
        ),
        (
            "64",
            "An argument or a setting is invalid, or stdin is a file.",
        ),
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::LOST,
        codes::TAKEN,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
        (
            "128+S",
            "Signal S ended the wait, or released the lock at a terminal.",
        ),
    ],
};

const LOCK: Topic = Topic {
    name: "lock",
    group: Group::Hold,
    situation: None,
    examples: &[Example {
        purpose: "Hold a lock until the script exits, for at most an hour. If your server\n\
                  can fail over, --max-expiry limits --expiry to 10s: use `run` instead.",
        script: "lease=$(redsync lock deploy --expiry 1h --wait 1m) || exit\n\
                 trap 'redsync unlock \"$lease\" || exit 1' EXIT\n\
                 ./deploy && ./smoke-test",
    }],
    reads: &[NODE_VARIABLES, ENCLOSING_LOCKS],
    sets: &[],
    exit_codes: &[
        ("0", "You hold the lock, and the lease was printed."),
        (
            "1",
            "The lease could not be printed, or another error occurred.",
        ),
        codes::USAGE,
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::TAKEN,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
        ("128+S", "Signal S ended the wait for the lock."),
    ],
};

const EXTEND: Topic = Topic {
    name: "extend",
    group: Group::Hold,
    situation: Some("after `lease=$(redsync lock deploy)`"),
    examples: &[
        Example {
            purpose: "Renew the lock between two steps of a script, and stop if it was lost.",
            script: "redsync extend \"$lease\" > /dev/null || exit",
        },
        Example {
            purpose: "Change the expiry, and keep the updated lease.",
            script: "lease=$(redsync extend --expiry 10s \"$lease\") || exit",
        },
    ],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "The lock was extended."),
        (
            "1",
            "The lease has expired or was released, or another error occurred.",
        ),
        codes::USAGE,
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const UNLOCK: Topic = Topic {
    name: "unlock",
    group: Group::Hold,
    situation: Some("after `lease=$(redsync lock deploy)`"),
    examples: &[
        Example {
            purpose: "Release the lock.",
            script: "redsync unlock \"$lease\"",
        },
        Example {
            purpose: "Release it without the lease, and without being asked to confirm.",
            script: "redsync unlock --force --yes deploy",
        },
    ],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "The lock was released."),
        (
            "1",
            "The lock was no longer held, you declined, or another error occurred.",
        ),
        (
            "64",
            "An argument or a setting is invalid, or --force needs --yes.",
        ),
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const ASK: Topic = Topic {
    name: "ask",
    group: Group::Hold,
    situation: Some("while the lock is held"),
    examples: &[Example {
        purpose: "Ask the holder to finish, and say why.",
        script: "redsync ask deploy 'urgent fix is waiting'",
    }],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        (
            "0",
            "The request was recorded, or the holder had already been asked.",
        ),
        ("1", "Nobody holds the lock, or another error occurred."),
        codes::USAGE,
        codes::NO_QUORUM,
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const STATUS: Topic = Topic {
    name: "status",
    group: Group::Inspect,
    situation: None,
    examples: &[
        Example {
            purpose: "Show the holder and the waiters of a lock.",
            script: "redsync status backup",
        },
        Example {
            purpose: "Get the state of a lock for a script.",
            script: "redsync status --json backup",
        },
    ],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        (
            "0",
            "The state was printed. With --exit-code, the lock is held.",
        ),
        (
            "1",
            "With --exit-code, the lock is free. Otherwise, an error occurred.",
        ),
        codes::USAGE,
        ("69", "Too few nodes responded."),
        (
            "71",
            "With --exit-code, redsync could not write its output or open files.",
        ),
        codes::NO_STORE,
        ("75", "With --exit-code, the lock is contended or withheld."),
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const LS: Topic = Topic {
    name: "ls",
    group: Group::Inspect,
    situation: None,
    examples: &[Example {
        purpose: "List the held locks whose names begin with \"nightly-\".",
        script: "redsync ls 'nightly-*'",
    }],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "The search succeeded, even if it found no locks."),
        codes::FAILURE,
        codes::USAGE,
        ("69", "Too few nodes responded."),
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const JOBS: Topic = Topic {
    name: "jobs",
    group: Group::Inspect,
    situation: Some("after `redsync once` has run the job \"report\""),
    examples: &[
        Example {
            purpose: "In a monitor, fail if the job is failed, overdue or missing.",
            script: "redsync jobs --check report",
        },
        Example {
            purpose: "Print metrics for all jobs.",
            script: "redsync jobs --prometheus",
        },
    ],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "Success. With --check, every job is ok or running."),
        (
            "1",
            "With --check, a job is failed, overdue or missing. Otherwise an error.",
        ),
        codes::USAGE,
        ("69", "Too few nodes responded."),
        (
            "71",
            "With --check, redsync could not write its output or open files.",
        ),
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const LEADER: Topic = Topic {
    name: "leader",
    group: Group::Inspect,
    situation: Some("while `redsync lead scheduler` is running"),
    examples: &[Example {
        purpose: "Find out where the scheduler is running.",
        script: "redsync leader scheduler",
    }],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "There is a leader."),
        ("1", "There is no leader."),
        codes::USAGE,
        (
            "69",
            "The leader is unknown, because no majority of nodes agrees.",
        ),
        codes::SYSTEM,
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const SCHEDULE: Topic = Topic {
    name: "schedule",
    group: Group::Inspect,
    situation: None,
    examples: &[
        Example {
            purpose: "Check a schedule before you use it.",
            script: "redsync schedule '30 2 * * *'",
        },
        Example {
            purpose: "Print the next three weekday mornings in Berlin.",
            script: "redsync schedule --count 3 'TZ=Europe/Berlin 0 9 * * 1-5'",
        },
    ],
    reads: &[TIME_ZONE],
    sets: &[],
    exit_codes: &[
        codes::SUCCESS,
        ("1", "redsync could not write its output."),
        ("64", "The schedule or another argument is invalid."),
    ],
};

const DOCTOR: Topic = Topic {
    name: "doctor",
    group: Group::Inspect,
    situation: None,
    examples: &[Example {
        purpose: "Check the nodes that this machine is configured to use.",
        script: "redsync doctor",
    }],
    reads: &[NODE_VARIABLES],
    sets: &[],
    exit_codes: &[
        ("0", "There are no errors or warnings."),
        (
            "1",
            "There are errors or warnings, but a majority of nodes can store locks.",
        ),
        (
            "64",
            "An argument or a setting is invalid, or a server is listed twice.",
        ),
        ("69", "Too few nodes can grant locks at the moment."),
        codes::SYSTEM,
        codes::NO_STORE,
        codes::NO_ACCESS,
        codes::WRONG_NODES,
    ],
};

const COMPLETIONS: Topic = Topic {
    name: "completions",
    group: Group::Other,
    situation: Some("for ~/.bashrc"),
    examples: &[Example {
        purpose: "Enable tab completion for redsync.",
        script: "eval \"$(redsync completions bash)\"",
    }],
    reads: &[],
    sets: &[],
    exit_codes: &[
        codes::SUCCESS,
        ("1", "redsync could not write its output."),
        ("64", "An argument is invalid."),
    ],
};

const MAN: Topic = Topic {
    name: "man",
    group: Group::Other,
    situation: Some("if the page is not installed"),
    examples: &[Example {
        purpose: "Read the manual page.",
        script: "redsync man | man -l -",
    }],
    reads: &[],
    sets: &[],
    exit_codes: &[
        codes::SUCCESS,
        ("1", "redsync could not write its output."),
        ("64", "An argument is invalid."),
    ],
};

/// The examples that only the manual page shows.
pub(crate) const MORE_EXAMPLES: &[Example] = &[
    Example {
        purpose: "Make a report, unless another machine is already making it.",
        script: "redsync run --try --node redis://10.0.0.1 nightly-report -- make report",
    },
    Example {
        purpose: "Make a report while holding two locks.",
        script: "redsync run orders --and stock -- make report",
    },
    Example {
        purpose: "Read the prices alongside other readers, while nobody writes them.",
        script: "redsync run --shared prices -- make report",
    },
    Example {
        purpose: "Make up to three reports at a time, across all machines.",
        script: "redsync run --slots 3 reports -- make report",
    },
];

/// Every variable that redsync reads.
pub(crate) const VARIABLES_READ: &[Table] = &[NODE_VARIABLES, ENCLOSING_LOCKS, TIME_ZONE];

/// Every variable that redsync sets for a command.
pub(crate) const VARIABLES_SET: &[Table] = &[
    LOCK_VARIABLES,
    RUN_VARIABLES,
    ONCE_VARIABLES,
    INHERITED_VARIABLES,
];

const NODE_VARIABLES: Table = &[
    (
        "REDSYNC_NODES",
        "The node URLs, separated by commas, semicolons or whitespace. A cloud connection string \
         also works: HOST:6380,password=PASSWORD,ssl=True. If set, it must name at least one \
         node. --node overrides it. cron does not pass your variables to its jobs, so use \
         /etc/redsync/nodes there.",
    ),
    (
        "REDSYNC_NODES_FILE",
        "The nodes file to read instead of /etc/redsync/nodes. It must exist. Set this to `none` \
         to read no file.",
    ),
    (
        "REDSYNC_MACHINE",
        "Set this to 1 for the same effect as --machine. --node overrides it.",
    ),
    (
        "REDSYNC_PREFIX, REDSYNC_RESTART_GUARD, REDSYNC_MAX_EXPIRY",
        "The defaults for --prefix, --restart-guard and --max-expiry.",
    ),
    (
        "REDSYNC_CONFIRM_GRANTS",
        "If `on`, a waiter that is handed the lock confirms it with the node, which costs one \
         more round trip. Use this if other users can publish messages on the server.",
    ),
    (
        "XDG_STATE_HOME, HOME",
        "Without nodes, locks are stored in $XDG_STATE_HOME/redsync, or else in \
         ~/.local/state/redsync.",
    ),
];

const ENCLOSING_LOCKS: Table = &[(
    "REDSYNC_HELD, REDSYNC_NAME, REDSYNC_TOKEN",
    "The locks that an enclosing redsync holds. Waiting for one of them without a limit \
         would deadlock, so redsync exits with 64 instead.",
)];

const TIME_ZONE: Table = &[(
    "TZ",
    "The time zone for a schedule that does not specify one.",
)];

const LOCK_VARIABLES: Table = &[
    (
        "REDSYNC_NAME, REDSYNC_TOKEN",
        "The name of the lock, and the token that identifies this holder.",
    ),
    (
        "REDSYNC_FENCE",
        "The fencing token, which grows with each new holder. It is not set with --no-fence.",
    ),
    (
        "REDSYNC_HELD",
        "The names and tokens of all locks that the command runs under, as JSON.",
    ),
];

const RUN_VARIABLES: Table = &[
    (
        "REDSYNC_FENCE_2, REDSYNC_FENCE_3, ...",
        "With `run --and`, the fencing tokens of the additional locks, in order.",
    ),
    (
        "REDSYNC_SLOT",
        "With `run --slots`, the slot number, counted from 0. With --permits, several numbers \
         separated by spaces.",
    ),
];

const ONCE_VARIABLES: Table = &[(
    "REDSYNC_SCHEDULED",
    "With `once`, the scheduled time as a Unix timestamp, which identifies the run. With \
         --every, it is a multiple of the period, and two runs can have the same value.",
)];

const INHERITED_VARIABLES: Table = &[
    (
        "REDSYNC_NODES, REDSYNC_MACHINE, REDSYNC_PREFIX",
        "The values of --node, --machine and --prefix, so that a nested redsync uses the same \
         locks. redsync does not override your own variables, or the nodes in a nodes file.",
    ),
    (
        "REDSYNC_INHERITED, REDSYNC_INHERITED_PREFIX",
        "These tell a nested redsync which variables were set automatically, so that any you set \
         yourself take precedence. They also pass on --restart-guard and --max-expiry.",
    ),
];

pub(crate) const FILES: Table = &[
    (
        "/etc/redsync/nodes",
        "The nodes file, with one URL per line. --node, --machine and their variables override \
         it. Lines of the form NAME=VALUE can set REDSYNC_PREFIX, REDSYNC_RESTART_GUARD, \
         REDSYNC_MAX_EXPIRY and REDSYNC_CONFIRM_GRANTS for these nodes. A # at the start of a \
         line or after a space begins a comment. If the file is unreadable or lists no nodes, \
         redsync exits with 64. Use mode 0640 if it contains passwords.",
    ),
    (
        "$XDG_STATE_HOME/redsync/locks.db",
        "This user's locks, if no nodes are configured. XDG_STATE_HOME defaults to \
         ~/.local/state.",
    ),
    (
        "$XDG_STATE_HOME/redsync/last-stores",
        "Hashes of lock names and of where they were stored. redsync uses them to warn you if \
         you previously took a lock somewhere else.",
    ),
    (
        "$XDG_STATE_HOME/redsync/risks/",
        "Hashes of the warnings that --quiet prints only once. Delete this directory to see them \
         again.",
    ),
    (
        "/run/lock/redsync/",
        "The locks taken with --machine. They do not survive a reboot. On macOS and FreeBSD, the \
         directory is /var/tmp/redsync.",
    ),
];

/// How redsync supervises a command. Only the manual page has room for this.
pub(crate) const SUPERVISION: Table = &[
    (
        "If renewal fails",
        "redsync sends SIGTERM to the command and its child processes when a sixth of the expiry \
         is left (at most 2s), and SIGKILL when a twentieth is left (at most 500ms). This \
         includes processes in other sessions (su, setsid, daemons), as long as the command \
         itself is running. If the lock is already lost, SIGKILL follows SIGTERM at once. With \
         --on-lost warn, the command continues without the lock.",
    ),
    (
        "If a node hangs",
        "redsync continues as soon as a majority of nodes has responded. Before exiting, it \
         waits for the rest for 25ms, or for as long as the majority took to respond at the \
         start (at most 500ms). If a node has not released the lock by then, its key expires.",
    ),
    (
        "Commands that run as another user",
        "An ordinary user cannot signal a command that runs as another user (sudo, setuid), so \
         such a command keeps running if the lock is lost. redsync warns, waits up to 5s for it \
         to end, reports its state and exits with 74. If a late renewal succeeds, redsync keeps \
         the lock until the command ends. To avoid this, run redsync itself as that user: `sudo \
         redsync run NAME -- COMMAND`.",
    ),
    (
        "Nested locks",
        "A command would deadlock if it waited without a limit for a lock that an enclosing \
         `redsync run` holds, so redsync exits with 64 instead. With --wait, it waits and then \
         exits with 75. If the enclosing command does not wait for the nested process, unset \
         REDSYNC_HELD and REDSYNC_TOKEN to allow the wait.",
    ),
    (
        "Signals",
        "redsync forwards TERM, INT, HUP and QUIT to all of the command's processes, and USR1, \
         USR2 and WINCH to its process group. After a signal or a crash, it lists the remaining \
         processes and keeps the lock until they have ended. Another Ctrl-C then sends them \
         SIGTERM, and the next one SIGKILL. On Linux, daemons are left running after Ctrl-C, a \
         hangup or a crash. A daemon is an orphaned process that has been in another session for \
         a second. After Ctrl-C, redsync itself dies of SIGINT, so that the calling script stops \
         too.",
    ),
    (
        "If redsync is suspended",
        "After Ctrl-Z or SIGSTOP, nothing renews the lock, so the command is suspended before \
         the lock expires. If the lock has been lost by the time redsync resumes, it terminates \
         the command immediately.",
    ),
    (
        "The watchdog",
        "If redsync itself is killed by SIGKILL, the command and all processes that it started \
         get SIGTERM. Shortly before the lock expires, a watchdog process (`redsync-watch`) \
         sends SIGKILL to any that are still running. The watchdog recognises a process in \
         another session by REDSYNC_TOKEN in its environment, by its parent, or because it was \
         running at the last renewal. It misses a process that `su - USER`, sudo or `env -i` \
         started after that renewal, if its parent has exited. Use `runuser -u USER -- COMMAND` \
         or `setpriv` instead, which keep the session and the environment.",
    ),
    (
        "Containers",
        "redsync can be the first process in a container. It reaps orphans and forwards signals, \
         so you do not need an init such as tini.",
    ),
    (
        "Limits",
        "The lock does not cover processes that the command leaves in the background when it \
         ends by itself, or that another service starts for it (docker, at, systemd-run). On \
         Linux without /proc, redsync cannot find other process groups (setsid, a shell with job \
         control). On macOS, it may miss a process that leaves the group and loses its parent \
         soon after starting, as a daemon does. Nothing ends the command if both processes of \
         redsync are killed or stopped.",
    ),
];

pub(crate) const SEE_ALSO: &str = "flock(1), sh(1), redis-server(1), and the manual in the docs/ directory of redsync's \
         source, especially getting-started.md, command.md, scheduled-jobs.md, signals.md, \
         servers.md, urls.md, troubleshooting.md and glossary.md.";

/// The syntax of the options that take a DUR.
pub(crate) const DURATIONS: &str =
    "DUR is a number with a unit (ms, s, m, h or d), such as 500ms, 1.5s or 1m30s.";
