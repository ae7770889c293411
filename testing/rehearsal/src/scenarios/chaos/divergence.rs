//! Reads what the entrypoint reports about replicas that differ, in alarms and in log lines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::observe::sample::Sample;

/// The pause between two comparisons of a shard, passed to the tasks as `ENTRYPOINT_DIVERGENCE_INTERVAL`.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The `copies_diverged` alarms of all tasks.
pub(super) fn alarms(sample: &Sample) -> impl Iterator<Item = &String> {
    let statuses = sample.running().filter_map(|view| view.status.as_ref());
    let alarms = statuses.flat_map(|status| &status.alarms);
    alarms.filter(|alarm| alarm.contains("have diverged"))
}

/// The first `collection/shard` in a text.
pub(super) fn shard(text: &str) -> Option<(&str, u32)> {
    let mut words = text.split(|c: char| !c.is_alphanumeric() && !"_/".contains(c));
    words.find_map(|word| {
        let (collection, shard) = word.split_once('/')?;
        Some((collection, shard.parse().ok()?))
    })
}

/// The ids in each list of the form `2 points (7, 8)`.
pub(super) fn point_lists(text: &str) -> impl Iterator<Item = BTreeSet<u64>> {
    text.split(" point").skip(1).filter_map(|rest| {
        let list = rest.trim_start_matches('s').strip_prefix(" (")?;
        let ids = list.split_once(')')?.0.split(", ");
        Some(ids.filter_map(|id| id.parse().ok()).collect())
    })
}

/// The points without a majority that alarms report, by collection and shard.
#[derive(Debug, Default)]
pub(super) struct Ties(BTreeMap<(String, u32), Tie>);

#[derive(Debug)]
struct Tie {
    count: usize,
    listed: BTreeSet<u64>,
}

impl Ties {
    pub(super) fn of(sample: &Sample) -> Self {
        Self::parse(alarms(sample).map(String::as_str))
    }

    pub(super) fn parse<'a>(alarms: impl IntoIterator<Item = &'a str>) -> Self {
        let tie = |alarm: &str| {
            let (collection, shard) = shard(alarm)?;
            let (_, points) = alarm.split_once("no majority on ")?;
            let tie = Tie {
                count: points.split_once(' ')?.0.parse().ok()?,
                listed: point_lists(points).next()?,
            };
            Some(((collection.to_owned(), shard), tie))
        };
        Self(alarms.into_iter().filter_map(tie).collect())
    }

    /// Whether an alarm names this point, which is one of `differing` in its shard. An alarm whose list is truncated
    /// names the remaining points if it counts all of them.
    pub(super) fn names(&self, collection: &str, shard: u32, id: u64, differing: usize) -> bool {
        self.0
            .get(&(collection.to_owned(), shard))
            .is_some_and(|tie| {
                let truncated = tie.count > tie.listed.len();
                tie.listed.contains(&id) || (truncated && tie.count >= differing)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_points_without_a_majority_are_ties() {
        let alarm = "replicas have diverged: c_1/2: no majority on 1 point (7); \
            peer 5 disagrees with the majority on 2 points (8, 9)";
        let ties = Ties::parse([alarm]);
        assert!(ties.names("c_1", 2, 7, 3));
        assert!(!ties.names("c_1", 2, 8, 1));
        assert!(!ties.names("c_1", 0, 7, 1));
        let lists: Vec<_> = point_lists(alarm).collect();
        assert_eq!(lists, [[7].into(), [8, 9].into()]);
    }

    #[test]
    fn a_truncated_list_must_count_every_point() {
        let ties = Ties::parse(["replicas have diverged: c/0: no majority on 30 points (1, 2, …)"]);
        assert!(ties.names("c", 0, 99, 30));
        assert!(!ties.names("c", 0, 99, 31));
    }
}
