//! The precondition of every repair action, checked when planning and again on a fresh view before execution.
//!
//! A guard decides whether an action is safe, not whether it is useful. Unknown state always causes a refusal.

mod checks;
mod drain;
mod fit;
mod orders;
mod peers;
mod replicas;
mod rewrite;

pub use rewrite::may_rewrite;

pub(crate) use checks::{
    has_healthy_replica, has_replacement_on, remaining_after_drain, replacement_peers,
};
pub(crate) use drain::{blocks_deployment, obsolete_drain};
pub(crate) use fit::strands_others;
pub(crate) use orders::{
    awaits_admission, established_peer_count, may_quarantine, requests_quarantine,
};
pub(crate) use peers::{is_permanently_lost, shards_on};
pub(crate) use replicas::{is_peer_gone, should_abort};

use crate::observed::Observed;
use crate::repair::action::RepairAction;
use crate::repair::cluster_view::ClusterView;
use crate::repair::refusal::Refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::workload::Workload;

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
    if action.is_irreversible() && view.age > settings.max_view_age {
        return Err(Refusal::ViewStale(view.age));
    }
    may_act_without_gate(settings, view, &Workload::of(view), action)
}

/// Checks that changes are allowed at all: the controller is not paused and Raft is committing.
///
/// # Errors
/// The reason why all changes are blocked.
pub(crate) fn changes_allowed(view: &ClusterView) -> Result<(), Refusal> {
    if let Some(pause) = &view.paused {
        return Err(Refusal::Paused {
            owner: pause.owner.clone(),
            reason: pause.reason.clone(),
        });
    }
    match &view.can_commit {
        Observed::Known(true) => Ok(()),
        Observed::Known(false) => Err(Refusal::NotCommitting),
        Observed::Unknown(why) => Err(Refusal::CommitUnknown(why.clone())),
    }
}

/// Checks only the action's own precondition, so that the plan can show the withheld action while changes are blocked.
pub(crate) fn may_act_without_gate(
    settings: &ControllerSettings,
    view: &ClusterView,
    workload: &Workload,
    action: &RepairAction,
) -> Result<(), Refusal> {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            replicas::may_abort(settings, view, shard, *from, *to)
        }
        RepairAction::RestartTransfer { shard, from, to } => {
            replicas::may_restart(view, shard, *from, *to)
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
            replicas::may_raise_factor(view, collection, *factor)
        }
        RepairAction::Admit(grant) => orders::may_admit(view, &workload.capacities, grant),
        RepairAction::WithdrawAdmission(grant) => orders::may_withdraw(view, grant),
        RepairAction::Drain(leaving) => drain::may_drain(view, &workload.capacities, leaving),
        RepairAction::LetEcsStop(leaving) => drain::may_let_ecs_stop(view, leaving),
        RepairAction::RevokeRelease(leaving) => drain::may_revoke_release(view, leaving),
        RepairAction::EndDrain(leaving) => drain::may_end_drain(view, leaving),
        RepairAction::RecordLoss { peer, shards } => {
            peers::may_record_loss(settings, view, *peer, shards)
        }
        RepairAction::RemovePeer { peer } => peers::may_remove(view, *peer),
        RepairAction::RemoveLostPeer { peer } => peers::may_remove_lost(settings, view, *peer),
        RepairAction::ForgetUnlisted { peer } => peers::may_forget_unlisted(settings, view, *peer),
        RepairAction::RemoveLearner { peer } => peers::may_remove_learner(view, *peer),
        RepairAction::RemoveStoppingPeer { peer } => peers::may_release(view, *peer),
    }
}
