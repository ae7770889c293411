//! Identifies the survivors of a quorum loss from this task's point of view, and ranks them.

use core::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence::{self, our_store, reports_by_address};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClusterIdentity, DataLabel, NodeReport, NodeState, OwnRecoveryClaim, Stage};
use crate::settings::Settings;

/// This task's view of the generation that lost its quorum: its peers, voters and commit index. The view normally comes
/// from the local Qdrant. After a claim it comes from the claim on disk, because a reset Raft state lists no other
/// peers. While the task waits to rejoin, it comes from the generation's record.
pub(crate) struct SurvivorView<'a> {
    pub(crate) generation: &'a GenerationId,
    pub(crate) local_peer: PeerId,
    /// All peers of the generation, including this one.
    pub(crate) all_peers: BTreeSet<PeerId>,
    /// The subset of `listed` that are voters.
    pub(crate) voters: BTreeSet<PeerId>,
    pub(crate) commit_index: u64,
    /// The survivors listed in this task's open claim. They are known to have no quorum and need not stay reachable.
    pub(crate) survivors_in_own_claim: Option<&'a BTreeMap<PeerId, TaskId>>,
    /// Whether this peer could still vote in the generation.
    pub(crate) can_vote: bool,
    /// Whether this peer's Raft state was reset for a claim.
    pub(crate) raft_was_reset: bool,
    /// Whether this peer has joined the generation, as opposed to only being listed as one of its survivors.
    pub(crate) has_joined: bool,
    /// The peers that carried their data into the generation, or were expected to.
    inherited: BTreeSet<PeerId>,
    /// The peers that an earlier recovery found outdated, for a task that has not joined the generation.
    found_outdated: BTreeSet<PeerId>,
}

/// A survivor's priority for making the claim; the highest rank goes first. The criteria, in order: it has joined the
/// generation, it has the highest commit index, its Raft state was not reset for a failed claim, and it has the lowest
/// peer id.
type Rank = (bool, Option<u64>, bool, Reverse<PeerId>);

impl<'a> SurvivorView<'a> {
    pub(crate) fn of(settings: &Settings, observation: &'a Observation) -> Result<Self, Obstacle> {
        let member = |label: &&DataLabel| label.membership_stage == Stage::Member;
        let (Some(label), Some(local_peer)) = (
            observation.disk.label.as_ref().filter(member),
            observation.disk.peer_id,
        ) else {
            return Err("this node is not a member".into());
        };
        if let Some(formed) = generation_to_rejoin(settings, observation, label) {
            return Self::outside(observation, label, local_peer, formed);
        }
        if let Some(mark) = &label.recovery_claim {
            return Ok(Self::marked(observation, label, local_peer, mark));
        }
        match &observation.qdrant_process {
            QdrantProcess::Running(Observed::Known(qdrant))
                if qdrant.peers.contains(&local_peer) =>
            {
                let voters = observation.disk.voters.intersection(&qdrant.peers);
                let voters: BTreeSet<PeerId> = voters.copied().collect();
                Ok(Self {
                    generation: &label.generation,
                    local_peer,
                    all_peers: qdrant.peers.clone(),
                    // Unless the voters on disk include this peer, assume that all peers vote.
                    voters: match voters.contains(&local_peer) {
                        true => voters,
                        false => qdrant.peers.clone(),
                    },
                    commit_index: qdrant.commit_index,
                    survivors_in_own_claim: None,
                    can_vote: true,
                    raft_was_reset: false,
                    has_joined: true,
                    inherited: label.quorum_loss_survivors.clone(),
                    found_outdated: BTreeSet::new(),
                })
            }
            _ if observation.disk.has_address_changed(settings.address) => {
                Self::moved(observation, label, local_peer)
            }
            _ => Err("the local Qdrant does not report its peers".into()),
        }
    }

