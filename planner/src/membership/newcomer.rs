//! Decides for an empty task: join the cluster that is there, wait for a founder at work, or found
//! one.

use core::net::IpAddr;
use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::ids::{GenerationId, TaskId};
use crate::membership::evidence;
use crate::membership::may_found::{self, ClaimRefusal};
use crate::membership::memory::{FailedClaim, TaskMemory, count};
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::records::{ClusterIdentity, Grant, GrantKind, NodeState};
use crate::settings::{ELECTION, Settings};

/// Decides for a disk without a data label.
pub(crate) fn decide(settings: &Settings, memory: &mut TaskMemory, seen: &Observation) -> Decision {
    match join_target(settings, seen, None) {
        JoinTarget::Conflict(alarm) => {
            Decision::wait(Phase::Blocked, Reason::SeeAlarm).alarm(alarm)
        }
        JoinTarget::Join(formed) => join(memory, settings, seen, formed),
        JoinTarget::Nobody => without_peers(settings, memory, seen),
    }
}

/// Whom to join.
pub(crate) enum JoinTarget<'a> {
    /// A believed generation that nothing contradicts.
    Join(&'a ClusterIdentity),
    /// No believed peer of the generation that is the cluster.
    Nobody,
    /// Believed peers contradict each other or the store.
    Conflict(Alarm),
}

/// Which generation the believed peers offer, held against the store. `only` restricts it.
pub(crate) fn join_target<'a>(
    settings: &Settings,
    seen: &'a Observation,
    only: Option<&GenerationId>,
) -> JoinTarget<'a> {
    let believed = evidence::believed_peers(settings, seen);
    let best = match evidence::highest_generation(&believed) {
        Ok(Some(best)) => best,
        Ok(None) => return JoinTarget::Nobody,
        Err(what) => return JoinTarget::Conflict(Alarm::Contradiction(what.into())),
    };
    if let Observed::Known(store) = &seen.store
        && may_found::foreign_store(settings, store).is_none()
    {
        // An emptied store names nobody, and the living outrank it (R2).
        if let Some(identity) = &store.identity
            && identity.store_id != best.store_id
        {
            return JoinTarget::Conflict(Alarm::Contradiction(format!(
                "the store is of cluster {} and a peer of cluster {} answers",
                identity.store_id, best.store_id
            )));
        }
        if let Some(formed) = store.formed() {
            if formed.generation.number > best.generation.number {
                return JoinTarget::Nobody;
            }
            if formed.generation.number == best.generation.number
                && formed.generation != best.generation
            {
                return JoinTarget::Conflict(Alarm::Contradiction(format!(
                    "the store says generation {} and a peer says {}",
                    formed.generation, best.generation
                )));
            }
        }
    }
    if only.is_some_and(|only| *only != best.generation) {
        return JoinTarget::Nobody;
    }
    JoinTarget::Join(best)
}

/// Starts Qdrant with one of the believed peers of this generation as bootstrap, another at each
/// try.
pub(crate) fn join(
    memory: &mut TaskMemory,
    settings: &Settings,
    seen: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    if let Child::Resting(why) = &seen.child {
        return Decision::wait(Phase::Joining, Reason::Resting(why.clone()))
            .state(NodeState::Joining);
    }
    if let Err(why) = admitted(settings, seen, formed) {
        return Decision::wait(Phase::Joining, why);
    }
    let Some((via, uri, formed)) = member_to_join(memory, settings, seen, formed) else {
        return Decision::wait(Phase::Joining, Reason::NobodyLeads).state(NodeState::Joining);
    };
    let action = Action::StartJoiner { formed, via, uri };
    Decision::act(Phase::Joining, action, Reason::JoinThrough(via)).state(NodeState::Joining)
}

/// The believed peer of this generation to join through, another at each try: its address, its URI
/// and its cluster identity. `None` while an election is waited for.
pub(crate) fn member_to_join(
    memory: &mut TaskMemory,
    settings: &Settings,
    seen: &Observation,
    formed: &ClusterIdentity,
) -> Option<(IpAddr, String, ClusterIdentity)> {
    let believed = evidence::believed_peers(settings, seen);
    let (leaders, others): (Vec<_>, Vec<_>) = believed
        .iter()
        .filter(|(_, (_, other))| other.generation == formed.generation)
        .partition(|(_, (report, _))| report.leads);
    // A join that no leader takes hangs for ten seconds, so an election is waited for.
    memory.leaderless = match leaders.is_empty() {
        true => count(memory.leaderless, memory.step, ELECTION),
        false => Duration::ZERO,
    };
    let peers = match leaders.is_empty() && memory.leaderless >= ELECTION {
        true => others,
        false => leaders,
    };
    let turn = usize::from(memory.joins) % peers.len().max(1);
    let (via, (report, formed)) = peers.get(turn)?;
    memory.joins = (memory.joins + 1) % 64;
    Some((**via, report.uri.clone(), (*formed).clone()))
}

