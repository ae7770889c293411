//! The routes that recover a snapshot on a node that has an entrypoint. They take the place of Qdrant's own.

mod entrypoint_routes;

use std::sync::Arc;
use std::time::Instant;

use actix_multipart::{Field, Multipart};
use actix_web::guard::GuardContext;
use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, post, put, web};
use actix_web_validator::{Json, Path, Query};
use collection::operations::snapshot_ops::{ShardSnapshotLocation, ShardSnapshotRecover, SnapshotPriority, SnapshotRecover};
use collection::operations::verification::new_unchecked_verification_pass;
use collection::shards::shard::ShardId;
use futures::TryStreamExt as _;
use reqwest::Url;
use shard::snapshots::snapshot_data::SnapshotData;
use storage::cluster_snapshots::{Accepted, Caller, KeptCopy, Received, Upload, downloads, has_entrypoint, outcome, report_unheard};
use storage::content_manager::errors::{StorageError, StorageResult};
use storage::content_manager::snapshots::download::download_snapshot;
use storage::content_manager::snapshots::download_result::DownloadResult;
use storage::content_manager::toc::TableOfContent;
use storage::dispatcher::Dispatcher;
use tokio::sync::{mpsc, oneshot};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::snapshot_api::{SnapshotUploadingParam, SnapshottingParam};
use super::{CollectionPath, CollectionShardPath, StrictCollectionPath};
use crate::actix::auth::ActixAccessManage;
use crate::actix::helpers;
use crate::common::http_client::HttpClient;
use crate::common::snapshots::recover_shard_snapshot;
use crate::settings::ServiceConfig;

/// How many pieces of a request's body may wait for the thread that unpacks them.
const QUEUED_PIECES: usize = 32;

pub fn config(routes: &mut web::ServiceConfig) {
    if has_entrypoint() {
        routes.service(upload).service(recover).service(upload_shard).service(recover_shard);
        routes.configure(entrypoint_routes::config);
    }
}

#[post("/collections/{collection_name}/snapshots/upload")]
async fn upload(
    (access, request): (ActixAccessManage, HttpRequest),
    dispatcher: web::Data<Dispatcher>,
    path: Path<StrictCollectionPath>,
    query: Query<SnapshotUploadingParam>,
    form: Multipart,
) -> HttpResponse {
    let (client, restore) = Client::of(&dispatcher, (&access, &request), (&path.collection_name, None), query.wait);
    let restore = Upload { priority: query.priority, ..restore };
    let toc = client.toc.clone();
    let (received, copy) = match receive(&toc, form, query.checksum.clone(), true).await {
        Ok(received) => received,
        Err(error) => return client.refuse(error),
    };
    let acceptance = client.accept(async move {
        let directory = toc.snapshots_path_for_collection(restore.collection.name());
        let accepted = restore.hand_over(&toc, received).await?;
        if let Some((copy, name)) = copy
            && let Err(error) = tokio::task::spawn_blocking(move || copy.keep(&directory, &name)).await?
        {
            log::warn!("An uploaded snapshot is being restored, but its file is not kept: {error}");
        }
        Ok(accepted)
    });
    client.answer(acceptance).await
}

#[put("/collections/{collection_name}/snapshots/recover")]
async fn recover(
    (access, request): (ActixAccessManage, HttpRequest),
    (dispatcher, http, service): (web::Data<Dispatcher>, web::Data<HttpClient>, web::Data<ServiceConfig>),
    path: Path<CollectionPath>,
    query: Query<SnapshottingParam>,
    Json(body): Json<SnapshotRecover>,
) -> HttpResponse {
    let (client, restore) = Client::of(&dispatcher, (&access, &request), (&path.collection_name, None), query.wait);
    let toc = client.toc.clone();
    let acceptance = client.accept(async move {
        check_allowed(&service, &body.location)?;
        let received = download(&toc, http.client(body.api_key.as_deref())?, body.location, body.checksum).await?;
        Upload { priority: body.priority, ..restore }.hand_over(&toc, received).await
    });
    client.answer(acceptance).await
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
    (access, request): (ActixAccessManage, HttpRequest),
    dispatcher: web::Data<Dispatcher>,
    path: Path<CollectionShardPath>,
    query: Query<SnapshotUploadingParam>,
    form: Multipart,
) -> HttpResponse {
    let (client, restore) = Client::of(&dispatcher, (&access, &request), (&path.collection_name, Some(path.shard)), query.wait);
    let toc = client.toc.clone();
    let received = match receive(&toc, form, query.checksum.clone(), false).await {
        Ok((received, _)) => received,
        Err(error) => return client.refuse(error),
    };
    let acceptance = client.accept(async move { restore.hand_over(&toc, received).await });
    client.answer(acceptance).await
}

