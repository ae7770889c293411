//! `/metrics`: converts this task's status into metrics about the task and the cluster. Unknown values are omitted.

pub(crate) mod cloudwatch;
mod cluster;
pub mod docs;
pub mod list;
mod qdrant;
pub mod rules;
mod samples;
mod task;

use jiff::Timestamp;

pub(crate) use self::qdrant::{QdrantMetrics, QdrantValues};
pub(crate) use self::samples::Samples;
use crate::runtime::status::Status;

/// The content type of [`Samples::text`].
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Collects all metrics from `status` at time `now`. `qdrant` holds recent values from Qdrant's own metrics.
pub fn collect(status: &Status, qdrant: Option<QdrantValues>, now: Timestamp) -> Samples {
    let mut samples = Samples::default();
    task::general(&mut samples, status);
    task::vitals(&mut samples, &status.vitals);
    task::qdrant(&mut samples, status, qdrant);
    cluster::member(&mut samples, status);
    cluster::controller(&mut samples, status);
    cluster::backups(&mut samples, status, now);
    cluster::canary(&mut samples, status, now);
    samples
}

#[cfg(test)]
pub(crate) mod tests;
