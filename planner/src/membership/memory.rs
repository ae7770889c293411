//! The state that a task keeps between iterations, mostly timers. A long gap between iterations resets the timers.
//!
//! Every duration is a sum of intervals between this task's own iterations. Clocks of different machines are never
//! compared (rule R5).

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::ids::{PeerId, Token};
use crate::membership::evidence;
use crate::membership::quorum_recovery::missing_peers;
use crate::membership::silence::SilenceEvidence;
use crate::observation::{Child, Dns, Observation, Probe, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::settings::{DNS_ANSWERS, DNS_LIMIT, Settings};

pub use crate::membership::silence::Silence;
pub(crate) use crate::membership::silence::count;

/// The state kept between iterations. It is not persisted, so a new process starts with the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TaskMemory {
    /// The recent DNS responses.
    pub dns: DnsMemory,
    /// How long all members of the highest formed generation have been unreachable.
    pub silence: Silence,
    /// How long the missing peers of this task's own generation have been unreachable (R8).
    pub majority: Silence,
    /// How long the lease of the highest claim has gone without renewal.
    pub claim: ClaimWatch,
    /// The time that the last iteration added to each timer; zero if too much time passed between iterations.
    pub step: Duration,
    /// How long this node has gone without a Raft commit.
    pub no_commit: Duration,
    /// How many times Qdrant's consensus thread has stopped with no stable period in between.
    pub(crate) consensus_stops: u8,
    /// How long Qdrant's consensus thread has run since it last stopped or lost its leader.
    pub calm: Duration,
    /// Why this disk's peer must not run again. Kept until the disk is wiped or quarantined.
    pub verdict: Option<MustNotRun>,
    /// How long this task has held its claim without being able to form it.
    pub holding: Duration,
    /// This task's last failed claim, which delays its next one. Kept until the task belongs to a cluster.
    pub(crate) gave_up: Option<FailedClaim>,
    /// How long this task has not been a working member.
    pub(crate) adrift: Duration,
    /// How long this peer has been missing from the Raft configuration of a majority of the members.
    pub unlisted: Duration,
    /// Whether other members have listed this peer in their Raft configuration before.
    pub listed: bool,
    /// Set while this peer may have been removed without its knowledge. Qdrant is suspended until that is resolved.
    pub doubt: Option<MembershipDoubt>,
    /// How long probes of at least one address have been inconclusive.
    pub unreadable: Duration,
    /// Whether the local data was confirmed to belong to the cluster since this process started or was last paused.
    pub verified: bool,
    /// Whether the data is being quarantined because the cluster does not need it.
    pub(crate) gave_up_data: bool,
    /// Whether the task has become ready. It then stays ready as long as it keeps its data.
    pub ready: bool,
    /// The task is starting over with an empty disk and must be admitted again before it is ready. Earlier readiness
    /// must not carry over: a newly joined Qdrant accepts writes before it has learned the replica placement, and such
    /// writes were observed to miss replicas.
    pub anew: bool,
    /// The task joined before the cluster reached its initial size, so it needs no permission to serve.
    pub early: bool,
    /// How long members have been reachable without a leader.
    pub leaderless: Duration,
    /// The number of join attempts, used to rotate through the peers.
    pub joins: u8,
    /// How long all higher-priority peers have reported that they cannot start quorum recovery.
    pub deferred: Duration,
    /// The members whose replicas may replace the local ones after a rejoin, and how long that set has been stable.
    pub settled: Option<(BTreeSet<PeerId>, Duration)>,
    /// How long this task has waited for another peer to rejoin first after a quorum recovery.
    pub queued: Duration,
}

/// The time between two observations, by this task's own monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ElapsedTime {
    /// The total interval; zero for the first observation.
    pub time: Duration,
    /// The longest part of the interval during which this process was paused.
    pub asleep: Duration,
}

/// Why this process must not start Qdrant on the current data again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MustNotRun {
    /// The peer was removed from the cluster.
    Removed(String),
    /// Qdrant's consensus cannot run, or its view of the replica states cannot be corrected.
    Stopped(String),
    /// Qdrant reports a different generation than the one recorded on its disk.
    Broken(String),
}

/// A claim that this task abandoned because it could not form it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailedClaim {
    /// A human-readable reason.
    pub why: String,
    /// The time since the failure, capped at the loss timeout plus the claim timeout.
    pub since: Duration,
}

impl FailedClaim {
    pub(crate) fn new(why: String) -> Self {
        Self {
            why,
            since: Duration::ZERO,
        }
    }
}