/// Whether the controller lets us in, as the members say: those that lead, else any. Before the
/// first formation is complete everybody comes as it likes.
fn admitted(
    settings: &Settings,
    seen: &Observation,
    formed: &ClusterIdentity,
) -> Result<(), Reason> {
    let believed = evidence::believed_peers(settings, seen);
    let mut members: Vec<_> = believed
        .iter()
        .filter(|(_, (_, other))| other.generation == formed.generation)
        .collect();
    if !members.iter().any(|(_, (_, formed))| formed.complete) {
        return Ok(());
    }
    if members.iter().any(|(_, (report, _))| report.leads) {
        members.retain(|(_, (report, _))| report.leads);
    }
    let orders = members
        .iter()
        .filter_map(|(address, _)| match seen.peers.get(*address) {
            Some(Probe::Task { orders, .. }) => orders.as_ref(),
            _ => None,
        });
    let grants: Vec<Option<&Grant>> = orders.map(|orders| orders.grant.as_ref()).collect();
    let ours = |grant: &Grant| grant.kind == GrantKind::Join && grant.task == settings.task;
    match grants.first() {
        None => Err(Reason::OrdersUnknown),
        Some(_) if grants.iter().flatten().any(|grant| ours(grant)) => Ok(()),
        Some(other) => Err(Reason::NotAdmitted(other.cloned())),
    }
}

/// Nobody to join: the store decides.
pub(crate) fn without_peers(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
) -> Decision {
    let store = match &seen.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => {
            return Decision::wait(Phase::Waiting, Reason::StoreUnknown(why.clone()));
        }
    };
    if let Some(alarm) = may_found::foreign_store(settings, store) {
        return Decision::wait(Phase::Blocked, Reason::SeeAlarm).alarm(alarm);
    }
    let alarm = unreadable_for_long(settings, memory, seen);
    if let Some((number, claim)) = store.undecided() {
        let mut decision = watch_claim(settings, memory, number, &claim.claim.task);
        decision.alarms.extend(alarm);
        return decision;
    }
    if let Some((address, what)) = evidence::unreadable_peer(seen) {
        let reason = Reason::CannotRead(address, what.to_owned());
        let mut decision = Decision::wait(Phase::Waiting, reason);
        decision.alarms.extend(alarm);
        return decision;
    }
    let previous = store.formed().map(|formed| formed.generation.clone());
    match may_found::may_found(settings, memory, seen, store, previous.as_ref()) {
        Ok(_) if let Some(gave_up) = others_first(settings, memory) => {
            let reason = Reason::OthersFirst(gave_up.why.clone());
            Decision::wait(Phase::Waiting, reason).alarm(Alarm::FoundingFails(gave_up.why.clone()))
        }
        Ok(allowed) => {
            let action = Action::Claim {
                number: store.next_number(),
                previous,
                mode: allowed.mode,
            };
            let mut decision =
                Decision::act(Phase::Founding, action, allowed.reason).state(NodeState::Claiming);
            decision.alarms.extend(allowed.alarm);
            decision
        }
        Err(ClaimRefusal::Never(why)) => {
            Decision::wait(Phase::Waiting, Reason::ClaimOvertaken(why))
        }
        Err(ClaimRefusal::NotYet(reason, alarm)) => {
            let phase = match (&reason, &alarm) {
                (_, Some(_)) => Phase::Blocked,
                (Reason::DnsNotSettled(_), _) => Phase::Discovering,
                _ => Phase::Waiting,
            };
            let mut decision = Decision::wait(phase, reason);
            decision.alarms.extend(alarm.map(|alarm| *alarm));
            decision
        }
    }
}

/// The alarm about somebody who is alive and cannot be read; for a moment this is a task that starts
/// or ends.
pub(crate) fn unreadable_for_long(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
) -> Option<Alarm> {
    let (address, what) = evidence::unreadable_peer(seen)?;
    (memory.unreadable >= settings.claim_timeout)
        .then(|| Alarm::Unreadable(format!("{address}: {what}")))
}

/// Whoever could not form its claim leaves the next one to others for a while.
fn others_first<'a>(settings: &Settings, memory: &'a TaskMemory) -> Option<&'a FailedClaim> {
    let gave_up = memory.gave_up.as_ref()?;
    (gave_up.since < settings.claim_timeout).then_some(gave_up)
}

/// R5: wait for a founder at work, abandon one that has stopped.
fn watch_claim(settings: &Settings, memory: &TaskMemory, number: u64, task: &TaskId) -> Decision {
    // Whatever it stands upon: a claim that is not formed harms nobody.
    if memory.claim.expired(settings) {
        let why = format!(
            "its lease has not moved for {} s",
            settings.claim_timeout.as_secs_f64()
        );
        return Decision::act(
            Phase::Waiting,
            Action::Abandon { number, why },
            Reason::FounderSilent(task.clone(), number),
        );
    }
    Decision::wait(Phase::Waiting, Reason::FounderAtWork(task.clone(), number))
}
