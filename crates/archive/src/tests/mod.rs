//! Tests the verifier with archives built by the `tar` crate, which Qdrant uses too. This module covers the tar format,
//! [`removals`] missing byte ranges, and [`rules`] the contents of a shard snapshot.

mod removals;
mod rules;

use std::assert_matches;
use std::fs::File;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;

use ::tar::{Archive, Builder, EntryType, Header};
use proptest::prelude::*;

use super::*;
use crate::testing::{ID, Parts, Tar, json};

const OTHER: &str = "0f0e0d0c-0000-4000-8000-000000000002";

/// Adds the kinds of files that a segment has: sparse, dense, empty, and one with a long name.
fn segment(tar: &mut Tar, dir: &Path, root: &str) {
    let mut add = |name: &str, pieces: &[u64], size: u64| {
        let path = dir.join("file");
        let mut file = File::create(&path).unwrap();
        for at in pieces {
            file.seek(SeekFrom::Start(*at)).unwrap();
            file.write_all(b"some bytes of data").unwrap();
        }
        file.set_len(size).unwrap();
        file.sync_all().unwrap();
        tar.append_path_with_name(&path, format!("{root}/{name}"))
            .unwrap();
    };
    add("vector_storage/chunk_0.mmap", &[0], 700);
    add("payload_storage/page_0.dat", &[1 << 20], 4 << 20);
    add("payload_storage/tracker.dat", &[], 1 << 20);
    let many: Vec<u64> = (0..30).map(|n| n * (64 << 10)).collect();
    add("payload_storage/bitmask.dat", &many, 2 << 20);
    add("id_tracker.mappings", &[], 0);
    add(
        &format!("{}/{}", "long".repeat(20), "name".repeat(20)),
        &[0],
        512,
    );
    add("segment.json", &[], 0);
}

/// A complete archive with every kind of entry that a streamed snapshot has.
fn whole() -> Vec<u8> {
    let mut parts = Parts::new()
        .json("segments_manifest.json", "{}")
        .segment(ID);
    let root = format!("segments/{OTHER}/files");
    // Drop the last file, `segment.json`, because the helper writes it empty and it must contain JSON.
    let mut inner = Builder::new(Vec::new());
    inner.sparse(true);
    segment(&mut inner, parts.dir.path(), &root);
    let inner = inner.into_inner().unwrap();
    let inner = &inner[..inner.len() - 1024 - 512];
    parts.tar.get_mut().extend_from_slice(inner);
    parts
        .json(&format!("{root}/segment.json"), "{}")
        .json(&format!("{root}/version.info"), "0.6.0")
        .clocks()
        .wal()
        .state()
        .config()
        .bytes()
}

