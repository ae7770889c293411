//! The history of a run, on which reports are based: phases, milestones, and changes of leader and generation.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::logs::Line;
use super::sample::{Generation, Sample, View};
use crate::timeline::{Kind, Timeline};

/// A period that a task spent in one lifecycle phase.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Span {
    /// Start time, in seconds since the start of the run.
    pub from: f64,
    /// End time, or the time of the latest sample if the phase is ongoing.
    pub to: f64,
    /// The lifecycle phase, such as `joining` or `member`.
    pub phase: String,
    /// The reasons reported during the phase, in order.
    pub reasons: Vec<String>,
    /// The number of the generation that the task belonged to during this phase.
    pub generation: Option<u64>,
}

/// When a task first reached each state, in seconds since the start of the run.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Milestones {
    /// When the entrypoint's control port first responded.
    pub answered: Option<f64>,
    /// When Qdrant first responded.
    pub qdrant: Option<f64>,
    /// When Qdrant was first seen as a voter in a fully formed cluster.
    pub voter: Option<f64>,
    /// When the task first reported ready.
    pub ready: Option<f64>,
    /// When the task's process was first seen to have exited.
    pub gone: Option<f64>,
}

/// The history of one task.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct TaskStory {
    /// The letter of the task's Availability Zone.
    pub zone: String,
    pub address: String,
    /// The task's lifecycle phases in chronological order.
    pub spans: Vec<Span>,
    pub milestones: Milestones,
    /// The peer id of the task's Qdrant.
    pub peer_id: Option<u64>,
}

/// A value, such as the leader or the serving generations, and the time when it took effect.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Mark<T> {
    /// Seconds since the start of the run.
    pub at: f64,
    pub what: T,
}

/// The history of all tasks and of the cluster.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Story {
    /// Each task's history, by task number.
    pub tasks: BTreeMap<usize, TaskStory>,
    /// Each change of the Raft leader, with the new leader's task number or `None`.
    pub leaders: Vec<Mark<Option<usize>>>,
    /// Each change in the set of generations that are serving clients. More than one at a time means split brain.
    pub generations: Vec<Mark<Vec<Generation>>>,
    /// Changes of the number of voters.
    pub voters: Vec<Mark<usize>>,
    /// Changes of the number of ready tasks.
    pub ready: Vec<Mark<usize>>,
    /// How often each event was logged, by level.
    pub events: BTreeMap<String, BTreeMap<String, usize>>,
    /// Time of the latest sample.
    pub end: f64,
    /// How many samples the observer has taken.
    pub looks: usize,
}

impl Story {
    /// Adds a sample and its log lines, and reports changes to the timeline.
    pub(crate) fn add(&mut self, sample: &Sample, lines: &[Line], timeline: &Timeline) {
        self.looks += 1;
        self.end = sample.at;
        let mut changes: BTreeMap<(String, String), Vec<usize>> = BTreeMap::new();
        for view in &sample.views {
            if let Some(change) = self.view(sample.at, view) {
                changes.entry(change).or_default().push(view.task);
            }
        }
        for ((phase, reason), tasks) in changes {
            let text = if reason.is_empty() {
                phase
            } else {
                format!("{phase}: {reason}")
            };
            timeline.push(Kind::Phase, &tasks, text);
        }
        self.cluster(sample, timeline);
        for line in lines {
            let level = self.events.entry(line.level.clone()).or_default();
            *level.entry(line.event.clone()).or_default() += 1;
        }
    }

    fn view(&mut self, at: f64, view: &View) -> Option<(String, String)> {
        let story = self.tasks.entry(view.task).or_default();
        if story.address.is_empty() {
            story.zone.clone_from(&view.zone);
            story.address.clone_from(&view.address);
        }
        let first = |slot: &mut Option<f64>, now: bool| {
            if now && slot.is_none() {
                *slot = Some(at);
            }
        };
        first(&mut story.milestones.answered, view.status.is_some());
        first(&mut story.milestones.qdrant, view.raft.is_some());
        first(&mut story.milestones.voter, view.votes());
        first(&mut story.milestones.ready, view.ready());
        first(&mut story.milestones.gone, !view.running);
        if let Some(raft) = &view.raft {
            story.peer_id = Some(raft.peer_id);
        }
        let phase = view.phase();
        let reason = view
            .status
            .as_ref()
            .map_or("", |status| status.reason.as_str());
        let generation = view
            .status
            .as_ref()
            .and_then(|status| Some(status.generation.as_ref()?.number));
        if let Some(last) = story.spans.last_mut() {
            last.to = at;
            if last.phase == phase {
                last.generation = generation.or(last.generation);
                if reason.is_empty() || last.reasons.last().is_some_and(|known| known == reason) {
                    return None;
                }
                let known = last.reasons.iter().any(|known| known == reason);
                last.reasons.push(reason.into());
                // A task may alternate between the same reasons for a long time, so print each reason only once.
                return (!known).then(|| (phase.to_owned(), reason.to_owned()));
            }
        }
        story.spans.push(Span {
            from: at,
            to: at,
            phase: phase.into(),
            reasons: if reason.is_empty() {
                Vec::new()
            } else {
                vec![reason.into()]
            },
            generation,
        });
        (phase != "gone").then(|| (phase.to_owned(), reason.to_owned()))
    }

    fn cluster(&mut self, sample: &Sample, timeline: &Timeline) {
        let serving: BTreeSet<Generation> = sample
            .running()
            .filter(|view| view.serves())
            .filter_map(|view| view.formed.clone())
            .collect();
        let serving: Vec<Generation> = serving.into_iter().collect();
        if mark(&mut self.generations, sample.at, serving.clone()) {
            let names: Vec<String> = serving
                .iter()
                .map(|generation| {
                    let short: String = generation.token.chars().take(8).collect();
                    format!("{} ({short})", generation.number)
                })
                .collect();
            let text = match names.is_empty() {
                true => "no generation is serving".to_owned(),
                false => format!("generation {} is serving", names.join(" and ")),
            };
            timeline.push(Kind::Cluster, &[], text);
        }
        let leader = leader(sample);
        if mark(&mut self.leaders, sample.at, leader) {
            match leader {
                Some(task) => timeline.push(Kind::Cluster, &[task], "is the leader"),
                None => timeline.push(Kind::Cluster, &[], "no leader"),
            }
        }
        let voters = sample.running().filter(|view| view.votes()).count();
        let ready = sample.running().filter(|view| view.ready()).count();
        let changed = mark(&mut self.voters, sample.at, voters);
        if mark(&mut self.ready, sample.at, ready) | changed {
            timeline.push(
                Kind::Cluster,
                &[],
                format!("{voters} voters, {ready} ready"),
            );
        }
    }
}

fn mark<T: PartialEq + Default>(marks: &mut Vec<Mark<T>>, at: f64, what: T) -> bool {
    let same = marks
        .last()
        .map_or(what == T::default(), |last| last.what == what);
    if !same {
        marks.push(Mark { at, what });
    }
    !same
}

/// The running task that most of the running Qdrant nodes report as their leader.
pub(crate) fn leader(sample: &Sample) -> Option<usize> {
    let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
    for raft in sample
        .running()
        .filter(|view| !view.paused)
        .filter_map(|view| view.raft.as_ref())
    {
        if let Some(leader) = raft.leader {
            *votes.entry(leader).or_default() += 1;
        }
    }
    let (peer, _) = votes.into_iter().max_by_key(|(_, count)| *count)?;
    let is = |view: &&View| view.raft.as_ref().is_some_and(|raft| raft.peer_id == peer);
    sample.running().find(is).map(|view| view.task)
}
