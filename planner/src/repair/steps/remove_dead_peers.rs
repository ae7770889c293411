//! Steps: drop the replicas of dead peers and remove the peers from Raft; clean up the replicas of former members.
//!
//! A peer is removed as soon as it is dead: unreachable for `ENTRYPOINT_DEAD_TIMEOUT` and confirmed by a second signal
//! (`liveness_tracker.rs`). A peer with a shard's last replica stays for `ENTRYPOINT_LOST_COPY_TIMEOUT`.

use core::time::Duration;

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::Peer;
use crate::repair::guard::{Refusal, is_lost_for_good, lives};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::waiting::Waiting;

pub(crate) fn remove_dead_peers(round: &mut PlanBuilder<'_>) -> bool {
    let view = round.view;
    let dead = || {
        let peers = view.peers.iter();
        peers.filter(|(_, there)| there.liveness.is_dead())
    };
    // Voters first: each dead voter counts against the quorum.
    let voters = dead().filter(|(_, there)| there.voter);
    let learners = dead().filter(|(_, there)| !there.voter);
    voters
        .chain(learners)
        .any(|(peer, there)| remove_dead_peer(round, *peer, there))
}

fn remove_dead_peer(round: &mut PlanBuilder<'_>, peer: PeerId, there: &Peer) -> bool {
    let held = round
        .facts
        .elsewhere
        .get(&peer)
        .cloned()
        .unwrap_or_default();
    let (last, spare): (Vec<ShardRef>, Vec<ShardRef>) =
        held.into_iter().partition(|shard| is_last(round, shard));
    if round.drop_copies(&spare, peer, &Purpose::HolderDead) {
        return true;
    }
    match (spare.is_empty(), last.is_empty(), there.voter) {
        (true, true, true) => round.offer(RepairAction::RemovePeer { peer }, Purpose::PeerDead),
        (true, true, false) => round.offer(RepairAction::RemoveLearner { peer }, Purpose::PeerDead),
        (_, false, _) => {
            let removal = RepairAction::RemoveLostPeer { peer };
            give_up(round, peer, last, removal, spare.is_empty())
        }
        // `drop_copies` has already recorded why the replicas cannot be dropped.
        (false, true, _) => false,
    }
}

/// Removes the replicas listed on peers that quorum recovery excluded from Raft. Qdrant never removes them by itself.
pub(crate) fn forget_unlisted_peers(round: &mut PlanBuilder<'_>) -> bool {
    let view = round.view;
    let unlisted: Vec<(PeerId, Vec<ShardRef>)> = round
        .facts
        .elsewhere
        .iter()
        .filter(|(peer, _)| !view.peers.contains_key(peer))
        .map(|(peer, held)| (*peer, held.clone()))
        .collect();
    unlisted.into_iter().any(|(peer, mut held)| {
        held.retain(|shard| is_last(round, shard));
        let action = RepairAction::ForgetUnlisted { peer };
        match held.is_empty() {
            true => round.offer(action, Purpose::NotListed),
            false => give_up(round, peer, held, action, true),
        }
    })
}

/// Whether the shard has no Active replica on a live peer that is not about to stop.
fn is_last(round: &PlanBuilder<'_>, shard: &ShardRef) -> bool {
    let there = round.view.shard(shard);
    !there.is_some_and(|there| lives(round.view, there))
}

/// A peer with last replicas is kept only while it may come back. After that the loss is recorded and the peer is
/// removed; otherwise dead voters would accumulate until the quorum is lost.
fn give_up(
    round: &mut PlanBuilder<'_>,
    peer: PeerId,
    last: Vec<ShardRef>,
    removal: RepairAction,
    alone: bool,
) -> bool {
    let mut longest = Duration::ZERO;
    let mut refused = Vec::new();
    for shard in &last {
        match is_lost_for_good(round.settings, round.view, shard, peer) {
            Ok(()) => {}
            Err(Refusal::TooSoon { left }) => longest = longest.max(left),
            Err(why) => refused.push(why),
        }
    }
    if !longest.is_zero() {
        round.wait(Waiting::LastCopies {
            peer,
            shards: last.clone(),
            left: longest,
        });
    }
    let lost = last.iter().filter(|shard| {
        !round.view.losses.contains(*shard)
            && is_lost_for_good(round.settings, round.view, shard, peer).is_ok()
    });
    let shards = lost.cloned().collect::<std::collections::BTreeSet<_>>();
    if !shards.is_empty() {
        let action = RepairAction::RecordLoss { peer, shards };
        if round.offer(action, Purpose::LossIsFinal) {
            return true;
        }
    }
    match refused.pop() {
        Some(why) => {
            round.wait(Waiting::Refused {
                action: removal,
                why,
            });
            false
        }
        None => longest.is_zero() && alone && round.offer(removal, Purpose::LossIsFinal),
    }
}
