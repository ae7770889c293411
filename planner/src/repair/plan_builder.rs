//! The repair plan under construction: its inputs, the actions chosen so far, and the reasons for waiting.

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
    /// Repairs are disabled, so readiness does not wait for missing replicas.
    pub(crate) repairs_disabled: bool,
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) chosen: Vec<PlannedAction>,
    /// The expected cluster view once all chosen actions have started.
    pub(crate) after: Option<ClusterView>,
    /// Busy peers that hold a shard's only replica. They are reserved, so that less urgent transfers cannot delay the
    /// replication of that shard.
    pub(crate) reserved_peers: BTreeSet<PeerId>,
}

/// The maximum number of actions per plan, so that the cluster view does not go stale while they are submitted.
const MAX_ACTIONS: usize = 64;

impl PlanBuilder<'_> {
    /// Adds the action to the plan and returns true if it can run now; otherwise records why it must wait.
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

    /// Plans to drop as many of a peer's replicas as can be dropped together. Returns whether any drop was planned.
    pub(crate) fn drop_copies(&mut self, shards: &[ShardRef], peer: PeerId, why: &Purpose) -> bool {
        let mut chosen = false;
        for shard in shards.iter().cloned() {
            let action = RepairAction::DropReplica { shard, peer };
            chosen |= self.has_room() && self.offer(action, why.clone());
        }
        chosen
    }

    /// Whether the plan can take another action.
    pub(crate) fn has_room(&self) -> bool {
        self.chosen.len() < MAX_ACTIONS
    }

    /// Whether this transfer can run alongside those in progress. If not, records the one that blocks it.
    pub(crate) fn can_transfer(&mut self, shard: &ShardRef, from: PeerId, to: PeerId) -> bool {
        let meets = |peer: PeerId| peer == from || peer == to;
        if self.reserved_peers.iter().copied().any(meets) {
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

    /// Whether no transfer is in progress. Otherwise records one of them as the reason for waiting.
    pub(crate) fn no_transfer_running(&mut self) -> bool {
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

    /// Whether no backup depends on the current replicas. Otherwise records the backup as the reason for waiting.
    pub(crate) fn no_backup_running(&mut self) -> bool {
        let running = self.view.service.backing_up;
        if running && !self.waiting.contains(&Waiting::Backup) {
            self.wait(Waiting::Backup);
        }
        !running
    }

    /// Whether a task is draining, is drained but not stopped yet, or is about to be drained for a scale-in.
    /// Rebalancing waits meanwhile: each departing task changes the load, and a transfer that is running when a peer
    /// stops waits ten seconds or more for that peer (docs/qdrant.md).
    pub(crate) fn drain_pending(&mut self) -> bool {
        let leaving = self.view.service.orders.leaving.as_ref();
        let leaving = leaving.map(|leaving| leaving.task.clone());
        let limit = self.view.limit().filter(|_| self.may_drain_tasks());
        let too_many = limit.is_some_and(|limit| self.facts.eligible.len() > limit);
        if leaving.is_none() && !too_many {
            return false;
        }
        let why = Waiting::Goes(leaving);
        if !self.waiting.contains(&why) {
            self.wait(why);
        }
        true
    }

    /// Whether the controller may drain tasks: the cluster has formed and the target revision is known.
    pub(crate) fn may_drain_tasks(&self) -> bool {
        let service = &self.view.service;
        service.complete && service.wanted_revision.is_some()
    }

    /// The remaining time to wait for a replacement task; `None` if none is expected.
    pub(crate) fn replacement_due(&self) -> Option<Duration> {
        let eligible_peers = self.facts.eligible.len();
        if self
            .view
            .wanted_tasks
            .is_some_and(|wanted| eligible_peers >= wanted)
        {
            return None;
        }
        let wait = self.settings.replacement_wait;
        let left = wait.saturating_sub(self.memory.since_loss());
        (!left.is_zero()).then_some(left)
    }
}
