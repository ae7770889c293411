//! Tests the number and concurrency of requests, which matter for large repositories and slow stores.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

use repository::{Error, Fault, Files, Id, Kind, OPEN, Patience, Repository};
use tempfile::TempDir;

use super::common::{Folder, noise, restic};
use super::{MIB, keep, later, open, prune, read, write};

#[derive(Clone, Copy, Default)]
struct Calls {
    total: usize,
    running: usize,
    most: usize,
}

/// Counts backend calls, and blocks the first calls until `wanted` of them run concurrently.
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
    /// Reads of trees and pack headers.
    short_reads: Meter,
    pack_writes: Meter,
    pack_listings: Meter,
    /// Listings of all packs at once.
    full_listings: Meter,
    /// Makes the next index listing empty, as can happen during a concurrent prune.
    torn: AtomicBool,
    /// Runs after each listing of the index.
    index_listed: Box<dyn Fn() + Send + Sync>,
}

impl Metered {
    fn new(dir: &Path) -> Self {
        Self {
            folder: Folder(dir.to_owned()),
            data_reads: Meter::default(),
            short_reads: Meter::default(),
            pack_writes: Meter::default(),
            pack_listings: Meter::default(),
            full_listings: Meter::default(),
            torn: AtomicBool::new(false),
            index_listed: Box::new(|| ()),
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
            Kind::Index => self.folder.list(kind).inspect(|_| (self.index_listed)()),
            Kind::Pack => self.full_listings.measure(|| self.folder.list(kind)),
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
        match length > MIB / 16 {
            true => self.data_reads.measure(read),
            false => self.short_reads.measure(read),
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

/// Eight unique bytes for each number in the range.
fn numbers(range: std::ops::Range<u64>) -> Vec<u8> {
    range.flat_map(u64::to_le_bytes).collect()
}

fn index_files(dir: &Path) -> BTreeSet<Id> {
    let listed = Folder(dir.to_owned()).list(Kind::Index).unwrap();
    listed.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn six_packs_are_written_and_four_ranges_are_read_at_once() {
    let dir = TempDir::new().unwrap();
    let (files, ours) = Metered {
        pack_writes: Meter::of(6),
        data_reads: Meter::of(4),
        ..Metered::new(dir.path())
    }
    .open();
    let content = noise(30, 64 * MIB);
    let tree = write_chunks(&ours, &content, MIB / 4);
    assert_eq!(files.pack_writes.calls().most, 6);
    assert!(read(&ours, tree).unwrap() == content);
    // There are 256 chunks in eight packs. Each pack is slightly too large for two range reads, so it needs three.
    let reads = files.data_reads.calls();
    assert_eq!((reads.total, reads.most), (24, 4));

    // A reader that stops early prefetches no more than its limit.
    let mut reader = ours.read(tree).unwrap();
    reader.read(&mut [0]).unwrap();
    drop(reader);
    assert_eq!(files.data_reads.calls().total, 24 + 4);
}

#[test]
fn the_headers_of_unindexed_packs_are_read_concurrently() {
    let dir = TempDir::new().unwrap();
    let writer = open(dir.path());
    let trees: Vec<Id> = (0..20).map(|n| write(&writer, &[n]).tree).collect();
    let folder = Folder(dir.path().to_owned());
    for id in index_files(dir.path()) {
        folder.remove(Kind::Index, id).unwrap();
    }
    let (files, ours) = Metered {
        short_reads: Meter::of(16),
        ..Metered::new(dir.path())
    }
    .open();
    for (n, tree) in (0..20_u8).zip(trees) {
        assert_eq!(read(&ours, tree).unwrap(), [n]);
    }
    assert_eq!(files.short_reads.calls().most, 16);
}

#[test]
fn an_interrupted_upload_resumes_even_after_a_prune() {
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
    // A full index file is rewritten when one of its packs is marked for deletion, and again when the pack is removed.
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
fn a_pack_is_repacked_once_more_than_half_of_it_is_unused() {
    const CHUNK: usize = MIB / 16;
    let content = noise(32, 8 * CHUNK);
    for (needed, stored) in [(5, 8), (3, 3)] {
        let dir = TempDir::new().unwrap();
        let ours = open(dir.path());
        write_chunks(&ours, &content, CHUNK);
        let kept = &content[..needed * CHUNK];
        let tree = write_chunks(&ours, kept, CHUNK);
        keep(&ours, "a", tree);
        prune(&ours, 25);
        prune(&ours, 80);
        assert_eq!(super::size(dir.path()) / CHUNK as u64, stored);
        assert!(read(&ours, tree).unwrap() == kept);
    }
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

/// Opens the repository. `hook` runs after each subsequent index listing, with that listing's sequence number.
fn open_with_hook(dir: &Path, hook: impl Fn(usize) + Send + Sync + 'static) -> Arc<Repository> {
    let count = Arc::new(Mutex::new(None));
    let listings = Arc::clone(&count);
    let index_listed = Box::new(move || {
        let number = listings.lock().unwrap().as_mut().map(|count| {
            *count += 1;
            *count
        });
        number.into_iter().for_each(&hook);
    });
    let (_, repository) = Metered {
        index_listed,
        ..Metered::new(dir)
    }
    .open();
    *count.lock().unwrap() = Some(0);
    repository
}

/// Simulates a prune that stalled before removing the old index files, by pruning and then restoring them.
fn stalled_prune(dir: &Path, hours: i64) -> BTreeSet<Id> {
    let folder = Folder(dir.to_owned());
    let content = |id| (id, folder.read(Kind::Index, id).unwrap().unwrap());
    let old: Vec<_> = index_files(dir).into_iter().map(content).collect();
    prune(&open(dir), hours);
    for (id, bytes) in &old {
        folder.write(Kind::Index, *id, bytes).unwrap();
    }
    old.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn the_index_is_read_while_a_prune_removes_one_file_after_another() {
    let dir = TempDir::new().unwrap();
    let writer = open(dir.path());
    for n in 0..30 {
        write(&writer, &[n]);
    }
    let old = Mutex::new(stalled_prune(dir.path(), 1));
    let folder = Folder(dir.path().to_owned());
    let ours = open_with_hook(dir.path(), move |_| {
        if let Some(id) = old.lock().unwrap().pop_first() {
            folder.remove(Kind::Index, id).unwrap();
        }
    });
    assert!((0..30).all(|n| write(&ours, &[n]).added == 0));
}

#[test]
fn the_index_is_complete_when_all_listed_files_are_replaced_before_they_are_read() {
    let dir = TempDir::new().unwrap();
    let other = open(dir.path());
    write(&other, b"one");
    write(&other, b"two");
    let ours = open_with_hook(dir.path(), move |listing| {
        if listing == 2 {
            prune(&other, 1);
        }
    });
    assert_eq!(write(&ours, b"one").added, 0);
}

#[test]
fn a_prune_does_not_report_a_replaced_index_file_as_corrupt() {
    let dir = TempDir::new().unwrap();
    let other = open(dir.path());
    write(&other, b"one");
    write(&other, b"two");
    let ours = open_with_hook(dir.path(), move |listing| {
        if listing == 2 {
            prune(&other, 1);
        }
    });
    let error = ours.prune(later(1), Patience::default()).unwrap_err();
    assert_matches!(error, Error::Files(_));
    prune(&ours, 1);
}

#[test]
fn a_listing_of_the_index_that_hangs_blocks_no_other_thread() {
    let dir = TempDir::new().unwrap();
    let tree = write(&open(dir.path()), b"data").tree;
    let ((hangs, is_hanging), (release, released)) = (mpsc::channel(), mpsc::channel());
    let released = Mutex::new(released);
    let ours = open_with_hook(dir.path(), move |listing| {
        if listing == 1 {
            hangs.send(()).unwrap();
            let released = released.lock().unwrap();
            released.recv_timeout(Duration::from_secs(60)).unwrap()
        }
    });
    std::thread::scope(|scope| {
        scope.spawn(|| read(&ours, tree).unwrap());
        is_hanging.recv().unwrap();
        assert_eq!(read(&ours, tree).unwrap(), b"data");
        release.send(()).unwrap();
    });
}

#[test]
fn overlapping_prunes_leave_every_pack_in_the_index() {
    let dir = TempDir::new().unwrap();
    let (dir, content) = (dir.path(), numbers(0..26_000));
    let tree = write_chunks(&open(dir), &content, 8);
    prune(&open(dir), 1);
    // The first prune marks all packs and stalls. The second prune finds that the packs are needed, so the old index
    // file appears to be correct, although the first prune later removes that file.
    let old = stalled_prune(dir, 25);
    keep(&open(dir), "a", tree);
    prune(&open(dir), 26);
    for id in old {
        Folder(dir.to_owned()).remove(Kind::Index, id).unwrap();
    }
    assert!(!index_files(dir).is_empty());
    assert!(open(dir).write().unwrap().may_reuse_file(tree).unwrap());
}

#[test]
fn the_folders_of_a_large_repository_are_searched_concurrently() {
    let dir = TempDir::new().unwrap();
    // Create all writers first, while the index is still small and quick to list.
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
    let packs = files.folder.list(Kind::Pack).unwrap();
    let mut lost = [packs[0].0, packs[4000].0].map(|pack| Kind::Pack.path(pack));
    fs::remove_file(dir.path().join(&lost[0])).unwrap();
    fs::write(dir.path().join(&lost[1]), "short").unwrap();
    let mut found = ours.mend().unwrap();
    found.sort();
    lost.sort();
    assert_eq!(found, lost);
    // The search lists each directory once, however many packs there are, and reads only the packs that appear lost.
    let listings = files.pack_listings.calls();
    let folders: BTreeSet<u8> = packs.iter().map(|(pack, _)| pack.0[0]).collect();
    assert_eq!((listings.total, listings.most), (folders.len(), 16));
    assert_eq!(files.full_listings.calls().total, 0);
    assert_eq!(files.short_reads.calls().total, lost.len());
}
