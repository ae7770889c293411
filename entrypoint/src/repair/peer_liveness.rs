//! Tracks the liveness of each peer. Every member does this, so that a new leader immediately knows which are dead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use planner::cluster::view::Peer;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::Zone;
use planner::observation::{Dns, Observation, Probe};
use planner::observed::Observed;
use planner::records::{NodeDetails, NodeReport, NodeState};
use planner::repair::liveness_tracker::{
    DnsListing, LivenessTracker, PeerObservation, ProbeResult,
};
use planner::repair::settings::ControllerSettings;
use planner::settings::MAX_ADDRESSES_PER_DNS_RESPONSE;
use qdrant_api::ClusterInfo;

use crate::platform::discovery::ip_of_peer_uri;

/// The liveness state of the peers of one generation.
#[derive(Debug)]
pub(crate) struct PeerLivenessTracker {
    settings: ControllerSettings,
    tracker: LivenessTracker,
    /// What each peer last reported about itself.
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

/// The observations of one iteration that liveness tracking needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerObservations<'a> {
    /// The time since the previous iteration; `None` if this process was frozen in between.
    pub since_last_iteration: Option<Duration>,
    /// The local task's generation.
    pub generation: &'a GenerationId,
    /// The local Qdrant's cluster status, which lists the peers.
    pub cluster_info: &'a ClusterInfo,
    pub observation: &'a Observation,
    /// Whether this iteration read the member records from the store.
    pub has_read_heartbeats: bool,
}

impl PeerLivenessTracker {
    pub(crate) fn new(settings: ControllerSettings) -> Self {
        Self {
            settings,
            tracker: LivenessTracker::default(),
            known: BTreeMap::new(),
            heard: BTreeSet::new(),
            blind: false,
        }
    }

    /// Processes one iteration's observations, and returns all Raft peers except the local one.
    pub(crate) fn observe(&mut self, look: PeerObservations<'_>) -> BTreeMap<PeerId, Peer> {
        let us = PeerId(look.cluster_info.peer_id);
        let mut uris: BTreeMap<PeerId, String> = BTreeMap::new();
        for (id, uri) in &look.cluster_info.peers {
            if PeerId(*id) != us {
                let uri = uri.address().unwrap_or_default().to_owned();
                uris.insert(PeerId(*id), uri);
            }
        }
        let observations: BTreeMap<PeerId, PeerObservation> = uris
            .iter()
            .map(|(peer, uri)| (*peer, observe_peer(&look, *peer, ip_of_peer_uri(uri))))
            .collect();
        for report in reports(look.observation) {
            if let Some(peer) = report.peer_id
                && uris.contains_key(&peer)
            {
                let known = Known {
                    task: report.task.clone(),
                    zone: report.zone.clone().map(Zone),
                    // A voter whose Qdrant cannot run still counts toward the quorum size.
                    voter: report.state == NodeState::Member
                        || self.known.get(&peer).is_some_and(|known| known.voter),
                    details: report.details.clone(),
                };
                self.known.insert(peer, known);
            }
        }
        self.known.retain(|peer, _| uris.contains_key(peer));
        self.heard = observations
            .iter()
            .filter(|(_, seen)| seen.entrypoint_probe == ProbeResult::Responds)
            .map(|(peer, _)| *peer)
            .collect();
        let step = look
            .since_last_iteration
            .filter(|_| !std::mem::take(&mut self.blind));
        self.tracker.observe(&self.settings, step, &observations);
        uris.into_iter()
            .map(|(peer, uri)| (peer, self.peer(peer, uri)))
            .collect()
    }

    /// Records an iteration in which the peers could not be observed, which interrupts the liveness timers.
    pub(crate) fn record_observation_gap(&mut self) {
        self.heard.clear();
        self.blind = true;
    }

    /// Returns the time until the next timeout of an unreachable peer expires.
    pub(crate) fn time_until_next_timeout(&self) -> Option<Duration> {
        self.tracker.time_to_next_dead_timeout(&self.settings)
    }

    /// Returns the peers that responded to the last probe.
    pub(crate) fn reachable_peers(&self) -> BTreeSet<PeerId> {
        self.heard.clone()
    }

