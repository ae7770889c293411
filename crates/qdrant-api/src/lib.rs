//! A typed client for the Qdrant API calls that this project uses.
//!
//! [`Client`] talks to one node. It makes no decisions, never retries and keeps no state between calls. Each call
//! returns a value or an [`Error`] that names the request and the node, so that callers can distinguish an unreachable
//! node from a rejected request.
//!
//! Parsing is lenient where Qdrant evolves: unknown fields are ignored, and unknown states become `Unknown`. It is
//! strict where a missing field could be mistaken for an empty one: an absent list of replicas is an error.

mod aliases;
mod answer;
mod canaries;
mod client;
mod cluster;
mod collections;
mod describe;
mod error;
mod grpc;
mod identity;
mod inspection;
mod key;
mod lenient;
mod metadata;
mod optimizers;
mod points;
mod quotas;
mod read_lease;
mod recovery_point;
mod recreate;
mod replica;
mod request;
mod samples;
mod settled;
mod shards;
mod sizes;
mod snapshots;
mod traffic;
mod url;
mod whole_points;
pub mod wire;

#[cfg(test)]
mod parser_properties;

pub use self::url::{BaseUrl, InvalidBaseUrl};
pub use aliases::{Alias, AliasChange};
pub use canaries::is_canary;
pub use client::{BuildError, Client, ENTRYPOINT_AGENT, Readiness};
pub use cluster::{Cluster, ClusterInfo, ConsensusThread, PeerUri, RaftInfo, Role, SendFailures};
pub use collections::{
    CollectionCluster, CollectionInfo, CollectionParams, CollectionStatus, CreateCollection,
    Distance, LocalShard, RemoteShard, Replica, ReplicaState, ShardTransfer, VectorParams,
};
pub use describe::{Description, PayloadIndex, ShardKey};
pub use error::{Error, ErrorKind};
pub use identity::CollectionIdentity;
pub use inspection::{NodeInspection, ReplicaStates};
pub use key::{ApiKey, InvalidApiKey};
pub use optimizers::{ReplicaOptimizers, RunningOptimization};
pub use points::{
    Page, Payload, Point, PointId, ReadConsistency, Record, UpdateResult, UpdateStatus,
    WriteOrdering,
};
pub use read_lease::ReadLease;
pub use recovery_point::RecoveryPoint;
pub use recreate::{CannotRecreate, Recreation};
pub use replica::{ReplicaPage, SplitPoint, StoredPoints, UpdateQueue};
pub use samples::{Nearest, Scored, WholePoint};
pub use settled::SettledCollection;
pub use shards::{Route, TransferMethod};
pub use snapshots::{KnownFiles, Recovery, SegmentManifest, ShardStream};
pub use traffic::{Traffic, TrafficCounters};
