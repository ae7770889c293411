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
use crate::membership::unreachable_timer::LivenessEvidence;
use crate::observation::{Dns, LogPosition, Observation, Probe, QdrantProcess, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::settings::{DNS_RESPONSES_TO_BOOTSTRAP, MAX_ADDRESSES_PER_DNS_RESPONSE, Settings};

pub use crate::membership::unreachable_timer::UnreachableTimer;
pub(crate) use crate::membership::unreachable_timer::advance_capped;

/// The state kept between iterations. It is not persisted, so a new process starts with the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MembershipState {
    pub dns: RecentDnsResponses,
    /// How long all members of the highest formed generation have been unreachable.
    pub total_loss_timer: UnreachableTimer,
    /// How long the missing peers of this task's own generation have been unreachable (R8).
    pub quorum_loss_timer: UnreachableTimer,
    /// How long the lease of the highest claim has gone without renewal.
    pub claim_lease_timer: ClaimLeaseTimer,
    /// The time that the last iteration added to each timer; zero if too much time passed between iterations.
    pub timer_step: Duration,
    /// How long this node has gone without a Raft commit.
    pub without_commit_for: Duration,
    /// The end of the write log when it was last read, unless the store has lost it since.
    pub(crate) log_end: Option<LogPosition>,
    /// How many times Qdrant's consensus thread has stopped with no stable period in between.
    pub(crate) consensus_stop_count: u8,
    /// How long Qdrant's consensus thread has run since it last stopped or lost its leader.
    pub consensus_stable_for: Duration,
    /// Why this disk's peer must not run again. Kept until the disk is wiped or quarantined, or a removal proves false.
    pub must_not_run_reason: Option<QdrantMustNotRun>,
    /// How long this task has held its claim without being able to form it.
    pub claim_held_for: Duration,
    /// This task's last failed claim, which delays its next one. Kept until the task belongs to a cluster.
    pub(crate) last_failed_claim: Option<FailedClaim>,
    /// How long this task has not been a working member.
    pub(crate) not_a_member_for: Duration,
    /// How long this peer has been missing from the Raft configuration of a majority of the members.
    pub missing_from_raft_for: Duration,
    /// Whether other members have listed this peer in their Raft configuration before.
    pub was_in_raft: bool,
    /// Set while this peer may have been removed without its knowledge. Qdrant is suspended until that is resolved.
    pub suspected_removal: Option<SuspectedRemoval>,
    /// How long probes of at least one address have been inconclusive.
    pub probes_inconclusive_for: Duration,
    /// Whether the local data was confirmed to belong to the cluster since this process started or was last paused.
    pub is_membership_verified: bool,
    /// Whether the data is being quarantined because the cluster does not need it.
    pub(crate) is_quarantining: bool,
    /// Whether the task has become ready. It then stays ready as long as it keeps its data.
    pub has_become_ready: bool,
    /// The task is starting over with an empty disk and must be admitted again before it is ready. Earlier readiness
    /// must not carry over: a newly joined Qdrant accepts writes before it has learned the replica placement, and such
    /// writes were observed to miss replicas.
    pub needs_readmission: bool,
    /// The task joined before the cluster reached its initial size, so it needs no permission to serve.
    pub joined_before_initial_size: bool,
    /// How long members have been reachable without a leader.
    pub leaderless_for: Duration,
    /// The number of join attempts, used to rotate through the peers.
    pub join_attempts: u8,
    /// How long all higher-priority peers have reported that they cannot start quorum recovery.
    pub others_cannot_claim_for: Duration,
    /// The members whose replicas may replace the local ones after a rejoin, and how long that set has been stable.
    pub stable_members_after_rejoin: Option<(BTreeSet<PeerId>, Duration)>,
    /// How long this task has waited for another peer to rejoin first after a quorum recovery.
    pub rejoin_queued_for: Duration,
}

/// The time between two observations, by this task's own monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ElapsedTime {
    /// The total interval; zero for the first observation.
    pub total: Duration,
    /// The longest part of the interval during which this process was paused.
    pub longest_freeze: Duration,
}

/// Why this process must not start Qdrant on the current data again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QdrantMustNotRun {
    PeerRemoved(String),
    /// Qdrant's consensus cannot run, or its view of the replica states cannot be corrected.
    ConsensusBroken(String),
    /// Qdrant reports a different generation than the one recorded on its disk.
    GenerationMismatch(String),
}

/// A claim that this task abandoned because it could not form it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailedClaim {
    pub reason: String,
    /// The time since the failure, capped at the loss timeout plus the claim timeout.
    pub time_since_failure: Duration,
}

impl FailedClaim {
    pub(crate) fn new(reason: String) -> Self {
        Self {
            reason,
            time_since_failure: Duration::ZERO,
        }
    }
}

