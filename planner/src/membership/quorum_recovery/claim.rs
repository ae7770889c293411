//! Decides for a survivor that has claimed the next generation, and for one whose Qdrant is stopped
//! for another's claim (R4, R8).
//!
//! Before Raft is begun anew every survivor's Qdrant is stopped, the claimant's last of all: a copy
//! that still took writes would have points that the others miss. A cluster without a quorum still
//! acknowledges writes on the copies that it reaches.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::destruction;
use crate::ids::{PeerId, TaskId};
use crate::membership::fence::fence;
use crate::membership::memory::{FailedClaim, TaskMemory, count};
use crate::membership::quorum_recovery::may_claim::{self, ClaimHindered, abandon_expired};
use crate::membership::quorum_recovery::rejoin;
use crate::membership::{clean_shutdown, duties, evidence, quarantine};
use crate::observation::{Child, Observation};
use crate::observed::Observed;
use crate::records::{ClaimMark, ClaimOutcome, DataLabel, HoldMark, NodeState, RecoveryClaim};
use crate::settings::Settings;

/// Decides for a member whose disk says that ours is the claim.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    mark: &ClaimMark,
) -> Decision {
    if seen
        .disk
        .peer_id
        .is_none_or(|us| !mark.survivors.contains_key(&us))
    {
        let what = format!(
            "our claim to {} does not name the peer on this disk",
            mark.claim
        );
        return fence(seen, Alarm::BrokenChain(what));
    }
    let decision = rules(settings, memory, seen, label, mark);
    let mut decision = decision.state(NodeState::HoldsData);
    // Where the generation has ended in order nothing was lost.
    if label.ended.is_none() {
        let missing = mark.missing.len();
        let alarm = may_claim::recovery_alarm(&mark.previous, mark.survivors.values(), missing);
        decision = decision.alarm(alarm);
    }
    // A store that was emptied and taken by another cluster never takes our claim.
    decision
        .alarms
        .extend(duties::store_alarm(settings, seen, label));
    decision
}

fn rules(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    mark: &ClaimMark,
) -> Decision {
    let store = match &seen.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => {
            return Decision::wait(Phase::RecoveringQuorum, Reason::StoreUnknown(why.clone()));
        }
    };
    let ours = store.generations.get(&mark.claim.number);
    match ours {
        Some(other) if other.claim.token != mark.claim.token => {
            return after_failed_claim(settings, memory, seen, label, mark, Reason::ClaimLost);
        }
        Some(ours) => match &ours.outcome {
            Some(ClaimOutcome::Formed(formed)) if formed.generation == mark.claim => {
                let action = Action::Settle(formed.clone());
                return Decision::act(Phase::RecoveringQuorum, action, Reason::FormedReadBack);
            }
            Some(_) => {
                let reason = Reason::ClaimAbandoned;
                return after_failed_claim(settings, memory, seen, label, mark, reason);
            }
            None => {}
        },
        None => {}
    }
    let allowed = may_claim::still_allowed(settings, memory, seen, label);
    if let Some(why) = held_too_long(settings, memory, seen, mark, allowed.is_ok())
        && ours.is_some()
    {
        return give_up(memory, seen, mark, why);
    }
    let mut decision = match allowed {
        _ if ours.is_none() => Decision::act(
            Phase::RecoveringQuorum,
            Action::RepeatClaim,
            Reason::ClaimUnseen,
        ),
        Ok(()) => go_on(settings, seen, mark),
        Err(ClaimHindered::Never(why)) => return give_up(memory, seen, mark, why.into()),
        // Somebody may be back: what is begun anew here must not take writes beside a majority.
        Err(ClaimHindered::NotYet(why)) => {
            let reason = Reason::ClaimOvertaken(why.into());
            match mark.begun && matches!(seen.child, Child::Running(_)) {
                true => Decision::act(Phase::RecoveringQuorum, Action::Kill, reason),
                false => Decision::wait(Phase::RecoveringQuorum, reason),
            }
        }
    };
    decision.renew_lease = ours.is_some();
    // Whoever cannot read the store learns from us that it must rest.
    decision.recovery.claims = ours.is_some().then(|| RecoveryClaim {
        claim: mark.claim.clone(),
        previous: mark.previous.clone(),
        survivors: mark.survivors.clone(),
    });
    decision
}

