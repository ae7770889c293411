//! The errors for invalid archives.

/// A defect in an archive, with its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid archive at byte {block_offset}: {kind}")]
pub struct ArchiveDefect {
    /// The offset of the block in which the defect was detected.
    pub block_offset: u64,
    pub kind: DefectKind,
}

impl ArchiveDefect {
    pub(super) fn new(block_offset: u64, kind: DefectKind) -> Self {
        Self { block_offset, kind }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DefectKind {
    /// The input ends before the archive does.
    #[error("the archive is truncated")]
    Truncated,
    /// The input continues after the end blocks.
    #[error("unexpected data after the end of the archive")]
    TrailingData,
    /// The archive ends with one zero block instead of two.
    #[error("the archive ends with one zero block instead of two")]
    MissingSecondEndBlock,
    #[error("header checksum mismatch")]
    HeaderChecksumMismatch,
    /// A header uses a tar format that Qdrant does not write.
    #[error("unsupported tar header format")]
    UnsupportedTarFormat,
    #[error("a header's {0} is not a valid number")]
    InvalidNumericField(&'static str),
    /// A GNU long name or pax record is invalid.
    #[error("an extended header {0}")]
    InvalidExtendedHeader(&'static str),
    /// An entry name is invalid, or could escape the target directory.
    #[error("the name {path:?} {why}")]
    InvalidName {
        /// The entry name, truncated for logging.
        path: String,
        /// Why the name is invalid.
        why: &'static str,
    },
    /// A link, device, or anything else that is neither a file nor a directory.
    #[error("{path:?} is neither a file nor a directory (type {kind:?})")]
    UnsupportedEntryType {
        /// The entry's path.
        path: String,
        /// The type flag of its header.
        kind: char,
    },
    #[error("the map of the sparse file {path:?} {why}")]
    InvalidSparseMap {
        /// The entry's path.
        path: String,
        /// Why the map is invalid.
        why: &'static str,
    },
    /// The padding after a file is not zero: the file was longer than its header states.
    #[error("{path:?} is longer than its header states; it may have grown while it was archived")]
    NonZeroPadding {
        /// The entry's path.
        path: String,
    },
    /// An entry is not valid at its position in a shard snapshot.
    #[error("{path:?} {why}")]
    MisplacedEntry {
        /// The entry's path.
        path: String,
        /// Why the entry is invalid.
        why: &'static str,
    },
    /// A metadata file does not contain the expected JSON.
    #[error("{path:?} does not contain the expected JSON")]
    InvalidMetadataJson {
        /// The entry's path.
        path: String,
    },
    /// A part of the snapshot that a restore requires is missing.
    #[error("{0} is missing")]
    MissingRequiredEntry(&'static str),
    #[error("segment {segment} has no {what}")]
    MissingSegmentFile {
        /// The segment id.
        segment: String,
        /// The name of the missing file.
        what: &'static str,
    },
    /// The snapshot was taken on a node that holds no local data for the shard.
    #[error("the snapshot was taken on a node without a local replica")]
    NoLocalShardData,
    /// The archive has an implausible number of segments.
    #[error("the archive has too many segments")]
    TooManySegments,
}

/// Truncates a name so that it fits in a log line.
pub(super) fn truncate_name(path: &str) -> String {
    path.chars().take(120).collect()
}
