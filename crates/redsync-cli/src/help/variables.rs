//! The environment variables that redsync reads, and those that it sets for its command.

use crate::help::Table;

/// Every variable that redsync reads.
pub(crate) const VARIABLES_READ: &[Table] = &[NODE_VARIABLES, ENCLOSING_LOCKS, TIME_ZONE];

/// Every variable that redsync sets for a command.
pub(crate) const VARIABLES_SET: &[Table] = &[
    LOCK_VARIABLES,
    RUN_VARIABLES,
    ONCE_VARIABLES,
    INHERITED_VARIABLES,
];

pub(super) const NODE_VARIABLES: Table = &[
    (
        "REDSYNC_NODES",
        "The node URLs, separated by commas, semicolons or whitespace. A cloud connection string \
         also works: HOST:6380,password=PASSWORD,ssl=True. If set, it must name at least one \
         node. --node overrides it. cron does not pass your variables to its jobs, so use \
         /etc/redsync/nodes there. With `run`, also write REDSYNC_NODES_FILE=/etc/redsync/nodes \
         before redsync in the crontab line.",
    ),
    (
        "REDSYNC_NODES_FILE",
        "The nodes file to read instead of /etc/redsync/nodes. It must exist. Set this to `none` \
         to read no file. Without nodes, `once` and `lead` then use this user's store.",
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

pub(super) const ENCLOSING_LOCKS: Table = &[(
    "REDSYNC_HELD, REDSYNC_NAME, REDSYNC_TOKEN",
    "The locks that an enclosing redsync holds. Waiting for one of them without a limit \
         would deadlock, so redsync exits with 64 instead.",
)];

pub(super) const TIME_ZONE: Table = &[(
    "TZ",
    "The time zone for a schedule that does not specify one.",
)];

pub(super) const LOCK_VARIABLES: Table = &[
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

pub(super) const RUN_VARIABLES: Table = &[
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

pub(super) const ONCE_VARIABLES: Table = &[(
    "REDSYNC_SCHEDULED",
    "With `once`, the scheduled time as a Unix timestamp, which identifies the run. With \
         --every, it is a multiple of the period, and two runs can have the same value.",
)];

pub(super) const INHERITED_VARIABLES: Table = &[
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
