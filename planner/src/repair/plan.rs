//! Makes the repair plan: tries the steps in their order and takes the first that can act now.
//!
//! The first step that has an action which can be done *now* ends the round; one that can only
//! wait says so and lets the next one have its turn.
//!
//! 1. Somebody paused us, or consensus does not commit: nothing, but what would be done is said.
//! 2. A transfer whose source or target is dead, or in which nothing moves: abort it. One that
//!    brings files to an older Qdrant: begin it anew, point by point.
//! 3. A dead peer: drop its copies where another one lives, then remove it. Its last copies protect
//!    it until they are lost for good and on record. dead learners come here too, not at the end:
//!    each dead address costs every transfer ten seconds (docs/qdrant.md).
//! 4. Copies listed on a peer that a quorum recovery went on without: forget them, by the same
//!    rule.
//! 5. A peer whose task is being stopped: drop its copies where another one stays, then release it.
//! 6. Orders: end that of an emptied task that has gone or has no reason; take back a permission
//!    that was used or is in vain; let the next newcomer join, or quarantined data with which it
//!    cannot run. The permission to be ready comes after the copies that are missing (9), and after
//!    it the choice of who is emptied next.
//! 7. A shard with one living copy that should have more: replicate, at once.
//! 8. A peer that was told to leave: move its copies away, then let ECS end its task.
//! 9. Other missing copies: replicate, into a zone without a copy first. A copy that Qdrant does
//!    not bring back by itself is made again. What we made for a copy that is back is dropped. Then a
//!    copy that is known to lack what others have is made again.
//! 10. Zones: two copies of a shard in one, while another has two fewer: move one.
//! 11. Balance: copies of each collection, then of all, then bytes. Not while a replacement task
//!     is to come.
//! 12. Collections whose factor is too low: raise it.
//!
//! Nothing is begun until what was asked for last can be seen. A step may choose several changes
//! that do not touch each other: the copies of one dead peer are dropped in one go, and missing
//! ones are made beside each other as far as [`crate::repair::transfer_limits`] allows. All other
//! transfers wait until none is under way, whoever began it. Dropping the copies of a dead peer and
//! removing it do not touch a transfer between two others, so they wait for none.

use std::collections::BTreeSet;

use crate::repair::action::PlannedAction;
use crate::repair::cluster_view::ClusterView;
use crate::repair::facts::ClusterCounts;
use crate::repair::guard::{self, Refusal};
use crate::repair::memory::ControllerMemory;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::report::{ClusterReport, report};
use crate::repair::settings::ControllerSettings;
use crate::repair::steps;
use crate::repair::waiting::Waiting;

/// What one round decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairPlan {
    /// What to do now, beside each other: one change, or several of one kind that do not touch each other.
    pub actions: Vec<PlannedAction>,
    /// What would be done, were it not forbidden to do anything.
    pub withheld: Option<(PlannedAction, Refusal)>,
    /// Why everything else that could be wished for is not done.
    pub waiting_on: Vec<Waiting>,
    /// The state of the cluster in figures.
    pub report: ClusterReport,
}

/// Decides what to do now. Equal arguments give equal plans.
pub fn plan_repairs(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
) -> RepairPlan {
    planned(settings, memory, view, &steps::ALL, false)
}

/// Decides on permissions alone. They touch no copy and no peer, so they are given also where
/// nothing is to be changed: otherwise a task that waits would wait for ever.
pub fn plan_permissions(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
) -> RepairPlan {
    planned(settings, memory, view, &steps::ORDERS, true)
}

fn planned(
    settings: &ControllerSettings,
    memory: &ControllerMemory,
    view: &ClusterView,
    all: &[steps::Step],
    copies_rest: bool,
) -> RepairPlan {
    let mut round = PlanBuilder {
        copies_rest,
        settings,
        memory,
        view,
        facts: ClusterCounts::of(view),
        waiting: Vec::new(),
        chosen: Vec::new(),
        after: None,
        awaited: BTreeSet::new(),
    };
    steps::report_unknowns(&mut round);
    match memory.unseen() {
        Some((action, age)) => round.wait(Waiting::Unseen {
            action: action.clone(),
            age,
        }),
        None => {
            all.iter().any(|step| step(&mut round));
        }
    }
    let mut plan = RepairPlan {
        actions: Vec::new(),
        withheld: None,
        waiting_on: round.waiting,
        report: report(settings, view, &round.facts),
    };
    match (guard::changes_allowed(view), round.chosen) {
        (Ok(()), chosen) => plan.actions.extend(chosen),
        (Err(why), chosen) => {
            plan.waiting_on.insert(0, Waiting::Closed(why.clone()));
            plan.withheld = chosen.into_iter().next().map(|planned| (planned, why));
        }
    }
    plan
}
