//! A model of the Qdrant behavior that repairs depend on (conformance.rs): the requests that it rejects, and the
//! recovery that it does or does not perform by itself.

use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::obstacle::Obstacle;
use planner::repair::action::RepairAction;

use crate::repair::sim::{Sim, SimCopy, SimTransfer, Task};

impl Sim {
    /// Whether this peer takes part in Raft and in transfers.
    pub fn raft_works(&self, peer: PeerId) -> bool {
        let member = self.peers.get(&peer);
        member.is_some_and(|member| matches!(member.task, Task::Up | Task::Slow))
    }

    /// Whether Raft has a leader and a working majority of voters.
    pub fn commits(&self) -> bool {
        let voters: Vec<_> = self.peers.iter().filter(|(_, p)| p.voter).collect();
        let working = voters
            .iter()
            .filter(|(id, _)| self.raft_works(**id))
            .count();
        self.leader.is_some() && working * 2 > voters.len()
    }

    /// Advances everything that happens without the controller.
    pub fn step_qdrant(&mut self) {
        self.elect();
        let now = self.now;
        let commits = self.commits();
        for peer in self.peers.values_mut() {
            if matches!(peer.task, Task::Up | Task::Slow | Task::Hung) {
                peer.heartbeat += 1;
                peer.silent_since = now;
            }
            // A new peer that does not respond stays a learner forever.
            peer.voter |= commits && matches!(peer.task, Task::Up | Task::Slow);
        }
        let names: Vec<CollectionName> = self.collections.keys().cloned().collect();
        for name in names {
            self.advance_transfers(&name, commits);
            if commits {
                self.activate_new_copies(&name);
                self.writes_find_dead(&name);
                self.dead_copies_recover(&name);
            }
        }
        self.advance_uploads();
    }

    /// An upload waits for a transfer that has its replica's stream, and ends with that replica.
    fn advance_uploads(&mut self) {
        let mut uploads = std::mem::take(&mut self.uploads);
        uploads.retain(|peer, upload| {
            let (collection, shard) = (
                &self.collections[&upload.shard.collection],
                upload.shard.shard,
            );
            let has_stream = |it: &SimTransfer| {
                (it.shard, it.from) == (shard, *peer) && it.left < self.transfer_time
            };
            if !collection.transfers.iter().any(has_stream) {
                upload.left = upload.left.saturating_sub(self.round);
            }
            let exists = self.raft_works(*peer) && collection.shards[&shard].contains_key(peer);
            exists && !upload.left.is_zero()
        });
        self.uploads = uploads;
    }

    fn elect(&mut self) {
        if self
            .leader
            .is_some_and(|leader| !self.raft_works(leader) || !self.peers[&leader].voter)
        {
            self.leader = None;
            self.electing = Duration::from_secs(3);
        }
        if self.leader.is_some() {
            return;
        }
        self.electing = self.electing.saturating_sub(self.round);
        let voters: Vec<_> = self.peers.iter().filter(|(_, p)| p.voter).collect();
        let able = voters
            .iter()
            .map(|(id, _)| **id)
            .filter(|id| self.raft_works(*id));
        let able: Vec<PeerId> = able.collect();
        if self.electing.is_zero() && able.len() * 2 > voters.len() {
            // Prefer a peer whose Qdrant responds, because only such a leader runs a controller.
            let up = |peer: &&PeerId| self.peers[*peer].task == Task::Up;
            self.leader = able.iter().find(up).or(able.first()).copied();
            // A new controller keeps its failure detector state, but has no pending actions.
            self.memory = Default::default();
            if let Some(leader) = self.leader {
                self.log(format!("peer {leader} becomes the leader"));
            }
        }
    }

    fn advance_transfers(&mut self, name: &CollectionName, commits: bool) {
        let (now, round) = (self.now, self.round);
        let transfers = std::mem::take(&mut self.collections.get_mut(name).unwrap().transfers);
        let mut kept = Vec::new();
        for mut transfer in transfers {
            let (from, to) = (transfer.from, transfer.to);
            let upload = self.uploads.get(&from).map(|it| &it.shard);
            let is_read =
                upload.is_some_and(|it| it.collection == *name && it.shard == transfer.shard);
            match (self.raft_works(from), self.raft_works(to)) {
                // A replica has one stream, and a download ends after a silent minute (slow_streams.rs).
                (true, true) if is_read && transfer.left == self.transfer_time => {
                    if now >= transfer.moved + Duration::from_secs(60) {
                        self.log(format!("the transfer to {to} times out behind a backup"));
                        self.abort(name, &transfer);
                    } else {
                        kept.push(transfer);
                    }
                }
                (true, true) => {
                    transfer.left = transfer.left.saturating_sub(round);
                    transfer.moved = now;
                    if transfer.left.is_zero() && commits {
                        self.finish(name, &transfer);
                    } else {
                        kept.push(transfer);
                    }
                }
                // The transfer driver runs on the source, and aborts after three attempts.
                (true, false) if commits && now >= transfer.moved + Duration::from_secs(6) => {
                    self.log(format!(
                        "Qdrant aborts the transfer of {name}/{} to {to}",
                        transfer.shard.0
                    ));
                    self.abort(name, &transfer);
                }
                _ => kept.push(transfer),
            }
        }
        let entry = self.collections.get_mut(name).unwrap();
        entry.transfers.append(&mut kept);
    }

