//! The blob cases of the conformance suite.

use std::assert_matches;
use std::ops::ControlFlow;
use std::sync::Barrier;
use std::thread;

use super::{Case, Opener};
use crate::testing::HashingWriter;
use crate::testing::key;
use crate::{
    CreateOutcome, ListedBlob, MAX_RECORD_BYTES, Prefix, Store, StoreError, StoredBlob,
    read_and_checksum, sha256,
};

pub(super) const CASES: &[(&str, Case)] = &[
    ("a new store has no blobs", nothing_at_first),
    ("every handle reads a written blob", written_is_read_by_all),
    (
        "a blob is invisible until it is finished",
        invisible_until_finished,
    ),
    ("a range read returns the right bytes", range_reads),
    ("a dropped writer leaves nothing", dropped_leaves_nothing),
    ("a blob is never replaced", never_replaced),
    ("one winner of 6 writers of one blob", one_winner),
    ("blobs are listed with their sizes", listed_with_sizes),
    ("folders are listed one level deep", folders_of_one_level),
    ("a removed blob is gone", removed_is_gone),
    ("an emptied folder disappears", emptied_folder_disappears),
    ("settle succeeds with or without a blob", settled),
    ("records and blobs share one namespace", shared_namespace),
];

/// Pseudo-random bytes, so that reordered or missing data is detected.
fn bytes(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_u32;
    let next = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    };
    (0..length).map(next).collect()
}

fn write(store: &dyn Store, name: &str, content: &[u8]) -> Result<StoredBlob, StoreError> {
    let mut writer = HashingWriter::new(store.begin(&key(name))?);
    // Use an odd chunk size, so that writes do not align with the store's part or window boundaries.
    for part in content.chunks(70_001) {
        writer.write(part)?;
    }
    writer.finish()
}

fn read(store: &dyn Store, name: &str) -> Option<(StoredBlob, Vec<u8>)> {
    let mut reader = store.blob(&key(name)).unwrap()?;
    let size = reader.size();
    let mut content = Vec::new();
    let stored = read_and_checksum(reader.as_mut(), |part| {
        content.extend_from_slice(part);
        Ok::<_, StoreError>(())
    })
    .unwrap();
    assert_eq!(stored.size, size, "{name}");
    Some((stored, content))
}

fn list(store: &dyn Store, prefix: &Prefix) -> Vec<(String, u64)> {
    let mut found = Vec::new();
    let each = &mut |ListedBlob { key, size }: ListedBlob| {
        found.push((key.to_string(), size));
        ControlFlow::Continue(())
    };
    store.blobs(prefix, each).unwrap();
    found.sort();
    found
}

fn is_taken(error: &StoreError) -> bool {
    matches!(error, StoreError::AlreadyExists { .. }) && !error.may_have_succeeded()
}

fn nothing_at_first(open: &Opener) {
    let store = open();
    assert!(store.blob(&key("sets/1/a")).unwrap().is_none());
    assert_eq!(list(store.as_ref(), &Prefix::root()), []);
    assert_eq!(list(store.as_ref(), &Prefix::new("sets").unwrap()), []);
    assert!(!store.remove_blob(&key("sets/1/a")).unwrap());
    assert_eq!(store.leftovers(&Prefix::root()).unwrap(), []);
}

fn written_is_read_by_all(open: &Opener) {
    const MIB: usize = 1024 * 1024;
    let (one, two) = (open(), open());
    // Test sizes near the boundaries at which a store begins a new upload part or flush window.
    let sizes = [0, 1, 70_001, 8 * MIB - 1, 8 * MIB, 8 * MIB + 1, 17 * MIB];
    let content = bytes(17 * MIB);
    for (n, &size) in sizes.iter().enumerate() {
        let content = &content[..size];
        let name = format!("sets/1/{n}.snapshot");
        let stored = write(one.as_ref(), &name, content).unwrap();
        assert_eq!(stored.size, size as u64);
        assert_eq!(stored.sha256, sha256(content));
        for store in [&one, &two] {
            let (again, read) = read(store.as_ref(), &name).unwrap();
            assert_eq!(again, stored, "{name}");
            assert!(read == content, "{name}: contents differ");
        }
    }
    assert_eq!(one.leftovers(&Prefix::root()).unwrap(), []);
}

