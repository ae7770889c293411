//! The preconditions of all irreversible actions.
//!
//! [`crate::decide`] only proposes an action. The executor rereads the disk and the store and calls the matching
//! check in this module. A refusal is not an error: the next iteration decides again.

pub(crate) mod leader_consent;

use core::net::IpAddr;
use std::collections::BTreeSet;

use derive_more::Display;

use self::leader_consent::{leader_not_needing_our_data, quarantine_permitted_by};
use crate::decision::{DiscardReason, QuarantineReason};
use crate::ids::{GenerationId, PeerId, TaskId};
use crate::observation::{Disk, Observation, Store};
use crate::observed::Observed;
use crate::records::backup::{BackupManifest, BackupScope, BackupTrigger};
use crate::records::{
    CleanShutdown, ClusterIdentity, DataLabel, FORMAT, RejoinAfterQuorumRecovery, Stage,
};

/// Why an irreversible action was refused.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub struct Refused(pub String);

fn refuse<T>(why: impl Into<String>) -> Result<T, Refused> {
    Err(Refused(why.into()))
}

fn label_of(disk: &Disk) -> Result<&DataLabel, Refused> {
    disk.label
        .as_ref()
        .ok_or_else(|| Refused("this disk has no data label".to_owned()))
}

/// Checks that Qdrant's files on this disk may be deleted for the given reason.
///
/// `store` must be a fresh read. A disk that holds a collection is never wiped.
pub fn may_delete_local_data(
    reason: &DiscardReason,
    disk: &Disk,
    child_runs: bool,
    store: &Observed<Store>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    match reason {
        DiscardReason::NoCollections => {
            if label.membership_stage == Stage::Founding {
                return refuse("the outcome of this node's claim is unknown");
            }
            if disk.has_collections {
                return refuse("the disk holds collections");
            }
            Ok(())
        }
        DiscardReason::ClaimAbandoned { generation }
        | DiscardReason::LostClaimRace { generation } => {
            if label.membership_stage != Stage::Founding || label.generation != *generation {
                return refuse("the disk does not belong to this claim");
            }
            if disk.has_collections {
                // No peer was admitted, but Qdrant's port was open, so a client could have written data to this disk.
                return refuse("the disk holds collections");
            }
            let store = match store {
                Observed::Known(store) => store,
                Observed::Unknown(why) => {
                    return refuse(format!("the store cannot be read: {why}"));
                }
            };
            let entry = store.generations.get(&generation.number);
            match (reason, entry) {
                (_, None) => refuse("the claim is not in the store"),
                (DiscardReason::LostClaimRace { .. }, Some(entry)) => {
                    if entry.claim.token == generation.claim_token {
                        return refuse("the claim belongs to this node");
                    }
                    Ok(())
                }
                (_, Some(entry)) if entry.claim.token != generation.claim_token => {
                    refuse("the claim belongs to another node")
                }
                // Any outcome other than this claim's own `formed` ends the claim. Either it was abandoned, or a
                // delayed write, sent before the store was wiped, recorded another claim's outcome.
                (_, Some(entry))
                    if entry.outcome.is_some()
                        && entry.identity_if_formed(generation.number).is_none() =>
                {
                    Ok(())
                }
                _ => refuse("the claim is not abandoned"),
            }
        }
    }
}

/// Checks that Qdrant's files on this disk may be quarantined for the given reason.
///
/// `proven` is the highest formed generation, freshly read from the store or from a confirmed member's cluster
/// metadata. `authorised_by` is the leader that reported in this iteration that the data is not needed, or that the
/// controller permits the quarantine ([`leader_permitting_quarantine`]).
pub fn may_quarantine(
    reason: &QuarantineReason,
    disk: &Disk,
    child_runs: bool,
    proven: Option<&GenerationId>,
    authorised_by: Option<IpAddr>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    if label.membership_stage == Stage::Founding {
        return refuse("the outcome of this node's claim is unknown");
    }
    let newer = match reason {
        QuarantineReason::GenerationSuperseded { newer } => newer,
        QuarantineReason::PeerRemoved { .. } => {
            return match authorised_by {
                Some(_) => Ok(()),
                None => refuse("no leader confirms that the cluster is complete without this node"),
            };
        }
        QuarantineReason::PermittedByController { .. } => {
            return match authorised_by {
                Some(_) => Ok(()),
                None => refuse("the leader does not permit the quarantine"),
            };
        }
    };
    match proven {
        Some(proven)
            if proven.number >= newer.number && proven.number > label.generation.number =>
        {
            Ok(())
        }
        Some(proven) => refuse(format!("the highest formed generation is {proven}")),
        None => refuse("no formed generation can be read"),
    }
}

