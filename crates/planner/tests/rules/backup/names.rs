//! Tests that times, IDs, hashes and paths each have exactly one valid text form.

use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::VerificationLevel;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use planner::records::backup::layout::BackupFolderEntry;
use planner::time::Utc;
use proptest::prelude::*;

use crate::backup::sample::{at, backup_id};

#[test]
fn backup_id_must_be_a_real_date_in_canonical_form() {
    for text in [
        "20260228T091500Z",
        "20280229T000000Z",
        "20000229T235959Z",
        "19700101T000000Z",
        "99991231T235959Z",
    ] {
        assert_eq!(backup_id(text).to_string(), text);
    }
    for text in [
        "",
        "20260229T091500Z",
        "21000229T091500Z",
        "20260431T091500Z",
        "20261301T091500Z",
        "20260001T091500Z",
        "20260100T091500Z",
        "20260228T241500Z",
        "20260228T096000Z",
        "20260228T091560Z",
        "19691231T235959Z",
        "20260228T091500",
        "20260228T091500z",
        "20260228t091500Z",
        "20260228T0915Z",
        "2026-02-28T09:15:00Z",
        " 20260228T091500Z",
        "20260228T091500Z/",
        "..20260228T091500Z",
        "２０260228T091500Z",
        "20260228T091500Z20260228T091500Z",
    ] {
        let refused = text.parse::<BackupId>().expect_err(text);
        assert!(
            refused.to_string().contains("20260228T091500Z"),
            "{refused}"
        );
    }
}

#[test]
fn hashes_have_one_spelling() {
    let text = "00ff".repeat(16);
    assert_eq!(text.parse::<Sha256>().unwrap().to_string(), text);
    for text in [
        String::new(),
        "00FF".repeat(16),
        "00ff".repeat(15),
        "00ff".repeat(17),
        "00fg".repeat(16),
        format!("{} ", &"00ff".repeat(16)[1..]),
    ] {
        assert!(text.parse::<Sha256>().is_err(), "{text}");
    }
}

#[test]
fn every_path_of_a_backup_is_read_back() {
    let (index, shard, peer) = (CollectionDirectoryIndex(7), ShardId(3), PeerId(81_723));
    let all = [
        (BackupFolderEntry::Plan, "plan.json"),
        (BackupFolderEntry::Manifest, "manifest.json"),
        (BackupFolderEntry::Tombstone, "tombstone.json"),
        (BackupFolderEntry::Pin, "pin.json"),
        (
            BackupFolderEntry::ShardFile(index, shard, peer),
            "c007/s3-81723.shard",
        ),
        (
            BackupFolderEntry::UploadResult(index, shard, peer),
            "parts/c007-s3-81723.json",
        ),
        (
            BackupFolderEntry::Verification(VerificationLevel::L2, at("2026-02-28T09:15:00Z")),
            "proofs/l2-20260228T091500Z.json",
        ),
        (
            BackupFolderEntry::ShardFile(CollectionDirectoryIndex(1000), shard, peer),
            "c1000/s3-81723.shard",
        ),
    ];
    for (entry, path) in all {
        assert_eq!(entry.path(), path);
        assert_eq!(BackupFolderEntry::from_path(path), Some(entry));
    }
    for path in [
        "",
        "/plan.json",
        "./plan.json",
        "../20260228T091500Z/plan.json",
        "c007/../c007/s3-81723.shard",
        "c7/s3-81723.shard",
        "c0007/s3-81723.shard",
        "c+07/s3-81723.shard",
        "c007/s03-81723.shard",
        "c007/s3-+81723.shard",
        "c007/s3-81723.shard.partial",
        "c007/s3-99999999999999999999.shard",
        "c007/s-1-81723.shard",
        "c007/x/s3-81723.shard",
        "parts/c007-s3-81723.json/",
        "parts/.c007-s3-81723.json",
        "proofs/l3-20260228T091500Z.json",
        "proofs/l2-20260229T091500Z.json",
        "manifest.json\0",
        "Manifest.json",
    ] {
        assert_eq!(BackupFolderEntry::from_path(path), None, "{path:?}");
    }
}

proptest! {
    #[test]
    fn times_are_read_back(seconds in 0..=Utc::MAX.unix_seconds()) {
        let ours = Utc::from_unix(seconds).unwrap();
        prop_assert_eq!(BackupId::from_time(ours).to_string().parse::<BackupId>().unwrap(), BackupId::from_time(ours));
        let json = serde_json::to_string(&ours).unwrap();
        prop_assert_eq!(serde_json::from_str::<Utc>(&json).unwrap(), ours);
    }

    #[test]
    fn names_sort_by_time(a in 0..=Utc::MAX.unix_seconds(), b in 0..=Utc::MAX.unix_seconds()) {
        let [x, y] = [a, b].map(|s| BackupId::from_time(Utc::from_unix(s).unwrap()));
        prop_assert_eq!(x.cmp(&y), x.to_string().cmp(&y.to_string()));
    }

    #[test]
    fn parsed_paths_round_trip(path in "[c./s0-9-]{1,14}(\\.shard|\\.json)?") {
        if let Some(entry) = BackupFolderEntry::from_path(&path) {
            prop_assert_eq!(entry.path(), path);
        }
    }
}

#[test]
fn times_are_unix_times() {
    for (text, seconds) in [
        ("1970-01-01T00:00:00Z", 0),
        ("2001-09-09T01:46:40Z", 1_000_000_000),
        ("9999-12-31T23:59:59Z", Utc::MAX.unix_seconds()),
    ] {
        assert_eq!(at(text).unix_seconds(), seconds);
        assert_eq!(at(text).to_string(), text);
    }
}
