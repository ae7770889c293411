//! Decides whether a stopping task makes a final backup, because its data would otherwise be lost with it.
//!
//! Client writes are blocked first, so that the backup contains every acknowledged write. A single node does this
//! alone. If several nodes stop together, all of them block writes before one makes the backup ([`of_several`]).
//! [`crate::destruction::may_record_clean_shutdown`] then decides whether to record a clean shutdown.

pub mod of_several;

use core::time::Duration;

use derive_more::Display;

use crate::cluster::view::{ClusterView, Collection};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::Stage;
use crate::records::backup::missing::MissingShardOrCollection;
use crate::shutdown::hand_over::{Collections, HandOverFailure, can_back_up_alone};

/// The inputs to the final backup decision, once the stopping task's replicas cannot be handed over to other nodes.
#[derive(Clone, Copy, Debug)]
pub struct FinalBackupInput<'a> {
    pub backups_enabled: bool,
    pub is_controller_paused: bool,
    /// Why the hand-over was abandoned.
    pub hand_over_failure: &'a HandOverFailure,
    /// The last observation.
    pub observation: &'a Observation,
    /// The collections according to the local Qdrant.
    pub collections: &'a Collections,
    /// The time until SIGKILL, minus the time that Qdrant needs to shut down.
    pub time_left: Duration,
}

/// How a final backup is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalBackupMode {
    /// This task makes the backup alone, with Qdrant isolated. No other peer holds any data.
    Alone,
    /// All stopping tasks make one backup together.
    WithAllStoppingTasks,
    /// This task makes the backup alone, while the only other peer keeps running. Collections that moved to that peer
    /// are recorded as missing.
    AloneBesideRunningPeer,
}

/// Why no final backup is made.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum NoFinalBackup {
    /// The cluster continues without this task, or this task runs no peer.
    #[display("no data is lost when this node stops")]
    ClusterContinues,
    /// Qdrant is not running, and no other peer holds its data.
    #[display(
        "Qdrant is not running, so writes since the latest backup will be lost with this disk"
    )]
    QdrantNotRunning,
    #[display("ENTRYPOINT_BACKUP_INTERVAL is off")]
    BackupsDisabled,
    #[display("backups are paused")]
    ControllerPaused,
    /// The restore into this generation is not known to have finished.
    #[display("a restore is unfinished, so its source backup is still the latest")]
    Restoring,
    /// The collections could not be read from Qdrant. Holds the error message.
    #[display("cannot read the collections from Qdrant: {_0}")]
    CollectionsUnreadable(String),
    #[display("there are no collections to back up")]
    NoCollections,
    /// Another peer holds a replica, or was about to receive one.
    #[display(
        "peer {_1} also has a replica of {_0}, and may have accepted writes that this node does not have"
    )]
    ReplicasElsewhere(ShardRef, PeerId),
    /// The stop timeout is used up.
    #[display("no time is left before SIGKILL")]
    NoTime,
}

impl NoFinalBackup {
    /// Whether data that a final backup would have saved may be lost, so that the operator must be told.
    pub fn may_lose_data(&self) -> bool {
        matches!(
            self,
            Self::QdrantNotRunning
                | Self::ControllerPaused
                | Self::CollectionsUnreadable(_)
                | Self::NoTime
        )
    }
}

/// Whether a retry of the final backup could include the `missing` shard or collection. A shard without any Active
/// replica, such as one left by an aborted `replicate_points`, can never be included. It must not block the backup, or
/// the latest writes of all other collections would be lost.
pub fn could_retry_include_missing(
    view: &ClusterView,
    name: &CollectionName,
    missing: &MissingShardOrCollection,
) -> bool {
    let shard = missing
        .shard
        .and_then(|id| view.collection(name)?.shards.get(&id));
    shard.is_none_or(|shard| shard.replicas.values().any(|replica| replica.is_active()))
}

