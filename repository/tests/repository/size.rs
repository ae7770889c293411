//! Large repositories and slow stores: how many requests are made, and how many at once.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use repository::{Fault, Files, Id, Kind, OPEN, Repository};
use tempfile::TempDir;

use super::common::{Folder, noise, restic};
use super::{MIB, keep, open, prune, read, write};

#[derive(Clone, Copy, Default)]
struct Calls {
    total: usize,
    running: usize,
    most: usize,
}

/// Counts calls, and holds the first ones back until `wanted` of them run at once.
#[derive(Default)]
struct Meter {
    wanted: usize,
    calls: Mutex<Calls>,
    changed: Condvar,
}

impl Meter {
    fn of(wanted: usize) -> Self {
        Self {
            wanted,
            ..Self::default()
        }
    }

    fn measure<T>(&self, call: impl FnOnce() -> T) -> T {
        let mut calls = self.calls.lock().unwrap();
        calls.total += 1;
        calls.running += 1;
        calls.most = calls.most.max(calls.running);
        self.changed.notify_all();
        let too_few = |calls: &mut Calls| calls.most < self.wanted;
        let waited = self
            .changed
            .wait_timeout_while(calls, Duration::from_secs(120), too_few);
        assert!(!waited.unwrap().1.timed_out(), "the calls do not overlap");
        let result = call();
        self.calls.lock().unwrap().running -= 1;
        result
    }

    fn calls(&self) -> Calls {
        *self.calls.lock().unwrap()
    }
}

struct Metered {
    folder: Folder,
    data_reads: Meter,
    pack_writes: Meter,
    pack_listings: Meter,
    /// The next listing of the index shows nothing, as one beside a prune can.
    torn: AtomicBool,
}

impl Metered {
    fn new(dir: &Path) -> Self {
        Self {
            folder: Folder(dir.to_owned()),
            data_reads: Meter::default(),
            pack_writes: Meter::default(),
            pack_listings: Meter::default(),
            torn: AtomicBool::new(false),
        }
    }

    fn open(self) -> (Arc<Self>, Arc<Repository>) {
        let files = Arc::new(self);
        (
            files.clone(),
            Arc::new(Repository::open(files, OPEN).unwrap()),
        )
    }
}

impl Files for Metered {
    fn describe(&self) -> String {
        self.folder.describe()
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault> {
        match kind {
            Kind::Index if self.torn.swap(false, Ordering::Relaxed) => Ok(Vec::new()),
            _ => self.folder.list(kind),
        }
    }

    fn list_pack_folder(&self, first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        self.pack_listings
            .measure(|| self.folder.list_pack_folder(first_byte))
    }

    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault> {
        self.folder.read(kind, id)
    }

    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault> {
        assert!(length <= 4 * MIB + 32, "{length}");
        let read = || self.folder.piece(pack, offset, length);
        // Shorter ones are trees.
        match length > MIB / 16 {
            true => self.data_reads.measure(read),
            false => read(),
        }
    }

    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        let write = || self.folder.write(kind, id, bytes);
        match kind {
            Kind::Pack => self.pack_writes.measure(write),
            _ => write(),
        }
    }

    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault> {
        self.folder.remove(kind, id)
    }
}

/// Writes a file with chunks of this size.
fn write_chunks(to: &Arc<Repository>, content: &[u8], size: usize) -> Id {
    let mut writer = to.write().unwrap();
    for chunk in content.chunks(size) {
        writer.push(chunk).unwrap();
        writer.end_span().unwrap();
    }
    writer.finish("a").unwrap().tree
}

/// Eight different bytes for each number.
fn numbers(range: std::ops::Range<u64>) -> Vec<u8> {
    range.flat_map(u64::to_le_bytes).collect()
}

