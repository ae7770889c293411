//! The faults of a Qdrant that answers (R10).

use derive_more::Display;

/// Why a Qdrant that answers does not serve.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum Fault {
    /// It runs in recovery mode.
    #[display("it runs in recovery mode and has loaded no shard")]
    RecoveryMode,
    /// It does not apply the Raft entries after this one.
    #[display("it has stopped applying Raft entries at {_0}")]
    Stalled(u64),
    /// Its view of the replica states is not that of the majority.
    #[display("it lists other replica states than the majority of the nodes")]
    LayoutDiffers,
}
