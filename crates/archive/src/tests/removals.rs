//! Tests that removing a byte range from an archive is detected, unless the result is a valid archive too.

use std::ops::Range;
use std::sync::LazyLock;

use ::tar::{Archive, HeaderMode};
use proptest::prelude::*;

use super::{ID, Parts};
use crate::Verifier;
use crate::header::BLOCK_BYTES;

/// The runs of entries that a valid archive may omit: the first entry of the run, and the entry after it.
const OPTIONAL: [(&str, &str); 8] = [
    // The verifier does not know which data files a segment has.
    ("chunk_0.mmap", "segment.json"),
    // Either clock file, or both.
    ("newest_clocks.json", "oldest_clocks.json"),
    ("newest_clocks.json", "wal"),
    ("oldest_clocks.json", "wal"),
    // One entry under `wal/` is enough: the directory or its file.
    ("newest_clocks.json", "closed-1"),
    ("oldest_clocks.json", "closed-1"),
    ("wal", "closed-1"),
    ("closed-1", "replica_state.json"),
];

/// The headers are deterministic, so that no timestamp can give two spliced headers a valid checksum.
static ARCHIVE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut parts = Parts::new();
    parts.tar.mode(HeaderMode::Deterministic);
    parts.segment(ID).clocks().wal().state().config().bytes()
});

static VALID: LazyLock<[Vec<u8>; 8]> =
    LazyLock::new(|| OPTIONAL.map(|(first, next)| without(header_of(first)..header_of(next))));

/// The content of `version.info`. The verifier does not parse it, so a clock file's content can take its place.
static UNPARSED: LazyLock<Range<usize>> = LazyLock::new(|| {
    let start = header_of("version.info") + BLOCK_BYTES;
    start..start + "0.6.0".len()
});

fn header_of(name: &str) -> usize {
    let mut archive = Archive::new(ARCHIVE.as_slice());
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let entry = entries.find(|entry| entry.path().unwrap().ends_with(name));
    usize::try_from(entry.unwrap().raw_header_position()).unwrap()
}

fn without(range: Range<usize>) -> Vec<u8> {
    [&ARCHIVE[..range.start], &ARCHIVE[range.end..]].concat()
}

fn is_valid(bytes: &[u8]) -> bool {
    VALID.iter().any(|valid| {
        valid.len() == bytes.len()
            && valid[..UNPARSED.start] == bytes[..UNPARSED.start]
            && valid[UNPARSED.end..] == bytes[UNPARSED.end..]
    })
}

fn is_accepted(bytes: &[u8]) -> bool {
    let mut verifier = Verifier::new();
    verifier.push(bytes).is_ok() && verifier.finish().is_ok()
}

#[test]
fn a_range_that_starts_in_padding_can_remove_exactly_one_clock_file() {
    let bytes = without(3448..4472);
    let newest = header_of("newest_clocks.json")..header_of("oldest_clocks.json");
    assert_eq!(bytes, without(newest));
    assert!(is_valid(&bytes) && is_accepted(&bytes));
}

/// Only a length of whole blocks can leave a valid archive, and random lengths rarely are one.
#[test]
fn missing_blocks_are_detected() {
    for from in (0..ARCHIVE.len()).step_by(8) {
        for to in (from + BLOCK_BYTES..=ARCHIVE.len()).step_by(BLOCK_BYTES) {
            let bytes = without(from..to);
            assert_eq!(is_accepted(&bytes), is_valid(&bytes), "{from}..{to}");
        }
    }
}

proptest! {
    #[test]
    fn missing_byte_range_is_detected(from in 0..ARCHIVE.len(), length in 1_usize..5000) {
        let to = (from + length).min(ARCHIVE.len());
        let bytes = without(from..to);
        prop_assert_eq!(is_accepted(&bytes), is_valid(&bytes), "{}..{}", from, to);
    }
}
