//! Decides what a survivor of a quorum loss does once it has claimed the next generation, or has stopped its Qdrant for
//! another survivor's claim (R4, R8).
//!
//! Every survivor stops Qdrant before the Raft state is reset, the claimant last. A cluster without a quorum still
//! acknowledges writes on its reachable replicas, so a replica left running would get points that the others miss.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::destruction;
use crate::ids::{PeerId, TaskId};
use crate::membership::fence::fence;
use crate::membership::memory::{FailedClaim, MembershipState, count};
use crate::membership::quorum_recovery::may_claim::{self, ClaimBlocked, abandon_expired};
use crate::membership::quorum_recovery::rejoin;
use crate::membership::{clean_shutdown, duties, evidence, quarantine};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{
    ClaimOutcome, DataLabel, NodeState, OwnRecoveryClaim, RecoveryClaim, StoppedForClaim,
};
use crate::settings::Settings;

/// Decides the next action of a member that has recorded its own quorum recovery claim on disk.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
    mark: &OwnRecoveryClaim,
) -> Decision {
    if observation
        .disk
        .peer_id
        .is_none_or(|us| !mark.survivors.contains_key(&us))
    {
        let what = format!(
            "this task's claim to generation {} does not list the peer on this disk",
            mark.claim
        );
        return fence(observation, Alarm::BrokenChain(what));
    }
    let decision = rules(settings, memory, observation, label, mark);
    let mut decision = decision.state(NodeState::HoldsData);
    // A restart after a clean shutdown loses nothing and needs no alarm.
    if label.final_backup.is_none() {
        let missing = mark.missing.len();
        let alarm = may_claim::recovery_alarm(&mark.previous, mark.survivors.values(), missing);
        decision = decision.alarm(alarm);
    }
    // If the store was wiped and taken over by another cluster, the claim can never be recorded.
    decision
        .alarms
        .extend(duties::store_alarm(settings, observation, label));
    decision
}

fn rules(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
    mark: &OwnRecoveryClaim,
) -> Decision {
    let store = match &observation.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => {
            return Decision::wait(Phase::RecoveringQuorum, Reason::StoreUnknown(why.clone()));
        }
    };
    let ours = store.generations.get(&mark.claim.number);
    match ours {
        Some(other) if other.claim.token != mark.claim.token => {
            return after_failed_claim(
                settings,
                memory,
                observation,
                label,
                mark,
                Reason::ClaimLost,
            );
        }
        Some(ours) => match &ours.outcome {
            Some(ClaimOutcome::Formed(formed)) if formed.generation == mark.claim => {
                let action = Action::RecordMembership(formed.clone());
                return Decision::act(Phase::RecoveringQuorum, action, Reason::FormedReadBack);
            }
            Some(_) => {
                let reason = Reason::ClaimAbandoned;
                return after_failed_claim(settings, memory, observation, label, mark, reason);
            }
            None => {}
        },
        None => {}
    }
    let allowed = may_claim::still_allowed(settings, memory, observation, label);
    if let Some(why) = held_too_long(settings, memory, observation, mark, allowed.is_ok())
        && ours.is_some()
    {
        return abandon_claim(memory, observation, mark, why);
    }
    let mut decision = match allowed {
        _ if ours.is_none() => Decision::act(
            Phase::RecoveringQuorum,
            Action::RepeatClaim,
            Reason::ClaimUnseen,
        ),
        Ok(()) => advance_claim(settings, observation, mark),
        Err(ClaimBlocked::Never(why)) => {
            return abandon_claim(memory, observation, mark, why.into());
        }
        // A missing peer may have returned. Qdrant must not accept writes with a reset Raft state while the old
        // majority may also be accepting writes.
        Err(ClaimBlocked::NotYet(why)) => {
            let reason = Reason::ClaimOvertaken(why.into());
            match mark.raft_was_reset
                && matches!(observation.qdrant_process, QdrantProcess::Running(_))
            {
                true => Decision::act(Phase::RecoveringQuorum, Action::KillQdrant, reason),
                false => Decision::wait(Phase::RecoveringQuorum, reason),
            }
        }
    };
    decision.renew_lease = ours.is_some();
    // Publish the claim in the node report, so that survivors that cannot read the store also stop Qdrant.
    decision.recovery.open_claim = ours.is_some().then(|| RecoveryClaim {
        claim: mark.claim.clone(),
        previous: mark.previous.clone(),
        survivors: mark.survivors.clone(),
    });
    decision
}

