//! Checks a repaired cluster against the clients' histories while they are paused. Replicas may differ on a point only
//! for a known cause, and only if an alarm reports the tie.

use std::time::{Duration, Instant};

use anyhow::bail;
use futures::future::join_all;

use super::causes::{Cause, Causes, LoggedDifferences};
use super::clients::{Clients, Op, PointWrite, permanent};
use super::divergence::{self, Ties};
use super::writers::Writers;
use crate::histories::application::Application;
use crate::histories::check::content::BadPoint;
use crate::histories::check::{self, unserved};
use crate::observe::sample::Sample;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;
use crate::world::points::ledger::Difference;

const REPORTED: &str = "a point that differs is repaired or named by an alarm";
/// Time for cancelled writes and snapshot uploads to end. A repair by the entrypoint in that time hides no violation,
/// because [`LoggedDifferences`] finds it.
const APPLY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) failures: Vec<Failure>,
    pub(super) difference: Difference,
    /// The cause of each point that an alarm reports as a tie.
    pub(super) ties: Vec<Cause>,
    /// The points that differ for a known cause, but that no alarm names.
    unnamed: Vec<Failure>,
}

#[derive(Debug, Default)]
pub(super) struct Checks {
    logged: LoggedDifferences,
}

impl Checks {
    /// The history of an upload goes on after a check, because Qdrant may still be recovering it.
    pub(super) async fn run(
        &mut self,
        clients: &Clients<'_>,
        writers: &Writers<'_>,
        (applications, upload): (&[&Application<'_>], Option<&Application<'_>>),
        causes: Causes,
    ) -> Findings {
        let (world, mut findings) = (clients.world, Findings::default());
        for application in applications {
            let checked = findings.check(application, &causes).await;
            findings.failures.extend(checked.err());
        }
        if let Some(upload) = upload {
            let compared = findings.compare(upload, &causes).await;
            findings.failures.extend(compared.err());
        }
        let failures = &mut findings.failures;
        failures.extend(until_no_alarm(world).await.err());
        failures.extend(write_through_every_node(clients, writers).await);
        failures.extend(self.logged.check(world, causes));
        findings
    }
}

impl Findings {
    /// Compares, writes the bad points again as the runbook asks, and checks that no replicas differ afterwards.
    async fn check(
        &mut self,
        application: &Application<'_>,
        causes: &Causes,
    ) -> Result<(), Failure> {
        let compared = self.compare(application, causes).await?;
        application.settle(compared.found);
        if !compared.points.is_empty() {
            let count = compared.points.len();
            application
                .world
                .step(format!("Writing {count} points again"));
            application.write_again(&compared.points).await?;
            let compared = self.compare(application, &Causes::default()).await?;
            application.settle(compared.found);
        }
        Ok(())
    }

    async fn compare(
        &mut self,
        application: &Application<'_>,
        causes: &Causes,
    ) -> Result<check::Findings, Failure> {
        let (world, mut first_read) = (application.world, None);
        loop {
            let compared = application.compare().await?;
            let mut new = Self::of(
                &compared.points,
                causes,
                &Ties::of(&world.observer.latest()),
            );
            new.failures.extend(compared.failures.iter().cloned());
            let waited = first_read.get_or_insert_with(Instant::now).elapsed();
            let applied = new.failures.is_empty() || waited > APPLY;
            if applied && (new.unnamed.is_empty() || waited > world.patience(timing::REPAIRED)) {
                self.failures
                    .extend(new.failures.into_iter().chain(new.unnamed));
                self.difference.wrong.extend(new.difference.wrong);
                self.ties.extend(new.ties);
                return Ok(compared);
            }
            tokio::time::sleep(timing::STILL).await;
        }
    }

