//! The precondition of every repair action, checked when planning and again on a fresh view before execution.
//!
//! A guard decides whether an action is safe, not whether it is useful. Unknown state always causes a refusal.
//!
//! **Removed by the leader**, after the cluster state is read again:
//!
//! * **A replica on a dead peer**, only when another Active replica is on a reachable peer that is not stopping; if all
//!   of those lack writes, only after `ENTRYPOINT_LOST_COPY_TIMEOUT`.
//! * **A replica on a stopping task**, only when another Active replica with all of its writes is on a reachable peer
//!   that is staying.
//! * **A replica on a draining task**, only when the desired number of replicas are Active on tasks that are staying,
//!   and none of those is marked on stronger evidence. If it is not Active, the second condition need hold for only
//!   one. If the others are one witness, a full comparison comes first.
//! * **An extra replica**, only when every peer is reachable and staying, no transfer is running, and the desired
//!   number of replicas remain.
//! * **An inactive replica, replaced by a transfer**, only when it is not loaded, or Qdrant has stopped trying to
//!   recover it; the source is Active, and is unmarked if any replica is.
//! * **An outvoted point on one replica**, only when independent replicas outvote it, its value is saved in the store,
//!   that replica is marked, and all replicas are Active on peers that are serving and not stopping.
//! * **Replicas listed on a peer that quorum recovery left behind**, only when each has a live replica elsewhere, or
//!   its loss is recorded; a survivor that is expected back gets `ENTRYPOINT_LOST_COPY_TIMEOUT`.
//! * **A stopping peer**, only when it holds no replicas and serves no clients, another peer is staying, and the live
//!   peers are a majority of those that remain.
//! * **Any other peer**, only when it is dead and holds no replicas; or the loss of everything that it holds is
//!   recorded.

mod checks;
mod drain;
mod fit;
mod operator;
mod orders;
mod peers;
mod replicas;
mod rewrite;

pub use operator::{Replacement, may_replace, may_restart};
pub use rewrite::{may_outvote, may_overwrite_points};

pub(crate) use checks::{
    has_healthy_replica, has_replacement_replica_on, peers_with_replacement_replica,
    replicas_left_after_drain,
};
pub(crate) use drain::{blocks_deployment, reason_to_cancel_drain};
pub(crate) use fit::crowds_out_other_replicas;
pub(crate) use operator::drain_on_request;
pub(crate) use orders::{
    awaits_admission, count_peers_with_data_or_ready, ensure_join_keeps_quorum, may_quarantine,
    requests_quarantine,
};
pub(crate) use peers::{ensure_shard_permanently_lost, shards_on};
pub(crate) use replicas::{is_peer_gone, should_abort_transfer};

use crate::cluster::view::ClusterView;
use crate::observed::Observed;
use crate::repair::action::RepairAction;
use crate::repair::refusal::Refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::workload::TransferLoad;

/// Checks that this action is safe in the current cluster state.
///
/// # Errors
/// The first precondition that does not hold.
pub fn may_act(
    settings: &ControllerSettings,
    view: &ClusterView,
    action: &RepairAction,
) -> Result<(), Refusal> {
    changes_allowed(view)?;
    // With a stale view, the peer that holds the other replica may have died or started shutting down since.
    if action.is_irreversible() && view.peer_status_age > settings.max_peer_status_age {
        return Err(Refusal::PeerStatusTooOld(view.peer_status_age));
    }
    check_action_precondition(settings, view, &TransferLoad::of(view), action)
}

/// Checks that changes are allowed at all: the controller is not paused and Raft is committing.
///
/// # Errors
/// The reason why all changes are blocked.
pub(crate) fn changes_allowed(view: &ClusterView) -> Result<(), Refusal> {
    if let Some(pause) = &view.paused {
        return Err(Refusal::Paused {
            owner: pause.requested_by.clone(),
            reason: pause.reason.clone(),
        });
    }
    match &view.can_commit {
        Observed::Known(true) => Ok(()),
        Observed::Known(false) => Err(Refusal::RaftNotCommitting),
        Observed::Unknown(why) => Err(Refusal::RaftCommitStatusUnknown(why.clone())),
    }
}

/// Checks only the action's own precondition, so that the plan can show the withheld action while changes are blocked.
pub(crate) fn check_action_precondition(
    settings: &ControllerSettings,
    view: &ClusterView,
    workload: &TransferLoad,
    action: &RepairAction,
) -> Result<(), Refusal> {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            replicas::may_abort_transfer(settings, view, shard, *from, *to)
        }
        RepairAction::RestartTransferAsStream { shard, from, to } => {
            replicas::may_restart_transfer(view, shard, *from, *to)
        }
        RepairAction::DropReplica { shard, peer } => {
            replicas::may_drop(settings, view, shard, *peer)
        }
        RepairAction::Replicate { shard, from, to } => {
            replicas::may_replicate(settings, view, workload, shard, *from, *to)
        }
        RepairAction::MoveReplica { shard, from, to } => {
            replicas::may_move(settings, view, workload, shard, *from, *to)
        }
        RepairAction::RaiseReplicationFactor { collection, factor } => {
            replicas::may_raise_replication_factor(view, collection, *factor)
        }
        RepairAction::Admit(grant) => orders::may_admit(view, &workload.capacities, grant),
        RepairAction::WithdrawAdmission(grant) => orders::may_withdraw_admission(view, grant),
        RepairAction::Drain(leaving) => drain::may_drain(view, &workload.capacities, leaving),
        RepairAction::LetEcsStop(leaving) => drain::may_let_ecs_stop(view, leaving),
        RepairAction::ReprotectDrainedTask(leaving) => {
            drain::may_reprotect_drained_task(view, leaving)
        }
        RepairAction::EndDrain(leaving) => drain::may_end_drain(view, leaving),
        RepairAction::RecordLostShards { peer, shards } => {
            peers::may_record_lost_shards(settings, view, *peer, shards)
        }
        RepairAction::RemoveDeadPeer { peer } => peers::may_remove_dead_voter(view, *peer),
        RepairAction::RemovePeerWithLostShards { peer } => {
            peers::may_remove_with_lost_shards(settings, view, *peer)
        }
        RepairAction::RemoveReplicasOutsideRaft { peer } => {
            peers::may_remove_replicas_outside_raft(settings, view, *peer)
        }
        RepairAction::RemoveDeadLearner { peer } => peers::may_remove_learner(view, *peer),
        RepairAction::RemoveStoppingPeer { peer } => peers::may_remove_stopping_peer(view, *peer),
    }
}
