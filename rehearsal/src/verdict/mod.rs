//! The invariants that are checked on every sample, on log lines, and once the cluster is stable.

pub(crate) mod contents;
pub(crate) mod copies;
pub(crate) mod repaired;
#[cfg(test)]
mod repaired_tests;
pub(crate) mod visible;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use anyhow::{Result, anyhow};
use planner::alarms::AlarmName;
use serde::Serialize;

use crate::lock;
use crate::observe::logs::Line;
use crate::observe::sample::Sample;
use crate::timeline::{Kind, Timeline};

/// A violated invariant, or an error in the harness itself.
#[derive(Debug, Clone, PartialEq, Serialize, thiserror::Error)]
#[error("{invariant}: {detail}")]
pub(crate) struct Failure {
    /// A short, stable statement of what should have been true.
    pub invariant: String,
    /// What was observed instead.
    pub detail: String,
}

impl Failure {
    pub(crate) fn new(invariant: &str, detail: impl Into<String>) -> Self {
        Self {
            invariant: invariant.into(),
            detail: detail.into(),
        }
    }
}

/// The invariant name used when a scenario misses the window in which it must inject a fault.
const MISSED: &str = "the fault is injected in time";

impl Failure {
    /// Reports that the scenario missed the time window in which to inject its fault. The case is then retried.
    pub(crate) fn missed(moment: &str) -> Self {
        Self::new(MISSED, format!("missed {moment}"))
    }

    /// Whether the case missed its fault window and should be retried.
    pub(crate) fn is_missed(&self) -> bool {
        self.invariant == MISSED
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::new("harness error", format!("{error:#}"))
    }
}

/// Exceptions to the default invariants that a scenario allows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Allowed {
    /// A task may be `blocked` if its reason contains one of these strings.
    pub blocked: Vec<&'static str>,
    /// Events that may be logged at WARN or ERROR. A trailing `*` matches any suffix.
    pub events: Vec<&'static str>,
    /// Alarms that may be raised even if `events` does not allow the `alarm` event in general.
    pub alarms: Vec<AlarmName>,
    /// How many seconds a resumed task may keep reporting that it is a member of a generation that has ended.
    pub overlap: f64,
}

/// Events that every scenario may log as warnings.
const ALWAYS_ALLOWED: &[&str] = &[
    // The harness uses shorter timeouts than are safe in production.
    "entrypoint.warning",
    // A premature join makes Qdrant exit with code 101, and is retried.
    "qdrant.exited",
    "join.failed",
];

/// Matches the alarm for a task that has been outside a working cluster for three loss timeouts. It is always allowed,
/// because the timeouts are much shorter than in production and each scenario has its own deadlines.
const NO_CLUSTER_ALARM: [&str; 2] = [
    "has not been a member of a working cluster for",
    // The same alarm as worded by released versions, which the `released` scenario runs.
    "has not belonged to a working cluster for",
];

/// Checks samples and log lines, and collects the violations.
#[derive(Debug)]
pub(crate) struct Judge {
    allowed: Allowed,
    broken: Mutex<Vec<Failure>>,
    /// The time at which two generations were first seen serving at once.
    overlapping: Mutex<Option<f64>>,
    excused: Mutex<BTreeMap<String, usize>>,
}

impl Judge {
    pub(crate) fn new(allowed: Allowed) -> Self {
        Self {
            allowed,
            broken: Mutex::default(),
            overlapping: Mutex::default(),
            excused: Mutex::default(),
        }
    }

    /// Returns the first violation of each invariant, oldest first.
    pub(crate) fn broken(&self) -> Vec<Failure> {
        lock(&self.broken).clone()
    }

    /// Removes and returns the failures so far, so that each invariant can fail again.
    pub(crate) fn take(&self) -> Vec<Failure> {
        std::mem::take(&mut lock(&self.broken))
    }

    /// Returns how often each allowed WARN or ERROR event was logged.
    pub(crate) fn excused(&self) -> BTreeMap<String, usize> {
        lock(&self.excused).clone()
    }

    /// Records a failure, unless its invariant has already failed.
    pub(crate) fn fail(&self, failure: Failure, tasks: &[usize], timeline: &Timeline) {
        let mut broken = lock(&self.broken);
        if broken
            .iter()
            .all(|known| known.invariant != failure.invariant)
        {
            timeline.push(Kind::Violation, tasks, failure.to_string());
            broken.push(failure);
        }
    }

