//! The precondition of every repair: asked when planning, and again with a fresh view before acting.
//!
//! Each function says *may*, never *should*. What is unknown refuses.

mod checks;
mod copies;
mod drain;
mod orders;
mod peers;
mod refusal;
mod rewrite;

pub use refusal::Refusal;
pub use rewrite::may_rewrite;

pub(crate) use checks::{lives, replacing, under_way};
pub(crate) use copies::{away, doomed};
pub(crate) use drain::{baseless, blocks};
pub(crate) use orders::{asks_for_quarantine, joins, may_quarantine, settled};
pub(crate) use peers::{holdings, is_lost_for_good};

use crate::observed::Observed;
use crate::repair::action::RepairAction;
use crate::repair::cluster_view::ClusterView;
use crate::repair::settings::ControllerSettings;

/// May this action be carried out, as things are now?
///
/// # Errors
/// The first thing that speaks against it.
pub fn may_act(
    settings: &ControllerSettings,
    view: &ClusterView,
    action: &RepairAction,
) -> Result<(), Refusal> {
    changes_allowed(view)?;
    // Whoever held the other copy a while ago may be on its way out by now, or dead.
    if action.is_final() && view.age > settings.fresh {
        return Err(Refusal::Stale(view.age));
    }
    may_act_without_gate(settings, view, action)
}

/// May anything be changed at all? Nobody has asked for a pause, and consensus commits.
///
/// # Errors
/// What closes the gate.
pub(crate) fn changes_allowed(view: &ClusterView) -> Result<(), Refusal> {
    if let Some(pause) = &view.paused {
        return Err(Refusal::Paused {
            owner: pause.owner.clone(),
            reason: pause.reason.clone(),
        });
    }
    match &view.commits {
        Observed::Known(true) => Ok(()),
        Observed::Known(false) => Err(Refusal::NotCommitting),
        Observed::Unknown(why) => Err(Refusal::CommitUnknown(why.clone())),
    }
}

/// [`may_act`] without the gate, so that a closed gate still shows what would be done.
pub(crate) fn may_act_without_gate(
    settings: &ControllerSettings,
    view: &ClusterView,
    action: &RepairAction,
) -> Result<(), Refusal> {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            copies::may_abort(settings, view, shard, *from, *to)
        }
        RepairAction::RestartTransfer { shard, from, to } => {
            copies::may_restart(view, shard, *from, *to)
        }
        RepairAction::DropReplica { shard, peer } => copies::may_drop(settings, view, shard, *peer),
        RepairAction::Replicate { shard, from, to } => {
            copies::may_replicate(settings, view, shard, *from, *to)
        }
        RepairAction::MoveReplica { shard, from, to } => copies::may_move(view, shard, *from, *to),
        RepairAction::RaiseFactor { collection, factor } => {
            copies::may_raise_factor(view, collection, *factor)
        }
        RepairAction::Grant(grant) => orders::may_grant(view, grant),
        RepairAction::Withdraw(grant) => orders::may_withdraw(view, grant),
        RepairAction::Drain(leaving) => drain::may_drain(view, leaving),
        RepairAction::LetEcsStop(leaving) => drain::may_let_ecs_stop(view, leaving),
        RepairAction::CallBack(leaving) => drain::may_call_back(view, leaving),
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