fn advance_claim(
    settings: &Settings,
    observation: &Observation,
    mark: &OwnRecoveryClaim,
) -> Decision {
    let act = |action, reason| Decision::act(Phase::RecoveringQuorum, action, reason);
    let wait = |reason| Decision::wait(Phase::RecoveringQuorum, reason);
    let running = may_claim::still_running(settings, observation, &mark.claim);
    match &observation.qdrant_process {
        // Wait for the other survivors to stop Qdrant. If the Raft state is already reset, they have done so.
        _ if !mark.raft_was_reset && !running.is_empty() => wait(Reason::SurvivorsRun(running)),
        QdrantProcess::Running(_) if !mark.raft_was_reset => {
            act(Action::KillQdrant, Reason::MayClaimRecovery)
        }
        QdrantProcess::Stopped => act(Action::StartReinit, Reason::MayClaimRecovery),
        QdrantProcess::Backoff(why) if mark.raft_was_reset => wait(Reason::BackingOff(why.clone())),
        QdrantProcess::Backoff(_) => act(Action::StartReinit, Reason::MayClaimRecovery),
        QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader => {
            act(Action::FormGeneration, Reason::LeadsItself)
        }
        QdrantProcess::Running(_) => wait(Reason::QdrantStarting),
    }
}

/// Times out a claim that cannot be formed, as `claimant` does. The limit is twice the loss timeout, which allows the
/// loss timer to restart. It is generous because a peer that has reset its Raft state cannot return to its old
/// generation.
fn held_too_long(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    mark: &OwnRecoveryClaim,
    allowed: bool,
) -> Option<String> {
    let leads = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader);
    if allowed && mark.raft_was_reset && leads {
        return None;
    }
    let limit = settings.loss_timeout * 2;
    memory.claim_held_for = count(memory.claim_held_for, memory.timer_step, limit);
    (memory.claim_held_for >= limit).then(|| {
        let what = match allowed {
            true => "Qdrant did not become leader",
            false => "the conditions for forming the generation were not met",
        };
        format!("{what} for {} s", limit.as_secs_f64())
    })
}

/// Abandons this task's claim, first killing Qdrant if its Raft state was reset. Once the claim is abandoned, the other
/// survivors may resume the old generation, and both sides would accept writes.
fn abandon_claim(
    memory: &mut MembershipState,
    observation: &Observation,
    mark: &OwnRecoveryClaim,
    why: String,
) -> Decision {
    memory.last_failed_claim = Some(FailedClaim::new(why.clone()));
    if mark.raft_was_reset && matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        return Decision::act(
            Phase::RecoveringQuorum,
            Action::KillQdrant,
            Reason::ClaimOvertaken(why),
        );
    }
    let action = Action::Abandon {
        number: mark.claim.number,
        why: why.clone(),
    };
    Decision::act(Phase::RecoveringQuorum, action, Reason::ClaimOvertaken(why))
}

/// Decides what to do after this task's claim has failed. If the Raft state was not reset, the peer simply resumes.
/// Otherwise it can no longer run in its generation, and keeps its data for the next recovery attempt. If the old
/// generation turns out to be alive, the task asks for permission to quarantine its data and join empty.
fn after_failed_claim(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
    mark: &OwnRecoveryClaim,
    reason: Reason,
) -> Decision {
    // Give the next claim the full timeout.
    memory.claim_held_for = Duration::ZERO;
    if !mark.raft_was_reset {
        return Decision::act(Phase::RecoveringQuorum, Action::Resume, reason);
    }
    if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        return Decision::act(Phase::Fenced, Action::KillQdrant, reason);
    }
    if may_claim::claim_for_us(settings, observation, label).is_some() {
        return stop_for_claim(settings, memory, observation, label)
            .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason));
    }
    if let Some(formed) = evidence::generation_is_alive(settings, observation, &mark.previous) {
        if formed.generation != label.generation && evidence::is_survivor(formed, observation) {
            return rejoin::rejoin(settings, memory, observation, formed);
        }
        let why = format!(
            "this task has left generation {}, which is still running",
            mark.previous
        );
        return quarantine::quarantine_or_request_permission(
            settings,
            observation,
            label,
            why,
            Decision::wait(Phase::Fenced, reason),
        );
    }
    if let Some(decision) =
        clean_shutdown::restart_after_clean_shutdown(settings, memory, observation, label)
    {
        return decision;
    }
    match may_claim::may_claim(settings, memory, observation, label) {
        Ok(action) => Decision::act(Phase::RecoveringQuorum, action, Reason::MayClaimRecovery),
        Err(why) => {
            let alarm = Alarm::QuorumRecoveryFails(why.into());
            abandon_expired(settings, memory, observation, label)
                .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason))
                .alarm(alarm)
        }
    }
}

