//! What the nodes say, as text and as JSON.

pub(crate) mod fence;
pub(crate) mod held;
pub(crate) mod jobs;
pub(crate) mod moment;
pub(crate) mod queue;
pub(crate) mod slots;
pub(crate) mod withheld;
