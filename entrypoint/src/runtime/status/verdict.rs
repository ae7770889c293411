//! Gathers what `planner::verdict` needs from a task's status.

use planner::records::verdict::State;
use planner::verdict::{self, Cluster, ClusterAlarm, Situation, Verdict};

use super::{Planning, Status};
use crate::config::RepairMode;

impl Status {
    /// The alarms of all reachable tasks, the most urgent first.
    pub(crate) fn cluster_alarms(&self) -> Vec<ClusterAlarm> {
        let reports = self.observations.other_node_reports.values();
        let others = reports.map(|it| (&it.task, it.details.resources.alarms.as_slice()));
        verdict::cluster_alarms((&self.task, &self.active_alarms), &Vec::from_iter(others))
    }

    /// The verdict from what this task knows. A follower passes why it does not show the leader's.
    pub(crate) fn own_verdict(&self, why_not_the_leaders: Option<&str>) -> Verdict {
        let mut others = self.observations.other_node_reports.values();
        let is_any_task_ready = self.ready || others.any(|it| it.details.is_admitted_to_serve);
        let planning = &self.controller.planning;
        let leader = self.observations.raft.as_ref().and_then(|it| it.leader);
        let why_unknown = match planning {
            Planning::ClusterUnreadable(why) => why,
            _ if !is_any_task_ready => &self.phase_reason,
            _ if leader.is_none() => "the node that responds knows of no leader",
            _ => why_not_the_leaders.unwrap_or("the leader has not read the cluster yet"),
        };
        let cluster = self.controller.cluster.as_deref().map(|seen| Cluster {
            view: &seen.view,
            report: &seen.report,
            under_replicated_shards: seen.replica_counts.under_replicated,
            is_dry_run: *planning == Planning::Planned(RepairMode::DryRun),
        });
        let restore = &self.restore;
        let progress = restore.restored_and_total_collections.unwrap_or_default();
        let reports = self.observations.other_node_reports.values();
        let mut all = [&self.details]
            .into_iter()
            .chain(reports.map(|it| &it.details));
        verdict::decide(&Situation {
            outage: all.find_map(|it| it.outage.as_deref()),
            alarms: &self.cluster_alarms(),
            is_any_task_ready,
            restore: (!restore.activity.is_empty()).then_some(progress),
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
