//! The decisions of a member: run Qdrant, and stop it immediately if the cluster continues without it (R1, R6, R9).

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::membership::duties;
use crate::membership::evidence::our_store;
use crate::membership::fence::fence;
use crate::membership::joiner::leave_stuck_lost_generation;
use crate::membership::memory::{MembershipState, QdrantMustNotRun};
use crate::membership::own_removal;
use crate::membership::quorum_recovery::commits;
use crate::membership::quorum_recovery::{claim, may_claim, source, survivors};
use crate::membership::{clean_shutdown, evidence, fencing, quarantine, suspension};
use crate::observation::{Observation, Probe, Qdrant, QdrantProcess};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClusterIdentity, DataLabel, NodeState};
use crate::settings::Settings;

/// Decides the next action of a cluster member (stage `Member`).
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    commits::count_time_without_commit(settings, memory, observation, label);
    let suspend = suspension::must_suspend(settings, memory, observation, label);
    // The first rule that applies decides.
    let mut decision = fencing::fence_if_superseded(settings, memory, observation, label)
        .or_else(|| broken_peer_stops_for_claim(settings, memory, observation, label))
        .or_else(|| own_removal::stop_if_removed_or_broken(settings, memory, observation, label))
        .or_else(|| leave_stuck_lost_generation(settings, memory, observation, label))
        .or_else(|| follow_own_claim(settings, memory, observation, label))
        .or_else(|| {
            clean_shutdown::restart_after_clean_shutdown(settings, memory, observation, label)
        })
        .or_else(|| claim::stop_for_claim(settings, memory, observation, label))
        .or_else(|| claim::stay_stopped_for_claim(observation, label))
        .unwrap_or_else(|| run_member(settings, memory, observation, label));
    if label.recovery_claim.is_none() && label.final_backup.is_none() {
        start_quorum_recovery(settings, memory, observation, label, &mut decision);
    }
    decision.suspend_qdrant = suspend;
    decision.quorum_lost = may_claim::is_quorum_lost(settings, memory, observation);
    if decision.quorum_lost {
        decision.recovery_status.cannot_claim_reason =
            may_claim::why_we_cannot_claim(settings, memory, observation, label);
    }
    if decision.reported_state == NodeState::Empty {
        decision.reported_state = match decision.phase {
            Phase::Member | Phase::Joining => NodeState::Member,
            _ => NodeState::HoldsData,
        };
    }
    commits::report_suspected_quorum_loss(settings, memory, observation, label, &mut decision);
    source::compare_with_store(settings, memory, observation, label, &mut decision);
    decision
}

/// Lets a peer whose Qdrant cannot run still report that it has stopped for a quorum recovery. Its data may be needed,
/// and the task that leads the recovery waits for that report.
fn broken_peer_stops_for_claim(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let broke = matches!(
        memory.must_not_run_reason,
        Some(QdrantMustNotRun::ConsensusBroken(_))
    );
    if !broke
        || label.recovery_claim.is_some()
        || matches!(observation.qdrant_process, QdrantProcess::Running(_))
    {
        return None;
    }
    claim::stop_for_claim(settings, memory, observation, label)
}

fn follow_own_claim(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let mark = label.recovery_claim.as_ref()?;
    Some(claim::decide(settings, memory, observation, label, mark))
}

/// Starts quorum recovery (R8) if the quorum is lost and no other action is pending.
fn start_quorum_recovery(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    let waits = matches!(
        decision.reason,
        Reason::NextGenerationUnreachable(_)
            | Reason::NoLeader
            | Reason::OtherSurvivorRejoinsFirst(_)
    );
    let idle = decision.action == Action::Wait && (decision.phase == Phase::Member || waits);
    if !idle || !may_claim::is_quorum_lost(settings, memory, observation) {
        return;
    }
    if let Some(abandon) = may_claim::abandon_expired_claim(settings, memory, observation, label) {
        decision.action = abandon.action;
        decision.reason = abandon.reason;
        return;
    }
    match may_claim::may_claim(settings, memory, observation, label) {
        Ok(claim) => {
            let action = Decision::act(
                Phase::RecoveringQuorum,
                claim,
                Reason::MayClaimQuorumRecovery,
            );
            *decision = action.with_state(NodeState::HoldsData);
        }
        Err(why) if waits => {
            let generation = survivors::generation_to_rejoin(settings, observation, label)
                .map_or(&label.generation, |formed| &formed.generation)
                .clone();
            decision.alarms.push(Alarm::RejoinAwaitsLeader {
                generation,
                why: why.into(),
            });
        }
        // `commits::report_suspected_quorum_loss` raises the alarm for this case.
        Err(_) => {}
    }
}

