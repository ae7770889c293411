//! Saves one replica's values of differing points in the store, each once a day.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use planner::ids::PeerId;
use planner::repair::content::PointDigestsByReplica;
use qdrant_api::PointId;

use super::reader::PageReader;
use super::{Replicas, read_with_shrinking_limit};
use crate::events;
use crate::repair::saved_points::{Origin, SaveReason, SavedBatch, SavedPoint, today};

/// How many saved values are remembered for each reason. No more than that are saved of a shard's points without a
/// majority, because each recheck would save them again. Nothing overwrites those.
const MAX_REMEMBERED: usize = 100_000;

/// Whose values are saved, and why.
type Saving = (PeerId, SaveReason);

#[derive(Default)]
pub(super) struct PointSaver {
    /// The day of the current entries, and when they began.
    began: Option<(Date, Timestamp)>,
    /// Fingerprints of the values that were saved on that day.
    saved: BTreeMap<SaveReason, BTreeSet<u64>>,
}

impl PointSaver {
    /// Whether the store holds the value that this peer has for the point.
    pub(crate) fn is_value_saved(
        &self,
        (peer, reason): Saving,
        id: &PointId,
        values: &PointDigestsByReplica,
    ) -> bool {
        let saved = self.saved.get(&reason).zip(fingerprint(peer, id, values));
        saved.is_some_and(|(saved, fingerprint)| saved.contains(&fingerprint))
    }

    /// Saves the values that a peer holds for `points`.
    pub(crate) async fn save(
        &mut self,
        reader: &PageReader,
        replicas: &Replicas,
        (peer, reason): Saving,
        points: &[(&PointId, &PointDigestsByReplica)],
    ) -> Result<()> {
        if self.began.take_if(|(day, _)| *day != today()).is_some() {
            self.saved.clear();
        }
        let saved = self.saved.entry(reason).or_default();
        if reason == SaveReason::Overwritten && saved.len() >= MAX_REMEMBERED {
            saved.clear();
        }
        let new = points.iter().filter_map(|(id, values)| {
            let fingerprint = fingerprint(peer, id, values).filter(|it| !saved.contains(it))?;
            Some(((*id).clone(), (fingerprint, *values)))
        });
        let new: BTreeMap<_, _> = new.collect();
        if new.is_empty() {
            return Ok(());
        }
        ensure!(
            saved.len() < MAX_REMEMBERED,
            "{MAX_REMEMBERED} values without a majority were saved today, and further ones exist only on their replicas"
        );
        let (verifier, shard) = (&reader.comparer, &reader.shard);
        let (collection, id) = (&shard.collection.0, shard.shard.0);
        let cluster = verifier.client.collection_cluster(collection).await?;
        let origin = Origin {
            shard: shard.clone(),
            shard_key: cluster.shard_keys().remove(&id),
            peer,
            reason,
            first_saved_at: self.began.get_or_insert((today(), Timestamp::now())).1,
        };
        let (client, rules) = (
            reader.internal_client(replicas, peer)?,
            reader.rules(replicas).await?,
        );
        let ids: Vec<_> = new.keys().cloned().collect();
        let (mut ids, mut entry) = (ids.as_slice(), None);
        while !ids.is_empty() {
            let read = |count| client.replica_points(collection, id, ids.split_at(count).0);
            let (count, found) =
                read_with_shrinking_limit(ids.len().min(reader.batch_size()), read).await?;
            let points = found.into_iter().filter_map(|point| {
                let replica_digests = new.get(&point.id)?.1.values().cloned().collect();
                Some(SavedPoint {
                    point,
                    replica_digests,
                })
            });
            let part = SavedBatch {
                tolerances: rules.tolerances.clone(),
                points: points.collect(),
            };
            let stored = verifier
                .saved_points
                .save(verifier.store_owner(), &origin, &part);
            entry = Some(
                stored
                    .await
                    .context("cannot save their values in the store")?,
            );
            let done;
            (done, ids) = ids.split_at(count);
            saved.extend(done.iter().filter_map(|id| Some(new.get(id)?.0)));
            tokio::time::sleep(rules.min_read_interval).await;
        }
        if let Some(entry) = entry {
            let why = match reason {
                SaveReason::Overwritten => "before they are overwritten",
                SaveReason::NoMajority => "because they have no majority",
            };
            tracing::warn!(
                event = events::DIVERGENCE_SAVED,
                "Saved {} values of shard {shard} on peer {peer} as {entry}, {why}",
                new.len()
            );
        }
        Ok(())
    }
}

/// Identifies the value that `peer` holds for a point; `None` if it holds none.
fn fingerprint(peer: PeerId, id: &PointId, values: &PointDigestsByReplica) -> Option<u64> {
    let digest = values.get(&peer)?.as_ref()?;
    let mut hasher = DefaultHasher::new();
    (peer, id, digest.hash, &digest.payload_float_bits).hash(&mut hasher);
    for sketch in &digest.vector_sketches {
        sketch.projections.map(f64::to_bits).hash(&mut hasher);
    }
    Some(hasher.finish())
}
