//! Decides whether the survivors of a quorum loss may recover, and which of them claims the next generation (R8).
//! Checked before the claim, before the Raft state is reset, and before the generation is formed.
//!
//! Raft roles prove nothing here, because an isolated leader stays leader forever (conformance.rs). The evidence is
//! that writes fail to commit on every reachable peer, and that all other peers show no sign of life.

use std::collections::BTreeMap;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::ids::{GenerationId, PeerId, TaskId, Token};
use crate::membership::evidence::{our_store, reports_by_address};
use crate::membership::may_bootstrap;
use crate::membership::memory::MembershipState;
use crate::membership::quorum_recovery::source;
use crate::membership::quorum_recovery::survivors::{SurvivorView, generation_to_rejoin};
use crate::observation::{Dns, Observation, QdrantProcess, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClaimMode, DataLabel, NodeReport, NodeState, RecoveryClaim, Stage};
use crate::settings::Settings;

/// Whether this generation has lost its quorum, from this task's point of view.
pub(crate) fn is_quorum_lost(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
) -> bool {
    let lost = |label: &DataLabel| match label.membership_stage {
        Stage::Founding => false,
        Stage::Joining => {
            label.pending_rejoin.is_none()
                && memory.without_commit_for >= settings.generation_loss_timeout
        }
        Stage::Member if generation_to_rejoin(settings, observation, label).is_some() => {
            memory.quorum_loss_timer.has_reached_loss_timeout(settings)
        }
        Stage::Member => {
            label.recovery_claim.is_some()
                || memory.without_commit_for >= settings.generation_loss_timeout
        }
    };
    observation.disk.has_collections && observation.disk.label.as_ref().is_some_and(lost)
}

/// The last known commit index in the generation that the local data belongs to.
pub(crate) fn last_known_commit(observation: &Observation) -> Option<u64> {
    let label = observation.disk.label.as_ref();
    if let Some(mark) = label.and_then(|label| label.recovery_claim.as_ref()) {
        return Some(mark.commit_index_before_reset);
    }
    if let Some(mark) = label.and_then(|label| label.pending_rejoin.as_ref()) {
        return mark.old_generation_commit_index;
    }
    match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) => Some(qdrant.commit_index),
        // Qdrant would restart from the commit index on disk.
        QdrantProcess::Running(Observed::Unknown(_))
        | QdrantProcess::Stopped
        | QdrantProcess::Backoff(_) => observation.disk.commit_index,
    }
}

