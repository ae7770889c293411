//! `/metrics`: what this task knows of itself and of the cluster, as figures.
//! Owns: which figure is which metric. Must not: find anything out; it says what the status says, and leaves
//! out what is not known.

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

/// What [`Figures::text`] writes.
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// All figures of `status` at `now`. `qdrant` is what our own Qdrant said lately.
pub fn figures(status: &Status, qdrant: Option<Asked>, now: Timestamp) -> Figures {
    let mut figures = Figures::default();
    task::tell(&mut figures, status);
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
