//! The routes that only this node's entrypoint calls, for an upload and for a restore that keeps a name.

use std::sync::Arc;

use actix_web::rt::time::Instant;
use actix_web::{HttpResponse, delete, get, put, web};
use actix_web_validator::{Json, Path, Query};
use collection::operations::snapshot_ops::{SnapshotPriority, SnapshotRecover};
use collection::operations::verification::new_unchecked_verification_pass;
use collection::shards::shard::{PeerId, ShardId};
use serde::Deserialize;
use shard::snapshots::snapshot_data::SnapshotData;
use shard::snapshots::snapshot_manifest::RecoveryType;
use storage::cluster_snapshots::{PIECE, downloads, stream_shard};
use storage::content_manager::collection_meta_ops::{CollectionMetaOperations, CreateCollection, CreateCollectionOperation};
use storage::content_manager::consensus_ops::ConsensusOperations;
use storage::content_manager::errors::{StorageError, StorageResult};
use storage::content_manager::shard_distribution::ShardDistributionProposal;
use storage::content_manager::toc::TableOfContent;
use storage::dispatcher::Dispatcher;
use storage::rbac::CollectionPass;
use tokio_util::io::ReaderStream;
use validator::Validate;

use crate::actix::api::StrictCollectionPath;
use crate::actix::api::collections_api::WaitTimeout;
use crate::actix::auth::ActixAccessManage;
use crate::actix::helpers;
use crate::common::http_client::HttpClient;
use crate::common::snapshots::recover_shard_snapshot_impl;
use crate::settings::ServiceConfig;

pub fn config(routes: &mut web::ServiceConfig) {
    routes.service(uploaded_shard).service(download_ahead).service(discard_downloads).service(create_placed);
}

#[get("/uploaded-snapshots/{id}/shards/{shard}")]
async fn uploaded_shard(access: ActixAccessManage, dispatcher: web::Data<Dispatcher>, path: web::Path<(String, ShardId)>) -> HttpResponse {
    let (began, toc) = (Instant::now(), dispatcher.toc(&access.auth, &new_unchecked_verification_pass()).clone());
    match stream_shard(toc, &path.0, path.1).await {
        Ok((points, stream)) => HttpResponse::Ok()
            .insert_header(("x-points", points))
            .content_type("application/octet-stream")
            .streaming(ReaderStream::with_capacity(stream, PIECE)),
        Err(error) => helpers::process_response_error(error, began, None),
    }
}

/// A later recovery from the same location, with the priority `no_sync`, takes this download.
#[put("/downloaded-snapshots")]
async fn download_ahead(
    access: ActixAccessManage,
    (dispatcher, http, service): (web::Data<Dispatcher>, web::Data<HttpClient>, web::Data<ServiceConfig>),
    Json(body): Json<SnapshotRecover>,
) -> HttpResponse {
    helpers::time(async {
        super::check_allowed(&service, &body.location)?;
        let (toc, http) = (dispatcher.toc(&access.auth, &new_unchecked_verification_pass()), http.client(body.api_key.as_deref())?);
        downloads::add(toc, &http, body.location, body.checksum.as_deref()).await.map(|()| true)
    })
    .await
}

#[delete("/downloaded-snapshots")]
async fn discard_downloads(_: ActixAccessManage) -> HttpResponse {
    helpers::time(async { downloads::discard_all().await.map(|()| true) }).await
}

/// What Qdrant's own recovery of a shard does after its download.
pub async fn load(toc: Arc<TableOfContent>, pass: CollectionPass<'static>, shard: ShardId, downloaded: SnapshotData) -> StorageResult<()> {
    cancel::future::spawn_cancel_on_drop(async move |cancel| {
        let collection = toc.get_collection(&pass).await?;
        collection.assert_shard_exists(shard).await?;
        let recovery = collection.start_shard_recovery(shard).await?;
        let (priority, progress) = (SnapshotPriority::NoSync, Some(recovery.progress_handle()));
        recover_shard_snapshot_impl(&toc, &collection, shard, downloaded, priority, RecoveryType::Full, progress, cancel).await
    })
    .await?
}

#[derive(Deserialize, Validate)]
struct PlacedCollection {
    #[validate(nested)]
    collection: CreateCollection,
    /// The peers of each shard, in the order of the shards' ids.
    placement: Vec<Vec<PeerId>>,
}

/// Creates a collection without shard keys on chosen peers.
#[put("/collections/{collection_name}/placed")]
async fn create_placed(
    access: ActixAccessManage,
    dispatcher: web::Data<Dispatcher>,
    path: Path<StrictCollectionPath>,
    Query(query): Query<WaitTimeout>,
    Json(body): Json<PlacedCollection>,
) -> HttpResponse {
    helpers::time(async {
        let (name, PlacedCollection { collection, placement }) = (&path.collection_name, body);
        let consensus = dispatcher.consensus_state().ok_or_else(|| StorageError::bad_request("Distributed mode is disabled"))?;
        let peers = consensus.peers();
        let is_placed = |holders: &Vec<PeerId>| !holders.is_empty() && holders.iter().all(|peer| peers.contains(peer));
        if collection.shard_number != u32::try_from(placement.len()).ok() || !placement.iter().all(is_placed) {
            return Err(StorageError::PreconditionFailed { description: "The placement must name known peers for each shard".to_owned() });
        }
        let distribution = Vec::from_iter((0..).zip(placement));
        let replicas = distribution.iter().flat_map(|(shard, peers)| peers.iter().map(move |peer| (*shard, *peer)));
        let activations = replicas.map(|(shard, peer)| ConsensusOperations::initialize_replica(name.clone(), shard, peer));
        let mut create = CreateCollectionOperation::new(name.clone(), collection)?;
        let activated = consensus.await_for_multiple_operations(activations.collect(), query.timeout());
        create.set_distribution(ShardDistributionProposal { distribution });
        let create = CollectionMetaOperations::CreateCollection(create);
        let created = dispatcher.submit_collection_meta_op(create, access.auth.clone(), query.timeout()).await?;
        // As in Qdrant's own route, a replica that is late does not fail the request.
        if !matches!(activated.await, Ok(Ok(()))) {
            log::warn!("Not all replicas of the new collection {name} have become Active");
        }
        Ok(created)
    })
    .await
}