    fn peer(&self, peer: PeerId, uri: String) -> Peer {
        let known = self.known.get(&peer).cloned();
        Peer {
            liveness: self.tracker.liveness(peer),
            // Assume that an unprobed peer is a voter: it is the safer guess.
            voter: known.as_ref().is_none_or(|known| known.voter),
            uri,
            draining: false,
            task: known.as_ref().map(|known| known.task.clone()),
            zone: known.as_ref().and_then(|known| known.zone.clone()),
            details: known.map(|known| known.details).unwrap_or_default(),
        }
    }
}

fn reports(observation: &Observation) -> impl Iterator<Item = &NodeReport> {
    observation.probes.values().filter_map(|probe| match probe {
        Probe::Reported { report, .. } => Some(report.as_ref()),
        _ => None,
    })
}

fn observe_peer(
    look: &PeerObservations<'_>,
    peer: PeerId,
    address: Option<IpAddr>,
) -> PeerObservation {
    let (qdrant_probe, entrypoint_probe, address_taken) =
        probe_result(look.observation, peer, address);
    PeerObservation {
        qdrant_probe,
        entrypoint_probe,
        heartbeat_counter: match (&look.observation.store, look.has_read_heartbeats) {
            (Observed::Known(store), true) => {
                let record = store
                    .heartbeat_records
                    .values()
                    .find(|m| m.peer_id == Some(peer));
                Observed::Known(record.map(|record| record.counter))
            }
            (Observed::Known(_), false) => {
                Observed::Unknown("heartbeats were not read in this iteration".to_owned())
            }
            (Observed::Unknown(why), _) => Observed::Unknown(why.clone()),
        },
        dns: match (&look.observation.dns, address) {
            (Dns::Resolved(listed), Some(address)) => Observed::Known(match listed {
                listed if listed.contains(&address) => DnsListing::Listed,
                listed => DnsListing::Absent {
                    complete: listed.len() < MAX_ADDRESSES_PER_DNS_RESPONSE,
                },
            }),
            (Dns::Failed(why), _) => Observed::Unknown(why.clone()),
            _ => Observed::Unknown(
                "DNS discovery is not configured, or the node has no address".to_owned(),
            ),
        },
        address_taken,
        reachable_from: reports(look.observation)
            .filter(|report| report.state == NodeState::Member)
            .filter(|report| report.generation.as_ref() == Some(look.generation))
            .filter(|report| report.reachable_peers.contains(&peer))
            .find_map(|report| report.peer_id.filter(|witness| *witness != peer)),
    }
}

/// Returns how the peer's Qdrant and its entrypoint responded, and whether another task has taken its address.
fn probe_result(
    observation: &Observation,
    peer: PeerId,
    address: Option<IpAddr>,
) -> (ProbeResult, ProbeResult, Observed<bool>) {
    let both = |answer: fn(String) -> ProbeResult, why: &str| {
        let answer = answer(why.to_owned());
        (answer.clone(), answer, Observed::Unknown(why.to_owned()))
    };
    let unclear = |why| both(ProbeResult::FailedLocally, why);
    let Some(address) = address else {
        return unclear("Qdrant does not list an address for the node yet");
    };
    match observation.probes.get(&address) {
        None => unclear("the node was not probed"),
        Some(Probe::FailedLocally(why)) => unclear(why),
        Some(Probe::Inconclusive(why)) => both(ProbeResult::UnusableResponse, why),
        Some(Probe::Unreachable | Probe::Frozen(_)) => (
            ProbeResult::Unreachable,
            ProbeResult::Unreachable,
            Observed::Known(false),
        ),
        Some(Probe::Reported { report, .. }) if report.peer_id == Some(peer) => {
            let qdrant = match report.is_serving {
                true => ProbeResult::Responds,
                false => ProbeResult::Unreachable,
            };
            (qdrant, ProbeResult::Responds, Observed::Known(false))
        }
        Some(Probe::Reported { .. }) => (
            ProbeResult::Unreachable,
            ProbeResult::Unreachable,
            Observed::Known(true),
        ),
    }
}

#[cfg(test)]
#[path = "peer_liveness_tests.rs"]
mod tests;
