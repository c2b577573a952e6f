//! Defines the slots of a cluster, and which server keeps them. A key's slot is the CRC16 of its
//! hash tag, or of the whole key, modulo 16,384. [`SlotMap`] is the parsed reply to
//! `CLUSTER SLOTS`.
//!
//! Source: Redis Cluster specification, "Key distribution model" and "Hash tags".

use std::cell::RefCell;
use std::sync::LazyLock;

use crate::node::redis::wire::{Command, Value};
use crate::protocol::LockName;

/// The number of slots.
pub(crate) const SLOTS: u16 = 16_384;

/// Returns the slot of a key. Each layer of a request asks for it, so a thread remembers its last answer.
#[inline(never)]
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    thread_local! {
        /// A key, its length and its slot. It has no destructor, so it works while the thread ends.
        static LAST: RefCell<([u8; 128], usize, u16)> = const { RefCell::new(([0; 128], 0, 0)) };
    }

    LAST.with_borrow_mut(|(bytes, length, last_slot)| {
        if bytes[..*length] == *key {
            return *last_slot;
        }

        let slot = crc16(hashed(key)) % SLOTS;
        if let Some(room) = bytes.get_mut(..key.len()) {
            room.copy_from_slice(key);
            (*length, *last_slot) = (key.len(), slot);
        }
        slot
    })
}

/// Returns the slot of the lock `name`.
pub(crate) fn lock_slot(name: &LockName) -> u16 {
    slot_of(name.as_str().as_bytes())
}

/// Returns the part of a key that determines its slot.
pub(crate) fn hashed(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|byte| *byte == b'{') else {
        return key;
    };

    let rest = &key[open + 1..];
    match rest.iter().position(|byte| *byte == b'}') {
        None | Some(0) => key,
        Some(close) => &rest[..close],
    }
}

/// Returns a hash tag for `slot`: any key that contains it in braces is in that slot.
pub(crate) fn slot_tag(slot: u16) -> String {
    // For each slot, the smallest number whose decimal digits hash to it.
    static NUMBERS: LazyLock<Box<[u32]>> = LazyLock::new(|| {
        let mut numbers = vec![u32::MAX; usize::from(SLOTS)].into_boxed_slice();
        let (mut left, mut tens) = (numbers.len(), 0_u32);
        // Ten numbers differ only in their last digit. This has the CRC of what precedes that.
        let mut starts = vec![0];
        while left > 0 {
            let start = starts[tens as usize];
            for digit in 0..10 {
                let found = &mut numbers[usize::from(add_byte(start, b'0' + digit) % SLOTS)];
                if *found == u32::MAX {
                    *found = 10 * tens + u32::from(digit);
                    left -= 1;
                }
            }
            tens += 1;
            starts.push(add_byte(
                starts[tens as usize / 10],
                b'0' + (tens % 10) as u8,
            ));
        }
        numbers
    });

    NUMBERS[usize::from(slot % SLOTS)].to_string()
}

/// CRC16 of the XMODEM protocol, with the polynomial x¹⁶ + x¹² + x⁵ + 1. It divides a byte at a
/// time, because [`slot_tag`] hashes some 100,000 keys within a connection's timeout.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().copied().fold(0, add_byte)
}

fn add_byte(crc: u16, byte: u8) -> u16 {
    // The remainder for each value of the top byte.
    static REMAINDERS: [u16; 256] = {
        let (mut remainders, mut top) = ([0; 256], 0);
        while top < 256 {
            let quotient = top ^ (top >> 4);
            remainders[top as usize] = (quotient << 12) ^ (quotient << 5) ^ quotient;
            top += 1;
        }
        remainders
    };
    (crc << 8) ^ REMAINDERS[usize::from((crc >> 8) as u8 ^ byte)]
}

/// A server's host and port.
pub(crate) type HostAndPort = (String, u16);

/// What one server knows of its cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotMap {
    /// The first and the last slot of each range, and the primary that keeps them.
    pub(crate) ranges: Vec<(u16, u16, Member)>,
    /// All servers, also the replicas.
    pub(crate) members: Vec<Member>,
}

