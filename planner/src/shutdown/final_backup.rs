//! Decides whether a final backup is made when everything ends with this task.
//!
//! Writes are shut out first, so that nothing that was ever acknowledged is missing from it. The
//! only holder can do that alone when nobody else is there; of several that end all shut them out
//! before one of them makes the backup ([`of_several`]). Whether the end is put on record then is
//! [`crate::destruction::may_end`]'s.

pub mod of_several;

use core::time::Duration;

use derive_more::Display;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::observation::{Child, Observation};
use crate::observed::Observed;
use crate::records::Stage;
use crate::records::backup::missing::Missing;
use crate::repair::cluster_view::{ClusterView, Collection};
use crate::shutdown::hand_over::{Collections, HandOverHopeless, can_save_alone};

/// What is known when the hand-over has come to nothing.
#[derive(Clone, Copy, Debug)]
pub struct FinalBackupInput<'a> {
    /// Backups are made here at all.
    pub backups: bool,
    /// Somebody has asked for no changes, or none may be made.
    pub held: bool,
    /// Why the hand-over is over.
    pub futile: &'a HandOverHopeless,
    /// The last observation.
    pub seen: &'a Observation,
    /// Our Qdrant's collections.
    pub collections: &'a Collections,
    /// What is left of the time to SIGKILL, without what Qdrant needs to end.
    pub left: Duration,
}

/// How a final backup is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalBackupWay {
    /// By this task alone, of a Qdrant that nobody reaches: nobody else has anything.
    Alone,
    /// With the others that end.
    Together,
    /// By this task alone, while the only other one goes on. Collections that have moved there are recorded as missing.
    Unmoved,
}

/// Why no final backup is made.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum NoFinalBackup {
    /// The others go on, or no peer runs here: there is nothing that would end with this task.
    #[display("nothing ends with this task")]
    NotTheEnd,
    /// Our Qdrant does not run, and nobody else has what is on its disk.
    #[display("Qdrant does not run: what was written since the newest backup ends with this disk")]
    NotRunning,
    /// No backups are made.
    #[display("ENTRYPOINT_BACKUP_INTERVAL is off")]
    Off,
    /// The controller is paused, or only plans.
    #[display("the controller is paused, or only plans")]
    Held,
    /// A restore into this generation has not been seen finished.
    #[display("a restore is not finished: its backup is the newest")]
    Restoring,
    /// Our Qdrant does not say what is here; for people.
    #[display("Qdrant does not say what is here: {_0}")]
    Unread(String),
    /// There is no collection.
    #[display("there is no collection")]
    Empty,
    /// A copy is, or was to be, on another peer as well.
    #[display("peer {_1} has a copy of {_0} as well, and may have taken writes that are not here")]
    Elsewhere(ShardRef, PeerId),
    /// The time is over.
    #[display("the time to SIGKILL leaves none for it")]
    NoTime,
}

impl NoFinalBackup {
    /// Something may be lost that a final backup would have kept: a person must know.
    pub fn is_a_loss(&self) -> bool {
        matches!(
            self,
            Self::NotRunning | Self::Held | Self::Unread(_) | Self::NoTime
        )
    }
}

/// Whether another try could get what a final backup lacks. A shard without any Active copy, such as the key of an
/// aborted `replicate_points`, must not cost all other collections their last writes.
pub fn may_be_had(view: &ClusterView, name: &CollectionName, missing: &Missing) -> bool {
    let shard = missing
        .shard
        .and_then(|id| view.collection(name)?.shards.get(&id));
    shard.is_none_or(|shard| shard.copies.values().any(|copy| copy.is_active()))
}

