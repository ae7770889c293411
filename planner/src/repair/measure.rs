//! A termination measure: how far the cluster is from its desired state. Every repair action decreases it.
//!
//! The fields are compared lexicographically: an action decreases one field and increases none before it. All are
//! non-negative integers, so without external events the controller converges. `tests/repair` property-tests this.

use std::collections::BTreeMap;

use crate::ids::PeerId;
use crate::ids::TaskId;
use crate::names::ShardRef;
use crate::records::GrantKind;
use crate::repair::cluster_view::{ClusterView, Peer};
use crate::repair::facts::ClusterCounts;
use crate::repair::guard::{
    blocks, is_permanently_lost, joins, obsolete_drain, shards_on, should_abort,
};
use crate::repair::liveness::Liveness;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, crowd, desired_replicas};
use crate::repair::size_balance::SizeBalance;
use crate::repair::transfer_method::is_snapshot_to_older_version;

/// How far the cluster is from its desired state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Measure {
    /// Drain orders that are no longer needed.
    obsolete_drain: u64,
    /// Tasks that are surplus or block a deployment, and are not being drained yet.
    to_drain: u64,
    /// Tasks that are waiting for permission to join.
    pub waiting_tasks: u64,
    /// Members that are waiting for permission to become ready.
    pub unready: u64,
    /// Permissions that are granted and not cleared yet.
    grants: u64,
    /// The total shortfall of the collections' replication factors against the configured one.
    pub factors: u64,
    /// Transfers that must be aborted.
    to_abort: u64,
    /// Snapshot transfers to an older Qdrant version.
    older_targets: u64,
    /// Lost shards that are not recorded as lost yet.
    unrecorded: u64,
    /// Replicas on dead peers.
    dead_copies: u64,
    /// Replicas on peers that are no longer Raft members.
    pub unlisted: u64,
    /// Dead peers.
    pub dead: u64,
    /// Replicas on peers that are shutting down.
    ending_copies: u64,
    /// Peers that are shutting down.
    pub ending: u64,
    /// Under-replicated shards with only one healthy replica.
    pub single: u64,
    /// Missing replicas.
    pub missing: u64,
    /// Non-Active replicas on live peers.
    pub recovering: u64,
    /// Extra replicas that exist because a replica came back after it had been replaced.
    pub extra: u64,
    /// Drained tasks that have received new replicas.
    exposed: u64,
    /// Draining tasks that ECS may not stop yet.
    unreleased: u64,
    /// Replicas on draining peers.
    leaving_copies: u64,
    /// Draining peers.
    pub leaving: u64,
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
pub fn measure(settings: &ControllerSettings, view: &ClusterView) -> Measure {
    let facts = &ClusterCounts::of(view);
    let mut sum = Measure::default();
    for peer in view.peers.values() {
        sum.dead += u64::from(peer.liveness.is_dead());
        sum.ending += u64::from(peer.is_stopping());
        sum.leaving += u64::from(peer.leaving && peer.liveness == Liveness::Alive);
    }
    sum.extra = count(
        view.service
            .extra
            .values()
            .map(|extra| extra.replicas)
            .sum(),
    );
    admissions(view, &mut sum);
    drains(settings, view, &mut sum);
    let tasks = view.wanted_tasks.unwrap_or(0).max(facts.eligible.len());
    let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
    let factor = settings.wanted_factor.unwrap_or(0).min(tasks);
    for (name, collection) in view.known() {
        sum.factors += u64::from(factor.saturating_sub(collection.factor));
        let wanted = desired_replicas(collection.factor, facts.eligible.len());
        let transfers = collection.transfers.iter();
        sum.to_abort += count(
            transfers
                .filter(|t| should_abort(settings, view, name, t))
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
            sum.single += u64::from(health.is_single(settings, view, wanted));
            sum.missing += count(wanted.saturating_sub(health.present(settings, view)));
            sum.recovering += count(health.recovering.len());
            sum.crowding += squares(crowd(view, shard, None).values());
            let dead = || shard.replicas.keys().filter(|peer| view.dead(**peer));
            sum.dead_copies += count(dead().count());
            let unlisted = || {
                shard
                    .replicas
                    .keys()
                    .filter(|peer| view.liveness(**peer).is_none())
            };
            sum.unlisted += count(unlisted().count());
            let ending = |peer: &&PeerId| view.peers.get(peer).is_some_and(Peer::is_stopping);
            sum.ending_copies += count(shard.replicas.keys().filter(ending).count());
            let name = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            let unrecorded = health.healthy.is_empty()
                && !view.losses.contains(&name)
                && dead()
                    .chain(unlisted())
                    .any(|peer| is_permanently_lost(settings, view, &name, *peer).is_ok());
            sum.unrecorded += u64::from(unrecorded);
        }
    }
    let leaving = |peer| {
        view.peers
            .get(peer)
            .is_some_and(|p| p.leaving && !view.dead(*peer))
    };
    let leaving = facts
        .on_other_peers
        .iter()
        .filter(|(peer, _)| leaving(peer));
    sum.leaving_copies = leaving.map(|(_, shards)| count(shards.len())).sum();
    for spread in facts.spread.values() {
        let here: BTreeMap<_, _> = spread
            .iter()
            .filter(|(peer, _)| facts.eligible.contains_key(peer))
            .collect();
        sum.uneven_collections += squares(here.into_values());
    }
    sum.uneven_counts = squares(facts.eligible.values().map(|candidate| &candidate.replicas));
    sum.uneven_sizes = SizeBalance::of(view).map_or(0, |balance| balance.excess());
    sum
}

fn admissions(view: &ClusterView, sum: &mut Measure) {
    let service = &view.service;
    let out = service.orders.grant.as_ref();
    sum.grants = u64::from(out.is_some());
    if !service.complete {
        return;
    }
    let has = |kind, task: &TaskId| out.is_some_and(|out| out.kind == kind && out.task == *task);
    let outside = service.waiting_tasks.iter();
    let outside = outside.filter(|(task, waiting)| joins(waiting) && !has(GrantKind::Join, task));
    sum.waiting_tasks = count(outside.count());
    let unready = view
        .peers
        .values()
        .filter(|peer| peer.is_eligible() && !peer.details.ready);
    let unready = unready.filter(|peer| {
        let task = peer.task.as_ref();
        !task.is_some_and(|task| has(GrantKind::Serve, task))
    });
    sum.unready = count(unready.count());
}

fn drains(settings: &ControllerSettings, view: &ClusterView, sum: &mut Measure) {
    if let Some(leaving) = &view.service.orders.leaving {
        sum.obsolete_drain = u64::from(obsolete_drain(settings, view, leaving).is_some());
        sum.unreleased = u64::from(!leaving.released);
        let holds = shards_on(view, leaving.peer).next().is_some();
        sum.exposed = u64::from(leaving.released && holds);
    }
    let stay = || view.peers.values().filter(|peer| peer.is_eligible());
    let here = stay().count();
    let surplus = view.limit().map_or(0, |limit| here.saturating_sub(limit));
    let blocking = stay().filter(|peer| blocks(view, peer)).count();
    sum.to_drain = count(surplus.saturating_add(blocking));
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn squares<'a>(numbers: impl Iterator<Item = &'a u32>) -> u64 {
    numbers.map(|n| u64::from(*n) * u64::from(*n)).sum()
}
