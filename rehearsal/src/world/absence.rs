//! Tasks that are away for a time and come back with what they believed before.
//! Owns: how they go and return. Must not: choose them, or judge what follows.

use std::sync::Arc;

use crate::ecs::cut::Cut;
use crate::ecs::task::{Pause, Task};
use crate::verdict::Failure;
use crate::world::World;

/// How tasks are away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Away {
    /// They stand still, and take connections: a frozen host.
    Frozen,
    /// They go on and reach nobody but the store.
    CutOff,
    /// They go on and reach nobody.
    CutOffFromStore,
}

/// Tasks that are away.
pub(crate) struct Absence {
    tasks: Vec<Arc<Task>>,
    network: Option<Cut>,
}

impl World {
    /// Sends tasks away; those that go together reach each other.
    ///
    /// # Errors
    /// When the packet filter refuses.
    pub(crate) fn send_away(&self, tasks: &[Arc<Task>], how: Away) -> Result<Absence, Failure> {
        let network = match how {
            Away::Frozen => None,
            _ => Some(Cut::off(tasks, &self.network)?),
        };
        self.efs
            .cut_off(&groups(tasks), how == Away::CutOffFromStore);
        for task in tasks {
            self.repairing.harm(task);
            task.pause(match how {
                Away::Frozen => Pause::Whole,
                _ => Pause::Nothing,
            });
        }
        self.fault(&tasks.iter().collect::<Vec<_>>(), format!("{how:?}"));
        let tasks = tasks.to_vec();
        Ok(Absence { tasks, network })
    }

    /// Lets them come back.
    pub(crate) fn bring_back(&self, Absence { tasks, network }: Absence) {
        drop(network);
        self.efs.cut_off(&groups(&tasks), false);
        for task in &tasks {
            self.repairing.harm(task);
            task.resume();
        }
        self.fault(&tasks.iter().collect::<Vec<_>>(), "back again");
    }
}

fn groups(tasks: &[Arc<Task>]) -> Vec<u32> {
    tasks.iter().map(|task| task.group()).collect()
}
