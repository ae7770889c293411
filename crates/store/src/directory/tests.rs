//! Tests the directory store with the conformance suite and with unexpected directory contents.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::*;
use crate::MAX_LISTED_KEYS;
use crate::testing::{conformance, key};

fn temp_store() -> (TempDir, DirectoryStore) {
    let dir = TempDir::new().unwrap();
    let store = DirectoryStore::new(dir.path().join("snapshots/.cluster"));
    (dir, store)
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[test]
fn conforms() {
    conformance::suite(|| {
        let dir = TempDir::new().unwrap();
        Box::new(move || Arc::new(DirectoryStore::new(dir.path().join("store"))))
    });
}

#[test]
fn creates_group_readable_files_and_leaves_no_temporaries() {
    let (_dir, store) = temp_store();
    assert_eq!(
        DirectoryStore::open(store.path())
            .unwrap()
            .list(&Prefix::root())
            .unwrap(),
        []
    );
    assert!(
        !store.path().exists(),
        "reading must not create the directory"
    );
    assert_eq!(
        store
            .create(&key("generations/000001/claim.json"), b"1")
            .unwrap(),
        CreateOutcome::OursStored
    );
    store.put(&key("members/a.json"), b"1").unwrap();
    let mode = |path: &str| {
        fs::metadata(store.path().join(path))
            .unwrap()
            .permissions()
            .mode()
    };
    // The umask can only remove permission bits, so check that there are no extra ones.
    assert_eq!(mode("") & !0o750 & 0o777, 0);
    assert_eq!(mode("generations/000001/claim.json") & !0o640 & 0o777, 0);
    assert_eq!(mode("generations/000001/claim.json") & 0o600, 0o600);
    assert_eq!(
        names(&store.path().join("generations/000001")),
        ["claim.json"]
    );
    assert_eq!(names(&store.path().join("members")), ["a.json"]);
}

#[test]
fn a_file_in_place_of_a_directory_is_reported() {
    let (dir, store) = temp_store();
    fs::write(dir.path().join("snapshots"), "").unwrap();
    let error = DirectoryStore::open(store.path()).unwrap_err();
    assert_matches!(error, StoreError::NotADirectory { .. });
    let (_dir, store) = temp_store();
    assert_eq!(
        store.create(&key("members"), b"1").unwrap(),
        CreateOutcome::OursStored
    );
    for error in [
        store.read(&key("members/a")).map(drop).unwrap_err(),
        store.create(&key("members/a"), b"1").map(drop).unwrap_err(),
        store.put(&key("members/a"), b"1").unwrap_err(),
        store.remove(&key("members/a")).map(drop).unwrap_err(),
    ] {
        assert_matches!(error, StoreError::NotADirectory { .. });
        assert!(
            error.to_string().contains("/members is not a directory"),
            "{error}"
        );
    }
}

#[test]
fn links_are_refused_everywhere_below_and_at_the_root() {
    let (dir, store) = temp_store();
    let elsewhere = dir.path().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    fs::write(elsewhere.join("a.json"), "theirs").unwrap();
    assert_eq!(
        store.create(&key("identity.json"), b"1").unwrap(),
        CreateOutcome::OursStored
    );
    symlink(&elsewhere, store.path().join("members")).unwrap();
    symlink(elsewhere.join("a.json"), store.path().join("link.json")).unwrap();
    let error = store.read(&key("members/a.json")).unwrap_err();
    assert_matches!(error, StoreError::NotADirectory { .. });
    let error = store.put(&key("members/b.json"), b"1").unwrap_err();
    assert_matches!(error, StoreError::NotADirectory { .. });
    for error in [
        store.read(&key("link.json")).map(drop).unwrap_err(),
        store.create(&key("link.json"), b"1").map(drop).unwrap_err(),
        store.list(&Prefix::root()).map(drop).unwrap_err(),
    ] {
        assert_matches!(error, StoreError::NotAFile { .. });
    }
    assert_eq!(names(&elsewhere), ["a.json"]);

    let linked = dir.path().join("linked");
    symlink(store.path(), &linked).unwrap();
    for root in [linked.clone(), linked.join("")] {
        let error = DirectoryStore::open(&root).unwrap_err();
        assert_matches!(error, StoreError::NotADirectory { .. });
    }
    let dangling = dir.path().join("dangling");
    symlink(dir.path().join("nowhere"), &dangling).unwrap();
    let error = DirectoryStore::new(&dangling)
        .put(&key("a"), b"1")
        .unwrap_err();
    assert_matches!(error, StoreError::NotADirectory { .. });
    assert!(!dir.path().join("nowhere").exists());
}

#[test]
fn special_files_are_rejected_without_hanging() {
    let (_dir, store) = temp_store();
    store.put(&key("members/a.json"), b"1").unwrap();
    fs::create_dir(store.path().join("claim.json")).unwrap();
    nix::unistd::mkfifo(&store.path().join("fifo.json"), Mode::S_IRWXU).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(store.path().join("socket.json")).unwrap();
    for name in ["claim.json", "fifo.json", "socket.json"] {
        let error = store.read(&key(name)).unwrap_err();
        assert!(
            matches!(error, StoreError::NotAFile { .. }),
            "{name}: {error:?}"
        );
        assert!(error.to_string().contains(name), "{error}");
        let error = store.create(&key(name), b"1").unwrap_err();
        assert!(
            matches!(error, StoreError::NotAFile { .. }),
            "{name}: {error:?}"
        );
    }
    let error = store.put(&key("claim.json"), b"1").unwrap_err();
    assert_matches!(error, StoreError::NotAFile { .. });
    let error = store.remove(&key("claim.json")).unwrap_err();
    assert_matches!(error, StoreError::NotAFile { .. });
    assert_eq!(
        names(store.path()),
        ["claim.json", "fifo.json", "members", "socket.json"]
    );
}

#[test]
fn oversized_files_are_rejected_and_truncated_ones_returned_unchanged() {
    let (_dir, store) = temp_store();
    store.put(&key("a"), b"1").unwrap();
    fs::write(store.path().join("big"), vec![0; MAX_RECORD_BYTES + 1]).unwrap();
    fs::write(store.path().join("cut"), "{\"tok").unwrap();
    let error = store.read(&key("big")).unwrap_err();
    assert!(
        error.to_string().contains("/big has 65537 bytes"),
        "{error}"
    );
    assert_matches!(
        store.create(&key("big"), b"1"),
        Err(StoreError::TooLarge { .. })
    );
    assert_eq!(
        store.read(&key("cut")).unwrap().as_deref(),
        Some(&b"{\"tok"[..])
    );
    assert_eq!(
        store.create(&key("cut"), b"1").unwrap(),
        CreateOutcome::OtherExists(b"{\"tok".to_vec())
    );
    assert_eq!(
        fs::metadata(store.path().join("big")).unwrap().len(),
        MAX_RECORD_BYTES as u64 + 1
    );
}

#[test]
fn foreign_names_are_ignored_and_too_many_keys_are_an_error() {
    let (_dir, store) = temp_store();
    store.put(&key("members/a"), b"1").unwrap();
    fs::write(store.path().join(".nfs0001"), "").unwrap();
    fs::write(store.path().join("read me.txt"), "").unwrap();
    fs::create_dir_all(store.path().join("lost+found")).unwrap();
    fs::create_dir_all(store.path().join("1/2/3/4/5/6/7/8/9")).unwrap();
    fs::write(store.path().join("1/2/3/4/5/6/7/8/9/x"), "").unwrap();
    assert_eq!(store.list(&Prefix::root()).unwrap(), [key("members/a")]);
    for n in 0..MAX_LISTED_KEYS {
        fs::write(store.path().join(format!("members/{n}")), "").unwrap();
    }
    let error = store.list(&Prefix::root()).unwrap_err();
    assert_matches!(error, StoreError::ListingTooLong { .. });
    fs::remove_file(store.path().join("members/0")).unwrap();
    assert_eq!(store.list(&Prefix::root()).unwrap().len(), MAX_LISTED_KEYS);
}

#[test]
fn leftovers_of_a_killed_writer_are_ignored_and_swept_when_stale() {
    let (_dir, store) = temp_store();
    store.put(&key("members/a"), b"1").unwrap();
    let members = store.path().join("members");
    let leave = |name: &str, age: Duration| {
        let file = fs::File::create(members.join(name)).unwrap();
        file.set_modified(SystemTime::now() - age).unwrap();
    };
    let (young, hour) = (Duration::from_secs(60), Duration::from_secs(3700));
    let id = |n: u8| uuid::Uuid::from_bytes([n; 16]).simple().to_string();
    leave(&format!(".entrypoint-{}.tmp", id(1)), young);
    leave(&format!(".entrypoint-{}.tmp", id(2)), hour);
    leave(".entrypoint-mine.tmp", hour);
    leave(".somebody.tmp", hour);
    assert_eq!(store.list(&Prefix::root()).unwrap(), [key("members/a")]);
    // Each store instance sweeps a directory only on its first write, so only a new instance removes the stale file.
    store.put(&key("members/a"), b"2").unwrap();
    assert_eq!(names(&members).len(), 5);
    DirectoryStore::new(store.path())
        .put(&key("members/a"), b"3")
        .unwrap();
    let young = format!(".entrypoint-{}.tmp", id(1));
    assert_eq!(
        names(&members),
        [&young, ".entrypoint-mine.tmp", ".somebody.tmp", "a"]
    );
}

#[test]
fn the_stored_bytes_decide_the_outcome_not_the_return_code() {
    let failed = |errno: Errno| link_error(Op::Create, "/p", errno);
    let judge = |linked, seen: Result<Option<&[u8]>, StoreError>| {
        create_outcome(
            "/p",
            b"ours",
            linked,
            || Ok(()),
            seen.map(|seen| seen.map(<[u8]>::to_vec)),
        )
    };
    // The stored bytes determine which writer won, regardless of what link(2) returned.
    assert_eq!(
        judge(Err(failed(Errno::EIO)), Ok(Some(b"ours"))).unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(
        judge(Err(failed(Errno::EEXIST)), Ok(Some(b"ours"))).unwrap(),
        CreateOutcome::OursStored
    );
    let theirs = CreateOutcome::OtherExists(b"theirs".to_vec());
    assert_eq!(judge(Ok(()), Ok(Some(b"theirs"))).unwrap(), theirs);
    assert_eq!(
        judge(Err(failed(Errno::EEXIST)), Ok(Some(b"theirs"))).unwrap(),
        theirs
    );
    // If the key is absent, an explicit refusal is a definite failure and any other result is indeterminate.
    assert!(judge(Ok(()), Ok(None)).unwrap_err().may_have_succeeded());
    assert!(
        judge(Err(failed(Errno::EIO)), Ok(None))
            .unwrap_err()
            .may_have_succeeded()
    );
    assert!(
        judge(Err(failed(Errno::EEXIST)), Ok(None))
            .unwrap_err()
            .may_have_succeeded()
    );
    assert!(
        !judge(Err(failed(Errno::EROFS)), Ok(None))
            .unwrap_err()
            .may_have_succeeded()
    );
    for errno in [Errno::EPERM, Errno::EOPNOTSUPP, Errno::ENOSYS] {
        let error = judge(Err(failed(errno)), Ok(None)).unwrap_err();
        assert_matches!(error, StoreError::UnsupportedFileSystem { .. });
        assert!(
            error.to_string().contains("does not support hard links"),
            "{error}"
        );
    }
    // The outcome is also indeterminate if the read-back or the sync fails.
    let unreadable = StoreError::from_os_error(Op::Create, "/p", Errno::ESTALE);
    assert!(
        judge(Ok(()), Err(unreadable))
            .unwrap_err()
            .may_have_succeeded()
    );
    let unsynced = || Err(StoreError::from_os_error(Op::Create, "/p", Errno::ENOSPC));
    let error =
        create_outcome("/p", b"ours", Ok(()), unsynced, Ok(Some(b"ours".to_vec()))).unwrap_err();
    assert!(error.may_have_succeeded() && error.is_full(), "{error:?}");
}

#[test]
fn a_read_is_retried_on_estale() {
    let stale = || Err(StoreError::from_os_error(Op::Read, "/p", Errno::ESTALE));
    let reads = std::cell::Cell::new(0);
    let read = |good_at: u32| {
        retry_on_estale(|| {
            reads.set(reads.get() + 1);
            match reads.get() == good_at {
                true => Ok(good_at),
                false => stale(),
            }
        })
    };
    assert_eq!(read(3).unwrap(), 3);
    reads.set(0);
    assert!(read(TRIES + 1).unwrap_err().is_stale_nfs_handle());
    assert_eq!(reads.get(), TRIES);
    let other: Result<(), _> =
        retry_on_estale(|| Err(StoreError::from_os_error(Op::Read, "/p", Errno::EIO)));
    assert!(!other.unwrap_err().is_stale_nfs_handle());
}