/// Returns a local, possibly persistent reason why this task cannot start quorum recovery. Signs of life from missing
/// peers do not count, because they block all surviving peers equally.
pub(crate) fn why_we_cannot_claim(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<String> {
    if let Observed::Unknown(why) = &observation.store {
        return Some(format!("the store cannot be read: {why}"));
    }
    if let Dns::Failed(why) = &observation.dns {
        return Some(format!("DNS: {why}"));
    }
    if let Some(gave_up) = &memory.last_failed_claim {
        return Some(format!(
            "this node's previous claim failed: {}",
            gave_up.reason
        ));
    }
    if label.membership_stage != Stage::Member {
        return Some("this node is not a member of the generation".to_owned());
    }
    SurvivorView::of(settings, observation)
        .err()
        .map(String::from)
}

/// Returns the action that claims the next generation for the survivors, or the reason why the claim is blocked.
pub(crate) fn may_claim(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Result<Action, Obstacle> {
    if !settings.auto_quorum_recovery {
        let what = "ENTRYPOINT_QUORUM_RECOVERY=wait requires an operator: bring the missing nodes back, set it to auto, or restore from a backup";
        return Err(what.into());
    }
    if !is_quorum_lost(settings, memory, observation) {
        return Err("the quorum has not been lost for long enough".into());
    }
    let store = decided_store(settings, observation, label)?;
    if let Some((number, open)) = store.open_claim() {
        let task = &open.claim.task;
        return Err(format!("node {task} has claimed generation {number}").into());
    }
    // Back off after a failed claim, long enough for the others to stop deferring to this task (`most_advanced`).
    if let Some(gave_up) = &memory.last_failed_claim
        && gave_up.time_since_failure < settings.generation_loss_timeout + settings.claim_timeout
    {
        return Err(format!("this node's previous claim failed: {}", gave_up.reason).into());
    }
    let view = SurvivorView::of(settings, observation)?;
    let survivors = view.survivors(settings, observation);
    no_survivor_commits(&view, &survivors)?;
    let (voices, voters) = (view.reachable_voters(&survivors), view.voters.len());
    if voices * 2 > voters {
        return Err(format!(
            "{voices} of {voters} voters are a majority but cannot commit; check their network and disks"
        ).into());
    }
    most_advanced(settings, memory, &view, &survivors)?;
    missing_peers_timed_out(settings, memory)?;
    // A single DNS response may be partial or empty (rule R3).
    memory.dns.settled_addresses(settings, &observation.dns)?;
    source::ensure_current(&view, observation)?;
    let missing = view.missing_peers(&survivors);
    let behind = view.outdated_survivors(&survivors);
    let others = survivors
        .iter()
        .map(|(peer, report)| (*peer, report.task.clone()));
    Ok(Action::ClaimQuorumRecovery {
        number: store.next_generation_number(),
        previous: view.generation.clone(),
        survivors: others
            .chain([(view.local_peer, settings.task.clone())])
            .collect(),
        missing,
        commit: view.commit_index,
        behind,
    })
}

/// Why this task's open claim cannot proceed.
pub(crate) enum ClaimBlocked {
    /// The claim may be able to proceed in a later iteration.
    NotYet(Obstacle),
    /// The claim must be abandoned.
    Never(Obstacle),
}

/// Rechecks that quorum recovery (R8) may proceed: no missing peer shows a sign of life, and no other peer commits.
pub(crate) fn ensure_claim_still_allowed(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Result<(), ClaimBlocked> {
    let store = decided_store(settings, observation, label).map_err(ClaimBlocked::Never)?;
    if let Some((claim, _)) = label.claimed_generation()
        && store.next_generation_number() > claim.number.saturating_add(1)
    {
        return Err(ClaimBlocked::Never(
            "a higher generation has been claimed".into(),
        ));
    }
    if label.final_backup.is_some() {
        // After a clean shutdown this peer was the only voter, so no peer is missing.
        return Ok(());
    }
    let view = SurvivorView::of(settings, observation).map_err(ClaimBlocked::NotYet)?;
    let survivors = view.survivors(settings, observation);
    no_survivor_commits(&view, &survivors).map_err(ClaimBlocked::NotYet)?;
    missing_peers_timed_out(settings, memory).map_err(ClaimBlocked::NotYet)
}

/// The reachable surviving peers that have not yet reported stopping Qdrant for this quorum recovery claim.
pub(crate) fn survivors_not_yet_stopped(
    settings: &Settings,
    observation: &Observation,
    claim: &GenerationId,
) -> Vec<TaskId> {
    let Ok(view) = SurvivorView::of(settings, observation) else {
        return Vec::new();
    };
    let survivors = view.survivors(settings, observation);
    survivors
        .values()
        .filter(|report| !is_stopped_for_claim(report, &claim.claim_token))
        .map(|report| report.task.clone())
        .collect()
}

/// Whether the task reports that it holds data and is keeping Qdrant stopped.
pub(crate) fn keeps_qdrant_stopped(report: &NodeReport) -> bool {
    report.state == NodeState::HoldsData && !report.is_serving
}

/// Whether the task is keeping Qdrant stopped for this specific claim.
pub(crate) fn is_stopped_for_claim(report: &NodeReport, claim: &Token) -> bool {
    keeps_qdrant_stopped(report)
        && report.details.recovery.stopped_for_recovery_claim.as_ref() == Some(claim)
}

/// Returns another task's open quorum recovery claim that lists this peer, with its claimant. Uses the store, or the
/// claimant's node report if the store is unreadable.
pub(crate) fn open_claim_listing_us(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
) -> Option<(TaskId, RecoveryClaim)> {
    let peer = observation.disk.peer_id?;
    let upon = generation_to_rejoin(settings, observation, label)
        .map_or(&label.generation, |formed| &formed.generation);
    let ours = label
        .recovery_claim
        .as_ref()
        .map(|mark| &mark.claimed_generation.claim_token);
    let names_us = |claim_details: &RecoveryClaim| {
        claim_details.previous_generation == *upon
            && claim_details.survivors.get(&peer) == Some(&settings.task)
            && Some(&claim_details.claimed_generation.claim_token) != ours
    };
    if observation.store.known().is_some() {
        let (number, open) = our_store(settings, observation, label)?.open_claim()?;
        if open.claim.mode != ClaimMode::QuorumRecovery {
            return None;
        }
        let claim_details = RecoveryClaim {
            claimed_generation: GenerationId {
                number,
                claim_token: open.claim.token.clone(),
            },
            previous_generation: open.claim.previous_generation.clone()?,
            survivors: open.claim.survivors.clone(),
        };
        return names_us(&claim_details).then(|| (open.claim.task.clone(), claim_details));
    }
    reports_by_address(observation)
        .filter(|(_, report)| report.service == settings.service)
        .find_map(|(_, report)| {
            let claim_details = report.details.recovery.open_claim.as_ref()?;
            names_us(claim_details).then(|| (report.task.clone(), claim_details.clone()))
        })
}

/// The alarm that every participant in a quorum recovery raises.
pub(crate) fn recovery_alarm<'a>(
    lost: &GenerationId,
    survivors: impl IntoIterator<Item = &'a TaskId>,
    missing: usize,
) -> Alarm {
    Alarm::QuorumRecovery {
        lost: lost.clone(),
        survivors: survivors.into_iter().cloned().collect(),
        missing,
    }
}

/// Returns the store if its highest formed generation is the one to recover.
fn decided_store<'a>(
    settings: &Settings,
    observation: &'a Observation,
    label: &DataLabel,
) -> Result<&'a Store, Obstacle> {
    let store = match &observation.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return Err(format!("the store cannot be read: {why}").into()),
    };
    let named = store
        .identity
        .as_ref()
        .is_some_and(|identity| identity.store_id == label.store_id);
    if !named || may_bootstrap::foreign_store_alarm(settings, store).is_some() {
        return Err("the store does not belong to this cluster".into());
    }
    let upon = label
        .recovery_claim
        .as_ref()
        .map_or(&label.generation, |mark| &mark.previous_generation);
    match store
        .current_cluster_identity()
        .map(|formed| &formed.generation)
    {
        Some(formed)
            if formed == upon || generation_to_rejoin(settings, observation, label).is_some() =>
        {
            Ok(store)
        }
        Some(formed) => Err(format!("the highest formed generation is {formed}").into()),
        None => Err("the store has no record of this generation".into()),
    }
}

