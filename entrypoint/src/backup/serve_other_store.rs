//! Serves files from another cluster's store to this task's Qdrant.
//!
//! The URL carries only the job's token; the store comes from the job's record. The route differs from that of
//! this cluster's backups, so an older task answers 404 instead of serving its own backup of the same id.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use planner::backup::restore::other_store::{located, store_to_serve};
use planner::backup::restore::request::Refusal;
use planner::ids::Token;
use planner::records::backup::ids::BackupId;
use qdrant_api::Client;

use super::restore_request::RequestError;
use super::serve_file::{self, FileServer, ROOT};
use super::{BackupStore, RestoreSources};
use crate::events;
use crate::log::chain;
use crate::qdrant::metadata;

pub(crate) const ROUTE: &str = "/v1/restores/{*file}";
const PREFIX: &str = "/v1/restores/";

/// Turns a [`serve_file::path`] into the path of that file in the other store of `job`.
pub(super) fn path(job: &Token, file: &str) -> String {
    format!("{PREFIX}{job}/{}", file.trim_start_matches(ROOT))
}

/// The inverse of [`path`], with the backup.
fn parse(path: &str) -> Option<(Token, BackupId, String)> {
    let (job, file) = path.strip_prefix(PREFIX)?.split_once('/')?;
    let file = format!("{ROOT}{file}");
    let (backup, ..) = serve_file::named(&file)?;
    Some((job.into(), backup, file))
}

/// Answers a request for `path`. `qdrant` is this task's.
pub(crate) async fn serve(sources: &RestoreSources, qdrant: &Client, path: &str) -> Response {
    let Some((job, backup, file)) = parse(path) else {
        let why = "This is not the path of a shard file of a restore\n";
        return (StatusCode::NOT_FOUND, why).into_response();
    };
    match store_of_job(sources, qdrant, &job, backup).await {
        Ok(store) => FileServer::new(store).serve(&file).await,
        Err(error) => {
            let why = chain(&error);
            tracing::warn!(event = events::BACKUP_NOT_LENT, path, "{why}");
            (error.code(), format!("{why}\n")).into_response()
        }
    }
}

async fn store_of_job(
    sources: &RestoreSources,
    qdrant: &Client,
    token: &Token,
    backup: BackupId,
) -> Result<BackupStore, RequestError> {
    let job = metadata::RESTORE_JOB.read(qdrant).await?;
    let source = job
        .as_ref()
        .and_then(|job| store_to_serve(job, token, backup));
    let source = source.ok_or_else(|| {
        RequestError::NotFound(format!(
            "No running restore {token} reads backup {backup} from another store"
        ))
    })?;
    let store = sources.open(&source.url)?;
    match store.manifest(source, backup).await {
        Ok(_) => Ok(store.backups),
        Err(Refusal::Unread(why)) => Err(RequestError::Unread(located(&source.url, &why))),
        Err(refusal) => Err(RequestError::NotFound(located(&source.url, refusal.why()))),
    }
}
