//! Evaluates the alarm conditions of `planner::alarms::conditions` against this task's status.

use std::time::Duration;

use jiff::Timestamp;
use planner::alarms::conditions::{
    backup_overdue, canary_fails, node_unreachable, recovery_point_missed, replicas_missing,
};
use planner::alarms::{ActiveAlarm, AlarmName};
use planner::capacity::scale_out;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;

use crate::runtime::pause;
use crate::runtime::status::Status;

/// Returns the disk and memory alarms. If the number of local `replicas` is known, each says whether more tasks can
/// help.
pub(crate) fn resource_alarms(status: &Status, replicas: Option<usize>) -> Vec<ActiveAlarm> {
    let mut alarms = status.observations.resource_alarms.clone();
    if let Some(advice) = replicas.map(scale_out::low_capacity_advice) {
        for alarm in &mut alarms {
            alarm.message = format!("{}; {advice}", alarm.message);
        }
    }
    alarms
}

/// How long a damaged object of the write log keeps its alarm, and a failed test restore if this task makes no other.
const FAILED_TEST_ALARM: Duration = Duration::from_secs(6 * 3600);

/// Returns the other active alarms. `backups` is their interval and whether there is a write log, or `None` if they are
/// disabled.
pub(crate) fn non_resource_alarms(
    status: &Status,
    backups: Option<(Duration, bool)>,
    now: Timestamp,
) -> Vec<ActiveAlarm> {
    let seen = &status.observations;
    let mut alarms = Vec::from_iter(seen.optimizer_alarm.clone());
    let peers = seen.peers.iter().flat_map(|peers| peers.iter());
    alarms.extend(peers.filter_map(|(id, peer)| node_unreachable(*id, peer)));
    alarms.extend(
        status
            .controller
            .under_replication
            .since
            .and_then(|since| replicas_missing(since.elapsed())),
    );
    if let (Some(backups), Some(filled), Some(kept)) = (
        backups,
        status.controller.has_shards_since,
        &status.backups.summary,
    ) {
        let now = u64::try_from(now.as_second()).unwrap_or_default();
        let age = |time: Utc| Duration::from_secs(now.saturating_sub(time.unix_seconds()));
        let newest = kept.newest_complete.map(BackupId::time);
        let recoverable = status.recoverable_until().map(age);
        alarms.extend(
            backup_overdue(backups.0, filled.elapsed(), newest.map(age))
                .or_else(|| recovery_point_missed(backups, filled.elapsed(), recoverable)),
        );
    }
    for (at, why) in status
        .write_log
        .failed_test
        .iter()
        .chain(&status.write_log.damage)
    {
        if at.elapsed() < FAILED_TEST_ALARM {
            alarms.push(ActiveAlarm::new(AlarmName::VerificationFails, why));
        }
    }
    if let Some(canary) = status.latest_canary() {
        let steps = canary.steps.iter().filter(|step| !step.problems.is_empty());
        let steps: Vec<_> = steps.map(|step| step.name.as_str()).collect();
        alarms.extend(canary_fails(canary.failed_in_a_row, &steps));
    }
    alarms
}

