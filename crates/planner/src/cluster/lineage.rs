//! Tracks which replicas were copied from each other, so that only independent evidence votes.
//!
//! A copy inherits its source's damage. The two are therefore one witness until a full comparison has found all
//! replicas of the shard equal: their agreement alone never outvotes a third replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::view::{ClusterView, Collection, ReplicaState, Shard};
use crate::ids::PeerId;
use crate::names::ShardRef;

/// The replicas of one shard that may have the same damage.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaCopyLineage {
    /// Sets of replicas that a single fault may have affected together, while it spared the others.
    pub copied_groups: BTreeSet<BTreeSet<PeerId>>,
    /// The replicas that may have been copied from any other one. They are no witness at all.
    pub of_unknown_origin: BTreeSet<PeerId>,
}

impl ReplicaCopyLineage {
    /// Whether all replicas are independent.
    pub fn is_empty(&self) -> bool {
        self.copied_groups.is_empty() && self.of_unknown_origin.is_empty()
    }

    /// Records that the new replica on `to` is a copy of the one on `from`.
    pub fn record_copy(&mut self, from: PeerId, to: PeerId) {
        if self.of_unknown_origin.contains(&from) {
            self.of_unknown_origin.insert(to);
            return;
        }
        let joined = |mut family: BTreeSet<PeerId>| {
            if family.contains(&from) {
                family.insert(to);
            }
            family
        };
        let families = std::mem::take(&mut self.copied_groups)
            .into_iter()
            .map(joined);
        self.copied_groups = families.chain([[from, to].into()]).collect();
    }

    /// Forgets all but these replicas. A family of all replicas is forgotten too: damage that they share makes no
    /// replica differ, so it explains no vote. A replica of unknown origin leaves its families first, because it may
    /// have been overwritten with sound data.
    pub fn retain_replicas(&mut self, replicas: &BTreeSet<PeerId>) {
        let known = replicas - &self.of_unknown_origin;
        let families = self.copied_groups.iter().map(|family| family & &known);
        let is_part = |family: &BTreeSet<PeerId>| (2..replicas.len()).contains(&family.len());
        self.copied_groups = families.filter(is_part).collect();
        self.of_unknown_origin
            .retain(|peer| replicas.contains(peer));
    }

    /// Whether these replicas are at least two witnesses, so that no single fault explains a value that they share.
    pub fn are_independent(&self, replicas: &BTreeSet<PeerId>) -> bool {
        let known = replicas - &self.of_unknown_origin;
        known.len() > 1
            && !self
                .copied_groups
                .iter()
                .any(|family| known.is_subset(family))
    }
}

/// The lineage of every shard that has one.
pub type CopyLineagesByShard = BTreeMap<ShardRef, ReplicaCopyLineage>;

/// Derives the lineages from the controller's transfers and from consecutive views of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineageTracker {
    lineages: CopyLineagesByShard,
    replicas: BTreeMap<ShardRef, BTreeMap<PeerId, Stage>>,
    /// How often each peer's Qdrant had been restarted in the previous view.
    restarts: BTreeMap<PeerId, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The replica is new, and its origin is recorded.
    Arriving,
    /// The replica has data of its own, which a transfer may or may not replace.
    Filled,
}

impl LineageTracker {
    /// Continues from the lineages that an earlier leader has recorded.
    pub fn new(lineages: CopyLineagesByShard) -> Self {
        Self {
            lineages,
            ..Self::default()
        }
    }

    pub fn lineages(&self) -> &CopyLineagesByShard {
        &self.lineages
    }

    /// Records a transfer that is about to be requested.
    pub fn record_planned_transfer(&mut self, shard: &ShardRef, from: PeerId, to: PeerId) {
        let lineage = self.lineages.entry(shard.clone()).or_default();
        let stages = self.replicas.entry(shard.clone()).or_default();
        record_transfer(lineage, stages, from, to);
    }

    /// Records that a full comparison has found the shard's replicas equal, and that [`Self::observe`] has not returned
    /// the shard since that comparison began.
    pub fn record_replicas_equal(&mut self, shard: &ShardRef) {
        self.lineages.remove(shard);
    }

    /// Accounts for a new view. Returns the shards whose comparison must begin again, because a replica is being
    /// copied, has been copied, or has crashed.
    pub fn observe(&mut self, view: &ClusterView) -> Vec<ShardRef> {
        let restarts = view.peers.iter();
        let restarts: BTreeMap<_, _> = restarts
            .map(|(id, peer)| (*id, peer.details.qdrant_restarts))
            .collect();
        let before = std::mem::replace(&mut self.restarts, restarts.clone());
        let crashed = |peer: &PeerId| {
            (before.get(peer).zip(restarts.get(peer))).is_some_and(|(before, now)| now > before)
        };
        let mut disturbed = Vec::new();
        for (collection_name, collection) in view.readable_collections() {
            for (id, shard) in &collection.shards {
                let name = ShardRef {
                    collection: collection_name.clone(),
                    shard: *id,
                };
                let changed = self.observe_shard(&name, collection, shard);
                if changed || shard.replicas.keys().any(crashed) {
                    disturbed.push(name);
                }
            }
        }
        let may_exist = |name: &ShardRef| {
            let all = view.collections.known();
            all.is_none_or(|all| {
                let collection = all.get(&name.collection);
                collection.is_some_and(|it| it.known().is_none() || view.shard(name).is_some())
            })
        };
        self.lineages.retain(|name, _| may_exist(name));
        self.replicas.retain(|name, _| may_exist(name));
        disturbed
    }

    /// Returns whether the shard's replicas are changing or have changed.
    fn observe_shard(&mut self, name: &ShardRef, collection: &Collection, shard: &Shard) -> bool {
        let is_first_view = !self.replicas.contains_key(name);
        let stages = self.replicas.entry(name.clone()).or_default();
        let mut lineage = self.lineages.remove(name).unwrap_or_default();
        let mut changed = !is_first_view && !stages.keys().eq(shard.replicas.keys());
        let transfers = collection.transfers.iter();
        for transfer in transfers.filter(|transfer| transfer.shard == name.shard) {
            record_transfer(&mut lineage, stages, transfer.from, transfer.to);
            changed = true;
        }
        for (peer, replica) in &shard.replicas {
            let stage = stages.get(peer).copied();
            let is_active = replica.is_active();
            // Qdrant recovers a Dead replica from any other one, often between two views.
            let is_dead = replica.state == ReplicaState::Dead;
            let is_unknown = match stage {
                None => !is_first_view,
                Some(Stage::Arriving) => false,
                Some(Stage::Filled) => !is_active,
            };
            if is_dead || is_unknown {
                lineage.of_unknown_origin.insert(*peer);
            }
            let now = match is_active || is_dead {
                true => Stage::Filled,
                false => stage.unwrap_or(Stage::Arriving),
            };
            stages.insert(*peer, now);
            changed |= !is_active || stage == Some(Stage::Arriving);
        }
        stages.retain(|peer, _| shard.replicas.contains_key(peer));
        if !lineage.is_empty() {
            lineage.retain_replicas(&shard.replicas.keys().copied().collect());
        }
        if !lineage.is_empty() {
            self.lineages.insert(name.clone(), lineage);
        }
        changed
    }
}

fn record_transfer(
    lineage: &mut ReplicaCopyLineage,
    stages: &mut BTreeMap<PeerId, Stage>,
    from: PeerId,
    to: PeerId,
) {
    match stages.entry(to).or_insert(Stage::Arriving) {
        Stage::Arriving => lineage.record_copy(from, to),
        Stage::Filled => drop(lineage.of_unknown_origin.insert(to)),
    }
}
