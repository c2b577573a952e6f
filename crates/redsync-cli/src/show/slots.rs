//! Describes the slots of a semaphore and their holders, for `status`. Each slot is a lock of its
//! own, and the lock with the semaphore's name belongs to the first waiter.

use redsync::LockName;
use redsync::inspect::{self, Holder, Inspection, SemaphoreInspection};
use serde_json::{Value, json};

use crate::report::Failure;
use crate::show::holder;
use crate::show::queue::Queue;
use crate::store::nodes::Client;
use crate::text::names;

/// The slots of a semaphore.
pub(crate) struct Slots {
    inspection: SemaphoreInspection,
}

impl Slots {
    /// Inspects the slots of `name`. Returns `None` if it is not a semaphore in use.
    pub(crate) async fn inspect(client: &Client, name: &str) -> Option<Self> {
        let inspection = client.redsync.inspect_semaphore(name).await.ok()??;
        Some(Self { inspection })
    }

    /// Returns true if a caller would find no slot free.
    pub(crate) fn are_all_taken(&self) -> bool {
        self.inspection.taken() as usize == self.inspection.slots().len()
    }

    /// Returns a summary, and a line for each slot that is taken. `entry_lock` is the lock with the
    /// semaphore's own name, which the first waiter holds.
    pub(crate) fn to_text(&self, name: &str, entry_lock: &Inspection) -> String {
        let taken = self.inspection.taken();
        let all = self.inspection.slots().len();
        let mut text = format!("{}: {taken} of {all} slots are taken", names::shown(name));

        if let Some(first) = entry_lock.holder() {
            let does = if self.are_all_taken() {
                "waits for one"
            } else {
                HOLDS_THE_NAME
            };
            text.push_str(&format!("; {first} {does}"));
        }

        let behind = Queue::from_inspection(entry_lock);
        if !behind.is_empty() {
            text.push_str(&format!("; behind it, {behind}"));
        }

        for (slot, lock) in self.inspection.slots().iter().enumerate() {
            if let Some(holder) = &lock.holder() {
                text.push_str(&format!("\n  slot {slot}: {}", holder::describe(holder)));
            }
        }
        text
    }

    pub(crate) fn to_json(&self) -> Value {
        let slot = |(slot, lock): (usize, &Inspection)| {
            let mut object = json!({ "slot": slot });
            holder::add_json_fields(&mut object, lock.holder().as_ref());
            object
        };
        self.inspection
            .slots()
            .iter()
            .enumerate()
            .map(slot)
            .collect()
    }
}

/// Returns the holder of the lock `name` if a slot is free. It probably runs without `--slots`,
/// because a waiter of the semaphore would have taken that slot.
pub(crate) async fn plain_holder(client: &Client, name: &str) -> Option<Holder> {
    let holder = client.redsync.inspect(name).await.ok()?.holder()?;
    let slots = Slots::inspect(client, name).await?;
    (!slots.are_all_taken()).then_some(holder)
}

/// Fails if `name` is a semaphore in use. Its holders have locks of their own, and the lock `name`
/// belongs to a waiter.
pub(crate) async fn refuse_semaphore(client: &Client, name: &str) -> Result<(), Failure> {
    let Ok(name) = LockName::new(name) else {
        return Ok(());
    };
    let (Some(number), Ok(slot)) = (slot_count(client, &name).await, name.slot(0)) else {
        return Ok(());
    };

    Err(
        Failure::usage(format!("{name:?} is a semaphore with {number} slots")).with_fix(format!(
            "name one of its slots, such as {} (`redsync status` shows who holds each)",
            names::for_shell(slot.as_str())
        )),
    )
}

/// Returns the number of slots, if `name` is a semaphore in use.
async fn slot_count(client: &Client, name: &LockName) -> Option<u32> {
    let capacity = client.redsync.inspect(name.slots_mark().ok()?).await.ok()?;
    Some(inspect::Slots::in_token(capacity.holder()?.token())?.number())
}

/// "Probably", because a waiter that was killed looks the same for 3 s.
pub(crate) const HOLDS_THE_NAME: &str =
    "holds the lock of this name, probably without --slots, and blocks the queue";