fn invisible_until_finished(open: &Opener) {
    let (one, two) = (open(), open());
    let mut writer = one.begin(&key("sets/1/a")).unwrap();
    writer.write(&bytes(9_000_000)).unwrap();
    assert!(two.blob(&key("sets/1/a")).unwrap().is_none());
    assert_eq!(list(two.as_ref(), &Prefix::root()), []);
    assert_eq!(two.list(&Prefix::root()).unwrap(), []);
    writer.write(b"end").unwrap();
    writer.finish().unwrap();
    let whole = [("sets/1/a".to_owned(), 9_000_003)];
    assert_eq!(list(two.as_ref(), &Prefix::root()), whole);
    assert_eq!(two.list(&Prefix::root()).unwrap(), [key("sets/1/a")]);
}

fn range_reads(open: &Opener) {
    let store = open();
    let content = bytes(9_000_000);
    write(store.as_ref(), "sets/1/a", &content).unwrap();
    let piece = |offset, length| store.piece(&key("sets/1/a"), offset, length).unwrap();
    for (offset, length) in [(0, 1), (8_388_607, 2), (0, 9_000_000), (8_999_999, 1)] {
        let expected = &content[offset..offset + length];
        assert!(
            piece(offset as u64, length).unwrap() == expected,
            "{offset}"
        );
    }
    assert_eq!(piece(8_999_999, 2), None);
    assert_eq!(piece(9_000_000, 1), None);
    assert_eq!(store.piece(&key("sets/1/b"), 0, 1).unwrap(), None);
}

fn dropped_leaves_nothing(open: &Opener) {
    let store = open();
    for length in [0, 10, 9_000_000] {
        let mut writer = store.begin(&key("sets/1/a")).unwrap();
        writer.write(&bytes(length)).unwrap();
        drop(writer);
        assert!(store.blob(&key("sets/1/a")).unwrap().is_none());
        assert_eq!(list(store.as_ref(), &Prefix::root()), []);
        assert_eq!(store.leftovers(&Prefix::root()).unwrap(), []);
    }
    write(store.as_ref(), "sets/1/a", b"1").unwrap();
}

fn never_replaced(open: &Opener) {
    let (one, two) = (open(), open());
    for (name, length) in [("small", 10), ("large", 9_000_000)] {
        let (first, second) = (bytes(length), bytes(length + 1));
        let mut early = one.begin(&key(name)).unwrap();
        let mut late = two.begin(&key(name)).unwrap();
        early.write(&first).unwrap();
        late.write(&second).unwrap();
        early.finish().unwrap();
        let error = late.finish().unwrap_err();
        assert!(is_taken(&error), "{name}: {error:?}");
        let error = two.begin(&key(name)).map(drop).unwrap_err();
        assert!(is_taken(&error), "{name}: {error:?}");
        let error = two.create_blob(&key(name), second.clone()).unwrap_err();
        assert!(is_taken(&error), "{name}: {error:?}");
        assert_eq!(read(two.as_ref(), name).unwrap().0.sha256, sha256(&first));
        let whole = format!("{name}-whole");
        one.create_blob(&key(&whole), second.clone()).unwrap();
        assert!(read(two.as_ref(), &whole).unwrap().1 == second, "{name}");
    }
    assert_eq!(one.leftovers(&Prefix::root()).unwrap(), []);
}

