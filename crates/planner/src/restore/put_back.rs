//! Plans a restore that puts missing points back into a live collection.
//!
//! The job restores the earlier state as a temporary collection, and reads that twice: first it counts the points that
//! the live collection lacks, and then it inserts them. The record has the position of each pass, so the next leader
//! continues there. Qdrant inserts a point only if its id is free, so a repeated write changes nothing, and clients need
//! not stop. The count is a pass of its own because a write whose answer is lost could not be counted.

use core::fmt;
use std::collections::BTreeMap;

use derive_more::Display;

use super::names::unused_name;
use super::request::{ExistingCollections, Refusal, RestoreRequest, plan_job_collections};
use crate::cluster::view::ClusterView;
use crate::names::CollectionName;
use crate::records::backup::BackupManifest;
use crate::records::{
    JobCollection, JobCollectionState, PutBack, PutBackPass, RestoreJob, RestoreJobState,
    ScanPosition,
};

/// Plans the temporary collection of a request, and what becomes of its points.
///
/// # Errors
/// The collection is not in the cluster, or is missing or incomplete in the backup.
pub fn plan(
    request: &RestoreRequest,
    manifest: &BackupManifest,
    existing: &ExistingCollections,
) -> Result<(BTreeMap<CollectionName, JobCollection>, PutBack), Refusal> {
    let Some(requested) = &request.collection else {
        return Err(Refusal::Invalid(NEEDS_COLLECTION.to_owned()));
    };
    let into = existing.resolve_alias(requested);
    let uuid = match existing.uuids.get(into) {
        Some(Some(uuid)) => uuid.clone(),
        Some(None) => {
            return Err(Refusal::Conflict(format!(
                "collection {into} has no uuid, so it cannot be told from a recreated one: restore it under another name with --as"
            )));
        }
        None => {
            return Err(Refusal::NotFound(format!(
                "collection {requested} does not exist, so no points can be put back into it: omit --put-back to restore all of it"
            )));
        }
    };
    let temporary = CollectionName(format!("put-back-{into}"));
    let as_a_copy = RestoreRequest {
        new_name: Some(unused_name(&temporary, manifest.backup, |it| {
            existing.is_taken(it)
        })),
        ..request.clone()
    };
    let put_back = PutBack {
        into: into.clone(),
        uuid,
        pass: PutBackPass::Counting,
        position: ScanPosition::default(),
        missing: 0,
    };
    Ok((
        plan_job_collections(&as_a_copy, manifest, existing)?,
        put_back,
    ))
}

pub(super) const NEEDS_COLLECTION: &str =
    "--put-back needs --collection: it puts points back into one collection";

/// Why no point is written to the live collection.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum PutBackRefusal {
    #[display("the restore is not putting points back")]
    NotAtThisStep,
    #[display("collection {_0} was deleted or replaced after the request")]
    Replaced(CollectionName),
    /// Its automatic restore cannot begin while this job runs.
    #[display("a shard of {_0} is lost; repeat the request once that shard is restored")]
    ShardLost(CollectionName),
}

/// Checks that the job may read and write the live collection, whose `uuid` is freshly read.
///
/// # Errors
/// [`PutBackRefusal`].
pub fn may_put_back(job: &RestoreJob, uuid: Option<&str>) -> Result<(), PutBackRefusal> {
    let mut states = job.collections.values().map(|it| &it.state);
    let is_restored = states.all(|it| matches!(it, JobCollectionState::Done { .. }));
    let is_running = job.state == RestoreJobState::Running && is_restored && !is_done(job);
    match job.put_back.as_ref().filter(|_| is_running) {
        None => Err(PutBackRefusal::NotAtThisStep),
        Some(it) if uuid != Some(&it.uuid) => Err(PutBackRefusal::Replaced(it.into.clone())),
        Some(_) => Ok(()),
    }
}

/// Checks that the live collection has all its shards.
///
/// # Errors
/// [`PutBackRefusal::ShardLost`].
pub fn check_is_whole(put_back: &PutBack, view: &ClusterView) -> Result<(), PutBackRefusal> {
    let mut lost = view.lost_shards.iter();
    match lost.any(|it| it.collection == put_back.into) {
        true => Err(PutBackRefusal::ShardLost(put_back.into.clone())),
        false => Ok(()),
    }
}

/// Whether the job has put all points back.
pub fn is_done(job: &RestoreJob) -> bool {
    (job.put_back.as_ref()).is_some_and(|it| it.pass == PutBackPass::Done)
}

impl PutBack {
    /// The progress once the current pass has read every point.
    #[must_use]
    pub fn after_pass(&self) -> Self {
        let pass = match self.pass {
            PutBackPass::Counting if self.missing > 0 => PutBackPass::Writing,
            PutBackPass::Counting | PutBackPass::Writing | PutBackPass::Done => PutBackPass::Done,
        };
        Self {
            pass,
            position: ScanPosition::default(),
            ..self.clone()
        }
    }
}

/// The progress, and in the end the result, as a sentence.
impl fmt::Display for PutBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (into, read) = (&self.into, self.position.points);
        let points = match self.missing {
            1 => "1 missing point".to_owned(),
            count => format!("{count} missing points"),
        };
        match self.pass {
            PutBackPass::Counting if read == 0 => {
                write!(
                    f,
                    "Restoring the earlier state of {into}, to find its missing points"
                )
            }
            PutBackPass::Counting => write!(f, "Found {points} of {into} among the first {read}"),
            PutBackPass::Writing if read == 0 => write!(f, "Putting {points} back into {into}"),
            PutBackPass::Writing => {
                write!(
                    f,
                    "Putting {points} back into {into}; {read} points are checked"
                )
            }
            PutBackPass::Done if self.missing == 0 => {
                write!(
                    f,
                    "No point was missing from {into}, so nothing was changed"
                )
            }
            PutBackPass::Done => write!(f, "Put {points} back into {into}"),
        }
    }
}
