//! `/metrics`: converts this task's status into metrics about the task and the cluster. Unknown values are omitted.

pub(crate) mod cloudwatch;
mod cluster;
pub mod docs;
mod figures;
pub mod list;
mod qdrant;
pub mod rules;
mod task;

use jiff::Timestamp;

pub(crate) use self::figures::Figures;
pub(crate) use self::qdrant::{Asked, QdrantFigures};
use crate::runtime::status::Status;

/// The content type of [`Figures::text`].
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Collects all metrics from `status` at time `now`. `qdrant` holds recent values from Qdrant's own metrics.
pub fn figures(status: &Status, qdrant: Option<Asked>, now: Timestamp) -> Figures {
    let mut figures = Figures::default();
    task::general(&mut figures, status);
    task::vitals(&mut figures, &status.vitals);
    task::qdrant(&mut figures, status, qdrant);
    cluster::member(&mut figures, status);
    cluster::controller(&mut figures, status);
    cluster::backups(&mut figures, status, now);
    cluster::canary(&mut figures, status, now);
    figures
}

#[cfg(test)]
pub(crate) mod tests;
