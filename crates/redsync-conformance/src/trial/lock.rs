//! One lock of a trial.

use std::fmt::{self, Display};

use redsync::LockName;
use redsync::inspect::Holder;
use redsync::node::Look;

use super::{Breach, Trial, Verdict, answered};

/// One lock name on the node.
#[derive(Clone)]
pub(crate) struct Lock {
    trial: Trial,
    name: LockName,
}

impl Lock {
    /// Expects that the lock has no holder.
    pub(crate) async fn is_free(&self) -> Verdict {
        match self.inspect().await? {
            None => Ok(()),
            held => Err(Breach::answered(
                format!("inspect of {self} returns None"),
                held,
            )),
        }
    }

    /// Returns the holder.
    pub(crate) async fn inspect(&self) -> Result<Option<Holder>, Breach> {
        Ok(self.look().await?.holder)
    }

    /// Returns the holder and the queue.
    pub(crate) async fn look(&self) -> Result<Look, Breach> {
        answered("inspect", self.trial.node.inspect(&self.name)).await
    }

    pub(crate) fn name(&self) -> &LockName {
        &self.name
    }

    pub(super) const fn trial(&self) -> &Trial {
        &self.trial
    }
}

impl Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 80;
        let text = self.name.as_str();
        let shown: String = text.chars().take(SHOWN).collect();
        write!(
            f,
            "{shown:?}{}",
            if shown.len() < text.len() { "…" } else { "" }
        )
    }
}

impl Trial {
    /// Returns a lock with a new name.
    pub(crate) fn lock(&self) -> Lock {
        self.lock_named(&self.fresh_prefix())
    }

    /// Returns the lock `name`, which must begin with a [`fresh_prefix`](Self::fresh_prefix).
    pub(crate) fn lock_named(&self, name: &str) -> Lock {
        let name = LockName::new(name).expect("a clause's names are neither empty nor too long");
        Lock {
            trial: self.clone(),
            name,
        }
    }
}
