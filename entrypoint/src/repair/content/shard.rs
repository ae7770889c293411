//! Compares the replicas of one shard in rounds. A round reads every id once, and settles each page that differs before
//! it goes on.
//!
//! A round shows that the replicas are equal only if none was copied or has crashed meanwhile. Otherwise a new round
//! begins where the old one stood, so that all ids are read equally often however often that happens.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use planner::names::ShardRef;
use planner::repair::clock_gaps::{GAP_PERMANENT_AFTER, WriteClockGaps};
use planner::repair::content::PointVoteTally;
use qdrant_api::PointId;
use tokio::sync::watch;

use super::ranges::{self, IdRange};
use super::reader::PageReader;
use super::repair_points::{PageRepairOutcome, PointRepairer};
use super::throttle::Priority;
use super::{ContentComparer, Replicas};
use crate::config::RepairMode;

#[derive(Debug, Default)]
pub(super) struct ComparisonProgress {
    /// Where the next leader begins. It stays `None` for a shard that is read within one interval.
    pub resume_from: Option<PointId>,
    pub last_page_read_at: Option<Instant>,
    /// Why the last attempt to read a page failed or had to wait.
    pub stall_reason: String,
    pub blocked: Option<BlockedComparison>,
}

/// The first points that can be neither compared nor repaired.
#[derive(Debug)]
pub(super) struct BlockedComparison {
    from: Option<PointId>,
    pub since: Instant,
    pub reason: String,
}

struct Round {
    replicas: Replicas,
    /// The id ranges that remain to be read, last first.
    unreadable: Vec<IdRange>,
    /// The gaps between the replicas' clocks before the first page was read.
    gaps: Option<WriteClockGaps>,
    priority: Priority,
    /// The points that this round has overwritten. They stay in the alarm until the recheck after all ids are read, so
    /// that monitoring sees a quick repair too.
    repaired: PointVoteTally,
    /// When the next round begins; set once all ids are read.
    next: Option<Instant>,
    is_reported: bool,
}

impl Round {
    fn new(replicas: Replicas, start: Option<PointId>, priority: Priority) -> Self {
        Self {
            replicas,
            unreadable: IdRange::wrapping_around_from(start),
            gaps: None,
            priority,
            repaired: PointVoteTally::default(),
            next: None,
            is_reported: false,
        }
    }

    fn position(&self) -> Option<PointId> {
        self.unreadable.last()?.from.clone()
    }
}

/// The id ranges in which points still differ or could not be compared. They are read again until they are equal.
#[derive(Default)]
struct Unsettled {
    ranges: Vec<IdRange>,
    tally: PointVoteTally,
    /// Why differing points could not be saved or repaired.
    failure: Option<String>,
    /// The first range that is unsettled for another reason than a missing majority, and that reason.
    obstacle: Option<(Option<PointId>, String)>,
}

impl Unsettled {
    fn overlaps(&self, ids: &IdRange) -> bool {
        self.ranges.iter().any(|old| old.overlaps(ids))
    }

    fn add(&mut self, page: PageRepairOutcome) {
        let obstacle = page.blocking_reason();
        if obstacle.is_none() && !page.still_differing.any_point_differs() {
            return;
        }
        if !self.overlaps(&page.ids) {
            self.tally.merge(&page.still_differing);
        }
        let obstacle = obstacle.map(|why| (page.ids.from.clone(), why));
        self.obstacle = self.obstacle.take().or(obstacle);
        self.failure = self.failure.take().or(page.failure);
        ranges::insert_and_merge(&mut self.ranges, page.ids);
    }
}

struct Comparison {
    reader: PageReader,
    settler: PointRepairer,
    round: Round,
    /// When the first of the rounds began that have not read all ids yet.
    began: Instant,
    unsettled: Unsettled,
    next_recheck: Instant,
    progress: watch::Sender<ComparisonProgress>,
}

