//! Describes an outage that the loss of members causes, and what the recovery from it may have cost.

use crate::alarms::headline::capitalized;
use crate::decision::{Alarm, Decision, Phase, Reason};
use crate::membership::memory::MembershipState;
use crate::observation::{Observation, Store};
use crate::records::{ClaimMode, RecoveryStage};
use crate::settings::Settings;

/// Why requests fail and when the recovery begins, if this task can tell.
pub fn describe(
    settings: &Settings,
    memory: &MembershipState,
    decision: &Decision,
) -> Option<(RecoveryStage, String)> {
    for alarm in &decision.alarms {
        if let Alarm::QuorumLost {
            answering,
            voters,
            next,
            ..
        } = alarm
        {
            let timer = &memory.quorum_loss_timer;
            let next =
                match settings.auto_quorum_recovery && !timer.has_reached_loss_timeout(settings) {
                    true => timer.describe_wait(settings, "Quorum recovery"),
                    false => capitalized(next),
                };
            let text = format!("{next}. Of {voters} nodes, {answering} can be reached");
            return Some((RecoveryStage::AwaitingQuorum, text));
        }
    }
    match &decision.reason {
        // This timer begins only once DNS has dropped the members.
        Reason::NoMemberReachable { unreachable, .. }
            if *unreachable >= settings.dead_timeout / 2 =>
        {
            let recovery = if settings.auto_restore {
                "disaster recovery"
            } else {
                "the choice of a backup"
            };
            let wait = memory.total_loss_timer.describe_wait(settings, recovery);
            Some((RecoveryStage::AwaitingLostMembers, wait))
        }
        _ if decision.phase == Phase::RecoveringQuorum => Some((
            RecoveryStage::RecoveringQuorum,
            "quorum recovery has begun".to_owned(),
        )),
        _ => None,
    }
}

/// Whether this task knows of a generation that is being formed or restored from the store.
pub fn is_restoring(observation: &Observation, decision: &Decision) -> bool {
    let claim = observation.store.known().and_then(Store::open_claim);
    let label = observation.disk.label.as_ref();
    claim.is_some_and(|(_, it)| it.claim.mode == ClaimMode::Restore)
        || label.is_some_and(|it| it.has_unfinished_restore)
        || matches!(
            decision.reason,
            Reason::MayRestore(_) | Reason::MayRestoreFinalBackup(..)
        )
}

/// What the current generation may lack, if it began with a quorum recovery.
pub fn past_quorum_recovery(store: &Store) -> Option<String> {
    let number = store.current_cluster_identity()?.generation.number;
    let claim = &store.generations.get(&number)?.claim;
    let (lost, kept) = (claim.unreachable_peers.len(), claim.survivors.len());
    (lost > 0).then(|| format!(
        "Generation {number} began after the loss of {lost} of {} nodes. The last changes to collections, aliases and indexes before that may be missing.",
        lost + kept
    ))
}
