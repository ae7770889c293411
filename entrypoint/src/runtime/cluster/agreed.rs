//! The part of the cluster's state that only Raft changes.

use std::collections::{BTreeMap, BTreeSet};

use planner::names::{CollectionName, ShardRef};
use planner::observed::Observed;
use planner::records::{ClusterIdentity, ControllerOrders};
use planner::repair::cluster_view::{Collection, Pause};

/// Collections by their names.
pub(crate) type Collections = BTreeMap<CollectionName, Observed<Collection>>;

/// What Qdrant's consensus has agreed upon, as our own node has applied it.
#[derive(Clone, Debug)]
pub(crate) struct Agreed {
    /// Every collection.
    pub collections: Observed<Collections>,
    /// What is on record as lost.
    pub losses: BTreeSet<ShardRef>,
    /// Somebody has asked for no changes.
    pub paused: Option<Pause>,
    /// The orders in force.
    pub orders: Observed<ControllerOrders>,
    /// The cluster identity of our generation.
    pub cluster_identity: Option<ClusterIdentity>,
    /// The collections whose parameters Qdrant did not tell this time.
    pub remembered: BTreeSet<CollectionName>,
}
