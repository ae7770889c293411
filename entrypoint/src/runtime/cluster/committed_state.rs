//! The part of the cluster's state that only Raft changes.

use std::collections::{BTreeMap, BTreeSet};

use planner::cluster::view::{Collection, Pause};
use planner::names::{CollectionName, ShardRef};
use planner::observed::Observed;
use planner::records::{AdmissionAndDrain, ClusterIdentity};

pub(crate) type Collections = BTreeMap<CollectionName, Observed<Collection>>;

/// The state that Raft has committed, as applied on the local node.
#[derive(Clone, Debug)]
pub(crate) struct CommittedState {
    pub collections: Observed<Collections>,
    /// The shards that are recorded as lost.
    pub lost_shards: BTreeSet<ShardRef>,
    /// The operator's pause, if one is in effect.
    pub paused: Option<Pause>,
    /// The admissions and drains that the controller has currently granted.
    pub admission_and_drain: Observed<AdmissionAndDrain>,
    pub cluster_identity: Option<ClusterIdentity>,
    /// The collections whose parameters are cached from an earlier read, because Qdrant did not return them.
    pub collections_with_cached_params: BTreeSet<CollectionName>,
}