/// One server of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    /// Its address, if the cluster shows no ids.
    pub(crate) id: String,
    pub(crate) address: HostAndPort,
}

impl Member {
    /// No id contains a colon.
    fn has_id(&self) -> bool {
        !self.id.contains(':')
    }
}

impl SlotMap {
    /// Reads the reply to `CLUSTER SLOTS`, in which the queried server may omit its own host.
    /// `None` if the reply has another form, or if no server has slots.
    pub(crate) fn read(answer: &Value, queried_host: &str) -> Option<Self> {
        let Value::Array(ranges) = answer else {
            return None;
        };

        let mut map = Self::default();
        for range in ranges {
            let Value::Array(parts) = range else {
                return None;
            };
            let [Value::Int(first), Value::Int(last), primary, replicas @ ..] = parts.as_slice()
            else {
                return None;
            };

            let primary = parse_member(primary, queried_host)?;
            let replicas = replicas
                .iter()
                .filter_map(|part| parse_member(part, queried_host));
            for member in std::iter::once(primary.clone()).chain(replicas) {
                if !map.members.contains(&member) {
                    map.members.push(member);
                }
            }
            map.ranges.push((
                u16::try_from(*first).ok()?,
                u16::try_from(*last).ok()?,
                primary,
            ));
        }

        (!map.ranges.is_empty()).then_some(map)
    }

    /// Returns true if the cluster shows the ids of its primaries.
    pub(crate) fn has_ids(&self) -> bool {
        self.ranges.iter().all(|(_, _, primary)| primary.has_id())
    }

    /// Counts those of `members` that are in this map. `None` if either side shows no ids.
    pub(crate) fn shared_ids(&self, members: &[Member]) -> Option<usize> {
        let is_shared = |member: &&Member| self.members.iter().any(|own| own.id == member.id);
        let has_ids = self.has_ids() && members.iter().any(Member::has_id);
        has_ids.then(|| members.iter().filter(is_shared).count())
    }

    /// Returns true if the server at `address` keeps any slots.
    pub(crate) fn has_primary(&self, address: &HostAndPort) -> bool {
        self.ranges
            .iter()
            .any(|(_, _, primary)| primary.address == *address)
    }

    /// Returns the primary that keeps `slot`.
    pub(crate) fn owner(&self, slot: u16) -> Option<&HostAndPort> {
        let mut ranges = self.ranges.iter();
        let (_, _, primary) = ranges.find(|(first, last, _)| (*first..=*last).contains(&slot))?;
        Some(&primary.address)
    }

    /// Returns the slot for the marker key of the server `id`. All clients choose the same: the
    /// first of its slots in a scrambled order. So a slot that moves hardly ever changes the
    /// choice. `None` if the server has no slots.
    ///
    /// With equal shares, the choice is among a server's last slots, because tools move the first
    /// ones first.
    pub(crate) fn home_slot(&self, id: &str) -> Option<u16> {
        let own = self
            .ranges
            .iter()
            .filter(|(_, _, primary)| primary.id == id);
        own.flat_map(|&(first, last, _)| first..=last)
            .min_by_key(|slot| marker_rank(*slot))
    }
}

pub(crate) fn slots_command() -> Command {
    Command::new("CLUSTER").arg("SLOTS")
}

/// Returns the place of `slot` in the scrambled order of [`SlotMap::home_slot`].
pub(crate) const fn marker_rank(slot: u16) -> u16 {
    slot.wrapping_mul(SCRAMBLE.0).wrapping_add(SCRAMBLE.1) % SLOTS
}

/// Returns the slots that come first in that order. Any 53 adjacent slots contain one of them, so they
/// keep the markers of all but the smallest shards.
pub(crate) fn usual_home_slots() -> impl Iterator<Item = u16> {
    (0..SLOTS).filter(|slot| marker_rank(*slot) <= SLOTS / 53)
}

