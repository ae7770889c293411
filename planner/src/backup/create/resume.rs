//! Decides whether to finish or abort a backup that has a plan but no manifest.
//!
//! Aborting writes a tombstone, which takes precedence over any manifest or part that a former controller or a slow
//! task still writes. Two controllers therefore never disagree for long about the state of a backup.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::backup::create::manifest::upload_result;
use crate::backup::create::plan::{is_source_lost, sources};
use crate::ids::GenerationId;
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupPlan, PartOutcome, PartRecord, PlannedCollection};
use crate::repair::cluster_view::ClusterView;

/// A backup that has not finished within this time is aborted. By then, later backups are due and its files only waste
/// space.
pub const FINISH_WITHIN: Duration = Duration::from_secs(60 * 60);

/// An unfinished backup and the current state of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct UnfinishedBackup<'a> {
    /// The stored plan of the backup.
    pub plan: &'a BackupPlan,
    /// The records of the shard uploads that have ended so far.
    pub parts: &'a [PartRecord],
    /// The age of the plan by the wall clock, or the time since this controller first saw it, whichever is longer.
    pub age: Duration,
    /// The newest backup in the store, excluding manual backups.
    pub newest: BackupId,
    /// The cluster's current generation.
    pub generation: &'a GenerationId,
    /// The current peers and replicas.
    pub view: &'a ClusterView,
    /// The age at which the backup is aborted, normally [`FINISH_WITHIN`].
    pub max_age: Duration,
}

/// What to do with an unfinished backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumeDecision {
    /// Wait for the remaining shard uploads, which need no further instructions, and write the manifest.
    Finish,
    /// Abort the backup by writing a tombstone.
    Abandon(AbandonReason),
}

/// Why a backup is aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbandonReason {
    /// The backup was planned in another generation.
    OtherGeneration,
    /// The backup exceeded its time limit.
    TooOld {
        /// The age of the backup's plan.
        age: Duration,
    },
    NewerBackupPlanned {
        /// The ID of the newer backup.
        by: BackupId,
    },
    /// None of the backup's collections can be completed anymore.
    NothingLeft(Vec<(CollectionName, CollectionLoss)>),
}

/// Why a collection can no longer be completed in a backup.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum CollectionLoss {
    /// The collection was already incomplete in the plan.
    #[display("already incomplete when the backup was planned")]
    Planned,
    /// The collection was deleted during the backup.
    #[display("deleted during the backup")]
    Deleted,
    /// The source of a shard reported a failure.
    #[display("the upload of shard {} failed", _0.shard)]
    Failed(ShardRef),
    /// The source replica of a shard is missing or not Active, or its task is stopping.
    #[display("the source replica of shard {} is no longer available", _0.shard)]
    SourceLost(ShardRef),
}

/// Decides whether an unfinished backup can still be completed, or must be aborted.
pub fn finish_or_abandon(backup: UnfinishedBackup<'_>) -> ResumeDecision {
    if backup.plan.source.generation != *backup.generation {
        return ResumeDecision::Abandon(AbandonReason::OtherGeneration);
    }
    if backup.newest > backup.plan.backup {
        return ResumeDecision::Abandon(AbandonReason::NewerBackupPlanned { by: backup.newest });
    }
    if backup.age > backup.max_age {
        return ResumeDecision::Abandon(AbandonReason::TooOld { age: backup.age });
    }
    let mut lost = Vec::new();
    for planned in &backup.plan.collections {
        match loss(&backup, planned) {
            None => return ResumeDecision::Finish,
            Some(loss) => lost.push((planned.name.clone(), loss)),
        }
    }
    ResumeDecision::Abandon(AbandonReason::NothingLeft(lost))
}

/// Whether the backup has lost a collection together with a source replica or its task, and a new plan could complete
/// that collection from other replicas.
pub fn is_worth_repeating(backup: UnfinishedBackup<'_>) -> bool {
    let view = backup.view;
    backup.plan.collections.iter().any(|planned| {
        let source_lost = match loss(&backup, planned) {
            Some(CollectionLoss::SourceLost(_)) => true,
            // A stopping task may still report the failure of its upload.
            Some(CollectionLoss::Failed(of)) => {
                let holder = planned.shards.get(&of.shard);
                holder.is_some_and(|holder| is_source_lost(view, &of, holder))
            }
            Some(CollectionLoss::Planned | CollectionLoss::Deleted) | None => false,
        };
        source_lost
            && view.collection(&planned.name).is_some_and(|collection| {
                let mut shards = collection.shards.values();
                shards.all(|shard| sources(view, shard).next().is_some())
            })
    })
}

/// Why a collection can no longer be completed in the backup, if that is certain. In uncertain cases, the backup
/// continues until it times out.
fn loss(backup: &UnfinishedBackup<'_>, planned: &PlannedCollection) -> Option<CollectionLoss> {
    if !planned.missing.is_empty() {
        return Some(CollectionLoss::Planned);
    }
    let all = backup.view.collections.known()?;
    match all.get(&planned.name) {
        None => return Some(CollectionLoss::Deleted),
        Some(Observed::Unknown(_)) => return None,
        Some(Observed::Known(_)) => {}
    }
    planned.shards.iter().find_map(|(shard, holder)| {
        let of = ShardRef {
            collection: planned.name.clone(),
            shard: *shard,
        };
        let replica = || backup.view.shard(&of)?.replicas.get(&holder.peer);
        let uploaded = upload_result(backup.parts, planned.index, *shard, holder);
        let good = match uploaded.map(|part| &part.outcome) {
            Some(PartOutcome::Failed(_)) => return Some(CollectionLoss::Failed(of)),
            // After the upload the task may stop, but the replica must still be Active.
            Some(PartOutcome::Stored(_)) => replica().is_some_and(|replica| replica.is_active()),
            None => !is_source_lost(backup.view, &of, holder),
        };
        (!good).then_some(CollectionLoss::SourceLost(of))
    })
}

impl fmt::Display for AbandonReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherGeneration => f.write_str("the backup was planned in another generation"),
            Self::TooOld { age } => write!(f, "timed out after {} s", age.as_secs()),
            Self::NewerBackupPlanned { by } => write!(f, "superseded by backup {by}"),
            Self::NothingLeft(lost) => {
                f.write_str("no collection can be completed any more")?;
                lost.iter()
                    .try_for_each(|(name, loss)| write!(f, "; {name}: {loss}"))
            }
        }
    }
}
