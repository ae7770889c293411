//! The decisions of a task that has claimed the next generation: start Qdrant, form the generation, or abandon the
//! claim (R4).

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, Reason};
use crate::membership::may_bootstrap::{self, ClaimRefusal};
use crate::membership::memory::{FailedClaim, MembershipState, advance_capped};
use crate::membership::newcomer;
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{ClaimOutcome, DataLabel, NodeState};
use crate::settings::Settings;

/// Decides the next action of a task that holds a claim to bootstrap a new cluster (stage `Founding`).
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    let mut decision = rules(settings, memory, observation, label);
    // Any collections on this disk were created by a client, so they count as data whatever the claim's outcome.
    decision.reported_state =
        match observation.disk.has_collections && decision.phase == Phase::Fenced {
            true => NodeState::HoldsData,
            false => NodeState::Claiming,
        };
    decision
}

fn rules(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    let store = match &observation.store {
        Observed::Known(store) => store,
        // The generation cannot be formed without the store. Waiting is safe, because no clients are served until it is
        // formed.
        Observed::Unknown(why) => {
            return Decision::wait(Phase::Bootstrapping, Reason::StoreUnreadable(why.clone()));
        }
    };
    let number = label.generation.number;
    let ours = store.generations.get(&number);
    match ours {
        Some(other) if other.claim.token != label.generation.claim_token => {
            return discard_claim(
                observation,
                DiscardReason::LostClaimRace {
                    generation: label.generation.clone(),
                },
                Reason::LostClaimRace,
            );
        }
        Some(ours) => match &ours.outcome {
            Some(ClaimOutcome::GenerationFormed(formed))
                if formed.generation == label.generation =>
            {
                let action = Action::RecordMembership(formed.clone());
                return Decision::act(
                    Phase::Bootstrapping,
                    action,
                    Reason::StoreConfirmsClaimFormed,
                );
            }
            // Any other outcome ends the claim, including a delayed write that was sent before the store was wiped.
            Some(_) => {
                return discard_claim(
                    observation,
                    DiscardReason::ClaimAbandoned {
                        generation: label.generation.clone(),
                    },
                    Reason::ClaimAbandoned,
                );
            }
            None => {}
        },
        None => {}
    }
    // Recheck the bootstrap preconditions (R3), because they may have changed since the claim was made.
    let allowed = match store.next_generation_number() > number.saturating_add(1) {
        true => Err(ClaimRefusal::Never(
            "a higher generation has been claimed".to_owned(),
        )),
        false => may_bootstrap::is_claim_still_justified(settings, store, label.claim_mode())
            .and_then(|()| {
                may_bootstrap::may_bootstrap(
                    settings,
                    memory,
                    observation,
                    store,
                    label.previous_generation.as_ref(),
                )
            }),
    };
    if let Some(why) = held_too_long(settings, memory, observation, allowed.is_ok())
        && ours.is_some()
    {
        memory.last_failed_claim = Some(FailedClaim::new(why.clone()));
        let action = Action::AbandonClaim {
            number,
            why: why.clone(),
        };
        let reason = Reason::ClaimNoLongerAllowed(why.clone());
        return Decision::act(Phase::Bootstrapping, action, reason)
            .with_alarm(Alarm::BootstrapFails(why));
    }
    match allowed {
        Ok(allowed) => {
            // If the store was wiped since the claim, its identity is missing or different.
            let named = store
                .identity
                .as_ref()
                .is_some_and(|identity| identity.store_id == label.store_id);
            let mut decision = advance_claim(observation, ours.is_some() && named);
            decision.alarms.extend(allowed.alarm);
            decision
        }
        Err(ClaimRefusal::Never(why)) if ours.is_some() => Decision::act(
            Phase::Bootstrapping,
            Action::AbandonClaim {
                number,
                why: why.clone(),
            },
            Reason::ClaimNoLongerAllowed(why),
        ),
        // The claim is no longer allowed, but its write may still reach the store late. Repeat the write, so that the
        // claim can then be abandoned. A claim that is never formed is harmless (R1).
        Err(ClaimRefusal::Never(why)) => Decision::act(
            Phase::Bootstrapping,
            Action::RetryClaimWrite,
            Reason::ClaimNoLongerAllowed(why),
        ),
        Err(ClaimRefusal::NotYet(reason, alarm)) => {
            let mut decision = match (ours.is_some(), &observation.qdrant_process) {
                // Start Qdrant even though the claim's preconditions are not confirmed yet: this is harmless and saves
                // time.
                (true, QdrantProcess::Stopped) => {
                    Decision::act(Phase::Bootstrapping, Action::StartBootstrap, reason)
                }
                _ => Decision::wait(Phase::Bootstrapping, reason),
            };
            decision.renew_claim_lease = ours.is_some();
            decision.alarms.extend(alarm.map(|alarm| *alarm));
            decision.alarms.extend(newcomer::inconclusive_probe_alarm(
                settings,
                memory,
                observation,
            ));
            decision
        }
    }
}

