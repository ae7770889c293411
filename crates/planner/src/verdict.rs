//! Decides the one verdict on the cluster that the status page, `entrypoint status` and `entrypoint_verdict` show.

use core::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::alarms::headline::capitalized;
use crate::alarms::{ActiveAlarm, AlarmName, Severity};
use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Pause};
use crate::ids::TaskId;
use crate::names::CollectionName;
use crate::records::verdict::State;
use crate::repair::report::ClusterReport;

/// The numbers are the exit codes of monitoring plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

impl State {
    pub fn level(self) -> Level {
        match self {
            Self::NeedsDecision | Self::Alarm | Self::Recovering | Self::Unavailable => {
                Level::Critical
            }
            Self::Forming | Self::NotRepairing | Self::Repairing | Self::Paused | Self::Warning => {
                Level::Warning
            }
            Self::Restoring | Self::Draining | Self::Healthy => Level::Ok,
            Self::Unknown => Level::Unknown,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::NeedsDecision => "needs_decision",
            Self::Alarm => "alarm",
            Self::Recovering => "recovering",
            Self::Unavailable => "unavailable",
            Self::Forming => "forming",
            Self::NotRepairing => "not_repairing",
            Self::Repairing => "repairing",
            Self::Paused => "paused",
            Self::Warning => "warning",
            Self::Restoring => "restoring",
            Self::Draining => "draining",
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub state: State,
    pub level: Level,
    pub title: String,
    pub detail: String,
    /// What the operator should do, if anything.
    pub action: Option<String>,
}

/// An alarm that is active on at least one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterAlarm {
    pub name: AlarmName,
    pub tasks: Vec<TaskId>,
    pub headline: String,
    pub message: String,
}

/// Merges this task's alarms with the names that the other tasks report. The most urgent comes first.
pub fn cluster_alarms(
    (task, own): (&TaskId, &[ActiveAlarm]),
    others: &[(&TaskId, &[String])],
) -> Vec<ClusterAlarm> {
    let mut all = Vec::new();
    for &name in AlarmName::ALL {
        let entry = name.entry();
        // Every task raises it about the same node.
        let others = others.iter().filter(|_| name != AlarmName::NodeSilent);
        let others = others.filter(|(_, names)| names.iter().any(|it| it == entry.name));
        let tasks: Vec<_> = others.map(|(task, _)| (*task).clone()).collect();
        let mut own = own.iter().filter(|it| it.name == name).peekable();
        if own.peek().is_none() && !tasks.is_empty() {
            let names: Vec<_> = tasks.iter().map(|it| it.0.as_str()).collect();
            let message = format!("On node {}: {}", names.join(", "), entry.condition);
            all.push(ClusterAlarm {
                name,
                tasks,
                headline: name.headline().to_owned(),
                message,
            });
            continue;
        }
        all.extend(own.map(|it| {
            ClusterAlarm {
                name,
                tasks: [task].into_iter().chain(&tasks).cloned().collect(),
                headline: it.headline(),
                message: it
                    .message
                    .replace("this node", &format!("node {task}"))
                    .replace("this task", &format!("task {task}")),
            }
        }));
    }
    // A lost cluster is the cause of whatever else is critical then, and the other alarm has the way out.
    all.sort_by_key(|it| {
        let is_cause = it.name == AlarmName::ClusterLost;
        let is_waiting = it.name == AlarmName::RestoreWaits;
        (it.name.entry().severity, Reverse(is_waiting), is_cause)
    });
    all
}

/// Everything that the verdict depends on.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// As [`cluster_alarms`] returns them.
    pub alarms: &'a [ClusterAlarm],
    pub is_any_task_ready: bool,
    /// The numbers of restored and of all collections, while a restore runs.
    pub restore: Option<(usize, usize)>,
    /// The names that this restore keeps clients from using.
    pub closed_names: &'a BTreeSet<CollectionName>,
    /// Why disaster recovery waits for an operator.
    pub awaited_decision: Option<&'a str>,
    /// Why writes fail for a lack of members, as any task reports it.
    pub outage: Option<&'a str>,
    /// The controller's view, or why this task has none.
    pub cluster: Result<Cluster<'a>, &'a str>,
}

#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    pub view: &'a ClusterView,
    pub report: &'a ClusterReport,
    pub under_replicated_shards: usize,
    /// The controller only plans its repairs.
    pub is_dry_run: bool,
}

impl Verdict {
    fn new(state: State, title: &str, detail: &str, action: Option<&str>) -> Self {
        Self {
            state,
            level: state.level(),
            title: title.to_owned(),
            detail: capitalized(detail.trim_end_matches('.')) + ".",
            action: action.map(str::to_owned),
        }
    }

