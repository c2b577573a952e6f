//! Describes the waiters of a lock. Nodes list only the start of a long queue, so a [`Queue`] keeps
//! both the listed entries and the total count.

use std::fmt;

use redsync::inspect::{Holder, Inspection, NodeReport, QueueEntry};
use serde_json::{Value, json};

use crate::show::holder::list;

/// The waiters of a lock, the next one first.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Queue<'a> {
    /// The first waiters. Nodes do not list all of a long queue.
    first: Vec<&'a QueueEntry>,
    waiting: u64,
}

impl<'a> Queue<'a> {
    /// Returns the queue of all nodes together.
    pub(crate) fn from_inspection(inspection: &'a Inspection) -> Self {
        Self::behind(
            inspection.holder().as_ref(),
            inspection.queue(),
            inspection.waiting(),
        )
    }

    /// Returns the queue of one node.
    pub(crate) fn from_node(report: &'a NodeReport, inspection: &Inspection) -> Self {
        Self::behind(inspection.holder().as_ref(), &report.queue, report.waiting)
    }

    /// Leaves out the holder, which may still have a queue entry on nodes outside its quorum.
    fn behind(holder: Option<&Holder>, queue: &'a [QueueEntry], waiting: u64) -> Self {
        let waits =
            |entry: &&QueueEntry| holder.is_none_or(|holder| holder.token() != entry.token());
        let first: Vec<&QueueEntry> = queue.iter().filter(waits).collect();
        let holders = queue.len() - first.len();

        Self {
            first,
            waiting: waiting.saturating_sub(holders as u64),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    /// Returns the position of the waiter with `token`, if known.
    pub(crate) fn position(&self, token: &str) -> Option<Position> {
        let shown = self.first.len();
        match self.first.iter().position(|entry| entry.token() == token) {
            Some(before) => Some(Position::Nth(before + 1)),
            None if self.waiting > shown as u64 => Some(Position::Beyond(shown)),
            None => None,
        }
    }

    /// Returns the number of waiters as JSON.
    pub(crate) fn waiting_to_json(&self) -> Value {
        json!(self.waiting)
    }

    /// Returns the first waiters as JSON. `since_ms` is when each arrived, in milliseconds
    /// since 1970.
    pub(crate) fn to_json(&self) -> Value {
        let entry = |entry: &&QueueEntry| {
            json!({
                "token": entry.token(),
                "owner": entry.owner(),
                "since_ms": entry.ticket().as_micros() / 1000,
            })
        };
        self.first.iter().map(entry).collect()
    }
}

/// `3 waiters: web-1:20, web-3:7, db-1:99`.
impl fmt::Display for Queue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("no waiters");
        }
        let names = self.first.iter().map(ToString::to_string);
        f.write_str(&list("waiter", self.waiting, names))
    }
}

/// A position in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// 1 is next.
    Nth(usize),
    /// Somewhere behind this many waiters. The nodes list no more than that.
    Beyond(usize),
}

/// `3rd in queue`.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Nth(number) => {
                let ending = match (number % 100, number % 10) {
                    (11..=13, _) => "th",
                    (_, 1) => "st",
                    (_, 2) => "nd",
                    (_, 3) => "rd",
                    _ => "th",
                };
                write!(f, "{number}{ending} in queue")
            }
            Self::Beyond(first) => write!(f, "behind more than {first} others"),
        }
    }
}

#[cfg(test)]
mod tests {
    use redsync::inspect::TimeLeft;
    use redsync::node::Ticket;

    use super::*;

    fn entries(number: u64) -> Vec<QueueEntry> {
        (1..=number)
            .map(|n| QueueEntry::new(format!("token{n}@web-{n}:20"), Ticket::from_micros(n)))
            .collect()
    }

    #[test]
    fn positions_are_ordinal_numbers() {
        for ordinal in [
            "1st", "2nd", "3rd", "4th", "10th", "11th", "12th", "13th", "20th", "21st", "22nd",
            "23rd", "24th", "100th",
        ] {
            let number = ordinal.trim_end_matches(char::is_alphabetic);
            let position = Position::Nth(number.parse().unwrap());
            assert_eq!(position.to_string(), format!("{ordinal} in queue"));
        }
    }

    #[test]
    fn a_waiter_finds_its_position_by_its_token_if_nodes_list_it() {
        let entries = entries(100);
        let queue = Queue::behind(None, &entries, 100);
        assert_eq!(queue.position("token7@web-7:20"), Some(Position::Nth(7)));
        assert_eq!(queue.position("another@web-7:20"), None);
        let longer = Queue::behind(None, &entries, 101);
        let beyond = longer.position("another@web-7:20").unwrap();
        assert_eq!(beyond.to_string(), "behind more than 100 others");
    }

    #[test]
    fn a_message_names_at_most_ten_waiters() {
        let entries = entries(100);
        let queue =
            |number: usize| Queue::behind(None, &entries[..number], number as u64).to_string();
        assert_eq!(queue(0), "no waiters");
        assert_eq!(queue(1), "1 waiter: web-1:20");
        assert_eq!(queue(3), "3 waiters: web-1:20, web-2:20, web-3:20");
        assert!(queue(10).ends_with(", web-10:20"), "{}", queue(10));
        assert!(
            queue(12).ends_with(", web-10:20 and 2 more"),
            "{}",
            queue(12)
        );
        let long = Queue::behind(None, &entries, 4711).to_string();
        assert!(
            long.starts_with("4711 waiters: ") && long.ends_with(" and 4701 more"),
            "{long}"
        );
    }

    #[test]
    fn the_holder_is_not_a_waiter() {
        let entries = entries(3);
        let holder = Holder::new(entries[0].token(), TimeLeft::Forever);
        let queue = Queue::behind(Some(&holder), &entries, 3);
        assert_eq!(queue.to_string(), "2 waiters: web-2:20, web-3:20");
        assert_eq!(queue.position(entries[1].token()), Some(Position::Nth(1)));
    }
}
