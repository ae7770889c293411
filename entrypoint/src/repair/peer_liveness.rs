//! Watches in every member whether each peer is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::Zone;
use planner::observation::{Dns, Observation, Probe};
use planner::observed::Observed;
use planner::records::{NodeDetails, NodeReport, NodeState};
use planner::repair::cluster_view::Peer;
use planner::repair::liveness_tracker::{DnsListing, LivenessTracker, PeerAnswer, PeerObservation};
use planner::repair::settings::ControllerSettings;
use planner::settings::DNS_LIMIT;
use qdrant_api::ClusterInfo;

use crate::platform::discovery::host_of;

/// The watch over the peers of one generation.
#[derive(Debug)]
pub(crate) struct PeerWatch {
    settings: ControllerSettings,
    sight: LivenessTracker,
    /// What a peer said of itself while it answered.
    known: BTreeMap<PeerId, Known>,
    heard: BTreeSet<PeerId>,
    blind: bool,
}

#[derive(Clone, Debug)]
struct Known {
    task: TaskId,
    zone: Option<Zone>,
    voter: bool,
    details: NodeDetails,
}

/// One round, as far as the watch needs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerLook<'a> {
    /// The time since the last one; `None` when this task slept between them.
    pub step: Option<Duration>,
    /// Our generation.
    pub generation: &'a GenerationId,
    /// The peers that our Qdrant lists.
    pub listed: &'a ClusterInfo,
    /// What this round saw.
    pub seen: &'a Observation,
    /// Whether the store's member records were read in this round.
    pub heartbeats: bool,
}

impl PeerWatch {
    /// Nobody has been seen yet.
    pub(crate) fn new(settings: ControllerSettings) -> Self {
        Self {
            settings,
            sight: LivenessTracker::default(),
            known: BTreeMap::new(),
            heard: BTreeSet::new(),
            blind: false,
        }
    }

    /// Takes in one round and gives every listed peer but ourselves.
    pub(crate) fn look(&mut self, look: PeerLook<'_>) -> BTreeMap<PeerId, Peer> {
        let us = PeerId(look.listed.peer_id);
        let mut uris: BTreeMap<PeerId, String> = BTreeMap::new();
        for (id, uri) in &look.listed.peers {
            if PeerId(*id) != us {
                let uri = uri.address().unwrap_or_default().to_owned();
                uris.insert(PeerId(*id), uri);
            }
        }
        let sightings: BTreeMap<PeerId, PeerObservation> = uris
            .iter()
            .map(|(peer, uri)| (*peer, sighting(&look, *peer, host_of(uri))))
            .collect();
        for report in reports(look.seen) {
            if let Some(peer) = report.peer_id
                && uris.contains_key(&peer)
            {
                let known = Known {
                    task: report.task.clone(),
                    zone: report.zone.clone().map(Zone),
                    // One whose Qdrant cannot run still counts for the quorum.
                    voter: report.state == NodeState::Member
                        || self.known.get(&peer).is_some_and(|known| known.voter),
                    details: report.details.clone(),
                };
                self.known.insert(peer, known);
            }
        }
        self.known.retain(|peer, _| uris.contains_key(peer));
        self.heard = sightings
            .iter()
            .filter(|(_, seen)| seen.pid1 == PeerAnswer::Answers)
            .map(|(peer, _)| *peer)
            .collect();
        let step = look.step.filter(|_| !std::mem::take(&mut self.blind));
        self.sight.observe(&self.settings, step, &sightings);
        uris.into_iter()
            .map(|(peer, uri)| (peer, self.peer(peer, uri)))
            .collect()
    }

    /// A round in which nobody could be looked at: we hear nobody, and what was counted has a gap.
    pub(crate) fn blind(&mut self) {
        self.heard.clear();
        self.blind = true;
    }

