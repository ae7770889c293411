//! Compares the replicas of one shard: a scan of all pages, then a majority vote on the pages that were not identical.
//!
//! A transfer cannot make identical pages differ, so the scan resumes after an interruption. The vote authorizes
//! repairs, so it restarts whenever the replicas change.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use planner::names::ShardRef;
use planner::repair::content::{Confirmed, Replaced, Tally, Verdict};
use planner::repair::missing_writes::IncompleteReplicas;
use qdrant_api::PointId;

use super::marks::{marks_of, shown_marks};
use super::ranges::{self, IdRange};
use super::reader::Reader;
use super::throttle::Priority;
use super::{ContentVerifier, Replicas, active_replicas, rewrite};
use crate::config::RepairMode;
use crate::events;

/// How many repairs in a row may postpone a scan that is due. Each replica may need a repair of its own.
const MAX_FOLLOW_UPS: u32 = 8;

pub(super) async fn verify(verifier: Arc<ContentVerifier>, shard: ShardRef) {
    let mut reader = Reader::new(Arc::clone(&verifier), shard.clone());
    let mut replaced = Replaced::new();
    tokio::time::sleep(verifier.soon()).await;
    loop {
        let start = Instant::now();
        let mut scan = scan(&mut reader).await;
        let mut rechecks = Rechecks::until(Instant::now() + start.elapsed().max(verifier.rest()));
        let mut verdict = resolve(&mut reader, &mut scan, &mut replaced).await;
        verifier.update_status(|status| {
            status
                .comparison
                .compared
                .entry(shard.clone())
                .and_modify(|at| *at = Instant::now());
        });
        while rechecks.take(&verdict, Instant::now()) {
            if !matches!(verdict, Verdict::Rewrite(_)) {
                tokio::time::sleep(verifier.soon()).await;
            }
            verdict = resolve(&mut reader, &mut scan, &mut replaced).await;
        }
        if verdict == Verdict::Equal {
            tokio::time::sleep(verifier.rest()).await;
        }
    }
}

/// Limits how long known differences are rechecked without a full scan, since new ones may appear.
struct Rechecks {
    next_scan: Instant,
    follow_ups: Range<u32>,
}

impl Rechecks {
    fn until(next_scan: Instant) -> Self {
        Self {
            next_scan,
            follow_ups: 0..MAX_FOLLOW_UPS,
        }
    }

    /// Whether to recheck the known differences after `verdict`. A repair is followed up even if a scan is due:
    /// otherwise the repair of the next replica, and the end of the alarm, would wait for that whole scan.
    fn take(&mut self, verdict: &Verdict, now: Instant) -> bool {
        match verdict {
            Verdict::Equal => false,
            Verdict::Inconclusive | Verdict::Alarm => now < self.next_scan,
            Verdict::Rewrite(_) | Verdict::Replace(_) => {
                now < self.next_scan || self.follow_ups.next().is_some()
            }
        }
    }
}

struct Scan {
    /// The ranges in which the replicas were not identical, perhaps only because of writes in flight.
    suspects: Vec<IdRange>,
    /// The replicas that were marked as missing data when the scan began.
    marks: IncompleteReplicas,
}

async fn scan(reader: &mut Reader) -> Scan {
    reader.priority = Priority::Routine;
    let marks = shown_marks(
        &reader.verifier.findings.shared_status.borrow(),
        &reader.shard,
    )
    .unwrap_or_default();
    let (mut suspects, mut rest) = (Vec::new(), Some(IdRange::default()));
    while let Some(range) = &rest {
        let replicas = reader.verifier.wait_for_replicas(&reader.shard).await;
        match reader.is_identical(&replicas, range.from.as_ref()).await {
            Ok((identical, next)) => {
                let (page, after) = range.split(next);
                if !identical {
                    ranges::push(&mut suspects, page);
                }
                rest = after;
            }
            Err(error) => postpone(reader, &error).await,
        }
    }
    Scan { suspects, marks }
}

/// Compares the replicas in the id ranges that may differ, decides by majority vote which are wrong, and acts on the
/// result. Only the ranges that still differ remain in `scan`.
async fn resolve(reader: &mut Reader, scan: &mut Scan, replaced: &mut Replaced) -> Verdict {
    let (verifier, shard) = (Arc::clone(&reader.verifier), reader.shard.clone());
    loop {
        let replicas = verifier.wait_for_replicas(&shard).await;
        let attempt = vote_and_act(reader, &replicas, scan, replaced);
        match verifier.while_unchanged(&shard, &replicas, attempt).await {
            Ok(verdict) => return verdict,
            Err(error) => postpone(reader, &error).await,
        }
    }
}

