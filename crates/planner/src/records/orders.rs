//! The controller's permissions and drain orders for tasks, stored as one record in Qdrant's cluster metadata.
//!
//! The cluster metadata has no compare-and-set, so a controller that is just losing leadership can overwrite its
//! successor's record. That only costs one iteration, because no permission destroys anything by itself.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::{PeerId, TaskId};

/// The controller's current instructions to tasks. They are stored in the cluster metadata, so a controller without a
/// quorum cannot issue them. A task follows an instruction only while it can still read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AdmissionAndDrain {
    pub format: u32,
    /// The permission (to join, serve or quarantine its data) that is currently granted to a task. There is at most one
    /// at a time.
    #[serde(default)]
    #[serde(rename = "grant")]
    pub admission: Option<Admission>,
    /// The task being drained. There is at most one at a time.
    #[serde(default)]
    #[serde(rename = "leaving")]
    pub drain: Option<DrainOrder>,
}

/// The controller's permission for one task to join the cluster, become ready, or quarantine its data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Admission {
    /// What the controller permits the task to do.
    pub kind: AdmissionKind,
    /// The task that holds the permission.
    pub task: TaskId,
}

/// What the controller permits a task to do.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum AdmissionKind {
    /// Join Raft.
    #[display("join")]
    Join,
    /// Report ready to the load balancer.
    #[display("serve")]
    Serve,
    /// Quarantine the local data and start over empty, because Qdrant cannot run with that data.
    #[serde(rename = "set_aside")]
    #[display("quarantine its data")]
    Quarantine,
}

/// The order to move all replicas off a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DrainOrder {
    pub task: TaskId,
    pub peer: PeerId,
    /// Why the task was selected.
    pub why: DrainReason,
    /// The task holds no more replicas. It drops its scale-in protection and forwards requests until ECS stops it.
    #[serde(default)]
    #[serde(rename = "released")]
    pub is_drained: bool,
    /// The task asked for it on an operator's order, which can be withdrawn.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_requested: bool,
}

#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum DrainReason {
    /// The service has more tasks than its desired count.
    #[display("there are more tasks than desired")]
    #[serde(rename = "surplus")]
    SurplusTask,
    /// The task belongs to an earlier deployment, and the service has one more task than its desired count.
    #[display("a newer deployment replaces it")]
    #[serde(rename = "revision")]
    OutdatedDeployment,
    /// Protected tasks block the deployment and no newer task is running, or an operator replaces the task.
    #[display("it must stop before its replacement starts")]
    #[serde(rename = "blocked")]
    StopsBeforeReplacement,
}
