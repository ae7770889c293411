//! Computes the measurements of a scenario case from its recorded history.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::observe::story::Story;
use crate::world::World;
use crate::world::repair::RepairFigures;

/// The measurements of one case. Times are in seconds.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Figures {
    /// Time from the first launch until all initial tasks are voters.
    pub all_voters_s: Option<f64>,
    /// Time from the first launch until all initial tasks are ready.
    pub all_ready_s: Option<f64>,
    /// Tasks that were launched after all initial tasks had become voters.
    pub replacements: Vec<Replacement>,
    /// Launch time of each task, relative to the start of the run.
    pub launched_s: BTreeMap<usize, f64>,
    /// Exit status of each task.
    pub exits: BTreeMap<usize, String>,
    /// Generations that the store records as formed.
    pub formed: Vec<u64>,
    /// Repair measurements, for cases that test repair.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "healing")]
    pub repairing: Option<RepairFigures>,
    pub took_s: f64,
    /// Number of samples that were checked against the invariants.
    pub samples: usize,
}

/// Startup times of one replacement task.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Replacement {
    pub task: usize,
    /// Time from launch until the task is a voter.
    pub voter_s: f64,
    /// Time from launch until the task is ready.
    pub ready_s: Option<f64>,
}

/// Computes the measurements of a finished case.
pub(crate) fn figures(world: &World, story: &Story) -> Figures {
    let tasks = world.ecs.tasks();
    let launched: BTreeMap<usize, f64> = tasks
        .iter()
        .map(|task| (task.number, world.timeline.seconds(task.launched)))
        .collect();
    let exits = tasks
        .iter()
        .filter_map(|task| Some((task.number, task.ended()?.to_string())));
    let begin = launched.values().copied().fold(f64::INFINITY, f64::min);
    let reach = |marks: &[crate::observe::story::Mark<usize>]| {
        let found = marks.iter().find(|mark| mark.what >= world.size())?;
        Some(found.at - begin)
    };
    let all_voters_s = reach(&story.voters);
    let complete = all_voters_s.map_or(f64::INFINITY, |seconds| begin + seconds);
    let replacement = |(number, at): (&usize, &f64)| {
        let milestones = &story.tasks.get(number)?.milestones;
        let ready_s = milestones.ready.map(|ready| ready - at);
        let voter_s = milestones.voter? - at;
        (*at > complete).then_some(Replacement {
            task: *number,
            voter_s,
            ready_s,
        })
    };
    Figures {
        all_voters_s,
        all_ready_s: reach(&story.ready),
        replacements: launched.iter().filter_map(replacement).collect(),
        exits: exits.collect(),
        formed: world.efs.all_formed(),
        repairing: world.repairing.figures(),
        took_s: story.end,
        samples: story.looks,
        launched_s: launched,
    }
}

/// Median, minimum and maximum of a series of measurements.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub count: usize,
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// Returns `None` if `values` is empty.
    pub(crate) fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let (min, max) = (*values.first()?, *values.last()?);
        let middle = values.len() / 2;
        let upper = *values.get(middle)?;
        let lower = if values.len().is_multiple_of(2) {
            *values.get(middle - 1)?
        } else {
            upper
        };
        Some(Self {
            count: values.len(),
            min,
            median: f64::midpoint(lower, upper),
            max,
        })
    }
}

impl std::fmt::Display for Spread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.count {
            1 => write!(f, "{:.2} s", self.median),
            n => write!(
                f,
                "median {:.2} s, worst {:.2} s, best {:.2} s ({n} measurements)",
                self.median, self.max, self.min
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(Spread::of(vec![]), None);
        let odd = Spread::of(vec![3.0, 1.0, 2.0]).unwrap();
        assert_eq!((odd.min, odd.median, odd.max), (1.0, 2.0, 3.0));
        assert_eq!(Spread::of(vec![4.0, 1.0]).unwrap().median, 2.5);
    }
}
