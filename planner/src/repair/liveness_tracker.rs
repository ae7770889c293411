//! The failure detector: derives each peer's liveness from successive observations. Every member runs it, so that a
//! newly elected controller does not have to restart the timeouts.
//!
//! Durations add up the time between this task's own iterations, and reset if this task was itself suspended.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::PeerId;
use crate::observed::Observed;
use crate::repair::liveness::{DeathWitness, Liveness, UnsureReason};
use crate::repair::settings::ControllerSettings;
use crate::settings::DNS_ANSWERS;

/// The observations of one peer in one iteration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerObservation {
    /// The result of probing the peer's Qdrant. Only a response with this peer id counts.
    pub qdrant: PeerAnswer,
    /// The result of probing the peer's entrypoint. Only a response with this peer id counts: a task that rejoined
    /// under another id is a different peer.
    pub pid1: PeerAnswer,
    /// The sequence number of the task's latest heartbeat in the store; `Known(None)` if it has no record.
    pub heartbeat: Observed<Option<u64>>,
    /// Whether this iteration's DNS response lists the peer's address.
    pub dns: Observed<DnsListing>,
    /// Whether another task, or another peer id of this cluster, responded at the peer's address.
    pub address_taken: Observed<bool>,
    /// A member that reports that it can reach this peer.
    pub heard_by: Option<PeerId>,
}

/// The result of probing a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    /// The peer responded.
    Answers,
    /// Nothing responded.
    Silent,
    /// The probe failed because of a local error, described here.
    Unclear(String),
    /// The response was not usable, as described here. It may come from an unrelated host that reused the address, or
    /// from the peer itself with a different API key.
    Unreadable(String),
}

/// Whether a DNS response lists an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsListing {
    /// The address is listed. This does not prove liveness, because records of dead tasks linger.
    Listed,
    /// The address is not listed.
    Absent {
        /// The response had fewer records than Cloud Map's limit, so it was not truncated.
        complete: bool,
    },
}

/// The failure detector's timers for every peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessTracker {
    peers: BTreeMap<PeerId, Counts>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Counts {
    quiet: Duration,
    silent: Duration,
    unread: Duration,
    dead: Duration,
    heartbeat: Option<u64>,
    still: Duration,
    absent: usize,
    absent_complete: bool,
    /// The time since DNS last listed the peer.
    unnamed: Duration,
    liveness: Liveness,
}

impl Counts {
    /// All timers start when a peer is first seen, so a restarted process waits the full timeouts.
    fn new() -> Self {
        Self {
            quiet: Duration::ZERO,
            silent: Duration::ZERO,
            unread: Duration::ZERO,
            dead: Duration::ZERO,
            heartbeat: None,
            still: Duration::ZERO,
            absent: 0,
            absent_complete: false,
            unnamed: Duration::ZERO,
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
        for (peer, sighting) in seen {
            let known = step.and_then(|step| Some((step, self.peers.get(peer)?)));
            let mut counts = known.map_or_else(Counts::new, |(_, counts)| counts.clone());
            let step = known.map_or(Duration::ZERO, |(step, _)| step);
            counts.take_in(settings, step, sighting);
            self.peers.insert(*peer, counts);
        }
    }

    /// The time until the next unreachable peer reaches the dead timeout. The caller should run an iteration at that
    /// moment, because repair of the peer's replicas cannot start earlier.
    pub fn due(&self, settings: &ControllerSettings) -> Option<Duration> {
        let waits = |counts: &&Counts| {
            matches!(
                counts.liveness,
                Liveness::Unsure {
                    why: UnsureReason::TooSoon,
                    ..
                }
            )
        };
        let waiting = self.peers.values().filter(waits);
        let left = waiting.map(|counts| settings.dead_timeout.saturating_sub(counts.silent));
        left.min()
    }

    /// This peer's liveness; unsure if it has never been probed.
    pub fn liveness(&self, peer: PeerId) -> Liveness {
        self.peers.get(&peer).map_or(
            Liveness::Unsure {
                why: UnsureReason::TooSoon,
                lasted: Duration::ZERO,
            },
            |counts| counts.liveness.clone(),
        )
    }
}

impl Counts {
    fn take_in(&mut self, settings: &ControllerSettings, step: Duration, seen: &PeerObservation) {
        match &seen.heartbeat {
            Observed::Known(heartbeat) if *heartbeat == self.heartbeat => self.still += step,
            Observed::Known(heartbeat) => {
                self.heartbeat = *heartbeat;
                self.still = Duration::ZERO;
            }
            Observed::Unknown(_) => self.still = Duration::ZERO,
        }
        self.unnamed = match &seen.dns {
            Observed::Known(DnsListing::Listed) => Duration::ZERO,
            _ => self.unnamed.saturating_add(step),
        };
        match &seen.dns {
            Observed::Known(DnsListing::Absent { complete }) => {
                self.absent = (self.absent + 1).min(DNS_ANSWERS);
                self.absent_complete |= complete;
            }
            Observed::Known(DnsListing::Listed) => {
                self.absent = 0;
                self.absent_complete = false;
            }
            // A failed lookup leaves the counters unchanged, and confirms nothing in this iteration.
            Observed::Unknown(_) => {}
        }
        self.liveness = self.judge(settings, step, seen);
    }