/// Returns the leader that authorizes this quarantine in the current observation. Returns `None` if there is none, or
/// if the reason depends on generation records instead of a leader.
pub fn leader_permitting_quarantine(
    reason: &QuarantineReason,
    service: &str,
    task: &TaskId,
    observation: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    match reason {
        QuarantineReason::GenerationSuperseded { .. } => None,
        QuarantineReason::PeerRemoved { .. } => {
            leader_not_needing_our_data(service, observation, label)
        }
        QuarantineReason::PermittedByController { .. } => {
            quarantine_permitted_by(service, task, observation, label)
        }
    }
}

/// Checks that the outcome `formed` may be recorded for this disk's claim.
///
/// Forming deletes nothing, but it irreversibly ends every lower generation. `store` must be a fresh read, so that a
/// task that was paused after deciding notices what changed in the meantime.
pub fn may_form_generation(label: &DataLabel, store: &Observed<Store>) -> Result<(), Refused> {
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store cannot be read: {why}")),
    };
    if store.identity.as_ref().map(|identity| &identity.store_id) != Some(&label.store_id) {
        return refuse("the store is not the one in which this node made its claim");
    }
    let Some((claim, previous)) = label.claimed_generation() else {
        return refuse("the data label records no claim");
    };
    let formed = store
        .current_cluster_identity()
        .map(|formed| &formed.generation);
    if formed != previous {
        return refuse("this node's claim is not based on the highest formed generation");
    }
    match store.open_claim() {
        Some((number, entry))
            if number == claim.number && entry.claim.token == claim.claim_token =>
        {
            Ok(())
        }
        _ => refuse("the pending claim in the store is not this node's"),
    }
}

/// The Raft status of the local Qdrant after the final backup, read while it was isolated from all other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsolatedRaftStatus {
    pub local_peer: PeerId,
    pub raft_peers: BTreeSet<PeerId>,
    /// Whether the local Qdrant is a voter and the leader.
    pub is_leader: bool,
    /// Whether a Raft write committed. Because the node was isolated, a commit proves that it is the only voter.
    pub can_commit: bool,
}

/// Checks that this disk's generation may be recorded as cleanly shut down with this final backup.
///
/// Once the record exists, an empty task may restore the backup into the next generation without waiting, and this
/// disk never runs in the old generation again. `store` must be a fresh read.
///
/// # Errors
/// Returns the failed precondition. Without the record, the next task waits for the loss timeout as usual.
pub fn may_record_clean_shutdown(
    disk: &Disk,
    child_runs: bool,
    store: &Observed<Store>,
    alone: &IsolatedRaftStatus,
    manifest: &BackupManifest,
    task: &TaskId,
) -> Result<CleanShutdown, Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    let busy = label.recovery_claim.is_some()
        || label.pending_rejoin.is_some()
        || label.stopped_for_recovery_claim.is_some();
    if label.membership_stage != Stage::Member || busy {
        return refuse("this node is not a full member, or is taking part in a quorum recovery");
    }
    if label.has_unfinished_restore {
        return refuse("cannot confirm that the restore has finished");
    }
    if disk.peer_id != Some(alone.local_peer) {
        return refuse("Qdrant reported a different peer id than the one on this disk");
    }
    if alone.raft_peers != BTreeSet::from([alone.local_peer]) {
        return refuse("the local Qdrant lists other nodes");
    }
    // A removed peer also lists no other peers, so the peer list alone proves nothing.
    if !alone.is_leader || !alone.can_commit {
        return refuse("the local Qdrant has not proven that it is the only voter");
    }
    let of_all =
        manifest.scope == BackupScope::AllCollections && manifest.trigger == BackupTrigger::Final;
    if !of_all || manifest.provenance.generation != label.generation {
        return refuse("the backup is not the final one of this generation");
    }
    if manifest.provenance.store_id != label.store_id {
        return refuse("the backup belongs to another cluster");
    }
    if manifest
        .collections
        .iter()
        .any(|entry| !entry.has_all_shards)
    {
        return refuse("not every collection is complete in the backup");
    }
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store cannot be read: {why}")),
    };
    if store.identity.as_ref().map(|identity| &identity.store_id) != Some(&label.store_id) {
        return refuse("the store does not belong to this cluster");
    }
    if store
        .current_cluster_identity()
        .map(|formed| &formed.generation)
        != Some(&label.generation)
    {
        return refuse("this node's generation is not the highest formed one");
    }
    if let Some((number, open)) = store.open_claim() {
        return refuse(format!(
            "node {} has claimed generation {number}",
            open.claim.task
        ));
    }
    Ok(CleanShutdown {
        format: FORMAT,
        generation: label.generation.clone(),
        final_backup: manifest.backup,
        sole_peer: alone.local_peer,
        task: task.clone(),
    })
}

