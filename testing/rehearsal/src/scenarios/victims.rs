//! Chooses the tasks to inject a fault into. The random seed determines the choice.

use super::prelude::*;

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victims {
    /// One task other than the leader.
    Follower,
    Leader,
    /// All tasks in one zone.
    Zone,
}

impl Victims {
    /// Chooses among the running tasks that are not frozen and not in `but`.
    pub(super) fn choose(
        self,
        world: &World,
        but: &[Arc<Task>],
    ) -> Result<Vec<Arc<Task>>, Failure> {
        let mut candidates = world.ecs.running();
        candidates
            .retain(|task| !task.paused() && but.iter().all(|other| other.number != task.number));
        let leader = world.leader()?.number;
        let one = match self {
            Self::Zone => world.any(&candidates)?,
            Self::Leader | Self::Follower => {
                let leads = |task: &Arc<Task>| (task.number == leader) == (self == Self::Leader);
                let matching: Vec<_> = candidates.iter().filter(|t| leads(t)).cloned().collect();
                // If no candidate has the wanted role, for example because the leader is excluded, pick any.
                world.any(if matching.is_empty() {
                    &candidates
                } else {
                    &matching
                })?
            }
        };
        match self {
            Self::Zone => candidates.retain(|task| task.zone == one.zone),
            _ => candidates = vec![one],
        }
        Ok(candidates)
    }
}
