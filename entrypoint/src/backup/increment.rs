//! Builds a full shard snapshot in the restic repository from Qdrant's partial snapshot and the previous backup.
//!
//! Each large segment file is stored in its own chunks, which the task remembers. For the next backup it sends Qdrant
//! the list of files that it has. Qdrant omits the unchanged ones, and their existing chunks are referenced again, so
//! every backup is self-contained.
//!
//! A file counts as unchanged only if both its version in Qdrant and its metadata on disk match. The version alone is
//! not enough: a replaced or restored replica has the same segments but restarts its version numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ::repository::{Error, Span, Writer, Written};
use planner::records::backup::ids::Sha256;
use qdrant_api::{KnownFiles, SegmentManifest};

use crate::store::StreamDigest;
use archive::{EntryPart, Splitter};

/// Segment files below this size are fetched from Qdrant for every backup, and share chunks with other small files.
const LARGE: u64 = 64 * 1024;
/// After this time a shard is read in full again, so that a wrongly reused file does not persist.
const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3600);
/// After this time a shard is forgotten, even for a final backup, so that deleted shards use no memory.
const REMEMBERED_FOR: Duration = TRUSTED_FOR.saturating_mul(2);
/// The first file of each segment in a partial snapshot. Qdrant rejects a full snapshot that contains it.
const MANIFEST: &str = "segment_manifest.json";
/// In the archive, this file follows all the files listed in the segment's manifest.
const STATE: &str = "segment.json";
/// The name of a shard's snapshot file within its directory in the restic snapshot.
pub(super) const SHARD: &str = "shard.snapshot";

/// A replica on this task that is about to be stored in the repository.
#[derive(Clone, Debug)]
pub struct LocalShard {
    /// The shard's directory in Qdrant's storage.
    pub folder: PathBuf,
    /// The upload belongs to a final backup, which has no time to read unchanged files.
    pub is_final_backup: bool,
}

/// The state that a task keeps from its last backup of a shard.
#[derive(Clone)]
pub(super) struct PreviousShardBackup {
    last_full_read: Instant,
    /// A later upload has begun, and has not succeeded.
    is_superseded: bool,
    contents: Contents,
    /// The hash of all snapshot data outside `contents`, except the empty WAL, which differs in every snapshot.
    rest: Sha256,
    pub(super) written: Written,
}

impl PreviousShardBackup {
    pub(super) fn is_obsolete(&self) -> bool {
        self.last_full_read.elapsed() >= REMEMBERED_FOR
    }

    /// Returns the state for a regular backup to build on, or `None` if that backup must read the whole shard: once a
    /// day, and after a failed upload. The state stays available to a final backup that interrupts the regular one.
    pub(super) fn base_for_regular_backup(&mut self) -> Option<Self> {
        let has_failed = std::mem::replace(&mut self.is_superseded, true);
        (!has_failed && self.last_full_read.elapsed() < TRUSTED_FOR).then(|| self.clone())
    }
}

/// A shard's large segment files, keyed by segment id and path within the segment.
type Contents = BTreeMap<(String, String), LargeFile>;

#[derive(Clone, PartialEq, Eq)]
struct LargeFile {
    version: u64,
    on_disk: Option<OnDisk>,
    /// The chunks that hold the file's whole archive entry.
    span: Span,
}

/// Inode, size and ctime (seconds, nanoseconds).
type OnDisk = (u64, u64, i64, i64);

/// Stats a segment file. Returns `None` if that fails; the file is then fetched from Qdrant again.
fn on_disk(shard: &Path, (segment, file): &(String, String)) -> Option<OnDisk> {
    let it = shard
        .join("segments")
        .join(segment)
        .join(file)
        .metadata()
        .ok()?;
    Some((it.ino(), it.size(), it.ctime(), it.ctime_nsec()))
}

