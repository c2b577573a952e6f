//! The sections that only the manual page has.

use crate::help::Table;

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
        "$XDG_STATE_HOME/redsync/last-places",
        "Hashes of lock names and of where they were stored. redsync uses them to refuse a \
         call that has lost its REDSYNC_NODES or REDSYNC_PREFIX. Delete it to forget a trial.",
    ),
    (
        "$XDG_STATE_HOME/redsync/jobs/",
        "The local record of each job: its last run, and any pause or skip. `once` uses it if the nodes have lost their \
         data, and removes the files that can no longer count. It also reads the file last-runs of earlier versions.",
    ),
    (
        "$XDG_STATE_HOME/redsync/risks/",
        "Hashes of the warnings that --quiet prints only once. Delete this directory to see them \
         again. They concern lasting risks, such as a server that may evict locks, or a key \
         without a TTL that --try finds. If other data has \
         the lock's name, --quiet --try warns only if that key never expires. If redsync cannot \
         write to this directory, it prints these warnings every time, as `doctor` always does.",
    ),
    (
        "/run/lock/redsync/",
        "The locks taken with --machine. They do not survive a reboot. On macOS, the \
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
        "If a key holds other data",
        "redsync also exits with 69 if the lock's key holds another type of data (WRONGTYPE), \
         or if its fence counter is damaged.",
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
         source. Start with guides/command.md, or for a cron job with guides/cron-job.md. See \
         troubleshooting.md for errors, and the directory reference/ for all details.";
