//! Decides the one verdict on the cluster that the status page, `entrypoint status` and `entrypoint_verdict` show.

pub mod recovery;

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::recovery::Recovery;
use crate::alarms::headline::{beside_message, capitalized};
use crate::alarms::{ActiveAlarm, AlarmName, Severity};
use crate::backup::scheduler::PinnedLoss;
use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Pause};
use crate::ids::TaskId;
use crate::names::CollectionName;
use crate::records::RecoveryStage;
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
    /// The steps from a loss to its acknowledgement, while they last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
}

/// An alarm that is active on at least one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterAlarm {
    pub name: AlarmName,
    pub tasks: Vec<TaskId>,
    pub headline: String,
    pub message: String,
    /// The catalog's texts, as far as they add to the message.
    pub impact: String,
    pub action: String,
}

impl ClusterAlarm {
    fn is_about_a_pinned_loss(&self) -> bool {
        self.headline.starts_with(PinnedLoss::ALARM_HEADLINE)
    }

    /// Whether the leader's view shows that it is over. An alarm outlasts its cause by an iteration or more.
    pub fn is_outdated(&self, cluster: &Cluster<'_>) -> bool {
        let is_all_read = cluster.view.first_read_error().is_none();
        match self.name {
            AlarmName::CopiesMissing => cluster.under_replicated_shards == 0,
            AlarmName::ShardLost | AlarmName::ShardUnavailable => {
                is_all_read && cluster.report.unavailable_shards.is_empty()
            }
            _ => self.is_about_a_pinned_loss() && cluster.is_every_loss_acknowledged,
        }
    }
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
                impact: entry.impact.to_owned(),
                action: entry.operator_action.to_owned(),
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
                impact: beside_message(entry.impact),
                action: beside_message(entry.operator_action),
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
    /// As [`cluster_alarms`] returns them, without the outdated ones.
    pub alarms: &'a [ClusterAlarm],
    pub is_any_task_ready: bool,
    /// The numbers of restored and of all collections, while a restore runs.
    pub restore: Option<(usize, usize)>,
    /// The loaded and the total bytes of that restore.
    pub restored_bytes: Option<(u64, u64)>,
    pub restores_lost_shards: bool,
    /// The names that this restore keeps clients from using.
    pub closed_names: &'a BTreeSet<CollectionName>,
    /// Why disaster recovery waits for an operator.
    pub awaited_decision: Option<&'a str>,
    /// Why writes fail for a lack of members, as any task reports it.
    pub outage: Option<&'a str>,
    /// The latest stage that any task reports.
    pub stage: Option<RecoveryStage>,
    pub joined_and_configured_tasks: (usize, usize),
    /// A disaster recovery has just ended, and what it has lost is not known yet.
    pub is_ending_recovery: bool,
    /// The same for a restore of lost shards, which may still run.
    pub is_loss_of_shards_unread: bool,
    pub loss: Option<&'a PinnedLoss>,
    /// The controller's view, or why this task has none.
    pub cluster: Result<Cluster<'a>, &'a str>,
}

#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    pub view: &'a ClusterView,
    pub report: &'a ClusterReport,
    pub under_replicated_shards: usize,
    pub shards_count_as_lost_in: Option<Duration>,
    pub is_every_loss_acknowledged: bool,
    /// The controller only plans its repairs.
    pub is_dry_run: bool,
}

impl Verdict {
    fn new(state: State, title: &str, detail: &str, action: Option<&str>) -> Self {
        Self {
            state,
            level: state.level(),
            title: title.to_owned(),
            detail: sentence(detail),
            action: action.filter(|it| !it.is_empty()).map(str::to_owned),
            recovery: None,
        }
    }

