//! The data label: which generation the data on a task's disk belongs to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{GenerationId, PeerId, StoreId, TaskId};
use crate::records::backup::ids::BackupId;
use crate::records::{ClaimMode, ClusterIdentity, FORMAT};

/// How far this disk's Qdrant has progressed in joining its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The generation is claimed but not formed yet. No data on the disk has been served to clients.
    Founding,
    /// Qdrant is joining a formed generation. It counts as a Raft member as soon as its Raft state has a term.
    Joining,
    /// A full member of the generation.
    Member,
}

/// `.entrypoint/stamp.json` on the task's own disk: which generation the data belongs to.
/// Written before Qdrant first starts there.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DataLabel {
    pub format: u32,
    /// The id of the store in which the generation was formed.
    pub store_id: StoreId,
    /// The generation that the data belongs to.
    pub generation: GenerationId,
    /// The generation before `generation`; `None` for the first.
    #[serde(rename = "previous")]
    pub previous_generation: Option<GenerationId>,
    /// The id of the peer that bootstrapped the generation, once formed. Members need it to recreate lost records.
    #[serde(rename = "founder")]
    pub bootstrapper: Option<PeerId>,
    /// How far this disk's Qdrant has progressed in joining the generation.
    #[serde(rename = "stage")]
    pub membership_stage: Stage,
    /// The peers that carried their data into this generation. Non-empty if and only if it started with a quorum
    /// recovery.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "survivors")]
    pub quorum_loss_survivors: BTreeSet<PeerId>,
    /// This task's quorum recovery claim for the next generation. The data still belongs to `generation`.
    #[serde(rename = "regroup", default, skip_serializing_if = "Option::is_none")]
    pub recovery_claim: Option<OwnRecoveryClaim>,
    /// Set while data from the previous generation is being carried into this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "rejoin")]
    pub pending_rejoin: Option<RejoinAfterQuorumRecovery>,
    /// Set while Qdrant is stopped for another task's quorum recovery claim. Written before the stop, so that a
    /// restarted entrypoint knows about it without reading the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "held")]
    pub stopped_for_recovery_claim: Option<StoppedForRecoveryClaim>,
    /// The peers that survived the quorum loss but whose data may have been stale when this generation started.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "behind")]
    pub outdated_survivors: BTreeSet<PeerId>,
    /// Whether this task must wait for the generation's restore to finish before serving
    /// ([`RestoreProgress`](crate::records::RestoreProgress)). The restore may be inherited from the previous
    /// generation. The flag is cleared permanently when the restore finishes, so that a failed read or a restart does
    /// not make the task unready again.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[serde(rename = "restore")]
    pub has_unfinished_restore: bool,
    /// The id of this generation's final backup. Written before the store's
    /// [`CleanShutdown`](crate::records::CleanShutdown) record. Another task may start the next generation at any time
    /// after that, so Qdrant is never started on this disk in this generation again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ended")]
    pub final_backup: Option<BackupId>,
}

/// Records on disk that this task's Qdrant is stopped for a quorum recovery led by another task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoppedForRecoveryClaim {
    #[serde(rename = "task")]
    pub claimant: TaskId,
    #[serde(rename = "claim")]
    pub claimed_generation: GenerationId,
}

/// Records this task's quorum recovery claim on its disk. Written before the claim is created in the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OwnRecoveryClaim {
    #[serde(rename = "claim")]
    pub claimed_generation: GenerationId,
    /// The formed generation that precedes the claimed one.
    #[serde(rename = "previous")]
    pub previous_generation: GenerationId,
    /// The peers that keep their data, including this one.
    pub survivors: BTreeMap<PeerId, TaskId>,
    #[serde(rename = "missing")]
    pub unreachable_peers: BTreeSet<PeerId>,
    /// The last known commit index before the Raft state was reset.
    #[serde(rename = "commit")]
    pub commit_index_before_reset: u64,
    /// Whether Qdrant may have been started with `--reinit`. If so, this peer never runs in the old generation again,
    /// even if the claim fails.
    #[serde(default)]
    #[serde(rename = "begun")]
    pub raft_was_reset: bool,
    /// The survivors whose data may be stale; see [`Claim::outdated_survivors`](crate::records::Claim::outdated_survivors).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "behind")]
    pub outdated_survivors: BTreeSet<PeerId>,
}

/// Records that this peer is rejoining the new generation after a quorum recovery. Written before Qdrant is started.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RejoinAfterQuorumRecovery {
    /// The old generation's voters that are not in the new one. While the Raft state lists any of them, it is still the
    /// old state, and the rejoin must start over.
    #[serde(rename = "left")]
    pub departed_voters: BTreeSet<PeerId>,
    /// The last known commit index in the old generation.
    #[serde(rename = "commit")]
    pub old_generation_commit_index: Option<u64>,
}

