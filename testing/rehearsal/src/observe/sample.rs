//! The observed state of all tasks at one moment.

use std::collections::BTreeMap;

use planner::decision::Reason;
use serde::{Deserialize, Serialize};

/// The fields of the entrypoint's `/v1/status` that the harness uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// The entrypoint's lifecycle phase, such as `joining` or `member`.
    pub phase: String,
    /// Why the task is in its current phase.
    pub reason: String,
    pub generation: Option<Generation>,
    /// Whether the task reports ready to the load balancer.
    pub ready: bool,
    /// Why the task is or is not ready.
    pub ready_reason: String,
    /// Active alarms that need an operator's attention.
    pub alarms: Vec<String>,
    /// The progress of a restore, as this task reports it.
    pub restore: String,
}

/// Identifies one generation, which is one life of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Generation {
    /// Generations are numbered from 1.
    pub number: u64,
    /// A random token that distinguishes generations with the same number.
    pub token: String,
}

/// Qdrant's Raft state (`GET /cluster`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Raft {
    /// This node's own peer id.
    pub peer_id: u64,
    /// URIs of all known peers, by id.
    pub peers: BTreeMap<u64, String>,
    /// The leader's peer id; `None` if Qdrant reports `null` or 0.
    pub leader: Option<u64>,
    pub is_voter: bool,
    /// The Raft commit index.
    pub commit: u64,
    pub term: u64,
}

/// One task at one moment. A field is `None` if its request failed.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct View {
    /// Task number.
    pub task: usize,
    /// ECS task id.
    pub id: String,
    pub address: String,
    /// Zone letter.
    pub zone: String,
    /// Whether the task's process is running.
    pub running: bool,
    /// Whether the scenario has paused or partitioned the task.
    pub paused: bool,
    pub status: Option<Status>,
    pub raft: Option<Raft>,
    /// The generation recorded in the cluster metadata of this task's Qdrant.
    pub formed: Option<Generation>,
}

impl View {
    /// The task's phase, or else `gone` (no process), `paused`, or `silent` (no response).
    pub(crate) fn phase(&self) -> &str {
        match (&self.status, self.running, self.paused) {
            (_, false, _) => "gone",
            (_, _, true) => "paused",
            (Some(status), ..) => &status.phase,
            (None, ..) => "silent",
        }
    }

    /// Whether the task is in the `member` phase or reports ready.
    pub(crate) fn serves(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.phase == "member" || status.ready)
    }

    /// Whether the task has neither a quorum nor collections, and takes no requests.
    pub(crate) fn has_given_up(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|it| !it.ready && it.reason == Reason::NoQuorumAndNoData.to_string())
    }

    /// Whether the task's Qdrant is a Raft voter in a fully formed cluster.
    pub(crate) fn votes(&self) -> bool {
        self.formed.is_some() && self.raft.as_ref().is_some_and(|raft| raft.is_voter)
    }

    /// Whether the task reports ready to the load balancer.
    pub(crate) fn ready(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.ready)
    }
}

/// The observed state of all tasks at one point in time.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Sample {
    /// Seconds since the start of the run when the requests were sent.
    pub at: f64,
    /// All tasks ever launched, oldest first.
    pub views: Vec<View>,
}

impl Sample {
    /// Tasks whose process is running.
    pub(crate) fn running(&self) -> impl Iterator<Item = &View> {
        self.views.iter().filter(|view| view.running)
    }

    /// The running tasks that were launched after the task with the number `last`.
    pub(crate) fn running_after(&self, last: Option<usize>) -> impl Iterator<Item = &View> {
        self.running().filter(move |view| Some(view.task) > last)
    }

    /// Summarizes each running task, for the message of a wait that timed out.
    pub(crate) fn describe(&self) -> String {
        let line = |view: &View| {
            let reason = view
                .status
                .as_ref()
                .map_or("", |status| status.reason.as_str());
            let raft = match &view.raft {
                Some(raft) => format!(
                    "{} of {} peers",
                    if raft.is_voter { "voter" } else { "learner" },
                    raft.peers.len()
                ),
                None => "Qdrant unreachable".to_owned(),
            };
            format!("t{} {} ({raft}) {reason}", view.task, view.phase())
        };
        let lines: Vec<String> = self.running().map(line).collect();
        if lines.is_empty() {
            "no task is running".into()
        } else {
            lines.join("; ")
        }
    }
}