fn index_files(dir: &Path) -> BTreeSet<Id> {
    let listed = Folder(dir.to_owned()).list(Kind::Index).unwrap();
    listed.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn four_packs_are_written_and_four_ranges_are_read_at_once() {
    let dir = TempDir::new().unwrap();
    let (files, ours) = Metered {
        pack_writes: Meter::of(4),
        data_reads: Meter::of(4),
        ..Metered::new(dir.path())
    }
    .open();
    let content = noise(30, 48 * MIB);
    let tree = write_chunks(&ours, &content, MIB / 4);
    assert_eq!(files.pack_writes.calls().most, 4);
    assert!(read(&ours, tree).unwrap() == content);
    // 192 chunks in six packs, each of which is a little more than two ranges.
    let reads = files.data_reads.calls();
    assert_eq!((reads.total, reads.most), (18, 4));

    // A reader that is not drained fetches no more than its bound.
    let mut reader = ours.read(tree).unwrap();
    reader.read(&mut [0]).unwrap();
    drop(reader);
    assert_eq!(files.data_reads.calls().total, 18 + 4);
}

#[test]
fn an_upload_that_was_cut_off_resumes_even_after_a_prune() {
    let dir = TempDir::new().unwrap();
    let content = noise(31, 90 * MIB);
    let mut first = open(dir.path()).write().unwrap();
    content
        .chunks(MIB)
        .for_each(|piece| first.push(piece).unwrap());
    drop(first);
    let ours = open(dir.path());
    prune(&ours, 1);
    let second = write(&ours, &content);
    assert!(second.added < 60 * MIB as u64, "{second:?}");
    keep(&ours, "a", second.tree);
    prune(&ours, 25);
    prune(&ours, 80);
    assert!(read(&open(dir.path()), second.tree).unwrap() == content);
    assert!(super::size(dir.path()) < 91 * MIB as u64);
    restic(dir.path(), &["check"]);
}

#[test]
fn a_prune_writes_bounded_index_files_and_leaves_those_that_do_not_change() {
    let dir = TempDir::new().unwrap();
    let ours = open(dir.path());
    let content = |n: u64| numbers(n * 12_000..(n + 1) * 12_000);
    let trees: Vec<Id> = (0..9)
        .map(|n| write_chunks(&ours, &content(n), 8))
        .collect();
    let snapshots: Vec<Id> = trees.iter().map(|tree| keep(&ours, "a", *tree)).collect();
    prune(&ours, 1);
    let first = index_files(dir.path());
    assert_eq!(first.len(), 3);
    prune(&ours, 2);
    assert_eq!(index_files(dir.path()), first);
    write(&ours, b"more");
    prune(&ours, 3);
    let second = index_files(dir.path());
    assert_eq!((second.len(), second.intersection(&first).count()), (3, 2));
    // A full file is rewritten when one of its packs is marked, and again when that is removed.
    ours.forget(snapshots[0]).unwrap();
    assert!(prune(&ours, 25).marked > 0);
    assert!(!ours.write().unwrap().may_reuse_file(trees[0]).unwrap());
    assert!(prune(&ours, 80).removed > 0);
    assert_eq!(ours.mend().unwrap(), [""; 0]);
    for (n, tree) in trees.iter().enumerate().skip(1) {
        assert!(read(&ours, *tree).unwrap() == content(n as u64));
    }
    restic(dir.path(), &["check"]);
}

#[test]
fn a_listing_that_misses_index_files_is_not_trusted() {
    let dir = TempDir::new().unwrap();
    write(&open(dir.path()), b"data");
    let (files, ours) = Metered::new(dir.path()).open();
    for _ in 0..2 {
        files.torn.store(true, Ordering::Relaxed);
        assert_eq!(write(&ours, b"data").added, 0);
    }
}

#[test]
fn the_folders_of_a_large_repository_are_searched_concurrently() {
    let dir = TempDir::new().unwrap();
    // All begin first, while the index is still quick to list.
    let writer = open(dir.path());
    let writers: Vec<_> = (0..2050).map(|_| writer.write().unwrap()).collect();
    for (n, mut writer) in writers.into_iter().enumerate() {
        writer.push(&n.to_le_bytes()).unwrap();
        writer.finish("a").unwrap();
    }
    let (files, ours) = Metered {
        pack_listings: Meter::of(16),
        ..Metered::new(dir.path())
    }
    .open();
    let packs = files.list(Kind::Pack).unwrap();
    let mut lost = [packs[0].0, packs[4000].0].map(|pack| Kind::Pack.path(pack));
    fs::remove_file(dir.path().join(&lost[0])).unwrap();
    fs::write(dir.path().join(&lost[1]), "short").unwrap();
    let mut found = ours.mend().unwrap();
    found.sort();
    lost.sort();
    assert_eq!(found, lost);
    assert_eq!(files.pack_listings.calls().most, 16);
}