impl MembershipState {
    /// Lets a Qdrant that failed on its data start again, after an operator's remedy. A removed peer stays fenced.
    pub fn allow_restart_after_rescue(&mut self) {
        self.consensus_stop_count = 0;
        (self.must_not_run_reason)
            .take_if(|verdict| matches!(verdict, QdrantMustNotRun::ConsensusBroken(_)));
    }

    /// Whether other members have ever listed this peer: during this process, or earlier, if the disk shows that it
    /// was admitted to serve.
    pub(crate) fn was_ever_in_raft(&self, observation: &Observation) -> bool {
        self.was_in_raft || (observation.disk.was_ready && !self.needs_readmission)
    }

    /// Updates all timers from one observation.
    pub fn observe(&mut self, settings: &Settings, passed: ElapsedTime, observation: &Observation) {
        // Time during which this task was paused, or its iteration was stalled, must not count against other tasks.
        let step = (passed.total <= settings.max_iteration_gap).then_some(passed.total);
        // A paused task may have been declared dead and must verify its data again. A task that only waited for a slow
        // store remained reachable.
        let slept = passed.longest_freeze > settings.generation_loss_timeout / 2;
        if slept {
            self.is_membership_verified = false;
        }
        if passed.longest_freeze >= settings.suspect_removal_after_freeze {
            self.suspected_removal = Some(SuspectedRemoval::default());
        }
        self.timer_step = step.unwrap_or_default();
        // DNS responses stay valid through slow iterations. Only a long pause invalidates them.
        let awake = (!slept).then_some(passed.total);
        self.dns.observe(settings, awake, &observation.dns);
        self.claim_lease_timer
            .observe(settings, step, &observation.store);
        let total = LivenessEvidence::of_total_loss(settings, observation);
        self.total_loss_timer.observe(settings, step, total);
        // Run the timer for the missing peers concurrently with `no_commit`, so that the two timeouts do not add up.
        match missing_peers::is_quorum_loss_suspected(
            settings,
            self.without_commit_for,
            observation,
        ) {
            true => {
                let watched = missing_peers::evidence_about_missing_peers(settings, observation);
                self.quorum_loss_timer.observe(settings, step, watched);
            }
            false => self.quorum_loss_timer = UnreachableTimer::default(),
        }
        if let Observed::Known(store) = &observation.store {
            if let Some(Observed::Known(end)) = &store.log_end {
                self.log_end = Some(end.clone());
            }
            self.log_end
                .take_if(|_| store.has_backups == Some(false) && !store.has_only_write_log);
        }
        self.others_cannot_claim_for =
            match missing_peers::no_higher_priority_peer_can_claim(settings, observation)
                && step.is_some()
            {
                true => advance_capped(
                    self.others_cannot_claim_for,
                    self.timer_step,
                    settings.generation_loss_timeout,
                ),
                false => Duration::ZERO,
            };
        if observation
            .disk
            .label
            .as_ref()
            .is_none_or(|s| s.pending_rejoin.is_none())
        {
            self.stable_members_after_rejoin = None;
        }
        if step.is_none() {
            self.without_commit_for = Duration::ZERO;
            self.missing_from_raft_for = Duration::ZERO;
            self.claim_held_for = Duration::ZERO;
            self.leaderless_for = Duration::ZERO;
            self.rejoin_queued_for = Duration::ZERO;
        }
        self.joined_before_initial_size &= observation.disk.label.is_some();
        self.joined_before_initial_size |= came_early(observation);
        match &observation.disk.label {
            None => {
                // Data quarantined for a newer generation may hold a shard's only replica, so the task stays ready.
                if self.is_quarantining || !observation.disk.has_quarantined_data {
                    (self.has_become_ready, self.needs_readmission) = (false, true);
                }
                self.is_quarantining = false;
                self.must_not_run_reason = None;
                self.suspected_removal = None;
                self.consensus_stop_count = 0;
                self.without_commit_for = Duration::ZERO;
                self.missing_from_raft_for = Duration::ZERO;
                self.was_in_raft = false;
                self.is_membership_verified = false;
                self.claim_held_for = Duration::ZERO;
            }
            Some(label) if label.claimed_generation().is_none() => {
                self.claim_held_for = Duration::ZERO;
                // A member without a quorum keeps its failed claim, so that the backoff still applies.
                if self.without_commit_for < settings.generation_loss_timeout {
                    self.last_failed_claim = None;
                }
            }
            Some(_) => {}
        }
        if let Some(gave_up) = &mut self.last_failed_claim {
            let limit = settings.generation_loss_timeout + settings.claim_timeout;
            gave_up.time_since_failure =
                advance_capped(gave_up.time_since_failure, self.timer_step, limit);
        }
        self.probes_inconclusive_for = match evidence::find_inconclusive_probe(observation) {
            Some(_) => advance_capped(
                self.probes_inconclusive_for,
                self.timer_step,
                settings.claim_timeout,
            ),
            None => Duration::ZERO,
        };
    }
}

