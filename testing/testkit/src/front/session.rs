//! One client's connection to a front.

use std::collections::HashMap;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use super::lua;
use super::quirk::{Interception, Quirk, SCRIPTS, is, option};
use crate::resp::{self, Frame};

/// What all connections of a front share.
#[derive(Debug)]
pub(super) struct Shared {
    ports: Vec<u16>,
    quirks: Vec<Quirk>,
    /// Refusals that were added while the front ran.
    later: Mutex<Vec<Quirk>>,
    prelude: Option<String>,
    /// For the hash of a client's script, the hash of that script with the prelude.
    hashes: Mutex<HashMap<Vec<u8>, Vec<u8>>>,
    counts: Mutex<HashMap<Vec<u8>, u64>>,
}

impl Shared {
    pub(super) fn new(ports: Vec<u16>, quirks: &[Quirk]) -> Self {
        let (hashes, counts) = Default::default();
        Self {
            ports,
            quirks: quirks.to_vec(),
            later: Mutex::default(),
            prelude: lua::prelude(quirks),
            hashes,
            counts,
        }
    }

    pub(super) fn add_refusal(&self, refusal: Quirk) {
        locked(&self.later).push(refusal);
    }

    pub(super) fn count(&self, name: &str) -> u64 {
        locked(&self.counts)
            .get(name.to_ascii_uppercase().as_bytes())
            .copied()
            .unwrap_or(0)
    }
}

/// Serves `client` until it or a server closes its connection.
pub(super) fn serve(client: &TcpStream, shared: &Shared) -> io::Result<()> {
    let connect = |port: &u16| TcpStream::connect((Ipv4Addr::LOCALHOST, *port));
    let servers: Vec<TcpStream> = shared
        .ports
        .iter()
        .map(connect)
        .collect::<io::Result<_>>()?;
    let streams = || servers.iter().chain([client]);
    streams().try_for_each(|stream| stream.set_nodelay(true))?;
    let close = || streams().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    let downstream = Downstream {
        client: Mutex::new(client),
        has_subscribed: AtomicBool::new(false),
        shared,
    };
    thread::scope(|scope| {
        let mut shards = Vec::new();
        for server in &servers {
            let ((sender, replies), downstream) = (mpsc::channel(), &downstream);
            shards.push(Shard { server, replies });
            scope.spawn(move || {
                _ = downstream.sort(server, &sender);
                close();
            });
        }
        let ended = Session {
            shards,
            downstream: &downstream,
            shared,
        }
        .run(client);
        close();
        ended
    })
}

/// The commands of a client, from their arrival to their replies.
struct Session<'a> {
    shards: Vec<Shard<'a>>,
    downstream: &'a Downstream<'a>,
    shared: &'a Shared,
}

