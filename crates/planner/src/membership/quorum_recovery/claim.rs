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
use crate::membership::memory::{FailedClaim, MembershipState, advance_capped};
use crate::membership::quorum_recovery::may_claim::{self, ClaimBlocked, abandon_expired_claim};
use crate::membership::quorum_recovery::rejoin;
use crate::membership::{clean_shutdown, duties, evidence, quarantine};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{
    ClaimOutcome, DataLabel, NodeState, OwnRecoveryClaim, RecoveryClaim, StoppedForRecoveryClaim,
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
            "this node's claim to generation {} does not list the peer ID on this disk",
            mark.claimed_generation
        );
        return fence(observation, Alarm::DiskGenerationNotAncestor(what));
    }
    let decision = rules(settings, memory, observation, label, mark);
    let mut decision = decision.with_state(NodeState::HoldsData);
    // A restart after a clean shutdown loses nothing and needs no alarm.
    if label.final_backup.is_none() {
        let missing = mark.unreachable_peers.len();
        let alarm =
            may_claim::recovery_alarm(&mark.previous_generation, mark.survivors.values(), missing);
        decision = decision.with_alarm(alarm);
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
            return Decision::wait(
                Phase::RecoveringQuorum,
                Reason::StoreUnreadable(why.clone()),
            );
        }
    };
    let ours = store.generations.get(&mark.claimed_generation.number);
    match ours {
        Some(other) if other.claim.token != mark.claimed_generation.claim_token => {
            return after_failed_claim(
                settings,
                memory,
                observation,
                label,
                mark,
                Reason::LostClaimRace,
            );
        }
        Some(ours) => match &ours.outcome {
            Some(ClaimOutcome::GenerationFormed(formed))
                if formed.generation == mark.claimed_generation =>
            {
                let action = Action::RecordMembership(formed.clone());
                return Decision::act(
                    Phase::RecoveringQuorum,
                    action,
                    Reason::StoreConfirmsClaimFormed,
                );
            }
            Some(_) => {
                let reason = Reason::ClaimAbandoned;
                return after_failed_claim(settings, memory, observation, label, mark, reason);
            }
            None => {}
        },
        None => {}
    }
    let allowed = may_claim::ensure_claim_still_allowed(settings, memory, observation, label);
    if let Some(why) = held_too_long(settings, memory, observation, mark, allowed.is_ok())
        && ours.is_some()
    {
        return abandon_claim(memory, observation, mark, why);
    }
    let mut decision = match allowed {
        _ if ours.is_none() => Decision::act(
            Phase::RecoveringQuorum,
            Action::RetryClaimWrite,
            Reason::ClaimNotInStore,
        ),
        Ok(()) => advance_claim(settings, observation, mark),
        Err(ClaimBlocked::Never(why)) => {
            return abandon_claim(memory, observation, mark, why.into());
        }
        // A missing peer may have returned. Qdrant must not accept writes with a reset Raft state while the old
        // majority may also be accepting writes.
        Err(ClaimBlocked::NotYet(why)) => {
            let reason = Reason::ClaimNoLongerAllowed(why.into());
            match mark.raft_was_reset
                && matches!(observation.qdrant_process, QdrantProcess::Running(_))
            {
                true => Decision::act(Phase::RecoveringQuorum, Action::KillQdrant, reason),
                false => Decision::wait(Phase::RecoveringQuorum, reason),
            }
        }
    };
    decision.renew_claim_lease = ours.is_some();
    // Publish the claim in the node report, so that survivors that cannot read the store also stop Qdrant.
    decision.recovery_status.open_claim = ours.is_some().then(|| RecoveryClaim {
        claimed_generation: mark.claimed_generation.clone(),
        previous_generation: mark.previous_generation.clone(),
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
    let running =
        may_claim::survivors_not_yet_stopped(settings, observation, &mark.claimed_generation);
    match &observation.qdrant_process {
        // Wait for the other survivors to stop Qdrant. If the Raft state is already reset, they have done so.
        _ if !mark.raft_was_reset && !running.is_empty() => {
            wait(Reason::SurvivorsNotStoppedYet(running))
        }
        QdrantProcess::Running(_) if !mark.raft_was_reset => {
            act(Action::KillQdrant, Reason::MayClaimQuorumRecovery)
        }
        QdrantProcess::Stopped => act(Action::ReinitAsSoleVoter, Reason::MayClaimQuorumRecovery),
        QdrantProcess::Backoff(why) if mark.raft_was_reset => {
            wait(Reason::QdrantRestartBackoff(why.clone()))
        }
        QdrantProcess::Backoff(_) => act(Action::ReinitAsSoleVoter, Reason::MayClaimQuorumRecovery),
        QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader => {
            act(Action::RecordGenerationFormed, Reason::ClaimantBecameLeader)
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
    let limit = settings.generation_loss_timeout * 2;
    memory.claim_held_for = advance_capped(memory.claim_held_for, memory.timer_step, limit);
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
            Reason::ClaimNoLongerAllowed(why),
        );
    }
    let action = Action::AbandonClaim {
        number: mark.claimed_generation.number,
        why: why.clone(),
    };
    Decision::act(
        Phase::RecoveringQuorum,
        action,
        Reason::ClaimNoLongerAllowed(why),
    )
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
        return Decision::act(
            Phase::RecoveringQuorum,
            Action::ClearFailedRecoveryClaim,
            reason,
        );
    }
    if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        return Decision::act(Phase::Fenced, Action::KillQdrant, reason);
    }
    if may_claim::open_claim_listing_us(settings, observation, label).is_some() {
        return stop_for_claim(settings, memory, observation, label)
            .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason));
    }
    if let Some(formed) =
        evidence::live_generation_identity(settings, observation, &mark.previous_generation)
    {
        if formed.generation != label.generation && evidence::is_survivor(formed, observation) {
            return rejoin::rejoin(settings, memory, observation, formed);
        }
        let why = format!(
            "this node has left generation {}, which is still running",
            mark.previous_generation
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
        Ok(action) => Decision::act(
            Phase::RecoveringQuorum,
            action,
            Reason::MayClaimQuorumRecovery,
        ),
        Err(why) => {
            let alarm = Alarm::QuorumRecoveryFails(why.into());
            abandon_expired_claim(settings, memory, observation, label)
                .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason))
                .with_alarm(alarm)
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
    let (task, claim_details) = may_claim::open_claim_listing_us(settings, observation, label)?;
    if let Some(decision) = abandon_expired_claim(settings, memory, observation, label) {
        let state = match observation.qdrant_process {
            QdrantProcess::Running(_) => NodeState::Member,
            QdrantProcess::Stopped | QdrantProcess::Backoff(_) => NodeState::HoldsData,
        };
        return Some(decision.with_state(state));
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
            && !may_claim::keeps_qdrant_stopped(report)
            && report.peer_id.is_some_and(|peer| peer > us && later(&peer))
    });
    if commits || (still_runs && matches!(observation.qdrant_process, QdrantProcess::Running(_))) {
        return None;
    }
    let survivors = || claim_details.survivors.values();
    let alarm = may_claim::recovery_alarm(&claim_details.previous_generation, survivors(), 0);
    Some(stop_for(observation, label, &task, &claim_details).with_alarm(alarm))
}