/// Is a final backup made of what is here, and how?
///
/// # Errors
/// Why not.
pub fn decide_final_backup(look: FinalBackupInput<'_>) -> Result<FinalBackupWay, NoFinalBackup> {
    let seen = look.seen;
    let us = seen.peer_id();
    let only_here = us.is_some_and(|us| can_save_alone(seen, look.collections, us));
    let ends = match look.futile {
        HandOverHopeless::NoPeer => false,
        // Nobody else has any of these, whoever goes on.
        HandOverHopeless::OnlyCopies(_) | HandOverHopeless::TooSlow => true,
        HandOverHopeless::NoConsensus => only_here,
        other => other.is_the_end_of_all(),
    };
    let label = seen.disk.label.as_ref();
    let label = label.filter(|label| label.stage == Stage::Member);
    // A cluster of one by its own Raft state, which was served and has not ended: nobody else has what is here.
    let holds_all = seen.disk.voters.len() == 1
        && seen.disk.collections
        && label.is_some_and(|label| label.ended.is_none() && !label.restore);
    if holds_all && look.backups && !matches!(seen.child, Child::Running(_)) {
        return Err(NoFinalBackup::NotRunning);
    }
    let Some(label) = label.filter(|_| ends) else {
        return Err(NoFinalBackup::NotTheEnd);
    };
    if !matches!(seen.child, Child::Running(_)) {
        return Err(NoFinalBackup::NotTheEnd);
    }
    if !look.backups {
        return Err(NoFinalBackup::Off);
    }
    if look.held {
        return Err(NoFinalBackup::Held);
    }
    if label.restore {
        return Err(NoFinalBackup::Restoring);
    }
    let us = us.ok_or_else(|| NoFinalBackup::Unread("it does not say who it is".to_owned()))?;
    let way = match (all_here(look.collections, us), look.futile) {
        (Err(NoFinalBackup::Empty), _) => return Err(NoFinalBackup::Empty),
        // Also who has no copy has a vote, and who has all of them may be seen so by itself alone.
        (_, HandOverHopeless::AllEnd) => FinalBackupWay::Together,
        (Err(_), _) | (_, HandOverHopeless::NoConsensus) if only_here => FinalBackupWay::Unmoved,
        // It is asked again when nobody reaches it, and a Qdrant that knows nobody else disturbs nobody.
        (Ok(()), _) | (Err(NoFinalBackup::Unread(_)), HandOverHopeless::Alone) => {
            FinalBackupWay::Alone
        }
        (Err(why), _) => return Err(why),
    };
    match look.left.is_zero() {
        true => Err(NoFinalBackup::NoTime),
        false => Ok(way),
    }
}

/// Every collection, of which there is at least one.
///
/// # Errors
/// What is not known, or that there is none.
pub fn all_known(
    collections: &Collections,
) -> Result<Vec<(&CollectionName, &Collection)>, NoFinalBackup> {
    let all = match collections {
        Observed::Known(all) => all,
        Observed::Unknown(why) => return Err(NoFinalBackup::Unread(why.clone())),
    };
    if all.is_empty() {
        return Err(NoFinalBackup::Empty);
    }
    let known = all.iter().map(|(name, there)| match there {
        Observed::Known(there) => Ok((name, there)),
        Observed::Unknown(why) => Err(NoFinalBackup::Unread(format!("{name}: {why}"))),
    });
    known.collect()
}

/// Every copy that there is, in whatever state, is ours.
///
/// # Errors
/// One that is not, or what is not known.
pub fn all_here(collections: &Collections, us: PeerId) -> Result<(), NoFinalBackup> {
    for (name, there) in all_known(collections)? {
        if let Some((shard, peer)) = other(there, us) {
            let collection = name.clone();
            return Err(NoFinalBackup::Elsewhere(
                ShardRef { collection, shard },
                peer,
            ));
        }
    }
    Ok(())
}

fn other(there: &Collection, us: PeerId) -> Option<(crate::names::ShardId, PeerId)> {
    let mut shards = there.shards.iter();
    let copy = shards.find_map(|(shard, copies)| {
        let peer = copies.copies.keys().find(|peer| **peer != us)?;
        Some((*shard, *peer))
    });
    let mut transfers = there.transfers.iter();
    copy.or_else(|| {
        let out = transfers.find(|transfer| transfer.to != us)?;
        Some((out.shard, out.to))
    })
}

/// Whether a final backup as large as the newest backup will probably not be made in time: that one
/// took `took`, and so much is left.
pub fn is_tight(took: Duration, left: Duration) -> bool {
    // Qdrant is stopped and started first, and every machine is busier when everything ends.
    took.saturating_mul(5) > left.saturating_mul(4)
}
