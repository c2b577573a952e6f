//! The sections that only the manual page has.

use crate::help::{Section, Table};

/// The subsections that follow those of the subcommands.
pub(crate) const SUBSECTIONS: &[Section] = &[
    ("How run, once and lead supervise the command", SUPERVISION),
    ("Signals", SIGNALS),
    ("Processes that outlive the command", REMAINING_PROCESSES),
    ("Processes that redsync cannot stop", ESCAPING_PROCESSES),
    ("Calls that redsync refuses", REFUSALS),
    ("Messages", MESSAGES),
];

pub(crate) const LOCAL_STORES: Section = ("Local stores", STORES);

pub(crate) const FILES: Table = &[
    (
        "/etc/redsync/nodes",
        "The nodes file, with one URL per line. --node, --machine and their variables override it. \
         A # at the start of a line or after a space begins a comment. If the file is unreadable \
         or lists no nodes, redsync exits with 64. Use mode 0640 if it contains passwords.",
    ),
    (
        "Settings in the nodes file",
        "Lines of the form NAME=VALUE can set REDSYNC_PREFIX, REDSYNC_RESTART_GUARD, \
         REDSYNC_MAX_EXPIRY and REDSYNC_CONFIRM_GRANTS. They apply only if redsync also takes its \
         nodes from the file. An option or a variable overrides them, with a warning. To see them, \
         pass -v or run `redsync doctor`. Each setting needs its own line, and variables are not \
         expanded. If a value really contains $, ; or ://, put it in single quotes.",
    ),
    (
        "$XDG_STATE_HOME/redsync/locks.db",
        "This user's locks, if no nodes are configured. XDG_STATE_HOME defaults to ~/.local/state. \
         Under sudo, redsync uses root's home directory, even if sudo preserves your HOME. The \
         empty file locks.db.noted records that redsync has told you that these locks apply to \
         this machine only.",
    ),
    (
        "$XDG_STATE_HOME/redsync/last-places",
        "Hashes of lock names and of where they were stored. redsync uses them to refuse a call \
         that has lost its REDSYNC_NODES or REDSYNC_PREFIX. Delete it to forget a trial.",
    ),
    (
        "$XDG_STATE_HOME/redsync/jobs/",
        "The local record of each job: its last run, and any pause or skip. `once` uses it if the \
         nodes have lost their data, and removes the files that it no longer needs. It also reads \
         the file last-runs of earlier versions.",
    ),
    (
        "$XDG_STATE_HOME/redsync/risks/",
        "Hashes of the warnings that --quiet prints only once. Delete this directory to see them \
         again. They concern lasting risks, such as a server that may evict locks, or a key \
         without a TTL that --try finds. If other data has the lock's name, --quiet --try warns \
         only if that key never expires. If redsync cannot write to this directory, it prints \
         these warnings every time, as `doctor` always does.",
    ),
    (
        "/run/lock/redsync/",
        "The locks taken with --machine. They do not survive a reboot. If only root can write to \
         /run/lock on your system, have root run `redsync status --machine NAME` after each boot \
         to create the store. On macOS, the directory is /var/tmp/redsync.",
    ),
];

const STORES: Table = &[
    (
        "The store's files",
        "A local store is an SQLite file, with SQLite's -wal and -shm files next to it. Deleting \
         any of the three can give a lock two holders. Without its -wal, the store may also fail \
         until all its users have closed it. A store needs a file of its own: redsync refuses \
         another program's database, and exits with 73.",
    ),
    (
        "Network file systems",
        "Keep the store on a local disk. redsync warns about network file systems, but does not \
         detect those that are mounted with macFUSE. If your home directory is on one, point \
         XDG_STATE_HOME at a local directory.",
    ),
    (
        "Sharing a store between users",
        "--machine is the simplest way. To share a file of your own, add ?mode=0660 to its URL for \
         the file's group, or ?mode=0666 for all users. For a group, create the directory with \
         `install -d -m 2770 -g GROUP DIRECTORY`. Do not use /tmp, where the kernel prevents users \
         from opening each other's files (fs.protected_regular).",
    ),
    (
        "Sharing a store with containers",
        "Mount the store's whole directory. If redsync can see that only the file is mounted, it \
         grants no lock, and exits with 73. The containers must share a kernel and a time \
         namespace.",
    ),
];