    /// Builds the view from the Raft state on disk, because Qdrant cannot start at a new address without a quorum.
    fn moved(
        observation: &Observation,
        label: &'a DataLabel,
        local_peer: PeerId,
    ) -> Result<Self, Obstacle> {
        let disk = &observation.disk;
        if let Some(damage) = &disk.raft_damage {
            return Err(damage.clone().into());
        }
        Ok(Self {
            generation: &label.generation,
            local_peer,
            all_peers: disk.voters.iter().copied().chain([local_peer]).collect(),
            voters: disk.voters.clone(),
            commit_index: disk
                .commit_index
                .ok_or("no Raft commit index was found on this disk")?,
            survivors_in_own_claim: None,
            can_vote: false,
            raft_was_reset: false,
            has_joined: true,
            inherited: label.quorum_loss_survivors.clone(),
            found_outdated: BTreeSet::new(),
        })
    }

    /// Builds the view from this task's own claim, whether it is open or has failed.
    fn marked(
        observation: &Observation,
        label: &'a DataLabel,
        local_peer: PeerId,
        mark: &'a OwnRecoveryClaim,
    ) -> Self {
        let open = observation.store.known().is_none_or(|store| {
            let stored = store.generations.get(&mark.claimed_generation.number);
            stored.is_none_or(|stored| {
                stored.claim.token == mark.claimed_generation.claim_token
                    && stored.outcome.is_none()
            })
        });
        let survivors = || mark.survivors.keys().copied();
        let all_peers: BTreeSet<PeerId> = survivors()
            .chain(mark.unreachable_peers.iter().copied())
            .collect();
        let has_joined = label.generation == mark.previous_generation;
        Self {
            generation: &mark.previous_generation,
            local_peer,
            voters: all_peers.clone(),
            all_peers,
            commit_index: mark.commit_index_before_reset,
            survivors_in_own_claim: open.then_some(&mark.survivors),
            can_vote: !mark.raft_was_reset && has_joined,
            raft_was_reset: mark.raft_was_reset,
            has_joined,
            inherited: survivors().collect(),
            found_outdated: mark.outdated_survivors.clone(),
        }
    }

