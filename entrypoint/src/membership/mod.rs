//! Carries out what a task decided for itself: found, join, fence, recover the quorum.

pub(crate) mod act;
pub(crate) mod quorum_recovery;
pub(crate) mod wakefulness;
