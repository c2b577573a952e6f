//! The tables and examples of the help and the manual page.

use std::fmt::Write;

use crate::exit;

/// Rows of a word and its meaning.
pub(crate) type Table = &'static [(&'static str, &'static str)];

/// A script, and what it does.
pub(crate) struct Example {
    pub(crate) purpose: &'static str,
    pub(crate) script: &'static str,
}

/// `tests/examples.rs` runs each of them: with commands that succeed, with commands that fail, and while the
/// lock is taken.
pub(crate) const EXAMPLES: &[Example] = &[
    Example {
        purpose: "Run a backup on one machine at a time. Another machine waits for its turn.",
        script: "redsync run backup pg_dump -f /backup/db.dump",
    },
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
        purpose: "From cron on all machines: make the report once in each quarter of an hour, and write no mail.",
        script: "redsync once -q --node redis://10.0.0.1 --every 15m report make report",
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
    Example { purpose: "Who holds the lock, and who waits for it?", script: "redsync status backup" },
    Example { purpose: "Which locks are held?", script: "redsync ls 'nightly-*'" },
    Example { purpose: "Can the nodes keep locks, and what has to change?", script: "redsync doctor" },
];

/// How a script holds a lock across several commands.
const LOCK: Example = Example {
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
        "The nodes, unless --node names them. Commas, semicolons, blanks or newlines separate the URLs. In a password, \
         write %2C for a comma. A cloud's connection string works too: HOST:6380,password=PASSWORD,ssl=True. If the variable is set, it must name a node. Without nodes, redsync keeps locks in a \
         file, for this user on this machine only. `run --node` sets the variable for its command, unless you have named a store, as by a file of nodes.",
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
    ("REDSYNC_RESTART_GUARD", "on or off, unless --restart-guard is given."),
    ("REDSYNC_MAX_EXPIRY", "The longest expiry of any client, unless --max-expiry is given."),
    (
        "REDSYNC_CONFIRM_GRANTS",
        "on: a waiter confirms each hand-over with the node, at the cost of one more round trip. Use it if other users \
         may publish on the server.",
    ),
    ("XDG_STATE_HOME, HOME", "The place of the file for local locks: see Files."),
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
        "`once` sets this for its command: the time that it was started for, a multiple of the period in seconds since 1970.",
    ),
    (
        "REDSYNC_INHERITED",
        "`run` sets this if it has set REDSYNC_NODES or REDSYNC_MACHINE. It has the options --restart-guard and --max-expiry of \
         these nodes. If you set the other one of the two variables, yours counts.",
    ),
    (
        "REDSYNC_HELD",
        "`run` sets this for its command: the names and tokens of all locks that the command runs under, as JSON. \
         redsync refuses to wait for one of them without --wait, because that would deadlock.",
    ),
];

pub(crate) const FILES: Table = &[
    (
        "/etc/redsync/nodes",
        "The nodes, unless --node, --machine or their variables name a store: one URL on each line. A # at the start or after a \
         blank begins a comment. If the file is unreadable or names no node, redsync exits with 64. With passwords, use mode 0640.",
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
        "/run/lock/redsync/",
        "The locks of all users of this machine (--machine). They end when the machine restarts.",
    ),
];

pub(crate) const SEE_ALSO: &str = concat!(
    "flock(1), sh(1), redis-server(1), and ",
    env!("CARGO_PKG_REPOSITORY"),
    " for the library, the guarantees and the operator's guide."
);

/// The syntax of the options that take a DUR.
pub(crate) const DURATIONS: &str =
    "DUR is a number with its unit, ms, s, m or h: 500ms, 8s, 1.5s, 10m, 1h, 1m30s.";

/// The end of `redsync --help`.
pub(crate) fn after_all() -> String {
    let examples: Vec<String> = EXAMPLES.iter().map(example).collect();
    format!(
        "Examples:\n{}\nDurations:\n{}\nExit codes:\n{}\nEnvironment:\n{}\nFiles:\n{}",
        examples.join("\n"),
        paragraph(DURATIONS, "  "),
        table(exit::CODES),
        table(ENVIRONMENT),
        table(FILES),
    )
}

/// The end of `redsync lock --help`.
pub(crate) fn after_lock() -> String {
    format!("{DURATIONS}\n\nExamples:\n{}", example(&LOCK))
}

fn example(example: &Example) -> String {
    let lines = example.script.lines().map(|line| format!("  {line}\n"));
    format!("{}{}", paragraph(example.purpose, "  # "), lines.collect::<String>())
}

/// Puts the meanings into the second column. A long word gets a line of its own.
fn table(rows: Table) -> String {
    let mut text = String::new();
    for (word, meaning) in rows {
        let meaning = paragraph(meaning, MARGIN);
        let meaning = match MARGIN.len().checked_sub(word.len() + 4) {
            Some(gap) => format!("{:gap$}  {}", "", meaning.trim_start()),
            None => format!("\n{meaning}"),
        };
        let _ = write!(text, "  {word}{meaning}");
    }
    text
}

/// Wraps `text` for a terminal of 80 columns. Each line begins with `margin`.
fn paragraph(text: &str, margin: &str) -> String {
    let mut lines = String::new();
    let mut line = margin.to_owned();
    for word in text.split_whitespace() {
        if line.len() > margin.len() && line.len() + 1 + word.len() > WIDTH {
            let _ = writeln!(lines, "{line}");
            margin.clone_into(&mut line);
        }
        if line.len() > margin.len() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines + &line + "\n"
}

const WIDTH: usize = 79;

/// Where the second column of a table begins.
const MARGIN: &str = "                    ";
