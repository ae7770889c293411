//! Tests that the file check detects corruption, and does not mistake read errors for it.

use planner::records::backup::BackupManifest;

use super::sample;
use super::{Bench, LONG, SHORT, bench};
use crate::backup::check_files::{FileCheckSummary, check};
use crate::store::testing::{Fault, Gate};
use crate::store::{Op, sha256};
use archive::testing::small;

const FILE: &str = "c000/s0-1.shard";

/// A backup manifest that lists a single shard file with these contents.
fn of(bytes: &[u8]) -> BackupManifest {
    let mut manifest = sample::manifest();
    let file = &mut manifest.collections[0].files[0];
    (file.bytes, file.sha256) = (bytes.len() as u64, Some(sha256(bytes)));
    manifest
}

#[track_caller]
fn wrong(checked: &FileCheckSummary, expected: &str) {
    let FileCheckSummary {
        intact_count,
        intact_bytes,
        corrupt,
        unreadable,
    } = checked;
    assert_eq!(
        (*intact_count, *intact_bytes, unreadable.len()),
        (0, 0, 0),
        "{checked:?}"
    );
    assert!(
        corrupt.len() == 1 && corrupt[0].contains(expected),
        "{checked:?}"
    );
}

#[tokio::test]
async fn missing_or_corrupt_file_is_detected() {
    let bench = bench(LONG);
    let bytes = small(700_000);
    let manifest = of(&bytes);
    wrong(
        &check(&bench.backup_store, &manifest).await,
        "the file is missing",
    );
    bench.lay(FILE, &bytes);
    let checked = check(&bench.backup_store, &manifest).await;
    assert_eq!(
        (checked.intact_count, checked.intact_bytes),
        (1, bytes.len() as u64)
    );
    assert!(checked.corrupt.is_empty() && checked.unreadable.is_empty());

    let mut other = bytes.clone();
    other[100_000] ^= 1;
    for changed in [
        &bytes[..bytes.len() - 1],
        &other,
        &[&bytes, &b"x"[..]].concat(),
    ] {
        bench.lay(FILE, changed);
        wrong(
            &check(&bench.backup_store, &manifest).await,
            "the manifest lists",
        );
    }
    // The bytes match the manifest, but are not a complete archive.
    let cut = &bytes[..bytes.len() - 512];
    bench.lay(FILE, cut);
    wrong(
        &check(&bench.backup_store, &of(cut)).await,
        "not a complete shard snapshot",
    );
}

fn unread(checked: &FileCheckSummary, expected: &str) {
    assert_eq!(
        (checked.intact_count, checked.corrupt.len()),
        (0, 0),
        "{checked:?}"
    );
    let unreadable = &checked.unreadable;
    assert!(
        unreadable.len() == 1 && unreadable[0].contains(expected),
        "{checked:?}"
    );
}

async fn with(
    bench: &Bench,
    manifest: &BackupManifest,
    fault: Fault,
    first: bool,
) -> FileCheckSummary {
    match first {
        true => bench.store.inject(Op::Read, fault),
        false => {
            bench.store.inject_piece(Fault::Pass);
            bench.store.inject_piece(fault);
        }
    }
    check(&bench.backup_store, manifest).await
}

#[tokio::test]
async fn read_error_is_not_corruption_and_does_not_hang() {
    let bench = bench(SHORT);
    let bytes = small(700_000);
    let manifest = of(&bytes);
    bench.lay(FILE, &bytes);
    for first in [true, false] {
        let checked = with(&bench, &manifest, Fault::ErrorBefore, first).await;
        unread(&checked, "is the volume mounted and healthy?");
        let gate = Gate::default();
        let checked = with(&bench, &manifest, Fault::Hang(gate.clone()), first).await;
        unread(&checked, "has hung for");
        gate.open();
        bench.until_free().await;
    }
    assert_eq!(check(&bench.backup_store, &manifest).await.intact_count, 1);
}
