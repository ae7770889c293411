//! What a task remembers between two rounds: how long things have lasted. A gap between rounds
//! resets it.
//!
//! All durations are sums of the time between this task's own rounds. Clocks of two machines are
//! never compared (rule R5).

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

/// Everything remembered. A new process starts with the default: nothing was ever observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TaskMemory {
    /// The last DNS answers.
    pub dns: DnsMemory,
    /// How long the members of the highest formed generation have been silent.
    pub silence: Silence,
    /// How long the peers of our own generation that do not answer have been silent (R8).
    pub majority: Silence,
    /// How long the lease of the highest claim has not moved.
    pub claim: ClaimWatch,
    /// The time that the last observation added to every count; zero after a gap.
    pub step: Duration,
    /// How long our own consensus has not committed.
    pub no_commit: Duration,
    /// How often consensus has ended in our Qdrant without a calm time between.
    pub(crate) consensus_stops: u8,
    /// How long our consensus has gone on since it last ended or lost its leader.
    pub calm: Duration,
    /// Why the peer of this disk must not run again; kept until the disk is freed.
    pub verdict: Option<MustNotRun>,
    /// How long our claim has stood without our being able to form it.
    pub holding: Duration,
    /// A claim of ours came to nothing here: others go first. Kept until we belong to a cluster.
    pub(crate) gave_up: Option<FailedClaim>,
    /// How long this task has not been a member that works.
    pub(crate) adrift: Duration,
    /// How long a majority has not listed our peer.
    pub unlisted: Duration,
    /// The others have listed our peer before.
    pub listed: bool,
    /// The others may have removed our peer without its knowledge; until they say otherwise its
    /// Qdrant is suspended.
    pub doubt: Option<MembershipDoubt>,
    /// How long somebody has been alive whom we cannot read.
    pub unreadable: Duration,
    /// Our data was found to be the cluster's since this process began, or last slept.
    pub verified: bool,
    /// Our data was to be quarantined because the cluster needs nothing of it.
    pub(crate) gave_up_data: bool,
    /// Readiness was given; it stays as long as the data does.
    pub ready: bool,
    /// Nothing is here that anybody could miss: this task begins anew, and is ready when it is
    /// admitted to serve again. A Qdrant that has just joined takes writes before it has read who
    /// holds what, so that they miss copies (measured); traffic must not come to it for an earlier
    /// life's sake.
    pub anew: bool,
    /// We came to our generation before its first formation was complete: nobody of those waits to
    /// be admitted to serve.
    pub early: bool,
    /// How long members have answered and none of them led.
    pub leaderless: Duration,
    /// Joins begun, to go round the peers.
    pub joins: u8,
    /// How long every survivor that is before us has said that it cannot claim.
    pub deferred: Duration,
    /// The members whose copies may stand in for ours, and how long they have been the same.
    pub settled: Option<(BTreeSet<PeerId>, Duration)>,
    /// How long another survivor has rejoined before us.
    pub queued: Duration,
}

/// The time between two observations, by this task's own monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ElapsedTime {
    /// All of it; zero for the first observation.
    pub time: Duration,
    /// The longest part in which this process did not run.
    pub asleep: Duration,
}

/// Why the peer of this disk must not run again in this process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MustNotRun {
    /// The cluster goes on without it.
    Removed(String),
    /// Its consensus cannot run, or its view of the cluster cannot be corrected.
    Stopped(String),
    /// Its Qdrant belongs to another generation than its disk.
    Broken(String),
}

/// A claim that this task gave up because it could not be formed here.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailedClaim {
    /// Why, for people.
    pub why: String,
    /// How long ago, up to loss and claim time-out together.
    pub since: Duration,
}

impl FailedClaim {
    /// Just now.
    pub(crate) fn new(why: String) -> Self {
        Self {
            why,
            since: Duration::ZERO,
        }
    }
}

impl TaskMemory {
    /// The others have listed us: in the life of this process, or before it, when we were admitted
    /// to serve with what is on the disk.
    pub(crate) fn was_listed(&self, seen: &Observation) -> bool {
        self.listed || (seen.disk.served && !self.anew)
    }

    /// Takes in one observation.
    pub fn observe(&mut self, settings: &Settings, passed: ElapsedTime, seen: &Observation) {
        // A pause of the whole task must not count as silence of the others, nor must a round that
        // was held up so long that much of it was not seen.
        let step = (passed.time <= settings.gap).then_some(passed.time);
        // Whoever slept may have been given up by the others; whoever waited for a slow store was
        // there for them.
        let slept = passed.asleep > settings.loss_timeout / 2;
        if slept {
            self.verified = false;
        }
        if passed.asleep >= settings.sleep {
            self.doubt = Some(MembershipDoubt::default());
        }
        self.step = step.unwrap_or_default();
        // An answer proves what it proves however slowly it came; only a long sleep ends that.
        let awake = (!slept).then_some(passed.time);
        self.dns.observe(settings, awake, &seen.dns);
        self.claim.observe(settings, step, &seen.store);
        let total = SilenceEvidence::of_total_loss(settings, seen);
        self.silence.observe(settings, step, total);
        // Counted beside the doubt about our own consensus, so that neither waits for the other.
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
                // What was quarantined for a newer generation may be the only copy of something.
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
                // A member whose quorum is lost may have a claim behind it.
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

/// The cluster identity of our generation, in our own key map or a member's, does not call it
/// complete.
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

/// The last DNS answers.
///
/// An answer is a snapshot of some moment in the past. One that lists ourselves is younger than
/// our own registration, so it also lists everybody who was registered before us; one with fewer
/// than eight addresses is whole. Where neither can be had, time has to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DnsMemory {
    answers: VecDeque<BTreeSet<IpAddr>>,
    /// Listed lately, and how long ago: the union for services with more than seven tasks.
    listed: BTreeMap<IpAddr, Duration>,
    /// How long answers have arrived without interruption and without a new address.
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
        // The time before the first answer is not time in which answers arrived.
        let mut new = self.answers.is_empty();
        for address in answer {
            new |= self.listed.insert(*address, Duration::ZERO).is_none();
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

    /// Answers arrive and a few more are needed: not worth a pause.
    pub fn arriving(&self) -> bool {
        (1..DNS_ANSWERS).contains(&self.answers.len())
    }

    /// The addresses that founding must ask, or why DNS is not enough yet.
    pub fn settled(&self, settings: &Settings, now: &Dns) -> Result<BTreeSet<IpAddr>, Obstacle> {
        match now {
            Dns::NotConfigured => return Ok(BTreeSet::new()),
            Dns::Failed(why) => return Err(why.clone().into()),
            Dns::Arrived(_) => {}
        }
        if self.answers.len() < DNS_ANSWERS {
            return Err(format!(
                "{} of {DNS_ANSWERS} answers have arrived",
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
                "no complete answer lists our own address; unchanged for {:.1} of {} s",
                self.stable.as_secs_f64(),
                settings.dns_settle.as_secs_f64()
            )
            .into());
        }
        Ok(self.listed.keys().copied().collect())
    }
}

/// How long the lease of the highest undecided claim has not moved.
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

    /// The claim has shown no life for the claim time-out.
    pub(crate) fn expired(&self, settings: &Settings) -> bool {
        self.watched.is_some() && self.unmoved >= settings.claim_timeout
    }
}

/// How far the doubt is cleared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MembershipDoubt {
    /// For how long it has lasted.
    pub lasted: Duration,
    /// For how long a majority has listed us.
    pub listed: Duration,
}