const SUPERVISION: Table = &[
    (
        "If renewal fails",
        "redsync sends SIGTERM to the command and its child processes when a sixth of the expiry \
         is left (at most 2s), and SIGKILL when a twentieth is left (at most 500ms). This includes \
         processes in other process groups or sessions (timeout, su, setsid, daemons), as long as \
         the command itself is running. If the lock is already lost, SIGKILL follows SIGTERM after \
         20ms. A cleanup process that the command's signal handler starts gets no SIGTERM, so it \
         can work until SIGKILL.",
    ),
    (
        "If redsync is suspended",
        "After Ctrl-Z or SIGSTOP, nothing renews the lock, so a watchdog process (`redsync-watch`) \
         suspends the command before the lock expires. If redsync resumes and still holds the \
         lock, the command resumes too. If the lock has been lost by then, redsync terminates the \
         command immediately. If redsync does not resume, the watchdog kills the command after it \
         has been suspended for the length of the expiry.",
    ),
    (
        "If redsync is killed",
        "After SIGKILL, the command and all processes that it started get SIGTERM. Shortly before \
         the lock expires, the watchdog sends SIGKILL to any that are still running. The command \
         may get two SIGTERMs in quick succession. If a shell script's handler must run only once, \
         begin it with `trap : TERM`.",
    ),
    (
        "If a node hangs",
        "redsync continues as soon as a majority of nodes has responded. Before exiting, it waits \
         for the rest for 25ms, or for as long as the majority took to respond at the start (at \
         most 500ms). If a node has not released the lock by then, its key expires. `once` waits \
         for a fortieth of the job's period, or about 2s at most, because its keys last longer.",
    ),
    (
        "Other causes of exit code 69",
        "redsync also exits with 69 if a node's port is closed, if acquiring the lock used up its \
         expiry, if the lock's key holds another type of data (WRONGTYPE), or if its fence counter \
         is damaged. `once` also does so if a clock is wrong, or a replica does not confirm the \
         run record.",
    ),
    (
        "Nested locks",
        "A command would deadlock if it waited without a limit for a lock that an enclosing \
         `redsync run` holds, so redsync exits with 64 instead. With --wait, it waits and then \
         exits with 75. If the enclosing command does not wait for the nested process, unset \
         REDSYNC_HELD and REDSYNC_TOKEN to allow the wait.",
    ),
    (
        "Containers",
        "redsync can be the first process in a container. It reaps orphans and forwards signals, \
         so you do not need an init such as tini.",
    ),
    (
        "The terminal",
        "redsync hands its terminal over to the command. If your program starts redsync and needs \
         to keep reading from the terminal, give redsync a different stdin, such as /dev/null.",
    ),
];

const SIGNALS: Table = &[
    (
        "Forwarding",
        "redsync forwards TERM, INT, HUP and QUIT to all of the command's processes, and USR1, \
         USR2 and WINCH to its process group. If the command runs timeout(1) or another `redsync \
         run`, redsync signals that program but not its children, because the program forwards the \
         signal itself.",
    ),
    (
        "While redsync waits for the lock",
        "Each of these signals except WINCH makes redsync exit without running the command, so a \
         signal that reloads the leader's service ends the standbys. --signal-command-only \
         prevents that. Ctrl-Z suspends redsync like any other program.",
    ),
    (
        "Ctrl-C",
        "Ctrl-C reaches all of the command's descendants apart from daemons, even with \
         --signal-command-only. However, if you press it within about 50ms of the command's start \
         and the command catches the signal, it reaches only the command's process group.",
    ),
    (
        "The exit status after a signal",
        "If a signal interrupts the wait or kills the command, redsync exits with 128 plus the \
         signal's number. After Ctrl-C, it terminates itself with SIGINT instead, so that the \
         calling script or loop stops too. The shell reports this as 130. If a bash script must go \
         on to its cleanup, give it `trap : INT`. After `kill -INT`, redsync exits in the ordinary \
         way, with 130.",
    ),
    (
        "SIGWINCH",
        "This signal does not stop redsync, although some container images, such as Apache's, use \
         it as their stop signal. Under `lead`, a standby keeps waiting, and the leader starts its \
         command again unless you pass --once.",
    ),
    (
        "SIGPIPE",
        "The command starts with the default action for SIGPIPE, even if redsync's parent ignores \
         that signal, as systemd does. Under flock(1), it would inherit the parent's setting. To \
         make it ignore the signal, run `env --ignore-signal=PIPE COMMAND`.",
    ),
];

