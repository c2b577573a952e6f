//! Defines the tables and examples that the help and the manual page share. They are plain data, so
//! that each can lay them out in its own way.

/// Rows of a word and its meaning.
pub(crate) type Table = &'static [(&'static str, &'static str)];

/// A script, and what it does.
pub(crate) struct Example {
    pub(crate) purpose: &'static str,
    pub(crate) script: &'static str,
}

/// `tests/examples.rs` runs each of them: with commands that succeed, with commands that fail, and
/// while the lock is taken.
pub(crate) const EXAMPLES: &[Example] = &[
    ONCE,
    RUN,
    Example {
        purpose: "Make a report, unless another machine is making it.",
        script: "redsync run --try --node redis://10.0.0.1 nightly-report make report",
    },
    Example {
        purpose: "From cron: do nothing, and write no mail, while another machine holds the lock. cron does not pass \
                  REDSYNC_NODES on, so the line names the node.",
        script: "redsync run --node redis://10.0.0.1 --quiet --try -E 0 backup ./backup.sh",
    },
    Example {
        purpose: "Run shell text, and wait for at most ten minutes.",
        script: "redsync run --wait 10m deploy -c './deploy && ./smoke-test'",
    },
    Example {
        purpose: "Make a report while holding two locks. It starts when redsync has both.",
        script: "redsync run orders --and stock make report",
    },
    Example {
        purpose: "Read the prices together with other readers, while nobody writes them.",
        script: "redsync run --shared prices make report",
    },
    Example {
        purpose: "Make up to three reports at a time, on all machines together.",
        script: "redsync run --slots 3 reports make report",
    },
    LOCK,
    Example {
        purpose: "Who holds the lock, and who waits for it?",
        script: "redsync status backup",
    },
    Example {
        purpose: "Which locks are held?",
        script: "redsync ls 'nightly-*'",
    },
    Example {
        purpose: "Can the nodes keep locks, and what has to change?",
        script: "redsync doctor",
    },
];

pub(crate) const ONCE: Example = Example {
    purpose: "At 02:30 on all machines: one report each night. In cron, write its path.",
    script: "redsync once -q --wait 6h --schedule '30 2 * * *' report -- make",
};

pub(crate) const RUN: Example = Example {
    purpose: "One backup at a time. The next one waits for its turn.",
    script: "redsync run backup pg_dump -f /backup/db.dump",
};

/// How a script holds a lock across several commands.
pub(crate) const LOCK: Example = Example {
    purpose: "Hold a lock for several commands of a script, for at most an hour. The script ends here \
              if it does not get the lock, and releases the lock when it ends.",
    script: "\
lease=$(redsync lock deploy --expiry 1h --wait 1m) || exit
trap 'redsync unlock \"$lease\" || exit 1' EXIT
./deploy && ./smoke-test",
};

/// Variables that redsync reads, and variables that it sets for the command.
pub(crate) const ENVIRONMENT: Table = &[
    (
        "REDSYNC_NODES",
        "The nodes, unless --node names them. Commas, semicolons, blanks or newlines separate the URLs. \
         A cloud's connection string works too: HOST:6380,password=PASSWORD,ssl=True. If the variable is set, it must \
         name a node. cron does not pass it on, and without nodes, a lock covers this machine only. \
         `run --node` sets the variable for its command, unless you have named a store, as by a file of nodes.",
    ),
    (
        "REDSYNC_NODES_FILE",
        "A file to read instead of /etc/redsync/nodes; it must exist. `none` reads no file.",
    ),
    (
        "REDSYNC_MACHINE",
        "1 means --machine, unless --node or --machine is given. `run --machine` sets it for its command, unless you have \
         named a store.",
    ),
    (
        "REDSYNC_PREFIX",
        "The text that all keys begin with, unless --prefix is given. `run --prefix` sets it for its command, unless you have set \
         it.",
    ),
    (
        "REDSYNC_INHERITED_PREFIX",
        "`run` sets this to the same value if it has set REDSYNC_PREFIX.",
    ),
    (
        "REDSYNC_RESTART_GUARD",
        "on or off, unless --restart-guard is given.",
    ),
    (
        "REDSYNC_MAX_EXPIRY",
        "The longest expiry of any client, unless --max-expiry is given.",
    ),
    (
        "REDSYNC_CONFIRM_GRANTS",
        "on: a waiter confirms each hand-over with the node, at the cost of one more round trip. Use it if other users \
         may publish on the server.",
    ),
    (
        "XDG_STATE_HOME, HOME",
        "The place of the file for local locks: see Files.",
    ),
    (
        "REDSYNC_NAME, REDSYNC_TOKEN, REDSYNC_FENCE",
        "`run` sets these for its command: the lock's name, the holder's token, and its fence. The fence grows from \
         holder to holder. With --no-fence, there is none.",
    ),
    (
        "REDSYNC_FENCE_2, REDSYNC_FENCE_3",
        "The fences of further locks, in the order of the options --and; and so on.",
    ),
    (
        "REDSYNC_SLOT",
        "`run --slots` sets this for its command: the number of its slot, from 0 on. With --permits, there are several, \
         separated by blanks.",
    ),
    (
        "REDSYNC_SCHEDULED",
        "`once` sets this for its command: the scheduled time in seconds since 1970, which is the run's id. With --every, it is a \
         multiple of the period, and two runs may have the same.",
    ),
    (
        "REDSYNC_INHERITED",
        "`run` sets this if it has set REDSYNC_NODES or REDSYNC_MACHINE. It has the options --restart-guard and --max-expiry of \
         these nodes. If you set the other one of the two variables, yours counts.",
    ),
    (
        "REDSYNC_HELD",
        "`run` sets this for its command: the names and tokens of all locks that the command runs under, as JSON.",
    ),
];

pub(crate) const FILES: Table = &[
    (
        "/etc/redsync/nodes",
        "The nodes, unless --node, --machine or their variables name a store: one URL on each line. Other lines may set \
         REDSYNC_PREFIX, REDSYNC_RESTART_GUARD, REDSYNC_MAX_EXPIRY and REDSYNC_CONFIRM_GRANTS for these nodes, as NAME=VALUE. \
         A # at the start or after a blank begins a comment. If the file is unreadable or names no node, redsync exits with 64. With passwords, use mode 0640.",
    ),
    (
        "$XDG_STATE_HOME/redsync/locks.db",
        "The locks of this user on this machine, if no nodes are named. Without XDG_STATE_HOME, the file is in \
         ~/.local/state/redsync.",
    ),
    (
        "$XDG_STATE_HOME/redsync/last-stores",
        "Hashes of lock names and stores. By them, redsync notices that a lock was in another store before.",
    ),
    (
        "$XDG_STATE_HOME/redsync/risks/",
        "Hashes of the lasting risks that redsync has named with --quiet. Delete it to hear them again.",
    ),
    (
        "/run/lock/redsync/",
        "The locks of all users of this machine (--machine). They end when the machine restarts. On macOS and \
         FreeBSD, the directory is /var/tmp/redsync.",
    ),
];

pub(crate) const SEE_ALSO: &str = "flock(1), sh(1), redis-server(1), and the manual in docs/ of redsync's source: troubleshooting.md, servers.md, \
                                   monitoring.md, command.md and any-language.md.";

/// The syntax of the options that take a DUR.
pub(crate) const DURATIONS: &str =
    "DUR is a number with its unit, ms, s, m or h: 500ms, 8s, 1.5s, 10m, 1h, 1m30s.";
