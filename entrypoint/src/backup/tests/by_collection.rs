//! Tests the view of the backups by collection.

use std::collections::BTreeSet;

use planner::ids::Token;
use planner::records::UPLOADED;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::layout::shard_file_path;
use planner::records::backup::{BackupTrigger, ManifestCollection, Requester};

use super::sample::{self, backup};
use super::{LONG, bench};
use crate::api::control_port::tests::config;
use crate::backup::catalog::BackupCatalog;
use crate::backup::inventory::{CollectionBackup, Inventory};
use crate::clock::now_utc;

const BACKUPS: [&str; 3] = ["20260228T090000Z", "20260228T091500Z", "20260228T093000Z"];

/// `NAME=ALIAS` has that alias.
fn entry((index, name): (u32, &&str)) -> ManifestCollection {
    let mut entry = sample::manifest().collections.remove(0);
    let (name, alias) = name.split_once('=').unwrap_or((name, ""));
    (entry.name, entry.directory_index) = (name.into(), CollectionDirectoryIndex(index));
    (entry.has_all_shards, entry.missing_data) = (true, Vec::new());
    let description = entry.description.as_mut().unwrap();
    description.shard_count = 1;
    let aliases = &mut description.aliases;
    aliases.extend((!alias.is_empty()).then(|| alias.to_owned()));
    let file = &mut entry.files[0];
    file.path = shard_file_path(entry.directory_index, file.shard, file.source_peer);
    entry
}

#[tokio::test]
async fn deleted_and_replaced_collections_are_found_in_their_backups() {
    let bench = bench(LONG);
    let contents: [&[&str]; 3] = [&["gone", "notes"], &["notes"], &["notes-2=notes", "tags"]];
    for (id, names) in BACKUPS.into_iter().zip(contents) {
        let (mut plan, mut manifest) = (sample::plan(1), sample::manifest());
        (plan.backup, manifest.backup) = (backup(id), backup(id));
        manifest.collections = (0..).zip(names).map(entry).collect();
        let deletions = [("gone", BACKUPS[1]), ("notes", BACKUPS[2])].into_iter();
        let deletions = deletions.filter(|(_, first_without)| *first_without <= id);
        manifest.deleted_collections = deletions
            .map(|(name, by)| (name.into(), backup(by)))
            .collect();
        let _ = bench.backup_store.create_record(&plan).await.unwrap();
        let _ = bench.backup_store.create_record(&manifest).await.unwrap();
    }
    let (inventory, store_id) = (Inventory::new(&config(&[]), bench.other()), "store".into());
    let shown = |all: &mut dyn Iterator<Item = CollectionBackup>| {
        Vec::from_iter(all.map(|it| {
            (
                it.name,
                BACKUPS
                    .iter()
                    .position(|id| backup(id) == it.backup)
                    .unwrap(),
            )
        }))
    };
    let named = |all: &[(&str, usize)]| {
        Vec::from_iter(all.iter().map(|(name, at)| ((*name).to_owned(), *at)))
    };

    let live = BTreeSet::from(["notes-2", "tags", "new"].map(str::to_owned));
    let last = inventory.last_backups(&store_id, &live).await.unwrap();
    let expected = named(&[("gone", 0), ("notes", 1), ("notes-2", 2), ("tags", 2)]);
    assert_eq!(shown(&mut last.into_values()), expected);

    let history = inventory
        .backups_of(&store_id, &["notes-2", "notes"])
        .await
        .unwrap();
    assert_eq!(history[0].points, Some(10));
    let expected = named(&[("notes-2", 2), ("notes", 1), ("notes", 0)]);
    assert_eq!(shown(&mut history.into_iter()), expected);
}

#[tokio::test]
async fn an_upload_is_no_past_state_and_an_undo_backup_is_not_the_last_backup() {
    let bench = bench(LONG);
    let kinds = [("leader", ""), (UPLOADED, ""), ("leader", "undo")];
    for (id, (leader, prefix)) in BACKUPS.into_iter().zip(kinds) {
        let mut manifest = sample::manifest();
        (manifest.backup, manifest.provenance.controller) = (backup(id), leader.into());
        manifest.trigger = BackupTrigger::Manual;
        manifest.requester = Some(Requester {
            request_token: Token(format!("{prefix}token")),
            name: "ann".to_owned(),
        });
        manifest.collections = vec![entry((0, &"notes"))];
        let _ = bench.backup_store.create_record(&manifest).await.unwrap();
    }
    let (inventory, store_id) = (Inventory::new(&config(&[]), bench.other()), "store".into());
    let history = inventory.backups_of(&store_id, &["notes"]).await.unwrap();
    let listed = Vec::from_iter(history.iter().map(|it| it.backup));
    assert_eq!(listed, [BACKUPS[2], BACKUPS[0]].map(backup));
    let live = ["notes".to_owned()].into();
    let last = inventory.last_backups(&store_id, &live).await.unwrap();
    assert_eq!(last["notes"].backup, backup(BACKUPS[0]));
}

#[tokio::test]
async fn a_search_until_now_says_that_the_log_lags() {
    let (bench, config) = (
        bench(LONG),
        config(&[("ENTRYPOINT_BACKUP_INTERVAL", "15m")]),
    );
    let inventory = Inventory::new(&config, bench.other());
    for (until, lags) in [
        (now_utc().unwrap(), true),
        (backup(BACKUPS[0]).time(), false),
    ] {
        let notes = inventory.deletions(&[], until).await.unwrap().notes;
        assert_eq!(
            notes.concat().contains("last few seconds"),
            lags,
            "{notes:?}"
        );
    }
}

#[tokio::test]
async fn the_catalog_holds_each_deletion_once() {
    let bench = bench(LONG);
    let mut manifest = sample::manifest();
    for id in BACKUPS {
        let mut plan = sample::plan(1);
        (plan.backup, manifest.backup) = (backup(id), backup(id));
        manifest.deleted_collections.insert(id.into(), backup(id));
        let _ = bench.backup_store.create_record(&plan).await.unwrap();
        let _ = bench.backup_store.create_record(&manifest).await.unwrap();
    }
    let store_id = "store".into();
    let catalog = BackupCatalog::read(&bench.backup_store, &store_id, "");
    let catalog = catalog.await.unwrap();
    let contents = catalog.backups().iter().map(|it| it.contents().unwrap());
    let entries = contents.flat_map(|it| it.deleted_collections.values());
    let addresses = Vec::from_iter(entries.map(std::ptr::from_ref));
    assert_eq!(addresses.len(), 1 + 2 + 3);
    assert_eq!(BTreeSet::from_iter(addresses).len(), BACKUPS.len());
}
