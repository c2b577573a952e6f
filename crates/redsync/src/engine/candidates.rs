//! Remembers the *candidates*: the tokens with which this client asks for a lock while a grant may not count.
//!
//! A new server grants leases that do not count. Such a lease refuses the client's other calls, which
//! would then report a holder where there is none. So a call that a candidate has refused checks the
//! node's uptime, as it would after a grant. This only chooses the call's error.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::engine::state::TokenState;
use crate::error::NodeError;
use crate::node::watch::Obstacle;
use crate::node::{Claim, Holder, Uptime};
use crate::protocol::{Instant, LockName, Token, Withheld};
use crate::sync::Mutex;

/// The candidates of one client, each by its [`digest`].
#[derive(Debug, Default)]
pub(crate) struct Candidates(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// How many attempts are under way with each digest. The readers of one lock share theirs.
    asking: HashMap<u64, usize>,
    /// The last candidates that have released a lease, and when. A call that one of them has refused
    /// may be polled only afterwards.
    withdrawn: VecDeque<(u64, Instant)>,
}

/// Keeps a token among the candidates, until it holds the lock or its state is dropped.
pub(super) struct Candidate {
    known: Arc<Mutex<Known>>,
    digest: u64,
}

impl Candidate {
    /// Records that the token has had a lease, and has released it by `now`.
    pub(super) fn withdraw(&self, now: Instant) {
        let withdrawn = &mut self.known.lock().withdrawn;
        withdrawn.truncate(MAX_WITHDRAWN - 1);
        withdrawn.push_front((self.digest, now));
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let asking = &mut self.known.lock().asking;
        if let Some(count @ 2..) = asking.remove(&self.digest) {
            asking.insert(self.digest, count - 1);
        }
    }
}

impl TokenState {
    /// Makes this token a candidate, if a grant to it may not count.
    #[inline]
    pub(crate) fn become_candidate(&self) {
        let settings = &*self.config.settings;
        let rule = settings
            .role
            .slots_behind()
            .unwrap_or(settings)
            .quarantine_rule;
        let is_in_quarantine = |index| {
            self.quarantine_of(index, rule, Uptime::Unbroken)
                .left()
                .is_some()
        };
        if !rule.is_guard() && !self.engine.all_nodes().any(is_in_quarantine) {
            return;
        }

        let (known, digest) = (&self.engine.candidates.0, digest_of(&self.config.claim));
        *known.lock().asking.entry(digest).or_default() += 1;
        let known = Arc::clone(known);
        self.lock().candidate = Some(Candidate { known, digest });
    }

    /// Returns the error for a refusal by node `index`, if its `holder` does not hold the lock: it stands for the
    /// node's quarantine, or it is a candidate and the node's `uptime` is too short for a grant to count.
    pub(super) fn withheld_refusal(
        &self,
        index: usize,
        holder: &Holder,
        uptime: Uptime,
        sent: Instant,
    ) -> Option<NodeError> {
        // A semaphore's door opens sooner than its slots do, but the caller wants a slot.
        let settings = &*self.config.settings;
        let settings = settings.role.slots_behind().unwrap_or(settings);
        let quarantine = self.quarantine_of(index, settings.quarantine_rule, uptime);
        if let Obstacle::Quarantine(left) = Obstacle::from_reply(holder) {
            let wait = quarantine.left().max(Some(left));
            return Some(self.withheld(index, Withheld { wait }, settings));
        }
        let ago = self.engine.clock.now().saturating_since(sent);
        let withheld = quarantine.vote(ago).err()?;
        if withheld.wait.is_none() || !self.is_other_candidate(holder, sent) {
            return None;
        }
        Some(self.withheld(index, withheld, settings))
    }

    /// Returns true if `holder` is another candidate, or was one when this token's request was `sent`.
    /// A semaphore's reservation counts too, because it is no permit either.
    pub(super) fn is_other_candidate(&self, holder: &Holder, sent: Instant) -> bool {
        if self.config.settings.role.is_slot_reserved_for(holder) {
            return true;
        }

        let claim = &self.config.claim;
        let digest = digest(&claim.name, holder.token());
        let own_attempts = usize::from(digest == digest_of(claim));

        let known = self.engine.candidates.0.lock();
        let attempts = known.asking.get(&digest).copied().unwrap_or_default();
        let mut withdrawn_since = known.withdrawn.iter().take_while(|(_, at)| *at >= sent);
        attempts > own_attempts || withdrawn_since.any(|(other, _)| *other == digest)
    }
}

fn digest_of(claim: &Claim) -> u64 {
    if claim.token.is_shared() {
        digest(&claim.name, Token::READERS)
    } else {
        digest(&claim.name, claim.token.as_str())
    }
}

/// Identifies the holder that a node names with this `token`. Readers have only their lock's name.
fn digest(name: &LockName, token: &str) -> u64 {
    let text = if token == Token::READERS {
        name.as_str()
    } else {
        token
    };
    // It runs for each guarded lock, so it takes eight bytes at a time. The factor is any large odd number.
    let mix = |digest: u64, word: u64| {
        (digest.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    };
    let (words, rest) = text.as_bytes().as_chunks();
    let words = words.iter().copied().map(u64::from_le_bytes);
    words
        .chain(rest.iter().copied().map(u64::from))
        .fold(0, mix)
}

const MAX_WITHDRAWN: usize = 1024;