    fn of(bad: &[BadPoint], causes: &Causes, ties: &Ties) -> Self {
        let mut findings = Self::default();
        for point in bad {
            let cause = causes.of(&point.target.collection, point.id);
            // An interrupted write may or may not take effect, but it makes no replica miss an acknowledged one.
            let cause = cause.filter(|cause| *cause == Cause::Damage || point.wrong.is_none());
            match cause.filter(|_| point.valid.is_some()) {
                Some(cause) if is_named(ties, point, bad) => findings.ties.push(cause),
                Some(_) => (findings.unnamed).push(Failure::new(REPORTED, point.failure().detail)),
                None => {
                    findings.failures.push(point.failure());
                    let wrong = point.wrong.map(|wrong| (point.id, wrong));
                    findings.difference.wrong.extend(wrong);
                }
            }
        }
        findings
    }
}

/// Whether an alarm reports a tie on `point`, which is one of `bad`.
fn is_named(ties: &Ties, point: &BadPoint, bad: &[BadPoint]) -> bool {
    let same_shard = |other: &&BadPoint| {
        other.differs && (&other.target, other.shard) == (&point.target, point.shard)
    };
    let differing = bad.iter().filter(same_shard).count();
    let collection = &point.target.collection;
    (point.shard).is_some_and(|shard| ties.names(collection, shard, point.id, differing))
}

/// Waits until no task reports replicas that differ.
async fn until_no_alarm(world: &World) -> Result<(), Failure> {
    let cleared = |sample: &Sample| match divergence::alarms(sample).next() {
        Some(alarm) => bail!("{alarm}"),
        None => Ok(()),
    };
    let what = "no alarm on replicas that are equal";
    world.until(what, timing::REPAIRED, cleared).await.map(drop)
}

/// Writes a new point through every node. The next check verifies these writes.
async fn write_through_every_node(clients: &Clients<'_>, writers: &Writers<'_>) -> Vec<Failure> {
    let mut writes = Vec::new();
    for task in clients.world.ecs.running() {
        for target in permanent() {
            let write = PointWrite::new(&target, writers.new_id(), Op::Upsert).patient();
            let task = task.clone();
            writes.push(async move { clients.write_via(&task, &write).await });
        }
    }
    let answers = join_all(writes).await;
    answers
        .into_iter()
        .filter_map(Result::err)
        .map(unserved)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::check::content::tests::bad_points;

    /// Judges replicas that hold these writes of point 1; see [`bad_points`].
    fn judge(writes: &[Option<u64>], cause: Option<Cause>, alarm: &str) -> Findings {
        let mut causes = Causes::default();
        if let Some(cause) = cause {
            causes.add(cause, "c", 1..2);
        }
        Findings::of(&bad_points(writes), &causes, &Ties::parse([alarm]))
    }

    const TIE: &str = "c/0: no majority on 1 point (1)";

    #[test]
    fn a_point_with_a_cause_and_a_valid_value_waits_for_an_alarm() {
        for (writes, cause) in [
            ([None, Some(1), None], Cause::Damage),
            ([Some(1), Some(2), Some(2)], Cause::InterruptedWrite),
        ] {
            for (alarm, counts) in [(TIE, (1, 0)), ("c/0: no majority on 1 point (2)", (0, 1))] {
                let findings = judge(&writes, Some(cause), alarm);
                assert_eq!(findings.failures, []);
                assert_eq!((findings.ties.len(), findings.unnamed.len()), counts);
            }
        }
    }

    #[test]
    fn an_alarm_excuses_neither_a_loss_nor_a_difference_without_a_cause() {
        for (writes, cause) in [
            ([None, None, None], Some(Cause::Damage)),
            ([None, Some(0), None], Some(Cause::Damage)),
            ([Some(0), Some(2), Some(2)], Some(Cause::InterruptedWrite)),
            ([Some(1), Some(2), Some(2)], None),
        ] {
            let findings = judge(&writes, cause, TIE);
            assert_eq!((findings.failures.len(), findings.ties.len()), (1, 0));
        }
    }
}
