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
    pub(super) fn fate(self, way: Direction, piece: &Piece) -> Fate {
        match (self, way, piece) {
            (Self::Hold, _, _) => Fate::Kept,
            (Self::Delay(latency), Direction::Requests, _) => Fate::DeliveredAfter(latency),
            (Self::DropBoth, _, piece)
            | (Self::DropRequests, Direction::Requests, piece)
            | (Self::DropReplies, Direction::Replies, piece) => match piece {
                Piece::Bytes(_) => Fate::Dropped,
                // Keeps the end. Without it, the connection would stay open after the mode changes
                // back.
                Piece::End | Piece::Reset => Fate::Kept,
            },
            (Self::ResetOnRequest, Direction::Requests, Piece::Bytes(_)) => Fate::Fatal,
            (Self::SlowClose(late), _, Piece::End | Piece::Reset) => Fate::DeliveredAfter(late),
            _ => Fate::DeliveredAfter(Duration::ZERO),
        }
    }
}

/// A part of the data in a lane.
#[derive(Debug)]
pub(super) enum Piece {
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
pub(super) enum Fate {
    /// The proxy delivers it this long after its arrival.
    DeliveredAfter(Duration),
    /// The proxy keeps it, and everything behind it, until the mode changes.
    Kept,
    /// The proxy drops it.
    Dropped,
    /// The proxy resets the connection.
    Fatal,
}
