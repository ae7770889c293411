//! Gathers what `planner::verdict` needs from a task's status.

use std::time::{Duration, Instant};

use planner::records::verdict::State;
use planner::records::{NodeState, RecoveryStage};
use planner::verdict::{self, Cluster, ClusterAlarm, Situation, Verdict};

use super::{Planning, Status};
use crate::config::RepairMode;

/// For how long after a disaster recovery the verdict waits for the nodes to get ready and the loss to be read.
const END_OF_RECOVERY: Duration = Duration::from_secs(60);

impl Status {
    /// The alarms of all reachable tasks, the most urgent first.
    pub(crate) fn cluster_alarms(&self) -> Vec<ClusterAlarm> {
        let reports = self.observations.other_node_reports.values();
        let others = reports.map(|it| (&it.task, it.details.resources.alarms.as_slice()));
        let mut all =
            verdict::cluster_alarms((&self.task, &self.active_alarms), &Vec::from_iter(others));
        if let Some(cluster) = self.observed_cluster() {
            all.retain(|alarm| !alarm.is_outdated(&cluster));
        }
        all
    }

    /// `knows_of_restore` also holds for a moment in a task that joins a generation which was restored long ago.
    pub(crate) fn record_restoring(&mut self, knows_of_restore: bool) {
        if knows_of_restore && !self.is_any_task_ready() {
            self.details
                .recovery_stage
                .get_or_insert(RecoveryStage::Restoring);
            self.observations.restoring_at = Some(Instant::now());
        } else if !self.is_ending_recovery() {
            self.observations.restoring_at = None;
        }
    }

    fn is_ending_recovery(&self) -> bool {
        let is_loss_unknown = self.controller.cluster.is_some()
            && self.observations.makes_backups
            && !self.backups.has_read_pins;
        (self.observations.restoring_at).is_some_and(|at| at.elapsed() < END_OF_RECOVERY)
            && (is_loss_unknown || !self.is_any_task_ready())
    }

    fn is_any_task_ready(&self) -> bool {
        let mut others = self.observations.other_node_reports.values();
        self.ready || others.any(|it| it.details.is_admitted_to_serve)
    }

    fn observed_cluster(&self) -> Option<Cluster<'_>> {
        self.controller.cluster.as_deref().map(|seen| Cluster {
            view: &seen.view,
            report: &seen.report,
            under_replicated_shards: seen.replica_counts.under_replicated,
            shards_count_as_lost_in: seen.shards_count_as_lost_in,
            is_every_loss_acknowledged: self.backups.has_read_pins && self.backups.loss.is_none(),
            is_dry_run: self.controller.planning == Planning::Planned(RepairMode::DryRun),
        })
    }

    /// The verdict from what this task knows. A follower passes why it does not show the leader's.
    pub(crate) fn own_verdict(&self, why_not_the_leaders: Option<&str>) -> Verdict {
        let others = || self.observations.other_node_reports.values();
        let leader = self.observations.raft.as_ref().and_then(|it| it.leader);
        let why_unknown = match &self.controller.planning {
            Planning::ClusterUnreadable(why) => why,
            _ if leader.is_none() => "the node that responds knows of no leader",
            _ => why_not_the_leaders.unwrap_or("the leader has not read the cluster yet"),
        };
        let (restore, cluster) = (&self.restore, self.observed_cluster());
        let progress = restore.restored_and_total_collections.unwrap_or_default();
        let all = [&self.details]
            .into_iter()
            .chain(others().map(|it| &it.details));
        let outages = all.filter(|it| match it.recovery_stage {
            Some(RecoveryStage::Restoring) => !self.is_any_task_ready(),
            stage => stage.is_some() || it.outage.is_some(),
        });
        let latest = outages.rev().max_by_key(|it| it.recovery_stage);
        let states = others().map(|it| it.state).chain([self.state]);
        let joined = states.filter(|it| *it == NodeState::Member).count();
        let size = self.details.configured_cluster_size.unwrap_or(1) as usize;
        verdict::decide(&Situation {
            outage: latest.and_then(|it| it.outage.as_deref()),
            stage: latest.and_then(|it| it.recovery_stage),
            joined_and_configured_tasks: (joined, size),
            is_ending_recovery: self.is_ending_recovery(),
            is_loss_of_shards_unread: self.observations.makes_backups
                && restore.unread_pin.is_some(),
            loss: self.backups.loss.as_ref(),
            alarms: &self.cluster_alarms(),
            is_any_task_ready: self.is_any_task_ready(),
            restore: (!restore.activity.is_empty()).then_some(progress),
            restored_bytes: restore.loaded_and_total_bytes,
            restores_lost_shards: restore.is_of_lost_shards,
            closed_names: &restore.closed_names,
            awaited_decision: restore.operator_wait_reason.as_deref(),
            cluster: cluster.ok_or(why_unknown),
        })
    }

    /// The state in the leader's latest node report, or else in this task's own verdict.
    pub(crate) fn cluster_state(&self) -> State {
        let leader = self.observations.raft.as_ref().and_then(|it| it.leader);
        let reports = self.observations.other_node_reports.values();
        let mut of_leader = reports.filter(|it| leader.is_some() && it.peer_id == leader);
        let reported = of_leader.find_map(|it| it.details.verdict);
        reported.unwrap_or_else(|| self.own_verdict(None).state)
    }
}
