//! The examples, variables and exit codes of each subcommand.

use crate::exit::codes;
use crate::help::variables::{
    ENCLOSING_LOCKS, INHERITED_VARIABLES, LOCK_VARIABLES, NODE_VARIABLES, ONCE_VARIABLES,
    RUN_VARIABLES, TIME_ZONE,
};
use crate::help::{Example, Group, Topic};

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
    EXPLAIN,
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
            purpose: "Clean up about once an hour, however often this is called. If the nodes\n\
                      may have forgotten the last run, clean up anyway.",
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
            "Too few nodes responded, too many restarted, or the run is in doubt.",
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
                      full path to redsync, and name the nodes file in REDSYNC_NODES_FILE.",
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
        purpose: "Hold a lock until the script exits, for at most an hour. With the\n\
                  failover guard, --expiry is limited to 10s, so use `run` instead.",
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
            purpose: "In a monitor, fail if the job is failed, overdue, unknown or missing.",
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
        (
            "0",
            "Success. With --check, every job is ok, running or paused.",
        ),
        (
            "1",
            "With --check, a job is in trouble or missing. Otherwise an error.",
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
            "Nodes have errors or warnings, but a majority can store locks.",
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

const EXPLAIN: Topic = Topic {
    name: "explain",
    group: Group::Inspect,
    situation: None,
    examples: &[
        Example {
            purpose: "Read how to turn on persistence without losing data.",
            script: "redsync explain persistence",
        },
        Example {
            purpose: "Read how to add, remove or move a node.",
            script: "redsync explain nodes",
        },
    ],
    reads: &[],
    sets: &[],
    exit_codes: &[
        codes::SUCCESS,
        ("1", "redsync could not write its output."),
        ("64", "There is no such topic."),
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