/// The factor and the offset of that order. With any odd factor, it is a permutation of the slots.
const SCRAMBLE: (u16, u16) = (11_747, 8_653);

/// The host of a server that should announce a name and does not.
const UNNAMED: &str = "?";

/// Reads `{host, port, id, {"ip": address, …}}`. Without a host, or without any address, the server
/// is reached at the queried host.
fn parse_member(value: &Value, queried_host: &str) -> Option<Member> {
    let Value::Array(parts) = value else {
        return None;
    };
    let [host, Value::Int(port), more @ ..] = parts.as_slice() else {
        return None;
    };

    let host = match host {
        Value::Text(host) if host == UNNAMED.as_bytes() => {
            more.get(1).and_then(|more| field_value(more, "ip"))
        }
        Value::Text(host) => Some(host),
        _ => None,
    };
    let host = match host.filter(|host| !host.is_empty()) {
        Some(host) => String::from_utf8(host.clone()).ok()?,
        None => queried_host.to_owned(),
    };

    let id = match more.first() {
        Some(Value::Text(id)) if !id.is_empty() => String::from_utf8(id.clone()).ok()?,
        _ => format!("{host}:{port}"),
    };
    Some(Member {
        id,
        address: (host, u16::try_from(*port).ok()?),
    })
}

/// Returns the text that belongs to `name` in a reply of names and values.
pub(crate) fn field_value<'a>(reply: &'a Value, name: &str) -> Option<&'a Vec<u8>> {
    let Value::Array(parts) = reply else {
        return None;
    };

    let is_named = |found: &Value| matches!(found, Value::Text(found) if found == name.as_bytes());
    match parts.as_chunks().0.iter().find(|[key, _]| is_named(key))? {
        [_, Value::Text(text)] => Some(text),
        _ => None,
    }
}

/// Returns true if the reply redirects the request to another server.
pub(crate) fn has_moved(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if ["MOVED", "ASK"].contains(&error.code()))
}

/// Where a redirection leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Redirected {
    To(HostAndPort),
    /// To a server with this port. Its name is unknown.
    Unnamed(u16),
}

