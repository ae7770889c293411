//! The decisions of a joining task: join through any confirmed member, and wipe the disk if the generation has ended.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, Reason};
use crate::ids::GenerationId;
use crate::membership::fence::stop_and_wipe_if_empty;
use crate::membership::may_bootstrap;
use crate::membership::memory::MembershipState;
use crate::membership::newcomer::{self, JoinTarget};
use crate::membership::own_removal;
use crate::membership::quorum_recovery::commits;
use crate::membership::quorum_recovery::{claim, may_claim, rejoin};
use crate::membership::{evidence, fencing};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Decides the next action of a task that is joining a generation (stage `Joining`).
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Some(mark) = &label.pending_rejoin {
        // Reset the timers of the previous generation. The members of the new one may not list this peer yet.
        memory.was_in_raft = false;
        memory.missing_from_raft_for = Duration::ZERO;
        memory.without_commit_for = Duration::ZERO;
        let mut decision = fencing::fence_if_superseded(settings, memory, observation, label)
            .unwrap_or_else(|| rejoin::decide(settings, memory, observation, label, mark));
        rejoin::report_pending_rejoin(settings, memory, observation, label, &mut decision);
        return decision;
    }
    commits::count_time_without_commit(settings, memory, observation, label);
    let mut decision = rules(settings, memory, observation, label);
    // A joining peer takes part in quorum recovery, because its data may be needed, but others do not wait for it.
    decision.quorum_lost = may_claim::is_quorum_lost(settings, memory, observation);
    if decision.quorum_lost {
        decision.recovery_status.cannot_claim_reason =
            may_claim::why_we_cannot_claim(settings, memory, observation, label);
    }
    if decision.reported_state == NodeState::Empty {
        // Any data received so far may be the last replica of a shard.
        decision.reported_state = match observation.disk.has_collections {
            true => NodeState::HoldsData,
            false => NodeState::Joining,
        };
    }
    commits::report_suspected_quorum_loss(settings, memory, observation, label, &mut decision);
    decision
}

fn rules(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Some(decision) = fencing::fence_if_superseded(settings, memory, observation, label)
        .or_else(|| own_removal::stop_if_removed_or_broken(settings, memory, observation, label))
        .or_else(|| leave_stuck_lost_generation(settings, memory, observation, label))
        .or_else(|| claim::stop_for_claim(settings, memory, observation, label))
        .or_else(|| claim::stay_stopped_for_claim(observation, label))
    {
        return decision;
    }
    match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_voter => {
            match label.formed_cluster_identity(&settings.service, false) {
                Some(formed) => Decision::act(
                    Phase::Joining,
                    Action::RecordMembership(formed),
                    Reason::HealthyMember,
                ),
                None => Decision::wait(Phase::Joining, Reason::Learner),
            }
        }
        QdrantProcess::Running(Observed::Known(_)) => {
            Decision::wait(Phase::Joining, Reason::Learner)
        }
        QdrantProcess::Running(Observed::Unknown(_)) => {
            Decision::wait(Phase::Joining, Reason::QdrantStarting)
        }
        QdrantProcess::Backoff(why) => {
            Decision::wait(Phase::Joining, Reason::QdrantRestartBackoff(why.clone()))
        }
        // A nonzero Raft term on disk shows that the peer has already joined, so it does not need `--bootstrap`
        // (conformance.rs).
        QdrantProcess::Stopped if observation.disk.has_joined_raft => {
            Decision::act(Phase::Joining, Action::StartMember, Reason::QdrantStopped)
        }
        QdrantProcess::Stopped
            if let Some(other) = other_live_generation(settings, observation, label) =>
        {
            stop_and_wipe_if_empty(observation, Reason::GenerationSuperseded(other))
        }
        QdrantProcess::Stopped => {
            match newcomer::join_target(settings, observation, Some(&label.generation)) {
                JoinTarget::ClusterIdentityConflict(alarm) => {
                    Decision::wait(Phase::NeedsOperator, Reason::SeeAlarm).with_alarm(alarm)
                }
                JoinTarget::Joinable(formed) => {
                    newcomer::join(memory, settings, observation, formed)
                }
                JoinTarget::NoMemberReachable => {
                    discard_if_lost(settings, memory, observation, label)
                        .unwrap_or_else(|| without_members(settings, memory, observation, label))
                }
            }
        }
    }
}

