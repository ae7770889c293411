//! Steps: drop the replicas of dead peers and remove the peers from Raft; clean up the replicas of former members.
//!
//! A peer is removed as soon as it is dead: unreachable for `ENTRYPOINT_DEAD_TIMEOUT` and confirmed by a second signal
//! (`liveness_tracker.rs`). A peer with a shard's last replica stays for up to `ENTRYPOINT_LOST_COPY_TIMEOUT`.

use core::time::Duration;

use crate::cluster::view::Peer;
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::{ensure_shard_permanently_lost, has_healthy_replica};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::refusal::Refusal;
use crate::repair::wait_reason::WaitReason;

pub(crate) fn remove_dead_peers(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let dead = || {
        let peers = view.peers.iter();
        peers.filter(|(_, member)| member.liveness.is_dead())
    };
    // Voters first: each dead voter counts against the quorum.
    let voters = dead().filter(|(_, member)| member.voter);
    let learners = dead().filter(|(_, member)| !member.voter);
    voters
        .chain(learners)
        .any(|(peer, member)| remove_dead_peer(builder, *peer, member))
}

fn remove_dead_peer(builder: &mut PlanBuilder<'_>, peer: PeerId, member: &Peer) -> bool {
    let held = builder
        .replica_distribution
        .replicas_on_ineligible_peers
        .get(&peer)
        .cloned()
        .unwrap_or_default();
    let (last, spare): (Vec<ShardRef>, Vec<ShardRef>) =
        held.into_iter().partition(|shard| is_last(builder, shard));
    if builder.drop_replicas(&spare, peer, &RepairReason::ReplicaOnDeadPeer) {
        return true;
    }
    match (spare.is_empty(), last.is_empty(), member.voter) {
        (true, true, true) => builder.add_if_allowed(
            RepairAction::RemoveDeadPeer { peer },
            RepairReason::PeerDead,
        ),
        (true, true, false) => builder.add_if_allowed(
            RepairAction::RemoveDeadLearner { peer },
            RepairReason::PeerDead,
        ),
        (_, false, _) => {
            let removal = RepairAction::RemovePeerWithLostShards { peer };
            handle_last_replicas(builder, peer, last, removal, spare.is_empty())
        }
        // `drop_replicas` has already recorded why the replicas cannot be dropped.
        (false, true, _) => false,
    }
}

/// Removes the replicas listed on peers that quorum recovery excluded from Raft. Qdrant never removes them by itself.
pub(crate) fn remove_replicas_outside_raft(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let unlisted: Vec<(PeerId, Vec<ShardRef>)> = builder
        .replica_distribution
        .replicas_on_ineligible_peers
        .iter()
        .filter(|(peer, _)| !view.peers.contains_key(peer))
        .map(|(peer, held)| (*peer, held.clone()))
        .collect();
    unlisted.into_iter().any(|(peer, mut held)| {
        held.retain(|shard| is_last(builder, shard));
        let action = RepairAction::RemoveReplicasOutsideRaft { peer };
        match held.is_empty() {
            true => builder.add_if_allowed(action, RepairReason::PeerOutsideRaft),
            false => handle_last_replicas(builder, peer, held, action, true),
        }
    })
}

/// Whether the shard has no Active replica on a live peer that is not about to stop.
fn is_last(builder: &PlanBuilder<'_>, shard: &ShardRef) -> bool {
    let replica_set = builder.view.shard(shard);
    !replica_set.is_some_and(|replica_set| has_healthy_replica(builder.view, replica_set))
}

/// Handles a dead peer with the last replica of some shards. It is kept only while it may come back. Then the loss is
/// recorded and the peer is removed; otherwise dead voters would accumulate until the quorum is lost.
fn handle_last_replicas(
    builder: &mut PlanBuilder<'_>,
    peer: PeerId,
    last: Vec<ShardRef>,
    removal: RepairAction,
    alone: bool,
) -> bool {
    let mut longest = Duration::ZERO;
    let mut refused = Vec::new();
    for shard in &last {
        match ensure_shard_permanently_lost(builder.settings, builder.view, shard, peer) {
            Ok(()) => {}
            Err(Refusal::TooSoon { left }) => longest = longest.max(left),
            Err(why) => refused.push(why),
        }
    }
    if !longest.is_zero() {
        builder.add_wait_reason(WaitReason::DeadPeerHoldsLastReplicas {
            peer,
            shards: last.clone(),
            left: longest,
        });
    }
    let lost = last.iter().filter(|shard| {
        !builder.view.lost_shards.contains(*shard)
            && ensure_shard_permanently_lost(builder.settings, builder.view, shard, peer).is_ok()
    });
    let shards = lost.cloned().collect::<std::collections::BTreeSet<_>>();
    if !shards.is_empty() {
        let action = RepairAction::RecordLostShards { peer, shards };
        if builder.add_if_allowed(action, RepairReason::ShardsPermanentlyLost) {
            return true;
        }
    }
    match refused.pop() {
        Some(why) => {
            builder.add_wait_reason(WaitReason::PreconditionFailed {
                action: removal,
                why,
            });
            false
        }
        None => {
            longest.is_zero()
                && alone
                && builder.add_if_allowed(removal, RepairReason::ShardsPermanentlyLost)
        }
    }
}
