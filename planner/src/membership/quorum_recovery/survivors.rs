//! Identifies the survivors of a quorum loss from this task's point of view, and ranks them.

use core::cmp::Reverse;
use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence::{self, our_store};
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClaimMark, ClusterIdentity, DataLabel, NodeReport, NodeState, Stage};
use crate::settings::Settings;

/// This task's view of the generation that lost its quorum: its peers, voters and commit index. The view normally comes
/// from the local Qdrant. After a claim it comes from the claim on disk, because a reset Raft state lists no other
/// peers. While the task waits to rejoin, it comes from the generation's record.
pub(crate) struct SurvivorView<'a> {
    pub(crate) generation: &'a GenerationId,
    pub(crate) peer: PeerId,
    /// All peers of the generation, including this one.
    pub(crate) listed: BTreeSet<PeerId>,
    /// The subset of `listed` that are voters.
    pub(crate) voters: BTreeSet<PeerId>,
    pub(crate) commit: u64,
    /// The survivors listed in this task's open claim. They are known to have no quorum and need not stay reachable.
    pub(crate) named: Option<&'a BTreeMap<PeerId, TaskId>>,
    /// Whether this peer could still vote in the generation.
    pub(crate) votes: bool,
    /// Whether this peer's Raft state was reset for a claim.
    pub(crate) begun: bool,
    /// Whether this peer has joined the generation, as opposed to only being listed as one of its survivors.
    pub(crate) inside: bool,
    /// The peers that carried their data into the generation, or were expected to.
    inherited: BTreeSet<PeerId>,
}

/// A survivor's priority for making the claim; the highest rank goes first. The criteria, in order: it has joined the
/// generation, it has the highest commit index, its Raft state was not reset for a failed claim, and it has the lowest
/// peer id.
type Rank = (bool, Option<u64>, bool, Reverse<PeerId>);

impl<'a> SurvivorView<'a> {
    pub(crate) fn of(settings: &Settings, seen: &'a Observation) -> Result<Self, Obstacle> {
        let member = |label: &&DataLabel| label.stage == Stage::Member;
        let (Some(label), Some(peer)) =
            (seen.disk.label.as_ref().filter(member), seen.disk.peer_id)
        else {
            return Err("this task is not a member".into());
        };
        if let Some(formed) = generation_to_rejoin(settings, seen, label) {
            return Self::outside(seen, label, peer, formed);
        }
        if let Some(mark) = &label.recovery_claim {
            return Ok(Self::marked(seen, label, peer, mark));
        }
        match &seen.child {
            Child::Running(Observed::Known(qdrant)) if qdrant.peers.contains(&peer) => {
                let voters = seen.disk.voters.intersection(&qdrant.peers);
                let voters: BTreeSet<PeerId> = voters.copied().collect();
                Ok(Self {
                    generation: &label.generation,
                    peer,
                    listed: qdrant.peers.clone(),
                    // Unless the voters on disk include this peer, assume that all peers vote.
                    voters: match voters.contains(&peer) {
                        true => voters,
                        false => qdrant.peers.clone(),
                    },
                    commit: qdrant.commit,
                    named: None,
                    votes: true,
                    begun: false,
                    inside: true,
                    inherited: label.survivors.clone(),
                })
            }
            _ if seen.disk.has_moved(settings.address) => Self::moved(seen, label, peer),
            _ => Err("the local Qdrant does not report its peers".into()),
        }
    }

    /// Builds the view from the Raft state on disk, because Qdrant cannot start at a new address without a quorum.
    fn moved(seen: &Observation, label: &'a DataLabel, peer: PeerId) -> Result<Self, Obstacle> {
        let disk = &seen.disk;
        if let Some(damage) = &disk.raft_damage {
            return Err(damage.clone().into());
        }
        Ok(Self {
            generation: &label.generation,
            peer,
            listed: disk.voters.iter().copied().chain([peer]).collect(),
            voters: disk.voters.clone(),
            commit: disk
                .commit
                .ok_or("no Raft commit index was found on this disk")?,
            named: None,
            votes: false,
            begun: false,
            inside: true,
            inherited: label.survivors.clone(),
        })
    }

    /// Builds the view from this task's own claim, whether it is open or has failed.
    fn marked(seen: &Observation, label: &'a DataLabel, peer: PeerId, mark: &'a ClaimMark) -> Self {
        let open = seen.store.known().is_none_or(|store| {
            let stored = store.generations.get(&mark.claim.number);
            stored.is_none_or(|stored| {
                stored.claim.token == mark.claim.token && stored.outcome.is_none()
            })
        });
        let survivors = || mark.survivors.keys().copied();
        let listed: BTreeSet<PeerId> = survivors().chain(mark.missing.iter().copied()).collect();
        let inside = label.generation == mark.previous;
        Self {
            generation: &mark.previous,
            peer,
            voters: listed.clone(),
            listed,
            commit: mark.commit,
            named: open.then_some(&mark.survivors),
            votes: !mark.begun && inside,
            begun: mark.begun,
            inside,
            inherited: survivors().collect(),
        }
    }

    /// Builds the view of a listed survivor that has not joined the generation yet. A peer that has attempted to rejoin
    /// does not qualify, because its reset Raft state cannot start a new generation.
    fn outside(
        seen: &Observation,
        label: &DataLabel,
        peer: PeerId,
        formed: &'a ClusterIdentity,
    ) -> Result<Self, Obstacle> {
        if matches!(seen.child, Child::Running(_)) {
            return Err("the local Qdrant is still running in the previous generation".into());
        }
        let mark = label.recovery_claim.as_ref();
        let commit = mark.map(|mark| mark.commit).or(seen.disk.commit);
        Ok(Self {
            generation: &formed.generation,
            peer,
            listed: formed.survivors.clone(),
            voters: formed.survivors.clone(),
            commit: commit.ok_or("no Raft commit index was found on this disk")?,
            named: None,
            votes: false,
            begun: mark.is_some_and(|mark| mark.begun),
            inside: false,
            inherited: formed.survivors.clone(),
        })
    }