/// An incremental upload of one shard to the restic repository.
pub(super) struct IncrementalUpload {
    splitter: Splitter,
    composer: Composer,
    before: Option<PreviousShardBackup>,
}

struct Composer {
    folder: PathBuf,
    writer: Writer,
    /// The segment files that Qdrant is allowed to omit if unchanged, and that it has not sent yet.
    offered: Contents,
    /// The manifest of the segment that is being read.
    manifest: SegmentManifest,
    /// The files of the current segment that Qdrant has sent or whose chunks were reused.
    present: BTreeSet<PathBuf>,
    entry: Entry,
    contents: Contents,
    rest: StreamDigest,
}

/// The kind of tar entry that is being read.
enum Entry {
    Manifest(Vec<u8>),
    Large((String, String), u64, Option<OnDisk>),
    Small,
    Log,
}

impl IncrementalUpload {
    /// `folder` is the shard's directory in Qdrant's storage.
    pub(super) fn new(
        writer: Writer,
        folder: PathBuf,
        before: Option<PreviousShardBackup>,
    ) -> Self {
        let mut offered = before
            .as_ref()
            .map(|it| it.contents.clone())
            .unwrap_or_default();
        offered.retain(|name, file| {
            file.on_disk.is_some()
                && file.on_disk == on_disk(&folder, name)
                && writer.may_reuse(&file.span)
        });
        let composer = Composer {
            folder,
            writer,
            offered,
            manifest: SegmentManifest::default(),
            present: BTreeSet::new(),
            entry: Entry::Small,
            contents: Contents::new(),
            rest: StreamDigest::default(),
        };
        Self {
            splitter: Splitter::default(),
            composer,
            before,
        }
    }

    pub(super) fn shard_dir(&self) -> &Path {
        &self.composer.folder
    }

    /// The files and versions that Qdrant may omit if they are unchanged.
    pub(super) fn omittable_segment_files(&self) -> KnownFiles {
        let offered = self.composer.offered.iter();
        offered
            .map(|(name, file)| (name.clone(), file.version))
            .collect()
    }

    /// Processes the next bytes of the partial snapshot.
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let refused = |why| Error::Files(Box::new(why));
        self.splitter
            .push(bytes, refused, |part| self.composer.take(part))
    }

    pub(super) fn bytes_from_qdrant(&self) -> u64 {
        self.splitter.bytes_received()
    }

    /// Completes the upload durably. Writes nothing if the shard is unchanged.
    pub(super) fn finish(self) -> Result<PreviousShardBackup, Error> {
        let Composer {
            mut writer,
            contents,
            rest,
            ..
        } = self.composer;
        let rest = rest.finish().sha256;
        let written = match &self.before {
            Some(before)
                if (&before.contents, before.rest) == (&contents, rest)
                    && writer.may_reuse_file(before.written.tree)? =>
            {
                Written {
                    added: 0,
                    ..before.written
                }
            }
            _ => {
                writer.push(self.splitter.end_blocks())?;
                writer.finish(SHARD)?
            }
        };
        Ok(PreviousShardBackup {
            last_full_read: self
                .before
                .map_or_else(Instant::now, |it| it.last_full_read),
            is_superseded: false,
            contents,
            rest,
            written,
        })
    }
}

impl Composer {
    fn take(&mut self, part: EntryPart<'_>) -> Result<(), Error> {
        match (part, &mut self.entry) {
            (EntryPart::Headers { path, size, bytes }, _) => {
                self.entry = self.begin(path, size)?;
                if !matches!(self.entry, Entry::Manifest(_)) {
                    self.writer.push(bytes)?;
                }
            }
            (EntryPart::Body(bytes), Entry::Manifest(json)) => {
                json.extend(bytes.iter().filter(|byte| **byte != 0));
            }
            (EntryPart::Body(bytes), Entry::Small) => {
                self.rest.add(bytes);
                self.writer.push(bytes)?;
            }
            (EntryPart::Body(bytes), Entry::Large(..) | Entry::Log) => self.writer.push(bytes)?,
            (EntryPart::End, Entry::Manifest(json)) => {
                let manifest = serde_json::from_slice(json);
                self.manifest = manifest.map_err(|why| invalid_manifest(&why.to_string()))?;
            }
            (EntryPart::End, Entry::Large(name, version, on_disk)) => {
                let file = LargeFile {
                    version: *version,
                    on_disk: *on_disk,
                    span: self.writer.end_span()?,
                };
                self.contents.insert(name.clone(), file);
            }
            (EntryPart::End, Entry::Small | Entry::Log) => {}
        }
        Ok(())
    }