pub(super) async fn run_comparison_loop(
    verifier: Arc<ContentComparer>,
    shard: ShardRef,
    progress: watch::Sender<ComparisonProgress>,
) {
    let mut suspicion = verifier.findings.watch_urgent_requests(&shard);
    let (priority, mut wake) = match verifier.is_suspect(&shard) {
        true => (Priority::Urgent, Instant::now()),
        false => (Priority::Routine, Instant::now() + verifier.soon()),
    };
    let position = progress.borrow().resume_from.clone();
    let mut comparison = Comparison {
        reader: PageReader::new(Arc::clone(&verifier), shard.clone()),
        settler: PointRepairer::default(),
        round: Round::new(Replicas::new(), position, priority),
        began: wake,
        unsettled: Unsettled::default(),
        next_recheck: wake,
        progress,
    };
    loop {
        let woken = tokio::time::timeout_at(wake.into(), suspicion.changed()).await;
        comparison.waits("waiting until no replica is missing or being transferred");
        let replicas = verifier.wait_for_replicas(&shard).await;
        let is_suspect = matches!(woken, Ok(Ok(()))) || suspicion.borrow_and_update().has_changed();
        suspicion.mark_unchanged();
        if is_suspect || replicas != comparison.round.replicas {
            let priority = match is_suspect {
                true => Priority::Urgent,
                false => comparison.round.priority,
            };
            comparison.begin_again(replicas.clone(), priority);
        }
        comparison.waits("reading a page");
        let step = comparison.step(&suspicion);
        wake = match verifier.while_unchanged(&shard, &replicas, step).await {
            Ok(wake) => wake,
            // Failures are normal during a rolling update or under load. The job driver notices persistent ones.
            Err(error) => {
                tracing::debug!("Comparison of shard {shard} postponed: {error:#}");
                comparison.waits(&format!("{error:#}"));
                Instant::now() + verifier.retry()
            }
        };
    }
}

impl Comparison {
    fn waits(&self, reason: &str) {
        (self.progress).send_modify(|progress| reason.clone_into(&mut progress.stall_reason));
    }

    fn begin_again(&mut self, replicas: Replicas, priority: Priority) {
        if self.round.unreadable.is_empty() {
            self.began = Instant::now();
        }
        let repaired = std::mem::take(&mut self.round.repaired);
        self.round = Round {
            repaired,
            ..Round::new(replicas, self.round.position(), priority)
        };
        self.next_recheck = Instant::now();
    }

    /// Does the next piece of work, and returns when there is more.
    async fn step(&mut self, suspicion: &watch::Receiver<()>) -> Result<Instant> {
        let (now, replicas) = (Instant::now(), self.round.replicas.clone());
        let has_unsettled = !self.unsettled.ranges.is_empty();
        let needs_recheck = has_unsettled
            || (self.round.unreadable.is_empty() && self.round.repaired.any_point_differs());
        self.reader.priority = self.round.priority;
        if self.round.gaps.is_none() {
            self.reader.read_clocks(&replicas).await?;
            self.round.gaps = Some(self.reader.clock_gaps.clone());
        } else if needs_recheck && now >= self.next_recheck {
            let rechecked = self.recheck(&replicas).await;
            // Rechecks take at most half of the time, so that the round goes on however many points differ.
            self.next_recheck = Instant::now() + now.elapsed().max(self.reader.comparer.soon());
            if let Err(error) = &rechecked {
                let first = self.unsettled.ranges.first().and_then(|it| it.from.clone());
                self.unsettled.obstacle = Some((first, format!("{error:#}")));
            }
            self.publish();
            rechecked?;
        } else if let Some(range) = self.round.unreadable.last().cloned() {
            self.scan(&replicas, &range).await?;
        } else if !has_unsettled && !self.round.is_reported {
            return self.conclude(&replicas, suspicion).await;
        } else if let Some(next) = self.round.next.filter(|next| now < *next) {
            return Ok(match needs_recheck {
                true => next.min(self.next_recheck),
                false => next,
            });
        } else {
            self.begin_again(replicas, Priority::Routine);
        }
        Ok(now)
    }

    /// Reads the first page of `range`, and settles it and the following ones if they differ.
    async fn scan(&mut self, replicas: &Replicas, range: &IdRange) -> Result<()> {
        let (identical, next) =
            (self.reader.is_page_identical(replicas, range.from.as_ref())).await?;
        let rest = match identical {
            true => range.split(next).1,
            false => {
                let (page, rest) = self.settle(replicas, range, true).await?;
                if self.unsettled.ranges.is_empty() {
                    self.next_recheck = Instant::now() + self.reader.comparer.soon();
                }
                self.unsettled.add(page);
                rest
            }
        };
        self.round.unreadable.pop();
        self.round.unreadable.extend(rest);
        if self.round.unreadable.is_empty() {
            let PageReader {
                comparer, shard, ..
            } = &self.reader;
            self.next_recheck = Instant::now() + comparer.soon();
            self.round.next = Some(Instant::now() + comparer.rest());
            self.round.priority = Priority::Routine;
            comparer.update_status(|status| {
                let compared = status.comparison.last_compared_at.entry(shard.clone());
                compared.and_modify(|at| *at = Instant::now());
            });
        }
        if !identical || self.round.unreadable.is_empty() {
            self.publish();
        }
        self.advanced();
        Ok(())
    }

