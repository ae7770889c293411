//! Every order of events in a small world: stateright over [`World`].

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::bail;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::rules::Setting;
use crate::steps::Step;
use crate::world::{World, Write};

/// Every so many worlds, chosen by their hash, are asked whether they acknowledge once they have caught up.
const CAUGHT_UP_EVERY: u64 = 16;

pub const NOTHING_MISSING: &str = "no acknowledged write is missing";
pub const NOBODY_BLAMED: &str = "who refuses is not taken for failed";
const ACKNOWLEDGED: &str = "a write is acknowledged after a finished transfer";

impl Model for Setting {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        world.steps(self, steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        world.after(self, step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOTHING_MISSING, |_, world: &World| world.keeps_its_word()),
            Property::always(NOBODY_BLAMED, |_, world: &World| world.blamed.is_empty()),
            Property::always(
                "who has caught up acknowledges",
                |setting: &Setting, world: &World| {
                    let mut hasher = DefaultHasher::new();
                    world.hash(&mut hasher);
                    !hasher.finish().is_multiple_of(CAUGHT_UP_EVERY)
                        || world.acknowledges_when_caught_up(setting)
                },
            ),
            Property::sometimes(ACKNOWLEDGED, |_, world: &World| {
                world.write == Write::Acknowledged && world.history.newest().last_finish > 0
            }),
        ]
    }
}

/// The number of worlds searched, or the shortest way to a broken promise.
pub fn search(setting: Setting) -> anyhow::Result<usize> {
    let checker = setting
        .checker()
        .threads(std::thread::available_parallelism().map_or(1, usize::from))
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    for (name, path) in checker.discoveries() {
        if name != ACKNOWLEDGED {
            let steps = path.into_actions();
            bail!("not so: {name}, after {steps:#?}");
        }
    }
    if checker.discovery(ACKNOWLEDGED).is_none() {
        bail!("no write was ever acknowledged: the search saw nothing");
    }
    Ok(checker.unique_state_count())
}
