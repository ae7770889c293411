//! Overwrites the points on which one replica disagrees with the majority of replicas.
//!
//! Qdrant has no compare-and-swap, so an overwrite can undo a client's concurrent write on this replica. The majority
//! is never written to, so it keeps that write. Each page is therefore read and overwritten repeatedly until the
//! replica agrees with the majority. Until then, the cluster metadata marks the replica as incomplete, which prevents
//! its use as a transfer source even if this task dies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use planner::ids::PeerId;
use planner::observed::Observed;
use planner::repair::{content, guard};
use qdrant_api::PointId;

use super::Replicas;
use super::marks::{marks_of, shown_marks};
use super::ranges::IdRange;
use super::reader::Reader;
use crate::events;
use crate::qdrant::probe_commit;
use crate::runtime::status::SharedStatus;

/// How many times one page is overwritten before the rewrite fails.
const ATTEMPTS: u32 = 5;
/// The maximum age of point values that are written to the replica. Older values are stale.
const MAX_AGE: Duration = Duration::from_secs(2);
/// How long to wait for the controller to mark a replica as incomplete, or to clear that mark.
const MARK_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the controller has marked `target` as incomplete, overwrites the points on which it disagrees with the
/// majority, and clears the mark.
pub(super) async fn replica(
    reader: &mut Reader,
    replicas: &Replicas,
    target: PeerId,
    ranges: &[IdRange],
) -> Result<()> {
    wait_for_mark(reader, target, true).await?;
    let mut rewritten = 0;
    for range in ranges {
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let (count, after) = page(reader, replicas, target, range).await?;
            rewritten += count;
            rest = after;
        }
    }
    let shard = &reader.shard;
    tracing::warn!(
        event = events::DIVERGENCE_REWRITTEN,
        "Overwrote {rewritten} divergent points of shard {shard} on peer {target} with the majority's values"
    );
    reader
        .verifier
        .findings
        .mark(shard, [(target, None)].into());
    wait_for_mark(reader, target, false).await
}

async fn wait_for_mark(reader: &Reader, target: PeerId, marked: bool) -> Result<()> {
    let mut shared_status = reader.verifier.findings.shared_status.subscribe();
    let shown = |shared_status: &SharedStatus| {
        shown_marks(shared_status, &reader.shard)
            .is_some_and(|marks| marks.contains_key(&target) == marked)
    };
    let waited = tokio::time::timeout(MARK_TIMEOUT, shared_status.wait_for(shown)).await;
    drop(waited.context(
        "timed out waiting for the controller to record whether the replica is incomplete",
    )??);
    Ok(())
}

/// Rewrites the first page of `range`. Returns the number of points written, and the rest of the range.
async fn page(
    reader: &mut Reader,
    replicas: &Replicas,
    target: PeerId,
    range: IdRange,
) -> Result<(usize, Option<IdRange>)> {
    let (mut points, page, rest) = reader.confirm(replicas, &range).await?;
    let mut written = BTreeSet::new();
    for _ in 0..ATTEMPTS {
        if points.differing.is_empty() && points.changing.is_disjoint(&written) {
            return Ok((written.len(), rest));
        }
        let mut view = reader.verifier.fresh_view().await?;
        let marks = marks_of(&view, &reader.shard);
        let mut by_source: BTreeMap<PeerId, Vec<PointId>> = BTreeMap::new();
        for (id, values) in &points.differing {
            let majority = content::vote(values, &marks);
            if let Some(majority) = majority.filter(|majority| majority.outvoted.contains(&target))
            {
                by_source
                    .entry(majority.source)
                    .or_default()
                    .push(id.clone());
            }
        }
        if by_source.is_empty() && points.changing.is_disjoint(&written) {
            return Ok((written.len(), rest));
        }
        probe_commit(&reader.verifier.client).await?;
        view.commits = Observed::Known(true);
        for (source, ids) in by_source {
            guard::may_rewrite(&view, &reader.shard, source, target)
                .map_err(|refusal| anyhow::anyhow!("{refusal}"))?;
            overwrite(reader, replicas, (source, target), &ids).await?;
            written.extend(ids);
        }
        // Concurrent inserts may have pushed some of the rewritten points onto a later page.
        let mut unread;
        (points, _, unread) = reader.confirm(replicas, &page).await?;
        while let Some(range) = unread {
            let (more, _, after) = reader.confirm(replicas, &range).await?;
            points.differing.extend(more.differing);
            points.changing.extend(more.changing);
            unread = after;
        }
    }
    bail!("points still differ after {ATTEMPTS} attempts")
}

async fn overwrite(
    reader: &Reader,
    replicas: &Replicas,
    (source, target): (PeerId, PeerId),
    ids: &[PointId],
) -> Result<()> {
    let (collection, shard) = (&reader.shard.collection.0, reader.shard.shard.0);
    let (source, target) = (
        reader.internal(replicas, source)?,
        reader.internal(replicas, target)?,
    );
    let start = Instant::now();
    let points = source.stored_points(collection, shard, ids).await?;
    ensure!(
        start.elapsed() <= MAX_AGE,
        "timed out reading the points from the majority of replicas"
    );
    Ok(target.overwrite_points(collection, shard, &points).await?)
}
