//! The survivors of a lost majority as this task sees them: who they are, and who goes first.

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

/// Where we stand in the generation that was lost: from our own Qdrant; once we have claimed, from
/// the mark on our disk, because a Raft that was begun anew lists nobody else; or, while we wait to
/// rejoin into it, from its record.
pub(crate) struct SurvivorView<'a> {
    pub(crate) generation: &'a GenerationId,
    pub(crate) peer: PeerId,
    /// All peers of the generation, ourselves included.
    pub(crate) listed: BTreeSet<PeerId>,
    /// Those of them that vote.
    pub(crate) voters: BTreeSet<PeerId>,
    pub(crate) commit: u64,
    /// Whom our open claim names. They were found to have no quorum, and need not answer any more.
    pub(crate) named: Option<&'a BTreeMap<PeerId, TaskId>>,
    /// Our own Raft could still vote in it.
    pub(crate) votes: bool,
    /// Our own Raft was begun anew for a claim.
    pub(crate) begun: bool,
    /// We have been in it; otherwise it only counts on our data.
    pub(crate) inside: bool,
    /// Who came into it with data, or was to.
    heirs: BTreeSet<PeerId>,
}

/// How far a survivor has come: greater is before. One that has been in the generation, then the
/// last committed entry, then whoever ran on: what began anew for a claim that came to nothing has
/// not changed since. Among equals the lowest peer.
type Rank = (bool, Option<u64>, bool, Reverse<PeerId>);

impl<'a> SurvivorView<'a> {
    pub(crate) fn of(settings: &Settings, seen: &'a Observation) -> Result<Self, Obstacle> {
        let member = |label: &&DataLabel| label.stage == Stage::Member;
        let (Some(label), Some(peer)) =
            (seen.disk.label.as_ref().filter(member), seen.disk.peer_id)
        else {
            return Err("this task is no member".into());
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
                    // Whoever is not known to be a learner votes.
                    voters: match voters.contains(&peer) {
                        true => voters,
                        false => qdrant.peers.clone(),
                    },
                    commit: qdrant.commit,
                    named: None,
                    votes: true,
                    begun: false,
                    inside: true,
                    heirs: label.survivors.clone(),
                })
            }
            _ if seen.disk.has_moved(settings.address) => Self::moved(seen, label, peer),
            _ => Err("our own Qdrant does not say whom it lists".into()),
        }
    }

    /// Our Qdrant cannot start at its new address without a quorum, so the disk speaks for it.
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
            commit: disk.commit.ok_or("the disk has no commit index")?,
            named: None,
            votes: false,
            begun: false,
            inside: true,
            heirs: label.survivors.clone(),
        })
    }

    /// Ours is a claim, open or come to nothing.
    fn marked(seen: &Observation, label: &'a DataLabel, peer: PeerId, mark: &'a ClaimMark) -> Self {
        let open = seen.store.known().is_none_or(|store| {
            let there = store.generations.get(&mark.claim.number);
            there.is_none_or(|there| {
                there.claim.token == mark.claim.token && there.outcome.is_none()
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
            heirs: survivors().collect(),
        }
    }

    /// The generation counts on our data, and we have not been in it. Whoever has tried to rejoin
    /// has begun Raft anew for it, and has nothing left to begin a generation with.
    fn outside(
        seen: &Observation,
        label: &DataLabel,
        peer: PeerId,
        formed: &'a ClusterIdentity,
    ) -> Result<Self, Obstacle> {
        if matches!(seen.child, Child::Running(_)) {
            return Err("our own Qdrant still runs in the generation before".into());
        }
        let mark = label.recovery_claim.as_ref();
        let commit = mark.map(|mark| mark.commit).or(seen.disk.commit);
        Ok(Self {
            generation: &formed.generation,
            peer,
            listed: formed.survivors.clone(),
            voters: formed.survivors.clone(),
            commit: commit.ok_or("our own disk does not say how far it has come")?,
            named: None,
            votes: false,
            begun: mark.is_some_and(|mark| mark.begun),
            inside: false,
            heirs: formed.survivors.clone(),
        })
    }

    /// A task that holds data which our generation counts on: one of those who would go on.
    pub(crate) fn is_survivor(&self, settings: &Settings, report: &NodeReport) -> bool {
        let (Some(peer), Some(its)) = (report.peer_id, report.generation.as_ref()) else {
            return false;
        };
        let same = its == self.generation
            && self.listed.contains(&peer)
            && matches!(report.state, NodeState::Member | NodeState::HoldsData);
        let heir = its.number <= self.generation.number
            && self.heirs.contains(&peer)
            && report.state == NodeState::HoldsData;
        report.service == settings.service && peer != self.peer && (same || heir)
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

    /// How many of those who answer could vote, ourselves included. Whoever does not run counts: it
    /// may run again, and nothing is dead as long as it may.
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

    /// This survivor has been in the generation, and did not only survive into it.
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

    /// The survivors that are before us. One that does not say how far it has come may be.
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

    /// The survivors whose data has not changed while others went on: by an earlier claim, or
    /// because they were not in the generation yet.
    pub(crate) fn behind(&self, survivors: &BTreeMap<PeerId, &NodeReport>) -> BTreeSet<PeerId> {
        let is_inside = |(peer, report): (&PeerId, &&NodeReport)| self.is_inside(*peer, report);
        let anybody_inside = self.inside || survivors.iter().any(is_inside);
        let still = |begun: bool, inside: bool| begun || (anybody_inside && !inside);
        let others = survivors.iter().filter_map(|(peer, report)| {
            still(report.details.recovery.begun, self.is_inside(*peer, report)).then_some(*peer)
        });
        let ours = still(self.begun, self.inside).then_some(self.peer);
        others.chain(ours).collect()
    }
}

/// The formed generation that this disk is to rejoin into and has not tried to.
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
