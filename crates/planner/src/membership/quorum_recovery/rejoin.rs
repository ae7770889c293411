//! Decides how a survivor of a quorum loss rejoins with its data once the next generation is formed (R8).
//!
//! A rejoining peer marks all its replicas Active even if they missed writes, and equal point counts do not prove
//! equal content. It therefore drops each replica that is also held by a member that stopped later. It does not join
//! empty, because it may hold the last replica of a shard.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::destruction::has_rejoined;
use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence::{is_listed_as_survivor, node_reports};
use crate::membership::fence::fence;
use crate::membership::memory::{MembershipState, advance_capped};
use crate::membership::newcomer::{self, JoinTarget};
use crate::membership::own_removal;
use crate::membership::quorum_recovery::survivors::generation_to_rejoin;
use crate::membership::quorum_recovery::{claim, may_claim, source};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{
    ClusterIdentity, DataLabel, NodeReport, NodeState, RejoinAfterQuorumRecovery,
};
use crate::settings::Settings;

/// Decides the next action of a survivor still in the previous generation: stop Qdrant, then wait its turn to rejoin.
pub(crate) fn rejoin(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    // A consensus failure in the old generation does not carry over to the new one.
    memory.must_not_run_reason = None;
    memory.consensus_stop_count = 0;
    let decision = match &observation.qdrant_process {
        QdrantProcess::Running(_) => Decision::act(
            Phase::RecoveringQuorum,
            Action::KillQdrant,
            Reason::GenerationSuperseded(formed.generation.clone()),
        ),
        QdrantProcess::Stopped | QdrantProcess::Backoff(_) => {
            rejoin_through_member(settings, memory, observation, formed)
        }
    };
    decision.with_state(NodeState::HoldsData)
}

/// Decides the next action of a survivor that has started to rejoin the new generation with its data.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
    mark: &RejoinAfterQuorumRecovery,
) -> Decision {
    let wait = |reason| Decision::wait(Phase::RecoveringQuorum, reason);
    let Some(formed) = label.formed_cluster_identity(&settings.service, false) else {
        return wait(Reason::NextGenerationUnreachable(label.generation.clone()))
            .with_state(NodeState::HoldsData);
    };
    // The new generation may have deleted the last collection by now, and still needs this peer's vote.
    if !is_listed_as_survivor(&formed, observation) {
        // Fence instead of retrying, because every attempt would fail the same way.
        let what = format!(
            "generation {} does not list the peer ID on this disk as a survivor",
            formed.generation
        );
        return fence(observation, Alarm::DiskGenerationNotAncestor(what));
    }
    if let Some(decision) = own_removal::stop_rejoin_if_broken(settings, memory, observation, label)
    {
        return decision;
    }
    let stop = claim::stop_for_claim(settings, memory, observation, label)
        .or_else(|| claim::stay_stopped_for_claim(observation, label));
    let decision = match &observation.qdrant_process {
        // The generation has lost its quorum too, and its survivors are replacing it.
        _ if let Some(stop) = stop => stop,
        // The cluster metadata arrives with the Raft snapshot, so the new identity proves that the peer has joined.
        QdrantProcess::Running(Observed::Known(qdrant))
            if qdrant.is_voter
                && matches!(&qdrant.cluster_identity, Observed::Known(Some(cluster_identity))
                    if cluster_identity.generation == label.generation) =>
        {
            match settled(settings, memory, observation, &formed) {
                Some(settled) => {
                    let action = Action::FinishRejoin { formed, settled };
                    Decision::act(Phase::RecoveringQuorum, action, Reason::HealthyMember)
                }
                None => wait(Reason::HealthyMember),
            }
        }
        QdrantProcess::Running(Observed::Known(_)) => wait(Reason::Learner),
        QdrantProcess::Running(Observed::Unknown(_)) => wait(Reason::QdrantStarting),
        QdrantProcess::Stopped if has_rejoined(&observation.disk, &formed.generation, mark) => {
            Decision::act(
                Phase::RecoveringQuorum,
                Action::StartMember,
                Reason::QdrantStopped,
            )
        }
        QdrantProcess::Backoff(why) => wait(Reason::QdrantRestartBackoff(why.clone())),
        QdrantProcess::Stopped => rejoin_through_member(settings, memory, observation, &formed),
    };
    decision.with_state(NodeState::HoldsData)
}

/// Reports that a survivor whose rejoin is pending cannot lead a recovery. If the generation has no leader, it gives way
/// to a newer store, or else raises an alarm. The generation that it began to rejoin may have been superseded.
pub(crate) fn report_pending_rejoin(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    let why = "the Raft state on this disk was reset in order to rejoin".to_owned();
    let generation = generation_to_rejoin(settings, observation, label)
        .map_or(&label.generation, |formed| &formed.generation);
    let awaits_leader = match decision.reason {
        Reason::NextGenerationUnreachable(_) | Reason::NoLeader => true,
        // A Qdrant that has been admitted as a learner waits for a leader forever.
        Reason::QdrantStarting | Reason::Learner => {
            !node_reports(observation).any(|report| is_member(settings, report, generation))
        }
        _ => false,
    };
    // A voter that is only starting finishes its rejoin by itself, and may have the generation's last writes.
    let disk = &observation.disk;
    let starts_as_voter = decision.reason == Reason::QdrantStarting
        && disk.peer_id.is_some_and(|us| disk.voters.contains(&us));
    if awaits_leader && !starts_as_voter {
        source::compare_rejoin_with_store(
            settings,
            memory,
            observation,
            label,
            generation,
            decision,
        );
    }
    let is_stuck = awaits_leader && decision.reason != Reason::StoreIsNewer;
    if is_stuck && memory.not_a_member_for >= settings.generation_loss_timeout {
        let (generation, why) = (generation.clone(), why.clone());
        decision
            .alarms
            .push(Alarm::RejoinAwaitsLeader { generation, why });
    }
    decision.recovery_status.cannot_claim_reason = Some(why);
    // A voter finishes by dropping replicas, which needs commits. Until a probe write has failed, it may be committing.
    let voter = match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_voter => Some(qdrant),
        _ => None,
    };
    decision.make_probe_write = voter.is_some();
    decision.recovery_status.rejoins_without_commits =
        voter.is_none_or(|it| it.can_commit == Some(false));
}

