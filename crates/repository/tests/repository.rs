//! Round-trip, repair and prune tests, cross-checked with restic itself.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests may fail loudly"
)]

mod common;
#[path = "repository/keys.rs"]
mod keys;
#[path = "repository/size.rs"]
mod size;

use std::assert_matches;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use repository::{
    Error, Files as _, Id, Kind, Node, OPEN, Patience, Pruned, Repository, Snapshot, Written,
};
use tempfile::TempDir;

use self::common::{Disturbed, Folder, noise, restic};

const MIB: usize = 1024 * 1024;

fn open(dir: &Path) -> Arc<Repository> {
    Arc::new(Repository::open(Arc::new(Folder(dir.to_owned())), OPEN).unwrap())
}

fn write(to: &Arc<Repository>, content: &[u8]) -> Written {
    let mut writer = to.write().unwrap();
    // Use an odd write size, so that writes do not align with chunk boundaries.
    for piece in content.chunks(70_001) {
        writer.push(piece).unwrap();
    }
    writer.finish("shard.snapshot").unwrap()
}

fn read(from: &Arc<Repository>, tree: Id) -> Result<Vec<u8>, Error> {
    let mut reader = from.read(tree)?;
    let (mut content, mut buffer) = (Vec::new(), vec![0; 300_007]);
    loop {
        match reader.read(&mut buffer)? {
            0 => break,
            length => content.extend_from_slice(&buffer[..length]),
        }
    }
    assert_eq!(content.len() as u64, reader.size());
    Ok(content)
}

fn about(tag: &str) -> Snapshot {
    Snapshot {
        time: "2026-02-28T09:15:00Z".parse().unwrap(),
        hostname: "cluster".to_owned(),
        tags: vec![tag.to_owned()],
    }
}

fn keep(of: &Arc<Repository>, tag: &str, tree: Id) -> Id {
    let shard = Node::Written("shard-0".to_owned(), tree);
    let root = vec![
        Node::File("cluster.json".to_owned(), b"{}".to_vec()),
        Node::Folder("collections".to_owned(), vec![shard]),
    ];
    of.keep(about(tag), root, false).unwrap()
}

#[test]
fn a_written_file_is_readable_by_other_instances_and_by_restic() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    for content in [Vec::new(), noise(1, 1), noise(2, 40 * MIB)] {
        let written = write(&ours, &content);
        assert!(read(&open(dir.path()), written.tree).unwrap() == content);
    }
    let content = noise(3, 9 * MIB);
    let written = write(&ours, &content);
    keep(&ours, "20260228T091500Z", written.tree);
    let Some(found) = restic(dir.path(), &["snapshots", "--json"]) else {
        return;
    };
    let found = String::from_utf8(found.stdout).unwrap();
    assert!(found.contains("20260228T091500Z"), "{found}");
    let file = "/collections/shard-0/shard.snapshot";
    let dumped = restic(dir.path(), &["dump", "latest", file]).unwrap();
    assert!(dumped.stdout == content);
    restic(dir.path(), &["check", "--read-data"]).unwrap();
}

#[test]
fn existing_data_is_deduplicated() {
    let dir = TempDir::new().unwrap();
    let mut content = noise(4, 60 * MIB);
    let first = write(&open(dir.path()), &content);
    assert!(first.added >= 60 * MIB as u64);
    let again = write(&open(dir.path()), &content);
    assert_eq!((again.tree, again.added), (first.tree, 0));
    // Insert 100 bytes in the middle, which shifts everything after them.
    content.splice(30 * MIB..30 * MIB, noise(5, 100));
    let changed = write(&open(dir.path()), &content);
    assert!(changed.added < 5 * MIB as u64, "{changed:?}");
    assert!(read(&open(dir.path()), changed.tree).unwrap() == content);
}

#[test]
fn concurrent_creators_all_open_the_same_repository() {
    let dir = TempDir::new().unwrap();
    let at = dir.path();
    let written = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..6)
            .map(|n| scope.spawn(move || (n, write(&open(at), &noise(n, MIB)))))
            .collect();
        let written = threads.into_iter().map(|thread| thread.join().unwrap());
        written.collect::<Vec<_>>()
    });
    let later = open(dir.path());
    for (n, written) in written {
        assert!(read(&later, written.tree).unwrap() == noise(n, MIB));
    }
    assert_eq!(fs::read_dir(dir.path().join("keys")).unwrap().count(), 2);
}

