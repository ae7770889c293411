//! Explores every order of events up to a bound, with stateright.

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::bail;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::model::steps::Step;
use crate::model::world::{Sabotage, World};

/// The initial state of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// All tasks are empty.
    Empty,
    /// All tasks are members of generation 1.
    Formed,
    /// All tasks except `survivors` were lost, and then `warm` ticks passed without faults.
    Lost {
        survivors: u8,
        asleep: u64,
        warm: u8,
    },
    /// All tasks were lost while backups exist, and then `warm` ticks passed without faults.
    Gone { asleep: u64, warm: u8 },
    /// All tasks except `survivors` were lost a moment ago, and ECS reports those that are not `asleep`.
    Stopped { survivors: u8, asleep: u64 },
}

/// The bounds of one search.
pub struct Bounds {
    pub tasks: u8,
    pub faults: u8,
    pub ticks: u8,
    /// See [`World::ordered`].
    pub ordered: bool,
    pub start: Start,
    /// One in this many states, chosen by hash, is run without further faults to check that it converges.
    pub rest_every: u64,
}

impl Bounds {
    fn beginning(&self) -> World {
        let empty = || World::new(self.tasks, 0, Sabotage::None);
        let mut world = match self.start {
            Start::Empty => empty(),
            Start::Stopped { survivors, asleep } => {
                let world = match survivors {
                    0 => World::gone(self.tasks, asleep, 0, Sabotage::None),
                    _ => World::half_lost(self.tasks, survivors, asleep, 0, Sabotage::None),
                };
                world
                    .with_ecs()
                    .run_without_faults(1)
                    .expect("no invariant is violated without faults")
            }
            Start::Formed => empty().converged().expect("empty tasks become a cluster"),
            Start::Lost {
                survivors,
                asleep,
                warm,
            } => World::half_lost(self.tasks, survivors, asleep, 0, Sabotage::None)
                .run_without_faults(warm)
                .expect("no invariant is violated without faults"),
            Start::Gone { asleep, warm } => World::gone(self.tasks, asleep, 0, Sabotage::None)
                .run_without_faults(warm)
                .expect("no invariant is violated without faults"),
        };
        world.ticks = 0;
        World {
            ordered: self.ordered,
            budget: self.faults,
            ..world
        }
    }
}

impl Model for Bounds {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![self.beginning()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.broken.is_none() {
            steps.extend(world.steps());
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(step);
        Some(next)
    }

    fn within_boundary(&self, world: &World) -> bool {
        world.ticks <= self.ticks
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("sound", |_, world: &World| world.is_sound().is_ok()),
            Property::always("converges", |bounds: &Bounds, world: &World| {
                let mut hasher = DefaultHasher::new();
                world.hash(&mut hasher);
                !hasher.finish().is_multiple_of(bounds.rest_every)
                    || world.broken.is_some()
                    || world.converges().is_ok()
            }),
            Property::sometimes("a cluster serves", |_, world: &World| {
                world.served().is_some()
            }),
        ]
    }
}

/// Returns the number of states explored, or an error with the path to a violated invariant.
pub fn search(bounds: Bounds) -> anyhow::Result<usize> {
    let checker = bounds
        .checker()
        .threads(std::thread::available_parallelism().map_or(1, usize::from))
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    for (name, path) in checker.discoveries() {
        if name == "a cluster serves" {
            continue;
        }
        let last = path.last_state();
        let broken = last.is_sound().and_then(|()| last.converges()).err();
        let why = broken.map(|why| why.to_string()).unwrap_or_default();
        let steps = path.into_actions();
        bail!(
            "{name}: {why}\nafter {steps:?}{}",
            describe_last(&steps, checker.model())
        );
    }
    if checker.discovery("a cluster serves").is_none() {
        bail!("no cluster ever served, so the search checked nothing");
    }
    Ok(checker.unique_state_count())
}

fn describe_last(steps: &[Step], bounds: &Bounds) -> String {
    let mut world = bounds.beginning();
    for step in steps {
        world.take(*step);
    }
    world.describe()
}
