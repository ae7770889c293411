//! Tests a restore from another cluster's store, from the request to the bytes that Qdrant downloads.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use planner::names::ShardId;
use planner::observed::Observed;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::{RESTORE_JOB_METADATA_KEY, RestoreJob};
use serde_json::json;

use crate::api::control_port::tests::config;
use crate::backup::restore_records::backups_in_use;
use crate::backup::tests::repository::{manifest, take};
use crate::backup::tests::sample::{self, PEER, SET, backup};
use crate::backup::tests::{Bench, LONG, bench};
use crate::backup::{BackupStore, OPEN};
use crate::qdrant::metadata::MANUAL_RESTORE_JOB;
use crate::qdrant::standins::Standins;
use crate::restore::request::{
    AcceptedRequest, LocalView, RequestError, RestoreRequest, RestoreRequests,
};
use crate::restore::sources::RestoreSources;
use crate::restore::{serve_file, serve_other_store};
use crate::runtime::operations;
use crate::store::DirectoryStore;
use archive::testing::small;

const COLLECTION: &str = "collection-0000";

/// A store with one complete backup, whose only shard is `shard`.
async fn store_with(shard: &[u8], password: &str) -> Bench {
    let bench = bench(LONG);
    let store = Arc::new(DirectoryStore::new(bench.dir.path()));
    let kept = take(&BackupStore::new(store, LONG, password), shard).await;
    let mut manifest = manifest(&kept.unwrap());
    let entry = &mut manifest.collections[0];
    (entry.has_all_shards, entry.missing_data) = (true, Vec::new());
    entry.description.as_mut().unwrap().shard_count = 1;
    bench.lay("manifest.json", &serde_json::to_vec(&manifest).unwrap());
    let identity = json!({"format": 1, "store_id": "store", "service": "production"});
    fs::write(bench.dir.path().join("identity.json"), identity.to_string()).unwrap();
    bench
}

/// Every file and directory, with its modification time and content.
fn tree(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let (mut found, mut content) = (BTreeMap::new(), Vec::new());
    match path.is_dir() {
        true => fs::read_dir(path)
            .unwrap()
            .for_each(|entry| found.extend(tree(&entry.unwrap().path()))),
        false => content = fs::read(path).unwrap(),
    }
    let modified = path.metadata().unwrap().modified().unwrap();
    found.insert(path.to_owned(), (modified, content));
    found
}

/// The cluster that runs the restore. Its own store has the same store ID and backup ID, but different shard data.
struct Staging {
    own: Bench,
    qdrant: Standins,
    sources: RestoreSources,
    restoring: RestoreRequests,
    client_gone: tokio_util::sync::CancellationToken,
}

impl Staging {
    async fn new(env: &[(&str, &str)]) -> Self {
        let mut own = store_with(&small(10), OPEN).await;
        // Use a plain store, because the fault-injecting one adds a prefix to its location, which then does not match
        // its URL.
        own.backup_store = own.other();
        let (config, qdrant) = (config(env), Standins::with_notes().await);
        let sources = RestoreSources::new(&config, own.backup_store.clone());
        let restoring = RestoreRequests::new(&config, qdrant.client.clone(), sources.clone());
        Self {
            own,
            qdrant,
            sources,
            restoring,
            client_gone: Default::default(),
        }
    }

    async fn submit(&self, request: RestoreRequest) -> Result<RestoreJob, RequestError> {
        let here = LocalView {
            log_due: [].into(),
            unreachable_peers: Default::default(),
            client_gone: self.client_gone.clone(),
            store_id: Some("store".into()),
            oldest_qdrant_version: Observed::Known("1.19.0".to_owned()),
            unpatched_member: None,
            disks: Vec::new(),
            turn: Default::default(),
        };
        let taken = self.restoring.submit(request, here, None).await;
        taken.map(|taken| match taken.accepted {
            AcceptedRequest::ManualRestore(job) => job,
            AcceptedRequest::OperatorDecision(decision) => panic!("{decision:?}"),
        })
    }

    /// Writes a restore job that reads from `store` to the cluster metadata.
    async fn start(&self, store: &Bench) -> RestoreJob {
        let job = self.submit(request(store.dir.path())).await.unwrap();
        self.qdrant.set_key(RESTORE_JOB_METADATA_KEY, &job).await;
        job
    }

    /// Requests `path` and returns the status and body. The body is `None` if the stream ends with an error.
    async fn get(&self, path: &str) -> (u16, Option<Vec<u8>>) {
        let response = serve_other_store::serve(&self.sources, &self.qdrant.client, path).await;
        let code = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
        (code, body.ok().map(|bytes| bytes.to_vec()))
    }
}

fn request(from: &Path) -> RestoreRequest {
    RestoreRequest {
        requested_by: "operator".to_owned(),
        source_store_url: Some(from.display().to_string()),
        collection: Some(COLLECTION.into()),
        dry_run: true,
        ..RestoreRequest::default()
    }
}

fn shard_path(job: &RestoreJob) -> String {
    let file = serve_file::url_path(backup(SET), CollectionDirectoryIndex(0), ShardId(0), PEER);
    serve_other_store::url_path(&job.token, &file)
}