#[test]
fn a_wrong_password_is_reported_and_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let files = Arc::new(Folder(dir.path().to_owned()));
    let ours = Arc::new(Repository::open(files.clone(), "correct horse").unwrap());
    let written = write(&ours, &noise(6, 10));
    for wrong in [OPEN, "", "battery staple"] {
        let error = Repository::open(files.clone(), wrong).err();
        assert_matches!(error, Some(Error::Password { .. }));
    }
    let again = Arc::new(Repository::open(files, "correct horse").unwrap());
    assert!(read(&again, written.tree).unwrap() == noise(6, 10));
}

#[test]
fn every_corrupt_pack_is_detected_without_false_positives() {
    let dir = TempDir::new().unwrap();
    let content = noise(7, 3 * MIB);
    let written = write(&open(dir.path()), &content);
    let other = write(&open(dir.path()), &noise(8, MIB));
    let packs = Folder(dir.path().to_owned()).list(Kind::Pack).unwrap();
    let mut found = 0;
    for (pack, _) in packs {
        let at = dir.path().join(Kind::Pack.path(pack));
        let before = fs::read(&at).unwrap();
        let mut flipped = before.clone();
        flipped[before.len() / 3] ^= 1;
        for damage in [Some(flipped), Some(before[..10].to_vec()), None] {
            match damage {
                Some(damage) => fs::write(&at, damage).unwrap(),
                None => fs::remove_file(&at).unwrap(),
            }
            let fresh = open(dir.path());
            let (one, two) = (read(&fresh, written.tree), read(&fresh, other.tree));
            let bad = [one, two].into_iter().filter_map(Result::err);
            for error in bad {
                assert_matches!(error, Error::Damaged { .. });
                found += 1;
            }
        }
        fs::write(&at, before).unwrap();
    }
    // Two files, each with a data pack and a tree pack, and each pack is corrupted in three ways.
    assert_eq!(found, 12);
    assert!(read(&open(dir.path()), written.tree).unwrap() == content);
}

#[test]
fn no_snapshot_is_created_if_a_chunk_is_missing() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let written = write(&ours, &noise(9, 2 * MIB));
    for (index, _) in Folder(dir.path().to_owned()).list(Kind::Index).unwrap() {
        fs::remove_file(dir.path().join(Kind::Index.path(index))).unwrap();
    }
    let kept = ours.keep(
        about("a"),
        vec![Node::Written("shard-0".to_owned(), written.tree)],
        false,
    );
    assert_matches!(kept, Err(Error::Damaged { .. }));
    assert!(ours.snapshots().unwrap().is_empty());
}

fn later(hours: i64) -> Timestamp {
    Timestamp::now() + SignedDuration::from_hours(hours)
}

fn prune(of: &Arc<Repository>, hours: i64) -> Pruned {
    of.prune(later(hours), Patience::default()).unwrap()
}

fn size(dir: &Path) -> u64 {
    let packs = Folder(dir.to_owned()).list(Kind::Pack).unwrap();
    packs.iter().map(|(_, size)| size).sum()
}

#[test]
fn unreferenced_packs_are_deleted_in_two_phases_and_needed_ones_never() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let (kept, gone) = (noise(10, 5 * MIB), noise(11, 20 * MIB));
    let (first, second) = (write(&ours, &kept), write(&ours, &gone));
    keep(&ours, "kept", first.tree);
    let forgotten = keep(&ours, "gone", second.tree);
    ours.forget(forgotten).unwrap();
    let full = size(dir.path());
    // Recent packs are not marked, even though their snapshot is gone.
    assert_eq!(prune(&ours, 1), Pruned::default());
    assert!(prune(&ours, 25).marked > 0);
    assert_eq!(prune(&ours, 72).removed, 0);
    assert!(size(dir.path()) >= full);
    assert!(prune(&ours, 25 + 49).removed > 0);
    assert!(
        size(dir.path()) < full / 2,
        "{} of {full}",
        size(dir.path())
    );
    assert!(read(&open(dir.path()), first.tree).unwrap() == kept);
    restic(dir.path(), &["check", "--read-data"]);
    let left = ours.snapshots().unwrap();
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].1.tags, ["kept"]);
}

