//! The decisions of an empty task: join the existing cluster, wait for another task's claim, or bootstrap a cluster.

use core::net::IpAddr;
use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::ids::{GenerationId, TaskId};
use crate::membership::evidence;
use crate::membership::may_bootstrap::{self, ClaimRefusal};
use crate::membership::memory::{FailedClaim, MembershipState, advance_capped};
use crate::observation::{Observation, Probe, QdrantProcess};
use crate::observed::Observed;
use crate::records::{Admission, AdmissionKind, ClusterIdentity, NodeState};
use crate::settings::{LEADER_WAIT_BEFORE_JOIN, Settings};

/// Decides the next action of an empty task, whose disk does not belong to any generation yet.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
) -> Decision {
    match join_target(settings, observation, None) {
        JoinTarget::ClusterIdentityConflict(alarm) => {
            Decision::wait(Phase::NeedsOperator, Reason::SeeAlarm).with_alarm(alarm)
        }
        JoinTarget::Joinable(formed) => join(memory, settings, observation, formed),
        JoinTarget::NoMemberReachable => wait_or_claim_generation(settings, memory, observation),
    }
}

/// The cluster that a task can join, if any.
pub(crate) enum JoinTarget<'a> {
    /// A generation with confirmed members and no conflicting evidence.
    Joinable(&'a ClusterIdentity),
    /// No confirmed member of the current generation is reachable.
    NoMemberReachable,
    /// Confirmed members contradict each other or the store.
    ClusterIdentityConflict(Alarm),
}

/// Selects the generation to join from the confirmed members and checks it against the store. If `only` is set, no
/// other generation qualifies.
pub(crate) fn join_target<'a>(
    settings: &Settings,
    observation: &'a Observation,
    only: Option<&GenerationId>,
) -> JoinTarget<'a> {
    let confirmed = evidence::confirmed_members(settings, observation);
    let best = match evidence::highest_generation(&confirmed) {
        Ok(Some(best)) => best,
        Ok(None) => return JoinTarget::NoMemberReachable,
        Err(what) => {
            return JoinTarget::ClusterIdentityConflict(Alarm::ClusterIdentityConflict(
                what.into(),
            ));
        }
    };
    if let Observed::Known(store) = &observation.store
        && may_bootstrap::foreign_store_alarm(settings, store).is_none()
    {
        // A wiped store has no identity, and live members take precedence over it (R2).
        if let Some(identity) = &store.identity
            && identity.store_id != best.store_id
        {
            return JoinTarget::ClusterIdentityConflict(Alarm::ClusterIdentityConflict(format!(
                "the store belongs to cluster {}, but a node of cluster {} is reachable",
                identity.store_id, best.store_id
            )));
        }
        if let Some(formed) = store.current_cluster_identity() {
            if formed.generation.number > best.generation.number {
                return JoinTarget::NoMemberReachable;
            }
            if formed.generation.number == best.generation.number
                && formed.generation != best.generation
            {
                return JoinTarget::ClusterIdentityConflict(Alarm::ClusterIdentityConflict(
                    format!(
                        "the store has generation {}, but a node reports {}",
                        formed.generation, best.generation
                    ),
                ));
            }
        }
    }
    if only.is_some_and(|only| *only != best.generation) {
        return JoinTarget::NoMemberReachable;
    }
    JoinTarget::Joinable(best)
}

/// Starts Qdrant with a confirmed member of this generation as its bootstrap peer, using a different one on each retry.
pub(crate) fn join(
    memory: &mut MembershipState,
    settings: &Settings,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    if let QdrantProcess::Backoff(why) = &observation.qdrant_process {
        return Decision::wait(Phase::Joining, Reason::QdrantRestartBackoff(why.clone()))
            .with_state(NodeState::Joining);
    }
    if let Err(why) = admitted(settings, observation, formed) {
        return Decision::wait(Phase::Joining, why);
    }
    let Some((via, uri, formed)) = member_to_join_through(memory, settings, observation, formed)
    else {
        return Decision::wait(Phase::Joining, Reason::NoLeader).with_state(NodeState::Joining);
    };
    let action = Action::StartJoiner { formed, via, uri };
    Decision::act(Phase::Joining, action, Reason::JoiningThroughMember(via))
        .with_state(NodeState::Joining)
}

