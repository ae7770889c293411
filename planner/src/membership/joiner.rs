//! Decides for a task that is joining: join through any believed peer, and free the disk when the
//! generation has ended.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, Reason};
use crate::ids::GenerationId;
use crate::membership::fence::leave;
use crate::membership::may_found;
use crate::membership::memory::TaskMemory;
use crate::membership::newcomer::{self, JoinTarget};
use crate::membership::own_removal;
use crate::membership::quorum_recovery::commits;
use crate::membership::quorum_recovery::{claim, may_claim, rejoin};
use crate::membership::{evidence, fencing};
use crate::observation::{Child, Observation};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Decides for a disk in stage *joining*.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Some(mark) = &label.rejoin {
        // What was counted belongs to the generation before: there others listed us, and may not yet.
        memory.listed = false;
        memory.unlisted = Duration::ZERO;
        memory.no_commit = Duration::ZERO;
        return fencing::superseded(settings, memory, seen, label)
            .unwrap_or_else(|| rejoin::decide(settings, memory, seen, label, mark));
    }
    commits::count_time_without_commit(settings, memory, seen, label);
    let mut decision = rules(settings, memory, seen, label);
    // What it has may be needed; it goes along, and is not waited for.
    decision.quorum_lost = may_claim::is_quorum_lost(settings, memory, seen);
    if decision.quorum_lost {
        decision.recovery.cannot_claim =
            may_claim::why_we_cannot_claim(settings, memory, seen, label);
    }
    if decision.state == NodeState::Empty {
        // What Raft has brought here already may be the last copy.
        decision.state = match seen.disk.collections {
            true => NodeState::HoldsData,
            false => NodeState::Joining,
        };
    }
    commits::report_doubt(settings, memory, seen, label, &mut decision);
    decision
}

fn rules(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Some(decision) = fencing::superseded(settings, memory, seen, label)
        .or_else(|| own_removal::stop_removed_peer(settings, memory, seen, label))
        .or_else(|| stuck_and_lost(settings, memory, seen, label))
        .or_else(|| claim::stop_for_claim(settings, memory, seen, label))
        .or_else(|| claim::stay_stopped_for_claim(seen, label))
    {
        return decision;
    }
    match &seen.child {
        Child::Running(Observed::Known(qdrant)) if qdrant.is_voter => {
            match label.formed(&settings.service, false) {
                Some(formed) => {
                    Decision::act(Phase::Joining, Action::Settle(formed), Reason::InCluster)
                }
                None => Decision::wait(Phase::Joining, Reason::Learner),
            }
        }
        Child::Running(Observed::Known(_)) => Decision::wait(Phase::Joining, Reason::Learner),
        Child::Running(Observed::Unknown(_)) => {
            Decision::wait(Phase::Joining, Reason::QdrantStarting)
        }
        Child::Resting(why) => Decision::wait(Phase::Joining, Reason::Resting(why.clone())),
        // Raft has a term: it was in, so it needs no bootstrap (docs/qdrant.md).
        Child::Stopped if seen.disk.joined => {
            Decision::act(Phase::Joining, Action::StartMember, Reason::QdrantStopped)
        }
        Child::Stopped if let Some(other) = lives_elsewhere(settings, seen, label) => {
            leave(seen, Reason::Superseded(other))
        }
        Child::Stopped => match newcomer::join_target(settings, seen, Some(&label.generation)) {
            JoinTarget::Conflict(alarm) => {
                Decision::wait(Phase::Blocked, Reason::SeeAlarm).alarm(alarm)
            }
            JoinTarget::Join(formed) => newcomer::join(memory, settings, seen, formed),
            JoinTarget::Nobody => lost_with_nothing(settings, memory, seen, label)
                .unwrap_or_else(|| nobody(settings, memory, seen, label)),
        },
    }
}

/// This join has brought nothing yet, and the cluster that answers is another one.
fn lives_elsewhere(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
) -> Option<GenerationId> {
    let believed = evidence::believed_peers(settings, seen);
    let ours = believed
        .values()
        .any(|(_, formed)| formed.generation == label.generation);
    if ours || seen.disk.joined || seen.disk.collections {
        return None;
    }
    let best = evidence::highest_generation(&believed).ok().flatten()?;
    Some(best.generation.clone())
}

/// Our consensus does not commit, and the cluster is elsewhere or nowhere: decided before anything
/// starts Qdrant again.
pub(crate) fn stuck_and_lost(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if !commits::is_stuck(settings, memory, seen) {
        return None;
    }
    // A generation that lives elsewhere needs no further proof: there is nothing here to lose.
    let believed = evidence::believed_peers(settings, seen);
    match believed
        .values()
        .find(|(_, formed)| formed.generation != label.generation)
    {
        Some((_, other)) => {
            Some(leave(seen, Reason::Superseded(other.generation.clone())).state(NodeState::Stuck))
        }
        None => lost_with_nothing(settings, memory, seen, label),
    }
}

/// Our generation is gone for good by the rule of silence and this disk holds no collection: the
/// disk is freed, and the next round decides as a newcomer with the same count of silence.
fn lost_with_nothing(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if seen.disk.collections {
        return None;
    }
    let store = evidence::our_store(settings, seen, label)?;
    // An emptied store has no record of it, and only a living member could write that again.
    let previous = store.formed().map(|formed| &formed.generation);
    let ours = previous.is_none_or(|formed| *formed == label.generation);
    // Whoever was about to join the only node when that ended.
    let ended =
        || evidence::valid_clean_shutdown(settings, seen, store, &label.generation).is_some();
    if !ours || !(memory.silence.complete(settings) || ended()) {
        return None;
    }
    let next = may_found::may_found(settings, memory, seen, store, previous).ok()?;
    Some(leave(seen, next.reason).state(NodeState::Stuck))
}

/// Qdrant is stopped and no believed peer of our generation answers.
fn nobody(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    // A claim upon our generation may have died half way; anyone may abandon it.
    if let Observed::Known(store) = &seen.store
        && store.undecided().is_some()
    {
        return newcomer::without_peers(settings, memory, seen);
    }
    let store_lost_it = seen
        .store
        .known()
        .is_some_and(|store| store.formed().is_none());
    if store_lost_it && !seen.disk.joined && !seen.disk.collections {
        // Nobody answers, the store knows nothing of this generation, and nothing is here.
        let reason = Reason::Unverified("the store knows no formed generation".to_owned());
        return Decision::act(
            Phase::Fenced,
            Action::Discard(DiscardReason::Dataless),
            reason,
        );
    }
    let mut decision = Decision::wait(
        Phase::Waiting,
        Reason::NobodyAnswers {
            generation: label.generation.clone(),
            silent: memory.silence.lasted(),
            hindrance: memory.silence.hindrance().map(str::to_owned),
        },
    );
    if seen.disk.quarantined {
        decision.alarms.push(Alarm::QuarantinedDataBlocks);
    }
    decision
}
