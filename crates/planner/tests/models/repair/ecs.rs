//! A model of ECS during a rolling update: it starts tasks of the target revision while it has capacity, protects up
//! to the desired count of tasks, and stops old tasks that are unprotected.

use std::time::Duration;

use planner::ids::PeerId;
use planner::records::ScaleInProtectionState;

use crate::repair::sim::{Sim, SimPeer, Task, task_of};

/// The time from SIGTERM to SIGKILL.
const STOP: Duration = Duration::from_secs(30);

impl Sim {
    /// Updates task protection, and stops the drained task.
    pub fn step_ecs(&mut self) {
        self.protect();
        let released = self.orders.drain.clone().filter(|entry| entry.is_drained);
        if let Some(leaving) = released
            && let Some(entry) = self.peers.get(&leaving.peer)
            && entry.task == Task::Up
            && !entry.ending
            && !self.protected.contains(&leaving.peer)
        {
            self.stop(leaving.peer);
        }
    }

    /// Sends SIGTERM to the peer's task.
    pub fn stop(&mut self, peer: PeerId) {
        let stops_at = self.now + STOP;
        let entry = self.peers.get_mut(&peer).unwrap();
        (entry.ending, entry.stops_at) = (true, stops_at);
        self.log(format!("ECS stops task {}", task_of(peer)));
    }

    fn protect(&mut self) {
        let dead = |entry: &SimPeer| entry.task == Task::Dead;
        self.protected
            .retain(|peer| self.peers.get(peer).is_some_and(|entry| !dead(entry)));
        if !self.protects {
            return;
        }
        if let Some(leaving) = self.orders.drain.as_ref().filter(|entry| entry.is_drained) {
            self.protected.remove(&leaving.peer);
        }
        let drained = self.orders.drain.iter().find(|entry| entry.is_drained);
        let drained = drained.map(|entry| entry.peer);
        let asking: Vec<PeerId> = self
            .peers
            .iter()
            .filter(|(id, entry)| entry.task == Task::Up && Some(**id) != drained)
            .map(|(id, _)| *id)
            .collect();
        for peer in asking {
            if !self.refuses() {
                self.protected.insert(peer);
            }
        }
    }

    /// Whether ECS rejects protection requests: it needs to stop a task, and the number of protected tasks has reached
    /// the desired count.
    fn refuses(&self) -> bool {
        let wanted = self.wanted_tasks.unwrap_or(usize::MAX);
        let running = self.peers.values().filter(|p| p.task != Task::Dead).count();
        let to_stop = self.old().next().is_some() || running + self.outside.len() > wanted;
        to_stop && self.protected.len() >= wanted
    }

    pub fn protection(&self, peer: PeerId) -> Option<ScaleInProtectionState> {
        self.protects
            .then(|| match (self.protected.contains(&peer), self.refuses()) {
                (true, _) => ScaleInProtectionState::Active,
                (false, true) => ScaleInProtectionState::DeploymentBlocked,
                (false, false) => ScaleInProtectionState::Off,
            })
    }

    /// The running peers whose revision is not the target revision.
    pub fn old(&self) -> impl Iterator<Item = PeerId> {
        let old = |entry: &SimPeer| {
            let wanted = self.wanted_revision.as_ref();
            entry.task != Task::Dead && wanted.is_some_and(|wanted| entry.revision != *wanted)
        };
        self.peers
            .iter()
            .filter(move |(_, entry)| old(entry))
            .map(|(id, _)| *id)
    }

    /// One step of a deployment that may exceed the desired count by `more` tasks. It starts a task in this zone, or
    /// stops an unprotected old task if the number of ready tasks exceeds the desired count.
    pub fn deploy(&mut self, zone: &str, more: usize) {
        let Some(wanted) = self.wanted_tasks else {
            return;
        };
        let running = self.peers.values().filter(|p| p.task != Task::Dead).count();
        if self.old().next().is_some() && running + self.outside.len() < wanted + more {
            self.start_task(Some(zone));
            return;
        }
        let ready = self.peers.values().filter(|p| p.ready && !p.ending).count();
        let free = self
            .old()
            .find(|peer| !self.protected.contains(peer) && !self.peers[peer].ending);
        // With fewer than three tasks, stopping one would lose the quorum, which the repair planner does not handle.
        if let (true, Some(peer)) = (ready > wanted && wanted >= 3, free) {
            self.stop(peer);
        }
    }
}
