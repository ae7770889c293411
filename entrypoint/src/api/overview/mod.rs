//! `/v1/overview`: all data for the status page in one response. Any task serves it, by forwarding the request to the
//! leader. Unknown values are null, or carry the reason why they are unknown.

mod cluster;
mod disks;
mod links;
mod nodes;
pub(crate) mod peers;
pub(crate) mod plan;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use jiff::Timestamp;
use planner::alarms::{AlarmName, Severity};
use planner::ids::TaskId;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use planner::verdict::{ClusterAlarm, Level, Verdict};
use planner::verify::plan::VerificationRecency;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

pub(crate) use self::cluster::{ShownCluster, ShownCollection};
pub(crate) use self::disks::TaskDisk;
pub(crate) use self::links::{Link, console_links};
pub(crate) use self::nodes::Node;
use crate::log::node_names::with_node_names;
use crate::log::recent_events::{self, LoggedEvent};
use crate::platform::discovery::ip_of_peer_uri;
use crate::runtime::status::{BackupSummary, Outcome, Status};

/// The number of recent events in the overview.
const EVENTS: usize = 80;

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Overview {
    pub format: u32,
    #[schema(value_type = String, format = DateTime)]
    pub now: Timestamp,
    pub service: String,
    pub generation: Option<u64>,
    /// What this generation may lack, if it began with a quorum recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub past_recovery: Option<String>,
    pub told_by: Reporter,
    /// Why this is not the leader's view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    /// `state`, `level`, `title`, `detail`, `action` and during one the steps of a `recovery`, as docs/monitoring.md lists them.
    #[schema(value_type = Object)]
    pub verdict: Verdict,
    /// The alarms of all reachable tasks, the most urgent first.
    pub alarms: Vec<ShownAlarm>,
    /// Whether a node is running out of disk or memory.
    #[serde(default)]
    pub lacks_capacity: bool,
    pub nodes: Vec<Node>,
    #[serde(default)]
    pub disks: Vec<TaskDisk>,
    pub cluster: Option<ShownCluster>,
    #[schema(value_type = Option<plan::Plan>)]
    pub plan: Option<Value>,
    /// The shards whose replicas may differ, or do.
    pub divergence: Value,
    pub repair: RepairTimes,
    pub backups: ShownBackups,
    /// What a restore is doing; empty if none runs.
    pub restore: String,
    pub canary: ShownCanary,
    pub events: Vec<LoggedEvent>,
    pub ports: Option<Ports>,
    #[serde(default)]
    pub links: Vec<Link>,
}

/// The task whose view this is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Reporter {
    #[schema(value_type = String)]
    task: TaskId,
    #[serde(default)]
    version: String,
    controller: bool,
    phase: String,
    reason: String,
    ready: bool,
    ready_reason: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShownAlarm {
    pub name: String,
    /// `critical` or `warning`.
    #[schema(value_type = String)]
    pub severity: Severity,
    /// The alarm as one sentence.
    #[serde(default)]
    pub title: String,
    pub text: String,
    pub meaning: String,
    pub action: String,
    /// The tasks that raise it.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub tasks: Vec<TaskId>,
    /// Whether the verdict already tells this, or its cause.
    #[serde(default)]
    pub in_verdict: bool,
}

impl ShownAlarm {
    pub(crate) fn new(alarm: ClusterAlarm, verdict: &Verdict) -> Self {
        let entry = alarm.name.entry();
        // A warning's meaning, such as that writes continue, assumes that nothing worse has happened.
        let may_be_worse = matches!(verdict.level, Level::Critical | Level::Unknown);
        let is_meaning_sure = entry.severity == Severity::Critical || !may_be_worse;
        Self {
            in_verdict: verdict.explains(&alarm),
            name: entry.name.to_owned(),
            severity: entry.severity,
            title: alarm.headline,
            text: alarm.message,
            meaning: if is_meaning_sure {
                alarm.impact
            } else {
                String::new()
            },
            action: alarm.action,
            tasks: alarm.tasks,
        }
    }
}

