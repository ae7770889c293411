//! Decides for a member: run Qdrant, and stop it at once when the cluster is elsewhere (R1, R6, R9).

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::membership::duties;
use crate::membership::evidence::our_store;
use crate::membership::fence::fence;
use crate::membership::joiner::stuck_and_lost;
use crate::membership::memory::{MustNotRun, TaskMemory};
use crate::membership::own_removal;
use crate::membership::quorum_recovery::commits;
use crate::membership::quorum_recovery::{claim, may_claim, survivors};
use crate::membership::{clean_shutdown, evidence, fencing, quarantine, suspension};
use crate::observation::{Child, Observation, Probe, Qdrant};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClusterIdentity, DataLabel, NodeState};
use crate::settings::Settings;

/// Decides for a disk in stage *member*.
pub(crate) fn decide(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    commits::count_time_without_commit(settings, memory, seen, label);
    let suspend = suspension::must_suspend(settings, memory, seen, label);
    // The first rule that applies decides.
    let mut decision = fencing::superseded(settings, memory, seen, label)
        .or_else(|| broken_peer_stops_for_claim(settings, memory, seen, label))
        .or_else(|| own_removal::stop_removed_peer(settings, memory, seen, label))
        .or_else(|| stuck_and_lost(settings, memory, seen, label))
        .or_else(|| follow_own_claim(settings, memory, seen, label))
        .or_else(|| clean_shutdown::restart_after_clean_shutdown(settings, memory, seen, label))
        .or_else(|| claim::stop_for_claim(settings, memory, seen, label))
        .or_else(|| claim::stay_stopped_for_claim(seen, label))
        .unwrap_or_else(|| belongs(settings, memory, seen, label));
    if label.recovery_claim.is_none() && label.ended.is_none() {
        go_on(settings, memory, seen, label, &mut decision);
    }
    decision.suspend = suspend;
    decision.quorum_lost = may_claim::is_quorum_lost(settings, memory, seen);
    if decision.quorum_lost {
        decision.recovery.cannot_claim =
            may_claim::why_we_cannot_claim(settings, memory, seen, label);
    }
    if decision.state == NodeState::Empty {
        decision.state = match decision.phase {
            Phase::Member | Phase::Joining => NodeState::Member,
            _ => NodeState::HoldsData,
        };
    }
    commits::report_doubt(settings, memory, seen, label, &mut decision);
    decision
}

/// Whoever cannot run may be a survivor all the same: its report that it is stopped is waited for.
fn broken_peer_stops_for_claim(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let broke = matches!(memory.verdict, Some(MustNotRun::Stopped(_)));
    if !broke || label.recovery_claim.is_some() || matches!(seen.child, Child::Running(_)) {
        return None;
    }
    claim::stop_for_claim(settings, memory, seen, label)
}

fn follow_own_claim(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let mark = label.recovery_claim.as_ref()?;
    Some(claim::decide(settings, memory, seen, label, mark))
}

/// R8: where nothing else is to be done and our quorum is lost, the survivors go on.
fn go_on(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    let waits = matches!(
        decision.reason,
        Reason::NobodyOfNextGeneration(_) | Reason::NobodyLeads | Reason::SurvivorsFirst(_)
    );
    let idle = decision.action == Action::Wait && (decision.phase == Phase::Member || waits);
    if !idle || !may_claim::is_quorum_lost(settings, memory, seen) {
        return;
    }
    if let Some(abandon) = may_claim::abandon_expired(settings, memory, seen, label) {
        decision.action = abandon.action;
        decision.reason = abandon.reason;
        return;
    }
    match may_claim::may_claim(settings, memory, seen, label) {
        Ok(claim) => {
            let action = Decision::act(Phase::RecoveringQuorum, claim, Reason::MayClaimRecovery);
            *decision = action.state(NodeState::HoldsData);
        }
        Err(why) if waits => {
            let generation = survivors::generation_to_rejoin(settings, seen, label)
                .map_or(&label.generation, |formed| &formed.generation)
                .clone();
            decision.alarms.push(Alarm::SurvivorsWait {
                generation,
                why: why.into(),
            });
        }
        // Said by `commits::report_doubt`.
        Err(_) => {}
    }
}

