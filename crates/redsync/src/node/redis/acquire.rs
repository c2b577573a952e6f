//! Acquires and extends leases: in a batch if other callers have requests under way, else alone.
//!
//! An acquisition that travels alone is a plain `SET` if possible.

use std::sync::atomic::Ordering;

use super::client::{Command, Effect, Reply};
use super::keys::Keys;
use super::queue::FurtherCalls;
use super::replies::{fence_at, holder_of, holder_with_time, millis, numbers, unexpected};
use super::{RedisNode, scripts, wire};
use crate::node::{Acquired, Answer, Claim, Extended, IfFree, NodeFault, TimeLeft};
use crate::protocol::Proposal;

impl RedisNode {
    pub(crate) fn acquire_lease<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        if claim.token.is_shared() {
            return Box::pin(self.acquire_shared(claim));
        }
        if let Some(proposal) = claim.fence {
            return Box::pin(async move {
                let acquired = self.acquire_fenced(claim, proposal).await;
                self.found_free(matches!(acquired, Ok(Acquired::Granted(_))));
                acquired
            });
        }
        Box::pin(async move {
            if !self.set_takes_nx_and_get.load(Ordering::Relaxed) {
                return Box::pin(self.acquire_by_script(claim)).await;
            }
            let set = || {
                Command::new("SET")
                    .arg(claim.name.as_str())
                    .arg(claim.token.as_str())
                    .arg("NX")
                    .arg("GET")
                    .arg("PX")
                    .number(claim.expiry.as_millis())
                    .with_effect(Effect::Grants)
            };
            let reply = match self.execute(set()).await {
                Err(fault) if self.may_reach_new_primary(&fault) => Box::pin(self.execute(set())).await,
                reply => reply,
            };
            self.found_free(matches!(reply, Ok(Reply::Nil)));
            match self.acquired_by_set(claim, reply) {
                Ok(Some(acquired)) => Ok(acquired),
                Ok(None) => Box::pin(self.acquire_by_script(claim)).await,
                Err(fault) if fault.remedy().is_some() => {
                    Err(Box::pin(self.with_missing_permissions(&claim.name, fault)).await)
                }
                Err(fault) => Err(fault),
            }
        })
    }

    /// Reads the reply to `SET`. `None` if the script has to decide.
    fn acquired_by_set(
        &self,
        claim: &Claim,
        reply: Result<Reply, NodeFault>,
    ) -> Result<Option<Acquired>, NodeFault> {
        match reply {
            Ok(Reply::Nil) => Ok(Some(Acquired::Granted(None))),
            // The token already has the lease. `SET NX` did not restart its expiry, but the script does.
            Ok(Reply::Text(holder)) if holder == claim.token.as_str().as_bytes() => Ok(None),
            Ok(Reply::Text(holder)) => Ok(Some(Acquired::Taken(holder_of(&holder, TimeLeft::Unknown)))),
            Ok(reply) => Err(unexpected("SET", &reply)),
            Err(fault) if is_syntax_error(&fault) => {
                self.set_takes_nx_and_get.store(false, Ordering::Relaxed);
                Ok(None)
            }
            // Another program keeps a large value under this name, and `SET … GET` returns all of it. The
            // connection is gone, and this answer with it. From now on, the script returns only the beginning
            // of such a value.
            Err(fault) if is_too_large(&fault) => {
                self.set_takes_nx_and_get.store(false, Ordering::Relaxed);
                Err(fault)
            }
            Err(fault) => Err(fault),
        }
    }

    async fn acquire_by_script(&self, claim: &Claim) -> Result<Acquired, NodeFault> {
        let keys = [Keys::of(&claim.name).lease()];
        let reply = self.run_on_primary(&claim.name, &scripts::ACQUIRE, &keys, |command| {
            command.arg(claim.token.as_str()).number(claim.expiry.as_millis())
        });
        match reply.await? {
            Reply::Nil => Ok(Acquired::Granted(None)),
            Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
            reply => Err(unexpected("the acquire script", &reply)),
        }
    }

    /// Acquires the lease with a fence in a batch. Returns `None` if the request has to travel alone.
    async fn acquire_together(
        &self,
        claim: &Claim,
        proposal: Proposal,
    ) -> Result<Option<Acquired>, NodeFault> {
        let together = self.together(&claim.name, Effect::Grants, |batch| {
            let keys = Keys::of(&claim.name);
            let batch = batch.arg("f").joined(&keys.lease()).arg(claim.token.as_str());
            let batch = batch.number(claim.expiry.as_millis()).joined(&keys.fence());
            batch.number(proposal.fence.as_u64()).number(millis(proposal.retention))
        });
        let Some(together) = together else { return Ok(None) };
        match together.await? {
            Reply::Nil => Ok(None),
            Reply::Int(counter) => Ok(Some(Acquired::Granted(fence_at(counter)))),
            Reply::Array(holder) => Ok(Some(Acquired::Taken(holder_with_time(&holder)?))),
            reply => Err(unexpected("the batch script", &reply)),
        }
    }

    async fn acquire_fenced(&self, claim: &Claim, proposal: Proposal) -> Result<Acquired, NodeFault> {
        if let Some(acquired) = self.acquire_together(claim, proposal).await? {
            return Ok(acquired);
        }
        let keys = Keys::of(&claim.name);
        let keys = [keys.lease(), keys.fence()];
        let reply = self.run_on_primary(&claim.name, &scripts::ACQUIRE_FENCED, &keys, |command| {
            let command = command.arg(claim.token.as_str()).number(claim.expiry.as_millis());
            command.number(proposal.fence.as_u64()).number(millis(proposal.retention))
        });
        match reply.await? {
            Reply::Int(counter) => match fence_at(counter) {
                fence @ Some(_) => Ok(Acquired::Granted(fence)),
                None => Err(unexpected("the fenced acquire script", &Reply::Int(counter))),
            },
            Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
            reply => Err(unexpected("the fenced acquire script", &reply)),
        }
    }

    async fn acquire_shared(&self, claim: &Claim) -> Result<Acquired, NodeFault> {
        let (keys, (fence, retention)) = (Keys::of(&claim.name).of_reader(), numbers(claim.fence));
        let arguments = |command: Command| {
            let command = command.arg(claim.token.as_str()).number(claim.expiry.as_millis());
            command.number(fence).number(retention)
        };
        let (script, mut further_calls) = (&scripts::ACQUIRE_SHARED, FurtherCalls::default());
        let mut reply = self.run_on_primary(&claim.name, script, &keys, arguments).await?;
        while reply == Reply::Int(0) {
            further_calls.pause().await;
            reply = self.run_on_primary(&claim.name, script, &keys, arguments).await?;
        }
        match reply {
            Reply::Nil => Ok(Acquired::Granted(None)),
            Reply::Int(counter) => Ok(Acquired::Granted(fence_at(counter))),
            Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
            reply => Err(unexpected("the shared acquire script", &reply)),
        }
    }

    pub(crate) async fn extend_lease(&self, claim: &Claim, if_free: IfFree) -> Result<Extended, NodeFault> {
        if let Some(extended) = self.extend_together(claim, if_free).await? {
            return Ok(extended);
        }
        let (fence, retention) = numbers(claim.fence);
        let arguments = |command: Command| {
            let command = command.arg(claim.token.as_str()).number(claim.expiry.as_millis());
            command.number((if_free == IfFree::Retake).into()).number(fence).number(retention)
        };
        let keys = Keys::of(&claim.name);
        let (sole, shared) = ([keys.lease(), keys.fence()], [keys.lease(), keys.readers(), keys.fence()]);
        // While a slot is moving, a cluster refuses a request if one of its keys does not exist.
        let (script, keys) = match (claim.token.is_shared(), fence) {
            (false, 0) => (&scripts::EXTEND, &sole[..1]),
            (false, _) => (&scripts::EXTEND, &sole[..]),
            (true, 0) => (&scripts::EXTEND_SHARED, &shared[..2]),
            (true, _) => (&scripts::EXTEND_SHARED, &shared[..]),
        };
        Ok(match self.run_on_primary(&claim.name, script, keys, arguments).await? {
            Reply::Int(2) => Extended::Retaken,
            Reply::Int(1) => Extended::Extended(None),
            Reply::Int(counter @ ..0) if fence > 0 => Extended::Extended(fence_at(counter.saturating_neg())),
            Reply::Int(0) => Extended::NotHeld,
            Reply::Array(holder) => Extended::HeldByAnother(holder_with_time(&holder)?),
            reply => return Err(unexpected("the extend script", &reply)),
        })
    }

    /// Extends the lease in a batch. Returns `None` if the request has to travel alone.
    async fn extend_together(&self, claim: &Claim, if_free: IfFree) -> Result<Option<Extended>, NodeFault> {
        if if_free == IfFree::Retake || claim.token.is_shared() {
            return Ok(None);
        }
        let (fence, retention) = numbers(claim.fence);
        let together = self.together(&claim.name, Effect::Grants, |batch| {
            let keys = Keys::of(&claim.name);
            let batch = batch.arg(if fence > 0 { "x" } else { "e" }).joined(&keys.lease());
            let batch = batch.arg(claim.token.as_str()).number(claim.expiry.as_millis());
            match fence {
                0 => batch,
                _ => batch.joined(&keys.fence()).number(fence).number(retention),
            }
        });
        let Some(together) = together else { return Ok(None) };
        Ok(match together.await? {
            Reply::Int(1) => Some(Extended::Extended(None)),
            Reply::Int(counter) if fence > 0 => Some(Extended::Extended(fence_at(counter.saturating_neg()))),
            _ => None,
        })
    }
}

fn is_syntax_error(fault: &NodeFault) -> bool {
    fault.code() == Some("ERR") && fault.to_string().contains("syntax error")
}

/// True if the client closed the connection because a reply was too large.
fn is_too_large(fault: &NodeFault) -> bool {
    fault.to_string().contains(wire::TOO_LARGE)
}