    /// How long until some peer's silence can be judged.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.sight.due(&self.settings)
    }

    /// The peers that answered in the last look.
    pub(crate) fn hears(&self) -> BTreeSet<PeerId> {
        self.heard.clone()
    }

    fn peer(&self, peer: PeerId, uri: String) -> Peer {
        let known = self.known.get(&peer).cloned();
        Peer {
            liveness: self.sight.liveness(peer),
            // Whom nobody has asked yet may vote: the word that forbids more.
            voter: known.as_ref().is_none_or(|known| known.voter),
            uri,
            leaving: false,
            disk: None,
            task: known.as_ref().map(|known| known.task.clone()),
            zone: known.as_ref().and_then(|known| known.zone.clone()),
            details: known.map(|known| known.details).unwrap_or_default(),
        }
    }
}

fn reports(seen: &Observation) -> impl Iterator<Item = &NodeReport> {
    seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, .. } => Some(report.as_ref()),
        _ => None,
    })
}

fn sighting(look: &PeerLook<'_>, peer: PeerId, address: Option<IpAddr>) -> PeerObservation {
    let (qdrant, pid1, address_taken) = asked(look.seen, peer, address);
    PeerObservation {
        qdrant,
        pid1,
        heartbeat: match (&look.seen.store, look.heartbeats) {
            (Observed::Known(store), true) => {
                let record = store.members.values().find(|m| m.peer_id == Some(peer));
                Observed::Known(record.map(|record| record.heartbeat))
            }
            (Observed::Known(_), false) => Observed::Unknown("not read in this round".to_owned()),
            (Observed::Unknown(why), _) => Observed::Unknown(why.clone()),
        },
        dns: match (&look.seen.dns, address) {
            (Dns::Arrived(listed), Some(address)) => Observed::Known(match listed {
                listed if listed.contains(&address) => DnsListing::Listed,
                listed => DnsListing::Absent {
                    complete: listed.len() < DNS_LIMIT,
                },
            }),
            (Dns::Failed(why), _) => Observed::Unknown(why.clone()),
            _ => Observed::Unknown("there is nothing to look up".to_owned()),
        },
        address_taken,
        heard_by: reports(look.seen)
            .filter(|report| report.state == NodeState::Member)
            .filter(|report| report.generation.as_ref() == Some(look.generation))
            .filter(|report| report.hears.contains(&peer))
            .find_map(|report| report.peer_id.filter(|witness| *witness != peer)),
    }
}

/// The answers of its Qdrant and its PID 1, and whether its address is somebody else's.
fn asked(
    seen: &Observation,
    peer: PeerId,
    address: Option<IpAddr>,
) -> (PeerAnswer, PeerAnswer, Observed<bool>) {
    let as_to = |answer: fn(String) -> PeerAnswer, why: &str| {
        let answer = answer(why.to_owned());
        (answer.clone(), answer, Observed::Unknown(why.to_owned()))
    };
    let unclear = |why| as_to(PeerAnswer::Unclear, why);
    let Some(address) = address else {
        return unclear("Qdrant does not know its address yet");
    };
    match seen.peers.get(&address) {
        None => unclear("it was not asked"),
        Some(Probe::Unasked(why)) => unclear(why),
        Some(Probe::Opaque(why)) => as_to(PeerAnswer::Unreadable, why),
        Some(Probe::Silent) => (
            PeerAnswer::Silent,
            PeerAnswer::Silent,
            Observed::Known(false),
        ),
        Some(Probe::Task { report, .. }) if report.peer_id == Some(peer) => {
            let qdrant = match report.serves {
                true => PeerAnswer::Answers,
                false => PeerAnswer::Silent,
            };
            (qdrant, PeerAnswer::Answers, Observed::Known(false))
        }
        Some(Probe::Task { .. }) => (
            PeerAnswer::Silent,
            PeerAnswer::Silent,
            Observed::Known(true),
        ),
    }
}

#[cfg(test)]
#[path = "peer_liveness_tests.rs"]
mod tests;
