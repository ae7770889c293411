//! Serves files from another cluster's store to this task's Qdrant.
//!
//! The URL carries only the restore job's token; the store's location comes from the job's record. The route differs
//! from the route for this cluster's backups, which may have one with the same id.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use planner::ids::Token;
use planner::records::backup::ids::BackupId;
use planner::restore::other_store::{prefix_error_with_store_url, store_to_serve_files_from};
use planner::restore::request::Refusal;
use qdrant_api::Client;

use super::request::RequestError;
use super::serve_file::{self, FileServer, URL_PREFIX};
use super::sources::RestoreSources;
use crate::backup::BackupStore;
use crate::events;
use crate::log::error_chain;
use crate::qdrant::metadata;

pub(crate) const ROUTE: &str = "/v1/restores/{*file}";
const PREFIX: &str = "/v1/restores/";

/// Converts a [`serve_file::url_path`] into the URL path that serves the file from the source store of the restore `job`.
pub(super) fn url_path(job: &Token, file: &str) -> String {
    format!("{PREFIX}{job}/{}", file.trim_start_matches(URL_PREFIX))
}

/// The inverse of [`url_path`]: returns the restore job's token, the backup ID and the [`serve_file::url_path`].
fn parse(path: &str) -> Option<(Token, BackupId, String)> {
    let (job, file) = path.strip_prefix(PREFIX)?.split_once('/')?;
    let file = format!("{URL_PREFIX}{file}");
    let (backup, ..) = serve_file::parse_path(&file)?;
    Some((job.into(), backup, file))
}

/// Serves the shard file at `path` from another cluster's store. `qdrant` connects to the local Qdrant.
pub(crate) async fn serve(sources: &RestoreSources, qdrant: &Client, path: &str) -> Response {
    let Some((job, backup, file)) = parse(path) else {
        let why = "This path does not name a shard file of a running restore\n";
        return (StatusCode::NOT_FOUND, why).into_response();
    };
    match store_of_job(sources, qdrant, &job, backup).await {
        Ok(store) => FileServer::new(store).serve(&file).await,
        Err(error) => {
            let why = error_chain(&error);
            tracing::warn!(event = events::BACKUP_NOT_LENT, path, "{why}");
            (error.http_status(), format!("{why}\n")).into_response()
        }
    }
}

async fn store_of_job(
    sources: &RestoreSources,
    qdrant: &Client,
    token: &Token,
    backup: BackupId,
) -> Result<BackupStore, RequestError> {
    let job = metadata::MANUAL_RESTORE_JOB.read(qdrant).await?;
    let source = job
        .as_ref()
        .and_then(|job| store_to_serve_files_from(job, token, backup));
    let source = source.ok_or_else(|| {
        RequestError::NotFound(format!(
            "Restore {token} is not running, or does not read backup {backup} from another store"
        ))
    })?;
    let store = sources.open_other_store(&source.url)?;
    match store.manifest(source, backup).await {
        Ok(_) => Ok(store.backups),
        Err(Refusal::StateUnreadable(why)) => Err(RequestError::StateUnreadable(
            prefix_error_with_store_url(&source.url, &why),
        )),
        Err(refusal) => Err(RequestError::NotFound(prefix_error_with_store_url(
            &source.url,
            refusal.message(),
        ))),
    }
}
