//! Decides what a restore that keeps names does before it closes them: all that takes longer with more data.
//!
//! The future holders download their shards, which also verifies the files. A backup of the replaced collections leaves
//! only an increment for their undo backup. The names close when the scheduler has nothing else to do. None of this is in
//! the job's record: the holders remember their downloads, and each backup has the record of its request.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::disaster_recovery::ReplicaHolders;
use crate::backup::schedule::Interval;
use crate::cluster::view::ClusterView;
use crate::ids::PeerId;
use crate::names::CollectionName;
use crate::records::Operation;
use crate::records::backup::CollectionDescription;
use crate::records::backup::check_manifest::validated_shard_ids;
use crate::time::Utc;

/// After a backup that was requested longer ago, too much may have been written for a short increment.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// How long it takes from closing the names until the undo backup has begun.
const LEAD: Duration = Duration::from_secs(2);

/// A holder's download of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DownloadState {
    Running,
    Done,
    /// Unless it `is_final`, the holder tries again.
    Failed {
        why: String,
        is_final: bool,
    },
}

/// By the path of the file on the control port.
pub type Downloads = BTreeMap<String, DownloadState>;

/// The peers that have the replicas of a live collection.
pub fn present_holders(view: &ClusterView, name: &CollectionName) -> ReplicaHolders {
    let shards = view.collection(name).into_iter().flat_map(|it| &it.shards);
    shards
        .map(|(id, shard)| (*id, shard.replicas.keys().copied().collect()))
        .collect()
}

/// Chooses the peers for each shard of a new collection: the `preferred` ones, and then others in further zones, with the
/// fewest of its replicas. Returns `None` if no peer can take one.
pub fn choose_holders(
    view: &ClusterView,
    description: &CollectionDescription,
    preferred: &ReplicaHolders,
) -> Option<ReplicaHolders> {
    let eligible = view
        .peers
        .iter()
        .filter(|(_, it)| it.is_eligible_for_replicas());
    let zones: BTreeMap<_, _> = eligible.map(|(id, peer)| (*id, &peer.zone)).collect();
    let (mut holders, mut counts) = (ReplicaHolders::new(), BTreeMap::<PeerId, usize>::new());
    for shard in validated_shard_ids(description)? {
        let mut chosen = BTreeSet::new();
        for _ in 0..zones.len().min(description.replication_factor as usize) {
            let rank = |peer: &PeerId| {
                let is_preferred = preferred.get(&shard).is_some_and(|it| it.contains(peer));
                let shares_a_zone = chosen.iter().any(|it| zones.get(it) == zones.get(peer));
                (!is_preferred, shares_a_zone, counts.get(peer).copied())
            };
            let free = zones.keys().copied().filter(|it| !chosen.contains(it));
            let next = free.min_by_key(rank)?;
            chosen.insert(next);
            *counts.entry(next).or_default() += 1;
        }
        holders.insert(shard, Some(chosen).filter(|it| !it.is_empty())?);
    }
    Some(holders)
}

/// Whether the undo backup has little left to read after the backup that this request has made.
pub fn leaves_a_short_increment(request: &Operation, now: Utc) -> bool {
    now.since(request.requested_at) <= FRESH_FOR
}

/// Whether a scheduled backup would get ahead of an undo backup that is requested now.
pub fn is_scheduled_backup_near(interval: Interval, now: Utc) -> bool {
    interval.next_scheduled_time(now).since(now) <= LEAD.min(interval.max_start_delay())
}
