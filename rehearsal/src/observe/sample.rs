//! The observed state of all tasks at one moment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The fields of the entrypoint's `/v1/status` that the harness uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// Phase name.
    pub phase: String,
    /// Why it is in that phase.
    pub reason: String,
    pub generation: Option<Generation>,
    /// Whether it reports ready to the load balancer.
    pub ready: bool,
    /// Why it is or is not ready.
    pub ready_reason: String,
    /// Active alarms that need an operator's attention.
    pub alarms: Vec<String>,
    /// The progress of its restore.
    pub restore: String,
}

/// A generation with its token.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Generation {
    /// 1, 2, …
    pub number: u64,
    /// Random token.
    pub token: String,
}

/// Qdrant's Raft state (`GET /cluster`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Raft {
    /// Its peer id.
    pub peer_id: u64,
    /// URIs of all known peers, by id.
    pub peers: BTreeMap<u64, String>,
    /// The leader it follows; `None` for `null` and 0.
    pub leader: Option<u64>,
    pub is_voter: bool,
    /// Newest committed entry.
    pub commit: u64,
    /// Raft term.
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
    /// Whether its process is running.
    pub running: bool,
    /// Whether the scenario has paused it.
    pub paused: bool,
    pub status: Option<Status>,
    pub raft: Option<Raft>,
    /// The generation recorded in its cluster metadata.
    pub formed: Option<Generation>,
}

impl View {
    /// The phase, or `silent` if the task did not respond, or `gone` if it has no process.
    pub(crate) fn phase(&self) -> &str {
        match (&self.status, self.running, self.paused) {
            (_, false, _) => "gone",
            (_, _, true) => "paused",
            (Some(status), ..) => &status.phase,
            (None, ..) => "silent",
        }
    }

    /// Whether it reports the `member` phase or readiness.
    pub(crate) fn serves(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.phase == "member" || status.ready)
    }

    /// Whether its Qdrant is a voter of a formed generation.
    pub(crate) fn votes(&self) -> bool {
        self.formed.is_some() && self.raft.as_ref().is_some_and(|raft| raft.is_voter)
    }

    /// Whether it reports ready.
    pub(crate) fn ready(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.ready)
    }
}

/// All tasks at one moment.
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