fn run_member(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Err((why, alarm)) = verify(settings, memory, observation, label) {
        let reason = Reason::MembershipUnverified(why);
        let mut decision = match observation.qdrant_process {
            QdrantProcess::Running(_) => Decision::act(Phase::Waiting, Action::KillQdrant, reason),
            _ => Decision::wait(Phase::Waiting, reason),
        };
        decision.alarms.extend(alarm);
        return decision;
    }
    let decision = match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) => {
            return serve(settings, memory, observation, label, qdrant);
        }
        QdrantProcess::Stopped => {
            Decision::act(Phase::Member, Action::StartMember, Reason::QdrantStopped)
        }
        QdrantProcess::Backoff(why) => {
            Decision::wait(Phase::Member, Reason::QdrantRestartBackoff(why.clone()))
        }
        QdrantProcess::Running(Observed::Unknown(_)) => {
            Decision::wait(Phase::Member, Reason::QdrantStarting)
        }
    };
    match &observation.crash_loop_last_exit {
        // Restarts continue with increasing backoff while the task asks for permission to quarantine.
        Some(why) if observation.disk.has_collections => {
            let why = format!("it is in a crash loop: {why}");
            quarantine::quarantine_or_request_permission(
                settings,
                observation,
                label,
                why,
                decision,
            )
        }
        _ => decision,
    }
}

/// Confirms that the local data belongs to the current cluster (R6), once after each start or long pause. The store or
/// a verified member can confirm it. If the store is empty or unreadable, DNS can: every listed address must respond,
/// and none may belong to another generation.
///
/// Without any of these the task waits, because it may have been replaced while it was paused and would cause a split
/// brain. It also waits if the store belongs to another cluster, which may be running.
fn verify(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Result<(), (String, Option<Alarm>)> {
    if memory.is_membership_verified {
        return Ok(());
    }
    let confirmed = evidence::confirmed_members(settings, observation);
    let same = confirmed.values().any(|(report, formed)| {
        report.is_membership_verified && formed.generation == label.generation
    });
    let unrelated = confirmed
        .values()
        .map(|(_, formed)| *formed)
        .find(|formed| is_unrelated(formed, label));
    if same {
        memory.is_membership_verified = true;
        return Ok(());
    }
    if let Some(formed) = unrelated {
        let what = format!(
            "a member of generation {} of cluster {} is reachable, but this disk belongs to generation {} of cluster {}",
            formed.generation, formed.store_id, label.generation, label.store_id
        );
        return Err((what.clone(), Some(Alarm::ClusterIdentityConflict(what))));
    }
    let store = match (&observation.store, our_store(settings, observation, label)) {
        (_, Some(store)) if store.identity.is_some() => Ok(()),
        (Observed::Known(_), Some(_)) => Err("the store is empty".to_owned()),
        (Observed::Known(_), None) => {
            let what = format!("this disk belongs to cluster {}", label.store_id);
            return Err((what.clone(), Some(Alarm::StoreOfOtherCluster(what))));
        }
        (Observed::Unknown(why), _) => Err(format!("the store cannot be read ({why})")),
    };
    if let Err(store) = store {
        dns_is_witness(settings, memory, observation)
            .map_err(|dns| (format!("{store}, {dns}"), None))?;
    }
    memory.is_membership_verified = true;
    Ok(())
}

/// Checks that every address in DNS returns a node report, which rules out an unseen cluster.
fn dns_is_witness(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
) -> Result<(), Obstacle> {
    let listed = memory.dns.settled_addresses(settings, &observation.dns)?;
    let unreachable = listed
        .iter()
        .filter(|address| **address != settings.address)
        .find(|address| {
            !matches!(
                observation.probes.get(*address),
                Some(Probe::Reported { .. })
            )
        });
    match unreachable {
        Some(address) => Err(format!("and DNS lists {address}, which is unreachable").into()),
        None => Ok(()),
    }
}

/// Whether `formed` belongs to another cluster, or is an older generation other than this one's direct predecessor.
fn is_unrelated(formed: &ClusterIdentity, label: &DataLabel) -> bool {
    formed.store_id != label.store_id
        || (formed.generation.number < label.generation.number
            && label.previous_generation.as_ref() != Some(&formed.generation))
}

fn serve(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
) -> Decision {
    let mut decision = Decision::wait(Phase::Member, Reason::HealthyMember);
    if commits::is_empty_and_cannot_commit(settings, memory, observation) {
        decision
            .alarms
            .extend(duties::store_alarm(settings, observation, label));
        return decision;
    }
    if let Observed::Known(Some(cluster_identity)) = &qdrant.cluster_identity
        && cluster_identity.generation != label.generation
        && !label.has_recovered_from(cluster_identity)
    {
        let what = format!(
            "Qdrant reports generation {}, but this disk has {}",
            cluster_identity.generation, label.generation
        );
        // Remember the mismatch, because it cannot be observed again once Qdrant is stopped.
        memory.must_not_run_reason = Some(QdrantMustNotRun::GenerationMismatch(what.clone()));
        return fence(observation, Alarm::DiskGenerationNotAncestor(what));
    }
    duties::decide_for_running_member(
        settings,
        memory.joined_before_initial_size,
        observation,
        label,
        qdrant,
        &mut decision,
    );
    if decision.ready.is_ok() {
        (memory.has_become_ready, memory.needs_readmission) = (true, false);
    }
    decision
}
