//! Works out from node reports which tasks wait outside the cluster, and what is wanted of the
//! service.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::{PeerId, TaskId};
use planner::names::Zone;
use planner::observation::{Observation, Probe};
use planner::records::{NodeDetails, NodeReport};
use planner::repair::cluster_view::WaitingTask;

/// The tasks of our service that answered.
pub(crate) fn node_reports<'a>(
    seen: &'a Observation,
    service: &'a str,
) -> impl Iterator<Item = &'a NodeReport> {
    seen.peers.values().filter_map(move |probe| match probe {
        Probe::Task { report, .. } if report.service == service => Some(report.as_ref()),
        _ => None,
    })
}

/// Those of them that are none of the listed peers.
pub(crate) fn outside(
    seen: &Observation,
    service: &str,
    listed: &BTreeSet<PeerId>,
) -> BTreeMap<TaskId, WaitingTask> {
    node_reports(seen, service)
        .filter(|report| report.peer_id.is_none_or(|peer| !listed.contains(&peer)))
        .map(|report| {
            let there = WaitingTask {
                state: report.state,
                zone: report.zone.clone().map(Zone),
                peer_id: report.peer_id,
                details: report.details.clone(),
            };
            (report.task.clone(), there)
        })
        .collect()
}

/// What is wanted of the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The `family:revision`, when it is known.
    pub revision: Option<String>,
    /// How many tasks, when anybody says.
    pub tasks: Option<u32>,
    /// ECS says so.
    pub told: bool,
    /// And that it has no room to start a task of that revision before another ends.
    pub full: bool,
    /// The id of the primary deployment.
    pub deployment: Option<String>,
}

/// What the ECS API told a task, ourselves first; else the word of the task that ECS created last: it
/// is of the revision that ECS starts now, and was told the size that is wanted now. Without any
/// time of creation the revision is not known.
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
    let told = details.wanted.as_ref();
    let told = told.or_else(|| {
        all.iter()
            .rev()
            .find_map(|(_, details)| details.wanted.as_ref())
    });
    if let Some(told) = told {
        return Wanted {
            revision: Some(told.revision.clone()),
            tasks: Some(told.tasks),
            told: true,
            full: told.full,
            deployment: told.deployments.as_ref().map(|ids| ids.primary.clone()),
        };
    }
    // The newest task may be of the very revision that failed.
    if let Some(tasks) = all.iter().rev().find_map(|(_, details)| details.undecided) {
        return Wanted {
            revision: None,
            tasks: Some(tasks),
            told: true,
            full: false,
            deployment: None,
        };
    }
    match all.last() {
        Some((_, newest)) if newest.created.is_some() => Wanted {
            revision: newest.revision.clone(),
            tasks: newest.size.or(details.size),
            told: false,
            full: false,
            deployment: None,
        },
        _ => Wanted {
            revision: None,
            tasks: details.size,
            told: false,
            full: false,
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

    fn wants(revision: Option<&str>, tasks: u32, told: bool) -> Wanted {
        Wanted {
            revision: revision.map(str::to_owned),
            tasks: Some(tasks),
            told,
            full: false,
            deployment: None,
        }
    }

    #[test]
    fn the_newest_task_has_the_word_whatever_its_number() {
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
    fn without_any_time_of_creation_no_revision_is_wanted() {
        let own = details("app:7", None, 6);
        let other = ("other", details("app:8", None, 3));
        assert_eq!(of(&own, &[other]), wants(None, 6, false));
    }

    #[test]
    fn the_word_of_ecs_outranks_every_task() {
        let mut own = details("app:7", Some(10), 6);
        let mut newer = details("app:8", Some(20), 3);
        let told = |revision: &str, tasks| {
            let revision = revision.to_owned();
            Some(WantedService {
                revision,
                tasks,
                full: false,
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