const REMAINING_PROCESSES: Table = &[
    (
        "If the command exits by itself",
        "`run` and `once` release the lock immediately. Any processes that the command has left in \
         the background keep running without the lock.",
    ),
    (
        "If it crashes, or exits after a signal",
        "redsync keeps the lock until the remaining processes have exited. If that takes more than \
         a second, it lists them, even with --quiet. Ctrl-C then sends them SIGTERM, and one more \
         Ctrl-C sends SIGKILL. This also applies if the command has survived an earlier signal, \
         such as a SIGHUP that made it reload.",
    ),
    (
        "Daemons",
        "A daemon is a process whose parent has exited, and which has been in another session for \
         at least a second. On Linux, redsync leaves daemons running, and does not wait for them, \
         after a crash of the command, Ctrl-C, or the closing of the terminal. After SIGTERM, it \
         signals them and waits for them like any other process. Without a terminal, it also does \
         so after SIGINT, SIGHUP and SIGQUIT.",
    ),
    (
        "Starting a daemon or a worker",
        "Start a daemon that should keep running with `setsid -f service`. With `nohup service &`, \
         it stays in the same session, and counts as an ordinary child. Start a worker that needs \
         its own session with `setsid worker &`, and not with `setsid -f` or a double fork. It \
         would otherwise count as a daemon, and could keep working without the lock.",
    ),
    (
        "Under lead",
        "If the command exits or crashes, `lead` stops everything that it started, including \
         daemons, because the next leader will start its own. It warns about that even with \
         --quiet. If the command exited by itself, the remaining processes first have 200ms to \
         end. They then get SIGTERM, and SIGKILL before the lock would expire. Only then does \
         redsync release the lock.",
    ),
];

const ESCAPING_PROCESSES: Table = &[
    (
        "Commands that run as another user",
        "An ordinary user cannot signal a command that runs as another user (sudo, setuid), so \
         such a command keeps running if the lock is lost. redsync warns, waits up to 5s for it to \
         end, reports its state and exits with 74. If a late renewal succeeds, redsync keeps the \
         lock until the command ends. To avoid this, run redsync itself as that user: `sudo \
         redsync run NAME -- COMMAND`. sudo clears the environment, so use the nodes file or \
         --preserve-env=REDSYNC_NODES.",
    ),
    (
        "Processes that another service starts",
        "A process that docker, at or systemd-run starts is not a descendant of the command, so \
         the lock does not cover it.",
    ),
    (
        "Processes that the watchdog misses",
        "If redsync is killed, the watchdog recognises a process in another session by \
         REDSYNC_TOKEN in its environment, by its parent, or because it was running at the last \
         renewal. So it misses a process that `su - USER`, sudo or `env -i` started after that \
         renewal, if its parent has exited. To switch users without this risk, use `setpriv`, a \
         systemd unit, or `runuser -u USER` with --signal-command-only. The search for \
         REDSYNC_TOKEN can take seconds on an overloaded machine, and the process keeps running \
         meanwhile.",
    ),
    (
        "If neither redsync nor its watchdog can run",
        "Nothing ends the command if both are killed or suspended. They may also be scheduled too \
         late if the command runs very many busy processes under a tight CPU limit. To prevent \
         that, lower the command's priority: `redsync run NAME -- chrt --idle 0 COMMAND`.",
    ),
    (
        "Linux without /proc",
        "redsync cannot find processes outside the command's process group, such as those under \
         setsid or a shell with job control.",
    ),
    (
        "macOS",
        "redsync finds the command's descendants by scanning the process list. A daemon can escape \
         the scans and outlive the lock, so keep your workers in the foreground. redsync's \
         messages call these \"processes that this system hides\". On an overloaded machine, a \
         process outside the command's process group may get its signal only after the next holder \
         has started. If redsync is killed just as it starts the command, or together with its \
         watchdog, the command gets no signal. Ctrl-C also reaches daemons, and does not always \
         stop a bash script that called redsync, so add `|| exit` after the call.",
    ),
];