fn go_on(settings: &Settings, seen: &Observation, mark: &ClaimMark) -> Decision {
    let act = |action, reason| Decision::act(Phase::RecoveringQuorum, action, reason);
    let wait = |reason| Decision::wait(Phase::RecoveringQuorum, reason);
    let running = may_claim::still_running(settings, seen, &mark.claim);
    match &seen.child {
        // Whoever began anew has waited for them.
        _ if !mark.begun && !running.is_empty() => wait(Reason::SurvivorsRun(running)),
        Child::Running(_) if !mark.begun => act(Action::Kill, Reason::MayClaimRecovery),
        Child::Stopped => act(Action::StartReinit, Reason::MayClaimRecovery),
        Child::Resting(why) if mark.begun => wait(Reason::Resting(why.clone())),
        Child::Resting(_) => act(Action::StartReinit, Reason::MayClaimRecovery),
        Child::Running(Observed::Known(qdrant)) if qdrant.leads => {
            act(Action::Form, Reason::LeadsItself)
        }
        Child::Running(_) => wait(Reason::QdrantStarting),
    }
}

/// A claim is not held for ever, see `claimant`. Whoever has begun anew cannot go back to its
/// generation, so it is given as long as the silence must be counted once more.
fn held_too_long(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    mark: &ClaimMark,
    allowed: bool,
) -> Option<String> {
    let leads = matches!(&seen.child, Child::Running(Observed::Known(qdrant)) if qdrant.leads);
    if allowed && mark.begun && leads {
        return None;
    }
    let limit = settings.loss_timeout * 2;
    memory.holding = count(memory.holding, memory.step, limit);
    (memory.holding >= limit).then(|| {
        let what = match allowed {
            true => "Qdrant did not lead itself",
            false => "forming was not allowed",
        };
        format!("{what} for {} s", limit.as_secs_f64())
    })
}

/// Stopped first of all: once the claim is abandoned the others may run in their generation again, and
/// what is begun anew here would take writes beside them.
fn give_up(memory: &mut TaskMemory, seen: &Observation, mark: &ClaimMark, why: String) -> Decision {
    memory.gave_up = Some(FailedClaim::new(why.clone()));
    if mark.begun && matches!(seen.child, Child::Running(_)) {
        return Decision::act(
            Phase::RecoveringQuorum,
            Action::Kill,
            Reason::ClaimOvertaken(why),
        );
    }
    let action = Action::Abandon {
        number: mark.claim.number,
        why: why.clone(),
    };
    Decision::act(Phase::RecoveringQuorum, action, Reason::ClaimOvertaken(why))
}

/// Nobody will ever form our claim. Before Raft was begun anew nothing has happened here; after that
/// this peer is none of its generation any more, and its data waits for the survivors to try again,
/// with this task among them. Where the generation lives on after all, it waits for the permission to
/// begin there anew.
fn after_failed_claim(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    mark: &ClaimMark,
    reason: Reason,
) -> Decision {
    // The next claim is held as long as this one was.
    memory.holding = Duration::ZERO;
    if !mark.begun {
        return Decision::act(Phase::RecoveringQuorum, Action::Resume, reason);
    }
    if matches!(seen.child, Child::Running(_)) {
        return Decision::act(Phase::Fenced, Action::Kill, reason);
    }
    if may_claim::claim_for_us(settings, seen, label).is_some() {
        return stop_for_claim(settings, memory, seen, label)
            .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason));
    }
    if let Some(formed) = evidence::generation_is_alive(settings, seen, &mark.previous) {
        if formed.generation != label.generation && evidence::is_survivor(formed, seen) {
            return rejoin::rejoin(settings, memory, seen, formed);
        }
        let why = format!("it has left generation {}, which lives on", mark.previous);
        return quarantine::quarantine_or_ask(
            settings,
            seen,
            label,
            why,
            Decision::wait(Phase::Fenced, reason),
        );
    }
    if let Some(decision) =
        clean_shutdown::restart_after_clean_shutdown(settings, memory, seen, label)
    {
        return decision;
    }
    match may_claim::may_claim(settings, memory, seen, label) {
        Ok(action) => Decision::act(Phase::RecoveringQuorum, action, Reason::MayClaimRecovery),
        Err(why) => {
            let alarm = Alarm::QuorumRecoveryFails(why.into());
            abandon_expired(settings, memory, seen, label)
                .unwrap_or_else(|| Decision::wait(Phase::Fenced, reason))
                .alarm(alarm)
        }
    }
}