#[test]
fn partly_needed_packs_are_repacked() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let mut content = noise(14, 12 * MIB);
    let first = write(&ours, &content);
    // Only one or two chunks in the middle remain in use.
    content.drain(..5 * MIB);
    content.truncate(3 * MIB);
    let second = write(&ours, &content);
    let gone = keep(&ours, "first", first.tree);
    keep(&ours, "second", second.tree);
    ours.forget(gone).unwrap();
    let full = size(dir.path());
    assert!(
        ours.prune_in_place(later(25), Patience::default())
            .unwrap()
            .marked
            > 0
    );
    assert_eq!(size(dir.path()), full);
    prune(&ours, 25);
    prune(&ours, 80);
    assert!(size(dir.path()) < 6 * MIB as u64, "{}", size(dir.path()));
    assert!(read(&open(dir.path()), second.tree).unwrap() == content);
    restic(dir.path(), &["check", "--read-data"]);
}

#[test]
fn a_backup_overtaken_by_a_prune_succeeds_on_retry() {
    let dir = TempDir::new().unwrap();
    let slow = open(dir.path());
    let content = noise(12, 3 * MIB);
    let written = write(&slow, &content);
    prune(&open(dir.path()), 25);
    // The packs are marked for deletion: they are still readable, but a new snapshot must not reference them.
    let root = || vec![Node::Written("shard-0".to_owned(), written.tree)];
    assert!(slow.keep(about("a"), root(), false).is_err());
    assert!(read(&slow, written.tree).unwrap() == content);
    let again = write(&slow, &content);
    assert_eq!(again.tree, written.tree);
    slow.keep(about("a"), root(), false).unwrap();
    prune(&open(dir.path()), 80);
    assert!(read(&open(dir.path()), again.tree).unwrap() == content);
}

#[test]
fn a_removed_snapshot_can_be_recreated_from_marked_packs() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let content = noise(15, 3 * MIB);
    let written = write(&ours, &content);
    let gone = keep(&ours, "a", written.tree);
    ours.forget(gone).unwrap();
    prune(&ours, 25);
    let root = vec![Node::Written("shard-0".to_owned(), written.tree)];
    ours.keep(about("a"), root, true).unwrap();
    prune(&ours, 80);
    prune(&ours, 160);
    assert!(read(&open(dir.path()), written.tree).unwrap() == content);
}

#[test]
fn losing_any_single_file_except_a_pack_loses_no_data() {
    let damages: [fn(&Path); 3] = [
        |at| fs::remove_file(at).unwrap(),
        |at| fs::write(at, &fs::read(at).unwrap()[..10]).unwrap(),
        |at| {
            let mut bytes = fs::read(at).unwrap();
            bytes[40] ^= 1;
            fs::write(at, bytes).unwrap();
        },
    ];
    let content = noise(16, MIB);
    for kind in [Kind::Config, Kind::Key, Kind::Index, Kind::Snapshot] {
        for damage in damages {
            let dir = TempDir::new().unwrap();
            let before = open(dir.path());
            let tree = write(&before, &content).tree;
            keep(&before, "a", tree);
            // The prune merges everything into a single index file.
            prune(&before, 1);
            let files = Folder(dir.path().to_owned());
            let (id, _) = files.list(kind).unwrap()[0];
            damage(&dir.path().join(kind.path(id)));

            let wrong = Repository::open(Arc::new(Folder(dir.path().to_owned())), "wrong");
            assert!(matches!(wrong, Err(Error::Password { .. })), "{kind:?}");
            let ours = open(dir.path());
            assert!(read(&ours, tree).unwrap() == content, "{kind:?}");
            ours.mend().unwrap();
            assert_eq!(ours.mend().unwrap(), [""; 0]);
            assert_eq!(files.list(Kind::Key).unwrap().len(), 2);
            if ours.snapshots().unwrap().is_empty() {
                keep(&ours, "a", tree);
            }
            if kind == Kind::Snapshot && files.read(kind, id).unwrap().is_some() {
                // A corrupt snapshot could reference anything, so pruning fails until an operator removes it.
                write(&ours, &noise(17, MIB));
                let refused = ours.prune(later(25), Patience::default()).unwrap_err();
                assert_eq!(
                    files.list(Kind::Index).unwrap().len(),
                    1,
                    "index files are still compacted"
                );
                assert!(refused.to_string().contains(&kind.path(id)), "{refused}");
                files.remove(kind, id).unwrap();
            }
            prune(&ours, 25);
            prune(&ours, 80);
            assert!(
                read(&open(dir.path()), tree).unwrap() == content,
                "{kind:?}"
            );
            restic(dir.path(), &["check", "--read-data"]);
        }
    }
}

