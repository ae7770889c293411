//! Derives the waiting tasks and the service's desired state from the node reports.

use std::collections::{BTreeMap, BTreeSet};

use planner::cluster::view::NonMemberTask;
use planner::ids::{PeerId, TaskId};
use planner::names::Zone;
use planner::observation::{Observation, Probe};
use planner::records::{NodeDetails, NodeReport};

/// Returns the node reports of this service's reachable tasks.
pub(crate) fn node_reports<'a>(
    observation: &'a Observation,
    service: &'a str,
) -> impl Iterator<Item = &'a NodeReport> {
    observation
        .probes
        .values()
        .filter_map(move |probe| match probe {
            Probe::Reported { report, .. } if report.service == service => Some(report.as_ref()),
            _ => None,
        })
}

/// Returns the reachable tasks that are not among the `listed` Raft peers.
pub(crate) fn waiting_tasks(
    observation: &Observation,
    service: &str,
    listed: &BTreeSet<PeerId>,
) -> BTreeMap<TaskId, NonMemberTask> {
    node_reports(observation, service)
        .filter(|report| report.peer_id.is_none_or(|peer| !listed.contains(&peer)))
        .map(|report| {
            let waiting = NonMemberTask {
                state: report.state,
                zone: report.zone.clone().map(Zone),
                peer_id: report.peer_id,
                details: report.details.clone(),
            };
            (report.task.clone(), waiting)
        })
        .collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DesiredState {
    /// The desired task definition as `family:revision`, if known.
    pub revision: Option<String>,
    /// The desired task count, if known.
    pub task_count: Option<u32>,
    pub is_from_ecs_api: bool,
    /// Whether ECS has no room to start a task of the desired revision until another task stops.
    pub is_at_ecs_task_limit: bool,
    pub primary_deployment_id: Option<String>,
}

/// Returns the service's desired state as the ECS API reported it to this task or, failing that, to another task.
/// Without the API, uses the revision and cluster size of the most recently created task. If no task knows its creation
/// time, the revision is unknown.
pub(crate) fn desired_state<'a>(
    task: &'a TaskId,
    details: &'a NodeDetails,
    others: impl Iterator<Item = &'a NodeReport>,
) -> DesiredState {
    let mut all: Vec<(&TaskId, &NodeDetails)> = others
        .map(|report| (&report.task, &report.details))
        .collect();
    all.push((task, details));
    all.sort_by_key(|(task, details)| (details.task_created_unix_ms, *task));
    let from_ecs = details.desired_service.as_ref();
    let from_ecs = from_ecs.or_else(|| {
        all.iter()
            .rev()
            .find_map(|(_, details)| details.desired_service.as_ref())
    });
    if let Some(from_ecs) = from_ecs {
        return DesiredState {
            revision: Some(from_ecs.revision.clone()),
            task_count: Some(from_ecs.task_count),
            is_from_ecs_api: true,
            is_at_ecs_task_limit: from_ecs.is_blocked_by_maximum_percent,
            primary_deployment_id: from_ecs.deployments.as_ref().map(|ids| ids.primary.clone()),
        };
    }
    // Do not fall back to the newest task's revision: it may be the one whose deployment failed.
    if let Some(tasks) = all
        .iter()
        .rev()
        .find_map(|(_, details)| details.desired_count_without_revision)
    {
        return DesiredState {
            revision: None,
            task_count: Some(tasks),
            is_from_ecs_api: true,
            is_at_ecs_task_limit: false,
            primary_deployment_id: None,
        };
    }
    match all.last() {
        Some((_, newest)) if newest.task_created_unix_ms.is_some() => DesiredState {
            revision: newest.revision.clone(),
            task_count: newest
                .configured_cluster_size
                .or(details.configured_cluster_size),
            is_from_ecs_api: false,
            is_at_ecs_task_limit: false,
            primary_deployment_id: None,
        },
        _ => DesiredState {
            revision: None,
            task_count: details.configured_cluster_size,
            is_from_ecs_api: false,
            is_at_ecs_task_limit: false,
            primary_deployment_id: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use planner::records::DesiredServiceState;

    fn details(revision: &str, task_created_unix_ms: Option<u64>, size: u32) -> NodeDetails {
        NodeDetails {
            revision: Some(revision.to_owned()),
            task_created_unix_ms,
            configured_cluster_size: Some(size),
            ..NodeDetails::default()
        }
    }

    fn of(own: &NodeDetails, others: &[(&str, NodeDetails)]) -> DesiredState {
        let reports: Vec<NodeReport> = others
            .iter()
            .map(|(task, details)| NodeReport {
                format: planner::records::FORMAT,
                service: "vectors".to_owned(),
                store_id: None,
                task: (*task).into(),
                state: planner::records::NodeState::Empty,
                generation: None,
                has_quarantined_data: false,
                peer_uri: String::new(),
                is_leader: false,
                is_membership_verified: false,
                raft_peers: BTreeSet::new(),
                peer_id: None,
                is_serving: false,
                zone: None,
                reachable_peers: BTreeSet::new(),
                is_fully_replicated: false,
                running_backup: None,
                details: details.clone(),
            })
            .collect();
        desired_state(&"ourselves".into(), own, reports.iter())
    }

    fn wants(revision: Option<&str>, tasks: u32, is_from_ecs_api: bool) -> DesiredState {
        DesiredState {
            revision: revision.map(str::to_owned),
            task_count: Some(tasks),
            is_from_ecs_api,
            is_at_ecs_task_limit: false,
            primary_deployment_id: None,
        }
    }

    #[test]
    fn the_newest_task_decides_regardless_of_its_revision_number() {
        let own = details("app:7", Some(10), 6);
        let older = ("old", details("app:8", Some(5), 9));
        let newer = ("new", details("app:3", Some(20), 3));
        assert_eq!(
            of(&own, std::slice::from_ref(&older)),
            wants(Some("app:7"), 6, false)
        );
        assert_eq!(of(&own, &[older, newer]), wants(Some("app:3"), 3, false));
    }

    #[test]
    fn the_revision_is_unknown_without_a_creation_time() {
        let own = details("app:7", None, 6);
        let other = ("other", details("app:8", None, 3));
        assert_eq!(of(&own, &[other]), wants(None, 6, false));
    }

    #[test]
    fn the_ecs_api_takes_precedence_over_the_newest_task() {
        let mut own = details("app:7", Some(10), 6);
        let mut newer = details("app:8", Some(20), 3);
        let told = |revision: &str, task_count| {
            let revision = revision.to_owned();
            Some(DesiredServiceState {
                revision,
                task_count,
                is_blocked_by_maximum_percent: false,
                keeps_unready_tasks: false,
                deployments: None,
            })
        };
        newer.desired_service = told("app:8", 4);
        assert_eq!(
            of(&own, &[("new", newer.clone())]),
            wants(Some("app:8"), 4, true)
        );
        own.desired_service = told("app:9", 5);
        assert_eq!(of(&own, &[("new", newer)]), wants(Some("app:9"), 5, true));
    }
}
