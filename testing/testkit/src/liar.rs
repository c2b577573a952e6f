//! A server that gives the answers a test chooses.

use std::io::{BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::resp;

/// A TCP server on 127.0.0.1 that grants every request, except where the test makes it lie.
#[derive(Debug)]
pub struct Liar {
    port: u16,
    state: Arc<State>,
}

/// The purpose of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The greeting: `HELLO`.
    Hello,
    /// The server's identity: `INFO`.
    Info,
    /// Acquiring a lease, with or without a fence.
    Acquire,
    /// Entering the queue.
    Enter,
    /// Extending a lease.
    Extend,
    /// Releasing a lease.
    Release,
    /// Inspecting the lock.
    Inspect,
    /// Anything else.
    Other,
}

/// A false answer.
#[derive(Clone, Debug)]
pub enum Lie {
    /// These bytes.
    Reply(Vec<u8>),
    /// The first bytes once, and then the second ones forever.
    Endless(Vec<u8>, Vec<u8>),
    /// No reply, nor any later one on this connection. The client would take that for this one.
    Silence,
}

#[derive(Debug, Default)]
struct State {
    is_over: AtomicBool,
    requests: AtomicUsize,
    connections: AtomicUsize,
    streams: Mutex<Vec<TcpStream>>,
}

impl Liar {
    /// Starts a server that answers each command with the result of `lie`. If that is `None`, it
    /// answers as an honest server.
    #[track_caller]
    pub fn start(lie: impl Fn(Stage, &[String]) -> Option<Lie> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0))
            .unwrap_or_else(|error| panic!("cannot listen on a free port: {error}"));
        let port = listener.local_addr().map_or(0, |address| address.port());
        let (state, lie) = (Arc::<State>::default(), Arc::new(lie));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if shared.is_over.load(Ordering::Acquire) {
                    return;
                }
                shared.connections.fetch_add(1, Ordering::Relaxed);
                if let Ok(stream) = stream.try_clone() {
                    shared
                        .streams
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(stream);
                }
                let (shared, lie) = (Arc::clone(&shared), Arc::clone(&lie));
                // The thread ends with its connection.
                thread::spawn(move || serve(stream, port, &shared, &*lie));
            }
        });
        Self { port, state }
    }

    /// `redis://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// The number of commands so far.
    pub fn requests(&self) -> usize {
        self.state.requests.load(Ordering::Relaxed)
    }

    /// The number of connections so far.
    pub fn connections(&self) -> usize {
        self.state.connections.load(Ordering::Relaxed)
    }
}

impl Drop for Liar {
    fn drop(&mut self) {
        self.state.is_over.store(true, Ordering::Release);
        for stream in self
            .state
            .streams
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .drain(..)
        {
            let _ = stream.shutdown(Shutdown::Both);
        }
        // Wakes the thread, which waits for a connection.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn serve(
    stream: TcpStream,
    port: u16,
    state: &State,
    lie: &(dyn Fn(Stage, &[String]) -> Option<Lie> + Send + Sync),
) -> Option<()> {
    let mut requests = BufReader::new(stream.try_clone().ok()?);
    let mut replies = stream;
    loop {
        let command = resp::read_command(&mut requests).ok()?;
        let command: Vec<String> = command
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        state.requests.fetch_add(1, Ordering::Relaxed);
        let stage = stage(&command);
        match lie(stage, &command) {
            None => replies.write_all(&honest(stage, &command, port)).ok()?,
            Some(Lie::Reply(reply)) => replies.write_all(&reply).ok()?,
            Some(Lie::Silence) => loop {
                resp::read_command(&mut requests).ok()?;
            },
            Some(Lie::Endless(first, then)) => {
                replies.write_all(&first).ok()?;
                let then = then.repeat((64 * 1024 / then.len().max(1)).max(1));
                loop {
                    replies.write_all(&then).ok()?;
                }
            }
        }
    }
}

fn stage(command: &[String]) -> Stage {
    let word = |at: usize| command.get(at).map_or("", String::as_str);
    let keys = || word(2).parse::<usize>().unwrap_or_default();
    match (word(0), command.len()) {
        ("HELLO", _) => Stage::Hello,
        ("INFO", _) => Stage::Info,
        ("SET", _) => Stage::Acquire,
        ("EVAL" | "EVALSHA", words) => match (keys(), words.saturating_sub(3 + keys())) {
            (0, _) => Stage::Other,
            (1, 2) | (2, 4) => Stage::Acquire,
            (1 | 2, 5) => Stage::Extend,
            (4, 8..) => Stage::Enter,
            (4, 1) if word(7).parse::<u64>().is_ok() => Stage::Inspect,
            _ => Stage::Release,
        },
        _ => Stage::Other,
    }
}

fn honest(stage: Stage, command: &[String], port: u16) -> Vec<u8> {
    let text = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let last = |from_end: usize| {
        let at = command.len().checked_sub(from_end);
        at.and_then(|at| command.get(at))
            .cloned()
            .unwrap_or_default()
    };
    let reply = match stage {
        Stage::Hello => format!(
            "%2\r\n{}{}{}:3\r\n",
            text("server"),
            text("redis"),
            text("proto")
        ),
        Stage::Info => match last(1).as_str() {
            "server" => text(&format!(
                "run_id:{port:040}\r\nuptime_in_seconds:1000000\r\n"
            )),
            "replication" => text(&format!("role:master\r\nmaster_replid:{port:040}\r\n")),
            _ => text("maxmemory:0\r\n"),
        },
        // Accepts the proposed value of the counter.
        Stage::Acquire if command.len() == 9 => format!(":{}\r\n", last(2)),
        Stage::Acquire if command[0] == "SET" && last(1) != "GET" => "+OK\r\n".to_owned(),
        Stage::Acquire => "_\r\n".to_owned(),
        Stage::Extend if last(2) != "0" => format!(":-{}\r\n", last(2)),
        Stage::Extend | Stage::Release => ":1\r\n".to_owned(),
        // Grants the lease to the first waiter of the request.
        Stage::Enter => {
            let word = |at: usize| command.get(at).cloned().unwrap_or_default();
            let mut reply = format!("*4\r\n{}:{}\r\n", text(&word(9)), word(10));
            reply.push_str(&format!(":{}\r\n:-{}\r\n", word(11), word(13)));
            reply
        }
        Stage::Inspect => "*4\r\n_\r\n:0\r\n:0\r\n:0\r\n".to_owned(),
        Stage::Other => match command.first().map(String::as_str) {
            Some("SUBSCRIBE") => format!(">3\r\n{}{}:1\r\n", text("subscribe"), text(&last(1))),
            Some("SCRIPT") => text("0000000000000000000000000000000000000000"),
            _ => "+OK\r\n".to_owned(),
        },
    };
    reply.into_bytes()
}
