//! The controller's permissions and orders, one record in Qdrant's key map.
//!
//! The key map has no compare-and-set, so a controller that is deposed just then can overwrite its
//! successor's record. That costs a round: no permission destroys anything by itself.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::{PeerId, TaskId};

/// What the controller has ordered, in Qdrant's key map, where a controller that cannot commit
/// cannot write it. Read by the tasks that it names, who act on it only while they read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ControllerOrders {
    /// Format of this record.
    pub format: u32,
    /// The one permission that is out.
    #[serde(default)]
    pub grant: Option<Grant>,
    /// The one task that is being emptied.
    #[serde(default)]
    pub leaving: Option<DrainOrder>,
}

/// A permission for one task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// To do what.
    pub kind: GrantKind,
    /// Who.
    pub task: TaskId,
}

/// What a task may do.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum GrantKind {
    /// Join Raft.
    #[display("join")]
    Join,
    /// Be ready for the load balancer.
    #[display("serve")]
    Serve,
    /// Quarantine its data and begin anew, because its Qdrant cannot run with it.
    #[serde(rename = "set_aside")]
    #[display("quarantine its data")]
    Quarantine,
}

/// A task that is being emptied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DrainOrder {
    /// The task.
    pub task: TaskId,
    /// Its peer.
    pub peer: PeerId,
    /// Why it, and not another.
    pub why: DrainReason,
    /// It holds no copy any more: it serves what others hold until ECS ends it, unprotected.
    #[serde(default)]
    pub released: bool,
}

/// Why a task is being emptied.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum DrainReason {
    /// There are more tasks than wanted.
    #[display("there are more tasks than wanted")]
    Surplus,
    /// It belongs to an earlier deployment, and there is one more task than wanted.
    #[display("a newer deployment replaces it")]
    Revision,
    /// ECS says that protected tasks block its deployment, and nothing newer is here.
    #[display("protected tasks block the deployment")]
    Blocked,
}
