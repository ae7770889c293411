//! Tells operators whether more tasks would add capacity. A replica cannot be split, so a task that holds a single one
//! has nothing to hand over.

use crate::cluster::view::ClusterView;

/// The advice for a task that is short of disk or memory and holds `replicas` replicas.
pub fn low_capacity_advice(replicas: usize) -> &'static str {
    match replicas {
        0 => "more tasks cannot help, because this task holds no replica",
        1 => {
            "more tasks cannot help, because this task holds a single replica; only a collection with more shards spreads over more tasks"
        }
        _ => "more tasks can take over some of this task's replicas, but cannot split a large one",
    }
}

/// Explains why more tasks would not add capacity, and what would. `None` if they would, or if that is unknown.
pub fn why_more_tasks_cannot_help(view: &ClusterView) -> Option<String> {
    let tasks = view.desired_tasks?;
    let (mut replicas, mut lowest_factor) = (0, None::<usize>);
    for collection in view.collections.known()?.values() {
        let collection = collection.known()?;
        let factor = usize::try_from(collection.replication_factor).ok()?.max(1);
        lowest_factor = Some(lowest_factor.map_or(factor, |lowest| lowest.min(factor)));
        for shard in collection.shards.values() {
            // Missing replicas count, because they will be rebuilt. So do those above the replication factor.
            let active = shard.replicas.values().filter(|it| it.is_active());
            replicas += active.count().max(factor);
        }
    }
    if replicas == 0 {
        return None;
    }
    Some(match tasks.checked_sub(replicas)? {
        0 => "Each task holds a single replica, so more tasks cannot add capacity. Raise `Disk` or `Size`, \
              or add tasks and copy the data into a collection with more shards."
            .to_owned(),
        idle => format!(
            "{idle} of {tasks} tasks stay idle, because there are fewer replicas than tasks. To add capacity, \
             raise `Disk` or `Size`, or copy the data into a collection with a `shard_number` of at least {}.",
            tasks.div_ceil(lowest_factor?)
        ),
    })
}
