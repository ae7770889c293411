//! The record that a generation shut down cleanly.

use serde::{Deserialize, Serialize};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::records::backup::ids::BackupId;

/// `generations/N/end.json`: the generation's only peer has stopped permanently, and the final backup contains every
/// acknowledged write. That peer's task creates the record once, exclusively, after stopping Qdrant and setting
/// [`DataLabel::final_backup`](crate::records::DataLabel::final_backup).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CleanShutdown {
    pub format: u32,
    /// The generation that has ended.
    pub generation: GenerationId,
    #[serde(rename = "set")]
    pub final_backup: BackupId,
    #[serde(rename = "peer")]
    pub sole_peer: PeerId,
    /// The task that ran the generation's only peer.
    pub task: TaskId,
}
