//! Tests password changes and key files with excessive scrypt parameters.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use repository::{Error, Files as _, Id, Kind, OPEN, Repository};
use tempfile::TempDir;

use super::common::{Folder, restic};
use super::{open, read, write};

fn task(dir: &Path, password: &str, previous: Option<&str>) -> Result<Arc<Repository>, Error> {
    Repository::open_with_previous(Arc::new(Folder(dir.to_owned())), password, previous)
        .map(Arc::new)
}

fn opens(dir: &Path, password: &str) -> bool {
    match task(dir, password, None) {
        Err(Error::Password { .. }) => false,
        opened => opened.map(|_| true).unwrap(),
    }
}

fn keys(dir: &Path) -> usize {
    fs::read_dir(dir.join("keys")).unwrap().count()
}

#[test]
fn the_password_is_changed_in_two_rolling_updates() {
    let dir = TempDir::new().unwrap();
    let (dir, old) = (dir.path(), open(dir.path()));
    let tree = write(&old, b"data").tree;
    // Opening writes nothing, so read access is enough for a restore.
    let both = task(dir, "new", Some(OPEN)).unwrap();
    assert_eq!((read(&both, tree).unwrap(), keys(dir)), (b"data".into(), 2));
    for leader in [&both, &old, &task(dir, "new", Some(OPEN)).unwrap()] {
        assert_eq!(leader.mend().unwrap(), [""; 0]);
        assert_eq!(keys(dir), 4);
    }
    assert!(opens(dir, OPEN));
    let new = task(dir, "new", None).unwrap();
    for leader in [&new, &both] {
        assert_eq!(leader.mend().unwrap(), [""; 0]);
        assert!(!opens(dir, OPEN));
    }
    // A task that still runs with the old password recreates its own key files and keeps those of the new password.
    assert_eq!((old.mend().unwrap().len(), keys(dir)), (2, 4));
    new.mend().unwrap();
    assert_eq!(keys(dir), 2);
    assert_eq!(
        read(&task(dir, "new", None).unwrap(), tree).unwrap(),
        b"data"
    );
}

#[test]
fn a_password_change_can_be_reversed_half_way() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    write(&open(dir), b"data");
    task(dir, "new", Some(OPEN)).unwrap().mend().unwrap();
    task(dir, OPEN, Some("new")).unwrap().mend().unwrap();
    task(dir, "new", None).unwrap().mend().unwrap();
    open(dir).mend().unwrap();
    assert_eq!(
        (keys(dir), opens(dir, OPEN), opens(dir, "new")),
        (2, true, false)
    );
    // restic accepts a key file with our extra `replaces` field.
    restic(dir, &["snapshots"]);
}

#[test]
fn a_key_file_beyond_the_limits_of_scrypt_is_not_tried() {
    for (n, r, p) in [(1_u64 << 31, 8, 1), (2, 1 << 20, 16), (1024, 8, 1 << 20)] {
        let dir = TempDir::new().unwrap();
        open(dir.path());
        let file = format!(r#"{{"kdf":"scrypt","N":{n},"r":{r},"p":{p},"salt":"","data":""}}"#);
        let hash = ring::digest::digest(&ring::digest::SHA256, file.as_bytes());
        let id = Id(hash.as_ref().try_into().unwrap());
        let files = Folder(dir.path().to_owned());
        files.write(Kind::Key, id, file.as_bytes()).unwrap();
        assert!(opens(dir.path(), OPEN));
        let why = task(dir.path(), "wrong", None).err().unwrap().to_string();
        assert!(why.contains(&format!("N={n}, r={r}, p={p}")), "{why}");
        assert!(
            why.contains(&Kind::Key.path(id)) && !why.contains('\n'),
            "{why}"
        );
    }
}
