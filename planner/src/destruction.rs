//! The preconditions of everything that cannot be undone.
//!
//! [`crate::decide`] proposes; whoever carries it out reads disk and store once more and asks
//! here. A refusal is not an error: the next round decides anew.

use core::net::IpAddr;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::decision::{DiscardReason, QuarantineReason};
use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence::{complete_without_us, quarantine_permitted_by};
use crate::observation::{Disk, Observation, Store};
use crate::observed::Observed;
use crate::records::backup::{BackupManifest, BackupOrigin, BackupScope};
use crate::records::{CleanShutdown, ClusterIdentity, DataLabel, FORMAT, RejoinMark, Stage};

/// Why something that cannot be undone was not done.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub struct Refused(pub String);

fn refuse<T>(why: impl Into<String>) -> Result<T, Refused> {
    Err(Refused(why.into()))
}

fn label_of(disk: &Disk) -> Result<&DataLabel, Refused> {
    disk.label
        .as_ref()
        .ok_or_else(|| Refused("this disk has no data label of ours".to_owned()))
}

/// May Qdrant's files on this disk be deleted, on this ground, as things are *now*?
///
/// `store` is what was read just before. Never for a disk that ran a formed generation and holds
/// a collection.
pub fn may_discard(
    ground: &DiscardReason,
    disk: &Disk,
    child_runs: bool,
    store: &Observed<Store>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    match ground {
        DiscardReason::Dataless => {
            if label.stage == Stage::Founding {
                return refuse("the fate of our claim is not known");
            }
            if disk.collections {
                return refuse("the disk holds collections");
            }
            Ok(())
        }
        DiscardReason::ClaimAbandoned { generation } | DiscardReason::ClaimLost { generation } => {
            if label.stage != Stage::Founding || label.generation != *generation {
                return refuse("the disk does not belong to this claim");
            }
            if disk.collections {
                // Nobody was admitted, but Qdrant's port was open.
                return refuse("the disk holds collections");
            }
            let store = match store {
                Observed::Known(store) => store,
                Observed::Unknown(why) => return refuse(format!("the store is unknown: {why}")),
            };
            let there = store.generations.get(&generation.number);
            match (ground, there) {
                (_, None) => refuse("the claim is not in the store"),
                (DiscardReason::ClaimLost { .. }, Some(there)) => {
                    if there.claim.token == generation.token {
                        return refuse("the claim is ours");
                    }
                    Ok(())
                }
                (_, Some(there)) if there.claim.token != generation.token => {
                    refuse("the claim is another's")
                }
                // Any end but our own *formed*: it was abandoned, or a record of an earlier life
                // of the store has taken its place.
                (_, Some(there))
                    if there.outcome.is_some() && there.formed(generation.number).is_none() =>
                {
                    Ok(())
                }
                _ => refuse("the claim is not abandoned"),
            }
        }
    }
}

/// May Qdrant's files on this disk be quarantined, on this ground?
///
/// `proven` is the highest formed generation, read just before from the store or from a believed
/// peer's key map; `word` is who said in this round that nothing here is needed, or that it is
/// permitted ([`member_that_permits`]).
pub fn may_quarantine(
    ground: &QuarantineReason,
    disk: &Disk,
    child_runs: bool,
    proven: Option<&GenerationId>,
    word: Option<IpAddr>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    if label.stage == Stage::Founding {
        return refuse("the fate of our claim is not known");
    }
    let newer = match ground {
        QuarantineReason::Superseded { newer } => newer,
        QuarantineReason::Removed { .. } => {
            return match word {
                Some(_) => Ok(()),
                None => refuse("nobody says that the cluster is complete without this peer"),
            };
        }
        QuarantineReason::Permitted { .. } => {
            return match word {
                Some(_) => Ok(()),
                None => refuse("the controller does not permit it"),
            };
        }
    };
    match proven {
        Some(proven)
            if proven.number >= newer.number && proven.number > label.generation.number =>
        {
            Ok(())
        }
        Some(proven) => refuse(format!("the highest formed generation is {proven}")),
        None => refuse("no formed generation can be read"),
    }
}

