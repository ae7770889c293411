//! Acts on the points that differ in one page: saves the values that may be lost, and overwrites the outvoted ones.
//!
//! Qdrant has no compare-and-swap, so an overwrite can undo a client's concurrent write on this replica. The majority
//! is never written to, so it keeps that write. Each page is therefore read and overwritten repeatedly until the
//! replica agrees with the majority. The cluster metadata marks the replica as incomplete first, which prevents its use
//! as a transfer source even if this task dies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use planner::cluster::missing_writes::MissingData;
use planner::ids::PeerId;
use planner::observed::Observed;
use planner::repair::content::{self, PointDigestsByReplica, PointVoteTally, RereadOutcome};
use planner::repair::guard;
use qdrant_api::PointId;

use super::ranges::IdRange;
use super::reader::PageReader;
use super::saver::PointSaver;
use super::{Replicas, digest, read_with_shrinking_limit};
use crate::config::RepairMode;
use crate::events;
use crate::qdrant::probe_commit;
use crate::repair::saved_points::SaveReason;
use crate::runtime::status::SharedState;

/// How many times one page is overwritten before the repair fails.
const ATTEMPTS: u32 = 5;
/// How long to wait for the controller to mark a replica as incomplete.
const MARK_TIMEOUT: Duration = Duration::from_secs(30);

/// What has become of the points in an id range.
pub(super) struct PageRepairOutcome {
    pub ids: IdRange,
    pub repaired: PointVoteTally,
    pub still_differing: PointVoteTally,
    /// Whether some points could not be compared.
    is_changing: bool,
    pub failure: Option<String>,
}

impl PageRepairOutcome {
    /// Why the page is not settled, unless the only reason is that points have no majority.
    pub(crate) fn blocking_reason(&self) -> Option<String> {
        let changing = "points change between all reads, or a replica has pending writes or unoptimized points";
        (self.failure.clone()).or_else(|| self.is_changing.then(|| changing.to_owned()))
    }
}

/// Points with their digests on every replica.
type Points<'a> = Vec<(&'a PointId, &'a PointDigestsByReplica)>;

#[derive(Default)]
pub(super) struct PointRepairer {
    saver: PointSaver,
    last_failure: Option<String>,
}

