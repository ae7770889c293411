//! The invariants that are checked on every sample, on log lines, and once the cluster is stable.

mod allowed;
pub(crate) mod contents;
pub(crate) mod copies;
mod failure;
pub(crate) mod repaired;
#[cfg(test)]
mod repaired_tests;
pub(crate) mod visible;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use anyhow::{Result, anyhow};

pub(crate) use self::allowed::Allowed;
pub(crate) use self::failure::{Failure, FailureKind};
use crate::lock;
use crate::observe::logs::Line;
use crate::observe::sample::Sample;
use crate::timeline::{Kind, Timeline};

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

    /// Returns how often each allowed event or alarm was logged.
    pub(crate) fn excused(&self) -> BTreeMap<String, usize> {
        lock(&self.excused).clone()
    }

    /// Records a failure, unless its invariant has already failed in the same way.
    pub(crate) fn fail(&self, failure: Failure, tasks: &[usize], timeline: &Timeline) {
        let mut broken = lock(&self.broken);
        if broken
            .iter()
            .all(|known| (known.kind, &known.invariant) != (failure.kind, &failure.invariant))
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

    /// Checks that no process has crashed, and that every WARN or ERROR line is allowed.
    pub(crate) fn lines(&self, lines: &[Line], timeline: &Timeline) {
        for line in lines {
            match self.allowed.check(line) {
                Ok(None) => {}
                Ok(Some(name)) => *lock(&self.excused).entry(name).or_default() += 1,
                Err(failure) => {
                    let text = format!("{} {}", line.level, line.event);
                    timeline.push(Kind::Log, &[line.task], text);
                    self.fail(failure, &[line.task], timeline);
                }
            }
        }
    }
}

/// Detects split brain: all serving tasks whose Qdrant is a voter must have the same generation token. A generation
/// without a quorum and without data is superseded while its members still run.
fn one_generation(sample: &Sample) -> Option<(Failure, Vec<usize>)> {
    let mut tokens: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for view in sample
        .running()
        .filter(|view| view.serves() && view.votes() && !view.has_given_up())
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
    fn a_member_without_quorum_and_data_serves_only_if_it_is_ready() {
        let stuck = planner::decision::Reason::NoQuorumAndNoData.to_string();
        for (reason, ready, is_violation) in [
            (stuck.as_str(), false, false),
            (stuck.as_str(), true, true),
            ("in the cluster", false, true),
        ] {
            let mut old = member(1, "a");
            let status = old.status.as_mut().unwrap();
            (status.reason, status.ready) = (reason.to_owned(), ready);
            let views = vec![old, member(2, "b")];
            let found = one_generation(&Sample { at: 0.0, views });
            assert_eq!(found.is_some(), is_violation, "{reason}, ready: {ready}");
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
    fn a_missed_deadline_does_not_hide_a_later_violation() {
        let (judge, timeline) = (Judge::new(Allowed::default()), Timeline::new(true));
        let (late, lost) = (Failure::late("same", "slow"), Failure::new("same", "lost"));
        for failure in [&late, &lost, &lost] {
            judge.fail(failure.clone(), &[], &timeline);
        }
        assert_eq!(judge.broken(), [late, lost]);
    }
}