/// Whether the leader's cluster identity shows that this generation is still below its initial size. Only the leader's
/// counts: a node that joins later replays Raft's log, and shows that state too for a moment.
fn came_early(observation: &Observation) -> bool {
    let Some(label) = &observation.disk.label else {
        return false;
    };
    let own = match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader => {
            qdrant.cluster_identity.known().and_then(Option::as_ref)
        }
        _ => None,
    };
    let theirs = observation.probes.values().filter_map(|probe| match probe {
        Probe::Reported {
            report,
            cluster_identity,
            ..
        } if report.is_leader => cluster_identity.as_ref(),
        _ => None,
    });
    own.into_iter().chain(theirs).any(|cluster_identity| {
        cluster_identity.generation == label.generation && !cluster_identity.reached_initial_size
    })
}

/// The recent DNS responses.
///
/// A response may be stale. If it lists this task, it is newer than this task's registration, so it also lists every
/// task registered earlier. If it has fewer than eight addresses, it is not truncated. If no response meets both
/// conditions, the responses must instead stay stable for a while.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RecentDnsResponses {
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

impl RecentDnsResponses {
    fn observe(&mut self, settings: &Settings, step: Option<Duration>, dns: &Dns) {
        let (Some(step), Dns::Resolved(answer)) = (step, dns) else {
            *self = Self::default();
            return;
        };
        self.listed.values_mut().for_each(|age| *age += step);
        self.listed
            .retain(|_, age| *age <= settings.dns_settle_time);
        // The first DNS response resets the stability timer, just as a new address does.
        let mut new = self.answers.is_empty();
        for address in answer {
            let is_listed = self.listed.insert(*address, Duration::ZERO).is_some();
            new |= !is_listed && !self.sampled.contains(address);
        }
        match answer.len() < MAX_ADDRESSES_PER_DNS_RESPONSE {
            true => self.sampled.clear(),
            false => self.sampled.extend(answer),
        }
        self.stable = if new {
            Duration::ZERO
        } else {
            advance_capped(self.stable, step, settings.dns_settle_time)
        };
        if self.answers.len() >= DNS_RESPONSES_TO_BOOTSTRAP {
            self.answers.pop_front();
        }
        self.answers.push_back(answer.clone());
    }

    /// Whether only a few more DNS responses are needed, so that the next lookup should follow without delay.
    pub fn is_almost_settled(&self) -> bool {
        (1..DNS_RESPONSES_TO_BOOTSTRAP).contains(&self.answers.len())
    }

    /// Returns the addresses to probe before bootstrapping, or why DNS cannot be trusted yet.
    pub fn settled_addresses(
        &self,
        settings: &Settings,
        now: &Dns,
    ) -> Result<BTreeSet<IpAddr>, Obstacle> {
        match now {
            Dns::NotConfigured => return Ok(BTreeSet::new()),
            Dns::Failed(why) => return Err(why.clone().into()),
            Dns::Resolved(_) => {}
        }
        if self.answers.len() < DNS_RESPONSES_TO_BOOTSTRAP {
            return Err(format!(
                "received {} of {DNS_RESPONSES_TO_BOOTSTRAP} DNS responses",
                self.answers.len()
            )
            .into());
        }
        let complete_and_lists_us = self
            .answers
            .iter()
            .any(|a| a.len() < MAX_ADDRESSES_PER_DNS_RESPONSE && a.contains(&settings.address));
        if complete_and_lists_us {
            return Ok(self.answers.iter().flatten().copied().collect());
        }
        if self.stable < settings.dns_settle_time {
            return Err(format!(
                "no complete DNS response lists this node's address; stable for {:.1} of {} s",
                self.stable.as_secs_f64(),
                settings.dns_settle_time.as_secs_f64()
            )
            .into());
        }
        Ok(self.listed.keys().copied().collect())
    }
}

/// Tracks how long the lease of the highest open claim has gone without renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClaimLeaseTimer {
    watched: Option<(u64, Token, Option<u64>)>,
    unmoved: Duration,
}

impl ClaimLeaseTimer {
    fn observe(&mut self, settings: &Settings, step: Option<Duration>, store: &Observed<Store>) {
        let now = store
            .known()
            .and_then(Store::open_claim)
            .map(|(n, undecided)| (n, undecided.claim.token.clone(), undecided.lease_heartbeat));
        match (step, now) {
            (Some(step), Some(now)) if self.watched.as_ref() == Some(&now) => {
                self.unmoved = advance_capped(self.unmoved, step, settings.claim_timeout);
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
pub struct SuspectedRemoval {
    pub suspected_for: Duration,
    /// How long a majority has continuously listed this peer.
    pub in_raft_for: Duration,
}