/// Picks the member to join through, rotating on each retry, and returns its address, URI and cluster identity.
/// Returns `None` while waiting for an election.
pub(crate) fn member_to_join_through(
    memory: &mut MembershipState,
    settings: &Settings,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Option<(IpAddr, String, ClusterIdentity)> {
    let confirmed = evidence::confirmed_members(settings, observation);
    let (leaders, others): (Vec<_>, Vec<_>) = confirmed
        .iter()
        .filter(|(_, (_, other))| other.generation == formed.generation)
        .partition(|(_, (report, _))| report.is_leader);
    // Without a leader a join blocks for ten seconds, so wait for an election first.
    memory.leaderless_for = match leaders.is_empty() {
        true => advance_capped(
            memory.leaderless_for,
            memory.timer_step,
            LEADER_WAIT_BEFORE_JOIN,
        ),
        false => Duration::ZERO,
    };
    let peers = match leaders.is_empty() && memory.leaderless_for >= LEADER_WAIT_BEFORE_JOIN {
        true => others,
        false => leaders,
    };
    let turn = usize::from(memory.join_attempts) % peers.len().max(1);
    let (via, (report, formed)) = peers.get(turn)?;
    memory.join_attempts = (memory.join_attempts + 1) % 64;
    Some((**via, report.peer_uri.clone(), (*formed).clone()))
}

/// Checks that the controller has admitted this task. Reads the admission from the leader, or from any member if there
/// is no leader. No admission is needed until the cluster has reached its initial size.
fn admitted(
    settings: &Settings,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Result<(), Reason> {
    let confirmed = evidence::confirmed_members(settings, observation);
    let mut members: Vec<_> = confirmed
        .iter()
        .filter(|(_, (_, other))| other.generation == formed.generation)
        .collect();
    if !members
        .iter()
        .any(|(_, (_, formed))| formed.reached_initial_size)
    {
        return Ok(());
    }
    if members.iter().any(|(_, (report, _))| report.is_leader) {
        members.retain(|(_, (report, _))| report.is_leader);
    }
    // Only a task outside Raft is ever admitted. This one was added before its Qdrant had stored anything.
    if let Some(peer) = observation.disk.peer_id
        && (members.iter()).any(|(_, (it, _))| it.is_leader && it.raft_peers.contains(&peer))
    {
        return Ok(());
    }
    let orders = members
        .iter()
        .filter_map(|(address, _)| match observation.probes.get(*address) {
            Some(Probe::Reported { orders, .. }) => orders.as_ref(),
            _ => None,
        });
    let grants: Vec<Option<&Admission>> = orders.map(|orders| orders.admission.as_ref()).collect();
    let ours = |grant: &Admission| grant.kind == AdmissionKind::Join && grant.task == settings.task;
    match grants.first() {
        None => Err(Reason::AdmissionUnreadable),
        Some(_) if grants.iter().flatten().any(|grant| ours(grant)) => Ok(()),
        Some(other) => Err(Reason::NotAdmitted(other.cloned())),
    }
}

/// Uses the store to decide whether an empty task that found no member to join should wait or claim the next
/// generation.
pub(crate) fn wait_or_claim_generation(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
) -> Decision {
    let store = match &observation.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => {
            return Decision::wait(Phase::Waiting, Reason::StoreUnreadable(why.clone()));
        }
    };
    if let Some(alarm) = may_bootstrap::foreign_store_alarm(settings, store) {
        return Decision::wait(Phase::NeedsOperator, Reason::SeeAlarm).with_alarm(alarm);
    }
    let alarm = inconclusive_probe_alarm(settings, memory, observation);
    if let Some((number, claim)) = store.open_claim() {
        let mut decision = watch_claim(settings, memory, number, &claim.claim.task);
        decision.alarms.extend(alarm);
        return decision;
    }
    if let Some((address, what)) = evidence::find_inconclusive_probe(observation) {
        let reason = Reason::NodeReportUnreadable(address, what.to_owned());
        let mut decision = Decision::wait(Phase::Waiting, reason);
        decision.alarms.extend(alarm);
        return decision;
    }
    let previous = store
        .current_cluster_identity()
        .map(|formed| formed.generation.clone());
    match may_bootstrap::may_bootstrap(settings, memory, observation, store, previous.as_ref()) {
        Ok(_) if let Some(gave_up) = others_first(settings, memory) => {
            let reason = Reason::BackoffAfterFailedClaim(gave_up.reason.clone());
            Decision::wait(Phase::Waiting, reason)
                .with_alarm(Alarm::BootstrapFails(gave_up.reason.clone()))
        }
        Ok(allowed) => {
            let action = Action::ClaimBootstrap {
                number: store.next_generation_number(),
                previous,
                mode: allowed.mode,
            };
            let mut decision = Decision::act(Phase::Bootstrapping, action, allowed.reason)
                .with_state(NodeState::Claiming);
            decision.alarms.extend(allowed.alarm);
            decision
        }
        Err(ClaimRefusal::Never(why)) => {
            Decision::wait(Phase::Waiting, Reason::ClaimNoLongerAllowed(why))
        }
        Err(ClaimRefusal::NotYet(reason, alarm)) => {
            let phase = match (&reason, &alarm) {
                (_, Some(_)) => Phase::NeedsOperator,
                (Reason::DnsNotSettled(_), _) => Phase::Discovering,
                _ => Phase::Waiting,
            };
            let mut decision = Decision::wait(phase, reason);
            decision.alarms.extend(alarm.map(|alarm| *alarm));
            decision
        }
    }
}

/// Raises an alarm if a probe stays inconclusive for the claim timeout. Probes are briefly inconclusive whenever a task
/// starts or stops.
pub(crate) fn inconclusive_probe_alarm(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
) -> Option<Alarm> {
    let (address, what) = evidence::find_inconclusive_probe(observation)?;
    (memory.probes_inconclusive_for >= settings.claim_timeout)
        .then(|| Alarm::NodeReportUnreadable(format!("{address}: {what}")))
}

/// Returns this task's failed claim while it is backing off to let other tasks try.
fn others_first<'a>(settings: &Settings, memory: &'a MembershipState) -> Option<&'a FailedClaim> {
    let gave_up = memory.last_failed_claim.as_ref()?;
    (gave_up.time_since_failure < settings.claim_timeout).then_some(gave_up)
}

/// Waits for an active claimant, and abandons the claim of one that has stopped renewing its lease (R5).
fn watch_claim(
    settings: &Settings,
    memory: &MembershipState,
    number: u64,
    task: &TaskId,
) -> Decision {
    // Abandoning the claim is safe regardless of which generation it follows, because it was never formed and so has
    // served no clients.
    if memory.claim_lease_timer.expired(settings) {
        let why = format!(
            "the claim's lease has not been renewed for {} s",
            settings.claim_timeout.as_secs_f64()
        );
        return Decision::act(
            Phase::Waiting,
            Action::AbandonClaim { number, why },
            Reason::ClaimLeaseExpired(task.clone(), number),
        );
    }
    Decision::wait(
        Phase::Waiting,
        Reason::BootstrapInProgress(task.clone(), number),
    )
}
