//! Decides whether a backup that has a plan and no manifest is finished or given up.
//!
//! Giving up is a tombstone: it outweighs a manifest that a former controller may still write, and
//! a part that comes late. So two controllers never disagree for long about what a backup is.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::backup::create::manifest::part;
use crate::backup::create::plan::is_lost;
use crate::ids::GenerationId;
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupPlan, PartOutcome, PartRecord, PlannedCollection};
use crate::repair::cluster_view::ClusterView;

/// A backup is finished within an hour or given up: what is older is nearer to the next backups
/// than to its own time, and its files take room.
pub const FINISH_WITHIN: Duration = Duration::from_secs(60 * 60);

/// An unfinished backup, as a controller finds it.
#[derive(Clone, Copy, Debug)]
pub struct UnfinishedBackup<'a> {
    /// Its plan.
    pub plan: &'a BackupPlan,
    /// The records of its files that have come.
    pub parts: &'a [PartRecord],
    /// How old the plan is: by the wall clock, or as long as this controller has known it,
    /// whichever is longer.
    pub age: Duration,
    /// The newest plan in the store that is not of a requested backup.
    pub newest: BackupId,
    /// The generation now.
    pub generation: &'a GenerationId,
    /// The cluster now.
    pub view: &'a ClusterView,
    /// See [`FINISH_WITHIN`].
    pub limit: Duration,
}

/// What is done with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumeDecision {
    /// It is waited for and assembled. Tasks take what they have not taken yet by themselves.
    Finish,
    /// It gets its tombstone.
    GiveUp(GiveUpReason),
}

/// Why a backup is given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GiveUpReason {
    /// It was planned in another generation.
    OtherGeneration,
    /// It took too long.
    TooOld {
        /// How old it is.
        age: Duration,
    },
    /// A newer backup was planned already.
    Overtaken {
        /// That one.
        by: BackupId,
    },
    /// No collection can become complete any more.
    NothingLeft(Vec<(CollectionName, CollectionLoss)>),
}

/// Why a collection cannot become complete any more.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum CollectionLoss {
    /// It never could.
    #[display("it could not be taken from the beginning")]
    Planned,
    /// It has been deleted.
    #[display("it has been deleted")]
    Deleted,
    /// A source has failed.
    #[display("the source of shard {} has failed", _0.shard)]
    Failed(ShardRef),
    /// A source is not Active, or not there, or being stopped.
    #[display("the source of shard {} is lost", _0.shard)]
    SourceLost(ShardRef),
}

/// Whether an unfinished backup can still become something.
pub fn finish_or_give_up(backup: UnfinishedBackup<'_>) -> ResumeDecision {
    if backup.plan.source.generation != *backup.generation {
        return ResumeDecision::GiveUp(GiveUpReason::OtherGeneration);
    }
    if backup.newest > backup.plan.backup {
        return ResumeDecision::GiveUp(GiveUpReason::Overtaken { by: backup.newest });
    }
    if backup.age > backup.limit {
        return ResumeDecision::GiveUp(GiveUpReason::TooOld { age: backup.age });
    }
    let mut lost = Vec::new();
    for planned in &backup.plan.collections {
        match loss(&backup, planned) {
            None => return ResumeDecision::Finish,
            Some(loss) => lost.push((planned.name.clone(), loss)),
        }
    }
    ResumeDecision::GiveUp(GiveUpReason::NothingLeft(lost))
}

/// What keeps a collection from becoming complete. What is not known does not: the age ends that.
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
        let copy = || backup.view.shard(&of)?.copies.get(&holder.peer);
        let came = part(backup.parts, planned.index, *shard, holder);
        let good = match came.map(|part| &part.outcome) {
            Some(PartOutcome::Failed(_)) => return Some(CollectionLoss::Failed(of)),
            // Its task may end now; the copy must still be what it was.
            Some(PartOutcome::Taken(_)) => copy().is_some_and(|copy| copy.is_active()),
            None => !is_lost(backup.view, &of, holder),
        };
        (!good).then_some(CollectionLoss::SourceLost(of))
    })
}

impl fmt::Display for GiveUpReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherGeneration => f.write_str("it was planned in another generation"),
            Self::TooOld { age } => write!(f, "it is not finished after {} s", age.as_secs()),
            Self::Overtaken { by } => write!(f, "backup {by} was planned meanwhile"),
            Self::NothingLeft(lost) => {
                f.write_str("no collection can become complete any more")?;
                lost.iter()
                    .try_for_each(|(name, loss)| write!(f, "; {name}: {loss}"))
            }
        }
    }
}
