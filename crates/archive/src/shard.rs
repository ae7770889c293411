//! Checks that a shard snapshot has the required entries in the expected order.
//!
//! Source: qdrant v1.19.0. For the entries and their order: local_shard/snapshot.rs `get_snapshot_creator` and
//! replica_set/snapshots.rs `create_snapshot`. For what a restore requires: shard/src/files `check_data`,
//! replica_set/snapshots.rs `restore_snapshot` and segment_ops.rs `restore_snapshot_in_place`. In a streamed snapshot
//! each segment is a directory; in a stored snapshot each is a nested tar archive.

use std::collections::HashSet;

use serde::Deserialize;
use serde::de::IgnoredAny;
use uuid::Uuid;

use super::refusal::truncate_name;
use super::tar::{Entry, EntrySink, Reader};
use super::{ArchiveStats, DefectKind};

/// JSON files up to this size are parsed. Qdrant's own are a few hundred bytes.
const MAX_JSON: u64 = 256 * 1024;
/// The maximum number of segments. A real shard has far fewer: about one per core, plus a few during optimization.
const MAX_SEGMENTS: usize = 65_536;

const STATE: &str = "segment.json";
const VERSION: &str = "version.info";

/// The sections of a shard snapshot, in the order in which Qdrant writes them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    #[default]
    Manifest,
    Segments,
    NewestClocks,
    OldestClocks,
    Wal,
    AppliedSeq,
    ReplicaState,
    ShardConfig,
}

/// The validation state for the entries seen so far.
#[derive(Debug, Clone, Default)]
pub(super) struct ShardEntryValidator {
    found: ArchiveStats,
    step: Step,
    seen: Vec<Step>,
    segment: Option<Segment>,
    earlier: HashSet<Uuid>,
    local: bool,
    /// The archive was folded from a replica's whole log, so it needs no segment.
    starts_empty: bool,
    current: EntryHandling,
}

/// A segment that is being read.
#[derive(Debug, Clone, Default)]
struct Segment {
    id: Uuid,
    state: bool,
    version: bool,
}

/// What to do with the data of the entry that is being read.
#[derive(Debug, Clone, Default)]
enum EntryHandling {
    #[default]
    Skip,
    Json {
        path: String,
        step: Option<Step>,
        bytes: Vec<u8>,
    },
    Nested {
        path: String,
        tar: Box<Reader>,
        files: Files,
    },
}

/// Which required files were found in a segment's nested tar archive.
#[derive(Debug, Clone, Default)]
struct Files {
    state: bool,
    version: bool,
}

#[derive(Deserialize)]
struct ReplicaState {
    is_local: bool,
}

impl ShardEntryValidator {
    /// Checks at the end of the archive that nothing required is missing.
    pub(super) fn finish(mut self) -> Result<ArchiveStats, DefectKind> {
        self.close_segment()?;
        // The clock files are optional, because Qdrant v1.18.3 sends only those that are already on disk. If archiving
        // them fails, the stream ends before the WAL, so the failure is still detected.
        let needed = [
            (Step::Segments, "every segment"),
            (Step::Wal, "the write-ahead log (wal/)"),
            (Step::ReplicaState, "replica_state.json"),
            (Step::ShardConfig, "shard_config.json"),
        ];
        match needed
            .into_iter()
            .find(|(step, _)| !self.seen.contains(step))
        {
            Some((_, what)) => Err(DefectKind::MissingRequiredEntry(what)),
            None if self.found.segments == 0 && !self.starts_empty => {
                Err(DefectKind::MissingRequiredEntry("every segment"))
            }
            // A restore ignores all data in a snapshot whose replica state is not local.
            None if !self.local => Err(DefectKind::NoLocalShardData),
            None => Ok(self.found),
        }
    }

    /// Advances to section `step`. Sections must appear in order.
    fn reach(&mut self, step: Step, entry: &Entry) -> Result<(), DefectKind> {
        let bad = |why| {
            Err(DefectKind::MisplacedEntry {
                path: truncate_name(&entry.path),
                why,
            })
        };
        if step < self.step {
            return bad("is out of order");
        }
        if self.seen.contains(&step) {
            return match step {
                Step::Segments | Step::Wal => Ok(()),
                _ => bad("appears twice"),
            };
        }
        self.close_segment()?;
        self.step = step;
        self.seen.push(step);
        Ok(())
    }

    fn close_segment(&mut self) -> Result<(), DefectKind> {
        let Some(segment) = self.segment.take() else {
            return Ok(());
        };
        complete(&segment.id.to_string(), segment.state, segment.version)
    }

    /// Switches to segment `id`. The entries of a segment must be contiguous.
    fn enter_segment(&mut self, id: &str, entry: &Entry) -> Result<&mut Segment, DefectKind> {
        let bad = |why| DefectKind::MisplacedEntry {
            path: truncate_name(&entry.path),
            why,
        };
        let id = Uuid::try_parse(id).map_err(|_| bad("has an invalid segment id"))?;
        if self.segment.as_ref().is_none_or(|segment| segment.id != id) {
            self.close_segment()?;
            if self.earlier.len() >= MAX_SEGMENTS {
                return Err(DefectKind::TooManySegments);
            }
            if !self.earlier.insert(id) {
                return Err(bad("belongs to a segment that has already ended"));
            }
            self.found.segments += 1;
        }
        Ok(self.segment.get_or_insert(Segment {
            id,
            ..Segment::default()
        }))
    }