    pub fn unknown(why: &str) -> Self {
        let action = "Try again in a few seconds. If it lasts, check the logs of the tasks.";
        Self::new(
            State::Unknown,
            "Cluster status unavailable",
            why,
            Some(action),
        )
    }
}

pub fn decide(situation: &Situation<'_>) -> Verdict {
    let mut verdict = outage(situation).unwrap_or_else(|| match situation.cluster {
        Err(why) if !situation.is_any_task_ready => forming(why),
        Err(why) => Verdict::unknown(why),
        Ok(cluster) => while_observed(situation, &cluster),
    });
    let pause = situation
        .cluster
        .ok()
        .and_then(|it| it.view.paused.as_ref());
    if let Some(pause) = pause.filter(|_| verdict.state != State::Paused) {
        verdict.detail = format!(
            "{} Repairs and backups are {}.",
            verdict.detail,
            paused(pause)
        );
    }
    verdict
}

/// The critical states.
fn outage(situation: &Situation<'_>) -> Option<Verdict> {
    let alarms = situation.alarms.iter();
    let critical: Vec<_> = alarms
        .filter(|it| it.name.entry().severity == Severity::Critical)
        .collect();
    let first = critical.first().copied();
    let waits = first.filter(|it| it.name == AlarmName::RestoreWaits);
    let awaited = (situation.awaited_decision).filter(|_| !situation.is_any_task_ready);
    if let Some(why) = waits.map(|it| it.message.as_str()).or(awaited) {
        let action =
            "Choose a backup on the status page, or with `entrypoint restore --backup ID`.";
        let title = AlarmName::RestoreWaits.headline();
        return Some(Verdict::new(State::NeedsDecision, title, why, Some(action)));
    }
    if let (Some(why), Err(_)) = (situation.outage, situation.cluster) {
        let action = match critical.iter().find(|it| it.name != AlarmName::QuorumLost) {
            Some(alarm) => alarm.name.entry().operator_action,
            None => "None, unless the recovery is blocked. Do not stop the remaining tasks.",
        };
        let title = AlarmName::QuorumLost.headline();
        return Some(Verdict::new(State::Unavailable, title, why, Some(action)));
    }
    let recovery = situation.restore.filter(|_| !situation.is_any_task_ready);
    // These alarms say themselves that requests fail. Any other may be old, and must not hide an outage.
    let names_outage = first.is_some_and(|it| {
        matches!(
            it.name,
            AlarmName::ShardLost
                | AlarmName::ShardUnavailable
                | AlarmName::QuorumLost
                | AlarmName::ClusterLost
        )
    });
    if recovery.is_none()
        && !names_outage
        && let Some(verdict) = unavailable_shards(situation)
    {
        return Some(verdict);
    }
    if let Some(alarm) = first.filter(|it| it.name != AlarmName::ClusterLost || recovery.is_none())
    {
        return Some(of_alarm(State::Alarm, alarm, critical.len() - 1));
    }
    let title = "The cluster is not serving: disaster recovery is in progress";
    let action = "Wait. The nodes become ready when every collection is restored.";
    recovery.map(|it| Verdict::new(State::Recovering, title, &restored(it), Some(action)))
}

fn unavailable_shards(situation: &Situation<'_>) -> Option<Verdict> {
    let report = situation.cluster.ok()?.report;
    let (first, count) = (
        report.unavailable_shards.first()?,
        report.unavailable_shards.len(),
    );
    let cause = match report.lost_shards.contains(first) {
        true => AlarmName::ShardLost,
        false => AlarmName::ShardUnavailable,
    };
    Some(Verdict::new(
        State::Unavailable,
        &format!("{} unavailable", count_of(count, "shard is", "shards are")),
        &format!("no reachable node has an Active replica of {first}"),
        Some(cause.entry().operator_action),
    ))
}

