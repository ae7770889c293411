//! Tests the saved points in a store on the local disk.

use std::path::Path;

use planner::names::{CollectionName, ShardId};
use serde_json::json;

use super::*;
use crate::backup::BackupStore;
use crate::store::DirectoryStore;

pub(crate) fn open(root: &Path, password: &str) -> SavedPoints {
    let store: Arc<dyn Store> = Arc::new(DirectoryStore::new(root));
    let backups = BackupStore::new(Arc::clone(&store), TIMEOUT, password);
    SavedPoints::new(store, backups.cipher())
}

fn owner(store: &str) -> TaskAndStoreId {
    ("task".into(), Some(store.into()))
}

fn origin(peer: u64) -> Origin {
    Origin {
        shard: ShardRef {
            collection: CollectionName::from("../a b"),
            shard: ShardId(1),
        },
        shard_key: Some(ShardKey::Number(7)),
        peer: PeerId(peer),
        reason: SaveReason::Overwritten,
        first_saved_at: Timestamp::UNIX_EPOCH,
    }
}

fn part(ids: std::ops::Range<u64>) -> SavedBatch {
    let point = |id: u64| SavedPoint {
        point: WholePoint {
            id: id.into(),
            payload: json!({"text": "confidential"}),
            vector: json!([0.5]),
        },
        replica_digests: vec![None],
    };
    SavedBatch {
        tolerances: VectorTolerances::new(),
        points: ids.map(point).collect(),
    }
}

#[tokio::test]
async fn the_points_of_one_replica_form_one_entry_that_only_the_password_opens() {
    let root = tempfile::tempdir().unwrap();
    let saved = open(root.path(), "right");
    assert_eq!(saved.list().await.unwrap(), []);
    let mut ids = Vec::new();
    for (peer, points) in [(1, 0..3), (2, 0..1), (1, 3..5)] {
        let (origin, part) = (origin(peer), part(points));
        ids.push(saved.save(owner("a"), &origin, &part).await.unwrap());
    }
    let listed = saved.list().await.unwrap();
    let total = |peer| {
        (listed.iter().filter(|it| it.peer == peer))
            .map(|it| it.point_count)
            .sum::<u64>()
    };
    assert_eq!((total(1), total(2)), (5, 1));
    assert!(
        listed
            .iter()
            .all(|entry| entry.collection == "../a b" && ids.contains(&entry.id))
    );

    let (found, parts) = saved.entry(&ids[0]).await.unwrap().unwrap();
    let file = parts.keys().next().unwrap();
    assert_eq!(
        (found, saved.part(file).await.unwrap()),
        (origin(1), part(0..3))
    );
    let path = root.path().join(file.as_str());
    let mut bytes = std::fs::read(&path).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("confidential"));
    let error = open(root.path(), "wrong").part(file).await.unwrap_err();
    assert!(format!("{error:#}").contains("password"), "{error:#}");
    bytes[20] ^= 1;
    std::fs::write(path, bytes).unwrap();
    let error = saved.part(file).await.unwrap_err();
    assert!(error.to_string().ends_with("missing or corrupt"), "{error}");
}

#[tokio::test]
async fn only_expired_entries_in_our_own_store_are_deleted() {
    let root = tempfile::tempdir().unwrap();
    let identity = r#"{"format":1,"store_id":"a","service":"vectors","stack":null}"#;
    std::fs::write(root.path().join("identity.json"), identity).unwrap();
    let (saved, folder) = (open(root.path(), "p"), root.path().join(DIRECTORY));
    assert!(
        saved
            .save(owner("b"), &origin(1), &part(0..1))
            .await
            .is_err()
    );
    let mut ids = Vec::new();
    for days in [-1, 6, 8] {
        let id = saved
            .save(owner("a"), &origin(1), &part(0..1))
            .await
            .unwrap();
        let day = id.day.saturating_sub(jiff::Span::new().days(days));
        let dated = EntryId { day, ..id };
        std::fs::rename(folder.join(id.to_string()), folder.join(dated.to_string())).unwrap();
        ids.push(dated);
    }
    std::fs::create_dir(folder.join("20000101-notes")).unwrap();
    let left = async || saved.list().await.unwrap().into_iter().map(|it| it.id);
    assert!(saved.expire(owner("b")).await.is_err());
    assert_eq!(left().await.collect::<Vec<_>>(), ids);
    saved.expire(owner("a")).await.unwrap();
    assert_eq!(left().await.collect::<Vec<_>>(), ids[..2]);
    assert_eq!(folder.read_dir().unwrap().count(), 3);
}

#[tokio::test]
async fn each_repair_of_a_replica_has_its_own_entry() {
    let root = tempfile::tempdir().unwrap();
    let saved = open(root.path(), "p");
    for second in [1, 2] {
        let first_saved_at = Timestamp::from_second(second).unwrap();
        let origin = Origin {
            first_saved_at,
            ..origin(1)
        };
        saved.save(owner("a"), &origin, &part(0..1)).await.unwrap();
    }
    let listed = saved.list().await.unwrap().into_iter();
    let listed: Vec<_> = listed
        .map(|it| (it.first_saved_at.as_second(), it.point_count))
        .collect();
    assert_eq!(listed, [(2, 1), (1, 1)]);
}

#[test]
fn only_the_exact_form_of_an_id_is_accepted() {
    let id = "20261230-0a2b3c4d";
    assert_eq!(id.parse::<EntryId>().unwrap().to_string(), id);
    for text in [
        "",
        "20261230",
        "20261330-0a2b3c4d",
        "20261230-a2b3c4d",
        "20261230-../../ab",
    ] {
        assert!(text.parse::<EntryId>().is_err(), "{text}");
    }
}