    /// Builds the view of a listed survivor that has not joined the generation yet. A peer that has attempted to rejoin
    /// does not qualify, because its reset Raft state cannot start a new generation.
    fn outside(
        observation: &Observation,
        label: &DataLabel,
        local_peer: PeerId,
        formed: &'a ClusterIdentity,
    ) -> Result<Self, Obstacle> {
        if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
            return Err("the local Qdrant is still running in the previous generation".into());
        }
        let mark = label.recovery_claim.as_ref();
        let commit = mark
            .map(|mark| mark.commit_index_before_reset)
            .or(observation.disk.commit_index);
        Ok(Self {
            generation: &formed.generation,
            local_peer,
            all_peers: formed.quorum_loss_survivors.clone(),
            voters: formed.quorum_loss_survivors.clone(),
            commit_index: commit.ok_or("no Raft commit index was found on this disk")?,
            survivors_in_own_claim: None,
            can_vote: false,
            raft_was_reset: mark.is_some_and(|mark| mark.raft_was_reset),
            has_joined: false,
            inherited: formed.quorum_loss_survivors.clone(),
            found_outdated: formed.outdated_survivors.clone(),
        })
    }

    /// Whether the reporting task holds data of this generation and would take part in the recovery.
    pub(crate) fn is_survivor(&self, settings: &Settings, report: &NodeReport) -> bool {
        let (Some(peer), Some(task_generation)) = (report.peer_id, report.generation.as_ref())
        else {
            return false;
        };
        let same = task_generation == self.generation
            && self.all_peers.contains(&peer)
            && matches!(report.state, NodeState::Member | NodeState::HoldsData);
        let is_inherited = task_generation.number <= self.generation.number
            && self.inherited.contains(&peer)
            && report.state == NodeState::HoldsData;
        report.service == settings.service && peer != self.local_peer && (same || is_inherited)
    }

    pub(crate) fn survivors<'s>(
        &self,
        settings: &Settings,
        observation: &'s Observation,
    ) -> BTreeMap<PeerId, &'s NodeReport> {
        reports_by_address(observation)
            .filter(|(_, report)| self.is_survivor(settings, report))
            .filter_map(|(_, report)| Some((report.peer_id?, report)))
            .collect()
    }

    pub(crate) fn missing_peers(
        &self,
        survivors: &BTreeMap<PeerId, &NodeReport>,
    ) -> BTreeSet<PeerId> {
        let dead = |peer: &&PeerId| match self.survivors_in_own_claim {
            Some(named) => !named.contains_key(*peer),
            None => **peer != self.local_peer && !survivors.contains_key(*peer),
        };
        self.all_peers.iter().filter(dead).copied().collect()
    }

    /// Counts the reachable survivors that could vote, including this one. A stopped Qdrant counts, because it may
    /// restart and restore the quorum.
    pub(crate) fn reachable_voters(&self, survivors: &BTreeMap<PeerId, &NodeReport>) -> usize {
        let votes = |(peer, report): &(&PeerId, &&NodeReport)| {
            self.voters.contains(*peer)
                && !report.details.recovery.raft_was_reset
                && !report.details.recovery.cannot_vote
                && report.generation.as_ref() == Some(self.generation)
                && (self.has_joined || report.state == NodeState::Member)
        };
        usize::from(self.can_vote) + survivors.iter().filter(votes).count()
    }

    /// Whether the survivor has joined the generation, as opposed to only being listed as one of its survivors, or
    /// being unable to finish its rejoin.
    pub(crate) fn has_joined_generation(&self, peer: PeerId, report: &NodeReport) -> bool {
        report.generation.as_ref() == Some(self.generation)
            && !report.details.recovery.rejoins_without_commits
            && (report.state == NodeState::Member
                || (self.has_joined && self.all_peers.contains(&peer)))
    }

    fn rank(&self, peer: PeerId, report: &NodeReport) -> Rank {
        (
            self.has_joined_generation(peer, report),
            report.details.commit_index,
            !report.details.recovery.raft_was_reset,
            Reverse(peer),
        )
    }

    /// The survivors that take priority over this task in claiming, including any that report no commit index.
    pub(crate) fn higher_priority_survivors<'s>(
        &self,
        survivors: &BTreeMap<PeerId, &'s NodeReport>,
    ) -> Vec<&'s NodeReport> {
        let ours: Rank = (
            self.has_joined,
            Some(self.commit_index),
            !self.raft_was_reset,
            Reverse(self.local_peer),
        );
        let before = |(peer, report): &(&PeerId, &&NodeReport)| {
            report.details.commit_index.is_none() || self.rank(**peer, report) > ours
        };
        let before = survivors.iter().filter(before);
        before.map(|(_, report)| *report).collect()
    }

    /// The survivors whose data may be stale, because an earlier claim reset their Raft state or because they had not
    /// yet joined this generation or an earlier one.
    pub(crate) fn outdated_survivors(
        &self,
        survivors: &BTreeMap<PeerId, &NodeReport>,
    ) -> BTreeSet<PeerId> {
        let is_inside =
            |(peer, report): (&PeerId, &&NodeReport)| self.has_joined_generation(*peer, report);
        let any_inside = self.has_joined || survivors.iter().any(is_inside);
        let is_stale = |peer: PeerId, begun: bool, inside: bool| {
            begun || (!inside && (any_inside || self.found_outdated.contains(&peer)))
        };
        let others = survivors.iter().filter_map(|(peer, report)| {
            is_stale(
                *peer,
                report.details.recovery.raft_was_reset,
                self.has_joined_generation(*peer, report),
            )
            .then_some(*peer)
        });
        let ours = is_stale(self.local_peer, self.raft_was_reset, self.has_joined)
            .then_some(self.local_peer);
        others.chain(ours).collect()
    }
}

/// The newer formed generation that lists this peer as a survivor, if the peer has not tried to rejoin that one yet.
pub(crate) fn generation_to_rejoin<'a>(
    settings: &Settings,
    observation: &'a Observation,
    label: &DataLabel,
) -> Option<&'a ClusterIdentity> {
    let formed = our_store(settings, observation, label)?.current_cluster_identity()?;
    let claimed = label.recovery_claim.as_ref().is_some_and(|mark| {
        mark.claimed_generation == formed.generation
            || mark.previous_generation == formed.generation
    });
    let later = formed.generation.number > label.generation.number;
    (later && !claimed && evidence::is_survivor(formed, observation)).then_some(formed)
}
