//! The repair plan while it is made: what is known, what was chosen, and what is waited for.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{PlannedAction, Purpose, RepairAction};
use crate::repair::cluster_view::ClusterView;
use crate::repair::facts::ClusterCounts;
use crate::repair::guard::{self, Refusal};
use crate::repair::memory::ControllerMemory;
use crate::repair::settings::ControllerSettings;
use crate::repair::transfer_limits::may_transfer;
use crate::repair::waiting::Waiting;

pub(crate) struct PlanBuilder<'a> {
    pub(crate) settings: &'a ControllerSettings,
    pub(crate) memory: &'a ControllerMemory,
    pub(crate) view: &'a ClusterView,
    pub(crate) facts: ClusterCounts<'a>,
    /// No copy is to be touched, so none that is missing is waited for.
    pub(crate) copies_rest: bool,
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) chosen: Vec<PlannedAction>,
    /// The view once all that was chosen is under way.
    pub(crate) after: Option<ClusterView>,
    /// Peers with an only copy that waits until they are less busy: those that can wait longer do not
    /// overtake it.
    pub(crate) awaited: BTreeSet<PeerId>,
}

/// So many changes are begun at once at most: what they are based upon must not grow old meanwhile.
const AT_ONCE: usize = 64;

impl PlanBuilder<'_> {
    /// Chooses this action when it can be done now; else says why not. True ends the round, unless others
    /// can be done beside it.
    pub(crate) fn offer(&mut self, action: RepairAction, purpose: Purpose) -> bool {
        if let Some(failures) = self.memory.resting(&action) {
            self.wait(Waiting::Resting {
                action,
                failures: failures.count,
                left: failures.left,
            });
            return false;
        }
        let after = self.after.as_ref().unwrap_or(self.view);
        match guard::may_act_without_gate(self.settings, after, &action) {
            Ok(()) => {
                let after = self.after.get_or_insert_with(|| self.view.clone());
                after.assume(&action);
                if let RepairAction::Replicate { shard, to, .. } = &action {
                    self.facts.place(self.view, shard, *to);
                }
                self.chosen.push(PlannedAction { action, purpose });
                true
            }
            Err(why) => {
                self.wait(Waiting::Refused { action, why });
                false
            }
        }
    }

    /// Drops as many of these copies of one peer as may go together; says whether there is one.
    pub(crate) fn drop_copies(&mut self, shards: &[ShardRef], peer: PeerId, why: &Purpose) -> bool {
        let mut chosen = false;
        for shard in shards.iter().cloned() {
            let action = RepairAction::DropReplica { shard, peer };
            chosen |= self.has_room() && self.offer(action, why.clone());
        }
        chosen
    }

    /// Whether another change may be begun beside those that were chosen.
    pub(crate) fn has_room(&self) -> bool {
        self.chosen.len() < AT_ONCE
    }

    /// Whether a missing copy may go from here to there beside what is under way; if not, that is named.
    pub(crate) fn has_way(&mut self, shard: &ShardRef, from: PeerId, to: PeerId) -> bool {
        let meets = |peer: PeerId| peer == from || peer == to;
        if self.awaited.iter().copied().any(meets) {
            return false;
        }
        let after = self.after.as_ref().unwrap_or(self.view);
        let mut hidden = self.memory.hidden();
        let hidden = hidden.find(|(action, _)| {
            let transfer = action.transfer();
            transfer.is_some_and(|(_, from, to)| meets(from) || meets(to))
        });
        let why = match (hidden, may_transfer(after, shard, from, to)) {
            (Some((action, age)), _) => Waiting::Unseen {
                action: action.clone(),
                age,
            },
            (None, Err(Refusal::Transfer { shard, from, to })) => {
                Waiting::Transfer { shard, from, to }
            }
            (None, _) => return true,
        };
        if !self.waiting.contains(&why) {
            self.wait(why);
        }
        false
    }

    pub(crate) fn wait(&mut self, why: Waiting) {
        self.waiting.push(why);
    }

    /// Whether a transfer may begin in this round; if not, the one that is under way is named.
    pub(crate) fn no_transfer_runs(&mut self) -> bool {
        let why = match (self.view.transfers().next(), self.memory.hidden().next()) {
            (Some((name, transfer)), _) => Waiting::Transfer {
                shard: ShardRef {
                    collection: name.clone(),
                    shard: transfer.shard,
                },
                from: transfer.from,
                to: transfer.to,
            },
            (None, Some((action, age))) => Waiting::Unseen {
                action: action.clone(),
                age,
            },
            (None, None) => return true,
        };
        if !self.waiting.contains(&why) {
            self.wait(why);
        }
        false
    }

    /// Whether a task is being emptied, waits for its end, or is soon to go because more are here than
    /// wanted. Nothing is moved for the sake of an even load meanwhile: with every task that goes the
    /// load changes, and a transfer that is under way when a peer ends waits for it for ten seconds
    /// and more (docs/qdrant.md).
    pub(crate) fn somebody_goes(&mut self) -> bool {
        let leaving = self.view.service.orders.leaving.as_ref();
        let leaving = leaving.map(|leaving| leaving.task.clone());
        let limit = self.view.limit().filter(|_| self.empties());
        let too_many = limit.is_some_and(|limit| self.facts.seats.len() > limit);
        if leaving.is_none() && !too_many {
            return false;
        }
        let why = Waiting::Goes(leaving);
        if !self.waiting.contains(&why) {
            self.wait(why);
        }
        true
    }

    /// Whether enough is known to empty a task that is not wanted.
    pub(crate) fn empties(&self) -> bool {
        let service = &self.view.service;
        service.complete && service.wanted_revision.is_some()
    }

    /// How much longer a replacement task is waited for; `None` when none is to come.
    pub(crate) fn replacement_due(&self) -> Option<Duration> {
        let here = self.facts.seats.len();
        if self.view.wanted_tasks.is_some_and(|wanted| here >= wanted) {
            return None;
        }
        let wait = self.settings.replacement_wait;
        let left = wait.saturating_sub(self.memory.since_loss());
        (!left.is_zero()).then_some(left)
    }
}