const REFUSALS: Table = &[
    (
        "Missing nodes",
        "redsync exits with 64 if `once` or `lead` has no nodes. On a single machine, pass \
         --machine or set REDSYNC_NODES_FILE=none.",
    ),
    (
        "Lost nodes or a lost prefix",
        "It refuses a call that lacks the nodes or the prefix that a variable or the nodes file \
         supplied when this user last took the lock. Under sudo, the user who called it counts too, \
         unless root has taken that lock before, or that user has set XDG_STATE_HOME. A nested call only gets a warning. So does a new \
         name that differs from a known one only in a long number, unless that number is a date.",
    ),
    (
        "Suspect settings",
        "It refuses a REDSYNC_ variable that is misspelt, or is named after an option that would \
         change the lock, as REDSYNC_EXPIRY is. It also refuses a REDSYNC_PREFIX or a line of the \
         nodes file that seems to contain a comment, a variable or a second setting. A nested \
         call, and a subcommand that takes no lock, only warn about a misspelt variable or a \
         suspect REDSYNC_PREFIX.",
    ),
    (
        "Suspect names",
        "It refuses a name that begins or ends with a blank, a carriage return or a byte order \
         mark. It also refuses a shell or another interpreter in place of the name, as in `redsync \
         run -- sh -c TEXT`.",
    ),
    (
        "Suspect commands",
        "It refuses a text of -c that is empty, or has a `&>` that sh would read as `& >`.",
    ),
];

const MESSAGES: Table = &[
    (
        "While redsync waits",
        "If it is not running at a terminal, redsync logs who holds the lock after 5s, and then \
         once a minute.",
    ),
    (
        "Repeated messages",
        "--quiet does not hide warnings, but prints those about lasting risks only once; see \
         FILES. `once` reports each doubtful skip only once. `lead` reports that its command has \
         exited only if the command failed.",
    ),
    (
        "At a terminal",
        "`doctor` and warnings wrap their lines to the terminal's width, and colour their labels. \
         A command that you may want to copy stays on one line. NO_COLOR=1 or TERM=dumb turns the \
         colours off. Errors, JSON and the results of other subcommands are never wrapped or \
         coloured.",
    ),
    (
        "In a pipe or a file",
        "Each finding, fix and warning is one line without colours. `ssh -t` and `docker run -t` \
         provide a terminal, so a script that uses them should pass --json, or add `2>&1 | cat`.",
    ),
    (
        "If stderr is a full pipe",
        "redsync does not block on it while it holds or waits for a lock. It buffers the last \
         1,000 lines, and drops older ones. Before it exits, it waits up to a second to write \
         warnings, and without a limit to write an error of its own.",
    ),
];

/// Continues `DURATIONS`.
pub(crate) const MORE_UNITS: &str = "redsync also accepts the units ns, us, min and days.";

pub(crate) const SEE_ALSO: &str = "flock(1), sh(1), redis-server(1), and the manual in the docs/ directory of redsync's \
         source. Start with guides/command.md, or for a cron job with guides/cron-job.md. See \
         troubleshooting.md for errors, and the directory reference/ for all details.";