    fn begin(&mut self, path: &str, size: u64) -> Result<Entry, Error> {
        let in_segment = path
            .strip_prefix("segments/")
            .and_then(|below| below.split_once("/files/"));
        match in_segment {
            None if path.starts_with("wal/") => return Ok(Entry::Log),
            None => {}
            Some((_, MANIFEST)) => return Ok(Entry::Manifest(Vec::new())),
            Some((segment, STATE)) => {
                self.add_unchanged(segment)?;
                self.check_complete(segment)?;
            }
            Some((segment, file)) => {
                let name = (segment.to_owned(), file.to_owned());
                self.offered.remove(&name);
                self.present.insert(file.into());
                if let Some(version) = self
                    .manifest
                    .version(segment, file)
                    .filter(|_| size >= LARGE)
                {
                    self.writer.end_span()?;
                    let on_disk = on_disk(&self.folder, &name);
                    return Ok(Entry::Large(name, version, on_disk));
                }
            }
        }
        self.rest.add(format!("{path} {size}").as_bytes());
        Ok(Entry::Small)
    }

    /// Reuses the chunks of the files that the segment still has but that Qdrant omitted as unchanged.
    fn add_unchanged(&mut self, segment: &str) -> Result<(), Error> {
        for (name, file) in self.offered.extract_if(.., |(of, _), _| of == segment) {
            if self.manifest.segment_id != segment {
                return Err(invalid_manifest(&format!(
                    "segment {segment} has no manifest"
                )));
            }
            if let Some(version) = self.manifest.version(segment, &name.1) {
                let now = on_disk(&self.folder, &name);
                // Qdrant may modify or delete a segment's files once it has sent the segment, so compare only the
                // inode.
                let is_other_file = now
                    .zip(file.on_disk)
                    .is_some_and(|(now, old)| now.0 != old.0);
                // A lower file version alone does not prove a replacement: Qdrant loses some versions when it restarts.
                if is_other_file || (version < file.version && now != file.on_disk) {
                    let line = format!(
                        "{} of segment {segment} was replaced during the backup; the next backup reads the whole shard",
                        name.1
                    );
                    return Err(Error::Files(line.into()));
                }
                self.writer.reuse(&file.span)?;
                self.present.insert(PathBuf::from(&name.1));
                self.contents.insert(name, LargeFile { version, ..file });
            }
        }
        self.writer.end_span().map(drop)
    }

    /// Fails if a file listed in the segment's manifest is missing. Verification only hashes chunks and would not
    /// notice.
    fn check_complete(&mut self, segment: &str) -> Result<(), Error> {
        let present = std::mem::take(&mut self.present);
        let is_missing = |file: &&str| !present.contains(Path::new(file));
        match self.manifest.files().find(is_missing) {
            Some(file) if self.manifest.segment_id == segment => Err(invalid_manifest(&format!(
                "it lists {file} of segment {segment}, which Qdrant did not send"
            ))),
            _ => Ok(()),
        }
    }
}

fn invalid_manifest(why: &str) -> Error {
    let line = format!(
        "cannot use Qdrant's {MANIFEST} for an incremental backup ({why}); set ENTRYPOINT_BACKUP_FORMAT=archives"
    );
    Error::Files(line.into())
}