/// The member whose word this ground rests on, as things were seen in this round; `None` when nobody
/// says so, and for a ground that rests on records.
pub fn member_that_permits(
    ground: &QuarantineReason,
    service: &str,
    task: &TaskId,
    seen: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    match ground {
        QuarantineReason::Superseded { .. } => None,
        QuarantineReason::Removed { .. } => complete_without_us(service, seen, label),
        QuarantineReason::Permitted { .. } => quarantine_permitted_by(service, task, seen, label),
    }
}

/// May *formed* be created for the claim of this disk, as things are *now*?
///
/// Not destructive by itself, but it ends every lower generation and cannot be undone. `store` is
/// what was read just before; a task that slept since it decided finds out here.
pub fn may_form(label: &DataLabel, store: &Observed<Store>) -> Result<(), Refused> {
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store is unknown: {why}")),
    };
    if store.identity.as_ref().map(|identity| &identity.store_id) != Some(&label.store_id) {
        return refuse("the store is not the one of our claim");
    }
    let Some((claim, previous)) = label.claims() else {
        return refuse("this disk claims nothing");
    };
    let formed = store.formed().map(|formed| &formed.generation);
    if formed != previous {
        return refuse("the highest formed generation is not the one our claim follows");
    }
    match store.undecided() {
        Some((number, there)) if number == claim.number && there.claim.token == claim.token => {
            Ok(())
        }
        _ => refuse("our claim is not the one that is open"),
    }
}

/// What our Qdrant said while nobody else could reach it, after the final backup was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoleVoter {
    /// Its peer.
    pub peer: PeerId,
    /// Whom it lists.
    pub peers: BTreeSet<PeerId>,
    /// It votes, and leads itself.
    pub leads: bool,
    /// A write of its own committed: with nobody to reach, that proves that nobody else votes.
    pub commits: bool,
}

/// May it be put on record that the generation of this disk has ended with this final backup, as
/// things are *now*?
///
/// From then on an empty task may begin the next generation with the backup, without waiting; what
/// is here never runs in the old one again. `store` is what was read just before.
///
/// # Errors
/// What speaks against it; then silence has to be waited for, as ever.
pub fn may_end(
    disk: &Disk,
    child_runs: bool,
    store: &Observed<Store>,
    alone: &SoleVoter,
    manifest: &BackupManifest,
    task: &TaskId,
) -> Result<CleanShutdown, Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    let busy = label.recovery_claim.is_some() || label.rejoin.is_some() || label.held.is_some();
    if label.stage != Stage::Member || busy {
        return refuse("this disk is not an undisputed member's");
    }
    if label.restore {
        return refuse("a restore has not been seen finished");
    }
    if disk.peer_id != Some(alone.peer) {
        return refuse("another peer answered than the one on this disk");
    }
    if alone.peers != BTreeSet::from([alone.peer]) {
        return refuse("our Qdrant lists other peers");
    }
    // One that was removed lists nobody either.
    if !alone.leads || !alone.commits {
        return refuse("our Qdrant has not proven that it is the only voter");
    }
    let of_all = manifest.scope == BackupScope::All && manifest.origin == BackupOrigin::Stop;
    if !of_all || manifest.source.generation != label.generation {
        return refuse("the backup is not the final one of this generation");
    }
    if manifest.source.cluster != label.store_id {
        return refuse("the backup is of another cluster");
    }
    if manifest.collections.iter().any(|there| !there.complete) {
        return refuse("not every collection is complete in the backup");
    }
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store is unknown: {why}")),
    };
    if store.identity.as_ref().map(|identity| &identity.store_id) != Some(&label.store_id) {
        return refuse("the store is not the one of our generation");
    }
    if store.formed().map(|formed| &formed.generation) != Some(&label.generation) {
        return refuse("the highest formed generation is not ours");
    }
    if let Some((number, open)) = store.undecided() {
        return refuse(format!(
            "task {} has claimed generation {number}",
            open.claim.task
        ));
    }
    Ok(CleanShutdown {
        format: FORMAT,
        generation: label.generation.clone(),
        backup: manifest.backup,
        peer: alone.peer,
        task: task.clone(),
    })
}

/// May Raft be begun anew on this disk, as the only voter of the generation that we claim (R8)?
///
/// The data stays, but this peer can never vote in its old generation again, and entries that were
/// not known to be committed are cut off. `store` is what was read just before.
pub fn may_reinit(disk: &Disk, child_runs: bool, store: &Observed<Store>) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    let Some(mark) = &label.recovery_claim else {
        return refuse("this disk claims nothing by quorum recovery");
    };
    if label.stage != Stage::Member || !disk.collections {
        return refuse("this disk is not a survivor's");
    }
    if disk
        .peer_id
        .is_none_or(|us| !mark.survivors.contains_key(&us))
    {
        return refuse("our claim does not name the peer on this disk");
    }
    may_form(label, store)
}