    /// Checks that at most one generation serves and that no task is unexpectedly blocked.
    pub(crate) fn sample(&self, sample: &Sample, timeline: &Timeline) {
        let mut since = lock(&self.overlapping);
        match one_generation(sample) {
            Some((failure, tasks)) => {
                if sample.at - *since.get_or_insert(sample.at) >= self.allowed.overlap {
                    self.fail(failure, &tasks, timeline);
                }
            }
            None => *since = None,
        }
        drop(since);
        for view in sample.running() {
            let Some(status) = view
                .status
                .as_ref()
                .filter(|status| status.phase == "blocked")
            else {
                continue;
            };
            if !self
                .allowed
                .blocked
                .iter()
                .any(|part| status.reason.contains(part))
            {
                let detail = format!("t{}: {}", view.task, status.reason);
                self.fail(
                    Failure::new("no task is blocked", detail),
                    &[view.task],
                    timeline,
                );
            }
        }
    }

    fn allows_alarm(&self, line: &Line) -> bool {
        let named = |name: &AlarmName| {
            let fields = serde_json::from_str::<serde_json::Value>(&line.text);
            fields.is_ok_and(|fields| fields.get("name") == Some(&name.to_string().into()))
        };
        let allows_all = self.allowed.events.contains(&"alarm");
        matches!(line.event.as_str(), "alarm" | "alarm.warning")
            && (allows_all || self.allowed.alarms.iter().any(named))
    }

    /// Checks that every WARN or ERROR line is allowed.
    pub(crate) fn lines(&self, lines: &[Line], timeline: &Timeline) {
        for line in lines
            .iter()
            .filter(|line| line.level == "WARN" || line.level == "ERROR")
        {
            let listed = ALWAYS_ALLOWED
                .iter()
                .chain(&self.allowed.events)
                .any(|pattern| match pattern.strip_suffix('*') {
                    Some(start) => line.event.starts_with(start),
                    None => line.event == *pattern,
                });
            let no_cluster = NO_CLUSTER_ALARM.iter().any(|text| line.text.contains(text));
            if listed || self.allows_alarm(line) || no_cluster {
                *lock(&self.excused).entry(line.event.clone()).or_default() += 1;
                continue;
            }
            let text: String = line.text.chars().take(300).collect();
            timeline.push(
                Kind::Log,
                &[line.task],
                format!("{} {}", line.level, line.event),
            );
            let invariant = format!("no unlisted {} line", line.level);
            let detail = format!("t{} logged {}: {text}", line.task, line.event);
            self.fail(Failure::new(&invariant, detail), &[line.task], timeline);
        }
    }
}

/// Detects split brain: all serving tasks whose Qdrant is a voter must have the same generation token.
fn one_generation(sample: &Sample) -> Option<(Failure, Vec<usize>)> {
    let mut tokens: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for view in sample
        .running()
        .filter(|view| view.serves() && view.votes())
    {
        if let Some(formed) = &view.formed {
            tokens.entry(formed).or_default().push(view.task);
        }
    }
    if tokens.len() < 2 {
        return None;
    }
    let names: Vec<String> = tokens
        .iter()
        .map(|(generation, tasks)| {
            format!(
                "generation {} token {} at {tasks:?}",
                generation.number, generation.token
            )
        })
        .collect();
    let failure = Failure::new("one generation serves", names.join(", "));
    Some((failure, tokens.into_values().flatten().collect()))
}

