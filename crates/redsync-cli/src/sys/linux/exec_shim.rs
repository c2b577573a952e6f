//! Starts the command, if need be through an intermediate process that prepares itself and then
//! executes it.
//!
//! That process puts its own pid into systemd's variables. With musl, it also requests the
//! parent-death signal: `process-wrap`, which does that between fork(2) and exec(2), compiles only
//! for glibc.
//!
//! The intermediate process is this program. Its stdin is a socket, over which it receives the
//! command's real stdin. A successful exec(2) closes the socket; after a failed one, the process
//! writes the error code to it. So a start fails in the same way as without it.

use std::env;
use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, exit};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use tokio::process::{self, Child};

use super::program::this_program;

/// Starts `command` as `name` in a group of its own. If it `dies_with_redsync`, it gets SIGTERM
/// from the kernel when this thread dies.
pub(crate) fn spawn(command: Command, name: &OsStr, dies_with_redsync: bool) -> io::Result<Child> {
    let own = getpid().as_raw_nonzero().to_string();
    let is_needed = dies_with_redsync && !cfg!(target_env = "gnu")
        || systemd_pid_variables(own.as_ref()).next().is_some();
    let program = if is_needed {
        this_program().or_else(started_file)
    } else {
        None
    };
    let Some(program) = program else {
        return spawn_directly(command, dies_with_redsync);
    };

    let (mut socket, other_end) = UnixStream::pair()?;
    send_stdin(&socket)?;

    let mut exec_shim = process::Command::new(program);
    exec_shim
        .arg0("redsync")
        .arg(ARGUMENT)
        .arg(own)
        .arg(dies_with_redsync.to_string());
    exec_shim
        .arg(command.get_program())
        .arg(name)
        .args(command.get_args());
    for (variable, value) in command.get_envs() {
        match value {
            Some(value) => exec_shim.env(variable, value),
            None => exec_shim.env_remove(variable),
        };
    }

    let Ok(child) = exec_shim
        .stdin(OwnedFd::from(other_end))
        .process_group(0)
        .spawn()
    else {
        // This program cannot start itself, as under an emulator. That is no fault of the command.
        return spawn_directly(command, dies_with_redsync);
    };

    // Closes this process's copy of the other end.
    drop(exec_shim);

    // The shim writes an error code only if its exec(2) fails.
    let mut code = [0; size_of::<i32>()];
    match socket.read_exact(&mut code) {
        Ok(()) => Err(io::Error::from_raw_os_error(i32::from_ne_bytes(code))),
        Err(_) => Ok(child),
    }
}

#[cfg(target_env = "gnu")]
fn spawn_directly(mut command: Command, dies_with_redsync: bool) -> io::Result<Child> {
    use process_wrap::std::{CommandWrap, CommandWrapper, PropagateThreadDeath};
    if dies_with_redsync {
        PropagateThreadDeath::default()
            .pre_spawn(&mut command, &CommandWrap::from(Command::new("")))?;
    }
    process::Command::from(command).spawn()
}

#[cfg(not(target_env = "gnu"))]
fn spawn_directly(command: Command, _dies_with_redsync: bool) -> io::Result<Child> {
    process::Command::from(command).spawn()
}

/// Returns the variables by which systemd gives its sockets and its watchdog to the process `pid`,
/// and to no other.
fn systemd_pid_variables(pid: &OsStr) -> impl Iterator<Item = &'static str> {
    ["LISTEN_PID", "WATCHDOG_PID"]
        .into_iter()
        .filter(move |name| env::var_os(name).is_some_and(|value| value == pid))
}

/// Executes the command if [`spawn`] has started this process as the shim. Does not return in that
/// case.
pub(crate) fn become_command_if_asked() {
    if env::args_os().nth(1).is_none_or(|word| word != ARGUMENT) {
        return;
    }

    if let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() {
        let mut socket = UnixStream::from(socket);
        let code = become_command(&socket)
            .err()
            .and_then(|error| error.raw_os_error());
        let code = code.unwrap_or(Errno::INVAL.raw_os_error());
        let _ = socket.write_all(&code.to_ne_bytes());
    }
    exit(126);
}

/// Replaces this process with the command. Returns only if that fails.
fn become_command(socket: &UnixStream) -> io::Result<()> {
    let words: Vec<_> = env::args_os().skip(2).collect();
    let [redsync, dies_with_redsync, program, name, arguments @ ..] = &words[..] else {
        return Err(Errno::INVAL.into());
    };

    if dies_with_redsync == "true" {
        set_parent_process_death_signal(Some(Signal::TERM))?;
    }
    // redsync may have died before the request. A parent in another PID namespace has no number.
    if getppid().is_some_and(|parent| *redsync != *parent.as_raw_nonzero().to_string()) {
        return Err(Errno::CANCELED.into());
    }

    let command = |program: &OsStr| {
        let mut command = Command::new(program);
        for variable in systemd_pid_variables(redsync) {
            // Since version 258, systemd names the process a second time, in a way that cannot be
            // passed on.
            command
                .env(variable, getpid().as_raw_nonzero().to_string())
                .env_remove("LISTEN_PIDFDID");
        }
        command
    };

    let error = command(program)
        .arg0(name)
        .args(arguments)
        .stdin(receive_stdin(socket)?)
        .exec();

    // A script without `#!`. The execvp(3) of glibc does this by itself.
    if Errno::from_io_error(&error) == Some(Errno::NOEXEC) {
        let _ = command("/bin/sh".as_ref())
            .arg(program)
            .args(arguments)
            .exec();
    }
    Err(error)
}

fn send_stdin(socket: &UnixStream) -> io::Result<()> {
    let stdin = io::stdin();
    let files = [stdin.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));

    sendmsg(
        socket,
        &[IoSlice::new(&[0])],
        &mut control,
        SendFlags::empty(),
    )?;
    Ok(())
}

fn receive_stdin(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;

    let stdin = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    stdin.ok_or_else(|| Errno::BADF.into())
}

/// Returns the path by which this program was started, from the auxiliary vector. That works
/// without /proc.
fn started_file() -> Option<PathBuf> {
    let path = OsStr::from_bytes(rustix::param::linux_execfn().to_bytes());
    let path = std::path::absolute(path).ok()?;
    path.is_file().then_some(path)
}

/// The argument that makes this program become a command.
const ARGUMENT: &str = "__exec";
