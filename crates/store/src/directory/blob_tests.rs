//! Tests blobs against unexpected directory contents and writers that die.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::SystemTime;

use tempfile::TempDir;

use super::*;
use crate::read_and_checksum;
use crate::testing::key;
use crate::{MAX_LISTED_KEYS, Store as _};

const HOUR: Duration = Duration::from_secs(3600);

fn temp_store() -> (TempDir, DirectoryStore) {
    let dir = TempDir::new().unwrap();
    let store = DirectoryStore::new(dir.path().join("snapshots"));
    (dir, store)
}

fn write(
    store: &DirectoryStore,
    name: &str,
    content: &[u8],
) -> Result<crate::StoredBlob, StoreError> {
    let mut writer = crate::testing::HashingWriter::new(store.begin(&key(name))?);
    writer.write(content)?;
    writer.finish()
}

fn names(dir: &std::path::Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// The number of bytes that this thread has read from disk. Reads from tmpfs do not count.
fn fetched() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap();
    let mut lines = io.lines();
    let bytes = lines.find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}

#[test]
fn a_range_read_does_not_stay_in_the_page_cache() {
    const SIZE: usize = 4 << 20;
    let (_dir, store) = temp_store();
    write(&store, "restic/pack", &vec![7; SIZE]).unwrap();
    let fetches = || {
        let before = fetched();
        store.piece(&key("restic/pack"), 0, SIZE).unwrap().unwrap();
        fetched() - before
    };
    let (first, second) = (fetches(), fetches());
    assert!(
        second + SIZE as u64 / 2 >= first.min(SIZE as u64),
        "{first} {second}"
    );
}

#[test]
fn files_are_readable_by_the_group_and_have_one_name() {
    use std::os::unix::fs::MetadataExt as _;
    let (_dir, store) = temp_store();
    write(&store, "sets/1/a", b"1").unwrap();
    let about = fs::metadata(store.path().join("sets/1/a")).unwrap();
    assert_eq!(about.permissions().mode() & 0o777, 0o640);
    assert_eq!(about.nlink(), 1);
    assert_eq!(names(&store.path().join("sets/1")), ["a"]);
}

#[test]
fn an_active_writer_has_a_hidden_file_next_to_the_key() {
    let (_dir, store) = temp_store();
    let mut writer = store.begin(&key("sets/1/a.snapshot")).unwrap();
    writer.write(b"12345").unwrap();
    let seen = names(&store.path().join("sets/1"));
    assert_eq!(seen.len(), 1);
    assert!(seen[0].starts_with(".a.snapshot.") && seen[0].ends_with(".partial"));
    assert_eq!(
        PartialFileNaming::final_name_of(&seen[0]),
        Some("a.snapshot")
    );
    let left = store.leftovers(&Prefix::root()).unwrap();
    assert_eq!(left.len(), 1);
    assert_eq!(
        (left[0].key.as_str(), left[0].size),
        ("sets/1/a.snapshot", 5)
    );
    assert_eq!(left[0].temporary_name, seen[0]);
    drop(writer);
    assert_eq!(names(&store.path().join("sets/1")), [""; 0]);
}

