//! The paths of a backup's files under `sets/<id>/`.
//!
//! Only this module builds paths. A path found in a record is compared with the one built here and never used
//! directly, so a record cannot refer to a file outside its backup.

use core::str::FromStr;

use crate::ids::PeerId;
use crate::names::ShardId;
use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::time::Utc;

/// The directory in the store that has one subdirectory for each backup. Its name is part of the store format.
pub const BACKUPS_FOLDER: &str = "sets";
/// The file name of a backup's plan. The controller creates it exclusively, before any other file.
pub const PLAN_FILE: &str = "plan.json";
/// The file name of a backup's manifest. The controller creates it exclusively, after all shards are done.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The name of the file that marks a backup as being deleted. It takes precedence over all other records.
pub const TOMBSTONE_FILE: &str = "tombstone.json";
/// The name of the file that protects a backup from deletion.
pub const PIN_FILE: &str = "pin.json";
/// The directory of the per-shard result records.
const PARTS: &str = "parts";
/// The directory of the verification records.
pub const VERIFICATIONS_FOLDER: &str = "proofs";

/// The path of a backup's directory in the store.
pub fn backup_folder(backup: BackupId) -> String {
    format!("{BACKUPS_FOLDER}/{backup}")
}

/// The path of a shard snapshot, relative to its backup.
pub fn shard_file_path(
    collection: CollectionDirectoryIndex,
    shard: ShardId,
    peer: PeerId,
) -> String {
    format!("{collection}/s{shard}-{peer}.shard")
}

/// The path of a shard's result record, relative to its backup.
pub fn upload_result_path(
    collection: CollectionDirectoryIndex,
    shard: ShardId,
    peer: PeerId,
) -> String {
    format!("{PARTS}/{collection}-s{shard}-{peer}.json")
}

/// The path of a verification record, relative to its backup.
pub(crate) fn verification_path(level: VerificationLevel, at: Utc) -> String {
    format!(
        "{VERIFICATIONS_FOLDER}/{level}-{}.json",
        BackupId::from_time(at)
    )
}

/// A file that a backup's directory may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackupFolderEntry {
    /// The backup's plan, [`PLAN_FILE`].
    Plan,
    /// The backup's manifest, [`MANIFEST_FILE`].
    Manifest,
    /// The marker of a deletion in progress, [`TOMBSTONE_FILE`].
    Tombstone,
    /// The marker that prevents deletion, [`PIN_FILE`].
    Pin,
    /// A shard snapshot, at the path that [`shard_file_path`] builds.
    ShardFile(CollectionDirectoryIndex, ShardId, PeerId),
    /// The result record of one shard's upload, at the path that [`upload_result_path`] builds.
    UploadResult(CollectionDirectoryIndex, ShardId, PeerId),
    /// The record of a verification with this level and time.
    Verification(VerificationLevel, Utc),
}

impl BackupFolderEntry {
    /// The path relative to the backup's directory.
    pub fn path(self) -> String {
        match self {
            Self::Plan => PLAN_FILE.to_owned(),
            Self::Manifest => MANIFEST_FILE.to_owned(),
            Self::Tombstone => TOMBSTONE_FILE.to_owned(),
            Self::Pin => PIN_FILE.to_owned(),
            Self::ShardFile(collection, shard, peer) => shard_file_path(collection, shard, peer),
            Self::UploadResult(collection, shard, peer) => {
                upload_result_path(collection, shard, peer)
            }
            Self::Verification(level, at) => verification_path(level, at),
        }
    }

    /// Classifies a path in a backup. Returns `None` for an unrecognized file, which is left alone.
    pub fn from_path(path: &str) -> Option<Self> {
        let entry = match path {
            PLAN_FILE => Self::Plan,
            MANIFEST_FILE => Self::Manifest,
            TOMBSTONE_FILE => Self::Tombstone,
            PIN_FILE => Self::Pin,
            _ => match path.split_once('/')? {
                (PARTS, name) => {
                    let (collection, shard) = name.strip_suffix(".json")?.split_once('-')?;
                    let (shard, peer) = shard_and_peer(shard)?;
                    Self::UploadResult(index(collection)?, shard, peer)
                }
                (VERIFICATIONS_FOLDER, name) => {
                    let (level, at) = name.strip_suffix(".json")?.split_once('-')?;
                    let at: BackupId = at.parse().ok()?;
                    Self::Verification(VerificationLevel::from_name(level)?, at.time())
                }
                (collection, name) => {
                    let (shard, peer) = shard_and_peer(name.strip_suffix(".shard")?)?;
                    Self::ShardFile(index(collection)?, shard, peer)
                }
            },
        };
        // Different strings, such as `01` and `+1`, parse to the same number. Accept only the canonical form.
        (entry.path() == path).then_some(entry)
    }
}

fn index(text: &str) -> Option<CollectionDirectoryIndex> {
    number(text.strip_prefix('c')?).map(CollectionDirectoryIndex)
}

fn shard_and_peer(text: &str) -> Option<(ShardId, PeerId)> {
    let (shard, peer) = text.strip_prefix('s')?.split_once('-')?;
    Some((ShardId(number(shard)?), PeerId(number(peer)?)))
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}
