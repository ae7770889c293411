//! Selects the client requests that wait for a Raft read index, and requests that index from the consensus thread.

use std::task::{Context, Poll};

use actix_web::Error;
use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;
use actix_web::rt::time::Instant;
use collection::fresh_reads;
use futures::future::BoxFuture;
use raft::eraftpb::{Entry, Message as RaftMessage, MessageType};
use storage::content_manager::errors::StorageError;
use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use tower::Service;
use tower_layer::Layer;

use crate::actix::helpers::process_response_error;
use crate::consensus::Message;

/// The path segments after `/collections/{name}/points/` that indicate a write.
const WRITING_PATHS: [&str; 4] = ["batch", "delete", "payload", "vectors"];

/// The name prefixes of the write methods of the gRPC service `Points`.
const WRITING_VERBS: [&str; 7] = [
    "Clear",
    "Create",
    "Delete",
    "Overwrite",
    "Set",
    "Update",
    "Upsert",
];

/// Starts the task that requests a read index whenever reads are waiting. Call it once, in cluster mode only.
pub fn start(runtime: &Handle, consensus: &Sender<Message>) {
    if !fresh_reads::switch_on() {
        return;
    }
    log::info!("Reads wait until Raft has confirmed that this node is up to date");
    let consensus = consensus.clone();
    runtime.spawn(fresh_reads::put_questions(move |question| {
        let consensus = consensus.clone();
        async move {
            let message = Message::FromPeer(Box::new(read_index(question)));
            consensus.send(message).await.is_ok()
        }
    }));
}

/// Raft treats a message without a sender as local.
fn read_index(question: Vec<u8>) -> RaftMessage {
    RaftMessage {
        msg_type: MessageType::MsgReadIndex as i32,
        entries: vec![Entry {
            data: question,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Whether a message is part of a read index request. Only those requests add a context to heartbeats.
pub fn is_for_a_proof(message: &Message) -> bool {
    let Message::FromPeer(message) = message else {
        return false;
    };
    let kind = message.get_msg_type();
    let heartbeat = matches!(
        kind,
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
    );
    matches!(
        kind,
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
    ) || heartbeat && !message.context.is_empty()
}

/// Whether a request reads points from the cluster. Reads of one local replica do not count; unknown point endpoints
/// do.
fn reads_points(method: &str, path: &str) -> bool {
    let path: Vec<&str> = path.split('/').collect();
    match (method, path.as_slice()) {
        ("GET" | "POST", ["", "collections", _, "points", what @ ..]) => !what
            .first()
            .is_some_and(|what| WRITING_PATHS.contains(what)),
        ("POST", ["", "collections", _, "facet"]) => true,
        ("POST", ["", "qdrant.Points", call]) => {
            !WRITING_VERBS.iter().any(|verb| call.starts_with(verb))
        }
        _ => false,
    }
}

/// The REST API's middleware.
pub async fn rest(
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let began = Instant::now();
    if reads_points(request.method().as_str(), request.path())
        && let Err(behind) = fresh_reads::prove().await
    {
        let response = process_response_error(behind.into(), began, None);
        return Ok(request.into_response(response));
    }
    next.call(request).await
}

/// The gRPC API's middleware, if fresh reads are enabled.
pub fn grpc() -> Option<ReadLayer> {
    fresh_reads::is_on().then_some(ReadLayer)
}

#[derive(Clone, Copy)]
pub struct ReadLayer;

#[derive(Clone)]
pub struct ReadService<S>(S);

impl<S> Layer<S> for ReadLayer {
    type Service = ReadService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        ReadService(inner)
    }
}

impl<S, Body, Answer> Service<http::Request<Body>> for ReadService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Answer>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    Body: Send + 'static,
    Answer: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if !reads_points(request.method().as_str(), request.uri().path()) {
            return Box::pin(self.0.call(request));
        }
        let mut service = self.0.clone();
        Box::pin(async move {
            match fresh_reads::prove().await {
                Ok(()) => service.call(request).await,
                Err(behind) => Ok(Status::from(StorageError::from(behind)).into_http()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_from_the_cluster_wait_and_nothing_else_does() {
        for (method, path) in [
            ("GET", "/collections/c/points/7"),
            ("POST", "/collections/c/points"),
            ("POST", "/collections/c/points/scroll"),
            ("POST", "/collections/c/points/query/batch"),
            ("POST", "/collections/c/points/added-later"),
            ("POST", "/collections/c/facet"),
            ("POST", "/qdrant.Points/Get"),
            ("POST", "/qdrant.Points/SearchBatch"),
            ("POST", "/qdrant.Points/AddedLater"),
        ] {
            assert!(reads_points(method, path), "{method} {path}");
        }
        for (method, path) in [
            ("PUT", "/collections/c/points"),
            ("POST", "/collections/c/points/batch"),
            ("POST", "/collections/c/points/payload/clear"),
            ("POST", "/collections/c/points/vectors/delete"),
            ("POST", "/collections/c/shards/0/points/count"),
            ("GET", "/collections/c"),
            ("GET", "/collections/points/cluster"),
            ("GET", "/readyz"),
            ("POST", "/qdrant.Points/Upsert"),
            ("POST", "/qdrant.Points/SetPayload"),
            ("POST", "/qdrant.Collections/Get"),
            ("POST", "/grpc.health.v1.Health/Check"),
        ] {
            assert!(!reads_points(method, path), "{method} {path}");
        }
    }
}