fn advance_claim(observation: &Observation, claim_seen: bool) -> Decision {
    let mut decision = match (&observation.qdrant_process, claim_seen) {
        (_, false) => Decision::act(
            Phase::Bootstrapping,
            Action::RetryClaimWrite,
            Reason::ClaimNotInStore,
        ),
        (QdrantProcess::Stopped, true) => Decision::act(
            Phase::Bootstrapping,
            Action::StartBootstrap,
            Reason::QdrantStopped,
        ),
        (QdrantProcess::Backoff(why), true) => Decision::wait(
            Phase::Bootstrapping,
            Reason::QdrantRestartBackoff(why.clone()),
        ),
        (QdrantProcess::Running(Observed::Known(qdrant)), true) if qdrant.is_leader => {
            Decision::act(
                Phase::Bootstrapping,
                Action::RecordGenerationFormed,
                Reason::ClaimantBecameLeader,
            )
        }
        (QdrantProcess::Running(_), true) => {
            Decision::wait(Phase::Bootstrapping, Reason::QdrantStarting)
        }
    };
    decision.renew_claim_lease = claim_seen;
    decision
}

/// Times out a claim that this task cannot form, so that another task can try. Advances the timer, and returns the
/// reason once it has expired.
fn held_too_long(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    allowed: bool,
) -> Option<String> {
    let leads = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader);
    if allowed && leads {
        return None;
    }
    let (limit, what) = match allowed {
        true => (
            settings.generation_loss_timeout,
            "Qdrant did not become leader",
        ),
        // Allow extra time, because the loss timer for the previous cluster may have restarted.
        false => (
            settings.generation_loss_timeout * 2,
            "the conditions for forming the generation were not met",
        ),
    };
    memory.claim_held_for = advance_capped(
        memory.claim_held_for,
        memory.timer_step,
        settings.generation_loss_timeout * 2,
    );
    (memory.claim_held_for >= limit).then(|| format!("{what} for {} s", limit.as_secs_f64()))
}

/// Kills Qdrant, then wipes the disk, which is safe because an unformed generation never served clients. If a client
/// created a collection anyway by connecting directly, the data is kept for the operator.
fn discard_claim(observation: &Observation, why: DiscardReason, reason: Reason) -> Decision {
    match observation.qdrant_process {
        QdrantProcess::Running(_) => Decision::act(Phase::Fenced, Action::KillQdrant, reason),
        _ if observation.disk.has_collections => {
            Decision::wait(Phase::Fenced, reason).with_alarm(Alarm::ClaimFailedWithData)
        }
        QdrantProcess::Stopped | QdrantProcess::Backoff(_) => {
            Decision::act(Phase::Fenced, Action::DeleteLocalData(why), reason)
        }
    }
}
