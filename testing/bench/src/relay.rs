//! Adds latency between the clients and the servers.
//!
//! The relay is a child process, so its processor time does not count as the client's. The
//! testkit's proxy is too coarse for this: it rounds each wait up to a whole millisecond, which can
//! double a delay of 1 ms.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::Args;
use redsync_testkit::RedisServer;

/// A running relay with one port for each server. Dropping it ends the process.
pub(crate) struct Relay {
    process: Child,
    addresses: Vec<String>,
}

impl Relay {
    /// Returns the addresses that lead to `servers`, and the relay in between if `millis` is above zero.
    pub(crate) fn if_delayed(
        servers: &[RedisServer],
        millis: f64,
    ) -> Result<(Vec<String>, Option<Self>), Box<dyn Error>> {
        if millis <= 0.0 {
            return Ok((servers.iter().map(RedisServer::address).collect(), None));
        }
        let relay = Self::start(servers, millis)?;
        Ok((relay.addresses.clone(), Some(relay)))
    }

    /// Starts a relay that adds `millis` to each round trip.
    pub(crate) fn start(servers: &[RedisServer], millis: f64) -> Result<Self, Box<dyn Error>> {
        let mut process = Command::new(env::current_exe()?)
            .args(["relay", &millis.to_string()])
            .args(servers.iter().map(RedisServer::address))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(process.stdout.take().ok_or("the relay has no output")?);
        let addresses = output
            .lines()
            .take(servers.len())
            .collect::<io::Result<Vec<_>>>()?;
        let relay = Self { process, addresses };
        match relay.addresses.len() == servers.len() {
            true => Ok(relay),
            false => Err("the relay did not start".into()),
        }
    }

    /// The address that leads to each server.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // `wait` closes the relay's input first, which ends it.
        let _ = self.process.wait();
    }
}

/// The arguments of the child process.
#[derive(Debug, Args)]
pub(crate) struct Options {
    millis: f64,
    servers: Vec<String>,
}

/// Prints an address for each server, and forwards connections until the standard input ends.
pub(crate) fn serve(options: &Options) -> Result<(), Box<dyn Error>> {
    let delay = Duration::try_from_secs_f64(options.millis / 1e3)?;
    for server in options.servers.clone() {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        writeln!(io::stdout(), "{}", listener.local_addr()?)?;
        thread::spawn(move || -> io::Result<()> {
            loop {
                let (client, _) = listener.accept()?;

                // While the server is down, the client's connection is closed at once.
                if let Ok(server) = TcpStream::connect(&server) {
                    let _ = forward(client, server, delay);
                }
            }
        });
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

/// Starts the threads of one connection. Requests are delayed, and any number of them can be in
/// flight.
fn forward(mut client: TcpStream, mut server: TcpStream, delay: Duration) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
    let (requests, in_flight) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let _ = requests.send((Instant::now() + delay, buffer[..length].to_vec()));
        }
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            server.write_all(&bytes)?;
        }
        server.shutdown(Shutdown::Write)
    });
    thread::spawn(move || {
        let _ = io::copy(&mut from_server, &mut to_client);
        to_client.shutdown(Shutdown::Both)
    });
    Ok(())
}