impl TaskMemory {
    /// Lets a Qdrant that failed on its data start again, after an operator's remedy. A removed peer stays fenced.
    pub fn allow_restart(&mut self) {
        self.consensus_stops = 0;
        (self.verdict).take_if(|verdict| matches!(verdict, MustNotRun::Stopped(_)));
    }

    /// Whether other members have ever listed this peer: during this process, or earlier, if the disk shows that it
    /// was admitted to serve.
    pub(crate) fn was_listed(&self, seen: &Observation) -> bool {
        self.listed || (seen.disk.served && !self.anew)
    }

    /// Updates all timers from one observation.
    pub fn observe(&mut self, settings: &Settings, passed: ElapsedTime, seen: &Observation) {
        // Time during which this task was paused, or its iteration was stalled, must not count against other tasks.
        let step = (passed.time <= settings.gap).then_some(passed.time);
        // A paused task may have been declared dead and must verify its data again. A task that only waited for a slow
        // store remained reachable.
        let slept = passed.asleep > settings.loss_timeout / 2;
        if slept {
            self.verified = false;
        }
        if passed.asleep >= settings.sleep {
            self.doubt = Some(MembershipDoubt::default());
        }
        self.step = step.unwrap_or_default();
        // DNS responses stay valid through slow iterations. Only a long pause invalidates them.
        let awake = (!slept).then_some(passed.time);
        self.dns.observe(settings, awake, &seen.dns);
        self.claim.observe(settings, step, &seen.store);
        let total = SilenceEvidence::of_total_loss(settings, seen);
        self.silence.observe(settings, step, total);
        // Run the timer for the missing peers concurrently with `no_commit`, so that the two timeouts do not add up.
        match missing_peers::is_quorum_in_doubt(settings, self.no_commit, seen) {
            true => {
                let watched = missing_peers::silence_of_missing(settings, seen);
                self.majority.observe(settings, step, watched);
            }
            false => self.majority = Silence::default(),
        }
        self.deferred = match missing_peers::all_before_us_cannot(settings, seen) && step.is_some()
        {
            true => count(self.deferred, self.step, settings.loss_timeout),
            false => Duration::ZERO,
        };
        if seen.disk.label.as_ref().is_none_or(|s| s.rejoin.is_none()) {
            self.settled = None;
        }
        if step.is_none() {
            self.no_commit = Duration::ZERO;
            self.unlisted = Duration::ZERO;
            self.holding = Duration::ZERO;
            self.leaderless = Duration::ZERO;
            self.queued = Duration::ZERO;
        }
        self.early &= seen.disk.label.is_some();
        self.early |= came_early(seen);
        match &seen.disk.label {
            None => {
                // Data quarantined for a newer generation may hold a shard's only replica, so the task stays ready.
                if self.gave_up_data || !seen.disk.quarantined {
                    (self.ready, self.anew) = (false, true);
                }
                self.gave_up_data = false;
                self.verdict = None;
                self.doubt = None;
                self.consensus_stops = 0;
                self.no_commit = Duration::ZERO;
                self.unlisted = Duration::ZERO;
                self.listed = false;
                self.verified = false;
                self.holding = Duration::ZERO;
            }
            Some(label) if label.claims().is_none() => {
                self.holding = Duration::ZERO;
                // A member without a quorum keeps its failed claim, so that the backoff still applies.
                if self.no_commit < settings.loss_timeout {
                    self.gave_up = None;
                }
            }
            Some(_) => {}
        }
        if let Some(gave_up) = &mut self.gave_up {
            let limit = settings.loss_timeout + settings.claim_timeout;
            gave_up.since = count(gave_up.since, self.step, limit);
        }
        self.unreadable = match evidence::unreadable_peer(seen) {
            Some(_) => count(self.unreadable, self.step, settings.claim_timeout),
            None => Duration::ZERO,
        };
    }
}

/// Whether the cluster identity, read locally or from a member, shows that this generation is still below its initial
/// size.
fn came_early(seen: &Observation) -> bool {
    let Some(label) = &seen.disk.label else {
        return false;
    };
    let own = match &seen.child {
        Child::Running(Observed::Known(qdrant)) => {
            qdrant.cluster_identity.known().and_then(Option::as_ref)
        }
        _ => None,
    };
    let theirs = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task {
            cluster_identity, ..
        } => cluster_identity.as_ref(),
        _ => None,
    });
    own.into_iter().chain(theirs).any(|cluster_identity| {
        cluster_identity.generation == label.generation && !cluster_identity.complete
    })
}

