//! A termination measure: how far the cluster is from its desired state. Every repair action decreases it.
//!
//! The fields are compared lexicographically: an action decreases one field and increases none before it. All are
//! non-negative integers, so without external events the controller converges. `tests/models/repair` property-tests this.

use std::collections::BTreeMap;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::PeerId;
use crate::ids::TaskId;
use crate::names::ShardRef;
use crate::records::AdmissionKind;
use crate::repair::cluster_counts::ReplicaDistribution;
use crate::repair::guard::{
    awaits_admission, blocks_deployment, ensure_shard_permanently_lost, reason_to_cancel_drain,
    shards_on, should_abort_transfer,
};
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, desired_replicas, replicas_per_zone};
use crate::repair::size_balance::SizeBalance;
use crate::repair::transfer_method::is_snapshot_to_older_version;

/// How far the cluster is from its desired state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemainingWork {
    /// Drain orders that are no longer needed.
    obsolete_drain: u64,
    /// Tasks that are surplus or block a deployment, and are not being drained yet.
    to_drain: u64,
    /// Tasks that are waiting for permission to join.
    pub tasks_waiting_to_join: u64,
    /// Members that are waiting for permission to become ready.
    pub unready_members: u64,
    /// Permissions that are granted and not cleared yet.
    grants: u64,
    /// The total shortfall of the collections' replication factors against the configured one.
    pub replication_factor_deficit: u64,
    /// Transfers that must be aborted.
    to_abort: u64,
    /// Snapshot transfers to an older Qdrant version.
    older_targets: u64,
    /// Lost shards that are not recorded as lost yet.
    unrecorded: u64,
    dead_replicas: u64,
    /// Replicas on peers that are no longer Raft members.
    pub replicas_outside_raft: u64,
    pub dead_peers: u64,
    /// Replicas on peers that are shutting down.
    stopping_replicas: u64,
    pub stopping_peers: u64,
    /// Under-replicated shards with only one healthy replica.
    pub single_replica_shards: u64,
    pub missing_replicas: u64,
    /// Non-Active replicas on live peers.
    pub recovering_replicas: u64,
    /// Extra replicas that exist because a replica came back after it had been replaced.
    pub extra_replicas: u64,
    /// Drained tasks that have received new replicas.
    exposed: u64,
    /// Draining tasks that ECS may not stop yet.
    unreleased: u64,
    /// Replicas on draining peers.
    leaving_replicas: u64,
    pub draining_peers: u64,
    /// The sum of squared replica counts, per shard and zone.
    crowding: u64,
    /// The sum of the peers' squared excess disk loads.
    uneven_sizes: u128,
    /// The sum of squared replica counts, per collection and peer.
    uneven_collections: u64,
    /// The sum of squared replica counts, per peer.
    uneven_counts: u64,
}