impl PointRepairer {
    /// Repairs the differing `points`, which are those of the range `ids`.
    pub(crate) async fn repair_points(
        &mut self,
        reader: &mut PageReader,
        replicas: &Replicas,
        ids: IdRange,
        mut points: RereadOutcome<PointId>,
    ) -> PageRepairOutcome {
        let mut repaired = PointVoteTally::default();
        let mut result = Ok(());
        if reader.comparer.mode == RepairMode::Execute && !points.differing_points.is_empty() {
            result = (self.repair(reader, replicas, &ids, &mut points, &mut repaired)).await;
        }
        let left = reader.tally_votes(&points);
        let failure = (result.as_ref().err().or(left.as_ref().err()))
            .map(|error| format!("the repair waits: {error:#}"));
        if let Some(failure) = &failure
            && self.last_failure.replace(failure.clone()).as_ref() != Some(failure)
        {
            let shard = &reader.shard;
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "Points of shard {shard} differ, and {failure}"
            );
        }
        PageRepairOutcome {
            ids,
            repaired,
            still_differing: left.unwrap_or_default(),
            is_changing: !points.inconclusive_points.is_empty(),
            failure,
        }
    }

    /// Overwrites outvoted points and reads `ids` again into `points`, until only points without a majority differ.
    async fn repair(
        &mut self,
        reader: &mut PageReader,
        replicas: &Replicas,
        ids: &IdRange,
        points: &mut RereadOutcome<PointId>,
        repaired: &mut PointVoteTally,
    ) -> Result<()> {
        let (mut attempts, mut written) = (0..ATTEMPTS, BTreeSet::new());
        loop {
            let witnesses = reader.witnesses()?;
            let mut outvoted = BTreeMap::<_, Points<'_>>::new();
            let mut undecided = BTreeMap::<_, Points<'_>>::new();
            let mut tally = PointVoteTally::default();
            for (id, values) in &points.differing_points {
                let Some(majority) = content::vote(values, &witnesses) else {
                    for peer in content::one_holder_of_each_value(values) {
                        undecided.entry(peer).or_default().push((id, values));
                    }
                    continue;
                };
                for target in &majority.outvoted {
                    let route = (majority.source_peer, *target);
                    outvoted.entry(route).or_default().push((id, values));
                }
                if written.insert(id.clone()) {
                    tally.add(super::format_point_id(id), Some(&majority));
                }
            }
            if outvoted.is_empty() && points.inconclusive_points.is_disjoint(&written) {
                // Any of these replicas may be lost before an operator decides.
                for (peer, points) in undecided {
                    (self.saver)
                        .save(reader, replicas, (peer, SaveReason::NoMajority), &points)
                        .await?;
                }
                return Ok(());
            }
            if attempts.next().is_none() {
                bail!("points still differ after {ATTEMPTS} attempts");
            }
            for (route, points) in outvoted {
                self.overwrite(reader, replicas, route, &points).await?;
            }
            repaired.merge(&tally);
            *points = reader.find_all_differences(replicas, ids).await?;
        }
    }

    async fn overwrite(
        &mut self,
        reader: &PageReader,
        replicas: &Replicas,
        (source, target): (PeerId, PeerId),
        points: &Points<'_>,
    ) -> Result<()> {
        let (verifier, shard) = (&reader.comparer, &reader.shard);
        // Before the mark, which makes the replica the first to be dropped.
        let cluster = verifier.cluster();
        let cluster = cluster.context("this node is no longer the leader")?;
        guard::may_outvote(&cluster.view).map_err(|refusal| anyhow!("{refusal}"))?;
        mark(reader, target).await?;
        let saving = (target, SaveReason::Overwritten);
        self.saver.save(reader, replicas, saving, points).await?;
        let mut view = verifier.fresh_view().await?;
        probe_commit(&verifier.client).await?;
        view.can_commit = Observed::Known(true);
        let saved = (points.iter())
            .map(|(id, values)| (*values, self.saver.is_value_saved(saving, id, values)));
        guard::may_overwrite_points(&view, (shard, target), &reader.witnesses()?, saved)
            .map_err(|refusal| anyhow!("{refusal}"))?;
        let ids: Vec<_> = points.iter().map(|(id, _)| (*id).clone()).collect();
        copy(reader, replicas, (source, target), &ids).await?;
        tracing::warn!(
            event = events::DIVERGENCE_REWRITTEN,
            "Overwrote {} divergent points of shard {shard} on peer {target} with the majority's values",
            ids.len()
        );
        Ok(())
    }
}

/// Has the controller mark the replica on `target` as incomplete, and waits until it has.
async fn mark(reader: &PageReader, target: PeerId) -> Result<()> {
    let (findings, shard) = (&reader.comparer.findings, &reader.shard);
    findings.report_to_controller(
        shard,
        [(target, Some(MissingData::OutvotedOnSomePoints))].into(),
    );
    let is_marked = |shared_state: &SharedState| {
        let cluster = shared_state.signals.controller.cluster.as_ref();
        let replica = cluster.and_then(|it| it.view.shard(shard)?.replicas.get(&target));
        replica.is_some_and(|replica| replica.missing_data.is_some())
    };
    let mut shared_state = findings.shared_state.subscribe();
    let waited = tokio::time::timeout(MARK_TIMEOUT, shared_state.wait_for(is_marked)).await;
    drop(waited.context("the leader has not marked the replica as incomplete")??);
    Ok(())
}

/// Copies points from one replica to another, within the limits of strict mode.
async fn copy(
    reader: &PageReader,
    replicas: &Replicas,
    (source, target): (PeerId, PeerId),
    mut ids: &[PointId],
) -> Result<()> {
    let (collection, shard) = (&reader.shard.collection.0, reader.shard.shard.0);
    let source = reader.internal_client(replicas, source)?;
    let target = reader.internal_client(replicas, target)?;
    let rules = reader.rules(replicas).await?;
    while !ids.is_empty() {
        let start = Instant::now();
        let most = ids
            .len()
            .min(reader.batch_size())
            .min(rules.max_points_per_write);
        let read = |count| source.stored_points(collection, shard, ids.split_at(count).0);
        let (count, points) = read_with_shrinking_limit(most, read).await?;
        // This process may have been frozen since the read.
        ensure!(
            start.elapsed() <= digest::TIMEOUT,
            "timed out reading the points from the majority of replicas"
        );
        target.overwrite_points(collection, shard, &points).await?;
        ids = ids.split_at(count).1;
        tokio::time::sleep(rules.write_pause(count).max(rules.min_read_interval)).await;
    }
    Ok(())
}