fn one_winner(open: &Opener) {
    const WRITERS: usize = 6;
    let start = Barrier::new(WRITERS);
    let all: Vec<Result<StoredBlob, StoreError>> = thread::scope(|scope| {
        let threads: Vec<_> = (0..WRITERS)
            .map(|me| {
                let (start, store) = (&start, open());
                scope.spawn(move || {
                    let mut writer = HashingWriter::new(store.begin(&key("sets/1/a")).unwrap());
                    writer.write(format!("writer {me}").as_bytes()).unwrap();
                    start.wait();
                    writer.finish()
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });
    let (won, lost): (Vec<_>, Vec<_>) = all.into_iter().partition(Result::is_ok);
    assert_eq!(won.len(), 1, "{lost:?}");
    assert!(
        lost.iter().all(|lost| lost.as_ref().is_err_and(is_taken)),
        "{lost:?}"
    );
    let winner = won.into_iter().next().unwrap().unwrap();
    assert_eq!(read(open().as_ref(), "sets/1/a").unwrap().0, winner);
}

fn listed_with_sizes(open: &Opener) {
    let store = open();
    let names = [
        ("sets/1/a", 3),
        ("sets/1/b", 0),
        ("sets/2/a", 70_002),
        ("sets-old/a", 1),
        ("top", 2),
    ];
    for (name, size) in names {
        write(store.as_ref(), name, &bytes(size)).unwrap();
    }
    let all = names.map(|(name, size)| (name.to_owned(), size as u64));
    let mut sorted = all.to_vec();
    sorted.sort();
    assert_eq!(list(store.as_ref(), &Prefix::root()), sorted);
    assert_eq!(
        list(store.as_ref(), &Prefix::new("sets/1").unwrap()),
        all[..2]
    );
    assert_eq!(list(store.as_ref(), &Prefix::new("set").unwrap()), []);
    let mut seen = 0;
    let each = &mut |_| {
        seen += 1;
        ControlFlow::Break(())
    };
    store.blobs(&Prefix::root(), each).unwrap();
    assert_eq!(seen, 1);
}

fn folders(store: &dyn Store, prefix: &str) -> Vec<String> {
    let prefix = match prefix {
        "" => Prefix::root(),
        prefix => Prefix::new(prefix).unwrap(),
    };
    store.folders(&prefix).unwrap()
}

fn folders_of_one_level(open: &Opener) {
    let store = open();
    assert_eq!(folders(store.as_ref(), ""), [""; 0]);
    assert_eq!(folders(store.as_ref(), "sets"), [""; 0]);
    for name in [
        "sets/b/x/y",
        "sets/a/x",
        "sets/a/z/x",
        "sets/file",
        "sets-old/c/x",
        "top",
    ] {
        write(store.as_ref(), name, b"1").unwrap();
    }
    assert_eq!(folders(store.as_ref(), ""), ["sets", "sets-old"]);
    assert_eq!(folders(store.as_ref(), "sets"), ["a", "b"]);
    assert_eq!(folders(store.as_ref(), "sets/a"), ["z"]);
    assert_eq!(folders(store.as_ref(), "sets/a/z"), [""; 0]);
    assert_eq!(folders(store.as_ref(), "set"), [""; 0]);
}

fn emptied_folder_disappears(open: &Opener) {
    let store = open();
    for name in ["sets/1/a", "sets/1/deep/b", "sets/2/a"] {
        write(store.as_ref(), name, b"1").unwrap();
    }
    let remove = |name| assert!(store.remove_blob(&key(name)).unwrap(), "{name}");
    remove("sets/1/a");
    assert_eq!(folders(store.as_ref(), "sets"), ["1", "2"]);
    remove("sets/1/deep/b");
    assert_eq!(folders(store.as_ref(), "sets"), ["2"]);
    remove("sets/2/a");
    assert_eq!(folders(store.as_ref(), ""), [""; 0]);
    write(store.as_ref(), "sets/1/a", b"2").unwrap();
    assert_eq!(folders(store.as_ref(), "sets"), ["1"]);
}

fn settled(open: &Opener) {
    let store = open();
    store.settle(&key("sets/1/a")).unwrap();
    write(store.as_ref(), "sets/1/a", b"1").unwrap();
    store.settle(&key("sets/1/a")).unwrap();
    assert_eq!(read(store.as_ref(), "sets/1/a").unwrap().1, b"1");
}

fn removed_is_gone(open: &Opener) {
    let (one, two) = (open(), open());
    write(one.as_ref(), "sets/1/a", b"1").unwrap();
    assert!(two.remove_blob(&key("sets/1/a")).unwrap());
    assert!(!one.remove_blob(&key("sets/1/a")).unwrap());
    assert!(one.blob(&key("sets/1/a")).unwrap().is_none());
    write(two.as_ref(), "sets/1/a", b"2").unwrap();
    assert_eq!(read(one.as_ref(), "sets/1/a").unwrap().1, b"2");
}

fn shared_namespace(open: &Opener) {
    let store = open();
    assert_eq!(
        store.create(&key("a"), b"record").unwrap(),
        CreateOutcome::OursStored
    );
    let error = store.begin(&key("a")).map(drop).unwrap_err();
    assert!(is_taken(&error), "{error:?}");
    assert_eq!(read(store.as_ref(), "a").unwrap().1, b"record");
    write(store.as_ref(), "b", b"blob").unwrap();
    assert_eq!(
        store.create(&key("b"), b"record").unwrap(),
        CreateOutcome::OtherExists(b"blob".to_vec())
    );
    write(store.as_ref(), "c", &bytes(MAX_RECORD_BYTES + 1)).unwrap();
    let error = store.read(&key("c")).unwrap_err();
    assert_matches!(error, StoreError::TooLarge { .. });
}
