//! Stops a Qdrant whose generation has been replaced, and frees its disk (R1, R6, R9).

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, QuarantineReason, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence::{self, our_store};
use crate::membership::fence::fence;
use crate::membership::memory::TaskMemory;
use crate::membership::quorum_recovery::rejoin;
use crate::observation::{Child, Observation, Store};
use crate::obstacle::Obstacle;
use crate::records::{ClusterIdentity, DataLabel, NodeState};
use crate::settings::Settings;

/// R1 and R9: a higher formed generation ends ours, whoever shows the cluster identity of it.
pub(crate) fn superseded(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let ours = &label.generation;
    // Our own claim, formed: nobody else's generation has come to be.
    let is_own_claim = |formed: &ClusterIdentity| {
        let mark = label.recovery_claim.as_ref();
        mark.is_some_and(|mark| mark.claim == formed.generation)
    };
    // We were to rejoin into it, and have claimed the next one for those who were as well.
    let claims_upon = |formed: &ClusterIdentity| {
        let mark = label.recovery_claim.as_ref();
        mark.is_some_and(|mark| mark.previous == formed.generation)
    };
    let in_store = our_store(settings, seen, label)
        .and_then(|store| store.formed().map(|formed| (store, formed)));
    if let Some((store, formed)) = in_store {
        if formed.generation.number == ours.number && formed.generation != *ours {
            let what = format!("the store says {}, this disk {ours}", formed.generation);
            return Some(fence(seen, Alarm::BrokenChain(what)));
        }
        if is_own_claim(formed) || claims_upon(formed) {
            return None;
        }
        if formed.generation.number > ours.number {
            return Some(match chain(store, formed, ours) {
                Ok(()) => yield_to(settings, memory, seen, formed),
                Err(what) => fence(seen, Alarm::BrokenChain(what.into())),
            });
        }
    }
    let believed = evidence::believed_peers(settings, seen);
    let higher = believed
        .values()
        .map(|(_, formed)| *formed)
        .filter(|formed| formed.store_id == label.store_id)
        .max_by_key(|formed| formed.generation.number)?;
    if is_own_claim(higher) || claims_upon(higher) {
        return None;
    }
    if higher.generation.number > ours.number {
        // The number alone proves nothing (R9). What lies between is for the store to say.
        return Some(match &higher.previous {
            Some(previous) if previous == ours || previous.number > ours.number => {
                yield_to(settings, memory, seen, higher)
            }
            _ => {
                let what = format!("a peer's {} does not follow {ours}", higher.generation);
                fence(seen, Alarm::BrokenChain(what))
            }
        });
    }
    if higher.generation.number == ours.number && higher.generation != *ours {
        let what = format!("a peer says {}, this disk {ours}", higher.generation);
        return Some(fence(seen, Alarm::BrokenChain(what)));
    }
    None
}

/// Does the formed generation follow from ours, claim by claim?
fn chain(store: &Store, formed: &ClusterIdentity, ours: &GenerationId) -> Result<(), Obstacle> {
    let mut at = formed.previous.as_ref();
    let mut above = formed.generation.number;
    while let Some(id) = at {
        if id == ours {
            return Ok(());
        }
        // Only ever downwards: records that name each other would be followed for ever.
        if id.number <= ours.number || id.number >= above {
            return Err(format!("{} follows {id}, not {ours}", formed.generation).into());
        }
        above = id.number;
        at = match store
            .generations
            .get(&id.number)
            .and_then(|generation| generation.formed(id.number))
        {
            Some(earlier) if earlier.generation == *id => earlier.previous.as_ref(),
            _ => return Err(format!("the record of generation {id} is missing").into()),
        };
    }
    Err(format!("{} follows nothing, not {ours}", formed.generation).into())
}

/// Stop, then yield for the newer generation: rejoin into it with the data when it counts on that;
/// else the disk is wiped when it holds no collection, and quarantined when it does.
fn yield_to(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    if evidence::is_survivor(formed, seen) {
        return rejoin::rejoin(settings, memory, seen, formed);
    }
    let newer = &formed.generation;
    let reason = Reason::Superseded(newer.clone());
    let action = match seen.child {
        Child::Running(_) => Action::Kill,
        _ if seen.disk.collections => Action::Quarantine(QuarantineReason::Superseded {
            newer: newer.clone(),
        }),
        _ => Action::Discard(DiscardReason::Dataless),
    };
    Decision::act(Phase::Fenced, action, reason).state(NodeState::HoldsData)
}
