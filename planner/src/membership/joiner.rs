//! The decisions of a joining task: join through any confirmed member, and wipe the disk if the generation has ended.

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

/// Decides the next action of a task that is joining a generation (stage `Joining`).
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Some(mark) = &label.rejoin {
        // Reset the timers of the previous generation. The members of the new one may not list this peer yet.
        memory.listed = false;
        memory.unlisted = Duration::ZERO;
        memory.no_commit = Duration::ZERO;
        return fencing::superseded(settings, memory, seen, label)
            .unwrap_or_else(|| rejoin::decide(settings, memory, seen, label, mark));
    }
    commits::count_time_without_commit(settings, memory, seen, label);
    let mut decision = rules(settings, memory, seen, label);
    // A joining peer takes part in quorum recovery, because its data may be needed, but others do not wait for it.
    decision.quorum_lost = may_claim::is_quorum_lost(settings, memory, seen);
    if decision.quorum_lost {
        decision.recovery.cannot_claim =
            may_claim::why_we_cannot_claim(settings, memory, seen, label);
    }
    if decision.state == NodeState::Empty {
        // Any data received so far may be the last replica of a shard.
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
        Child::Backoff(why) => Decision::wait(Phase::Joining, Reason::Resting(why.clone())),
        // A nonzero Raft term on disk shows that the peer has already joined, so it does not need `--bootstrap`
        // (docs/qdrant.md).
        Child::Stopped if seen.disk.joined => {
            Decision::act(Phase::Joining, Action::StartMember, Reason::QdrantStopped)
        }
        Child::Stopped if let Some(other) = other_live_generation(settings, seen, label) => {
            leave(seen, Reason::Superseded(other))
        }
        Child::Stopped => match newcomer::join_target(settings, seen, Some(&label.generation)) {
            JoinTarget::Conflict(alarm) => {
                Decision::wait(Phase::Blocked, Reason::SeeAlarm).alarm(alarm)
            }
            JoinTarget::Join(formed) => newcomer::join(memory, settings, seen, formed),
            JoinTarget::Nobody => discard_if_lost(settings, memory, seen, label)
                .unwrap_or_else(|| without_members(settings, memory, seen, label)),
        },
    }
}

/// Returns the generation of the reachable cluster, if it differs from the one being joined and this disk is still
/// empty.
fn other_live_generation(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
) -> Option<GenerationId> {
    let confirmed = evidence::confirmed_members(settings, seen);
    let ours = confirmed
        .values()
        .any(|(_, formed)| formed.generation == label.generation);
    if ours || seen.disk.joined || seen.disk.collections {
        return None;
    }
    let best = evidence::highest_generation(&confirmed).ok().flatten()?;
    Some(best.generation.clone())
}

/// Leaves a generation that cannot commit Raft entries and has been superseded or lost. Must be checked before any rule
/// that restarts Qdrant.
pub(crate) fn stuck_and_lost(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if !commits::is_stuck(settings, memory, seen) {
        return None;
    }
    // A live member of another generation is enough reason to leave, because this disk has no data to lose.
    let confirmed = evidence::confirmed_members(settings, seen);
    match confirmed
        .values()
        .find(|(_, formed)| formed.generation != label.generation)
    {
        Some((_, other)) => {
            Some(leave(seen, Reason::Superseded(other.generation.clone())).state(NodeState::Stuck))
        }
        None => discard_if_lost(settings, memory, seen, label),
    }
}

/// Wipes a disk without collections once its generation is permanently lost. The next iteration treats the task as new,
/// but does not restart the loss timer.
fn discard_if_lost(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if seen.disk.collections {
        return None;
    }
    let store = evidence::our_store(settings, seen, label)?;
    // A wiped store has no record of the generation, and only a live member could recreate it.
    let previous = store.formed().map(|formed| &formed.generation);
    let ours = previous.is_none_or(|formed| *formed == label.generation);
    // A clean shutdown also ends the generation: the only node may have shut down while this task was joining.
    let ended =
        || evidence::valid_clean_shutdown(settings, seen, store, &label.generation).is_some();
    if !ours || !(memory.silence.complete(settings) || ended()) {
        return None;
    }
    let next = may_found::may_found(settings, memory, seen, store, previous).ok()?;
    Some(leave(seen, next.reason).state(NodeState::Stuck))
}

/// Decides the next action while Qdrant is stopped and no confirmed member of this generation is reachable.
fn without_members(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    // The task that holds an open claim may have died. Any task may abandon such a claim.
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
        // No member is reachable, the store has no record of the generation, and this disk holds no data.
        let reason = Reason::Unverified("the store has no formed generation".to_owned());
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
