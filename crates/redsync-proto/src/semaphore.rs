//! Defines a semaphore's slots: how many there are, and the names of their locks. The library's
//! `primitives/semaphore/acquire.rs` chooses among them.
//!
//! Each of the k slots is an exclusive lock of its own. One more lease, the *capacity lease*,
//! records k on a majority of nodes. Its token is made from k alone, so all callers with the same k
//! share it, and the nodes refuse a caller with another k.
//!
//! SAFETY RULE (protocol §15): a permit is an exclusive lock. Counters on each node would not keep
//! the limit: of three nodes that admit two callers each, three callers get a majority.

use alloc::format;
use alloc::vec::Vec;

use super::{InvalidOption, OwnerLabel, Token, facts_in, owner_in};

/// How many slots a semaphore has: 1 to 256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Slots(u32);

impl Slots {
    /// The largest number of slots. It is limited because a waiter may have an entry in the queue
    /// of every slot.
    pub const MOST: u32 = 256;

    /// Returns a semaphore with `number` slots.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if it is not in the range above.
    pub fn new(number: u32) -> Result<Self, InvalidOption> {
        match number {
            1..=Self::MOST => Ok(Self(number)),
            0 => Err(InvalidOption::new(
                "slots",
                "0 slots would keep all callers out forever",
            )),
            _ => {
                let reason = format!("{number} is more than {}, the maximum", Self::MOST);
                Err(InvalidOption::new("slots", reason)
                    .with_fix("divide the work among several semaphores"))
            }
        }
    }

    /// Returns the number of slots.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Returns the token of the capacity lease, which records the number of slots on the nodes. It
    /// contains no random bytes, because all callers with the same number share it.
    ///
    /// # Errors
    ///
    /// Never fails for a valid number of slots.
    pub fn token(self) -> Result<Token, InvalidOption> {
        let owner = OwnerLabel::new(format!("{}{LABEL}", self.0))?;
        Ok(Token::new([0; Token::RANDOM_BYTES], &owner))
    }

    /// Reads the number of slots from the token of a capacity lease. `None` for any other token.
    pub fn in_token(token: &str) -> Option<Self> {
        let number = owner_in(token)?.strip_suffix(LABEL)?.parse().ok()?;
        Self::new(number).ok()
    }
}

impl crate::LockName {
    /// Returns the names of all `slots` of the semaphore with this name.
    #[doc(hidden)]
    pub fn slots(&self, slots: Slots) -> Result<Vec<Self>, InvalidOption> {
        (0..slots.number()).map(|slot| self.slot(slot)).collect()
    }
}

/// # For custom nodes: offers of slots
///
/// A caller at a semaphore's door accepts offers if its token begins with its address: `0ffe`, 16
/// hexadecimal digits for its client, and 8 for its number in that client.
impl Token {
    /// Returns this token with the address of a caller that accepts offers. `None` unless the token
    /// has redsync's form, and `client` is the id of a client.
    pub fn with_recipient(&self, client: &str, number: u32) -> Option<Self> {
        facts_in(self.as_str())?;
        let address = format!("{ACCEPTS_OFFERS}{client}{number:08x}");
        let rest = self.as_str().get(address.len()..)?;

        let token = Self::from_text(address + rest).ok()?;
        (token.recipient() == Some((client, number))).then_some(token)
    }

    /// Returns true if `shown` is the token `drawn`, with or without an address.
    #[doc(hidden)]
    pub fn is_form_of(shown: &str, drawn: &str) -> bool {
        const ADDRESS: usize = ACCEPTS_OFFERS.len() + 16 + 8;
        let rest = shown
            .get(ADDRESS..)
            .filter(|_| shown.starts_with(ACCEPTS_OFFERS));
        shown == drawn || rest.is_some_and(|rest| drawn.get(ADDRESS..) == Some(rest))
    }

    /// Returns the client's id and the caller's number, if this token accepts offers.
    pub fn recipient(&self) -> Option<(&str, u32)> {
        let address = self.as_str().strip_prefix(ACCEPTS_OFFERS)?;
        facts_in(self.as_str())?;
        let number = u32::from_str_radix(&address[16..24], 16).ok()?;
        Some((&address[..16], number))
    }
}

/// A random token may begin like this too. It then names a client that no push reaches.
const ACCEPTS_OFFERS: &str = "0ffe";

const LABEL: &str = "-slots";

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn a_semaphore_has_1_to_256_slots() {
        assert_eq!(Slots::new(256).unwrap().number(), 256);
        let message = |number| Slots::new(number).unwrap_err().to_string();
        assert!(message(0).starts_with("invalid slots: 0 slots"));
        assert!(message(257).starts_with("invalid slots: 257 is more than 256"));
    }

    #[test]
    fn the_token_of_a_capacity_lease_says_how_many_slots_there_are() {
        let token = Slots::new(12).unwrap().token().unwrap();
        assert_eq!(token.owner(), Some("12-slots"));
        assert_eq!(Slots::in_token(token.as_str()), Slots::new(12).ok());
        assert_eq!(Slots::in_token("another@web-1:20"), None);
    }
}
