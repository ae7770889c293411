//! Describes an outage that the loss of members causes, and what the recovery from it may have cost.

use crate::decision::{Alarm, Decision, Phase, Reason};
use crate::membership::memory::MembershipState;
use crate::observation::Store;
use crate::settings::Settings;

/// Why writes fail and when the recovery begins, if this task can tell.
pub fn describe(
    settings: &Settings,
    memory: &MembershipState,
    decision: &Decision,
) -> Option<String> {
    let mut alarms = decision.alarms.iter();
    if let Some(alarm) = alarms.find(|it| matches!(it, Alarm::QuorumLost { .. })) {
        let timer = &memory.quorum_loss_timer;
        return Some(
            match settings.auto_quorum_recovery && !timer.has_reached_loss_timeout(settings) {
                true => format!("{alarm}; {}", timer.describe_wait(settings, "it")),
                false => alarm.to_string(),
            },
        );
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
            Some(format!("no member of the cluster is running; {wait}"))
        }
        _ if decision.phase == Phase::RecoveringQuorum => {
            Some("quorum recovery has begun".to_owned())
        }
        _ => None,
    }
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
