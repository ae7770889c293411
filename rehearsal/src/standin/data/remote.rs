//! Peer-to-peer requests and replies for shard data.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::clocks::Ticks;

/// Id of a point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum PointId {
    Number(u64),
    /// A UUID; not checked here.
    Text(String),
}

/// Points for one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpsertRequest {
    pub collection: String,
    pub shard_id: u32,
    /// Points as the client sent them.
    pub points: Vec<Value>,
    /// True for the points of a transfer, which must not overwrite existing, newer points.
    pub copy: bool,
    /// The writers' clocks that the replica advances to with this write.
    #[serde(default)]
    pub clocks: Ticks,
    /// Index the receiver must have applied first.
    pub after: u64,
}

/// What to read of one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadRequest {
    pub collection: String,
    pub shard_id: u32,
    pub select: Select,
}

/// Which points.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Select {
    /// Only how many there are.
    Count,
    /// Up to this many points, starting at this id.
    Range(Option<PointId>, usize),
    /// The points with these ids.
    Ids(Vec<PointId>),
}

/// Answer to a read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadReply {
    /// Points in the replica.
    pub count: usize,
    /// The selected ones, by id.
    pub points: Vec<Value>,
    /// The number of the operation that last changed each, in this replica.
    #[serde(default)]
    pub versions: Vec<u64>,
}

/// Commit index of a peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CommitReply {
    /// The index.
    pub commit: u64,
}