/// Checks that no reachable survivor is shutting down, and that each reports a quorum loss or a stopped Qdrant. A
/// survivor that is waiting to rejoin is exempt, because it cannot commit Raft entries.
fn no_survivor_commits(
    view: &SurvivorView<'_>,
    survivors: &BTreeMap<PeerId, &NodeReport>,
) -> Result<(), Obstacle> {
    for (peer, report) in survivors {
        let task = &report.task;
        if report.details.is_stopping {
            return Err(format!("node {task} is shutting down").into());
        }
        let waits =
            report.state == NodeState::HoldsData && !view.has_joined_generation(*peer, report);
        if !report.details.quorum_lost && !waits && !keeps_qdrant_stopped(report) {
            return Err(format!("node {task} does not report a quorum loss").into());
        }
    }
    Ok(())
}

/// Checks that this task may lead the recovery: either no survivor outranks it, or all that do have reported for a full
/// loss timeout that they cannot lead it. If one of them becomes unreachable, that timer and the loss timer both
/// restart.
fn most_advanced(
    settings: &Settings,
    memory: &MembershipState,
    view: &SurvivorView<'_>,
    survivors: &BTreeMap<PeerId, &NodeReport>,
) -> Result<(), Obstacle> {
    for (peer, report) in survivors {
        if view.has_joined_generation(*peer, report) && !report.details.quorum_lost {
            return Err(format!(
                "node {} has stopped Qdrant without reporting a quorum loss",
                report.task
            )
            .into());
        }
    }
    let before = view.higher_priority_survivors(survivors);
    let Some(first) = before.first() else {
        return Ok(());
    };
    if memory.others_cannot_claim_for >= settings.generation_loss_timeout {
        return Ok(());
    }
    let task = &first.task;
    Err(Obstacle::from(
        match (
            &first.details.recovery.cannot_claim_reason,
            first.details.commit_index,
        ) {
            (Some(why), _) => format!(
                "node {task} should claim first but cannot ({why}); waited for {:.0} s",
                memory.others_cannot_claim_for.as_secs_f64()
            ),
            (None, None) => format!("node {task} does not report its commit index"),
            (None, Some(_)) => format!("node {task} is ahead of this node and claims first"),
        },
    ))
}

fn missing_peers_timed_out(settings: &Settings, memory: &MembershipState) -> Result<(), Obstacle> {
    if memory.quorum_loss_timer.has_reached_loss_timeout(settings) {
        return Ok(());
    }
    let lasted = memory.quorum_loss_timer.unreachable_for().as_secs_f64();
    Err(Obstacle::from(
        match memory.quorum_loss_timer.reset_reason() {
            Some(what) => format!("the missing nodes may still be alive: {what}"),
            None => format!("the missing nodes have been unreachable for only {lasted:.0} s"),
        },
    ))
}

/// Abandons another task's claim whose lease has expired (R5). Used by tasks that hold data.
pub(crate) fn abandon_expired_claim(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let store = our_store(settings, observation, label)?;
    let (number, open) = store.open_claim()?;
    if !memory.claim_lease_timer.expired(settings) {
        return None;
    }
    let why = format!(
        "the claim's lease has not been renewed for {} s",
        settings.claim_timeout.as_secs_f64()
    );
    let reason = Reason::ClaimLeaseExpired(open.claim.task.clone(), number);
    let action = Action::AbandonClaim { number, why };
    Some(Decision::act(Phase::Member, action, reason))
}