/// Another survivor's claim names us. Qdrant is stopped in turn, the highest peer first, and begins again only when the claim has come to nothing. `None` while it is not our
/// turn.
pub(crate) fn stop_for_claim(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let (task, succession) = may_claim::claim_for_us(settings, seen, label)?;
    if let Some(decision) = abandon_expired(settings, memory, seen, label) {
        let state = match seen.child {
            Child::Running(_) => NodeState::Member,
            Child::Stopped | Child::Resting(_) => NodeState::HoldsData,
        };
        return Some(decision.state(state));
    }
    let commits = matches!(&seen.child, Child::Running(Observed::Known(qdrant)) if qdrant.commits == Some(true));
    let us = seen.disk.peer_id?;
    let later = |peer: &PeerId| succession.survivors.get(peer).is_some_and(|t| *t != task);
    let still_runs = evidence::node_reports(seen).any(|report| {
        report.generation.as_ref() == Some(&label.generation)
            && !may_claim::is_stopped(report)
            && report.peer_id.is_some_and(|peer| peer > us && later(&peer))
    });
    if commits || (still_runs && matches!(seen.child, Child::Running(_))) {
        return None;
    }
    let survivors = || succession.survivors.values();
    let alarm = may_claim::recovery_alarm(&succession.previous, survivors(), 0);
    Some(stop_for(seen, label, &task, &succession).alarm(alarm))
}

/// Stopped, and marked so, for this claim.
fn stop_for(
    seen: &Observation,
    label: &DataLabel,
    task: &TaskId,
    succession: &RecoveryClaim,
) -> Decision {
    let held = HoldMark {
        task: task.clone(),
        claim: succession.claim.clone(),
    };
    let reason = Reason::StoppedForClaim(task.clone(), held.claim.number);
    let runs = matches!(seen.child, Child::Running(_));
    let marked = label.held.as_ref() == Some(&held);
    let mut decision = match runs || !marked {
        true => Decision::act(Phase::RecoveringQuorum, Action::StopForClaim(held), reason),
        false => Decision::wait(Phase::RecoveringQuorum, reason),
    };
    decision.recovery.rests_for = (!runs && marked).then(|| succession.claim.token.clone());
    decision.state(NodeState::HoldsData)
}

/// Our Qdrant is stopped for a claim, and it is not known that this came to nothing: it may be
/// formed, and what were written here now would be missing there.
pub(crate) fn stay_stopped_for_claim(seen: &Observation, label: &DataLabel) -> Option<Decision> {
    let held = label.held.as_ref()?;
    if matches!(seen.child, Child::Running(_)) {
        return None;
    }
    let why = destruction::may_restart_after_claim(label, &seen.store)
        .err()?
        .to_string();
    let reason = Reason::StoppedForClaim(held.task.clone(), held.claim.number);
    let mut decision = Decision::wait(Phase::RecoveringQuorum, reason).state(NodeState::HoldsData);
    decision.recovery.rests_for = Some(held.claim.token.clone());
    Some(decision.alarm(Alarm::StoppedForClaim {
        task: held.task.clone(),
        number: held.claim.number,
        why,
    }))
}