/// Computes the measure of a cluster view.
pub fn remaining_work(settings: &ControllerSettings, view: &ClusterView) -> RemainingWork {
    let facts = &ReplicaDistribution::of(view);
    let mut sum = RemainingWork::default();
    for peer in view.peers.values() {
        sum.dead_peers += u64::from(peer.liveness.is_dead());
        sum.stopping_peers += u64::from(peer.is_stopping());
        sum.draining_peers += u64::from(peer.draining && peer.liveness == Liveness::Alive);
    }
    sum.extra_replicas = count(
        view.service
            .extra_replicas
            .values()
            .map(|extra| extra.replicas)
            .sum(),
    );
    admissions(view, &mut sum);
    drains(settings, view, &mut sum);
    let tasks = view
        .desired_tasks
        .unwrap_or(0)
        .max(facts.eligible_peer_loads.len());
    let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
    let factor = settings.min_replication_factor.unwrap_or(0).min(tasks);
    for (name, collection) in view.readable_collections() {
        sum.replication_factor_deficit +=
            u64::from(factor.saturating_sub(collection.replication_factor));
        let desired = desired_replicas(
            collection.replication_factor,
            facts.eligible_peer_loads.len(),
        );
        let transfers = collection.transfers.iter();
        sum.to_abort += count(
            transfers
                .filter(|t| should_abort_transfer(settings, view, name, t))
                .count(),
        );
        let transfers = collection.transfers.iter();
        sum.older_targets += count(
            transfers
                .filter(|t| is_snapshot_to_older_version(view, t))
                .count(),
        );
        for (id, shard) in &collection.shards {
            let health = ShardHealth::of(view, shard);
            sum.single_replica_shards +=
                u64::from(health.has_single_replica(settings, view, desired));
            sum.missing_replicas +=
                count(desired.saturating_sub(health.count_not_needing_replacement(settings, view)));
            sum.recovering_replicas += count(health.recovering.len());
            sum.crowding += squares(replicas_per_zone(view, shard, None).values());
            let dead = || shard.replicas.keys().filter(|peer| view.is_dead(**peer));
            sum.dead_replicas += count(dead().count());
            let unlisted = || {
                shard
                    .replicas
                    .keys()
                    .filter(|peer| view.liveness(**peer).is_none())
            };
            sum.replicas_outside_raft += count(unlisted().count());
            let stopping = |peer: &&PeerId| view.peers.get(peer).is_some_and(Peer::is_stopping);
            sum.stopping_replicas += count(shard.replicas.keys().filter(stopping).count());
            let name = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            let unrecorded = health.healthy.is_empty()
                && !view.lost_shards.contains(&name)
                && dead().chain(unlisted()).any(|peer| {
                    ensure_shard_permanently_lost(settings, view, &name, *peer).is_ok()
                });
            sum.unrecorded += u64::from(unrecorded);
        }
    }
    let leaving = |peer| {
        view.peers
            .get(peer)
            .is_some_and(|p| p.draining && !view.is_dead(*peer))
    };
    let leaving = facts
        .replicas_on_ineligible_peers
        .iter()
        .filter(|(peer, _)| leaving(peer));
    sum.leaving_replicas = leaving.map(|(_, shards)| count(shards.len())).sum();
    for spread in facts.replicas_per_collection.values() {
        let here: BTreeMap<_, _> = spread
            .iter()
            .filter(|(peer, _)| facts.eligible_peer_loads.contains_key(peer))
            .collect();
        sum.uneven_collections += squares(here.into_values());
    }
    sum.uneven_counts = squares(
        facts
            .eligible_peer_loads
            .values()
            .map(|candidate| &candidate.replicas),
    );
    sum.uneven_sizes =
        SizeBalance::of(view).map_or(0, |balance| balance.sum_of_squared_overloads());
    sum
}

fn admissions(view: &ClusterView, sum: &mut RemainingWork) {
    let service = &view.service;
    let out = service.admission_and_drain.admission.as_ref();
    sum.grants = u64::from(out.is_some());
    if !service.reached_initial_size {
        return;
    }
    let has = |kind, task: &TaskId| out.is_some_and(|out| out.kind == kind && out.task == *task);
    let outside = service.non_member_tasks.iter();
    let outside = outside
        .filter(|(task, waiting)| awaits_admission(waiting) && !has(AdmissionKind::Join, task));
    sum.tasks_waiting_to_join = count(outside.count());
    let unready = view
        .peers
        .values()
        .filter(|peer| peer.is_eligible_for_replicas() && !peer.details.is_admitted_to_serve);
    let unready = unready.filter(|peer| {
        let task = peer.task.as_ref();
        !task.is_some_and(|task| has(AdmissionKind::Serve, task))
    });
    sum.unready_members = count(unready.count());
}

fn drains(settings: &ControllerSettings, view: &ClusterView, sum: &mut RemainingWork) {
    if let Some(leaving) = &view.service.admission_and_drain.drain {
        sum.obsolete_drain = u64::from(reason_to_cancel_drain(settings, view, leaving).is_some());
        sum.unreleased = u64::from(!leaving.is_drained);
        let holds = shards_on(view, leaving.peer).next().is_some();
        sum.exposed = u64::from(leaving.is_drained && holds);
    }
    let stay = || {
        view.peers
            .values()
            .filter(|peer| peer.is_eligible_for_replicas())
    };
    let here = stay().count();
    let surplus = view
        .reliable_desired_task_count()
        .map_or(0, |limit| here.saturating_sub(limit));
    let blocking = stay().filter(|peer| blocks_deployment(view, peer)).count();
    sum.to_drain = count(surplus.saturating_add(blocking));
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn squares<'a>(numbers: impl Iterator<Item = &'a u32>) -> u64 {
    numbers.map(|n| u64::from(*n) * u64::from(*n)).sum()
}
