//! Alarms that are independent of a task's membership decision: unreachable nodes, missing replicas, overdue backups
//! and a failing canary.

use core::time::Duration;

use super::{ActiveAlarm, AlarmName};
use crate::cluster::liveness::Liveness;
use crate::cluster::view::Peer;
use crate::ids::PeerId;

/// How long a node must be unreachable, or a replica missing, before an alarm is raised.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The time allowed for a backup to run, on top of two backup intervals, before `backup_overdue` is raised.
const BACKUP_DURATION: Duration = Duration::from_secs(600);
const RECOVERY_POINT: Duration = Duration::from_secs(900);

/// Raises `node_silent` for an unreachable or hung node, unless the node has announced that it is shutting down.
pub fn node_unreachable(id: PeerId, peer: &Peer) -> Option<ActiveAlarm> {
    let (what, lasted) = match &peer.liveness {
        Liveness::Alive => return None,
        Liveness::Hung { lasted } => (
            "its entrypoint is reachable, but Qdrant is not serving",
            *lasted,
        ),
        Liveness::SuspectedDead { lasted, .. } => ("unreachable", *lasted),
        Liveness::Dead { .. } => ("unreachable", Duration::MAX),
    };
    (lasted >= GRACE_PERIOD && !peer.details.is_stopping).then(|| {
        let zone = peer.zone.as_ref().map_or("an unknown zone", |zone| &zone.0);
        let name = match &peer.task {
            Some(task) => format!("node {task}"),
            None => format!("peer {id}"),
        };
        let text = format!("{name} in {zone} ({}): {what}", peer.uri);
        ActiveAlarm::new(AlarmName::NodeSilent, text)
    })
}

/// Raises `replicas_missing` once replicas have been missing for longer than a short grace period.
pub fn replicas_missing(lasted: Duration) -> Option<ActiveAlarm> {
    let text = "some shards have fewer reachable replicas than their replication factor; run `entrypoint plan` to see the planned repairs";
    (lasted >= GRACE_PERIOD).then(|| ActiveAlarm::new(AlarmName::CopiesMissing, text))
}

/// Raises `backup_overdue` if the latest complete backup is too old. `age` is that backup's age, and `filled` is how
/// long the cluster has had collections to back up.
pub fn backup_overdue(
    interval: Duration,
    filled: Duration,
    age: Option<Duration>,
) -> Option<ActiveAlarm> {
    let limit = interval * 2 + BACKUP_DURATION;
    let text = "no complete backup has been made for two backup intervals; the status page shows what blocks it";
    (filled >= limit && age.is_none_or(|age| age > limit))
        .then(|| ActiveAlarm::new(AlarmName::BackupOverdue, text))
}

/// Raises `backup_overdue` if the loss of all tasks would cost more than the recovery point. `age` is that of the newest
/// state that the store can give. Without the write log, a limit below one backup cycle would be missed in every cycle.
pub fn recovery_point_missed(
    (interval, has_write_log): (Duration, bool),
    filled: Duration,
    age: Option<Duration>,
) -> Option<ActiveAlarm> {
    let limit = match has_write_log {
        true => RECOVERY_POINT,
        false => RECOVERY_POINT.max(interval + BACKUP_DURATION),
    };
    let text = format!(
        "more than {} minutes of writes would be lost with all tasks; the status page shows what blocks the backup, and `log.waits` in the log what blocks the write log",
        limit.as_secs() / 60
    );
    (filled >= limit && age.is_none_or(|age| age > limit))
        .then(|| ActiveAlarm::new(AlarmName::BackupOverdue, text))
}

/// Raises `canary_fails` after two or more consecutive failures. `steps` are the steps that failed in the last run.
pub fn canary_fails(in_a_row: u32, steps: &[&str]) -> Option<ActiveAlarm> {
    (in_a_row >= 2).then(|| {
        let steps = steps.join(", ");
        let text = format!("the canary failed to {steps}; run `entrypoint canary` for details");
        ActiveAlarm::new(AlarmName::CanaryFails, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recovery_point_is_fifteen_minutes_or_one_backup_cycle() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (interval, has_log, age, missed) in [
            (15, true, 15, false),
            (15, true, 16, true),
            (60, true, 16, true),
            (5, false, 16, true),
            (15, false, 25, false),
            (15, false, 26, true),
        ] {
            let settings = (minutes(interval), has_log);
            let raised = recovery_point_missed(settings, minutes(99), Some(minutes(age)));
            assert_eq!(raised.is_some(), missed, "{interval} {has_log} {age}");
        }
    }

    #[test]
    fn a_backup_is_overdue_when_there_was_something_to_back_up() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (filled, age, overdue) in [
            (0, Some(60), false),
            (20, Some(60), true),
            (20, Some(10), false),
            (20, None, true),
        ] {
            let raised = backup_overdue(minutes(1), minutes(filled), age.map(minutes));
            assert_eq!(raised.is_some(), overdue, "{filled} {age:?}");
        }
    }
}