/// Whether the leader's jobs have a reason to wait that ends by itself: an operator's pause, or an advancing restore.
pub(crate) fn jobs_have_reason_to_wait(status: &Status) -> bool {
    let cluster = status.controller.cluster.as_ref();
    let paused = cluster.and_then(|cluster| cluster.view.paused.as_ref());
    let restoring = !status.restore.activity.is_empty() && status.restore.alarm.is_none();
    paused.is_some_and(pause::has_expiry) || restoring
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use planner::cluster::liveness::{DeathUnconfirmedReason, Liveness};
    use planner::cluster::view::Peer;
    use planner::ids::PeerId;
    use planner::records::NodeDetails;

    use super::*;
    use crate::api::control_port::tests::shared_status;
    use crate::runtime::status::BackupSummary;
    use crate::runtime::status::{Outcome, Step, StepName};

    const ALARM_DELAY: Duration = Duration::from_secs(5);
    const MINUTE: Duration = Duration::from_secs(60);

    fn peer(lasted: Duration, is_stopping: bool) -> Peer {
        Peer {
            liveness: Liveness::SuspectedDead {
                why: DeathUnconfirmedReason::DeadTimeoutNotReached,
                lasted,
            },
            zone: Some("a".into()),
            voter: true,
            uri: "http://10.0.0.7:6335".to_owned(),
            draining: false,
            task: None,
            details: NodeDetails {
                is_stopping,
                ..NodeDetails::default()
            },
        }
    }

    fn names(status: &Status, now: Timestamp) -> Vec<AlarmName> {
        let all = non_resource_alarms(status, Some((MINUTE, true)), now);
        all.into_iter().map(|raised| raised.name).collect()
    }

    #[test]
    fn a_disk_alarm_advises_more_tasks_only_if_they_can_take_a_replica() {
        let mut status = shared_status().status;
        status.observations.resource_alarms = vec![ActiveAlarm::new(AlarmName::DiskHigh, "full")];
        let text = |replicas| resource_alarms(&status, replicas).remove(0).message;
        assert_eq!(text(None), "full");
        assert!(text(Some(1)).starts_with("full; more tasks cannot help"));
        assert!(text(Some(1)).contains("more shards"));
        assert!(text(Some(2)).starts_with("full; more tasks can take over"));
    }

    #[test]
    fn a_killed_node_raises_an_alarm_within_seconds_and_a_stopping_node_does_not() {
        let mut status = shared_status().status;
        let now = Timestamp::now();
        for (lasted, stopping, raised) in [(4, false, false), (6, false, true), (60, true, false)] {
            let unreachable = peer(Duration::from_secs(lasted), stopping);
            status.observations.peers = Some(Arc::new([(PeerId(7), unreachable)].into()));
            let expected: &[AlarmName] = if raised {
                &[AlarmName::NodeSilent]
            } else {
                &[]
            };
            assert_eq!(names(&status, now), expected, "{lasted} {stopping}");
        }
        let first = non_resource_alarms(&status, None, now);
        status.observations.peers = None;
        assert_eq!(
            names(&status, now),
            first.iter().map(|a| a.name).collect::<Vec<_>>()
        );
    }

    #[test]
    fn the_controller_raises_an_alarm_after_two_canary_failures() {
        let step = |name, problems: &[&str]| Step {
            name,
            slowest_node_seconds: 0.1,
            problems: problems.iter().map(ToString::to_string).collect(),
        };
        let mut status = crate::api::metrics::tests::controller(0);
        let failed = |failed_in_a_row| Outcome {
            started_at: Timestamp::now(),
            seconds: 0.2,
            checked_nodes: 3,
            steps: vec![
                step(StepName::Create, &[]),
                step(StepName::Read, &["node 7: timed out"]),
            ],
            failed_in_a_row,
        };
        status.canary.last = Some(failed(1));
        assert_eq!(names(&status, Timestamp::now()), []);
        status.canary.last = Some(failed(2));
        let alarms = non_resource_alarms(&status, None, Timestamp::now());
        assert_eq!(alarms.len(), 1);
        assert!(
            alarms[0].message.contains("failed to read;"),
            "{}",
            alarms[0].message
        );
        status.controller = Default::default();
        assert_eq!(
            names(&status, Timestamp::now()),
            [],
            "another task is the controller now"
        );
    }

    #[test]
    fn backup_overdue_depends_on_the_age_of_the_backup_and_of_the_data() {
        const NOW: u64 = 1_800_000_000;
        let now = Timestamp::from_second(NOW.cast_signed()).unwrap();
        let aged = |seconds: u64| BackupSummary {
            newest_complete: Some(BackupId::from_time(Utc::from_unix(NOW - seconds).unwrap())),
            ..BackupSummary::default()
        };
        // A backup is overdue after two intervals plus ten minutes: 720 s.
        for (case, minutes_filled, kept, overdue) in [
            ("no data", None, Some(aged(3600)), false),
            ("new data", Some(1), Some(aged(3600)), false),
            ("old backup", Some(20), Some(aged(721)), true),
            ("recent backup", Some(20), Some(aged(720)), false),
            ("no backup", Some(20), Some(BackupSummary::default()), true),
            ("backup list unknown", Some(20), None, false),
        ] {
            let mut status = shared_status().status;
            status.controller.has_shards_since =
                minutes_filled.map(|minutes| Instant::now() - MINUTE * minutes);
            status.backups.summary = kept;
            let expected = Vec::from_iter(overdue.then_some(AlarmName::BackupOverdue));
            assert_eq!(names(&status, now), expected, "{case}");
            assert!(
                non_resource_alarms(&status, None, now).is_empty(),
                "{case}, backups off"
            );
        }
    }

    #[test]
    fn a_pause_or_an_advancing_restore_excuses_the_jobs() {
        let mut status = crate::api::metrics::tests::controller(0);
        assert!(!jobs_have_reason_to_wait(&status));
        status.restore.activity = "restoring collection notes".to_owned();
        assert!(jobs_have_reason_to_wait(&status));
        status.restore.alarm = Some("the restore is stuck".to_owned());
        assert!(!jobs_have_reason_to_wait(&status));
        let cluster = Arc::make_mut(status.controller.cluster.as_mut().unwrap());
        cluster.view.paused = Some(planner::cluster::view::Pause {
            requested_by: "on call".to_owned(),
            reason: "maintenance".to_owned(),
        });
        assert!(jobs_have_reason_to_wait(&status));
    }

    #[test]
    fn missing_replicas_raise_an_alarm_after_a_delay() {
        let mut status = shared_status().status;
        status.controller.under_replication = Default::default();
        status.controller.under_replication.observe(false);
        assert_eq!(names(&status, Timestamp::now()), []);
        status.controller.under_replication.since = Instant::now().checked_sub(ALARM_DELAY);
        assert_eq!(names(&status, Timestamp::now()), [AlarmName::CopiesMissing]);
        status.controller.under_replication.observe(true);
        assert_eq!(names(&status, Timestamp::now()), []);
        assert!(
            status
                .controller
                .under_replication
                .previous_duration
                .unwrap()
                >= ALARM_DELAY
        );
    }
}