#[test]
fn the_configuration_of_another_repository_is_not_overwritten() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    write(&ours, &noise(17, 10));
    fs::remove_dir_all(dir.path()).unwrap();
    let theirs = open(dir.path());
    write(&theirs, &noise(18, 10));
    assert_matches!(ours.mend(), Err(Error::Password { .. }));
    assert!(theirs.is_still_there().unwrap());
}

#[test]
fn a_span_is_reused_until_its_pack_is_gone() {
    let dir = TempDir::new().unwrap();
    let (ours, content) = (open(dir.path()), noise(19, 3 * MIB));
    let mut first = ours.write().unwrap();
    first.push(&content).unwrap();
    let span = first.end_span().unwrap();
    first.finish("a").unwrap();
    let mut second = ours.write().unwrap();
    assert!(second.may_reuse(&span));
    second.push(b"before").unwrap();
    second.reuse(&span).unwrap();
    second.push(b"after").unwrap();
    let tree = second.finish("b").unwrap().tree;
    assert!(read(&ours, tree).unwrap() == [b"before", &content[..], b"after"].concat());

    let packs = Folder(dir.path().to_owned()).list(Kind::Pack).unwrap();
    let largest = Kind::Pack.path(packs.iter().max_by_key(|(_, size)| *size).unwrap().0);
    fs::remove_file(dir.path().join(&largest)).unwrap();
    assert_eq!(open(dir.path()).mend().unwrap(), [largest]);
    assert!(!ours.write().unwrap().may_reuse(&span));
}

#[test]
fn verification_skips_recently_verified_chunks() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let verify = |file: Written, within| {
        let mut reader = ours.read_unverified(file.tree, file.size, within)?;
        while reader.read(&mut vec![0; MIB])? > 0 {}
        Ok::<_, Error>(reader.size())
    };
    let first = write(&ours, &noise(20, 12 * MIB));
    assert_eq!(verify(first, Duration::MAX).unwrap(), first.size);
    assert_eq!(verify(first, Duration::MAX).unwrap(), 0);
    let longer = write(&ours, &noise(20, 13 * MIB));
    let new = verify(longer, Duration::MAX).unwrap();
    assert!((MIB as u64..=5 * MIB as u64).contains(&new), "{new}");
    assert_eq!(verify(first, Duration::ZERO).unwrap(), first.size);
    assert_eq!(verify(longer, Duration::MAX).unwrap(), 0, "still verified");
    assert!(verify(Written { size: 1, ..first }, Duration::MAX).is_err());
}

/// Creates a backup of `content` that needs only a third of its data pack.
fn partly_needed(dir: &Path, content: &[u8]) -> Id {
    let ours = open(dir);
    let mut mixed = ours.write().unwrap();
    mixed.push(content).unwrap();
    mixed.end_span().unwrap();
    mixed.push(&noise(22, MIB)).unwrap();
    mixed.finish("a").unwrap();
    let tree = write(&ours, content).tree;
    keep(&ours, "a", tree);
    tree
}

