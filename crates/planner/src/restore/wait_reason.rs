//! The reasons why a restore waits.

use derive_more::Display;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId};
use crate::obstacle::Obstacle;
use crate::records::backup::ids::BackupId;
use crate::restore::choose::SkipReason;
use crate::restore::disaster_recovery::DeletionRefusal;

/// A reason that may pass by itself, and does not count against the backup. A text in it is the error of Qdrant, the
/// store or another task.
#[derive(Clone, Debug, Display)]
pub enum WaitReason {
    /// A call to Qdrant, the store or another task has failed.
    CallFailed(String),
    PreconditionFailed(Obstacle),
    /// A record or a file of a backup cannot be read at the moment.
    BackupUnreadable(String),
    /// A backup or its replay has failed, and is tried again or replaced by another.
    AttemptFailed(String),

    #[display("Qdrant is not in cluster mode")]
    NotInClusterMode,
    #[display("another node is the Raft leader")]
    NotLeader,
    #[display("the reconcile loop has stopped")]
    TaskStops,
    #[display("the cluster has not formed yet")]
    NotFormed,
    #[display("initial cluster formation is not complete")]
    FormationIncomplete,
    /// The reconcile loop has yet to see that.
    #[display("cluster formation is complete; the restore continues shortly")]
    FormationJustCompleted,

    /// The newest backup is of a newer Qdrant than the oldest one known, and the versions of some tasks are unknown.
    #[display("{_0} ({_1})")]
    VersionsUnknown(NewerBackup, String),
    #[display("backup {_0} does not contain {_1}")]
    NotInBackup(BackupId, CollectionName),
    #[display("backup {_0} has no configuration for {_1}")]
    NoConfiguration(BackupId, CollectionName),
    #[display("{_0}: {_1}")]
    InvalidConfiguration(CollectionName, String),
    #[display("index {field} of {name}: {why}")]
    InvalidIndex {
        name: CollectionName,
        field: String,
        why: String,
    },

    #[display("{_0} was deleted or replaced right after the restore created it")]
    ReplacedAfterCreation(CollectionName),
    #[display(
        "the shards of {_0} got different ids than in the backup, so the backup files cannot be matched to them"
    )]
    OtherShardIds(CollectionName),
    #[display("replica placement for {_0} has not finished: {_1}")]
    NotPlaced(CollectionName, String),
    #[display("cannot read the replicas of {_0}")]
    ReplicasUnreadable(CollectionName),
    #[display("the replicas of {_0} have moved, or a node that holds one is dead")]
    HoldersChanged(CollectionName),
    #[display("cannot load shard {shard} of {name} on peer {peer}: {why}")]
    LoadFailed {
        name: CollectionName,
        shard: ShardId,
        peer: PeerId,
        why: String,
    },
    #[display("the replay of {_0} waits, because another one has failed")]
    OtherReplayFailed(CollectionName),
    #[display("restarting the restore of {_0} from the beginning: {_1}")]
    StartsOver(CollectionName, String),

    /// A load into the collection may still end.
    #[display("waiting to delete collection {_0}: {_1}")]
    MayStillLoad(CollectionName, Obstacle),
    #[display("refusing to delete collection {_0}: {_1}")]
    DeletionRefused(CollectionName, DeletionRefusal),
    #[display("restored collection {_0} is no longer complete, so no alias was switched to it")]
    IncompleteBeforeSwitch(CollectionName),
    #[display("keeping collection {old}: its replacement {new} is no longer complete")]
    IncompleteBeforeDeletion {
        old: CollectionName,
        new: CollectionName,
    },
}

/// A reason why disaster recovery waits until its cause is removed or an operator decides.
#[derive(Clone, Debug, Display)]
pub enum DecisionReason {
    /// Another error has lasted too long.
    Stalled(String),
    #[display("cannot apply the restore request from {by}: {why}")]
    RequestNotApplicable {
        by: String,
        why: String,
    },
    /// The operator has chosen a backup that is being deleted, or belongs to another cluster.
    ChosenBackupUnusable(String),
    NewerBackupSkipped(NewerBackup),
    #[display("no backup can be restored: the newest is {_0}: {_1}")]
    NoRestorableBackup(BackupId, SkipReason),
    #[display("no backup can be restored: the store has no backups")]
    NoBackups,
    #[display(
        "the store has no room to fold the write log into a backup: give it more space, or accept the loss of the writes since the last backup with `entrypoint restore --backup ID` ({_0})"
    )]
    StoreFull(String),
    #[display(
        "collection {_0} has data that the restore did not create: delete it, or keep the current data with `entrypoint restore --accept-loss`"
    )]
    ForeignData(CollectionName),
    #[display(
        "collection {_0} has the name of an alias in the backup, and {_1}: delete it, or keep it with `entrypoint restore --accept-loss`"
    )]
    AliasNameTaken(CollectionName, DeletionRefusal),
}

/// A backup that cannot be restored, and that no older one may replace without an operator.
#[derive(Clone, Debug, Display)]
#[display("backup {_0} is newer than any restorable backup: {_1}")]
pub struct NewerBackup(pub BackupId, pub SkipReason);