fn while_observed(situation: &Situation<'_>, cluster: &Cluster<'_>) -> Verdict {
    let view = cluster.view;
    if !situation.is_any_task_ready {
        return forming("no node is ready yet");
    }
    match view.first_read_error() {
        Some((Some(name), why)) => {
            return Verdict::unknown(&format!("collection {name} could not be read: {why}"));
        }
        Some((None, why)) => {
            return Verdict::unknown(&format!("the collections could not be listed: {why}"));
        }
        None => {}
    }
    let resume =
        Some("Resume repairs and backups on the status page, or with `entrypoint resume`.");
    let defects = defects(cluster, situation.restore.is_some()).join(", ");
    if !defects.is_empty() {
        let stalled = "The cluster is degraded, and is not being repaired";
        let (state, title, action) = match (&view.paused, cluster.is_dry_run) {
            (Some(_), _) => (State::NotRepairing, stalled, resume),
            (None, true) => {
                let action = "Deploy the service without ENTRYPOINT_REPAIR=dry-run.";
                (State::NotRepairing, stalled, Some(action))
            }
            (None, false) => {
                let action =
                    "None, unless it lasts. `entrypoint plan` shows what the repair waits for.";
                let title = "The cluster is repairing itself";
                (State::Repairing, title, Some(action))
            }
        };
        return Verdict::new(state, title, &defects, action);
    }
    if let Some(pause) = &view.paused {
        let detail = format!("they were {}", paused(pause));
        return Verdict::new(
            State::Paused,
            "Repairs and backups are paused",
            &detail,
            resume,
        );
    }
    // This alarm outlasts the repair by an iteration.
    let is_outdated =
        |name| name == AlarmName::CopiesMissing && cluster.under_replicated_shards == 0;
    let mut warnings = situation.alarms.iter().filter(|it| !is_outdated(it.name));
    if let Some(alarm) = warnings.next() {
        return of_alarm(State::Warning, alarm, warnings.count());
    }
    if let Some(progress) = situation.restore {
        let detail = restored(progress) + &refused_requests(situation.closed_names);
        return Verdict::new(State::Restoring, "Restore in progress", &detail, None);
    }
    if let Some(order) = &view.service.admission_and_drain.drain {
        let detail = match order.is_drained {
            true => format!("node {} is empty, and waits to be stopped", order.task),
            false => format!("the replicas of node {} move to other nodes", order.task),
        };
        return Verdict::new(State::Draining, "A node is being drained", &detail, None);
    }
    let detail = match cluster.report.shards {
        0 => "there are no collections yet".to_owned(),
        shards => {
            let shards = count_of(shards, "shard", "shards");
            format!("all replicas of {shards} are active")
        }
    };
    Verdict::new(State::Healthy, "The cluster is healthy", &detail, None)
}

/// What a repair has to put right. A restore creates its replicas by itself.
fn defects(cluster: &Cluster<'_>, is_restoring: bool) -> Vec<String> {
    let (view, mut all) = (cluster.view, Vec::new());
    let staying = || view.peers.values().filter(|it| !it.details.is_stopping);
    let failing = staying().filter(|it| it.liveness != Liveness::Alive);
    let short = cluster.under_replicated_shards;
    // The configured size may be outdated, so it only explains a lack of replicas.
    let configured = view.desired_tasks.filter(|_| short > 0 && !is_restoring);
    let desired = view.reliable_desired_task_count().or(configured);
    let missing = desired.unwrap_or(0).saturating_sub(staying().count());
    for (count, what) in [(failing.count(), "not responding"), (missing, "missing")] {
        if count > 0 {
            all.push(format!("{} {what}", count_of(count, "node", "nodes")));
        }
    }
    if short > 0 && !(is_restoring && all.is_empty()) {
        let shards = count_of(cluster.report.shards, "shard", "shards");
        all.push(format!("{short} of {shards} under-replicated"));
    }
    all
}

fn of_alarm(state: State, alarm: &ClusterAlarm, others: usize) -> Verdict {
    let entry = alarm.name.entry();
    let mut title = alarm.headline.clone();
    if others > 0 {
        title = format!(
            "{title} (and {})",
            count_of(others, "more alarm", "more alarms")
        );
    }
    Verdict::new(state, &title, &alarm.message, Some(entry.operator_action))
}

fn forming(why: &str) -> Verdict {
    let action =
        "None, unless it lasts. `reason` in `entrypoint status --all` is what a node waits for.";
    Verdict::new(State::Forming, "The cluster is forming", why, Some(action))
}

fn paused(pause: &Pause) -> String {
    format!("paused by {}: {}", pause.requested_by, pause.reason)
}

fn restored((done, all): (usize, usize)) -> String {
    match all {
        0 => "the restore is being prepared".to_owned(),
        _ => {
            let all = count_of(all, "collection", "collections");
            format!("{done} of {all} restored")
        }
    }
}

fn refused_requests(closed_names: &BTreeSet<CollectionName>) -> String {
    let Some(first) = closed_names.first() else {
        return String::new();
    };
    let others = match closed_names.len() - 1 {
        0 => String::new(),
        more => format!(" and {}", count_of(more, "more name", "more names")),
    };
    format!(". Until the restore ends, clients get 503 for {first}{others}")
}

fn count_of(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