    /// Whether the verdict tells what this alarm does, or the cause of it.
    pub fn explains(&self, alarm: &ClusterAlarm) -> bool {
        let recovery = self.recovery.as_ref();
        let is_degraded = match recovery {
            // The cluster serves again by then, and a node that fails is news.
            Some(it) => it.acknowledge.is_none(),
            None => matches!(self.state, State::Repairing | State::NotRepairing),
        };
        self.title.starts_with(&alarm.headline)
            || (is_degraded
                && matches!(alarm.name, AlarmName::NodeSilent | AlarmName::CopiesMissing))
            || recovery.is_some_and(|it| {
                it.of.causes(alarm.name)
                    || (alarm.is_about_a_pinned_loss()
                        && (it.acknowledge.is_some() || it.of == recovery::Loss::Shards))
            })
            || (self.state == State::NeedsDecision && alarm.name == AlarmName::RestoreFails)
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
        Err(_) if !situation.is_any_task_ready => forming(situation),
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
        return Some(recovery::needs_decision(why));
    }
    let is_restoring_all = situation.stage == Some(RecoveryStage::Restoring)
        || situation.restore.is_some()
        || situation.is_ending_recovery;
    let is_restoring_all = is_restoring_all && !situation.is_any_task_ready;
    let outage = (situation.outage).filter(|_| situation.stage != Some(RecoveryStage::Restoring));
    if let (Some(wait), Err(_)) = (outage, situation.cluster) {
        let mut verdict = recovery::without_members(situation.stage, wait);
        if let Some(other) = critical
            .iter()
            .find(|it| !verdict.explains(it) && !it.is_about_a_pinned_loss())
        {
            verdict.action = Some(other.name.entry().operator_action.to_owned());
        }
        return Some(verdict);
    }
    if is_restoring_all {
        return Some(match first.filter(|it| it.name != AlarmName::ClusterLost) {
            Some(alarm) => of_alarm(State::Alarm, alarm, critical.len() - 1),
            None => recovery::restoring_all(situation),
        });
    }
    // These alarms say themselves that requests fail. Any other may be old, and must not hide an outage.
    let names_outage =
        first.is_some_and(|it| matches!(it.name, AlarmName::QuorumLost | AlarmName::ClusterLost));
    if !names_outage && let Some(verdict) = unavailable_shards(situation, first) {
        return Some(verdict);
    }
    match (first, situation.loss) {
        (Some(alarm), _) if !alarm.is_about_a_pinned_loss() => {
            Some(of_alarm(State::Alarm, alarm, critical.len() - 1))
        }
        (_, Some(loss)) => Some(recovery::unacknowledged(loss)),
        (Some(alarm), None) => Some(of_alarm(State::Alarm, alarm, critical.len() - 1)),
        (None, None) => {
            let is_all_read = |it: Cluster<'_>| it.view.first_read_error().is_none();
            let is_of_shards =
                situation.is_loss_of_shards_unread && situation.cluster.is_ok_and(is_all_read);
            (is_of_shards || situation.is_ending_recovery)
                .then(|| recovery::checking_the_loss(is_of_shards))
        }
    }
}

/// `first` is the most urgent critical alarm.
fn unavailable_shards(situation: &Situation<'_>, first: Option<&ClusterAlarm>) -> Option<Verdict> {
    let cluster = situation.cluster.ok()?;
    let (unavailable, lost) = (
        &cluster.report.unavailable_shards,
        &cluster.report.lost_shards,
    );
    let (title, cause) = match (unavailable.len(), lost.len()) {
        (0, _) => return None,
        (count, 0) => (
            format!("{} unavailable", count_of(count, "shard is", "shards are")),
            AlarmName::ShardUnavailable,
        ),
        (_, count) => (
            format!(
                "{} lost all replicas",
                count_of(count, "shard has", "shards have")
            ),
            AlarmName::ShardLost,
        ),
    };
    let state = match first.map(|it| it.name) {
        Some(AlarmName::ShardLost | AlarmName::ShardUnavailable) => State::Alarm,
        _ => State::Unavailable,
    };
    let verdict = Verdict::new(state, &title, "", Some(cause.entry().operator_action));
    Some(recovery::of_shards(verdict, situation, &cluster))
}

fn while_observed(situation: &Situation<'_>, cluster: &Cluster<'_>) -> Verdict {
    let view = cluster.view;
    if !situation.is_any_task_ready {
        return forming(situation);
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
    if let Some((alarm, others)) = situation.alarms.split_first() {
        return of_alarm(State::Warning, alarm, others.len());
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
    let mut title = alarm.headline.clone();
    if others > 0 {
        title = format!(
            "{title} (and {})",
            count_of(others, "more alarm", "more alarms")
        );
    }
    Verdict::new(state, &title, &alarm.message, Some(&alarm.action))
}

fn forming(situation: &Situation<'_>) -> Verdict {
    let detail = match situation.joined_and_configured_tasks {
        (0, _) => "the node that responds has not found or joined a cluster yet",
        _ => "no node is ready yet",
    };
    let action =
        "None, unless it lasts. `reason` in `entrypoint status --all` is what a node waits for.";
    Verdict::new(
        State::Forming,
        "The cluster is not serving yet",
        detail,
        Some(action),
    )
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

fn sentence(text: &str) -> String {
    capitalized(text.trim_end_matches('.')) + "."
}

fn count_of(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