async fn vote_and_act(
    reader: &mut Reader,
    replicas: &Replicas,
    scan: &mut Scan,
    replaced: &mut Replaced,
) -> Result<Verdict> {
    let (verifier, shard) = (Arc::clone(&reader.verifier), reader.shard.clone());
    let marks = shown_marks(&verifier.findings.shared_status.borrow(), &shard);
    let marks = marks.context("this task is no longer the leader")?;
    let mut tally = Tally::new(
        replicas.keys().copied().collect(),
        marks.clone(),
        &scan.marks,
    );
    let mut unequal = Vec::new();
    for range in &scan.suspects {
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let (points, page, after) = confirm(reader, replicas, &range).await;
            tally.add(&points, name);
            if !points.differing.is_empty() || !points.changing.is_empty() {
                ranges::push(&mut unequal, page);
            }
            rest = after;
        }
    }
    scan.suspects = unequal;
    if tally.differs() {
        let view = verifier.fresh_view().await?;
        let unchanged = active_replicas(&view, &shard).as_ref() == Some(replicas)
            && marks_of(&view, &shard) == marks;
        ensure!(
            unchanged,
            "the shard's set of replicas, or of incomplete replicas, changed during the comparison"
        );
    }
    let verdict = tally.verdict(replaced);
    verifier
        .findings
        .content(&shard, tally.differs().then(|| tally.to_string()));
    if matches!(verdict, Verdict::Rewrite(_)) && verifier.mode == RepairMode::DryRun {
        return Ok(Verdict::Alarm);
    }
    reader.priority = match verdict {
        Verdict::Rewrite(_) | Verdict::Replace(_) => Priority::Urgent,
        Verdict::Equal | Verdict::Inconclusive | Verdict::Alarm => Priority::Routine,
    };
    verifier.findings.mark(&shard, tally.marks(&verdict));
    match &verdict {
        Verdict::Equal => replaced.clear(),
        Verdict::Replace(outvoted) => replaced.extend(outvoted),
        Verdict::Rewrite(target) => {
            if let Err(error) = rewrite::replica(reader, replicas, *target, &scan.suspects).await {
                reader.priority = Priority::Routine;
                tracing::warn!(
                    event = events::REPAIR_FAILED,
                    "Cannot overwrite the divergent points of shard {shard} on peer {target}; retrying later: {error:#}"
                );
                tokio::time::sleep(verifier.soon()).await;
            }
        }
        Verdict::Inconclusive | Verdict::Alarm => {}
    }
    Ok(verdict)
}

/// Calls [`Reader::confirm`] until it succeeds.
async fn confirm(
    reader: &mut Reader,
    replicas: &Replicas,
    range: &IdRange,
) -> (Confirmed<PointId>, IdRange, Option<IdRange>) {
    loop {
        match reader.confirm(replicas, range).await {
            Ok(confirmed) => return confirmed,
            Err(error) => postpone(reader, &error).await,
        }
    }
}

/// Waits before retrying a failed comparison. Failures are normal during a rolling update or under load; persistent
/// ones show in the metric for the age of the last comparison.
async fn postpone(reader: &Reader, error: &anyhow::Error) {
    tracing::debug!("Comparison of shard {} postponed: {error:#}", reader.shard);
    reader.verifier.retry_pause().await;
}

fn name(id: &PointId) -> String {
    match id {
        PointId::Num(number) => number.to_string(),
        PointId::Uuid(uuid) => uuid.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use planner::ids::PeerId;

    use super::*;

    #[test]
    fn only_a_repair_postpones_a_scan_that_is_due_and_not_forever() {
        let early = Instant::now();
        let due = early + Duration::from_secs(1);
        let granted = |verdict: &Verdict, now| {
            let mut rechecks = Rechecks::until(due);
            (0..100)
                .map(|_| u32::from(rechecks.take(verdict, now)))
                .sum::<u32>()
        };
        for (verdict, expected) in [
            (Verdict::Equal, (0, 0)),
            (Verdict::Inconclusive, (100, 0)),
            (Verdict::Alarm, (100, 0)),
            (Verdict::Rewrite(PeerId(1)), (100, MAX_FOLLOW_UPS)),
            (Verdict::Replace(Replaced::new()), (100, MAX_FOLLOW_UPS)),
        ] {
            let actual = (granted(&verdict, early), granted(&verdict, due));
            assert_eq!(actual, expected, "{verdict:?}");
        }
    }
}
