//! The failure detector: derives each peer's liveness from successive observations. Every member runs it, so that a
//! newly elected controller does not have to restart the timeouts.
//!
//! The timers accumulate the time between this task's own iterations, and reset if this task itself was suspended.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::liveness::{DeathEvidence, DeathUnconfirmedReason, Liveness};
use crate::ids::PeerId;
use crate::observed::Observed;
use crate::repair::settings::ControllerSettings;
use crate::settings::DNS_RESPONSES_TO_BOOTSTRAP;

/// The observations of one peer in one iteration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerObservation {
    /// The result of probing the peer's Qdrant. Only a response with this peer id counts.
    pub qdrant_probe: ProbeResult,
    /// The result of probing the peer's entrypoint. Only a response with this peer id counts: a task that rejoined
    /// under another id is a different peer.
    pub entrypoint_probe: ProbeResult,
    /// The sequence number of the task's latest heartbeat in the store; `Known(None)` if it has no record.
    pub heartbeat_counter: Observed<Option<u64>>,
    /// Whether this iteration's DNS response lists the peer's address.
    pub dns: Observed<DnsListing>,
    /// Whether another task, or another peer id of this cluster, responded at the peer's address.
    pub address_taken: Observed<bool>,
    /// A member that reports that it can reach this peer.
    pub reachable_from: Option<PeerId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Responds,
    /// Nothing responded.
    Unreachable,
    /// The probe failed because of a local error, described here.
    FailedLocally(String),
    /// The response was not usable, as described here. It may come from an unrelated host that reused the address, or
    /// from the peer itself with a different API key.
    UnusableResponse(String),
}

/// Whether a DNS response lists an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsListing {
    /// The address is listed. This does not prove liveness, because records of dead tasks linger.
    Listed,
    Absent {
        /// The response had fewer records than Cloud Map's limit, so it was not truncated.
        complete: bool,
    },
}

/// The failure detector's timers for every peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessTracker {
    peers: BTreeMap<PeerId, PeerTimers>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PeerTimers {
    qdrant_down: Duration,
    unreachable: Duration,
    unidentified: Duration,
    dead: Duration,
    heartbeat: Option<u64>,
    heartbeat_age: Duration,
    absent: usize,
    absent_complete: bool,
    /// The time since DNS last listed the peer.
    not_in_dns: Duration,
    liveness: Liveness,
}

impl PeerTimers {
    /// All timers start when a peer is first seen, so a restarted process waits the full timeouts.
    fn new() -> Self {
        Self {
            qdrant_down: Duration::ZERO,
            unreachable: Duration::ZERO,
            unidentified: Duration::ZERO,
            dead: Duration::ZERO,
            heartbeat: None,
            heartbeat_age: Duration::ZERO,
            absent: 0,
            absent_complete: false,
            not_in_dns: Duration::ZERO,
            liveness: Liveness::Alive,
        }
    }
}

impl LivenessTracker {
    /// Records one iteration. `step` is the time since the previous one, or `None` if this task was suspended in
    /// between. All timers then restart, because the gap says nothing about the peers.
    pub fn observe(
        &mut self,
        settings: &ControllerSettings,
        step: Option<Duration>,
        seen: &BTreeMap<PeerId, PeerObservation>,
    ) {
        self.peers.retain(|peer, _| seen.contains_key(peer));
        for (peer, observation) in seen {
            let known = step.and_then(|step| Some((step, self.peers.get(peer)?)));
            let mut timers = known.map_or_else(PeerTimers::new, |(_, timers)| timers.clone());
            let step = known.map_or(Duration::ZERO, |(step, _)| step);
            timers.record(settings, step, observation);
            self.peers.insert(*peer, timers);
        }
    }

    /// The time until the next unreachable peer reaches the dead timeout. The caller should run an iteration at that
    /// moment, because repair of the peer's replicas cannot start earlier.
    pub fn time_to_next_dead_timeout(&self, settings: &ControllerSettings) -> Option<Duration> {
        let waits = |timers: &&PeerTimers| {
            matches!(
                timers.liveness,
                Liveness::SuspectedDead {
                    why: DeathUnconfirmedReason::DeadTimeoutNotReached,
                    ..
                }
            )
        };
        let waiting = self.peers.values().filter(waits);
        let left = waiting.map(|timers| settings.dead_timeout.saturating_sub(timers.unreachable));
        left.min()
    }

    /// This peer's liveness; `Unsure` if it has never been probed.
    pub fn liveness(&self, peer: PeerId) -> Liveness {
        self.peers.get(&peer).map_or(
            Liveness::SuspectedDead {
                why: DeathUnconfirmedReason::DeadTimeoutNotReached,
                lasted: Duration::ZERO,
            },
            |timers| timers.liveness.clone(),
        )
    }
}

