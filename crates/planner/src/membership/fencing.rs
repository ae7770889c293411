//! Stops a Qdrant whose generation has been replaced, and frees its disk (R1, R6, R9).

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, QuarantineReason, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence::{self, our_store};
use crate::membership::fence::fence;
use crate::membership::memory::MembershipState;
use crate::membership::quorum_recovery::rejoin;
use crate::observation::{Observation, QdrantProcess, Store};
use crate::obstacle::Obstacle;
use crate::records::{ClusterIdentity, DataLabel, NodeState};
use crate::settings::Settings;

/// Fences this task if the store or a peer reports a newer formed generation (R1, R9). Returns `None` otherwise.
pub(crate) fn fence_if_superseded(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let ours = &label.generation;
    // If the higher generation is this task's own claim, it supersedes nothing.
    let is_own_claim = |formed: &ClusterIdentity| {
        let mark = label.recovery_claim.as_ref();
        mark.is_some_and(|mark| mark.claimed_generation == formed.generation)
    };
    // This task was waiting to rejoin `formed`, but has since made a quorum recovery claim to replace that generation.
    let claims_upon = |formed: &ClusterIdentity| {
        let mark = label.recovery_claim.as_ref();
        mark.is_some_and(|mark| mark.previous_generation == formed.generation)
    };
    let in_store = our_store(settings, observation, label).and_then(|store| {
        store
            .current_cluster_identity()
            .map(|formed| (store, formed))
    });
    if let Some((store, formed)) = in_store {
        if formed.generation.number == ours.number && formed.generation != *ours {
            let what = format!(
                "the store has generation {}, but this disk has {ours}",
                formed.generation
            );
            return Some(fence(observation, Alarm::DiskGenerationNotAncestor(what)));
        }
        if is_own_claim(formed) || claims_upon(formed) {
            return None;
        }
        if formed.generation.number > ours.number {
            return Some(match chain(store, formed, ours) {
                Ok(()) => yield_to(settings, memory, observation, formed),
                Err(what) => fence(observation, Alarm::DiskGenerationNotAncestor(what.into())),
            });
        }
    }
    let confirmed = evidence::confirmed_members(settings, observation);
    let higher = confirmed
        .values()
        .map(|(_, formed)| *formed)
        .filter(|formed| formed.store_id == label.store_id)
        .max_by_key(|formed| formed.generation.number)?;
    if is_own_claim(higher) || claims_upon(higher) {
        return None;
    }
    if higher.generation.number > ours.number {
        // A higher generation number does not prove that it descends from this task's generation (R9). Only the store
        // can verify the generations in between.
        return Some(match &higher.previous_generation {
            Some(previous) if previous == ours || previous.number > ours.number => {
                yield_to(settings, memory, observation, higher)
            }
            _ => {
                let what = format!(
                    "a node has generation {}, which is not a successor of {ours}",
                    higher.generation
                );
                fence(observation, Alarm::DiskGenerationNotAncestor(what))
            }
        });
    }
    if higher.generation.number == ours.number && higher.generation != *ours {
        let what = format!(
            "a node has generation {}, but this disk has {ours}",
            higher.generation
        );
        return Some(fence(observation, Alarm::DiskGenerationNotAncestor(what)));
    }
    None
}

/// Checks that `formed` descends from `ours` by following the chain of predecessors.
fn chain(store: &Store, formed: &ClusterIdentity, ours: &GenerationId) -> Result<(), Obstacle> {
    let mut at = formed.previous_generation.as_ref();
    let mut above = formed.generation.number;
    while let Some(id) = at {
        if id == ours {
            return Ok(());
        }
        // The numbers must strictly decrease, or records that name each other would cause an endless loop.
        if id.number <= ours.number || id.number >= above {
            return Err(
                format!("generation {} follows {id}, not {ours}", formed.generation).into(),
            );
        }
        above = id.number;
        at = match store.identity_of(id) {
            Some(earlier) => earlier.previous_generation.as_ref(),
            None => return Err(format!("the record of generation {id} is missing").into()),
        };
    }
    Err(format!(
        "generation {} does not descend from {ours}",
        formed.generation
    )
    .into())
}

/// Stops Qdrant in favor of the newer generation. If that generation lists this peer as a survivor, the task rejoins
/// with its data. Otherwise the data is quarantined, or the disk is wiped if it holds no collections.
fn yield_to(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    if evidence::is_survivor(formed, observation) {
        return rejoin::rejoin(settings, memory, observation, formed);
    }
    let newer = &formed.generation;
    let reason = Reason::GenerationSuperseded(newer.clone());
    let action = match observation.qdrant_process {
        QdrantProcess::Running(_) => Action::KillQdrant,
        _ if observation.disk.has_collections => {
            Action::Quarantine(QuarantineReason::GenerationSuperseded {
                newer: newer.clone(),
            })
        }
        _ => Action::DeleteLocalData(DiscardReason::NoCollections),
    };
    Decision::act(Phase::Fenced, action, reason).with_state(NodeState::HoldsData)
}