/// Returns the generation of the reachable cluster, if it differs from the one being joined and this disk is still
/// empty.
fn other_live_generation(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
) -> Option<GenerationId> {
    let confirmed = evidence::confirmed_members(settings, observation);
    let ours = confirmed
        .values()
        .any(|(_, formed)| formed.generation == label.generation);
    if ours || observation.disk.has_joined_raft || observation.disk.has_collections {
        return None;
    }
    let best = evidence::highest_generation(&confirmed).ok().flatten()?;
    Some(best.generation.clone())
}

/// Leaves a generation that cannot commit Raft entries and has been superseded or lost. Must be checked before any rule
/// that restarts Qdrant.
pub(crate) fn leave_stuck_lost_generation(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if !commits::is_empty_and_cannot_commit(settings, memory, observation) {
        return None;
    }
    // A live member of another generation is enough reason to leave, because this disk has no data to lose.
    let confirmed = evidence::confirmed_members(settings, observation);
    match confirmed
        .values()
        .find(|(_, formed)| formed.generation != label.generation)
    {
        Some((_, other)) => Some(
            stop_and_wipe_if_empty(
                observation,
                Reason::GenerationSuperseded(other.generation.clone()),
            )
            .with_state(NodeState::Stuck),
        ),
        None => discard_if_lost(settings, memory, observation, label),
    }
}

/// Wipes a disk without collections once its generation is permanently lost. The next iteration treats the task as new,
/// but does not restart the loss timer.
fn discard_if_lost(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if observation.disk.has_collections {
        return None;
    }
    let store = evidence::our_store(settings, observation, label)?;
    // A wiped store has no record of the generation, and only a live member could recreate it.
    let previous = store
        .current_cluster_identity()
        .map(|formed| &formed.generation);
    let ours = previous.is_none_or(|formed| *formed == label.generation);
    // A clean shutdown also ends the generation: the only node may have shut down while this task was joining.
    let ended = || {
        evidence::valid_clean_shutdown(settings, observation, store, &label.generation).is_some()
    };
    if !ours || !(memory.total_loss_timer.has_reached_loss_timeout(settings) || ended()) {
        return None;
    }
    let next = may_bootstrap::may_bootstrap(settings, memory, observation, store, previous).ok()?;
    Some(stop_and_wipe_if_empty(observation, next.reason).with_state(NodeState::Stuck))
}

/// Decides the next action while Qdrant is stopped and no confirmed member of this generation is reachable.
fn without_members(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    // The task that holds an open claim may have died. Any task may abandon such a claim.
    if let Observed::Known(store) = &observation.store
        && store.open_claim().is_some()
    {
        return newcomer::wait_or_claim_generation(settings, memory, observation);
    }
    let store_lost_it = observation
        .store
        .known()
        .is_some_and(|store| store.current_cluster_identity().is_none());
    if store_lost_it && !observation.disk.has_joined_raft && !observation.disk.has_collections {
        // No member is reachable, the store has no record of the generation, and this disk holds no data.
        let reason = Reason::MembershipUnverified("the store has no formed generation".to_owned());
        return Decision::act(
            Phase::Fenced,
            Action::DeleteLocalData(DiscardReason::NoCollections),
            reason,
        );
    }
    let mut decision = Decision::wait(
        Phase::Waiting,
        Reason::NoMemberReachable {
            generation: label.generation.clone(),
            unreachable: memory.total_loss_timer.unreachable_for(),
            hindrance: memory.total_loss_timer.reset_reason().map(str::to_owned),
        },
    );
    if observation.disk.has_quarantined_data {
        decision.alarms.push(Alarm::QuarantineBlocksBootstrap);
    }
    decision
}
