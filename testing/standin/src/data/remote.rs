//! Peer-to-peer requests and replies for shard data.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::clocks::Ticks;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum PointId {
    Number(u64),
    /// A UUID, which the stand-in does not validate.
    Text(String),
}

/// A request to write points to one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpsertRequest {
    pub collection: String,
    pub shard_id: u32,
    /// Points as the client sent them.
    pub points: Vec<Value>,
    /// True for points sent by a shard transfer, which must not overwrite newer points on the target.
    pub copy: bool,
    /// The clock tick of each writing peer. The replica advances its own clocks to these when it applies the write.
    #[serde(default)]
    pub clocks: Ticks,
    /// The Raft index that the receiver must have applied before it accepts the write.
    pub after: u64,
}

/// A request to read from one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadRequest {
    pub collection: String,
    pub shard_id: u32,
    pub select: Select,
}

/// Which points a read request returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Select {
    /// Returns no points, only their count.
    Count,
    /// Up to this many points, starting at this id.
    Range(Option<PointId>, usize),
    /// The points with these ids.
    Ids(Vec<PointId>),
}

/// A replica's response to a [`ReadRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadReply {
    /// The total number of points in the replica.
    pub count: usize,
    /// The points that the request selected.
    pub points: Vec<Value>,
    /// For each returned point, the number of the operation that last changed it in this replica.
    #[serde(default)]
    pub versions: Vec<u64>,
}

/// A peer's response with its Raft commit index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CommitReply {
    pub commit: u64,
}