#[test]
fn only_old_leftovers_that_match_our_naming_are_removed() {
    let (_dir, store) = temp_store();
    write(&store, "sets/1/a", b"1").unwrap();
    let dir = store.path().join("sets/1");
    let id = |n: u8| uuid::Uuid::from_bytes([n; 16]).simple().to_string();
    let leave = |name: &str, age: Duration| {
        let file = fs::File::create(dir.join(name)).unwrap();
        file.set_modified(SystemTime::now() - age).unwrap();
    };
    let (old, young) = (
        format!(".b.{}.partial", id(1)),
        format!(".b.{}.partial", id(2)),
    );
    leave(&old, 2 * HOUR);
    leave(&young, HOUR / 2);
    let foreign = [
        ".b.partial",
        ".b.123.partial",
        ".b.swp",
        ".nfs0001",
        &format!("..{}.partial", id(3)),
    ];
    for name in foreign {
        leave(name, 2 * HOUR);
    }
    symlink("a", dir.join(format!(".c.{}.partial", id(4)))).unwrap();
    assert_matches!(
        store.leftovers(&Prefix::root()),
        Err(StoreError::NotAFile { .. })
    );
    fs::remove_file(dir.join(format!(".c.{}.partial", id(4)))).unwrap();

    let mut left = store.leftovers(&Prefix::new("sets").unwrap()).unwrap();
    left.sort_by_key(|leftover| leftover.age);
    assert_eq!(
        left.iter()
            .map(|l| l.temporary_name.clone())
            .collect::<Vec<_>>(),
        [young.clone(), old.clone()]
    );
    assert!(
        left[1].age >= 2 * HOUR && left[1].age < 3 * HOUR,
        "{left:?}"
    );
    assert!(!store.remove_leftover(&left[0], HOUR).unwrap());
    assert!(store.remove_leftover(&left[1], HOUR).unwrap());
    assert!(!store.remove_leftover(&left[1], HOUR).unwrap());
    // A file that was modified after it was listed still has an active writer.
    leave(&old, Duration::ZERO);
    assert!(!store.remove_leftover(&left[1], HOUR).unwrap());
    // A file whose name does not follow the naming scheme for partial files is never removed.
    let made_up = UnfinishedBlob {
        temporary_name: "a".into(),
        ..left[0].clone()
    };
    assert!(!store.remove_leftover(&made_up, Duration::ZERO).unwrap());
    let mut expected: Vec<_> = foreign.iter().map(|name| (*name).to_owned()).collect();
    expected.extend([old, young, "a".to_owned()]);
    expected.sort();
    assert_eq!(names(&dir), expected);
}

#[test]
fn links_are_never_followed() {
    let (outside, store) = temp_store();
    write(&store, "sets/1/a", b"1").unwrap();
    let secret = outside.path().join("secret");
    fs::write(&secret, "outside").unwrap();
    symlink(&secret, store.path().join("sets/1/link")).unwrap();
    let error = store.blob(&key("sets/1/link")).map(drop).unwrap_err();
    assert_matches!(error, StoreError::NotAFile { .. });
    assert_matches!(
        write(&store, "sets/1/link", b"x"),
        Err(StoreError::AlreadyExists { .. })
    );
    let each = &mut |_| ControlFlow::Continue(());
    let error = store.blobs(&Prefix::root(), each).unwrap_err();
    assert!(error.to_string().contains("sets/1/link"), "{error}");
    symlink(outside.path(), store.path().join("sets/2")).unwrap();
    for error in [
        write(&store, "sets/2/a", b"x").map(drop).unwrap_err(),
        store.blob(&key("sets/2/secret")).map(drop).unwrap_err(),
        store
            .remove_blob(&key("sets/2/secret"))
            .map(drop)
            .unwrap_err(),
    ] {
        assert_matches!(error, StoreError::NotADirectory { .. });
    }
    assert_eq!(fs::read_to_string(secret).unwrap(), "outside");
    assert_eq!(names(outside.path()), ["secret", "snapshots"]);
}

#[test]
fn folders_lists_only_real_directories_with_valid_names() {
    let (outside, store) = temp_store();
    write(&store, "sets/1/a", b"1").unwrap();
    let sets = store.path().join("sets");
    for name in [".hidden", "with space", "2"] {
        fs::create_dir(sets.join(name)).unwrap();
    }
    symlink(outside.path(), sets.join("link")).unwrap();
    fs::write(sets.join("file"), "1").unwrap();
    let prefix = Prefix::new("sets").unwrap();
    assert_eq!(store.folders(&prefix).unwrap(), ["1", "2"]);
    // Simulate a replicated store that has retained deleted backups for half a year.
    let many = 4 * MAX_LISTED_KEYS + 1;
    for n in 0..many {
        fs::create_dir(sets.join(format!("more-{n}"))).unwrap();
    }
    assert_eq!(store.folders(&prefix).unwrap().len(), many + 2);
    // A file in place of the directory is an error, not an empty listing.
    let error = store.folders(&Prefix::new("sets/file").unwrap());
    assert_matches!(error, Err(StoreError::NotADirectory { .. }));
}

#[test]
fn a_non_empty_folder_is_not_removed() {
    let (_dir, store) = temp_store();
    write(&store, "sets/1/a", b"1").unwrap();
    let theirs = store.path().join("sets/1/.theirs");
    fs::write(&theirs, "1").unwrap();
    assert!(store.remove_blob(&key("sets/1/a")).unwrap());
    assert_eq!(names(&store.path().join("sets/1")), [".theirs"]);
    fs::remove_file(theirs).unwrap();
    // Retry, as a caller would after a lost response.
    assert!(!store.remove_blob(&key("sets/1/a")).unwrap());
    assert_eq!(names(store.path()), [""; 0]);
}

