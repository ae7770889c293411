//! Quorum recovery: the survivors of a quorum loss continue with their data as the next generation (R8).

pub(crate) mod claim;
pub(crate) mod commits;
pub(crate) mod may_claim;
pub(crate) mod missing_peers;
pub(crate) mod rejoin;
pub(crate) mod source;
pub(crate) mod survivors;
