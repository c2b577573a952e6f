//! One direction of a connection: a queue between two sockets.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use super::hidden::HiddenCommands;
use super::mode::{Chunk, ChunkAction, Direction, Mode};

/// Data that one side has sent and the other has not received yet, in order.
#[derive(Debug)]
pub(super) struct Buffer {
    direction: Direction,
    hidden: HiddenCommands,
    /// With the arrival time of each piece. The current mode decides when a piece is due.
    in_flight: VecDeque<(Instant, Chunk)>,
    source_has_ended: bool,
    end_is_delivered: bool,
}

impl Buffer {
    pub(super) fn new(direction: Direction, hidden: Arc<[String]>) -> Self {
        Self {
            direction,
            hidden: HiddenCommands::new(hidden, direction),
            in_flight: VecDeque::new(),
            source_has_ended: false,
            end_is_delivered: false,
        }
    }

    /// True if the sender has closed or reset its connection.
    pub(super) fn source_has_ended(&self) -> bool {
        self.source_has_ended
    }

    /// Reads from `source`, and writes what is due to `sink`. Never blocks.
    pub(super) fn pump(
        &mut self,
        source: &TcpStream,
        sink: &TcpStream,
        mode: Mode,
        now: Instant,
    ) -> Next {
        let drained = self.read(source, now);
        match self.deliver(sink, mode, now) {
            Next::Event | Next::At(_) if !drained => Next::At(now),
            next => next,
        }
    }

    /// Returns true if the source is empty.
    fn read(&mut self, mut source: &TcpStream, now: Instant) -> bool {
        let mut buffer = [0; READ_SIZE];
        for _ in 0..READS_AT_A_TIME {
            if self.source_has_ended {
                return true;
            }
            let piece = match source.read(&mut buffer) {
                Ok(0) => Chunk::End,
                Ok(length) => Chunk::Bytes(self.hidden.pass(&buffer[..length])),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                // Includes a failed connect: ECONNREFUSED.
                Err(_) => Chunk::Reset,
            };
            self.source_has_ended = !matches!(piece, Chunk::Bytes(_));
            self.in_flight.push_back((now, piece));
        }
        false
    }

    fn deliver(&mut self, sink: &TcpStream, mode: Mode, now: Instant) -> Next {
        while let Some((came, piece)) = self.in_flight.front_mut() {
            match mode.fate(self.direction, piece) {
                ChunkAction::Kept => return Next::Event,
                ChunkAction::Fatal => return Next::Reset,
                ChunkAction::Dropped => {}
                ChunkAction::DeliveredAfter(latency) => {
                    let Some(due) = came.checked_add(latency) else {
                        return Next::Event; // Beyond the range of the clock.
                    };
                    if due > now {
                        return Next::At(due);
                    }
                    match piece {
                        Chunk::Bytes(bytes) => {
                            if !write_all_of(bytes, sink) {
                                return Next::Event;
                            }
                        }
                        Chunk::End => {
                            // Fails if the sink is already closed.
                            let _ = sink.shutdown(Shutdown::Write);
                            self.end_is_delivered = true;
                        }
                        Chunk::Reset => return Next::Reset,
                    }
                }
            }
            self.in_flight.pop_front();
        }
        if self.end_is_delivered {
            Next::Over
        } else {
            Next::Event
        }
    }
}

/// When a lane or a connection needs the next call.
#[derive(Debug, Clone, Copy)]
pub(super) enum Next {
    /// When a socket becomes ready, or the mode changes.
    Event,
    /// At this time, or earlier if a socket becomes ready.
    At(Instant),
    /// Never, because everything is delivered.
    Over,
    /// Never: reset the connection.
    Reset,
}

/// Writes and removes bytes. Returns true if none are left.
fn write_all_of(bytes: &mut Vec<u8>, mut sink: &TcpStream) -> bool {
    while !bytes.is_empty() {
        match sink.write(bytes) {
            Ok(length) => drop(bytes.drain(..length)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            // macOS says this while the sink is still connecting.
            Err(error) if error.kind() == ErrorKind::NotConnected => return false,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // The sink is closed. The opposite lane reports that, because it reads from the sink.
            // Drops the bytes.
            Err(_) => bytes.clear(),
        }
    }
    true
}

const READ_SIZE: usize = 16 * 1024;

/// Limits the reads, so that a busy connection does not block the others.
const READS_AT_A_TIME: usize = 256;