#[test]
fn a_symlink_created_before_finish_is_not_followed() {
    let (outside, store) = temp_store();
    let mut writer = store.begin(&key("sets/1/a")).unwrap();
    writer.write(b"ours").unwrap();
    let elsewhere = outside.path().join("elsewhere");
    symlink(&elsewhere, store.path().join("sets/1/a")).unwrap();
    let error = writer.finish().unwrap_err();
    assert_matches!(error, StoreError::AlreadyExists { .. });
    assert!(!elsewhere.exists());
}

#[test]
fn finish_fails_if_the_temporary_file_was_deleted() {
    let (_dir, store) = temp_store();
    let mut writer = store.begin(&key("sets/1/a")).unwrap();
    writer.write(b"ours").unwrap();
    let dir = store.path().join("sets/1");
    fs::remove_file(dir.join(&names(&dir)[0])).unwrap();
    let error = writer.finish().unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    assert!(store.blob(&key("sets/1/a")).unwrap().is_none());
    assert_eq!(names(&dir), [""; 0]);
}

#[test]
fn a_file_that_changes_size_is_reported_as_incomplete() {
    let (_dir, store) = temp_store();
    let mut writer = store.begin(&key("sets/1/a")).unwrap();
    writer.write(b"ours").unwrap();
    let dir = store.path().join("sets/1");
    fs::write(dir.join(&names(&dir)[0]), "longer than it was").unwrap();
    let error = writer.finish().unwrap_err();
    assert_matches!(error, StoreError::BlobSizeMismatch { .. });
    assert_eq!(names(&dir), [""; 0]);

    write(&store, "sets/1/b", &[7; 300_000]).unwrap();
    for length in [1000, 400_000] {
        let mut reader = store.blob(&key("sets/1/b")).unwrap().unwrap();
        let file = fs::OpenOptions::new()
            .write(true)
            .open(dir.join("b"))
            .unwrap();
        file.set_len(length).unwrap();
        let error = read_and_checksum(reader.as_mut(), |_| Ok::<_, StoreError>(())).unwrap_err();
        assert_matches!(error, StoreError::BlobSizeMismatch { .. });
        file.set_len(300_000).unwrap();
    }
}

#[test]
fn the_inode_decides_the_outcome_not_the_return_code() {
    let (dir, _store) = temp_store();
    let file = |name: &str| {
        let path = dir.path().join(name);
        fs::write(&path, name).unwrap();
        fstat(fs::File::open(path).unwrap()).unwrap()
    };
    let (ours, theirs) = (file("ours"), file("theirs"));
    let failed = |errno| Err(link_error(Op::PublishBlob, "/p", errno));
    // The inode stored under the key determines which writer won, regardless of what link(2) returned.
    for linked in [Ok(()), failed(Errno::EIO), failed(Errno::EEXIST)] {
        publish_outcome("/p", &ours, linked, Ok(Some(ours))).unwrap();
    }
    for linked in [Ok(()), failed(Errno::EEXIST)] {
        let error = publish_outcome("/p", &ours, linked, Ok(Some(theirs))).unwrap_err();
        assert_matches!(error, StoreError::AlreadyExists { .. });
    }
    // If the key is absent, an explicit refusal is a definite failure and any other result is indeterminate.
    for linked in [Ok(()), failed(Errno::EIO), failed(Errno::EEXIST)] {
        assert!(
            publish_outcome("/p", &ours, linked, Ok(None))
                .unwrap_err()
                .may_have_succeeded()
        );
    }
    let error = publish_outcome("/p", &ours, failed(Errno::EROFS), Ok(None)).unwrap_err();
    assert!(
        error.is_read_only() && !error.may_have_succeeded(),
        "{error:?}"
    );
    let unreadable = Err(StoreError::from_os_error(
        Op::PublishBlob,
        "/p",
        Errno::ESTALE,
    ));
    assert!(
        publish_outcome("/p", &ours, Ok(()), unreadable)
            .unwrap_err()
            .may_have_succeeded()
    );
}
