//! Does what the runbook asks of an operator after a tie: writes the points again, and waits for the alarm to clear.

use anyhow::bail;

use super::causes::Cause;
use super::client::Error;
use super::clients::{Clients, PointWrite};
use super::divergence;
use super::history::Op;
use crate::ecs::task::Task;
use crate::observe::sample::Sample;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;
use crate::world::points::rest::Target;

/// A point on which the replicas differ for a known cause, and whose valid value is not lost.
#[derive(Debug, Clone)]
pub(super) struct UnequalPoint {
    pub(super) target: Target,
    pub(super) id: u64,
    pub(super) cause: Cause,
    /// The write that makes the point exist or not, as it should.
    pub(super) op: Op,
    /// Whether an alarm reports a tie on the point.
    pub(super) named: bool,
    /// The point's value on each replica and its write history.
    pub(super) detail: String,
}

/// Writes or deletes the points, with one request for each run of consecutive ids.
pub(super) async fn write_again(
    clients: &Clients<'_>,
    through: &Task,
    points: &[UnequalPoint],
) -> Result<(), Error> {
    let consecutive =
        |a: &UnequalPoint, b: &UnequalPoint| (&a.target, a.op, a.id + 1) == (&b.target, b.op, b.id);
    for run in points.chunk_by(consecutive) {
        if let Some((first, last)) = run.first().zip(run.last()) {
            let write = PointWrite::new(&first.target, first.id..last.id + 1, first.op);
            clients.write_via(through, &write.patient()).await?;
        }
    }
    Ok(())
}

/// Waits until no task reports replicas that differ.
pub(super) async fn until_no_alarm(world: &World) -> Result<(), Failure> {
    let cleared = |sample: &Sample| match divergence::alarms(sample).next() {
        Some(alarm) => bail!("{alarm}"),
        None => Ok(()),
    };
    let what = "no alarm on replicas that are equal";
    world.until(what, timing::REPAIRED, cleared).await.map(drop)
}
