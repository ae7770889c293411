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

pub(crate) use self::qdrant::{QdrantMetricValues, QdrantMetricsCache};
pub(crate) use self::samples::MetricSamples;
use crate::runtime::status::Status;

/// The content type of [`MetricSamples::to_prometheus_text`].
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Collects all metrics from `status` at time `now`. `qdrant` holds recent values from Qdrant's own metrics.
pub fn collect(
    status: &Status,
    qdrant: Option<QdrantMetricValues>,
    now: Timestamp,
) -> MetricSamples {
    let mut samples = MetricSamples::default();
    task::add_general_metrics(&mut samples, status);
    task::add_resource_metrics(&mut samples, &status.vitals);
    task::add_qdrant_metrics(&mut samples, status, qdrant);
    cluster::add_member_metrics(&mut samples, status);
    cluster::add_controller_metrics(&mut samples, status);
    cluster::add_backup_metrics(&mut samples, status, now);
    cluster::add_canary_metrics(&mut samples, status, now);
    samples
}

#[cfg(test)]
pub(crate) mod tests;