impl DataLabel {
    /// Creates the label for a disk that belongs to this generation.
    pub fn for_generation(formed: &ClusterIdentity, membership_stage: Stage) -> Self {
        Self {
            format: FORMAT,
            store_id: formed.store_id.clone(),
            generation: formed.generation.clone(),
            previous_generation: formed.previous_generation.clone(),
            bootstrapper: Some(formed.bootstrapper),
            membership_stage,
            quorum_loss_survivors: formed.quorum_loss_survivors.clone(),
            recovery_claim: None,
            pending_rejoin: None,
            stopped_for_recovery_claim: None,
            outdated_survivors: formed.outdated_survivors.clone(),
            has_unfinished_restore: formed.has_unfinished_restore,
            final_backup: None,
        }
    }

    /// Creates the label for an empty disk whose task is about to bootstrap or restore a cluster.
    pub fn bootstrapping(
        store_id: StoreId,
        generation: GenerationId,
        previous_generation: Option<GenerationId>,
        has_unfinished_restore: bool,
    ) -> Self {
        Self {
            format: FORMAT,
            store_id,
            generation,
            previous_generation,
            bootstrapper: None,
            membership_stage: Stage::Founding,
            quorum_loss_survivors: BTreeSet::new(),
            recovery_claim: None,
            pending_rejoin: None,
            stopped_for_recovery_claim: None,
            outdated_survivors: BTreeSet::new(),
            has_unfinished_restore,
            final_backup: None,
        }
    }

    /// The generation claimed in this data label, and its predecessor; `None` if there is no claim.
    pub fn claimed_generation(&self) -> Option<(&GenerationId, Option<&GenerationId>)> {
        match (&self.recovery_claim, self.membership_stage) {
            (Some(mark), _) => Some((&mark.claimed_generation, Some(&mark.previous_generation))),
            (None, Stage::Founding) => Some((&self.generation, self.previous_generation.as_ref())),
            (None, _) => None,
        }
    }

    /// The mode of the claim in this data label. Also used to recreate a claim that is missing from the store.
    pub fn claim_mode(&self) -> ClaimMode {
        match (
            &self.recovery_claim,
            self.quorum_loss_survivors.is_empty(),
            self.has_unfinished_restore,
        ) {
            (None, true, true) => ClaimMode::Restore,
            (None, true, false) => ClaimMode::Bootstrap,
            _ => ClaimMode::QuorumRecovery,
        }
    }

    /// The cluster identity to record once the claimed generation has formed, with `bootstrapper` as the first peer. After a
    /// quorum recovery, the survivors inherit any unfinished restore.
    pub fn claimed_cluster_identity(
        &self,
        service: &str,
        bootstrapper: PeerId,
    ) -> Option<ClusterIdentity> {
        let (claim, previous) = self.claimed_generation()?;
        let survivors = self
            .recovery_claim
            .iter()
            .flat_map(|mark| mark.survivors.keys());
        let behind = self
            .recovery_claim
            .iter()
            .flat_map(|mark| &mark.outdated_survivors);
        Some(ClusterIdentity {
            format: FORMAT,
            service: service.to_owned(),
            store_id: self.store_id.clone(),
            generation: claim.clone(),
            previous_generation: previous.cloned(),
            bootstrapper,
            reached_initial_size: false,
            quorum_loss_survivors: survivors.copied().collect(),
            outdated_survivors: behind.copied().collect(),
            has_unfinished_restore: self.has_unfinished_restore,
        })
    }

    /// Whether the cluster metadata, carried over by a quorum recovery, still names the previous generation, or an
    /// earlier one if the claimant had not rejoined that. The new leader then publishes the identity again.
    pub fn has_recovered_from(&self, published: &ClusterIdentity) -> bool {
        let is_carried_over = |previous: &GenerationId| {
            *previous == published.generation
                || (published.store_id == self.store_id
                    && published.generation.number < previous.number)
        };
        !self.quorum_loss_survivors.is_empty()
            && self
                .previous_generation
                .as_ref()
                .is_some_and(is_carried_over)
    }

    /// The cluster identity of this label's generation, which a member publishes in the cluster metadata or recreates
    /// in a wiped store. `None` until the first peer's id is known.
    pub fn formed_cluster_identity(
        &self,
        service: &str,
        reached_initial_size: bool,
    ) -> Option<ClusterIdentity> {
        Some(ClusterIdentity {
            format: FORMAT,
            service: service.to_owned(),
            store_id: self.store_id.clone(),
            generation: self.generation.clone(),
            previous_generation: self.previous_generation.clone(),
            bootstrapper: self.bootstrapper?,
            reached_initial_size,
            quorum_loss_survivors: self.quorum_loss_survivors.clone(),
            outdated_survivors: self.outdated_survivors.clone(),
            has_unfinished_restore: self.has_unfinished_restore,
        })
    }
}