    fn in_segments(&mut self, below: &[&str], entry: &Entry) -> Result<(), DefectKind> {
        let bad = |why| {
            Err(DefectKind::MisplacedEntry {
                path: truncate_name(&entry.path),
                why,
            })
        };
        match below {
            [] if entry.is_directory => Ok(()),
            [] => bad("is not a directory"),
            [_] | [_, _] if entry.is_directory => Ok(()),
            [file] => {
                let Some(id) = file.strip_suffix(".tar") else {
                    return bad("is not a segment archive");
                };
                let segment = self.enter_segment(id, entry)?;
                if segment.state {
                    return bad("appears twice");
                }
                // The segment's state and version files are checked later, when the nested archive ends.
                (segment.state, segment.version) = (true, true);
                self.current = EntryHandling::Nested {
                    path: entry.path.clone(),
                    tar: Box::default(),
                    files: Files::default(),
                };
                Ok(())
            }
            [id, rest @ ..] => {
                let segment = self.enter_segment(id, entry)?;
                // Qdrant restores segments with or without the `files/` level (segment_ops.rs, `unpack_snapshot`).
                let rest = rest.strip_prefix(&["files"]).unwrap_or(rest);
                let closing = match rest {
                    [STATE] => &mut segment.state,
                    [VERSION] => &mut segment.version,
                    // Qdrant writes `segment.json` last, so any later data file is not part of the segment.
                    _ if segment.state => return bad("appears after the end of its segment"),
                    _ => return Ok(()),
                };
                if entry.is_directory || entry.size == 0 {
                    return bad("is empty");
                }
                if std::mem::replace(closing, true) {
                    return bad("appears twice");
                }
                if rest == [STATE] {
                    self.current = json(entry, None)?;
                }
                Ok(())
            }
        }
    }
}

impl EntrySink for ShardEntryValidator {
    fn begin(&mut self, entry: &Entry) -> Result<(), DefectKind> {
        self.found.entries += 1;
        self.current = EntryHandling::Skip;
        let parts: Vec<&str> = entry.path.split('/').collect();
        let step = match parts.as_slice() {
            ["segments", below @ ..] => {
                self.reach(Step::Segments, entry)?;
                return self.in_segments(below, entry);
            }
            ["wal", "closed-1"] if self.found.entries == 2 => {
                self.starts_empty = true;
                return self.reach(Step::Wal, entry);
            }
            ["wal", ..] => return self.reach(Step::Wal, entry),
            ["segments_manifest.json"] => Step::Manifest,
            ["newest_clocks.json"] => Step::NewestClocks,
            ["oldest_clocks.json"] => Step::OldestClocks,
            ["applied_seq.json"] => Step::AppliedSeq,
            ["replica_state.json"] => Step::ReplicaState,
            ["shard_config.json"] => Step::ShardConfig,
            _ => {
                self.found.unrecognized_entries += 1;
                return Ok(());
            }
        };
        self.reach(step, entry)?;
        self.current = json(entry, Some(step))?;
        Ok(())
    }

    fn data(&mut self, bytes: &[u8]) -> Result<(), DefectKind> {
        match &mut self.current {
            EntryHandling::Skip => Ok(()),
            EntryHandling::Json { bytes: so_far, .. } => {
                so_far.extend_from_slice(bytes);
                Ok(())
            }
            EntryHandling::Nested { tar, files, .. } => tar.push(bytes, files).map_err(|r| r.kind),
        }
    }

    fn end(&mut self) -> Result<(), DefectKind> {
        match std::mem::take(&mut self.current) {
            EntryHandling::Skip => Ok(()),
            EntryHandling::Json { path, step, bytes } => {
                let bad = |_| DefectKind::InvalidMetadataJson {
                    path: truncate_name(&path),
                };
                if step == Some(Step::ReplicaState) {
                    let state: ReplicaState = serde_json::from_slice(&bytes).map_err(bad)?;
                    self.local = state.is_local;
                    return Ok(());
                }
                serde_json::from_slice::<IgnoredAny>(&bytes)
                    .map(drop)
                    .map_err(bad)
            }
            EntryHandling::Nested { path, tar, files } => {
                // Qdrant writes nested archives without end blocks (segment/snapshot.rs, `take_snapshot`).
                if !tar.is_between_entries() {
                    return Err(DefectKind::Truncated);
                }
                complete(&truncate_name(&path), files.state, files.version)
            }
        }
    }
}

impl EntrySink for Files {
    fn begin(&mut self, entry: &Entry) -> Result<(), DefectKind> {
        match entry.path.strip_prefix("snapshot/files/") {
            Some(STATE) => self.state = entry.size > 0,
            Some(VERSION) => self.version = entry.size > 0,
            _ => {}
        }
        Ok(())
    }

    fn data(&mut self, _: &[u8]) -> Result<(), DefectKind> {
        Ok(())
    }

    fn end(&mut self) -> Result<(), DefectKind> {
        Ok(())
    }
}

fn complete(segment: &str, state: bool, version: bool) -> Result<(), DefectKind> {
    let what = match (state, version) {
        (true, true) => return Ok(()),
        (false, _) => STATE,
        (true, false) => VERSION,
    };
    Err(DefectKind::MissingSegmentFile {
        segment: segment.to_owned(),
        what,
    })
}

/// Starts buffering a JSON file for validation. A large or sparse file is skipped, unless it is the replica state,
/// which must be parsed.
fn json(entry: &Entry, step: Option<Step>) -> Result<EntryHandling, DefectKind> {
    let path = entry.path.clone();
    if entry.size <= MAX_JSON && !entry.is_sparse {
        let bytes = Vec::new();
        return Ok(EntryHandling::Json { path, step, bytes });
    }
    match step {
        Some(Step::ReplicaState) => Err(DefectKind::InvalidMetadataJson {
            path: truncate_name(&path),
        }),
        _ => Ok(EntryHandling::Skip),
    }
}