/// For how long replicas have been missing, and were the last time.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RepairTimes {
    running_seconds: Option<u64>,
    last_seconds: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShownBackups {
    /// Whether they are switched on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    pub kept: Option<BackupSummary>,
    /// The backup in progress.
    #[schema(value_type = Option<String>)]
    pub making: Option<BackupId>,
    #[schema(value_type = Option<String>)]
    pub recoverable_until: Option<Utc>,
    /// What backups wait for.
    says: String,
    /// What verification waits for.
    verification: String,
    /// The newest backup that has passed each level of verification, and when.
    #[schema(value_type = Option<Object>)]
    proofs: Option<VerificationRecency>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShownCanary {
    last: Option<Outcome>,
    /// Why it is being skipped.
    rests: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Ports {
    pub http: u16,
    pub control: u16,
}

/// Builds the overview from this task's own status. A follower passes why it does not show the leader's.
pub(crate) fn build_overview(status: &Status, why_not_the_leaders: Option<String>) -> Overview {
    let nodes = nodes::all(status);
    let index: BTreeMap<_, _> = nodes
        .iter()
        .enumerate()
        .filter_map(|(nth, node)| Some((node.peer?, nth)))
        .collect();
    let (controller, seen) = (&status.controller, status.controller.cluster.as_deref());
    let repair = &controller.under_replication;
    let (verdict, alarms) = (
        status.own_verdict(why_not_the_leaders.as_deref()),
        status.cluster_alarms(),
    );
    let lacks_capacity = alarms.iter().any(|it| it.name.is_about_capacity());
    Overview {
        format: 1,
        now: Timestamp::now(),
        service: status.service.clone(),
        generation: status.generation.as_ref().map(|it| it.number),
        past_recovery: status.observations.past_recovery.clone(),
        told_by: Reporter {
            task: status.task.clone(),
            version: status.version.clone(),
            controller: seen.is_some(),
            phase: status.phase.clone(),
            reason: status.phase_reason.clone(),
            ready: status.ready,
            ready_reason: status.ready_reason.clone(),
        },
        alarms: Vec::from_iter(alarms.into_iter().map(|it| ShownAlarm::new(it, &verdict))),
        verdict,
        unknown: why_not_the_leaders,
        lacks_capacity,
        nodes,
        disks: disks::all(status),
        cluster: seen.map(|seen| ShownCluster::new(seen, &index)),
        plan: seen.map(|_| controller.plan.clone()),
        divergence: status.comparison.differing_shards_json.clone(),
        repair: RepairTimes {
            running_seconds: repair.since.map(|since| since.elapsed().as_secs()),
            last_seconds: repair.previous_duration.map(|last| last.as_secs()),
        },
        backups: ShownBackups {
            enabled: Some(status.observations.makes_backups),
            kept: status.backups.summary.clone(),
            making: status.backups.running,
            recoverable_until: status.recoverable_until(),
            says: with_node_names(&status.backups.wait_reason),
            verification: with_node_names(&status.verification.wait_reason),
            proofs: status.verification.time_since_verified.clone(),
        },
        restore: status.restore.activity.clone(),
        canary: ShownCanary {
            last: status.canary.last.clone(),
            rests: status.canary.skip_reason.clone(),
        },
        events: events(),
        ports: None,
        links: Vec::new(),
    }
}

/// Looks up an alarm by the name that another task reports. A newer entrypoint may report names that are unknown here.
fn alarm_named(name: &str) -> Option<AlarmName> {
    let mut all = AlarmName::ALL.iter().copied();
    all.find(|alarm| alarm.entry().name == name)
}

fn events() -> Vec<LoggedEvent> {
    let mut lines = recent_events::buffered_events();
    lines.drain(..lines.len().saturating_sub(EVENTS));
    lines
}

/// The address of the leader's control port, if another task is the leader.
pub(crate) fn remote_leader_address(status: &Status, port: u16) -> Option<SocketAddr> {
    let leader = status.observations.raft.as_ref()?.leader?;
    if status.peer_id == Some(leader) {
        return None;
    }
    let peer = status.peers.iter().find(|peer| peer.id == leader)?;
    let host: IpAddr = ip_of_peer_uri(&peer.uri)?;
    Some(SocketAddr::new(host, port))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod verdict_tests;
