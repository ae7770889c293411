//! The verdict on the cluster, as the leader's node report carries it.

use serde::{Deserialize, Serialize};

/// The states of a cluster, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    NeedsDecision,
    Alarm,
    Recovering,
    Unavailable,
    Forming,
    NotRepairing,
    Repairing,
    Paused,
    Warning,
    Restoring,
    Draining,
    Healthy,
    /// It comes after `Forming`. It also stands for any state of a later version.
    #[serde(other)]
    Unknown,
}
