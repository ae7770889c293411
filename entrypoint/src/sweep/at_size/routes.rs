//! Applies the [`Hardware`] to the requests that move a large shard.

use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::http::{Request, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use qdrant_api::wire::Content;
use serde_json::Value;
use standin::in_process::{begin, call};

use super::hardware::{Hardware, WEIGHT};
use crate::sweep::data::OTHER;

/// A smaller download is that of [`OTHER`].
const LARGE_DOWNLOAD: usize = 64 * 1024;

impl Hardware {
    /// Lets `server` answer a request to the task whose Qdrant has the directory `storage`.
    pub(in crate::sweep) async fn answer(
        self: &Arc<Self>,
        (task, storage): (u8, &Path),
        server: Router,
        request: Request<Bytes>,
    ) -> Response<Content> {
        let path = request.uri().path().to_owned();
        match *Vec::from_iter(path.split('/').skip(1)) {
            ["v1", "sets", ..] => self
                .download(task, server, request)
                .await
                .map(Content::Whole),
            ["collections", OTHER, ..] => call(server, request).await.map(Content::Whole),
            ["collections", name, "cluster"] if request.method() == "GET" => {
                let response = call(server, request).await;
                response.map(|body| Content::Whole(self.with_transfers(name, &body)))
            }
            ["collections", _, "shards", _, "snapshots", "recover"] => {
                self.read_shard(task).await;
                call(server, request).await.map(Content::Whole)
            }
            ["collections", name, "shards", shard, "snapshot", ..]
            | ["uploaded-snapshots", name, "shards", shard] => {
                let replica = (task, name.to_owned(), shard.parse().unwrap());
                match path.starts_with("/uploaded-snapshots") {
                    true => self.read_shard(task).await,
                    false => self.let_holder_go_first(&replica).await,
                }
                let known = serde_json::from_slice(request.body()).ok();
                let (head, archive) = call(server, request).await.into_parts();
                if !head.status.is_success() {
                    return Response::from_parts(head, Content::Whole(archive));
                }
                let pieces = self.stream((storage, replica), known, archive);
                Response::from_parts(head, Content::Pieces(pieces))
            }
            _ => call(server, request).await.map(Content::Whole),
        }
    }

    fn with_transfers(&self, name: &str, body: &Bytes) -> Bytes {
        let mut answer: Value = serde_json::from_slice(body).unwrap();
        if let Some(Value::Array(transfers)) = answer.pointer_mut("/result/shard_transfers") {
            transfers.extend(self.transfers_of(name));
        }
        answer.to_string().into()
    }

    /// Reads a backup's file as fast as the disk takes it. One that breaks off arrives in part.
    async fn download(&self, task: u8, server: Router, request: Request<Bytes>) -> Response<Bytes> {
        let (head, body) = begin(server, request).await.into_parts();
        let (mut pieces, mut file) = (body.into_data_stream(), Vec::new());
        while let Some(Ok(piece)) = pieces.next().await {
            if file.is_empty() && piece.len() > LARGE_DOWNLOAD {
                self.count_download(task);
            }
            self.use_disk(task, piece.len() as u64 * WEIGHT).await;
            file.extend_from_slice(&piece);
        }
        Response::from_parts(head, file.into())
    }
}