    /// Whether the reporting task holds data of this generation and would take part in the recovery.
    pub(crate) fn is_survivor(&self, settings: &Settings, report: &NodeReport) -> bool {
        let (Some(peer), Some(task_generation)) = (report.peer_id, report.generation.as_ref())
        else {
            return false;
        };
        let same = task_generation == self.generation
            && self.listed.contains(&peer)
            && matches!(report.state, NodeState::Member | NodeState::HoldsData);
        let is_inherited = task_generation.number <= self.generation.number
            && self.inherited.contains(&peer)
            && report.state == NodeState::HoldsData;
        report.service == settings.service && peer != self.peer && (same || is_inherited)
    }

    pub(crate) fn survivors<'s>(
        &self,
        settings: &Settings,
        seen: &'s Observation,
    ) -> BTreeMap<PeerId, &'s NodeReport> {
        reports_by_address(seen)
            .filter(|(_, report)| self.is_survivor(settings, report))
            .filter_map(|(_, report)| Some((report.peer_id?, report)))
            .collect()
    }

    pub(crate) fn missing(&self, survivors: &BTreeMap<PeerId, &NodeReport>) -> BTreeSet<PeerId> {
        let dead = |peer: &&PeerId| match self.named {
            Some(named) => !named.contains_key(*peer),
            None => **peer != self.peer && !survivors.contains_key(*peer),
        };
        self.listed.iter().filter(dead).copied().collect()
    }

    /// Counts the reachable survivors that could vote, including this one. A stopped Qdrant counts, because it may
    /// restart and restore the quorum.
    pub(crate) fn voices(&self, survivors: &BTreeMap<PeerId, &NodeReport>) -> usize {
        let votes = |(peer, report): &(&PeerId, &&NodeReport)| {
            self.voters.contains(*peer)
                && !report.details.recovery.begun
                && !report.details.recovery.cannot_vote
                && report.generation.as_ref() == Some(self.generation)
                && (self.inside || report.state == NodeState::Member)
        };
        usize::from(self.votes) + survivors.iter().filter(votes).count()
    }

    /// Whether the survivor has joined the generation, as opposed to only being listed as one of its survivors.
    pub(crate) fn is_inside(&self, peer: PeerId, report: &NodeReport) -> bool {
        report.generation.as_ref() == Some(self.generation)
            && (report.state == NodeState::Member || (self.inside && self.listed.contains(&peer)))
    }

    fn rank(&self, peer: PeerId, report: &NodeReport) -> Rank {
        (
            self.is_inside(peer, report),
            report.details.commit,
            !report.details.recovery.begun,
            Reverse(peer),
        )
    }

    /// The survivors that take priority over this task in claiming, including any that report no commit index.
    pub(crate) fn before_us<'s>(
        &self,
        survivors: &BTreeMap<PeerId, &'s NodeReport>,
    ) -> Vec<&'s NodeReport> {
        let ours: Rank = (
            self.inside,
            Some(self.commit),
            !self.begun,
            Reverse(self.peer),
        );
        let before = |(peer, report): &(&PeerId, &&NodeReport)| {
            report.details.commit.is_none() || self.rank(**peer, report) > ours
        };
        let before = survivors.iter().filter(before);
        before.map(|(_, report)| *report).collect()
    }

    /// The survivors whose data may be stale, because an earlier claim reset their Raft state or because they had not
    /// yet joined the generation.
    pub(crate) fn behind(&self, survivors: &BTreeMap<PeerId, &NodeReport>) -> BTreeSet<PeerId> {
        let is_inside = |(peer, report): (&PeerId, &&NodeReport)| self.is_inside(*peer, report);
        let any_inside = self.inside || survivors.iter().any(is_inside);
        let is_stale = |begun: bool, inside: bool| begun || (any_inside && !inside);
        let others = survivors.iter().filter_map(|(peer, report)| {
            is_stale(report.details.recovery.begun, self.is_inside(*peer, report)).then_some(*peer)
        });
        let ours = is_stale(self.begun, self.inside).then_some(self.peer);
        others.chain(ours).collect()
    }
}

/// The newer formed generation that lists this peer as a survivor, if the peer has not tried to rejoin it yet.
pub(crate) fn generation_to_rejoin<'a>(
    settings: &Settings,
    seen: &'a Observation,
    label: &DataLabel,
) -> Option<&'a ClusterIdentity> {
    let formed = our_store(settings, seen, label)?.formed()?;
    let claimed = label
        .recovery_claim
        .as_ref()
        .is_some_and(|mark| mark.claim == formed.generation || mark.previous == formed.generation);
    let later = formed.generation.number > label.generation.number;
    (later && !claimed && label.rejoin.is_none() && evidence::is_survivor(formed, seen))
        .then_some(formed)
}

pub(crate) fn reports_by_address(
    seen: &Observation,
) -> impl Iterator<Item = (&IpAddr, &NodeReport)> {
    seen.peers
        .iter()
        .filter_map(|(address, probe)| match probe {
            Probe::Task { report, .. } => Some((address, report.as_ref())),
            _ => None,
        })
}