/// Checks that this disk's Raft state may be reset, making this peer the only voter of its claimed generation (R8).
///
/// The data is kept, but this peer can never vote in its old generation again, and entries that were not known to be
/// committed are discarded. `store` must be a fresh read.
pub fn may_reinit_as_sole_voter(
    disk: &Disk,
    child_runs: bool,
    store: &Observed<Store>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    let Some(mark) = &label.recovery_claim else {
        return refuse("the data label on this disk has no quorum recovery claim");
    };
    if label.membership_stage != Stage::Member || !disk.has_collections {
        return refuse("this disk holds no collections of a cluster member");
    }
    if disk
        .peer_id
        .is_none_or(|us| !mark.survivors.contains_key(&us))
    {
        return refuse("this node's claim does not list the peer ID on this disk");
    }
    may_form_generation(label, store)
}

/// Checks that the Raft state on this disk may be reset in order to rejoin `formed` with the local data (R8).
///
/// `proven` is the highest formed generation, freshly read from the store or from a confirmed member's cluster
/// metadata.
pub fn may_rejoin(
    formed: &ClusterIdentity,
    disk: &Disk,
    child_runs: bool,
    proven: Option<&GenerationId>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    if label.store_id != formed.store_id {
        return refuse("the generation and this disk's data belong to different stores");
    }
    let mark = label
        .pending_rejoin
        .as_ref()
        .filter(|_| label.generation == formed.generation);
    let again = mark.is_some();
    if mark.is_some_and(|mark| has_rejoined(disk, &formed.generation, mark)) {
        // Qdrant exits with code 101 if `--reinit` is repeated after it has become a voter (conformance test `reinit`).
        return refuse("the Raft state on this disk already belongs to the new generation");
    }
    if !again
        && (label.membership_stage == Stage::Founding
            || label.generation.number >= formed.generation.number)
    {
        return refuse("the data on this disk is not from an earlier generation");
    }
    if disk
        .peer_id
        .is_none_or(|us| !formed.quorum_loss_survivors.contains(&us))
    {
        return refuse("the generation does not list the peer ID on this disk as a survivor");
    }
    match proven {
        Some(proven) if *proven == formed.generation => Ok(()),
        Some(proven) => refuse(format!("the highest formed generation is {proven}")),
        None => refuse("no formed generation can be read"),
    }
}

/// Whether the Raft state on this disk already belongs to the generation being rejoined. Either the Raft term is in its
/// range ([`GenerationId::first_raft_term`]), or the voters no longer include any peer that quorum recovery excluded.
pub fn has_rejoined(
    disk: &Disk,
    generation: &GenerationId,
    mark: &RejoinAfterQuorumRecovery,
) -> bool {
    let by_term = disk.term >= generation.first_raft_term();
    let comparable = !mark.departed_voters.is_empty() && !disk.voters.is_empty();
    let by_voters = comparable && disk.voters.is_disjoint(&mark.departed_voters);
    disk.has_joined_raft && (by_term || by_voters)
}

/// Checks that this task's quorum recovery claim may be removed from its disk, so that the peer runs in its old
/// generation again.
pub fn may_clear_recovery_claim(disk: &Disk, store: &Observed<Store>) -> Result<(), Refused> {
    let Some(mark) = &label_of(disk)?.recovery_claim else {
        return refuse("the data label on this disk has no quorum recovery claim");
    };
    if mark.raft_was_reset {
        return refuse("the Raft state may already have been reset");
    }
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store cannot be read: {why}")),
    };
    match store.generations.get(&mark.claimed_generation.number) {
        Some(entry) if entry.claim.token != mark.claimed_generation.claim_token => Ok(()),
        Some(entry)
            if entry.outcome.is_some()
                && entry
                    .identity_if_formed(mark.claimed_generation.number)
                    .is_none() =>
        {
            Ok(())
        }
        _ => refuse("this node's claim may still succeed"),
    }
}

/// Checks that Qdrant may restart after being stopped for another task's quorum recovery claim. That claim must have
/// failed permanently, because writes accepted here would be missing from the new generation.
pub fn may_restart_after_failed_claim(
    label: &DataLabel,
    store: &Observed<Store>,
) -> Result<(), Refused> {
    let Some(held) = &label.stopped_for_recovery_claim else {
        return Ok(());
    };
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store cannot be read: {why}")),
    };
    match store.generations.get(&held.claimed_generation.number) {
        Some(entry) if entry.claim.token != held.claimed_generation.claim_token => Ok(()),
        Some(entry)
            if entry.outcome.is_some()
                && entry
                    .identity_if_formed(held.claimed_generation.number)
                    .is_none() =>
        {
            Ok(())
        }
        _ => refuse("the claim for which Qdrant was stopped may still succeed"),
    }
}

/// Checks that the local replica of a shard may be dropped after a rejoin, because one of the stable, up-to-date
/// members in `settled` also holds one.
///
/// `active_at` are the other peers that the cluster lists with an Active replica of the shard.
pub fn may_drop_own_replica(
    active_at: &BTreeSet<PeerId>,
    settled: &BTreeSet<PeerId>,
) -> Result<(), Refused> {
    match active_at.is_disjoint(settled) {
        false => Ok(()),
        true => refuse("no up-to-date member holds another Active replica"),
    }
}
