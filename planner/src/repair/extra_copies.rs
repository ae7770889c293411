//! Counts the copies that the controller made in place of others that are back, and that are one too
//! many now.
//!
//! Qdrant does not say why a shard has more copies than its collection asks for. People make copies by
//! hand, and give a shard key a factor of its own, so more than wanted may be just what they want. So it
//! is counted how many we made too many, and no more than these are ever dropped. None goes before all
//! copies of the shard were compared and agree: what came back may lack what was written meanwhile.

use std::collections::BTreeMap;

use crate::names::{CollectionName, ShardRef};
use crate::repair::action::RepairAction;
use crate::repair::cluster_view::{ClusterView, Peer};
use crate::repair::missing_writes::ComparedCopies;
use crate::repair::shard_health::{ShardHealth, wanted_copies};

pub use crate::repair::cluster_view::{ExtraCopies, ExtraCopyCount};

/// Qdrant was asked for this, upon this view.
pub fn begun(extra: &mut ExtraCopies, view: &ClusterView, action: &RepairAction) {
    match action {
        RepairAction::Replicate { shard, to, .. } => {
            let Some(there) = view.shard(shard) else {
                return;
            };
            let holders = there.copies.keys();
            let holders = holders.filter(|peer| view.peers.get(peer).is_some_and(may_stay));
            if !there.copies.contains_key(to) && holders.count() >= wanted(view, shard) {
                extra.entry(shard.clone()).or_default().copies += 1;
            }
        }
        // Whichever copy goes, one that we made takes its place.
        RepairAction::DropReplica { shard, .. } => {
            if let Some(extra) = extra.get_mut(shard) {
                extra.copies = extra.copies.saturating_sub(1);
            }
        }
        _ => {}
    }
    extra.retain(|_, extra| extra.copies > 0);
}

/// Takes in what the comparison found since the last round, and forgets those that went some other way. How
/// many there are of what could not be read stays as it is.
pub fn observe(
    extra: &mut ExtraCopies,
    found: &BTreeMap<ShardRef, ComparedCopies>,
    view: &ClusterView,
) {
    let unread = |name: &CollectionName| match view.collections.known() {
        Some(all) => all.get(name).is_some_and(|there| there.known().is_none()),
        None => true,
    };
    extra.retain(|shard, extra| {
        let there = view.shard(shard);
        let complete = there.is_some_and(|there| ShardHealth::of(view, there).is_complete());
        extra.compare(complete, found.get(shard));
        if !unread(&shard.collection) {
            let listed = there.map_or(0, |there| there.copies.len());
            extra.copies = listed.saturating_sub(wanted(view, shard)).min(extra.copies);
        }
        extra.copies > 0
    });
}

/// How many copies the shard is to have when everybody answers who may.
fn wanted(view: &ClusterView, shard: &ShardRef) -> usize {
    let peers = view.peers.values().filter(|peer| may_stay(peer)).count();
    let collection = view.collection(&shard.collection);
    collection.map_or(0, |there| wanted_copies(there.factor, peers))
}

fn may_stay(peer: &Peer) -> bool {
    !peer.liveness.is_dead() && !peer.leaving && !peer.details.ending
}