#[put("/collections/{collection_name}/shards/{shard}/snapshots/recover")]
async fn recover_shard(
    (access, request): (ActixAccessManage, HttpRequest),
    (dispatcher, http, service): (web::Data<Dispatcher>, web::Data<HttpClient>, web::Data<ServiceConfig>),
    path: Path<CollectionShardPath>,
    query: Query<SnapshottingParam>,
    Json(body): Json<ShardSnapshotRecover>,
) -> HttpResponse {
    let (shard, ShardSnapshotRecover { location, priority, checksum, api_key }) = (path.shard, body);
    let (client, restore) = Client::of(&dispatcher, (&access, &request), (&path.collection_name, Some(shard)), query.wait);
    let toc = client.toc.clone();
    let allowed = match &location {
        ShardSnapshotLocation::Url(url) => check_allowed(&service, url),
        ShardSnapshotLocation::Path(_) => Ok(()),
    };
    if !replaces_all_replicas(priority) {
        let load = async move {
            allowed?;
            if let (ShardSnapshotLocation::Url(url), Some(SnapshotPriority::NoSync)) = (&location, priority)
                && let Some(downloaded) = downloads::take(url)
            {
                return entrypoint_routes::load(toc, restore.collection, shard, downloaded).await.map(|()| true);
            }
            let (name, priority, http) = (restore.collection.name().to_owned(), priority.unwrap_or_default(), http.as_ref().clone());
            recover_shard_snapshot(toc, &access.auth, name, shard, location, priority, checksum, http, api_key).await.map(|()| true)
        };
        return helpers::time_or_accept(load, client.waits).await;
    }
    let acceptance = client.accept(async move {
        allowed?;
        let received = match location {
            ShardSnapshotLocation::Url(url) => download(&toc, http.client(api_key.as_deref())?, url, checksum).await?,
            ShardSnapshotLocation::Path(file) => {
                let collection = toc.get_collection(&restore.collection).await?;
                let holder = collection.shards_holder();
                let path = holder.read().await.get_shard_snapshot_path(collection.snapshots_path(), shard, &file).await?;
                let (storage, temporary) = (collection.get_snapshots_storage_manager()?, toc.optional_temp_or_storage_temp_path()?);
                // A restore that deletes the collection waits for every reference to it.
                drop((holder, collection));
                let snapshot = SnapshotData::Packed(storage.get_snapshot_file(&path, &temporary).await?);
                Received::from_download(DownloadResult { snapshot, hash: None }, temporary, checksum).await?
            }
        };
        restore.hand_over(&toc, received).await
    });
    client.answer(acceptance).await
}

fn check_allowed(service: &ServiceConfig, url: &Url) -> StorageResult<()> {
    match service.enable_snapshot_url_recovery || !is_remote(url) {
        true => Ok(()),
        false => Err(StorageError::forbidden("Snapshot recovery from remote URLs is disabled in the configuration")),
    }
}

fn is_remote(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}

async fn download(toc: &TableOfContent, http: reqwest::Client, url: Url, checksum: Option<String>) -> StorageResult<Received> {
    let (temporary, needs_hash) = (toc.optional_temp_or_storage_temp_path()?, is_remote(&url));
    let downloaded = download_snapshot(&http, url, &temporary, toc.snapshots_path(), needs_hash).await?;
    Received::from_download(downloaded, temporary, checksum).await
}