#[tokio::test]
async fn the_other_store_is_served_for_its_job_and_neither_store_changes() {
    let shard = small(100_000);
    let production = store_with(&shard, OPEN).await;
    // The default password is tried even though this cluster is configured with a different one.
    let staging = Staging::new(&[("ENTRYPOINT_BACKUP_PASSWORD", "staging")]).await;
    let trees = || [&production, &staging.own].map(|store| tree(store.dir.path()));
    let before = trees();
    let job = staging.start(&production).await;
    let path = shard_path(&job);
    assert!(staging.get(&path).await == (200, Some(shard.clone())));
    assert_eq!(staging.own.backup_store.bytes_served(), shard.len() as u64);
    let in_use = backups_in_use(&staging.qdrant.client, &[]).await.unwrap();
    assert!(in_use.is_empty(), "{in_use:?}");
    assert!(
        operations::is_refused(
            &staging.qdrant.client,
            planner::operations::Work::Verification
        )
        .await
        .unwrap()
    );
    for other in [
        path.replace(&job.token.0, "another-job"),
        path.replace(SET, "20260228T093000Z"),
        path.replace("c000/s0-1.shard", "manifest.json"),
        path.replace("/sets/", "/../sets/"),
    ] {
        assert_eq!(staging.get(&other).await.0, 404, "{other}");
    }
    MANUAL_RESTORE_JOB
        .delete(&staging.qdrant.client)
        .await
        .unwrap();
    assert_eq!(staging.get(&path).await.0, 404);
    assert!(trees() == before, "a store has changed");
}

/// Reading a corrupt pack normally records it in `restic/doubted/`, but not if it is in another cluster's store.
#[tokio::test]
async fn a_corrupt_pack_is_not_recorded_in_either_store() {
    let production = store_with(&small(100_000), OPEN).await;
    let staging = Staging::new(&[]).await;
    let job = staging.start(&production).await;
    for file in production.files() {
        if file.starts_with("restic/data/") {
            let path = production.dir.path().join(file);
            let zeros = vec![0; fs::read(&path).unwrap().len()];
            fs::write(path, zeros).unwrap();
        }
    }
    let trees = || [&production, &staging.own].map(|store| tree(store.dir.path()));
    let before = trees();
    let (code, body) = staging.get(&shard_path(&job)).await;
    assert!(code != 200 || body.is_none(), "corrupt data was served");
    assert!(trees() == before, "a store has changed");
}

#[tokio::test]
async fn a_backup_that_is_pruned_meanwhile_is_reported() {
    let production = store_with(&small(20), OPEN).await;
    let staging = Staging::new(&[]).await;
    let job = staging.start(&production).await;
    let tombstone = serde_json::to_vec(&sample::tombstone()).unwrap();
    production.lay("tombstone.json", &tombstone);
    let (code, body) = staging.get(&shard_path(&job)).await;
    let line = String::from_utf8(body.unwrap()).unwrap();
    assert_eq!(code, 404);
    assert!(
        line.contains(&format!("{SET} was deleted from that store")),
        "{line}"
    );
}

#[tokio::test]
async fn each_refusal_is_one_line_with_the_store_and_a_remedy() {
    let production = store_with(&small(20), OPEN).await;
    let staging = Staging::new(&[]).await;
    let root = production.dir.path();
    let before = tree(root);
    let missing = |backup| RestoreRequest {
        collection: Some("missing".into()),
        backup,
        ..request(root)
    };
    for (ask, remedy) in [
        (request(&root.join("absent")), "ENTRYPOINT_STORE"),
        (request(&root.join("sets")), "ENTRYPOINT_STORE"),
        (request(&root.join("identity.json")), "ENTRYPOINT_STORE"),
        (request(staging.own.dir.path()), "omit --from"),
        (missing(None), "check that --collection"),
        (missing(Some(backup(SET))), "check that --collection"),
    ] {
        let store = ask.source_store_url.clone().unwrap();
        let line = staging.submit(ask).await.unwrap_err().to_string();
        assert!(line.contains(&store) && line.contains(remedy), "{line}");
        assert!(!line.contains('\n'), "{line}");
    }
    let invalid = staging.submit(request(Path::new("s3://id:secret@bucket")));
    let line = invalid.await.unwrap_err().to_string();
    assert!(
        line.contains("--from") && !line.contains("secret"),
        "{line}"
    );
    assert!(tree(root) == before, "the store has changed");
}

#[tokio::test]
async fn either_variable_may_hold_the_password_and_no_key_file_is_added() {
    let production = store_with(&small(20), "hunter2").await;
    let root = production.dir.path();
    let before = tree(root);
    let wrong = Staging::new(&[]).await.submit(request(root)).await;
    let line = wrong.unwrap_err().to_string();
    assert!(line.contains("set ENTRYPOINT_RESTORE_PASSWORD"), "{line}");
    for variable in ["ENTRYPOINT_RESTORE_PASSWORD", "ENTRYPOINT_BACKUP_PASSWORD"] {
        let staging = Staging::new(&[(variable, "hunter2")]).await;
        let job = staging.start(&production).await;
        assert!(!format!("{job:?}").contains("hunter2"));
    }
    assert!(tree(root) == before, "the store has changed");
}

#[tokio::test]
async fn a_request_whose_client_has_gone_starts_nothing() {
    let source = store_with(&small(20), OPEN).await;
    for has_gone in [true, false] {
        let staging = Staging::new(&[]).await;
        if has_gone {
            staging.client_gone.cancel();
        }
        let request = RestoreRequest {
            dry_run: false,
            ..request(source.dir.path())
        };
        let answer = staging.submit(request).await;
        let has_job = staging.qdrant.key(RESTORE_JOB_METADATA_KEY).is_some();
        assert_eq!(
            (answer.is_ok(), has_job),
            (!has_gone, !has_gone),
            "{answer:?}"
        );
    }
}