fn fault(bytes: &[u8]) -> DefectKind {
    match verify(bytes) {
        Err(VerifyError::InvalidSnapshot(refusal)) => {
            assert_eq!(refusal.to_string().lines().count(), 1, "{refusal}");
            refusal.kind
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn complete_archive_is_accepted_in_chunks_of_any_size() {
    let bytes = whole();
    let summary = verify(bytes.as_slice()).unwrap();
    assert_eq!(summary.bytes, bytes.len() as u64);
    assert_eq!((summary.segments, summary.unrecognized_entries), (2, 0));
    // Compare with the `tar` crate's entry count, to show that no entry was skipped.
    let entries = Archive::new(bytes.as_slice()).entries().unwrap().count() as u64;
    assert_eq!(summary.entries, entries);
    let mut archive = Archive::new(bytes.as_slice());
    let holes = archive.entries().unwrap().filter(|e| {
        e.as_ref()
            .is_ok_and(|e| e.header().entry_type() == EntryType::GNUSparse)
    });
    assert!(holes.count() >= 4, "this file system has no holes");
    for length in [1, 7, 511, 512, 513, 4096] {
        let mut verifier = Verifier::new();
        for piece in bytes.chunks(length) {
            verifier.push(piece).unwrap();
        }
        assert_eq!(verifier.finish().unwrap(), summary, "pieces of {length}");
    }
}

#[test]
fn every_truncation_is_refused() {
    let bytes = whole();
    let mut verifier = Verifier::new();
    for (length, byte) in bytes.iter().enumerate() {
        let refused = verifier.clone().finish();
        assert!(
            refused.is_err(),
            "accepted after {length} of {} bytes",
            bytes.len()
        );
        verifier.push(std::slice::from_ref(byte)).unwrap();
    }
    verifier.finish().unwrap();
}

#[test]
fn trailing_data_is_refused() {
    let bytes = whole();
    for more in [&[0][..], &[1], &[0; 512], &bytes] {
        assert_eq!(fault(&[&bytes, more].concat()), DefectKind::TrailingData);
    }
}

#[test]
fn single_end_block_is_refused() {
    let bytes = whole();
    let cut = &bytes[..bytes.len() - 512];
    assert_eq!(fault(cut), DefectKind::MissingSecondEndBlock);
    assert_eq!(
        fault(&[cut, &bytes[..512]].concat()),
        DefectKind::MissingSecondEndBlock
    );
}

#[test]
fn every_flipped_bit_of_a_header_is_refused() {
    let bytes = whole();
    let headers: Vec<usize> = bytes
        .chunks(512)
        .enumerate()
        .filter(|(_, block)| block[257..].starts_with(b"ustar"))
        .map(|(n, _)| n * 512)
        .collect();
    assert!(headers.len() > 15, "{}", headers.len());
    let (mut verifier, mut pushed) = (Verifier::new(), 0);
    for at in headers {
        verifier.push(&bytes[pushed..at]).unwrap();
        pushed = at;
        for bit in 0..512 * 8 {
            let mut block = bytes[at..at + 512].to_vec();
            block[bit / 8] ^= 1 << (bit % 8);
            let refused = verifier.clone().push(&block);
            assert!(refused.is_err(), "bit {bit} of the header at {at}");
        }
    }
}

/// A complete archive preceded by one entry with a handcrafted header.
fn with(kind: u8, name: &[u8], link: &str) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(EntryType::new(kind));
    header.set_size(0);
    header.set_cksum();
    [header.as_bytes().as_slice(), &whole()].concat()
}

#[test]
fn names_that_escape_the_archive_are_refused() {
    for (name, why) in [
        (&b"/etc/passwd"[..], "absolute"),
        (b"../a", "`..` component"),
        (b"segments/../../a", "`..` component"),
        (b"segments/..", "`..` component"),
        (b"./a", "empty or `.` component"),
        (b"a//b", "empty or `.` component"),
        (b"a/", "empty or `.` component"),
        (b"", "empty"),
        (b"\xff", "UTF-8"),
    ] {
        let refused = fault(&with(b'0', name, "")).to_string();
        assert!(refused.contains(why), "{refused}");
    }
}

#[test]
fn only_files_and_directories_are_accepted() {
    for kind in *b"12346 7gKVMDNX" {
        let refused = fault(&with(kind, b"thing", "/etc/passwd"));
        assert!(
            matches!(refused, DefectKind::UnsupportedEntryType { .. }),
            "{}: {refused}",
            char::from(kind)
        );
    }
    assert_eq!(
        verify(with(b'0', b"thing", "").as_slice())
            .unwrap()
            .unrecognized_entries,
        1
    );
    assert_eq!(
        verify(with(b'5', b"thing/", "").as_slice())
            .unwrap()
            .unrecognized_entries,
        1
    );
}

#[test]
fn a_file_that_grew_while_it_was_archived_is_refused() {
    let mut bytes = whole();
    // The first entry is the manifest: two bytes of data, then zeros.
    bytes[512 + 2] = b'x';
    let path = "segments_manifest.json".to_owned();
    assert_eq!(fault(&bytes), DefectKind::NonZeroPadding { path });
    // If the file grew by a whole block, the next block is not a valid header.
    let bytes = whole();
    let grown = [&bytes[..1024], &[b'x'; 512], &bytes[1024..]].concat();
    assert_eq!(fault(&grown), DefectKind::HeaderChecksumMismatch);
}

#[test]
fn sparse_maps_must_be_consistent() {
    let sparse = |pieces: &[(u64, u64)], real: u64, size: u64| {
        let mut header = Header::new_gnu();
        header.set_path("a").unwrap();
        header.set_entry_type(EntryType::GNUSparse);
        header.set_size(size);
        let gnu = header.as_gnu_mut().unwrap();
        gnu.set_real_size(real);
        for (piece, (offset, length)) in gnu.sparse.iter_mut().zip(pieces) {
            piece.set_offset(*offset);
            piece.set_length(*length);
        }
        header.set_cksum();
        let mut verifier = Verifier::new();
        verifier
            .push(header.as_bytes())
            .map_err(|refusal| refusal.kind.to_string())
    };
    sparse(&[(0, 512), (1024, 512), (9000, 0)], 9000, 1024).unwrap();
    for (refused, why) in [
        (
            sparse(&[(0, 512), (1024, 0)], 1024, 1024),
            "size of its data",
        ),
        (sparse(&[(0, 512)], 1024, 512), "end at the end of the file"),
        (sparse(&[(1024, 512), (0, 512)], 1536, 1024), "unordered"),
        (sparse(&[(u64::MAX, 512)], 1, 512), "overflows"),
    ] {
        assert!(refused.clone().unwrap_err().contains(why), "{refused:?}");
    }
}

#[test]
fn pax_headers_name_and_size_the_next_entry() {
    let with_pax = |records: &str| {
        let mut header = Header::new_ustar();
        header.set_path("pax").unwrap();
        header.set_entry_type(EntryType::XHeader);
        header.set_size(records.len() as u64);
        header.set_cksum();
        let mut block = records.as_bytes().to_vec();
        block.resize(512, 0);
        [header.as_bytes().as_slice(), &block, &whole()].concat()
    };
    verify(with_pax("20 mtime=1234567890\n").as_slice()).unwrap();
    assert_eq!(
        verify(with_pax("14 path=other\n").as_slice())
            .unwrap()
            .unrecognized_entries,
        1
    );
    assert_matches!(
        fault(&with_pax("13 path=/etc\n")),
        DefectKind::InvalidName { .. }
    );
    for bad in [
        "14 path=othe\n",
        "x path=a\n",
        "+9 path=a\n",
        "17 linkpath=/etc\n",
        "9 size=x\n",
        "25 GNU.sparse.major=1000\n",
    ] {
        assert!(
            matches!(fault(&with_pax(bad)), DefectKind::InvalidExtendedHeader(_)),
            "{bad}"
        );
    }
}

#[test]
fn verifier_keeps_returning_its_first_error() {
    let mut verifier = Verifier::new();
    let refusal = verifier.push(&[b'x'; 600]).unwrap_err();
    assert_eq!(refusal.kind, DefectKind::HeaderChecksumMismatch);
    assert_eq!(verifier.push(&whole()).unwrap_err(), refusal);
    assert_eq!(verifier.finish().unwrap_err(), refusal);
}

proptest! {
    /// Random input is rejected without a panic.
    #[test]
    fn garbage_is_refused(bytes in prop::collection::vec(any::<u8>(), 0..4096)) {
        prop_assert!(verify(bytes.as_slice()).is_err());
    }
}
