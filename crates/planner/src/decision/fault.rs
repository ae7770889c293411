//! Faults of a Qdrant that responds to requests but cannot serve (R10).

use derive_more::Display;

/// Why a responsive Qdrant is not serving.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum Fault {
    #[display("it is in recovery mode and has loaded no shards")]
    RecoveryMode,
    /// Qdrant does not apply the Raft entries after this index.
    #[display("it has stopped applying Raft entries at index {_0}")]
    RaftApplyStalled(u64),
    /// This node's replica states differ from the majority's.
    #[display("its replica states differ from those of the majority of nodes")]
    LayoutDiffers,
}
