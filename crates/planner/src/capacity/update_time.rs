//! Calculates how long a rolling update takes, and warns before it outlasts CloudFormation's three hours.

use core::time::Duration;

use crate::alarms::{ActiveAlarm, AlarmName};
use crate::cluster::view::ClusterView;

/// What each task adds besides its data: it starts, joins and becomes ready, and the old one stops.
const PER_TASK: Duration = Duration::from_secs(4 * 60);
/// The alarm is raised at 80 % of three hours, and clears below 75 %.
const LIMIT: (Duration, Duration) = (Duration::from_secs(144 * 60), Duration::from_secs(135 * 60));

/// The bytes a second of a Fargate task's disk: the EBS baseline that the ECS guide gives for its vCPUs.
pub fn disk_rate(cpus: usize) -> u64 {
    let mebibytes: u64 = match cpus {
        ..4 => 75,
        4..8 => 120,
        8..16 => 250,
        16.. => 500,
    };
    mebibytes << 20
}

/// ECS has room for one new task at a time, whose disk is the limit. `bytes` counts every replica.
pub fn update_time(bytes: u64, tasks: u32, cpus: usize) -> Duration {
    Duration::from_secs(bytes / disk_rate(cpus)).saturating_add(PER_TASK.saturating_mul(tasks))
}

/// Raises `update_too_slow` for an ECS service of tasks with `cpus` vCPUs. `is_raised` is the former result.
pub fn update_too_slow(view: &ClusterView, cpus: usize, is_raised: bool) -> Option<ActiveAlarm> {
    let tasks = u32::try_from(view.desired_tasks?).ok()?;
    if tasks < 2 || !view.service.is_desired_count_from_ecs {
        return None;
    }
    let mut bytes = 0_u64;
    for (_, collection) in view.readable_collections() {
        let replicas = u64::from(collection.replication_factor.min(tasks));
        for shard in collection.shards.values() {
            let size = shard.replicas.values().filter_map(|it| it.disk_bytes).max();
            bytes = bytes.saturating_add(size.unwrap_or_default().saturating_mul(replicas));
        }
    }
    let time = update_time(bytes, tasks, cpus);
    let limit = if is_raised { LIMIT.1 } else { LIMIT.0 };
    (time >= limit).then(|| {
        let text = format!(
            "a rolling update would take about {} minutes to move {} GiB, and CloudFormation rolls it back after 180",
            time.as_secs() / 60,
            bytes >> 30
        );
        ActiveAlarm::new(AlarmName::UpdateTooSlow, text)
    })
}
