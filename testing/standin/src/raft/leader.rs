//! The Raft leader's logic: handling proposals, replicating and committing entries, and promoting learners.

use super::message::{Body, ConfChange, Entry, Payload};
use super::{MAX_ENTRIES, Progress, Raft, Role};

impl Raft {
    /// Appends a proposal, or forwards it to the leader. The proposal is dropped if there is no leader, and a
    /// configuration change is replaced with an empty entry if another one is still pending. The proposer is not
    /// notified in either case (raft-rs raft.rs:2103-2130).
    pub(crate) fn propose(&mut self, payload: Payload) {
        if self.role != Role::Leader {
            if self.leader != 0 {
                self.send(self.leader, Body::Propose { payload });
            }
            return;
        }
        if !self.progress.contains_key(&self.id) {
            return;
        }
        let payload = match payload {
            Payload::Conf(_) if self.pending_conf > self.applied => Payload::Empty,
            payload => payload,
        };
        if matches!(payload, Payload::Conf(_)) {
            self.pending_conf = self.last_index() + 1;
        }
        self.append_own(payload);
        self.broadcast_append();
    }

    /// The next learner to promote: one that has caught up, provided that no other change is pending.
    pub(crate) fn promotable_learner(&self) -> Option<u64> {
        let idle = self.role == Role::Leader
            && self.commit == self.last_index()
            && self.applied == self.commit
            && self.pending_conf <= self.applied;
        let caught_up = |id: &&u64| {
            self.progress
                .get(id)
                .is_some_and(|p| p.matched == self.commit)
        };
        idle.then(|| self.conf.learners.iter().find(caught_up).copied())?
    }

    /// Whether the Raft log already records this peer as a voter. The peer that bootstraps adds itself once.
    pub(crate) fn has_origin(&self) -> bool {
        let own = |e: &Entry| matches!(&e.payload, Payload::Conf(ConfChange::AddVoter { id, .. }) if *id == self.id);
        self.log.iter().any(own)
    }

    pub(super) fn become_leader(&mut self) {
        self.role = Role::Leader;
        self.leader = self.id;
        self.heartbeat_elapsed = 0;
        let last = self.last_index();
        // Any uncommitted entry may be a configuration change (raft-rs raft.rs:1258-1263).
        self.pending_conf = last;
        self.progress.clear();
        for id in self.conf.voters.iter().chain(&self.conf.learners) {
            self.progress.insert(*id, Progress::probing(last + 1));
        }
        self.append_own(Payload::Empty);
        self.broadcast_append();
    }

    fn append_own(&mut self, payload: Payload) {
        let index = self.last_index() + 1;
        self.push(Entry {
            index,
            term: self.term,
            payload,
        });
        if let Some(own) = self.progress.get_mut(&self.id) {
            own.accepted(index);
        }
        self.maybe_commit();
    }

    fn maybe_commit(&mut self) -> bool {
        let matched = |id: &u64| self.progress.get(id).map_or(0, |p| p.matched);
        let mut held: Vec<u64> = self.conf.voters.iter().map(matched).collect();
        held.sort_unstable_by(|a, b| b.cmp(a));
        let Some(&index) = held.get(self.quorum() - 1) else {
            return false;
        };
        if index <= self.commit || self.term_at(index) != Some(self.term) {
            return false;
        }
        self.commit = index;
        true
    }

    pub(super) fn configuration_changed(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        let last = self.last_index();
        let members: Vec<u64> = self
            .conf
            .voters
            .iter()
            .chain(&self.conf.learners)
            .copied()
            .collect();
        self.progress.retain(|id, _| members.contains(id));
        // The leader keeps its recorded progress for a member that is added again, so a peer that rejoins with the same
        // id and an empty disk never catches up (raft-rs tracker/progress.rs:166-176).
        for id in &members {
            self.progress.entry(*id).or_insert(Progress::probing(last));
        }
        if !self.is_voter() {
            return;
        }
        let committed = self.maybe_commit();
        for (id, _) in self.others() {
            if committed || self.progress.get(&id).is_some_and(|p| p.next <= last) {
                self.send_append(id);
            }
        }
    }

    pub(super) fn on_append_reply(&mut self, from: u64, reject: bool, index: u64, hint: u64) {
        let last = self.last_index();
        let Some(progress) = self
            .progress
            .get_mut(&from)
            .filter(|_| self.role == Role::Leader)
        else {
            return;
        };
        if reject {
            if progress.rejected(index, hint) {
                self.send_append(from);
            }
            return;
        }
        // If replication to this peer was paused, it may have missed the latest commit index.
        let was_paused = progress.is_paused();
        if !progress.accepted(index) {
            return;
        }
        let behind = was_paused || progress.next <= last;
        if self.maybe_commit() {
            self.broadcast_append();
        } else if behind {
            self.send_append(from);
        }
    }

    pub(super) fn on_heartbeat_reply(&mut self, from: u64) {
        let last = self.last_index();
        let Some(progress) = self
            .progress
            .get_mut(&from)
            .filter(|_| self.role == Role::Leader)
        else {
            return;
        };
        progress.resume();
        if progress.matched < last {
            self.send_append(from);
        }
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        for (id, matched) in self.others() {
            self.send(
                id,
                Body::Heartbeat {
                    commit: matched.min(self.commit),
                },
            );
        }
    }

    fn broadcast_append(&mut self) {
        for (id, _) in self.others() {
            self.send_append(id);
        }
    }

    fn others(&self) -> Vec<(u64, u64)> {
        let others = self.progress.iter().filter(|(id, _)| **id != self.id);
        others.map(|(id, p)| (*id, p.matched)).collect()
    }

    fn send_append(&mut self, to: u64) {
        let last = self.last_index();
        let Some(progress) = self.progress.get_mut(&to).filter(|p| !p.is_paused()) else {
            return;
        };
        let prev_index = progress.next.saturating_sub(1).min(last);
        let entries: Vec<Entry> = self
            .log
            .iter()
            .skip(prev_index as usize)
            .take(MAX_ENTRIES)
            .cloned()
            .collect();
        if let Some(entry) = entries.last() {
            progress.sent(entry.index);
        }
        let prev_term = self.term_at(prev_index).unwrap_or(0);
        let commit = self.commit;
        self.send(
            to,
            Body::Append {
                prev_index,
                prev_term,
                entries,
                commit,
            },
        );
    }
}
