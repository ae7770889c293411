//! Fifteen months of daily backups, with retention and pruning, over a constant amount of data that keeps changing.

use std::fs;
use std::time::Duration;

use ::repository::Patience;
use archive::write::append;
use planner::backup::prune::retention::RetentionSettings;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};
use planner::time::Utc;
use rand::{Rng as _, SeedableRng as _};

use super::pruning::reload;
use super::repository::{manifest, read, take};
use super::{Bench, LONG, bench, sample};
use crate::backup::catalog::BackupCatalog;
use crate::backup::cluster_settings::ClusterSettings;
use crate::backup::prune::Pruner;
use crate::store::restic::to_store_error;
use crate::store::{CreateOutcome, Op};

const DAY: Duration = Duration::from_secs(24 * 3600);
const MONTH: usize = 31;

/// Data that cannot be compressed, and is different on every day.
fn shard(day: u64) -> Vec<u8> {
    let (mut vectors, mut shard) = (vec![0; 20_000], Vec::new());
    rand::rngs::StdRng::seed_from_u64(day).fill_bytes(&mut vectors);
    for (name, content) in [
        ("vectors", &vectors[..]),
        ("segment.json", b"{}"),
        ("version.info", b"1"),
    ] {
        let path = format!("segments/00000000-0000-4000-8000-000000000001/files/{name}");
        append(&mut shard, &path, tar::EntryType::Regular, content).unwrap();
    }
    shard.extend(crate::backup::write_log::end_with_empty_log().unwrap());
    shard
}

async fn back_up(bench: &Bench, now: Utc, shard: &[u8]) -> BackupManifest {
    let (store, backup) = (&bench.backup_store, BackupId::from_time(now));
    let plan = BackupPlan {
        backup,
        planned_at: now,
        ..sample::plan(1)
    };
    assert_eq!(
        store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    let mut manifest = manifest(&take(store, shard).await.unwrap());
    (manifest.backup, manifest.started, manifest.ended) = (backup, now, now);
    let collection = &mut manifest.collections[0];
    collection.has_all_shards = true;
    collection.missing_data.clear();
    collection.description.as_mut().unwrap().shard_count = 1;
    let settings = ClusterSettings::default();
    store
        .create_restic_snapshot(&manifest, &settings)
        .await
        .unwrap();
    assert_eq!(
        store.create_record(&manifest).await.unwrap(),
        CreateOutcome::OursStored
    );
    manifest
}

async fn prune_repository(bench: &Bench, now: Utc) {
    let now = now.to_string().parse().unwrap();
    let prune = bench
        .backup_store
        .run_on_repository(Op::Remove, move |restic| {
            let repository = restic.open_if_exists()?.unwrap();
            repository
                .prune(now, Patience::default())
                .map_err(to_store_error)
        });
    prune.await.unwrap();
}

#[tokio::test]
#[ignore = "tier 3 runs it, because it takes half a minute"]
async fn the_store_stops_growing_after_a_year() {
    let (bench, mut catalog) = (bench(LONG), BackupCatalog::default());
    let mut pruner = Pruner::new(
        bench.backup_store.clone(),
        "task-1".into(),
        RetentionSettings::default(),
    );
    // A pack has the time of the real clock.
    let first = crate::clock::now_utc().unwrap();
    let (mut made, mut sizes) = (Vec::new(), Vec::new());
    for day in 0..15 * MONTH as u32 {
        let now = first.plus(DAY * day);
        made.push(back_up(&bench, now, &shard(day.into())).await);
        catalog.backdate_first_seen(Duration::from_secs(3600));
        reload(&bench, &mut catalog).await;
        let (store_id, no_suspects) = ("store".into(), Default::default());
        let problems = pruner.prune(&catalog, &store_id, "1.19.0", &no_suspects, now);
        assert_eq!(problems.await, [""; 0]);
        prune_repository(&bench, now).await;
        let size = |file: &String| fs::metadata(bench.dir.path().join(file)).unwrap().len();
        let files = bench.files();
        sizes.push([files.len() as u64, files.iter().map(size).sum()]);
    }
    let most = |month: usize, figure: usize| {
        let days = sizes.chunks(MONTH).nth(month - 1).unwrap();
        days.iter().map(|it| it[figure]).max().unwrap()
    };
    for figure in 0..2 {
        let (before, after) = (most(13, figure), most(15, figure));
        assert!(after <= before + before / 50, "{before} has become {after}");
    }

    let kept = bench.backup_store.list_backup_ids().await.unwrap();
    let mut whole = 0;
    for (day, manifest) in (0..).zip(&made) {
        if kept.contains(&manifest.backup)
            && bench
                .backup_store
                .deletion_reason(manifest.backup)
                .await
                .unwrap()
                .is_none()
        {
            let stored = read(&bench.other(), &manifest.collections[0].files[0]).await;
            assert!(stored.unwrap() == Some(shard(day)), "day {day}");
            whole += 1;
        }
    }
    // The 30 days reach into one to three of the 12 months.
    assert!((39..=41).contains(&whole), "{whole}");
}