/// May Raft be begun anew on this disk, to join this generation with the data (R8)?
///
/// `proven` is the highest formed generation, read just before from the store or from a believed
/// peer's key map.
pub fn may_rejoin(
    formed: &ClusterIdentity,
    disk: &Disk,
    child_runs: bool,
    proven: Option<&GenerationId>,
) -> Result<(), Refused> {
    if child_runs {
        return refuse("Qdrant is still running");
    }
    let label = label_of(disk)?;
    if label.store_id != formed.store_id {
        return refuse("the generation is of another store");
    }
    let mark = label
        .rejoin
        .as_ref()
        .filter(|_| label.generation == formed.generation);
    let again = mark.is_some();
    if mark.is_some_and(|mark| has_rejoined(disk, &formed.generation, mark)) {
        // Qdrant ends with 101 when it is begun anew with a vote (conformance `reinit`).
        return refuse("the Raft state on this disk is that of the generation already");
    }
    if !again
        && (label.stage == Stage::Founding || label.generation.number >= formed.generation.number)
    {
        return refuse("the data on this disk is not of an earlier generation");
    }
    if disk
        .peer_id
        .is_none_or(|us| !formed.survivors.contains(&us))
    {
        return refuse("the generation does not count on the peer on this disk");
    }
    match proven {
        Some(proven) if *proven == formed.generation => Ok(()),
        Some(proven) => refuse(format!("the highest formed generation is {proven}")),
        None => refuse("no formed generation can be read"),
    }
}

/// The Raft state on this disk is that of the generation that we go over into: it was admitted. Its
/// terms tell ([`GenerationId::first_term`]); so do its voters, when one of the old ones is not in
/// the new one.
pub fn has_rejoined(disk: &Disk, generation: &GenerationId, mark: &RejoinMark) -> bool {
    let by_term = disk.term >= generation.first_term();
    let told = !mark.left.is_empty() && !disk.voters.is_empty();
    let by_voters = told && disk.voters.is_disjoint(&mark.left);
    disk.joined && (by_term || by_voters)
}

/// May the mark of our claim by quorum recovery be taken off, so that this peer runs in its old
/// generation again?
pub fn may_resume(disk: &Disk, store: &Observed<Store>) -> Result<(), Refused> {
    let Some(mark) = &label_of(disk)?.recovery_claim else {
        return refuse("this disk claims nothing by quorum recovery");
    };
    if mark.begun {
        return refuse("Raft may have been begun anew");
    }
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store is unknown: {why}")),
    };
    match store.generations.get(&mark.claim.number) {
        Some(there) if there.claim.token != mark.claim.token => Ok(()),
        Some(there) if there.outcome.is_some() && there.formed(mark.claim.number).is_none() => {
            Ok(())
        }
        _ => refuse("our claim may still be formed"),
    }
}

/// May Qdrant be started again that is stopped for the claim of another survivor? Only when that
/// claim can never be formed: what were written here now would be missing there.
pub fn may_restart_after_claim(label: &DataLabel, store: &Observed<Store>) -> Result<(), Refused> {
    let Some(held) = &label.held else {
        return Ok(());
    };
    let store = match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store is unknown: {why}")),
    };
    match store.generations.get(&held.claim.number) {
        Some(there) if there.claim.token != held.claim.token => Ok(()),
        Some(there) if there.outcome.is_some() && there.formed(held.claim.number).is_none() => {
            Ok(())
        }
        _ => refuse("the claim that it is stopped for may still be formed"),
    }
}

/// May our own copy of a shard be dropped after going over, because a settled member holds it too?
///
/// `active_at` are the other peers with an Active copy of it, as the cluster says.
pub fn may_drop_own_copy(
    active_at: &BTreeSet<PeerId>,
    settled: &BTreeSet<PeerId>,
) -> Result<(), Refused> {
    match active_at.is_disjoint(settled) {
        false => Ok(()),
        true => refuse("no settled member holds another active copy"),
    }
}
