//! Freezes or partitions tasks temporarily, so that they return with stale state.

use std::sync::Arc;

use crate::ecs::Names;
use crate::ecs::cut::Cut;
use crate::ecs::task::{Pause, Task};
use crate::verdict::Failure;
use crate::world::World;

/// How tasks are made unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Away {
    /// The tasks' processes are frozen with SIGSTOP, but the kernel still accepts connections.
    Frozen,
    /// The tasks keep running but are partitioned from the other tasks; they can still reach the store.
    CutOff,
    /// The tasks keep running but are partitioned from both the other tasks and the store.
    CutOffFromStore,
}

/// Tasks that are currently frozen or partitioned.
pub(crate) struct Absence {
    tasks: Vec<Arc<Task>>,
    network: Option<Cut>,
    is_unlisted: bool,
}

impl World {
    /// Freezes or partitions tasks. Tasks partitioned together can still reach each other.
    ///
    /// # Errors
    /// When nftables rejects the rules.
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
        Ok(Absence {
            tasks,
            network,
            is_unlisted: false,
        })
    }

    /// Also removes the tasks from DNS until they are back, as a failed health check does.
    pub(crate) fn send_away_unlisted(
        &self,
        tasks: &[Arc<Task>],
        how: Away,
    ) -> Result<Absence, Failure> {
        let absence = self.send_away(tasks, how)?;
        for task in tasks {
            Names::deregister(&self.dns, &task.id);
        }
        Ok(Absence {
            is_unlisted: true,
            ..absence
        })
    }

    /// Takes the store from a task that still reaches its peers, or gives it back.
    ///
    /// # Errors
    /// When the store cannot tell the tasks apart, so that nothing would happen.
    pub(crate) fn cut_off_from_store(&self, task: &Task, is_cut: bool) -> Result<(), Failure> {
        if !self.ecs.has_groups() {
            return Err(anyhow::anyhow!("the case must set `breakable_network`").into());
        }
        self.efs.cut_off(&[task.group()], is_cut);
        Ok(())
    }

    /// Resumes the tasks and heals the partition.
    pub(crate) fn bring_back(&self, absence: Absence) {
        let Absence {
            tasks,
            network,
            is_unlisted,
        } = absence;
        drop(network);
        self.efs.cut_off(&groups(&tasks), false);
        for task in &tasks {
            self.repairing.harm(task);
            task.resume();
            if is_unlisted {
                Names::register(&self.dns, &task.id, task.address);
            }
        }
        self.fault(&tasks.iter().collect::<Vec<_>>(), "reachable again");
    }
}

fn groups(tasks: &[Arc<Task>]) -> Vec<u32> {
    tasks.iter().map(|task| task.group()).collect()
}