/// The recent DNS responses.
///
/// A response may be stale. If it lists this task, it is newer than this task's registration, so it also lists every
/// task registered earlier. If it has fewer than eight addresses, it is not truncated. If no response meets both
/// conditions, the responses must instead stay stable for a while.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DnsMemory {
    answers: VecDeque<BTreeSet<IpAddr>>,
    /// All addresses in recent DNS responses, with their ages. A single response is not enough for a service with more
    /// than seven tasks.
    listed: BTreeMap<IpAddr, Duration>,
    /// The addresses in all responses since the last one that was complete. Each of those responses is a random sample,
    /// so an address that returns after a long absence is not new.
    sampled: BTreeSet<IpAddr>,
    /// How long lookups have succeeded without interruption and without a new address.
    stable: Duration,
}

impl DnsMemory {
    fn observe(&mut self, settings: &Settings, step: Option<Duration>, dns: &Dns) {
        let (Some(step), Dns::Arrived(answer)) = (step, dns) else {
            *self = Self::default();
            return;
        };
        self.listed.values_mut().for_each(|age| *age += step);
        self.listed.retain(|_, age| *age <= settings.dns_settle);
        // The first DNS response resets the stability timer, just as a new address does.
        let mut new = self.answers.is_empty();
        for address in answer {
            let is_listed = self.listed.insert(*address, Duration::ZERO).is_some();
            new |= !is_listed && !self.sampled.contains(address);
        }
        match answer.len() < DNS_LIMIT {
            true => self.sampled.clear(),
            false => self.sampled.extend(answer),
        }
        self.stable = if new {
            Duration::ZERO
        } else {
            count(self.stable, step, settings.dns_settle)
        };
        if self.answers.len() >= DNS_ANSWERS {
            self.answers.pop_front();
        }
        self.answers.push_back(answer.clone());
    }

    /// Whether only a few more DNS responses are needed, so that the next lookup should follow without delay.
    pub fn arriving(&self) -> bool {
        (1..DNS_ANSWERS).contains(&self.answers.len())
    }

    /// Returns the addresses to probe before bootstrapping, or why DNS cannot be trusted yet.
    pub fn settled(&self, settings: &Settings, now: &Dns) -> Result<BTreeSet<IpAddr>, Obstacle> {
        match now {
            Dns::NotConfigured => return Ok(BTreeSet::new()),
            Dns::Failed(why) => return Err(why.clone().into()),
            Dns::Arrived(_) => {}
        }
        if self.answers.len() < DNS_ANSWERS {
            return Err(format!(
                "received {} of {DNS_ANSWERS} DNS responses",
                self.answers.len()
            )
            .into());
        }
        let whole_and_lists_us = self
            .answers
            .iter()
            .any(|a| a.len() < DNS_LIMIT && a.contains(&settings.address));
        if whole_and_lists_us {
            return Ok(self.answers.iter().flatten().copied().collect());
        }
        if self.stable < settings.dns_settle {
            return Err(format!(
                "no complete DNS response lists this task's address; stable for {:.1} of {} s",
                self.stable.as_secs_f64(),
                settings.dns_settle.as_secs_f64()
            )
            .into());
        }
        Ok(self.listed.keys().copied().collect())
    }
}

/// Tracks how long the lease of the highest open claim has gone without renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClaimWatch {
    watched: Option<(u64, Token, Option<u64>)>,
    unmoved: Duration,
}

impl ClaimWatch {
    fn observe(&mut self, settings: &Settings, step: Option<Duration>, store: &Observed<Store>) {
        let now = store
            .known()
            .and_then(Store::undecided)
            .map(|(n, undecided)| (n, undecided.claim.token.clone(), undecided.lease));
        match (step, now) {
            (Some(step), Some(now)) if self.watched.as_ref() == Some(&now) => {
                self.unmoved = count(self.unmoved, step, settings.claim_timeout);
            }
            (_, now) => {
                *self = Self {
                    watched: now,
                    unmoved: Duration::ZERO,
                }
            }
        }
    }

    /// Whether the lease has not been renewed for the claim timeout.
    pub(crate) fn expired(&self, settings: &Settings) -> bool {
        self.watched.is_some() && self.unmoved >= settings.claim_timeout
    }
}

/// The timers that run while this peer may have been removed without its knowledge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MembershipDoubt {
    /// How long the membership has been in doubt.
    pub lasted: Duration,
    /// How long a majority has continuously listed this peer.
    pub listed: Duration,
}