fn belongs(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Decision {
    if let Err((why, alarm)) = verify(settings, memory, seen, label) {
        let reason = Reason::Unverified(why);
        let mut decision = match seen.child {
            Child::Running(_) => Decision::act(Phase::Waiting, Action::Kill, reason),
            _ => Decision::wait(Phase::Waiting, reason),
        };
        decision.alarms.extend(alarm);
        return decision;
    }
    let decision = match &seen.child {
        Child::Running(Observed::Known(qdrant)) => {
            return serve(settings, memory, seen, label, qdrant);
        }
        Child::Stopped => Decision::act(Phase::Member, Action::StartMember, Reason::QdrantStopped),
        Child::Resting(why) => Decision::wait(Phase::Member, Reason::Resting(why.clone())),
        Child::Running(Observed::Unknown(_)) => {
            Decision::wait(Phase::Member, Reason::QdrantStarting)
        }
    };
    match &seen.crash_loop {
        // It is tried on, ever more slowly.
        Some(why) if seen.disk.collections => {
            let why = format!("it ends again and again: {why}");
            quarantine::quarantine_or_ask(settings, seen, label, why, decision)
        }
        _ => decision,
    }
}

/// R6, once after a start or a long sleep: the data may run when the store says that it is the
/// cluster's, or a member says so that has been awake; or when the store says nothing and DNS does:
/// everybody whom it lists answers, and nobody belongs to another generation.
///
/// With neither store nor DNS there is no witness at all; whoever slept through its
/// own loss would then serve beside its successor, so it waits. So does a disk whose store is
/// another cluster's: that cluster may be alive.
fn verify(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Result<(), (String, Option<Alarm>)> {
    if memory.verified {
        return Ok(());
    }
    let believed = evidence::believed_peers(settings, seen);
    let same = believed
        .values()
        .any(|(report, formed)| report.verified && formed.generation == label.generation);
    let stranger = believed
        .values()
        .map(|(_, formed)| *formed)
        .find(|formed| is_stranger(formed, label));
    if same {
        memory.verified = true;
        return Ok(());
    }
    if let Some(formed) = stranger {
        let what = format!(
            "a member of generation {} of cluster {} answers, this disk is of {} of cluster {}",
            formed.generation, formed.store_id, label.generation, label.store_id
        );
        return Err((what.clone(), Some(Alarm::Contradiction(what))));
    }
    let store = match (&seen.store, our_store(settings, seen, label)) {
        (_, Some(store)) if store.identity.is_some() => Ok(()),
        (Observed::Known(_), Some(_)) => Err("the store is empty".to_owned()),
        (Observed::Known(_), None) => {
            let what = format!("this disk is of cluster {}", label.store_id);
            return Err((what.clone(), Some(Alarm::ForeignStore(what))));
        }
        (Observed::Unknown(why), _) => Err(format!("the store does not answer ({why})")),
    };
    if let Err(store) = store {
        dns_is_witness(settings, memory, seen).map_err(|dns| (format!("{store}, {dns}"), None))?;
    }
    memory.verified = true;
    Ok(())
}

/// Everybody whom DNS lists answers for itself: there is no room for a cluster that we do not see.
fn dns_is_witness(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
) -> Result<(), Obstacle> {
    let listed = memory.dns.settled(settings, &seen.dns)?;
    let unheard = listed
        .iter()
        .filter(|address| **address != settings.address)
        .find(|address| !matches!(seen.peers.get(*address), Some(Probe::Task { .. })));
    match unheard {
        Some(address) => Err(format!("and DNS lists {address}, which does not answer").into()),
        None => Ok(()),
    }
}

/// A generation that neither is ours nor yields for ours.
fn is_stranger(formed: &ClusterIdentity, label: &DataLabel) -> bool {
    formed.store_id != label.store_id
        || (formed.generation.number < label.generation.number
            && label.previous.as_ref() != Some(&formed.generation))
}

fn serve(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
) -> Decision {
    let mut decision = Decision::wait(Phase::Member, Reason::InCluster);
    if commits::is_stuck(settings, memory, seen) {
        decision
            .alarms
            .extend(duties::store_alarm(settings, seen, label));
        return decision;
    }
    if let Observed::Known(Some(cluster_identity)) = &qdrant.cluster_identity
        && cluster_identity.generation != label.generation
        && !duties::is_before_quorum_recovery(label, cluster_identity)
    {
        let what = format!(
            "Qdrant says {}, this disk {}",
            cluster_identity.generation, label.generation
        );
        // Remembered: a stopped Qdrant does not say it again.
        memory.verdict = Some(MustNotRun::Broken(what.clone()));
        return fence(seen, Alarm::BrokenChain(what));
    }
    duties::fulfil_duties(settings, memory.early, seen, label, qdrant, &mut decision);
    if decision.ready.is_ok() {
        (memory.ready, memory.anew) = (true, false);
    }
    decision
}