    fn judge(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        seen: &PeerObservation,
    ) -> Liveness {
        if seen.qdrant == PeerAnswer::Answers {
            (self.quiet, self.silent, self.unread, self.dead) = Default::default();
            return Liveness::Alive;
        }
        self.quiet += step;
        let lasted = self.quiet;
        if seen.pid1 == PeerAnswer::Answers {
            (self.silent, self.unread, self.dead) = Default::default();
            return Liveness::Hung { lasted };
        }
        match self.doubt(settings, step, seen) {
            Err(why) => {
                self.dead = Duration::ZERO;
                Liveness::Unsure { why, lasted }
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
    fn doubt(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        seen: &PeerObservation,
    ) -> Result<BTreeSet<DeathWitness>, UnsureReason> {
        let mut stranger = None;
        for answer in [&seen.qdrant, &seen.pid1] {
            match answer {
                PeerAnswer::Unclear(why) => {
                    (self.silent, self.unread) = Default::default();
                    return Err(UnsureReason::CouldNotAsk(why.clone()));
                }
                PeerAnswer::Unreadable(why) => stranger = Some(why),
                PeerAnswer::Answers | PeerAnswer::Silent => {}
            }
        }
        self.unread += step;
        self.silent = match stranger {
            Some(_) => Duration::ZERO,
            None => self.silent + step,
        };
        if let Some(peer) = seen.heard_by {
            return Err(UnsureReason::HeardBy(peer));
        }
        if let Some(why) = stranger {
            return self.stranger(settings, seen, why);
        }
        if self.silent < settings.dead_timeout {
            return Err(UnsureReason::TooSoon);
        }
        let heartbeats = matches!(seen.heartbeat, Observed::Known(Some(_)));
        let taken = seen.address_taken == Observed::Known(true);
        if heartbeats && self.still < settings.dead_timeout {
            return Err(UnsureReason::HeartbeatMoves);
        }
        let absent = self.absent_lately(seen) && self.absent_complete;
        let witnesses: BTreeSet<DeathWitness> = [
            (heartbeats, DeathWitness::HeartbeatStopped),
            (absent, DeathWitness::NotInDns),
            (taken, DeathWitness::AddressTaken),
        ]
        .into_iter()
        .filter_map(|(says, witness)| says.then_some(witness))
        .collect();
        match witnesses.is_empty() {
            true => Err(UnsureReason::NoWitness),
            false => Ok(witnesses),
        }
    }
    /// Handles an unusable response from the peer's address. It may come from the peer itself, with another API key
    /// or version, or from a host that reused the address after the peer died. Only in the second case does the
    /// heartbeat stop *and* the DNS record disappear, so both must hold for the whole of `lost_copy_timeout`.
    fn stranger(
        &self,
        settings: &ControllerSettings,
        seen: &PeerObservation,
        why: &str,
    ) -> Result<BTreeSet<DeathWitness>, UnsureReason> {
        let heartbeats = matches!(seen.heartbeat, Observed::Known(Some(_)));
        let lasted = self.still.min(self.unread).min(self.unnamed);
        let stopped = heartbeats && lasted >= settings.lost_copy_timeout;
        match stopped && self.absent_lately(seen) {
            true => Ok([DeathWitness::HeartbeatStopped, DeathWitness::NotInDns].into()),
            false => Err(UnsureReason::Unreadable(why.to_owned())),
        }
    }

    /// Whether several consecutive DNS responses, including the current one, omit the peer's address.
    fn absent_lately(&self, seen: &PeerObservation) -> bool {
        let now = matches!(seen.dns, Observed::Known(DnsListing::Absent { .. }));
        now && self.absent >= DNS_ANSWERS
    }
}