    fn finish(&mut self, name: &CollectionName, transfer: &SimTransfer) {
        let SimTransfer {
            shard,
            from,
            to,
            sync,
            ..
        } = *transfer;
        self.set_copy(name, shard, to, Some("Active"));
        if !sync {
            self.set_copy(name, shard, from, None);
        }
        self.log(format!("{name}/{} is Active on peer {to}", shard.0));
    }

    /// Aborting marks the target replica Dead for a replication, and removes it for a move (conformance.rs).
    fn abort(&mut self, name: &CollectionName, transfer: &SimTransfer) {
        let state = transfer.sync.then_some("Dead");
        self.set_copy(name, transfer.shard, transfer.to, state);
    }

    fn set_copy(
        &mut self,
        name: &CollectionName,
        shard: ShardId,
        peer: PeerId,
        state: Option<&'static str>,
    ) {
        let now = self.now;
        let Some(copies) = self
            .collections
            .get_mut(name)
            .unwrap()
            .shards
            .get_mut(&shard)
        else {
            return;
        };
        match state {
            Some(state) => copies.insert(peer, SimCopy::new(state, now)),
            None => copies.remove(&peer),
        };
    }

    /// A peer proposes the activation of its own Initializing replicas, also if the first proposal was lost.
    fn activate_new_copies(&mut self, name: &CollectionName) {
        let mut due = Vec::new();
        for (shard, copies) in &self.collections[name].shards {
            for (peer, copy) in copies {
                let is_old = self.now > copy.since + self.round;
                if copy.state == "Initializing" && is_old && self.raft_works(*peer) {
                    due.push((*shard, *peer));
                }
            }
        }
        for (shard, peer) in due {
            self.set_copy(name, shard, peer, Some("Active"));
        }
    }

    /// A write that fails on a replica marks it Dead, unless it is the last one (conformance.rs).
    fn writes_find_dead(&mut self, name: &CollectionName) {
        if !self.writes {
            return;
        }
        let mut found = Vec::new();
        for (shard, copies) in &self.collections[name].shards {
            let works = |peer: &PeerId| self.raft_works(*peer);
            let active = || copies.iter().filter(|(_, copy)| copy.is_active());
            if active().any(|(peer, _)| works(peer)) {
                found.extend(
                    active()
                        .filter(|(p, _)| !works(p))
                        .map(|(p, _)| (*shard, *p)),
                );
            }
        }
        for (shard, peer) in found {
            self.set_copy(name, shard, peer, Some("Dead"));
        }
    }

    /// A peer requests the recovery of its own Dead replicas (conformance.rs).
    fn dead_copies_recover(&mut self, name: &CollectionName) {
        if !self.recovers {
            return;
        }
        let mut begun = Vec::new();
        for (shard, copies) in &self.collections[name].shards {
            let busy = self.collections[name]
                .transfers
                .iter()
                .any(|t| t.shard == *shard);
            let source = copies
                .iter()
                .find(|(p, c)| c.is_active() && self.raft_works(**p));
            let target = copies
                .iter()
                .find(|(p, c)| c.state == "Dead" && self.raft_works(**p));
            if let (false, Some((from, _)), Some((to, _))) = (busy, source, target) {
                begun.push((*shard, *from, *to));
            }
        }
        for (shard, from, to) in begun {
            self.start(name, shard, from, to, true, false);
            self.log(format!(
                "Qdrant synchronises {name}/{} on peer {to}",
                shard.0
            ));
        }
    }

    pub fn start(
        &mut self,
        name: &CollectionName,
        shard: ShardId,
        from: PeerId,
        to: PeerId,
        sync: bool,
        ours: bool,
    ) {
        let (left, moved) = (self.transfer_time, self.now);
        self.set_copy(name, shard, to, Some("Recovery"));
        self.collections
            .get_mut(name)
            .unwrap()
            .transfers
            .push(SimTransfer {
                shard,
                from,
                to,
                sync,
                ours,
                left,
                moved,
            });
    }

