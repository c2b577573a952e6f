//! Defects in the treatment of readers.

use redsync::Token;
use redsync::inspect::Holder;
use redsync::node::{Acquired, Claim, Expiry, Extended, IfFree, Node, NodeFault, Proposal};

use super::{Defect, WrongNode, time_left, unfenced};

impl WrongNode {
    /// Acquires for a reader in the wrong way, if the node has such a defect.
    pub(super) async fn misread_reader(
        &self,
        claim: &mut Claim,
    ) -> Result<Option<Acquired>, NodeFault> {
        if !claim.token.is_shared() {
            return Ok(None);
        }
        let look = self.inner.inspect(&claim.name).await?;
        let read = look.holder.filter(is_read);
        match (self.defect, read, claim.fence) {
            (Defect::ReadersPassWaiters, Some(_), _) => {
                self.inner.extend(claim, IfFree::Retake).await?;
                Ok(Some(Acquired::Granted(None)))
            }
            (Defect::ReadersShareOneExpiry, Some(holder), _) => {
                claim.expiry = claim.expiry.max(Expiry::new(time_left(&holder)).unwrap());
                Ok(None)
            }
            (Defect::ReadersGetTheWritersFence, _, Some(_)) => {
                self.inner.acquire(&unfenced(claim)).await?;
                Ok(Some(Acquired::Granted(look.fence)))
            }
            (Defect::EachReaderCounts, Some(_), Some(proposal)) => {
                self.inner.acquire(claim).await?;
                let next =
                    redsync::Fence::new(look.fence.map_or(1, |fence| fence.as_u64() + 1)).unwrap();
                let counted = claim
                    .clone()
                    .fenced(Proposal::new(next, proposal.retention));
                match self.inner.extend(&counted, IfFree::Leave).await? {
                    Extended::Extended(fence) => Ok(Some(Acquired::Granted(fence))),
                    other => unreachable!("it has the lease: {other:?}"),
                }
            }
            _ => Ok(None),
        }
    }
}

/// Returns the token without the mark of a reader.
pub(super) fn unshared(token: &Token) -> Token {
    let text = if token.is_shared() {
        token.as_str().replacen("s@", "@", 1)
    } else {
        token.to_string()
    };
    Token::from_text(text).unwrap()
}

pub(super) fn is_read(holder: &Holder) -> bool {
    holder.token() == Token::READERS
}
