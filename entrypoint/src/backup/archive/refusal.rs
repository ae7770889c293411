//! The errors for invalid archives.

/// A defect in an archive, with its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid archive at byte {at}: {fault}")]
pub struct Refusal {
    /// The offset of the block in which the defect was detected.
    pub at: u64,
    /// The kind of defect.
    pub fault: Fault,
}

impl Refusal {
    pub(super) fn new(at: u64, fault: Fault) -> Self {
        Self { at, fault }
    }
}

/// What is wrong with an archive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The input ends before the archive does.
    #[error("the archive is truncated")]
    Truncated,
    /// The input continues after the end blocks.
    #[error("unexpected data after the end of the archive")]
    Trailing,
    /// The archive ends with one zero block instead of two.
    #[error("the archive ends with one zero block instead of two")]
    HalfEnd,
    /// A header's checksum does not match its contents.
    #[error("header checksum mismatch")]
    Checksum,
    /// A header uses a tar format that Qdrant does not write.
    #[error("unsupported tar header format")]
    Format,
    /// A numeric header field cannot be parsed.
    #[error("a header's {0} is not a valid number")]
    Number(&'static str),
    /// A GNU long name or pax record is invalid.
    #[error("an extended header {0}")]
    Extended(&'static str),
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
    Kind {
        /// The entry's path.
        path: String,
        /// The type flag of its header.
        kind: char,
    },
    /// The sparse map of a file is invalid.
    #[error("the map of the sparse file {path:?} {why}")]
    Sparse {
        /// The entry's path.
        path: String,
        /// Why the map is invalid.
        why: &'static str,
    },
    /// The padding after a file is not zero: the file was longer than its header states.
    #[error("{path:?} is longer than its header states; it may have grown while it was archived")]
    Padding {
        /// The entry's path.
        path: String,
    },
    /// An entry is not valid at its position in a shard snapshot.
    #[error("{path:?} {why}")]
    Misplaced {
        /// The entry's path.
        path: String,
        /// Why the entry is invalid.
        why: &'static str,
    },
    /// A metadata file does not contain the expected JSON.
    #[error("{path:?} does not contain the expected JSON")]
    Json {
        /// The entry's path.
        path: String,
    },
    /// A part of the snapshot that a restore requires is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A required file of a segment is missing.
    #[error("segment {segment} has no {what}")]
    Segment {
        /// The segment id.
        segment: String,
        /// The name of the missing file.
        what: &'static str,
    },
    /// The snapshot was taken on a node that holds no local data for the shard.
    #[error("the snapshot was taken on a node without a local replica")]
    NotLocal,
    /// The archive has an implausible number of segments.
    #[error("the archive has too many segments")]
    TooMany,
}

/// Truncates a name so that it fits in a log line.
pub(super) fn truncate_name(path: &str) -> String {
    path.chars().take(120).collect()
}
