//! Exhaustive search of every event order in a small [`World`], using stateright.

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::bail;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::writes::rules::Setting;
use crate::writes::steps::Step;
use crate::writes::world::{World, Write};

/// The sampling interval for a liveness check: in states sampled by hash, a write must be acknowledged once all nodes
/// have caught up.
const CAUGHT_UP_EVERY: u64 = 16;

pub const NOTHING_MISSING: &str = "no acknowledged write is missing";
pub const REFUSAL_IS_NOT_FAILURE: &str = "a replica that refuses a write is not treated as failed";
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
            Property::always(NOTHING_MISSING, |_, world: &World| {
                world.acknowledged_write_is_present()
            }),
            Property::always(REFUSAL_IS_NOT_FAILURE, |_, world: &World| {
                world.blamed.is_empty()
            }),
            Property::always(
                "a write is acknowledged once all nodes have caught up",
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

/// Returns the number of states searched, or the shortest counterexample as an error.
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
            bail!("property violated: {name}, after {steps:#?}");
        }
    }
    if checker.discovery(ACKNOWLEDGED).is_none() {
        bail!("no write was ever acknowledged, so the search proves nothing");
    }
    Ok(checker.unique_state_count())
}