/// Unpacks the form's field `snapshot`. If it `keeps` the file, also returns its copy and its name.
async fn receive(
    toc: &TableOfContent,
    mut form: Multipart,
    checksum: Option<String>,
    keeps: bool,
) -> StorageResult<(Received, Option<(KeptCopy, String)>)> {
    let broken = |error| StorageError::bad_input(format!("The upload cannot be read: {error}"));
    let mut received = None;
    while let Some(mut field) = form.try_next().await.map_err(broken)? {
        if field.name() != Some("snapshot") || received.is_some() {
            continue;
        }
        let (sender, mut pieces) = mpsc::channel::<std::io::Result<web::Bytes>>(QUEUED_PIECES);
        let file = SyncIoBridge::new(StreamReader::new(futures::stream::poll_fn(move |context| pieces.poll_recv(context))));
        let (temporary, snapshots) = (toc.optional_temp_or_storage_temp_path()?, toc.snapshots_path().to_owned());
        let (name, checksum) = (file_name(&field), checksum.clone());
        let unpacking = tokio::task::spawn_blocking(move || {
            let mut copy = keeps.then(|| KeptCopy::begin(&snapshots));
            let unpacked = Received::unpack(file, &temporary, checksum.as_deref(), copy.as_mut())?;
            StorageResult::Ok((unpacked, copy.map(|copy| (copy, name))))
        });
        while let Some(piece) = field.try_next().await.map_err(broken)? {
            // If the unpacking has failed, the client must finish sending before it can read the reason.
            drop(sender.send(Ok(piece)).await);
        }
        drop(sender);
        received = Some(unpacking.await?);
    }
    received.ok_or_else(|| StorageError::bad_input("The form has no field `snapshot`"))?
}

/// The client's name for the file, without any directory.
fn file_name(field: &Field) -> String {
    let given = field.content_disposition().and_then(|it| it.get_filename());
    let name = given.and_then(|it| std::path::Path::new(it).file_name()?.to_str());
    name.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned)
}

/// The sender of a snapshot, who may leave at any time.
struct Client {
    toc: Arc<TableOfContent>,
    collection: String,
    began: Instant,
    waits: bool,
    is_browser: bool,
}

type Acceptance = oneshot::Receiver<StorageResult<Accepted>>;

impl Client {
    /// Also returns its request, without a priority.
    fn of(
        dispatcher: &Dispatcher,
        (access, request): (&ActixAccessManage, &HttpRequest),
        (collection, shard): (&str, Option<ShardId>),
        wait: Option<bool>,
    ) -> (Self, Upload) {
        let last = |name| Some((name, request.headers().get_all(name).last()?.to_str().ok()?.to_owned()));
        let headers = ["api-key", "authorization", "x-forwarded-for"].into_iter().filter_map(last).collect();
        let (caller, began, waits) = (Caller { address: request.peer_addr(), headers }, Instant::now(), wait != Some(false));
        let client = Self {
            toc: dispatcher.toc(&access.auth, &new_unchecked_verification_pass()).clone(),
            collection: collection.to_owned(),
            began,
            waits,
            is_browser: request.headers().contains_key(header::ORIGIN),
        };
        let collection = access.multipass.issue_pass(collection).into_static();
        (client, Upload { collection, shard, priority: None, caller, began, waits })
    }

    /// Runs `work` to its end, also without the client. Once the result is dropped, a failure raises an alarm.
    fn accept(&self, work: impl Future<Output = StorageResult<Accepted>> + Send + 'static) -> Acceptance {
        let (toc, collection) = (self.toc.clone(), self.collection.clone());
        let (sender, acceptance) = oneshot::channel();
        let work = toc.general_runtime_handle().spawn(work);
        tokio::spawn(async move {
            if let Err(Err(error)) = sender.send(work.await.unwrap_or_else(|panic| Err(panic.into()))) {
                report_unheard(&toc, &collection, &error).await;
            }
        });
        acceptance
    }

    fn refuse(&self, error: StorageError) -> HttpResponse {
        helpers::process_response_error(error, self.began.into(), None)
    }

    /// Answers with a warning if the file lacked shards. Even a client that does not wait is answered only once the file is
    /// accepted, because nothing records its request before that.
    async fn answer(self, acceptance: Acceptance) -> HttpResponse {
        let accepted = match acceptance.await.unwrap_or_else(|_| Err(StorageError::service_error("Qdrant is stopping"))) {
            Ok(accepted) if self.waits => accepted,
            Ok(_) => return helpers::time_or_accept(async { Ok(true) }, false).await,
            Err(error) => return self.refuse(error),
        };
        match outcome(&self.toc, accepted, self.is_browser).await {
            Ok(false) => HttpResponse::Ok().json(serde_json::json!({
                "result": false,
                "status": "ok",
                "warning": "The snapshot lacks shards, which were not restored. Upload the files of the other nodes too",
                "time": self.began.elapsed().as_secs_f64(),
            })),
            result => helpers::process_response(result, self.began.into(), None),
        }
    }
}
