//! Derives the waiting tasks and the service's desired state from the node reports.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::{PeerId, TaskId};
use planner::names::Zone;
use planner::observation::{Observation, Probe};
use planner::records::{NodeDetails, NodeReport};
use planner::repair::cluster_view::WaitingTask;

/// Returns the node reports of this service's reachable tasks.
pub(crate) fn node_reports<'a>(
    seen: &'a Observation,
    service: &'a str,
) -> impl Iterator<Item = &'a NodeReport> {
    seen.peers.values().filter_map(move |probe| match probe {
        Probe::Task { report, .. } if report.service == service => Some(report.as_ref()),
        _ => None,
    })
}

/// Returns the reachable tasks that are not among the `listed` Raft peers.
pub(crate) fn waiting_tasks(
    seen: &Observation,
    service: &str,
    listed: &BTreeSet<PeerId>,
) -> BTreeMap<TaskId, WaitingTask> {
    node_reports(seen, service)
        .filter(|report| report.peer_id.is_none_or(|peer| !listed.contains(&peer)))
        .map(|report| {
            let waiting = WaitingTask {
                state: report.state,
                zone: report.zone.clone().map(Zone),
                peer_id: report.peer_id,
                details: report.details.clone(),
            };
            (report.task.clone(), waiting)
        })
        .collect()
}

/// The service's desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The desired task definition as `family:revision`, if known.
    pub revision: Option<String>,
    /// The desired task count, if known.
    pub tasks: Option<u32>,
    /// Whether the desired state comes from the ECS API.
    pub from_ecs: bool,
    /// Whether ECS has no room to start a task of the desired revision until another task stops.
    pub at_capacity: bool,
    /// The id of the primary deployment.
    pub deployment: Option<String>,
}

/// Returns the service's desired state as the ECS API reported it to this task or, failing that, to another task.
/// Without the API, uses the revision and cluster size of the most recently created task. If no task knows its creation
/// time, the revision is unknown.
pub(crate) fn wanted<'a>(
    task: &'a TaskId,
    details: &'a NodeDetails,
    others: impl Iterator<Item = &'a NodeReport>,
) -> Wanted {
    let mut all: Vec<(&TaskId, &NodeDetails)> = others
        .map(|report| (&report.task, &report.details))
        .collect();
    all.push((task, details));
    all.sort_by_key(|(task, details)| (details.created, *task));
    let from_ecs = details.wanted.as_ref();
    let from_ecs = from_ecs.or_else(|| {
        all.iter()
            .rev()
            .find_map(|(_, details)| details.wanted.as_ref())
    });
    if let Some(from_ecs) = from_ecs {
        return Wanted {
            revision: Some(from_ecs.revision.clone()),
            tasks: Some(from_ecs.tasks),
            from_ecs: true,
            at_capacity: from_ecs.full,
            deployment: from_ecs.deployments.as_ref().map(|ids| ids.primary.clone()),
        };
    }
    // Do not fall back to the newest task's revision: it may be the one whose deployment failed.
    if let Some(tasks) = all.iter().rev().find_map(|(_, details)| details.undecided) {
        return Wanted {
            revision: None,
            tasks: Some(tasks),
            from_ecs: true,
            at_capacity: false,
            deployment: None,
        };
    }
    match all.last() {
        Some((_, newest)) if newest.created.is_some() => Wanted {
            revision: newest.revision.clone(),
            tasks: newest.size.or(details.size),
            from_ecs: false,
            at_capacity: false,
            deployment: None,
        },
        _ => Wanted {
            revision: None,
            tasks: details.size,
            from_ecs: false,
            at_capacity: false,
            deployment: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use planner::records::WantedService;

    fn details(revision: &str, created: Option<u64>, size: u32) -> NodeDetails {
        NodeDetails {
            revision: Some(revision.to_owned()),
            created,
            size: Some(size),
            ..NodeDetails::default()
        }
    }

    fn of(own: &NodeDetails, others: &[(&str, NodeDetails)]) -> Wanted {
        let reports: Vec<NodeReport> = others
            .iter()
            .map(|(task, details)| NodeReport {
                format: planner::records::FORMAT,
                service: "vectors".to_owned(),
                store_id: None,
                task: (*task).into(),
                state: planner::records::NodeState::Empty,
                generation: None,
                quarantined: false,
                uri: String::new(),
                leads: false,
                verified: false,
                peers: BTreeSet::new(),
                peer_id: None,
                serves: false,
                zone: None,
                hears: BTreeSet::new(),
                complete: false,
                backup: None,
                details: details.clone(),
            })
            .collect();
        wanted(&"ourselves".into(), own, reports.iter())
    }

    fn wants(revision: Option<&str>, tasks: u32, from_ecs: bool) -> Wanted {
        Wanted {
            revision: revision.map(str::to_owned),
            tasks: Some(tasks),
            from_ecs,
            at_capacity: false,
            deployment: None,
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
        let told = |revision: &str, tasks| {
            let revision = revision.to_owned();
            Some(WantedService {
                revision,
                tasks,
                full: false,
                keeps_unready_tasks: false,
                deployments: None,
            })
        };
        newer.wanted = told("app:8", 4);
        assert_eq!(
            of(&own, &[("new", newer.clone())]),
            wants(Some("app:8"), 4, true)
        );
        own.wanted = told("app:9", 5);
        assert_eq!(of(&own, &[("new", newer)]), wants(Some("app:9"), 5, true));
    }
}