/// Stops Qdrant for another task's quorum recovery claim that lists this peer. The surviving peers stop in descending
/// order of peer id, and resume only if the claim fails. Returns `None` until it is this peer's turn.
pub(crate) fn stop_for_claim(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let (task, claim_details) = may_claim::claim_for_us(settings, observation, label)?;
    if let Some(decision) = abandon_expired(settings, memory, observation, label) {
        let state = match observation.qdrant_process {
            QdrantProcess::Running(_) => NodeState::Member,
            QdrantProcess::Stopped | QdrantProcess::Backoff(_) => NodeState::HoldsData,
        };
        return Some(decision.state(state));
    }
    let commits = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.can_commit == Some(true));
    let us = observation.disk.peer_id?;
    let later = |peer: &PeerId| {
        claim_details
            .survivors
            .get(peer)
            .is_some_and(|t| *t != task)
    };
    let still_runs = evidence::node_reports(observation).any(|report| {
        report.generation.as_ref() == Some(&label.generation)
            && !may_claim::is_stopped(report)
            && report.peer_id.is_some_and(|peer| peer > us && later(&peer))
    });
    if commits || (still_runs && matches!(observation.qdrant_process, QdrantProcess::Running(_))) {
        return None;
    }
    let survivors = || claim_details.survivors.values();
    let alarm = may_claim::recovery_alarm(&claim_details.previous, survivors(), 0);
    Some(stop_for(observation, label, &task, &claim_details).alarm(alarm))
}

/// Stops Qdrant for this quorum recovery claim, and records that on disk.
fn stop_for(
    observation: &Observation,
    label: &DataLabel,
    task: &TaskId,
    claim_details: &RecoveryClaim,
) -> Decision {
    let held = StoppedForClaim {
        task: task.clone(),
        claim: claim_details.claim.clone(),
    };
    let reason = Reason::StoppedForClaim(task.clone(), held.claim.number);
    let runs = matches!(observation.qdrant_process, QdrantProcess::Running(_));
    let marked = label.stopped_for_claim.as_ref() == Some(&held);
    let mut decision = match runs || !marked {
        true => Decision::act(Phase::RecoveringQuorum, Action::StopForClaim(held), reason),
        false => Decision::wait(Phase::RecoveringQuorum, reason),
    };
    decision.recovery.stopped_for_claim =
        (!runs && marked).then(|| claim_details.claim.token.clone());
    decision.state(NodeState::HoldsData)
}

/// Keeps Qdrant stopped until the claim is known to have failed. The claim may still be formed, and writes accepted
/// here would be missing from the new generation.
pub(crate) fn stay_stopped_for_claim(
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let held = label.stopped_for_claim.as_ref()?;
    if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        return None;
    }
    let why = destruction::may_restart_after_claim(label, &observation.store)
        .err()?
        .to_string();
    let reason = Reason::StoppedForClaim(held.task.clone(), held.claim.number);
    let mut decision = Decision::wait(Phase::RecoveringQuorum, reason).state(NodeState::HoldsData);
    decision.recovery.stopped_for_claim = Some(held.claim.token.clone());
    Some(decision.alarm(Alarm::StoppedForClaim {
        task: held.task.clone(),
        number: held.claim.number,
        why,
    }))
}