/// Reads the end of `MOVED 3999 127.0.0.1:6381` and `ASK …`: the slot and the server that keeps it.
/// The host is missing if it is that of the queried server.
pub(crate) fn redirection(details: &str, queried_host: &str) -> Option<(u16, Redirected)> {
    let (slot, address) = details.split_once(' ')?;
    let (host, port) = address.trim_end().rsplit_once(':')?;
    let port = port.parse().ok()?;

    let to = match host {
        UNNAMED => Redirected::Unnamed(port),
        "" => Redirected::To((queried_host.to_owned(), port)),
        _ => Redirected::To((host.to_owned(), port)),
    };
    Some((slot.parse().ok()?, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_the_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        // As `CLUSTER KEYSLOT` says.
        assert_eq!(
            (slot_of(b"foo"), slot_of(b"{foo}bar"), slot_of(b"a{}b")),
            (12_182, 12_182, slot_of(b"a{}b"))
        );
        assert_ne!(slot_of(b"a{}b"), slot_of(b""));
    }

    #[test]
    fn any_53_adjacent_slots_contain_a_usual_home_slot() {
        let slots: Vec<u16> = usual_home_slots().collect();
        assert!(slots[0] < 53 && slots[slots.len() - 1] >= SLOTS - 53);
        assert!(slots.windows(2).all(|pair| pair[1] - pair[0] <= 53));
    }

    #[test]
    fn the_checksum_is_the_remainder_of_a_division_bit_by_bit() {
        for message in 0..=u16::MAX {
            let remainder = (0..16).fold(message, |rest, _| (rest << 1) ^ ((rest >> 15) * 0x1021));
            assert_eq!(crc16(&message.to_be_bytes()), remainder);
        }
    }

    #[test]
    fn each_slot_has_a_tag() {
        for slot in 0..SLOTS {
            assert_eq!(
                slot_of(format!("{{{}}}:x", slot_tag(slot)).as_bytes()),
                slot
            );
        }
    }

    fn map(ranges: &[(u16, u16, &str)]) -> SlotMap {
        let primary = |id: &str| Member {
            id: id.into(),
            address: ("h".into(), 1),
        };
        let ranges = ranges
            .iter()
            .map(|&(first, last, id)| (first, last, primary(id)));
        SlotMap {
            ranges: ranges.collect(),
            members: Vec::new(),
        }
    }

    #[test]
    fn a_server_s_home_slot_is_its_own_and_stays_when_others_move() {
        let homes = |a: &[(u16, u16)], b: &[(u16, u16)]| {
            let all = a
                .iter()
                .map(|range| (range, "a"))
                .chain(b.iter().map(|range| (range, "b")));
            let map = map(&all
                .map(|(&(first, last), id)| (first, last, id))
                .collect::<Vec<_>>());
            (map.home_slot("a").unwrap(), map.home_slot("b").unwrap())
        };
        let before = homes(&[(0, 8_000)], &[(8_001, 16_383)]);
        assert!(before.0 <= 8_000 && before.1 > 8_000, "{before:?}");
        for primaries in 2..10_u16 {
            let share = SLOTS / primaries;
            let home = map(&[(share, 2 * share - 1, "a")]).home_slot("a").unwrap();
            assert!(
                home > 2 * share - share / 4,
                "{primaries} primaries: {home}"
            );
        }
        let changes = (1..8_000).step_by(20).filter(|&slot| {
            homes(
                &[(0, slot - 1), (slot + 1, 8_000)],
                &[(slot, slot), (8_001, 16_383)],
            ) != before
        });
        assert!(changes.count() < 3);
        assert_eq!(map(&[(0, 16_383, "a")]).home_slot("b"), None);
    }

    #[test]
    fn a_redirection_names_a_slot_and_a_server() {
        let to = |host: &str| Some((3999, Redirected::To((host.into(), 6381))));
        assert_eq!(redirection("3999 10.0.0.1:6381", "h"), to("10.0.0.1"));
        assert_eq!(redirection("3999 ::1:6381", "h"), to("::1"));
        assert_eq!(redirection("3999 :6381", "h"), to("h"));
        assert_eq!(
            redirection("3999 ?:6381", "h"),
            Some((3999, Redirected::Unnamed(6381)))
        );
        assert_eq!(redirection("nonsense", "h"), None);
    }

    #[test]
    fn without_ids_the_addresses_tell_members_apart() {
        let range = |first, last, port| {
            let server = Value::Array(vec![Value::Text("h".into()), Value::Int(port)]);
            Value::Array(vec![Value::Int(first), Value::Int(last), server])
        };
        let read = SlotMap::read(
            &Value::Array(vec![range(0, 8_000, 1), range(8_001, 16_383, 2)]),
            "h",
        )
        .unwrap();
        let with_ids = map(&[(0, 8_000, "a"), (8_001, 16_383, "b")]);
        assert!(with_ids.has_ids() && !read.has_ids());
        assert_eq!(read.home_slot(&read.members[1].id), with_ids.home_slot("b"));
    }

    #[test]
    fn a_server_without_a_name_has_an_address() {
        let text = |text: &str| Value::Text(text.into());
        let host = |host, more| {
            let server = Value::Array(vec![host, Value::Int(6381), text("id"), more]);
            parse_member(&server, "asked").unwrap().address.0
        };
        let flat = || Value::Array(vec![text("ip"), text("10.0.0.1")]);
        assert_eq!(host(text("?"), flat()), "10.0.0.1");
        assert_eq!(host(text("name"), flat()), "name");
        // The server does not know its own address, or cannot know how clients reach it.
        assert_eq!(
            host(text("?"), Value::Array(vec![text("ip"), text("")])),
            "asked"
        );
        assert_eq!(host(text(""), Value::Array(vec![])), "asked");
        assert_eq!(host(Value::Nil, flat()), "asked");
    }
}