/// Decides whether and how to make a final backup.
///
/// # Errors
/// Returns the reason why none is made.
pub fn decide_final_backup(input: FinalBackupInput<'_>) -> Result<FinalBackupMode, NoFinalBackup> {
    let seen = input.observation;
    let us = seen.peer_id();
    let only_here = us.is_some_and(|us| can_back_up_alone(seen, input.collections, us));
    let ends = match input.hand_over_failure {
        HandOverFailure::NotARunningMember => false,
        // No other peer holds these shards, even if the cluster continues.
        HandOverFailure::SoleReplicasNotMoving(_) | HandOverFailure::CollectionsNotMovedInTime => {
            true
        }
        HandOverFailure::NoConsensus | HandOverFailure::ControllerPaused => only_here,
        other => other.is_whole_cluster_stopping(),
    };
    let label = seen.disk.label.as_ref();
    let label = label.filter(|label| label.membership_stage == Stage::Member);
    // In a single-node cluster that has served clients and has no final backup yet, this disk holds the only copy of
    // the data.
    let holds_all = seen.disk.voters.len() == 1
        && seen.disk.has_collections
        && label.is_some_and(|label| label.final_backup.is_none() && !label.has_unfinished_restore);
    if holds_all
        && input.backups_enabled
        && !matches!(seen.qdrant_process, QdrantProcess::Running(_))
    {
        return Err(NoFinalBackup::QdrantNotRunning);
    }
    let Some(label) = label.filter(|_| ends) else {
        return Err(NoFinalBackup::ClusterContinues);
    };
    if !matches!(seen.qdrant_process, QdrantProcess::Running(_)) {
        return Err(NoFinalBackup::ClusterContinues);
    }
    if !input.backups_enabled {
        return Err(NoFinalBackup::BackupsDisabled);
    }
    if input.is_controller_paused {
        return Err(NoFinalBackup::ControllerPaused);
    }
    if label.has_unfinished_restore {
        return Err(NoFinalBackup::Restoring);
    }
    let us = us
        .ok_or_else(|| NoFinalBackup::CollectionsUnreadable("its peer id is unknown".to_owned()))?;
    let way = match (
        ensure_all_replicas_local(input.collections, us),
        input.hand_over_failure,
    ) {
        (Err(NoFinalBackup::NoCollections), _) => return Err(NoFinalBackup::NoCollections),
        // Peers without replicas still vote, and the local view that all replicas are here may be outdated.
        (_, HandOverFailure::AllStopping) => FinalBackupMode::WithAllStoppingTasks,
        (Err(_), _) | (_, HandOverFailure::NoConsensus) if only_here => {
            FinalBackupMode::AloneBesideRunningPeer
        }
        // The collections are read again once Qdrant is isolated, and isolating the only peer affects no other node.
        (Ok(()), _)
        | (Err(NoFinalBackup::CollectionsUnreadable(_)), HandOverFailure::NoOtherPeer) => {
            FinalBackupMode::Alone
        }
        (Err(why), _) => return Err(why),
    };
    match input.time_left.is_zero() {
        true => Err(NoFinalBackup::NoTime),
        false => Ok(way),
    }
}

/// Returns all collections.
///
/// # Errors
/// Fails if there are none, or if any could not be read.
pub fn require_all_collections(
    collections: &Collections,
) -> Result<Vec<(&CollectionName, &Collection)>, NoFinalBackup> {
    let all = match collections {
        Observed::Known(all) => all,
        Observed::Unknown(why) => return Err(NoFinalBackup::CollectionsUnreadable(why.clone())),
    };
    if all.is_empty() {
        return Err(NoFinalBackup::NoCollections);
    }
    let known = all.iter().map(|(name, there)| match there {
        Observed::Known(there) => Ok((name, there)),
        Observed::Unknown(why) => Err(NoFinalBackup::CollectionsUnreadable(format!(
            "{name}: {why}"
        ))),
    });
    known.collect()
}

/// Checks that every replica, in any state, is on this peer.
///
/// # Errors
/// Fails if another peer holds or is receiving a replica, or as [`require_all_collections`] does.
pub fn ensure_all_replicas_local(
    collections: &Collections,
    us: PeerId,
) -> Result<(), NoFinalBackup> {
    for (name, there) in require_all_collections(collections)? {
        if let Some((shard, peer)) = shard_on_another_peer(there, us) {
            let collection = name.clone();
            return Err(NoFinalBackup::ReplicasElsewhere(
                ShardRef { collection, shard },
                peer,
            ));
        }
    }
    Ok(())
}

fn shard_on_another_peer(
    there: &Collection,
    us: PeerId,
) -> Option<(crate::names::ShardId, PeerId)> {
    let mut shards = there.shards.iter();
    let replica = shards.find_map(|(shard, replica_set)| {
        let peer = replica_set.replicas.keys().find(|peer| **peer != us)?;
        Some((*shard, *peer))
    });
    let mut transfers = there.transfers.iter();
    replica.or_else(|| {
        let out = transfers.find(|transfer| transfer.to != us)?;
        Some((out.shard, out.to))
    })
}

/// Whether a final backup is unlikely to finish in the time `left`, given how long the latest backup `took`.
pub fn is_likely_to_time_out(took: Duration, left: Duration) -> bool {
    // Allow a 25 % margin: Qdrant is restarted first, and all machines are busier during a full shutdown.
    took.saturating_mul(5) > left.saturating_mul(4)
}
