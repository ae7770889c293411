//! The routes that recover a snapshot on a node that has an entrypoint. They take the place of Qdrant's own.

use std::sync::Arc;

use ::common::tempfile_ext::MaybeTempPath;
use actix_multipart::form::MultipartForm;
use actix_multipart::form::tempfile::TempFile;
use actix_web::guard::GuardContext;
use actix_web::{HttpResponse, post, put, web};
use actix_web_validator::{Json, Path, Query};
use collection::common::sha_256::{hash_file, hashes_equal};
use collection::operations::snapshot_ops::{ShardSnapshotLocation, ShardSnapshotRecover, SnapshotPriority, SnapshotRecover};
use collection::operations::verification::new_unchecked_verification_pass;
use reqwest::Url;
use shard::snapshots::snapshot_data::SnapshotData;
use storage::cluster_snapshots::{has_entrypoint, report_unheard, restore};
use storage::content_manager::errors::{StorageError, StorageResult};
use storage::content_manager::snapshots::download::download_snapshot;
use storage::content_manager::toc::TableOfContent;
use storage::dispatcher::Dispatcher;

use super::snapshot_api::{SnapshotUploadingParam, SnapshottingParam, do_save_uploaded_snapshot};
use super::{CollectionPath, CollectionShardPath, StrictCollectionPath};
use crate::actix::auth::ActixAccessManage;
use crate::actix::helpers;
use crate::common::http_client::HttpClient;
use crate::common::snapshots::recover_shard_snapshot;
use crate::settings::ServiceConfig;

pub fn config(routes: &mut web::ServiceConfig) {
    if has_entrypoint() {
        routes.service(upload).service(recover).service(upload_shard).service(recover_shard);
    }
}

#[derive(MultipartForm)]
struct Form {
    snapshot: TempFile,
}

/// The access comes before the form, so that the body of an unauthorized request is never written to disk.
#[post("/collections/{collection_name}/snapshots/upload")]
async fn upload(
    access: ActixAccessManage,
    dispatcher: web::Data<Dispatcher>,
    path: Path<StrictCollectionPath>,
    query: Query<SnapshotUploadingParam>,
    MultipartForm(form): MultipartForm<Form>,
) -> HttpResponse {
    answer(&dispatcher, &access.auth.clone(), &path.collection_name, query.wait, |toc, name| async move {
        let file = checked(MaybeTempPath::Persistent(form.snapshot.file.path().to_owned()), &query.checksum).await?;
        let is_whole = restore(&toc, (&access.multipass.issue_pass(&name), None), file, query.priority).await?;
        // Qdrant keeps an uploaded file. One that was refused must not replace a stored one of the same name.
        if let Err(error) = do_save_uploaded_snapshot(&toc, &name, form.snapshot).await {
            log::warn!("The snapshot for `{name}` is restored, but its file is not kept: {error}");
        }
        Ok(is_whole)
    })
    .await
}

#[put("/collections/{collection_name}/snapshots/recover")]
async fn recover(
    access: ActixAccessManage,
    (dispatcher, client, service): (web::Data<Dispatcher>, web::Data<HttpClient>, web::Data<ServiceConfig>),
    path: Path<CollectionPath>,
    query: Query<SnapshottingParam>,
    Json(request): Json<SnapshotRecover>,
) -> HttpResponse {
    answer(&dispatcher, &access.auth.clone(), &path.collection_name, query.wait, |toc, name| async move {
        check_allowed(&service, &request.location)?;
        let file = download(&toc, client.client(request.api_key.as_deref())?, request.location, &request.checksum).await?;
        restore(&toc, (&access.multipass.issue_pass(&name), None), file, request.priority).await
    })
    .await
}

/// The other priorities concern one replica. The entrypoint's restore loads each of them with `no_sync`.
fn replaces_all_replicas(priority: Option<SnapshotPriority>) -> bool {
    matches!(priority, None | Some(SnapshotPriority::Snapshot))
}

fn is_for_all_replicas(request: &GuardContext) -> bool {
    let query = web::Query::<SnapshotUploadingParam>::from_query(request.head().uri.query().unwrap_or_default());
    query.is_ok_and(|query| replaces_all_replicas(query.priority))
}

#[post("/collections/{collection_name}/shards/{shard}/snapshots/upload", guard = "is_for_all_replicas")]
async fn upload_shard(
    access: ActixAccessManage,
    dispatcher: web::Data<Dispatcher>,
    path: Path<CollectionShardPath>,
    query: Query<SnapshotUploadingParam>,
    MultipartForm(form): MultipartForm<Form>,
) -> HttpResponse {
    let shard = Some(path.shard);
    answer(&dispatcher, &access.auth.clone(), &path.collection_name, query.wait, |toc, name| async move {
        let file = checked(form.snapshot.file.into_temp_path().into(), &query.checksum).await?;
        restore(&toc, (&access.multipass.issue_pass(&name), shard), file, None).await
    })
    .await
}