    /// Executes a request with only Qdrant's own checks, none of the planner's (conformance.rs).
    pub fn request(&mut self, action: &RepairAction) -> Result<(), Obstacle> {
        if !self.commits() {
            return Err("Waiting for consensus operation commit failed".into());
        }
        match action {
            RepairAction::RecordLostShards { shards, .. } => {
                self.losses.extend(shards.iter().cloned());
                Ok(())
            }
            RepairAction::Admit(grant) => {
                self.orders.admission = Some(grant.clone());
                Ok(())
            }
            RepairAction::Drain(leaving)
            | RepairAction::LetEcsStop(leaving)
            | RepairAction::ReprotectDrainedTask(leaving) => {
                self.orders.drain = Some(leaving.clone());
                if let Some(entry) = self.peers.get_mut(&leaving.peer) {
                    entry.leaving = true;
                }
                Ok(())
            }
            RepairAction::EndDrain(leaving) => {
                self.orders.drain = None;
                if let Some(entry) = self.peers.get_mut(&leaving.peer) {
                    entry.leaving = false;
                }
                Ok(())
            }
            RepairAction::WithdrawAdmission(_) => {
                self.orders.admission = None;
                Ok(())
            }
            RepairAction::RaiseReplicationFactor { collection, factor } => {
                self.collections.get_mut(collection).unwrap().factor = *factor;
                Ok(())
            }
            RepairAction::AbortTransfer { shard, from, to } => {
                let entry = self.collections.get_mut(&shard.collection).unwrap();
                let mut transfers = entry.transfers.iter();
                let is = |t: &SimTransfer| t.shard == shard.shard && t.from == *from && t.to == *to;
                let index = transfers.position(is).ok_or("404: no such transfer")?;
                let transfer = entry.transfers.remove(index);
                self.abort(&shard.collection, &transfer);
                Ok(())
            }
            // The model has only one transfer method, so the transfer just starts over.
            RepairAction::RestartTransferAsStream { shard, from, to } => {
                let left = self.transfer_time;
                let entry = self.collections.get_mut(&shard.collection).unwrap();
                let mut transfers = entry.transfers.iter_mut();
                let is =
                    |t: &&mut SimTransfer| t.shard == shard.shard && t.from == *from && t.to == *to;
                transfers.find(is).ok_or("404: no such transfer")?.left = left;
                Ok(())
            }
            RepairAction::DropReplica { shard, peer } => self.drop_replica(shard, *peer),
            RepairAction::Replicate { shard, from, to } => self.transfer(shard, *from, *to, true),
            RepairAction::MoveReplica { shard, from, to } => {
                self.transfer(shard, *from, *to, false)
            }
            RepairAction::RemoveDeadPeer { peer }
            | RepairAction::RemoveDeadLearner { peer }
            | RepairAction::RemoveStoppingPeer { peer } => self.remove(*peer, false),
            RepairAction::RemovePeerWithLostShards { peer }
            | RepairAction::RemoveReplicasOutsideRaft { peer } => self.remove(*peer, true),
        }
    }

    fn drop_replica(&mut self, shard: &ShardRef, peer: PeerId) -> Result<(), Obstacle> {
        let copies = &self.collections[&shard.collection].shards[&shard.shard];
        if !copies.contains_key(&peer) {
            return Err("400: no replica there".into());
        }
        if !copies
            .iter()
            .any(|(p, copy)| *p != peer && copy.is_active())
        {
            return Err("400: must have at least one active replica after removing".into());
        }
        self.set_copy(&shard.collection, shard.shard, peer, None);
        Ok(())
    }

    fn transfer(
        &mut self,
        shard: &ShardRef,
        from: PeerId,
        to: PeerId,
        sync: bool,
    ) -> Result<(), Obstacle> {
        let entry = &self.collections[&shard.collection];
        let source = entry.shards[&shard.shard].get(&from);
        if !source.is_some_and(SimCopy::is_active) {
            return Err(format!("400: shard is not active on peer {from}").into());
        }
        if !self.peers.contains_key(&to) {
            return Err(format!("400: peer {to} does not exist").into());
        }
        let ends = [from, to];
        let mut same = entry.transfers.iter().filter(|t| t.shard == shard.shard);
        if same.any(|t| ends.contains(&t.from) || ends.contains(&t.to)) {
            return Err("400: the shard is already involved in a transfer".into());
        }
        self.start(&shard.collection, shard.shard, from, to, sync, true);
        Ok(())
    }

    fn remove(&mut self, peer: PeerId, force: bool) -> Result<(), Obstacle> {
        let all = || self.collections.values().flat_map(|c| c.shards.values());
        if !force && all().any(|copies| copies.contains_key(&peer)) {
            return Err("400: cannot remove peer as there are shards on it".into());
        }
        let others = self.peers.iter().filter(|(id, p)| **id != peer && p.voter);
        if others.count() == 0 {
            return Err("400: removing the last voter would break every node permanently".into());
        }
        for collection in self.collections.values_mut() {
            for copies in collection.shards.values_mut() {
                copies.remove(&peer);
            }
            let (ended, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut collection.transfers)
                .into_iter()
                .partition(|t| t.from == peer || t.to == peer);
            collection.transfers = kept;
            for transfer in ended.into_iter().filter(|t| t.to != peer) {
                let copies = collection.shards.get_mut(&transfer.shard).unwrap();
                match transfer.sync {
                    true => copies.insert(transfer.to, SimCopy::new("Dead", self.now)),
                    false => copies.remove(&transfer.to),
                };
            }
        }
        self.peers.remove(&peer);
        Ok(())
    }
}
