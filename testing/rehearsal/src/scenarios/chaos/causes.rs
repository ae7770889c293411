//! The points on which a fault may make replicas differ. Any other difference is a violation, even if the entrypoint
//! repairs it before the replicas are read, so the differences that it logs are checked too.

use std::collections::BTreeMap;

use super::divergence;
use crate::observe::logs::{Line, Tails};
use crate::verdict::Failure;
use crate::world::World;

const EXPLAINED: &str = "replicas differ only by damage or an interrupted write";

/// Why replicas may differ on a point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Damage,
    /// A write was never acknowledged, during a fault that ended a Qdrant process.
    InterruptedWrite,
}

/// The causes of one fault, by collection and point.
#[derive(Debug, Clone, Default)]
pub(super) struct Causes(BTreeMap<String, BTreeMap<u64, Cause>>);

impl Causes {
    pub(super) fn add(&mut self, cause: Cause, collection: &str, ids: impl Iterator<Item = u64>) {
        for id in ids {
            let points = self.0.entry(collection.into()).or_default();
            points.insert(id, cause);
        }
    }

    pub(super) fn of(&self, collection: &str, id: u64) -> Option<Cause> {
        self.0.get(collection)?.get(&id).copied()
    }

    /// Whether the collection that a log line names may differ, and on each point that the line lists.
    fn explain(&self, text: &str) -> bool {
        let Some((collection, _)) = divergence::shard(text) else {
            return !self.0.is_empty();
        };
        let mut listed = divergence::point_lists(text).flatten();
        self.0.contains_key(collection) && listed.all(|id| self.of(collection, id).is_some())
    }
}

/// Checks the `divergence.*` warnings and errors of all tasks.
#[derive(Debug, Default)]
pub(super) struct LoggedDifferences {
    tails: Tails,
    /// The causes of the previous fault, because a repair is logged a moment after its effect is visible.
    previous: Causes,
}

impl LoggedDifferences {
    /// Returns a violation for each line since the last call that no cause explains.
    pub(super) fn check(&mut self, world: &World, causes: Causes) -> Vec<Failure> {
        let tasks = world.ecs.tasks();
        let lines = tasks
            .iter()
            .flat_map(|task| self.tails.read(task.number, &task.log));
        let lines = lines.collect();
        self.judge(lines, causes)
    }

    fn judge(&mut self, mut lines: Vec<Line>, causes: Causes) -> Vec<Failure> {
        lines.retain(|line| {
            line.event.starts_with("divergence.")
                && ["WARN", "ERROR"].contains(&line.level.as_str())
                && !causes.explain(&line.text)
                && !self.previous.explain(&line.text)
        });
        self.previous = causes;
        let failure = |line: &Line| {
            Failure::new(
                EXPLAINED,
                format!("t{} logged {:.600}", line.task, line.text),
            )
        };
        lines.iter().map(failure).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(logged: &mut LoggedDifferences, causes: &Causes, text: &str) -> usize {
        let line = Line {
            task: 1,
            level: "ERROR".into(),
            event: "divergence.found".into(),
            timestamp: String::new(),
            text: text.into(),
        };
        logged.judge(vec![line], causes.clone()).len()
    }

    #[test]
    fn a_repaired_difference_without_a_cause_is_a_violation() {
        let (mut logged, mut causes) = (LoggedDifferences::default(), Causes::default());
        causes.add(Cause::Damage, "c", 7..9);
        causes.add(Cause::InterruptedWrite, "d", 0..0);
        let explained = "shard c/0: peer 5 disagrees with the majority on 2 points (7, 8)";
        for (text, expected) in [
            (explained, 0),
            ("Overwrote 2 divergent points of shard c/0 on peer 5", 0),
            ("shard c/0: no majority on 2 points (8, 9)", 1),
            ("shard d/0: writes are missing on peer 5", 1),
        ] {
            assert_eq!(violations(&mut logged, &causes, text), expected, "{text}");
        }
        // A cause lasts for one more fault.
        for expected in [0, 1] {
            let found = violations(&mut logged, &Causes::default(), explained);
            assert_eq!(found, expected);
        }
    }
}
