//! Step: drop the extra replicas that remain when a replica comes back after it has been replaced.

use core::time::Duration;

use crate::cluster::view::{Peer, Shard};
use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, replicas_per_zone};
use crate::repair::steps::spread_over_zones::holders_by_zone_crowding;
use crate::repair::wait_reason::WaitReason;

/// The upper limit on how long the cluster must be stable before an extra replica is dropped.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Drops one extra replica per shard, from the zone with the most replicas, or else from the most loaded peer. The
/// cluster must first be stable for as long as the total peer downtime, so that a flapping peer does not cause repeated
/// replication.
pub(crate) fn drop_extra_replicas(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let extra = &view.service.extra_replicas;
    if extra.is_empty()
        || builder.drain_pending()
        || !view.peers.values().all(Peer::is_eligible_for_replicas)
    {
        return false;
    }
    let complete = extra.iter().filter_map(|(name, extra)| {
        let shard = view.shard(name)?;
        let complete = ShardHealth::of(view, shard).all_replicas_healthy();
        complete.then_some((name, shard, extra.are_confirmed_equal(shard)))
    });
    let (same, unclear): (Vec<_>, Vec<_>) = complete.partition(|(.., agree)| *agree);
    let stable_for = builder.settings.surplus_task_drain_delay.saturating_mul(2);
    let stable_for = builder
        .memory
        .time_with_peer_down()
        .min(DAY)
        .max(stable_for);
    let left = stable_for.saturating_sub(builder.memory.cluster_stable_for());
    if !left.is_zero() || (same.is_empty() && !unclear.is_empty()) {
        builder.add_wait_reason(WaitReason::ExtraReplicasNotYetDroppable { left });
        return false;
    }
    if !builder.no_transfer_running() || !builder.no_backup_running() {
        return false;
    }
    let mut chosen = false;
    for (name, shard, _) in same {
        chosen |= builder.can_add_action() && drop_one(builder, name, shard);
    }
    chosen
}

fn drop_one(builder: &mut PlanBuilder<'_>, name: &ShardRef, shard: &Shard) -> bool {
    let crowd = replicas_per_zone(builder.view, shard, None);
    let mut holders = holders_by_zone_crowding(builder, name, shard, &crowd).into_iter();
    holders.any(|peer| {
        let shard = name.clone();
        builder.add_if_allowed(
            RepairAction::DropReplica { shard, peer },
            RepairReason::ExtraReplica,
        )
    })
}