impl Session<'_> {
    fn run(&self, client: &TcpStream) -> io::Result<()> {
        let mut input = BufReader::new(client);
        loop {
            let command = resp::read_command(&mut input)?;
            let Some(name) = command.first() else {
                continue;
            };
            *locked(&self.shared.counts)
                .entry(name.to_ascii_uppercase())
                .or_default() += 1;
            let has_subscribed = self.downstream.has_subscribed.load(Ordering::SeqCst);
            let quirks = self.shared.quirks.iter();
            let later = locked(&self.shared.later).clone();
            let reply = match quirks
                .clone()
                .chain(&later)
                .find_map(|quirk| quirk.objection(&command, has_subscribed))
            {
                Some(Interception::Close) => return Ok(()),
                Some(Interception::Error(error)) => Frame::line(&format!("-{error}")),
                None => quirks.fold(self.answer(&command)?, |reply, quirk| {
                    quirk.change(&command, reply)
                }),
            };
            self.downstream.send(&reply)?;
        }
    }

    fn answer(&self, command: &[Vec<u8>]) -> io::Result<Frame> {
        match (&self.shared.prelude, command.len()) {
            (Some(prelude), 2..) if is(command, "EVAL") => self.with_prelude(command, 1, prelude),
            (Some(prelude), 3..) if is(command, "SCRIPT LOAD") => {
                self.with_prelude(command, 2, prelude)
            }
            (Some(_), 2..) if is(command, "EVALSHA") => {
                let mut command = command.to_vec();
                if let Some(hash) = locked(&self.shared.hashes).get(&command[1]) {
                    command[1].clone_from(hash);
                }
                self.route(&command)
            }
            (_, 2..) if is(command, "SCAN") => self.scan(command),
            _ if is(command, "SUBSCRIBE") || is(command, "SSUBSCRIBE") => self.subscribe(command),
            _ => self.route(command),
        }
    }

    /// Passes on a command whose word `at` is a script. The client goes on knowing the script by
    /// its own hash.
    fn with_prelude(&self, command: &[Vec<u8>], at: usize, prelude: &str) -> io::Result<Frame> {
        let mut changed = command.to_vec();
        changed[at].splice(..0, prelude.bytes());
        let hash = |source: &[u8]| self.shards[0].ask(&[&b"EVAL"[..], HASH, b"0", source]);
        let (known, actual) = (hash(&command[at])?, hash(&changed[at])?);
        if known.is_error() {
            return Ok(known);
        }
        locked(&self.shared.hashes).insert(known.text.clone(), actual.text);
        let reply = self.route(&changed)?;
        Ok(if is(command, "SCRIPT") && !reply.is_error() {
            known
        } else {
            reply
        })
    }

    /// Scans one shard after the other. The client's cursor contains the number of the shard.
    fn scan(&self, command: &[Vec<u8>]) -> io::Result<Frame> {
        let number = |text: &[u8]| {
            String::from_utf8_lossy(text)
                .parse::<usize>()
                .map_err(io::Error::other)
        };
        let (cursor, count, mut command) =
            (number(&command[1])?, self.shards.len(), command.to_vec());
        let shard = cursor % count;
        command[1] = (cursor / count).to_string().into_bytes();
        if self
            .shared
            .quirks
            .contains(&Quirk::ScanWithTypeIgnoresCount)
            && let (Some(count), Some(_)) = (option(&command, "COUNT"), option(&command, "TYPE"))
        {
            command[count] = b"100000000".to_vec();
        }
        let mut reply = self.shards[shard].ask(&command)?;
        let Some(cursor) = reply.elements.first_mut() else {
            return Ok(reply);
        };
        let next = match number(&cursor.text)? {
            0 => (shard + 1) % count,
            next => next * count + shard,
        };
        *cursor = Frame::bulk(next.to_string().as_bytes());
        Ok(Frame::array(reply.elements))
    }

    /// Subscribes to one channel at a time, because each has its own confirmation. Returns the last
    /// one.
    fn subscribe(&self, command: &[Vec<u8>]) -> io::Result<Frame> {
        if let [name, first, others @ ..] = command
            && !others.is_empty()
        {
            self.downstream
                .send(&self.subscribe(&[name.clone(), first.clone()])?)?;
            return self.subscribe(&[std::slice::from_ref(name), others].concat());
        }
        // Set beforehand, because a message may follow the confirmation at once.
        let had_subscribed = self.downstream.has_subscribed.swap(true, Ordering::SeqCst);
        let reply = self.route(command)?;
        self.downstream
            .has_subscribed
            .store(had_subscribed || !reply.is_error(), Ordering::SeqCst);
        Ok(reply)
    }

    fn route(&self, command: &[Vec<u8>]) -> io::Result<Frame> {
        if ["HELLO", "AUTH", "SELECT", "SCRIPT"]
            .iter()
            .any(|name| is(command, name))
        {
            self.shards[1..]
                .iter()
                .try_for_each(|shard| shard.ask(command).map(drop))?;
            return self.shards[0].ask(command);
        }
        let at = if SCRIPTS.iter().any(|name| is(command, name)) {
            3
        } else {
            1
        };
        let key = command.get(at).map_or(&[][..], |key| hash_tag(key));
        let sum: usize = key.iter().copied().map(usize::from).sum();
        self.shards[sum % self.shards.len()].ask(command)
    }
}

/// A client's connection to one server.
struct Shard<'a> {
    server: &'a TcpStream,
    replies: Receiver<Frame>,
}

impl Shard<'_> {
    fn ask(&self, command: &[impl AsRef<[u8]>]) -> io::Result<Frame> {
        let mut server = self.server;
        server.write_all(&resp::encode(command))?;
        self.replies.recv().map_err(io::Error::other)
    }
}

/// The way back to the client.
struct Downstream<'a> {
    client: Mutex<&'a TcpStream>,
    has_subscribed: AtomicBool,
    shared: &'a Shared,
}

impl Downstream<'_> {
    /// Sends the messages of `server` to the client, and everything else to `replies`.
    fn sort(&self, server: &TcpStream, replies: &Sender<Frame>) -> io::Result<()> {
        let mut input = BufReader::new(server);
        loop {
            let mut frame = Frame::read(&mut input)?;
            if frame.bytes.starts_with(b">2\r\n$10\r\ninvalidate") {
                self.send(&frame)?;
                continue;
            }
            let is_message = matches!(&frame.elements[..], [kind, _, _] if matches!(&*kind.text, b"message" | b"smessage"));
            if !is_message || !self.has_subscribed.load(Ordering::SeqCst) {
                replies.send(frame).map_err(io::Error::other)?;
                continue;
            }
            if self.shared.quirks.contains(&Quirk::ShardedMessagesAsPlain) {
                let kind = frame.bytes[0];
                frame.elements[0] = Frame::bulk(b"message");
                frame = Frame::array(frame.elements);
                frame.bytes[0] = kind;
            }
            if self.shared.quirks.contains(&Quirk::MessagesAsArrays) {
                frame = Frame::array(frame.elements);
            }
            self.send(&frame)?;
        }
    }

    fn send(&self, frame: &Frame) -> io::Result<()> {
        locked(&self.client).write_all(&frame.bytes)
    }
}

/// Returns the text between the first braces of `key`. Without such a text, the whole key.
fn hash_tag(key: &[u8]) -> &[u8] {
    let after = key
        .iter()
        .position(|byte| *byte == b'{')
        .map(|open| &key[open + 1..]);
    let tag = after.and_then(|after| Some(&after[..after.iter().position(|byte| *byte == b'}')?]));
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A script that returns the SHA-1 of its argument.
const HASH: &[u8] = b"return redis.sha1hex(ARGV[1])";