#[put("/collections/{collection_name}/shards/{shard}/snapshots/recover")]
async fn recover_shard(
    access: ActixAccessManage,
    (dispatcher, client, service): (web::Data<Dispatcher>, web::Data<HttpClient>, web::Data<ServiceConfig>),
    path: Path<CollectionShardPath>,
    query: Query<SnapshottingParam>,
    Json(request): Json<ShardSnapshotRecover>,
) -> HttpResponse {
    let (shard, ShardSnapshotRecover { location, priority, checksum, api_key }) = (path.shard, request);
    let allowed = match &location {
        ShardSnapshotLocation::Url(url) => check_allowed(&service, url),
        ShardSnapshotLocation::Path(_) => Ok(()),
    };
    if !replaces_all_replicas(priority) {
        let (toc, name) = (dispatcher.toc(&access.auth, &new_unchecked_verification_pass()).clone(), path.collection_name.clone());
        let load = async move {
            allowed?;
            let (priority, client) = (priority.unwrap_or_default(), client.as_ref().clone());
            recover_shard_snapshot(toc, &access.auth, name, shard, location, priority, checksum, client, api_key).await.map(|()| true)
        };
        return helpers::time_or_accept(load, query.wait.unwrap_or(true)).await;
    }
    answer(&dispatcher, &access.auth.clone(), &path.collection_name, query.wait, |toc, name| async move {
        allowed?;
        let pass = access.multipass.issue_pass(&name);
        let file = match location {
            ShardSnapshotLocation::Url(url) => download(&toc, client.client(api_key.as_deref())?, url, &checksum).await?,
            ShardSnapshotLocation::Path(file) => {
                let collection = toc.get_collection(&pass).await?;
                let holder = collection.shards_holder();
                let path = holder.read().await.get_shard_snapshot_path(collection.snapshots_path(), shard, &file).await?;
                let (storage, temporary) = (collection.get_snapshots_storage_manager()?, toc.optional_temp_or_storage_temp_path()?);
                checked(storage.get_snapshot_file(&path, &temporary).await?, &checksum).await?
            }
        };
        restore(&toc, (&pass, Some(shard)), file, None).await
    })
    .await
}

fn check_allowed(service: &ServiceConfig, url: &Url) -> StorageResult<()> {
    match service.enable_snapshot_url_recovery || !matches!(url.scheme(), "http" | "https") {
        true => Ok(()),
        false => Err(StorageError::forbidden("Snapshot recovery from remote URLs is disabled in the configuration")),
    }
}

async fn checked(file: MaybeTempPath, expected: &Option<String>) -> StorageResult<SnapshotData> {
    if expected.is_some() {
        compare(hash_file(&file).await?, expected)?;
    }
    Ok(SnapshotData::Packed(file))
}

async fn download(toc: &TableOfContent, client: reqwest::Client, url: Url, expected: &Option<String>) -> StorageResult<SnapshotData> {
    let temporary = toc.optional_temp_or_storage_temp_path()?;
    let downloaded = download_snapshot(&client, url, &temporary, toc.snapshots_path(), expected.is_some()).await?;
    compare(downloaded.hash.unwrap_or_default(), expected)?;
    Ok(downloaded.snapshot)
}

fn compare(actual: String, expected: &Option<String>) -> StorageResult<()> {
    match expected {
        Some(expected) if !hashes_equal(&actual, expected) => Err(StorageError::checksum_mismatch(expected, actual)),
        _ => Ok(()),
    }
}

/// Runs a recovery to its end, also without a client. Answers with a warning if the file lacked shards.
async fn answer<F: Future<Output = StorageResult<bool>> + Send + 'static>(
    dispatcher: &Dispatcher,
    auth: &crate::common::auth::Auth,
    name: &str,
    wait: Option<bool>,
    recovery: impl FnOnce(Arc<TableOfContent>, String) -> F,
) -> HttpResponse {
    let began = actix_web::rt::time::Instant::now();
    let (toc, name) = (dispatcher.toc(auth, &new_unchecked_verification_pass()).clone(), name.to_owned());
    let (sender, ended) = tokio::sync::oneshot::channel();
    // Without a receiver, a failure counts as unheard.
    let ended = (wait != Some(false)).then_some(ended);
    let recovery = toc.general_runtime_handle().spawn(recovery(toc.clone(), name.clone()));
    tokio::spawn(async move {
        if let Err(Err(error)) = sender.send(recovery.await.unwrap_or_else(|panic| Err(panic.into()))) {
            report_unheard(&toc, &name, &error).await;
        }
    });
    let Some(ended) = ended else {
        return helpers::time_or_accept(async { Ok(true) }, false).await;
    };
    match ended.await.unwrap_or_else(|_| Err(StorageError::service_error("Qdrant is stopping"))) {
        Ok(false) => HttpResponse::Ok().json(serde_json::json!({
            "result": false,
            "status": "ok",
            "warning": "The snapshot lacks shards, which were not restored. Upload the files of the other nodes too",
            "time": began.elapsed().as_secs_f64(),
        })),
        result => helpers::process_response(result, began, None),
    }
}
