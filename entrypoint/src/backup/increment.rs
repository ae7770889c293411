//! Builds a full shard snapshot in the restic repository from Qdrant's partial snapshot and earlier backups.
//!
//! Each large segment file is stored in its own chunks, which the task remembers. For the next backup it sends Qdrant
//! the list of files that it has. Qdrant omits the unchanged ones, and their existing chunks are referenced again, so
//! every backup is self-contained.
//!
//! A file counts as unchanged only if both its version in Qdrant and its metadata on disk match. The version alone is
//! not enough: a replaced or restored replica has the same segments but restarts its version numbers.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ::repository::{Error, Writer, Written};
use planner::time::Utc;
use qdrant_api::{KnownFiles, SegmentManifest};

use super::shard_memory::{FileName, LargeFile, LargeFiles, OnDisk, ShardMemory, WholeSnapshot};
use crate::store::StreamDigest;
use archive::{EntryPart, Splitter};

/// Segment files below this size are fetched from Qdrant for every backup, and share chunks with other small files.
const LARGE: u64 = 64 * 1024;
const SEGMENTS: &str = "segments";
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
    /// When the backup was planned.
    pub planned_at: Utc,
    /// Only a scheduled backup has the time to read unchanged files.
    pub is_scheduled: bool,
}

/// Stats a segment file. Returns `None` if that fails; the file is then fetched from Qdrant again.
fn on_disk(shard: &Path, (segment, file): &FileName) -> Option<OnDisk> {
    let it = shard
        .join(SEGMENTS)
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
    memory: ShardMemory,
}

struct Composer {
    shard: LocalShard,
    /// The replica's directory as of before the stream. While it is open, no other can get its inode.
    segments: Option<File>,
    writer: Writer,
    /// The segment files that Qdrant is allowed to omit if unchanged, and that it has not sent yet.
    offered: LargeFiles,
    /// The manifest of the segment that is being read.
    manifest: SegmentManifest,
    /// The files of the current segment that Qdrant has sent or whose chunks were reused.
    present: BTreeSet<PathBuf>,
    entry: Entry,
    files: LargeFiles,
    rest: StreamDigest,
}

/// The kind of tar entry that is being read.
enum Entry {
    Manifest(Vec<u8>),
    Large(FileName, u64, Option<OnDisk>),
    Small,
    Log,
}

impl IncrementalUpload {
    /// Does not offer the remembered files that are `due` to be read again.
    pub(super) fn new(
        writer: Writer,
        shard: &LocalShard,
        memory: ShardMemory,
        due: &[FileName],
    ) -> Self {
        let mut offered = memory.files.clone();
        for name in due {
            offered.remove(name);
        }
        offered.retain(|name, file| {
            file.on_disk.is_some()
                && file.on_disk == on_disk(&shard.folder, name)
                && writer.may_reuse(&file.span)
        });
        let composer = Composer {
            shard: shard.clone(),
            segments: File::open(shard.folder.join(SEGMENTS)).ok(),
            writer,
            offered,
            manifest: SegmentManifest::default(),
            present: BTreeSet::new(),
            entry: Entry::Small,
            files: LargeFiles::new(),
            rest: StreamDigest::default(),
        };
        Self {
            splitter: Splitter::default(),
            composer,
            memory,
        }
    }

    pub(super) fn shard_dir(&self) -> &Path {
        &self.composer.shard.folder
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

    /// Completes the upload durably, and returns what to remember even if that fails. Writes nothing if the shard is
    /// unchanged.
    pub(super) fn finish(self) -> (ShardMemory, Result<Written, Error>) {
        let Composer {
            mut writer,
            files,
            rest,
            ..
        } = self.composer;
        let spans = files
            .iter()
            .map(|(name, it)| (name.clone(), it.span.clone()));
        let (spans, rest) = (spans.collect(), rest.finish().sha256);
        let mut memory = self.memory;
        let same = (memory.snapshot.as_ref()).filter(|it| it.spans == spans && it.rest == rest);
        let write = || match same {
            Some(same) if writer.may_reuse_file(same.written.tree)? => Ok(Written {
                added: 0,
                ..same.written
            }),
            _ => {
                writer.push(self.splitter.end_blocks())?;
                writer.finish(SHARD)
            }
        };
        let written = write();
        memory.files = files;
        if let Ok(written) = written {
            memory.snapshot = Some(WholeSnapshot {
                spans,
                rest,
                written,
            });
        }
        (memory, written)
    }

    /// Stores the files that have arrived, and returns what to remember even if that fails.
    pub(super) fn abandon(self) -> (ShardMemory, Result<(), Error>) {
        let Composer {
            shard,
            writer,
            files,
            ..
        } = self.composer;
        let mut memory = self.memory;
        memory
            .files
            .retain(|name, it| it.on_disk == on_disk(&shard.folder, name));
        memory.files.extend(files);
        (memory, writer.abandon())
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
                    read_at: self.shard.planned_at,
                };
                self.files.insert(name.clone(), file);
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
                    let on_disk = self.on_disk_in_streamed_replica(&name);
                    return Ok(Entry::Large(name, version, on_disk));
                }
            }
        }
        self.rest.add(format!("{path} {size}").as_bytes());
        Ok(Entry::Small)
    }

    /// A slow store can hold up the stream's last bytes until another replica has files of the same names.
    fn on_disk_in_streamed_replica(&self, name: &FileName) -> Option<OnDisk> {
        let file = on_disk(&self.shard.folder, name)?;
        let streamed = self.segments.as_ref()?.metadata().ok()?;
        let now = self.shard.folder.join(SEGMENTS).metadata().ok()?;
        (streamed.ino() == now.ino()).then_some(file)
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
                let now = on_disk(&self.shard.folder, &name);
                // Qdrant may modify or delete a segment's files once it has sent the segment, so compare only the
                // inode.
                let is_other_file = now
                    .zip(file.on_disk)
                    .is_some_and(|(now, old)| now.0 != old.0);
                // A lower file version alone does not prove a replacement: Qdrant loses some versions when it restarts.
                if is_other_file || (version < file.version && now != file.on_disk) {
                    let line = format!(
                        "{} of segment {segment} was replaced during the backup; the next backup reads it again",
                        name.1
                    );
                    return Err(Error::Files(line.into()));
                }
                self.writer.reuse(&file.span)?;
                self.present.insert(PathBuf::from(&name.1));
                self.files.insert(name, LargeFile { version, ..file });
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
    let line = format!("cannot use Qdrant's {MANIFEST} for an incremental backup ({why})");
    Error::Files(line.into())
}