    async fn recheck(&mut self, replicas: &Replicas) -> Result<()> {
        let mut unsettled = Unsettled::default();
        for range in self.unsettled.ranges.clone() {
            let mut rest = Some(range);
            while let Some(range) = rest {
                let page;
                (page, rest) = self.settle(replicas, &range, false).await?;
                unsettled.add(page);
                // Otherwise this would hide a scan that is stuck.
                if self.round.unreadable.is_empty() {
                    self.advanced();
                }
            }
        }
        // Pending writes can hide a known difference, which must not end its alarm.
        if !unsettled.tally.any_point_differs() && !unsettled.ranges.is_empty() {
            unsettled.tally = std::mem::take(&mut self.unsettled.tally);
        }
        self.unsettled = unsettled;
        if self.round.unreadable.is_empty() {
            self.round.repaired = PointVoteTally::default();
        }
        Ok(())
    }

    /// Finds and repairs the differences at the start of `range`. Also returns the rest of the range.
    async fn settle(
        &mut self,
        replicas: &Replicas,
        range: &IdRange,
        is_scan: bool,
    ) -> Result<(PageRepairOutcome, Option<IdRange>)> {
        let (points, ids, rest) = self
            .reader
            .find_leading_differences(replicas, range)
            .await?;
        let found = self.reader.tally_votes(&points)?;
        let is_known = !is_scan || self.unsettled.overlaps(&ids);
        if found.any_point_differs() && !(is_known && self.unsettled.tally.any_point_differs()) {
            self.raise_alarm(&found);
        }
        let page = (self.settler).repair_points(&mut self.reader, replicas, ids, points);
        let page = page.await;
        if page.repaired.any_point_differs() && !self.round.unreadable.is_empty() {
            self.round.repaired.merge(&page.repaired);
            self.round.priority = Priority::Urgent;
        }
        self.reader.priority = self.round.priority;
        Ok((page, rest))
    }

    /// Ends the marks and the lineage of replicas that this round has found equal.
    async fn conclude(
        &mut self,
        replicas: &Replicas,
        suspicion: &watch::Receiver<()>,
    ) -> Result<Instant> {
        let (verifier, shard) = (Arc::clone(&self.reader.comparer), self.reader.shard.clone());
        let earlier = self.round.gaps.clone().unwrap_or_default();
        if earlier != WriteClockGaps::default() && verifier.mode == RepairMode::Execute {
            // Whatever the missed writes have changed is equal now. If their gaps stayed, the comparison of clocks
            // would mark these replicas, and every copy of them, again.
            self.reader.read_clocks(replicas).await?;
            let Some(missed) = self.reader.clock_gaps.ticks_to_close_gaps(&earlier) else {
                return Ok(Instant::now() + GAP_PERMANENT_AFTER);
            };
            for (peer, ticks) in missed {
                let ticks = ticks.into_iter();
                let ticks = ticks.map(|((writer, clock), tick)| ((writer.0, clock), tick));
                let client = self.reader.internal_client(replicas, peer)?;
                (client.advance_clocks(&shard.collection.0, shard.shard.0, &ticks.collect()))
                    .await?;
            }
        }
        if !suspicion.has_changed()? {
            let equal = replicas.keys().map(|peer| (*peer, None));
            verifier
                .findings
                .report_to_controller(&shard, equal.collect());
            self.round.is_reported = true;
            self.settler = PointRepairer::default();
        }
        Ok(Instant::now())
    }

    /// Sets the alarm to all known differences and those that were just `found`, or clears it if there are none.
    fn raise_alarm(&self, found: &PointVoteTally) {
        let mut all = self.unsettled.tally.clone();
        all.merge(&self.round.repaired);
        all.merge(found);
        let text = all
            .any_point_differs()
            .then(|| match &self.unsettled.failure {
                Some(failure) => format!("{all}; {failure}"),
                None => all.to_string(),
            });
        (self.reader.comparer.findings).set_content_difference(&self.reader.shard, text);
    }

    fn publish(&self) {
        self.raise_alarm(&PointVoteTally::default());
        self.progress.send_modify(|progress| {
            let before = progress.blocked.take();
            progress.blocked = self.unsettled.obstacle.clone().map(|(from, reason)| {
                let same = before.filter(|before| before.from == from);
                BlockedComparison {
                    from,
                    since: same.map_or_else(Instant::now, |same| same.since),
                    reason,
                }
            });
        });
    }

    fn advanced(&self) {
        // The next leader begins at a known difference, so that its alarm continues.
        let position = match self.unsettled.ranges.first() {
            Some(first) if self.unsettled.tally.any_point_differs() => first.from.clone(),
            _ => self.round.position(),
        };
        let is_long = self.began.elapsed() > self.reader.comparer.interval;
        self.progress.send_modify(|progress| {
            progress.last_page_read_at = Some(Instant::now());
            if is_long || progress.resume_from.is_some() {
                progress.resume_from = position;
            }
        });
    }
}
