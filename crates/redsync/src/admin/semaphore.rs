//! Reads the state of a semaphore. Its capacity lease records the number of slots, and each slot is
//! a lock of its own. So this inspects the lease first, and then each slot.

use crate::admin::inspect::{Inspection, LockState};
use crate::admin::states::Reading;
use crate::error::{Error, Operation};
use crate::protocol::{LockName, Slots};
use crate::redsync::Redsync;
use crate::sync::join_all;

/// # Inspecting semaphores
impl Redsync {
    /// Reads the state of each slot of the [semaphore](crate::Semaphore) called `name`, without
    /// taking a permit. If you need only a count, use
    /// [`taken_permits`](crate::Semaphore::taken_permits).
    ///
    /// Returns `None` if no semaphore of this name is in use. The nodes forget a semaphore within
    /// one expiry after its last permit has ended.
    ///
    /// This costs each node one request for the number of slots, and then one for each slot. Both
    /// steps wait for every node, up to a second.
    ///
    /// # Errors
    ///
    /// As [`inspect`](Self::inspect), and [`Error::NoQuorum`] if too few nodes answer to tell the
    /// number of slots. Failures after that are reported in the result.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn inspect_semaphore(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Option<SemaphoreInspection>, Error> {
        let name = LockName::new(name)?;
        let capacity = self.inspect(name.slots_mark()?).await?;
        let in_use = match capacity.state() {
            LockState::Held(lease) => Slots::in_token(lease.token()),
            LockState::Free | LockState::Contended => None,
            LockState::Unknown => {
                let (name, errors) = (Some(name), capacity.failures());
                return Err(self.engine.no_quorum(name, Operation::Inspect, errors));
            }
        };
        let Some(slots) = in_use else {
            return Ok(None);
        };

        let inspecting = name.slots(slots)?.into_iter().map(|it| self.inspect(it));
        let inspections = join_all(inspecting).await;
        let slots = inspections.into_iter().collect::<Result<_, _>>()?;
        Ok(Some(SemaphoreInspection { slots }))
    }

    /// Counts the taken slots of the semaphore `name`. Assumes `slots`, unless the nodes have
    /// recorded a different number.
    pub(crate) async fn count_taken_slots(
        &self,
        name: &LockName,
        slots: Slots,
    ) -> Result<u32, Error> {
        let engine = &self.engine;
        let capacity = name.slots_mark()?;
        engine.defaults.check_name(&capacity)?;
        engine.enter_runtime()?;
        engine.connect(Some(&capacity)).await;

        let read = async |names| {
            let Reading { states, errors } = engine
                .read_states(names, engine.defaults.query_timeout)
                .await;
            if states.contains(&LockState::Unknown) {
                return Err(engine.no_quorum(Some(name.clone()), Operation::Inspect, errors));
            }
            Ok(states)
        };

        // Permits may outlive the capacity lease, for example if an operator has removed it.
        let in_use = match &read(vec![capacity]).await?[0] {
            LockState::Held(lease) => Slots::in_token(lease.token()),
            _ => None,
        };
        let states = read(name.slots(in_use.unwrap_or(slots))?).await?;
        let is_held = |state: &&LockState| matches!(state, LockState::Held(_));
        Ok(states.iter().filter(is_held).count() as u32)
    }
}

/// The state of a semaphore's slots: the result of [`Redsync::inspect_semaphore`].
#[derive(Clone, Debug)]
pub struct SemaphoreInspection {
    slots: Vec<Inspection>,
}

impl SemaphoreInspection {
    /// Returns each slot's lock, sorted by [slot number](crate::Permit::slot).
    pub fn slots(&self) -> &[Inspection] {
        &self.slots
    }

    /// Returns how many slots have a [holder](Inspection::holder). A slot does not count if its
    /// [state](Inspection::state) is contended or unknown.
    pub fn taken(&self) -> u32 {
        self.slots
            .iter()
            .map(|slot| u32::from(slot.holder().is_some()))
            .sum()
    }
}