impl PeerTimers {
    fn record(&mut self, settings: &ControllerSettings, step: Duration, seen: &PeerObservation) {
        match &seen.heartbeat_counter {
            Observed::Known(heartbeat) if *heartbeat == self.heartbeat => {
                self.heartbeat_age += step
            }
            Observed::Known(heartbeat) => {
                self.heartbeat = *heartbeat;
                self.heartbeat_age = Duration::ZERO;
            }
            Observed::Unknown(_) => self.heartbeat_age = Duration::ZERO,
        }
        self.not_in_dns = match &seen.dns {
            Observed::Known(DnsListing::Listed) => Duration::ZERO,
            _ => self.not_in_dns.saturating_add(step),
        };
        match &seen.dns {
            Observed::Known(DnsListing::Absent { complete }) => {
                self.absent = (self.absent + 1).min(DNS_RESPONSES_TO_BOOTSTRAP);
                self.absent_complete |= complete;
            }
            Observed::Known(DnsListing::Listed) => {
                self.absent = 0;
                self.absent_complete = false;
            }
            // A failed lookup leaves the counters unchanged, and confirms nothing in this iteration.
            Observed::Unknown(_) => {}
        }
        self.liveness = self.classify(settings, step, seen);
    }

    fn classify(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        seen: &PeerObservation,
    ) -> Liveness {
        if seen.qdrant_probe == ProbeResult::Responds {
            (
                self.qdrant_down,
                self.unreachable,
                self.unidentified,
                self.dead,
            ) = Default::default();
            return Liveness::Alive;
        }
        self.qdrant_down += step;
        let lasted = self.qdrant_down;
        if seen.entrypoint_probe == ProbeResult::Responds {
            (self.unreachable, self.unidentified, self.dead) = Default::default();
            return Liveness::Hung { lasted };
        }
        match self.confirm_dead(settings, step, seen) {
            Err(why) => {
                self.dead = Duration::ZERO;
                Liveness::SuspectedDead { why, lasted }
            }
            Ok(witnesses) => {
                if self.liveness.is_dead() {
                    self.dead += step;
                }
                let lasted = self.dead;
                Liveness::Dead { witnesses, lasted }
            }
        }
    }

    /// The signals that confirm the peer is dead, or the reason why it cannot be declared dead.
    fn confirm_dead(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        seen: &PeerObservation,
    ) -> Result<BTreeSet<DeathEvidence>, DeathUnconfirmedReason> {
        let mut unknown_responder = None;
        for answer in [&seen.qdrant_probe, &seen.entrypoint_probe] {
            match answer {
                ProbeResult::FailedLocally(why) => {
                    (self.unreachable, self.unidentified) = Default::default();
                    return Err(DeathUnconfirmedReason::ProbeFailedLocally(why.clone()));
                }
                ProbeResult::UnusableResponse(why) => unknown_responder = Some(why),
                ProbeResult::Responds | ProbeResult::Unreachable => {}
            }
        }
        self.unidentified += step;
        self.unreachable = match unknown_responder {
            Some(_) => Duration::ZERO,
            None => self.unreachable + step,
        };
        if let Some(peer) = seen.reachable_from {
            return Err(DeathUnconfirmedReason::ReachableFromOtherMember(peer));
        }
        if let Some(why) = unknown_responder {
            return self.unknown_responder(settings, seen, why);
        }
        if self.unreachable < settings.dead_timeout {
            return Err(DeathUnconfirmedReason::DeadTimeoutNotReached);
        }
        let heartbeats = matches!(seen.heartbeat_counter, Observed::Known(Some(_)));
        let taken = seen.address_taken == Observed::Known(true);
        if heartbeats && self.heartbeat_age < settings.dead_timeout {
            return Err(DeathUnconfirmedReason::HeartbeatAdvances);
        }
        let absent = self.absent_lately(seen) && self.absent_complete;
        let witnesses: BTreeSet<DeathEvidence> = [
            (heartbeats, DeathEvidence::HeartbeatStopped),
            (absent, DeathEvidence::NotInDns),
            (taken, DeathEvidence::AddressTakenByOtherTask),
        ]
        .into_iter()
        .filter_map(|(confirmed, witness)| confirmed.then_some(witness))
        .collect();
        match witnesses.is_empty() {
            true => Err(DeathUnconfirmedReason::NoConfirmingSignal),
            false => Ok(witnesses),
        }
    }
    /// Handles an unusable response from the peer's address. It may come from the peer itself, with another API key
    /// or version, or from a host that reused the address after the peer died. Only in the second case does the
    /// heartbeat stop *and* the DNS record disappear, so both must hold for the whole of `lost_copy_timeout`.
    fn unknown_responder(
        &self,
        settings: &ControllerSettings,
        seen: &PeerObservation,
        why: &str,
    ) -> Result<BTreeSet<DeathEvidence>, DeathUnconfirmedReason> {
        let heartbeats = matches!(seen.heartbeat_counter, Observed::Known(Some(_)));
        let lasted = self
            .heartbeat_age
            .min(self.unidentified)
            .min(self.not_in_dns);
        let stopped = heartbeats && lasted >= settings.lost_replica_timeout;
        match stopped && self.absent_lately(seen) {
            true => Ok([DeathEvidence::HeartbeatStopped, DeathEvidence::NotInDns].into()),
            false => Err(DeathUnconfirmedReason::UnusableResponse(why.to_owned())),
        }
    }

    /// Whether several consecutive DNS responses, including the current one, omit the peer's address.
    fn absent_lately(&self, seen: &PeerObservation) -> bool {
        let now = matches!(seen.dns, Observed::Known(DnsListing::Absent { .. }));
        now && self.absent >= DNS_RESPONSES_TO_BOOTSTRAP
    }
}
