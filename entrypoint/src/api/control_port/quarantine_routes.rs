//! The routes that stream any task's quarantined data to an operator.

use std::io::{self, BufWriter, Write};

use anyhow::{Result, ensure};
use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;
use planner::ids::TaskId;
use tokio::sync::mpsc;

use super::other_tasks::{
    address_of_other_task, call_other_task, conflict_response, ensure_meant_for_this_task,
};
use super::{Caller, OperatorNameQuery, Shared};
use crate::platform::disk::rescue::archive_quarantine;

pub(super) const INTERNAL_ROUTE: &str = "/v1/quarantined-data";
const CHUNK_BYTES: usize = 256 << 10;

/// Downloads a task's quarantined data.
#[utoipa::path(get, path = "/v1/rescue/{task}", params(OperatorNameQuery, ("task" = String, Path, description = "The task ID.")), responses(
    (status = 200, description = "A tar archive. After an error, the connection is closed before its end.", content_type = "application/x-tar", body = String),
    (status = 409, description = "The task is unreachable, or has no quarantined data."),
))]
pub(super) async fn download_quarantined_data(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
    Path(task): Path<TaskId>,
) -> Response {
    let what = format!("the quarantined data of node {:?}", task.0);
    match archive_of(&shared, &task).await {
        Ok(archive) => {
            caller
                .record_change(by.name(), &format!("downloaded {what}"))
                .await;
            ([(CONTENT_TYPE, "application/x-tar")], archive).into_response()
        }
        Err(why) => conflict_response(&why.context(format!("cannot download {what}"))),
    }
}

async fn archive_of(shared: &Shared, task: &TaskId) -> Result<Body> {
    let Some(address) = address_of_other_task(shared, task)? else {
        return local_archive(shared, task);
    };
    let answer = call_other_task(shared, address, INTERNAL_ROUTE, task).await?;
    let chunks = stream::try_unfold(answer.without_end(), |mut answer| async move {
        let chunk = answer.piece().await;
        chunk.map(|chunk| chunk.map(|chunk| (chunk, answer)))
    });
    Ok(Body::from_stream(chunks))
}

pub(super) async fn quarantined_data(
    State(shared): State<Shared>,
    Json(task): Json<TaskId>,
) -> Response {
    local_archive(&shared, &task)
        .map_or_else(|why| conflict_response(&why), IntoResponse::into_response)
}

fn local_archive(shared: &Shared, task: &TaskId) -> Result<Body> {
    ensure_meant_for_this_task(shared, task)?;
    ensure!(
        shared.shared_state.borrow().status.has_quarantined_data,
        "it has none"
    );
    let storage = shared.backups.monitoring.storage_dir.clone();
    let (chunks, mut received) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let writer = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(&chunks));
        if let Err(error) = archive_quarantine(&storage, writer) {
            let _client_has_left = chunks.blocking_send(Err(error));
        }
    });
    Ok(Body::from_stream(stream::poll_fn(move |context| {
        received.poll_recv(context)
    })))
}

struct ChunkWriter<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