/// Checks that exactly `members` tasks are running and form one stable, ready cluster.
///
/// # Errors
/// Reports the first unmet condition, with the state of every task.
pub(crate) fn at_rest(sample: &Sample, members: usize) -> Result<()> {
    let views: Vec<_> = sample.running().filter(|view| !view.paused).collect();
    let wrong = |what: String| Err(anyhow!("{what} [{}]", sample.describe()));
    if views.len() != members {
        return wrong(format!(
            "{} tasks are running, expected {members}",
            views.len()
        ));
    }
    let mut tokens = BTreeSet::new();
    let mut peer_lists = BTreeSet::new();
    let mut leaders = BTreeSet::new();
    let mut ids = BTreeSet::new();
    for view in &views {
        if view.phase() != "member" {
            return wrong(format!("t{} is {}", view.task, view.phase()));
        }
        if !view.votes() {
            return wrong(format!(
                "t{} is not a voter in a formed generation",
                view.task
            ));
        }
        if !view.ready() {
            return wrong(format!("t{} is not ready", view.task));
        }
        let (Some(raft), Some(formed)) = (&view.raft, &view.formed) else {
            return wrong(format!("the Qdrant of t{} does not respond", view.task));
        };
        let Some(leader) = raft.leader else {
            return wrong(format!("t{} has no leader", view.task));
        };
        let own = format!("//{}:", view.address);
        if !raft
            .peers
            .get(&raft.peer_id)
            .is_some_and(|uri| uri.contains(&own))
        {
            return wrong(format!(
                "t{} is not listed under its own address",
                view.task
            ));
        }
        let reported = view
            .status
            .as_ref()
            .and_then(|status| status.generation.as_ref());
        if reported != Some(formed) {
            return wrong(format!(
                "t{} reports a different generation than its cluster metadata",
                view.task
            ));
        }
        tokens.insert(formed);
        peer_lists.insert(&raft.peers);
        leaders.insert(leader);
        ids.insert(raft.peer_id);
    }
    if tokens.len() > 1 || peer_lists.len() > 1 || leaders.len() > 1 || ids.len() != views.len() {
        return wrong(format!(
            "{} tokens, {} sets of peers, {} leaders, {} peer ids",
            tokens.len(),
            peer_lists.len(),
            leaders.len(),
            ids.len()
        ));
    }
    if !leaders.iter().all(|leader| ids.contains(leader)) {
        return wrong("the leader is not a running task".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::sample::{Generation, Raft, Status, View};

    fn member(task: usize, token: &str) -> View {
        let generation = Generation {
            number: 1,
            token: token.into(),
        };
        let uri = |task: u64| format!("http://127.64.16.{task}:6335/");
        let peers = [(1, uri(1)), (2, uri(2))].into();
        View {
            task,
            address: format!("127.64.16.{task}"),
            running: true,
            status: Some(Status {
                phase: "member".into(),
                ready: true,
                generation: Some(generation.clone()),
                ..Status::default()
            }),
            raft: Some(Raft {
                peer_id: task as u64,
                peers,
                leader: Some(1),
                is_voter: true,
                ..Raft::default()
            }),
            formed: Some(generation),
            ..View::default()
        }
    }

    #[test]
    fn two_serving_generations_are_an_immediate_violation() {
        let timeline = Timeline::new(true);
        let judge = Judge::new(Allowed::default());
        let views = vec![member(1, "a"), member(2, "b")];
        judge.sample(
            &Sample {
                at: 0.0,
                views: views.clone(),
            },
            &timeline,
        );
        assert_eq!(judge.broken()[0].invariant, "one generation serves");

        // A task that is not in the `member` phase does not count as serving.
        let judge = Judge::new(Allowed::default());
        let mut fenced = views;
        fenced[1].status = Some(Status {
            phase: "fenced".into(),
            ..Status::default()
        });
        judge.sample(
            &Sample {
                at: 0.0,
                views: fenced,
            },
            &timeline,
        );
        assert_eq!(judge.broken(), []);
    }

    #[test]
    fn a_stable_cluster_needs_all_tasks_to_agree() {
        let good = vec![member(1, "a"), member(2, "a")];
        let views = good.clone();
        at_rest(&Sample { at: 0.0, views }, 2).unwrap();
        let spoil = |change: fn(&mut View)| {
            let mut views = good.clone();
            change(&mut views[1]);
            at_rest(&Sample { at: 0.0, views }, 2)
                .unwrap_err()
                .to_string()
        };
        assert!(spoil(|view| view.running = false).contains("1 tasks are running, expected 2"));
        assert!(spoil(|view| view.raft.as_mut().unwrap().is_voter = false).contains("not a voter"));
        assert!(spoil(|view| view.raft.as_mut().unwrap().leader = Some(2)).contains("2 leaders"));
        let other = spoil(|view| {
            view.raft.as_mut().unwrap().peers.remove(&1);
        });
        assert!(other.contains("2 sets of peers"), "{other}");
        let key = spoil(|view| view.formed.as_mut().unwrap().token = "x".into());
        assert!(key.contains("a different generation"), "{key}");
    }

    #[test]
    fn allowing_one_alarm_does_not_allow_others() {
        for (name, failures) in [("backups_need_attention", 0), ("store_fails", 1)] {
            let judge = Judge::new(Allowed {
                alarms: vec![AlarmName::BackupsNeedAttention],
                ..Allowed::default()
            });
            let line = Line {
                task: 1,
                level: "ERROR".into(),
                event: "alarm".into(),
                timestamp: String::new(),
                text: serde_json::json!({"event": "alarm", "name": name}).to_string(),
            };
            judge.lines(&[line], &Timeline::new(true));
            assert_eq!(judge.broken().len(), failures, "{name}");
        }
    }

    #[test]
    fn unlisted_warnings_are_violations() {
        let timeline = Timeline::new(true);
        let judge = Judge::new(Allowed {
            events: vec!["store.*"],
            ..Allowed::default()
        });
        let line = |event: &str, level: &str| Line {
            task: 1,
            level: level.into(),
            event: event.into(),
            timestamp: String::new(),
            text: String::new(),
        };
        judge.lines(
            &[line("store.slow", "WARN"), line("other", "INFO")],
            &timeline,
        );
        assert_eq!(judge.broken(), []);
        judge.lines(&[line("other", "ERROR")], &timeline);
        assert_eq!(judge.broken()[0].invariant, "no unlisted ERROR line");
    }
}
