//! Builds the repair plan by running the steps in priority order.
//!
//! The first step that can act *now* ends the iteration. A step that has to wait records its reason, and the next
//! step runs.
//!
//! 1. If the controller is paused or Raft is not committing, do nothing, but report the action that was withheld.
//! 2. Abort transfers that have stalled or whose source or target is dead. Restart snapshot transfers to an older
//!    Qdrant version with `stream_records`.
//! 3. For each dead peer, drop the replicas that exist elsewhere, then remove the peer. A peer with a shard's last
//!    replica stays until the loss is final and recorded. Dead learners are removed this early too, because each
//!    dead address delays every transfer by ten seconds (conformance.rs).
//! 4. Remove the replicas of peers that quorum recovery excluded, by the same rule.
//! 5. For each peer that is shutting down, drop the replicas that exist on an eligible peer, then remove the peer.
//! 6. Update the orders: clear a drain that has finished or is no longer needed, clear a used or obsolete
//!    permission, and allow the next task to join.
//! 7. Replicate shards that have only one healthy replica, without delay. Then allow a task whose Qdrant cannot run
//!    to quarantine its data.
//! 8. Move the replicas off the draining peer, then allow ECS to stop its task.
//! 9. Replace other missing replicas, preferring zones without one. Resynchronize replicas that Qdrant does not
//!    recover by itself, drop extra replicas, and rebuild those known to be missing data. Only then allow the next
//!    task to become ready, and choose the next task to drain.
//! 10. Move a replica if one zone has at least two more replicas of a shard than another.
//! 11. Rebalance by replicas per collection, by disk space, and by total replicas, unless a replacement task is
//!     expected.
//! 12. Raise replication factors that are too low.
//!
//! Steps 10 and 11 and the drop of extra replicas wait while a backup runs, because it may be reading those replicas.
//! Steps 10 and 11 also wait while disaster recovery restores small collections, so that clients are served sooner.
//!
//! No new action starts until the previous one is visible in the cluster state. A step may choose several
//! independent actions: the replicas of one peer are dropped together, and transfers run in parallel as far as
//! `transfer_limits` allows. Steps 10 and 11 start nothing while an earlier step waits for a transfer,
//! so they cannot starve it. Rebuilding an Active replica and dropping an extra one wait until no transfer at all is in
//! progress. Cleaning up a dead peer does not affect transfers between other peers, so it does not wait.

use crate::cluster::view::ClusterView;
use crate::repair::action::PlannedAction;
use crate::repair::guard;
use crate::repair::memory::ControllerMemory;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::refusal::Refusal;
use crate::repair::report::{ClusterReport, report};
use crate::repair::settings::ControllerSettings;
use crate::repair::steps;
use crate::repair::wait_reason::WaitReason;

/// The decisions of one iteration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairPlan {
    /// The actions to run now, concurrently: a single action, or several independent ones of the same kind.
    pub actions: Vec<PlannedAction>,
    /// The action that would run if changes were not blocked, and the reason why they are blocked.
    pub blocked_action: Option<(PlannedAction, Refusal)>,
    /// The reasons why other actions must wait.
    pub wait_reasons: Vec<WaitReason>,
    /// A summary of the cluster's health.
    pub report: ClusterReport,
}

/// Decides the next actions. The result depends only on the arguments.
pub fn plan_repairs(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
) -> RepairPlan {
    planned(settings, memory, view, &steps::ALL, false)
}

/// Plans only the permissions to join and to become ready. They change no replica or peer, so they are granted even
/// when repairs are disabled; otherwise new tasks would wait forever.
pub fn plan_admissions_only(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
) -> RepairPlan {
    planned(settings, memory, view, &steps::ADMISSION_STEPS, true)
}

fn planned(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
    all: &[steps::Step],
    repairs_disabled: bool,
) -> RepairPlan {
    let mut builder = PlanBuilder::new(settings, memory, view, repairs_disabled);
    steps::report_unknowns(&mut builder);
    match memory.action_not_visible_yet() {
        Some((action, age)) => builder.add_wait_reason(WaitReason::ActionNotVisibleYet {
            action: action.clone(),
            age,
        }),
        None => {
            all.iter().any(|step| step(&mut builder));
        }
    }
    let shortages = builder.capacity_shortages.totals();
    builder
        .wait_reasons
        .extend(shortages.map(WaitReason::NoCapacity));
    let mut plan = RepairPlan {
        actions: Vec::new(),
        blocked_action: None,
        wait_reasons: builder.wait_reasons,
        report: report(settings, view, &builder.replica_distribution),
    };
    match (guard::changes_allowed(view), builder.actions) {
        (Ok(()), chosen) => plan.actions.extend(chosen),
        (Err(why), chosen) => {
            plan.wait_reasons
                .insert(0, WaitReason::AllChangesBlocked(why.clone()));
            plan.blocked_action = chosen.into_iter().next().map(|planned| (planned, why));
        }
    }
    plan
}
