//! The behaviour of a connection: what happens to each piece of data.

use std::time::Duration;

/// The behaviour of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mode {
    Pass,
    Delay(Duration),
    Hold,
    DropBoth,
    DropRequests,
    DropReplies,
    ResetOnRequest,
    SlowClose(Duration),
}

impl Mode {
    pub(super) fn fate(self, way: Direction, piece: &Chunk) -> ChunkAction {
        match (self, way, piece) {
            (Self::Hold, _, _) => ChunkAction::Kept,
            (Self::Delay(latency), Direction::Requests, _) => ChunkAction::DeliveredAfter(latency),
            (Self::DropBoth, _, piece)
            | (Self::DropRequests, Direction::Requests, piece)
            | (Self::DropReplies, Direction::Replies, piece) => match piece {
                Chunk::Bytes(_) => ChunkAction::Dropped,
                // Keeps the end. Without it, the connection would stay open after the mode changes
                // back.
                Chunk::End | Chunk::Reset => ChunkAction::Kept,
            },
            (Self::ResetOnRequest, Direction::Requests, Chunk::Bytes(_)) => ChunkAction::Fatal,
            (Self::SlowClose(late), _, Chunk::End | Chunk::Reset) => {
                ChunkAction::DeliveredAfter(late)
            }
            _ => ChunkAction::DeliveredAfter(Duration::ZERO),
        }
    }
}

/// A part of the data in a lane.
#[derive(Debug)]
pub(super) enum Chunk {
    Bytes(Vec<u8>),
    /// The source has closed its side (FIN).
    End,
    /// The source has reset its connection (RST).
    Reset,
}

/// The directions of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    /// From the client to the server.
    Requests,
    /// From the server to the client.
    Replies,
}

/// What happens to a piece.
#[derive(Debug, Clone, Copy)]
pub(super) enum ChunkAction {
    /// The proxy delivers it this long after its arrival.
    DeliveredAfter(Duration),
    /// The proxy keeps it, and everything behind it, until the mode changes.
    Kept,
    /// The proxy drops it.
    Dropped,
    /// The proxy resets the connection.
    Fatal,
}