#[test]
fn a_prune_that_stalls_for_days_at_any_step_does_not_harm_later_backups() {
    let (content, wanted_again) = (noise(21, MIB / 2), noise(22, MIB));
    for step in 0.. {
        let dir = TempDir::new().unwrap();
        let tree = partly_needed(dir.path(), &content);
        let (at, left) = (dir.path().to_owned(), AtomicI32::new(step));
        let (made, backup) = std::sync::mpsc::channel();
        // During the stall, another task backs up data that the stalled prune considers garbage, and also prunes.
        let hang = move || {
            if left.fetch_sub(1, Ordering::Relaxed) == 0 {
                let other = open(&at);
                let tree = write(&other, &noise(22, MIB)).tree;
                keep(&other, "b", tree);
                prune(&other, 90);
                prune(&other, 160);
                made.send(tree)?;
            }
            Ok(())
        };
        let slow = Disturbed(Folder(dir.path().to_owned()), hang);
        let slow = Arc::new(Repository::open(Arc::new(slow), OPEN).unwrap());
        prune(&slow, 25);
        prune(&slow, 80);
        let Ok(second) = backup.try_recv() else {
            assert!(step > 8, "{step}");
            break;
        };
        for hours in [170, 240, 320] {
            let ours = open(dir.path());
            assert!(read(&ours, tree).unwrap() == content, "{step}");
            assert!(read(&ours, second).unwrap() == wanted_again, "{step}");
            ours.mend().unwrap();
            prune(&ours, hours);
        }
    }
}

#[test]
fn a_prune_killed_at_any_step_deletes_nothing_that_is_needed() {
    let content = noise(21, MIB / 2);
    for changes in 0.. {
        let dir = TempDir::new().unwrap();
        let tree = partly_needed(dir.path(), &content);
        let (ours, left) = (open(dir.path()), AtomicI32::new(changes));
        let kill = move || match left.fetch_sub(1, Ordering::Relaxed) {
            1.. => Ok(()),
            _ => Err("killed".into()),
        };
        let dying = Disturbed(Folder(dir.path().to_owned()), kill);
        let dying = Repository::open(Arc::new(dying), OPEN).unwrap();
        let mut hours = [25, 80].into_iter();
        let survived = hours.all(|hours| dying.prune(later(hours), Patience::default()).is_ok());
        assert!(
            read(&open(dir.path()), tree).unwrap() == content,
            "{changes}"
        );
        prune(&ours, 160);
        prune(&ours, 240);
        assert!(
            read(&open(dir.path()), tree).unwrap() == content,
            "{changes}"
        );
        if survived {
            assert!(changes > 8 && size(dir.path()) < MIB as u64, "{changes}");
            break;
        }
    }
}

#[test]
fn the_next_backup_uploads_lost_chunks_again() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let content = noise(13, 20 * MIB);
    let written = write(&ours, &content);
    keep(&ours, "a", written.tree);
    let packs = Folder(dir.path().to_owned()).list(Kind::Pack).unwrap();
    let (largest, _) = packs.iter().max_by_key(|(_, size)| *size).unwrap();
    fs::remove_file(dir.path().join(Kind::Pack.path(*largest))).unwrap();
    let error = read(&ours, written.tree).unwrap_err();
    assert_matches!(error, Error::Damaged { .. });
    let again = write(&ours, &content);
    assert!(again.added > 5 * MIB as u64, "{again:?}");
    // The new upload also repairs the older backup.
    assert!(read(&open(dir.path()), written.tree).unwrap() == content);
    // After pruning, the index lists the replacement pack and no longer the lost one.
    prune(&ours, 25);
    prune(&ours, 80);
    assert!(read(&open(dir.path()), written.tree).unwrap() == content);
    restic(dir.path(), &["check", "--read-data"]);
}

#[test]
fn a_far_future_timestamp_does_not_keep_a_pack() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    write(&ours, &noise(23, 10));
    assert_eq!(prune(&ours, 10_000).marked, 2);
    assert_eq!(prune(&ours, 1).removed, 0);
    assert_eq!(prune(&ours, 48).removed, 0);
    assert_eq!(prune(&ours, 50).removed, 2);
}

#[test]
fn a_lock_stops_restic_prune() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    write(&ours, &noise(24, 10));
    ours.mend().unwrap();
    open(dir.path()).mend().unwrap();
    assert_eq!(fs::read_dir(dir.path().join("locks")).unwrap().count(), 1);
    if restic(dir.path(), &["unlock"]).is_none() {
        return;
    }
    let full = size(dir.path());
    let pruned = std::process::Command::new("restic")
        .args(["--no-cache", "prune", "--repo"])
        .arg(dir.path())
        .env("RESTIC_PASSWORD", OPEN)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&pruned.stderr);
    assert!(
        !pruned.status.success() && stderr.contains("already locked"),
        "{stderr}"
    );
    assert_eq!(size(dir.path()), full);
}