/// Stops Qdrant for this quorum recovery claim, and records that on disk.
fn stop_for(
    observation: &Observation,
    label: &DataLabel,
    task: &TaskId,
    claim_details: &RecoveryClaim,
) -> Decision {
    let held = StoppedForRecoveryClaim {
        claimant: task.clone(),
        claimed_generation: claim_details.claimed_generation.clone(),
    };
    let reason = Reason::StoppedForQuorumRecovery(task.clone(), held.claimed_generation.number);
    let runs = matches!(observation.qdrant_process, QdrantProcess::Running(_));
    let marked = label.stopped_for_recovery_claim.as_ref() == Some(&held);
    let mut decision = match runs || !marked {
        true => Decision::act(
            Phase::RecoveringQuorum,
            Action::StopForQuorumRecovery(held),
            reason,
        ),
        false => Decision::wait(Phase::RecoveringQuorum, reason),
    };
    decision.recovery_status.stopped_for_recovery_claim =
        (!runs && marked).then(|| claim_details.claimed_generation.claim_token.clone());
    decision.with_state(NodeState::HoldsData)
}

/// Keeps Qdrant stopped until the claim is known to have failed. The claim may still be formed, and writes accepted
/// here would be missing from the new generation.
pub(crate) fn stay_stopped_for_claim(
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let held = label.stopped_for_recovery_claim.as_ref()?;
    if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        return None;
    }
    let why = destruction::may_restart_after_failed_claim(label, &observation.store)
        .err()?
        .to_string();
    let reason =
        Reason::StoppedForQuorumRecovery(held.claimant.clone(), held.claimed_generation.number);
    let mut decision =
        Decision::wait(Phase::RecoveringQuorum, reason).with_state(NodeState::HoldsData);
    decision.recovery_status.stopped_for_recovery_claim =
        Some(held.claimed_generation.claim_token.clone());
    Some(decision.with_alarm(Alarm::StoppedForQuorumRecovery {
        task: held.claimant.clone(),
        number: held.claimed_generation.number,
        why,
    }))
}