/// The members whose replicas may replace the local ones; `None` until the set has been stable for two heartbeats.
///
/// They must have finished joining and not be shutting down, so that two peers never drop a shard in favor of each
/// other. Their replicas must also have every write that the local ones have.
fn settled(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Option<BTreeSet<PeerId>> {
    let us = observation.disk.peer_id?;
    let now: BTreeSet<PeerId> = node_reports(observation)
        .filter(|report| {
            is_member(settings, report, &formed.generation) && !report.details.is_stopping
        })
        .filter_map(|report| report.peer_id)
        .filter(|peer| newer(formed, *peer, us))
        .collect();
    let stable_for = settings.heartbeat_interval * 2;
    let lasted = match memory.stable_members_after_rejoin.as_ref() {
        Some((before, lasted)) if *before == now => {
            advance_capped(*lasted, memory.timer_step, stable_for)
        }
        _ => Duration::ZERO,
    };
    memory.stable_members_after_rejoin = Some((now.clone(), lasted));
    (lasted >= stable_for).then_some(now)
}

fn is_member(settings: &Settings, report: &NodeReport, generation: &GenerationId) -> bool {
    report.service == settings.service
        && report.state == NodeState::Member
        && report.generation.as_ref() == Some(generation)
}

/// Whether `peer` stopped later than `us`, and so has every write that `us` has. If both have stale data, neither is
/// known to be newer.
fn newer(formed: &ClusterIdentity, peer: PeerId, us: PeerId) -> bool {
    let behind = |peer| formed.outdated_survivors.contains(&peer);
    match (behind(peer), behind(us)) {
        (true, _) => false,
        (false, true) => true,
        (false, false) => {
            peer == formed.bootstrapper
                || peer < us
                || !formed.quorum_loss_survivors.contains(&peer)
        }
    }
}

fn rejoin_through_member(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Decision {
    if let QdrantProcess::Backoff(why) = &observation.qdrant_process
        && observation
            .disk
            .label
            .as_ref()
            .is_some_and(|s| s.pending_rejoin.is_some())
    {
        return Decision::wait(
            Phase::RecoveringQuorum,
            Reason::QdrantRestartBackoff(why.clone()),
        );
    }
    if let Some(decision) = wait_for_other_claim(settings, observation) {
        return decision;
    }
    if let Some(task) = survivor_before_us(settings, memory, observation, formed) {
        return Decision::wait(
            Phase::RecoveringQuorum,
            Reason::OtherSurvivorRejoinsFirst(task),
        );
    }
    match newcomer::join_target(settings, observation, Some(&formed.generation)) {
        JoinTarget::ClusterIdentityConflict(alarm) => {
            Decision::wait(Phase::NeedsOperator, Reason::SeeAlarm).with_alarm(alarm)
        }
        JoinTarget::NoMemberReachable => Decision::wait(
            Phase::RecoveringQuorum,
            Reason::NextGenerationUnreachable(formed.generation.clone()),
        ),
        JoinTarget::Joinable(confirmed) => {
            match newcomer::member_to_join_through(memory, settings, observation, confirmed) {
                None => Decision::wait(Phase::RecoveringQuorum, Reason::NoLeader),
                Some((via, uri, formed)) => {
                    let action = Action::StartRejoin { formed, via, uri };
                    Decision::act(
                        Phase::RecoveringQuorum,
                        action,
                        Reason::JoiningThroughMember(via),
                    )
                }
            }
        }
    }
}

/// Waits if another survivor has claimed the following generation and lists this peer in it.
fn wait_for_other_claim(settings: &Settings, observation: &Observation) -> Option<Decision> {
    let label = observation.disk.label.as_ref()?;
    let (task, claim_details) = may_claim::open_claim_listing_us(settings, observation, label)?;
    let reason = Reason::StoppedForQuorumRecovery(task, claim_details.claimed_generation.number);
    let mut decision = Decision::wait(Phase::RecoveringQuorum, reason);
    decision.recovery_status.stopped_for_recovery_claim =
        Some(claim_details.claimed_generation.claim_token);
    Some(decision)
}

/// Returns a survivor that must rejoin before this one. The order is up-to-date peers first, then ascending peer id.
/// Each peer drops the replicas that earlier ones also hold, so the peer that stopped last, and missed nothing, must
/// come first. The wait is limited to the loss timeout.
fn survivor_before_us(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    formed: &ClusterIdentity,
) -> Option<TaskId> {
    let us = observation.disk.peer_id?;
    let turn = |peer: PeerId| (formed.outdated_survivors.contains(&peer), peer);
    let before = node_reports(observation).find(|report| {
        report.service == settings.service
            && report.state == NodeState::HoldsData
            && report.peer_id.is_some_and(|peer| {
                peer != formed.bootstrapper
                    && formed.quorum_loss_survivors.contains(&peer)
                    && turn(peer) < turn(us)
            })
    });
    memory.rejoin_queued_for = match before {
        Some(_) => advance_capped(
            memory.rejoin_queued_for,
            memory.timer_step,
            settings.generation_loss_timeout,
        ),
        None => Duration::ZERO,
    };
    before
        .filter(|_| memory.rejoin_queued_for < settings.generation_loss_timeout)
        .map(|report| report.task.clone())
}
