//! Remembers what is known of the peers that do not respond, also after a quorum recovery has left them out of Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use planner::cluster::view::SilentPeer;
use planner::ids::{PeerId, TaskId};
use planner::observation::Observation;
use planner::records::write_log::Millis;
use planner::records::{NodeReport, NodeState};

use crate::config::Config;
use crate::platform::aws::service_api::EcsApi;
use crate::platform::aws::stopped_tasks::StoppedTasks;
use crate::repair::service_view::node_reports;

pub(crate) struct SilentPeers {
    ecs: Option<StoppedTasks>,
    last_heard: BTreeMap<PeerId, LastReport>,
    /// No peer is waited for that long.
    forget_after: Duration,
    pub latest: BTreeMap<PeerId, SilentPeer>,
}

struct LastReport {
    task: TaskId,
    at: Instant,
    log_due: Option<Millis>,
}

impl SilentPeers {
    pub(super) fn new(config: &Config, api: Option<EcsApi>) -> Self {
        Self {
            ecs: api.map(|api| StoppedTasks::start(api, config.heartbeat)),
            last_heard: BTreeMap::new(),
            forget_after: config.loss_timeout + config.lost_copy_timeout,
            latest: BTreeMap::new(),
        }
    }

    /// Returns the silent tasks that ECS has reported as stopped.
    pub(super) fn observe(&mut self, observation: &Observation, service: &str) -> BTreeSet<TaskId> {
        let (at, mut heard) = (Instant::now(), BTreeSet::new());
        self.last_heard
            .retain(|_, it| at - it.at < self.forget_after);
        for (task, record) in observation.silent_tasks() {
            if let Some(peer) = record.peer_id {
                let unheard = || LastReport {
                    task: task.clone(),
                    at,
                    log_due: None,
                };
                self.last_heard.entry(peer).or_insert_with(unheard);
            }
        }
        let reports = || node_reports(observation, service);
        for (peer, report) in reports().filter_map(|it| Some((it.peer_id?, it))) {
            let (task, log_due) = (report.task.clone(), report.details.log_due);
            self.last_heard
                .insert(peer, LastReport { task, at, log_due });
            heard.insert(peer);
        }
        let silent = self
            .last_heard
            .iter()
            .filter(|(peer, _)| !heard.contains(*peer));
        let recorded = observation.silent_tasks().map(|(task, _)| task);
        let tasks = silent.clone().map(|(_, it)| &it.task).chain(recorded);
        let tasks = tasks.filter(|task| reports().all(|it| it.task != **task));
        let stopped = self
            .ecs
            .as_ref()
            .map(|ecs| ecs.among(tasks.cloned().collect()))
            .unwrap_or_default();
        // The task of a silent peer responds with another peer id, or as an empty one.
        let has_quarantined = |task: &TaskId| {
            let has_left = |it: &NodeReport| it.peer_id.is_some() || it.state == NodeState::Empty;
            reports().any(|it| it.task == *task && it.has_quarantined_data && has_left(it))
        };
        let describe = |it: &LastReport| SilentPeer {
            cannot_return: stopped.contains(&it.task) || has_quarantined(&it.task),
            log_due: it.log_due,
        };
        self.latest = silent.map(|(peer, it)| (*peer, describe(it))).collect();
        stopped
    }
}
