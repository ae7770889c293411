//! The routes that start, cancel and show restores. Only the leader records a request, and knows the progress.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use planner::alarms::AlarmName;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::{NameTakeover, PutBack, RestoreJob};
use planner::restore::decision::RestoreChoice;
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use super::membership::Membership;
use super::overview_routes::{FORWARD_TIMEOUT, ForwardQuery, forward_to_leader};
use super::{Caller, Shared, to_leader, upload_routes};
use crate::events;
use crate::log::error_chain;
use crate::restore::request::{
    AcceptedRequest, CancelRestore, Cancelled, CollectionToDelete, LocalView, RequestError,
    RestoreReport, RestoreRequest, RestoreResponse, RestoredBytes, describe_source, owner,
    parse_time,
};

/// The body of `POST /v1/restores`. The fields are the flags of `entrypoint restore`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StartRestore {
    owner: String,
    /// The backup. Defaults to the newest one that has the requested collections, or the write log for one that is
    /// deleted or has lost a shard.
    #[schema(value_type = Option<String>, pattern = "^[0-9]{8}T[0-9]{6}Z$")]
    set: Option<BackupId>,
    /// Restore the state at this time instead, from the write log: `2027-01-05T14:02:59Z`, `10m ago`, or as for `--until`.
    until: Option<String>,
    /// Another cluster's store: a directory, or `s3://bucket/prefix`.
    from: Option<String>,
    /// The collection to restore. Defaults to all.
    collection: Option<String>,
    /// The name of the restored collection.
    #[serde(rename = "as")]
    new_name: Option<String>,
    /// Move the existing collection's aliases to the restored one.
    #[serde(default)]
    switch: bool,
    /// Delete the existing collections, and restore them under their names. Clients get 503 for some seconds.
    #[serde(default)]
    replace: bool,
    /// With `replace`: `false` is `--alias`, which makes their names aliases of the restored ones. Defaults to `true`
    /// unless `as` is set.
    keep_name: Option<bool>,
    /// With `replace`: do not back them up first.
    #[serde(default)]
    no_backup: bool,
    /// Insert the points that the existing collection lacks, and overwrite none.
    #[serde(default)]
    put_back: bool,
    /// Accept the loss of collections that cannot be restored, and serve the rest.
    #[serde(default)]
    accept_loss: bool,
    /// Allow a backup from a newer Qdrant version.
    #[serde(default)]
    newer_qdrant: bool,
    #[serde(default)]
    dry_run: bool,
    /// The names in `deletes` and `wish.lost` of the dry run. The request is refused if it would lose any other.
    #[schema(value_type = Option<Vec<String>>)]
    expected_lost: Option<BTreeSet<CollectionName>>,
}

/// The record that the request wrote, or would write: either `job` or `wish`.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "describes `Answer`, whose records are types of the planner"
)]
struct StartedRestore {
    /// A manual restore.
    #[schema(value_type = Option<Object>)]
    job: Option<Value>,
    /// A decision to use a backup for disaster recovery, or to accept a loss. `lost` lists the lost collections.
    #[schema(value_type = Option<Object>)]
    decision: Option<Value>,
    /// In a dry run, the collections that would be deleted, if there are any.
    deletes: Option<Vec<CollectionToDelete>>,
    /// In a dry run, the points in the backup, by the name of the restored collection.
    points: Option<BTreeMap<String, u64>>,
    /// In a dry run of `put_back`, the points that the write log shows as deleted since then, if it can tell.
    deleted_since: Option<u64>,
    /// From the write log: for each restored collection, pairs of a shard and the time up to which it has all writes.
    #[schema(value_type = Option<Object>)]
    reaches: Option<Value>,
    /// The request's `until` as it was read, in RFC 3339.
    until: Option<String>,
    /// What happens, in sentences whose wording may change.
    does: Vec<String>,
    /// What is lost or missing.
    costs: Vec<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DryRunQuery {
    /// The same as `dry_run` in the body.
    #[serde(default)]
    dry_run: bool,
}

/// Starts a restore, or decides a disaster recovery that is waiting.
#[utoipa::path(post, path = "/v1/restores", operation_id = "start_restore", params(DryRunQuery), request_body = StartRestore, responses(
    (status = 200, description = "The result of a dry run", body = StartedRestore),
    (status = 202, description = "The request is recorded", body = StartedRestore),
    (status = 404, description = "The backup or collection does not exist"),
    (status = 409, description = "The request conflicts with the cluster's state, does not fit, or would lose more than expected"),
    (status = 503, description = "The store or the cluster metadata is unavailable"),
))]
pub(super) async fn start(
    State(shared): State<Shared>,
    mut caller: Caller,
    Query(query): Query<DryRunQuery>,
    Json(body): Json<StartRestore>,
) -> Response {
    let (owner, dry_run) = (body.owner.clone(), body.dry_run || query.dry_run);
    let is_unformed = {
        let alarms = &shared.shared_state.borrow().status.active_alarms;
        alarms.iter().any(|it| it.name == AlarmName::RestoreWaits)
    };
    let until = body
        .until
        .map(|text| parse_time(&text, crate::clock::now()));
    let until = match until.transpose() {
        Ok(until) => until,
        Err(why) => {
            let error = RequestError::Invalid(format!("until: {why}"));
            return refused(&Membership::of(&shared), &error);
        }
    };
    let request = RestoreRequest {
        until,
        requested_by: body.owner,
        backup: body.set,
        source_store_url: body.from,
        collection: body.collection.map(CollectionName),
        new_name: body.new_name.map(CollectionName),
        switch_alias: body.switch,
        replace_existing: body.replace,
        keep_name: body.keep_name,
        no_backup: body.no_backup,
        put_back: body.put_back,
        accept_loss: body.accept_loss,
        allow_newer_qdrant_backup: body.newer_qdrant,
        dry_run,
    };
    if !dry_run && !is_unformed {
        if request.keeps_names()
            && let Err(why) = spell_out_keep_name(caller.request.body_mut())
        {
            let error = RequestError::Invalid(format!("the request is invalid: {why}"));
            return refused(&Membership::of(&shared), &error);
        }
        if let Some(answer) = to_leader::answer(&shared, &caller).await {
            return answer;
        }
    }
    let here = LocalView {
        client_gone: caller.gone.clone(),
        ..LocalView::of(&shared.shared_state.borrow())
    };
    let (requests, membership) = (&shared.backups.restore_requests, Membership::of(&shared));
    let expected_lost = body.expected_lost.as_ref();
    let response = match is_unformed {
        true => requests
            .choose_before_recovery(request.clone(), &here, expected_lost)
            .await
            .map(|it| RestoreResponse::from(it).worded(&request, &BTreeSet::new())),
        false => requests.submit(request, here, expected_lost).await,
    };
    let response = match response {
        Ok(response) => response,
        Err(error) => return refused(&membership, &error),
    };
    if dry_run {
        return Json(response).into_response();
    }
    tracing::info!(
        event = events::RESTORE_ASKED,
        "{}",
        response.accepted.summary()
    );
    caller
        .record_change(&owner, &describe(&response.accepted))
        .await;
    (StatusCode::ACCEPTED, Json(response)).into_response()
}

/// A leader of 0.5.0 would make the name an alias, although this task's dry run has said otherwise.
fn spell_out_keep_name(body: &mut Bytes) -> serde_json::Result<()> {
    let mut fields: Map<String, Value> = serde_json::from_slice(body)?;
    fields.insert("keep_name".to_owned(), true.into());
    *body = serde_json::to_vec(&fields)?.into();
    Ok(())
}

/// Describes an accepted request for the change log.
fn describe(accepted: &AcceptedRequest) -> String {
    let decision = match accepted {
        AcceptedRequest::ManualRestore(job) => return describe_job(job),
        AcceptedRequest::OperatorDecision(decision) => decision,
    };
    let lost: Vec<_> = decision
        .collections_accepted_as_lost
        .iter()
        .map(ToString::to_string)
        .collect();
    let what = match decision.choice {
        RestoreChoice::UseBackup(backup) => format!("chose backup {backup} for disaster recovery"),
        RestoreChoice::AcceptLoss => "accepted data loss".to_owned(),
    };
    match lost.is_empty() {
        true => what,
        false => format!("{what}; lost collections: {}", lost.join(", ")),
    }
}

fn describe_job(job: &RestoreJob) -> String {
    if let Some(PutBack { into, .. }) = &job.put_back {
        return format!(
            "requested the missing points of {into} from {}",
            describe_source(job)
        );
    }
    let names = job
        .collections
        .iter()
        .map(|(name, collection)| match collection.name_takeover {
            NameTakeover::NoTakeover if collection.name_in_backup == *name => name.to_string(),
            NameTakeover::NoTakeover => format!("{} as {name}", collection.name_in_backup),
            NameTakeover::AliasUnusedOriginalName => collection.existing_name().to_string(),
            NameTakeover::SwitchAlias => format!(
                "{} as {name} (switching its aliases)",
                collection.existing_name()
            ),
            NameTakeover::ReplaceExisting { .. } => {
                format!("{} (replacing it)", collection.existing_name())
            }
        });
    format!(
        "requested a restore from {}: {}",
        describe_source(job),
        names.collect::<Vec<_>>().join(", ")
    )
}

/// Cancels the running manual restore, which deletes what it has created and brings back what it has deleted.
#[utoipa::path(delete, path = "/v1/restores", operation_id = "cancel_restore", request_body = CancelRestore, responses(
    (status = 202, description = "The job, which is being rolled back, or the records of the `uploads` that were waiting, beside that `job`", body = Object),
    (status = 404, description = "No manual restore is running"),
    (status = 409, description = "The restore is past the point at which it can be undone"),
    (status = 503, description = "The cluster metadata is unavailable, or for an upload the store"),
))]
pub(super) async fn cancel(
    State(shared): State<Shared>,
    caller: Caller,
    Json(by): Json<CancelRestore>,
) -> Response {
    if let Some(answer) = to_leader::answer(&shared, &caller).await {
        return answer;
    }
    let membership = Membership::of(&shared);
    match cancel_on_leader(&shared, &caller, by).await {
        Ok(cancelled) => (StatusCode::ACCEPTED, Json(cancelled)).into_response(),
        Err(error) => refused(&membership, &error),
    }
}

/// The waiting uploads come first, or the next of them would begin.
async fn cancel_on_leader(
    shared: &Shared,
    caller: &Caller,
    mut request: CancelRestore,
) -> Result<Cancelled, RequestError> {
    let (by, mut uploads) = (owner(&request.requester)?, Vec::new());
    let record = async |what: String| {
        tracing::info!(event = events::RESTORE_ASKED, "Restore cancelled by {by}");
        caller.record_change(&by, &what).await;
    };
    let queue = upload_routes::queue(shared);
    if let Some(name) = &mut request.collection {
        *name = (queue.collection_named(name).await).map_err(RequestError::unavailable)?;
        uploads = (queue.cancel(name, &by).await).map_err(RequestError::unavailable)?;
    }
    if !uploads.is_empty() {
        let owners = Vec::from_iter(uploads.iter().map(|it| it.requested_by.as_str()));
        record(format!("cancelled {}", owners.join(", "))).await;
    }
    let is_stuck = shared.shared_state.borrow().status.restore.alarm.is_some();
    let (requests, turn) = (&shared.backups.restore_requests, to_leader::turn(shared));
    let job = requests.cancel(&request, is_stuck, &turn).await;
    if let Ok(job) = &job {
        record(format!("cancelled the restore from backup {}", job.backup)).await;
        queue.store_end(job).await.map_err(|why| {
            RequestError::StateUnreadable(format!(
                "the upload is cancelled, but would begin again after a stop of all tasks, so repeat the cancellation: {why:#}"
            ))
        })?;
    }
    match job.map(Box::new) {
        job if uploads.is_empty() => job.map(Cancelled::Running),
        Ok(job) => Ok(Cancelled::Waiting {
            uploads,
            job: Some(job),
        }),
        Err(RequestError::NotFound(_)) => Ok(Cancelled::Waiting { uploads, job: None }),
        Err(why) => Err(RequestError::Conflict(format!(
            "only the uploads that were waiting are cancelled: {}",
            error_chain(&why)
        ))),
    }
}

/// Shows disaster recovery, the latest manual restore, and the records of requested backups and restores.
#[utoipa::path(get, path = "/v1/restores", operation_id = "restore_progress", params(ForwardQuery), responses(
    (status = 200, description = "The records and the progress", body = RestoreReport),
    (status = 409, description = "The restore record is invalid"),
    (status = 503, description = "The cluster metadata is unavailable"),
))]
pub(super) async fn progress(
    State(shared): State<Shared>,
    Query(query): Query<ForwardQuery>,
) -> Response {
    if !query.respond_locally
        && let Some(report) =
            fetch_from_leader::<RestoreReport>(&shared, "/v1/restores?own=true").await
    {
        return Json(report).into_response();
    }
    let requests = &shared.backups.restore_requests;
    let read = async {
        let records = requests.progress().await?;
        let job = records.latest_manual_restore.as_ref();
        let until = match job {
            Some(job) => requests.requested_time(job).await?,
            None => None,
        };
        let uploads = match is_leader(&shared) {
            true => shared.shared_state.borrow().signals.uploads.unfinished(),
            false => Vec::new(),
        };
        Ok((requests.operations(job, &uploads).await?, until, records))
    };
    let (operations, until, records) = match read.await {
        Ok(read) => read,
        Err(error) => return refused(&Membership::of(&shared), &error),
    };
    let recovering = records
        .disaster_recovery
        .as_ref()
        .is_some_and(|it| !it.finished);
    let running = recovering
        || records
            .latest_manual_restore
            .as_ref()
            .is_some_and(|job| !job.has_ended());
    let restore = shared.shared_state.borrow().status.restore.clone();
    let bytes = restore.loaded_and_total_bytes.filter(|_| running);
    Json(RestoreReport {
        records,
        until,
        needs_decision_reason: restore.operator_wait_reason.filter(|_| recovering),
        activity: restore.activity,
        bytes: bytes.map(|(done, total)| RestoredBytes { done, total }),
        from_leader: is_leader(&shared),
        operations,
    })
    .into_response()
}

fn refused(membership: &Membership, error: &RequestError) -> Response {
    membership.error_response(error.http_status(), &error_chain(error))
}

pub(super) fn is_leader(shared: &Shared) -> bool {
    let status = &shared.shared_state.borrow().status;
    let leader = status
        .observations
        .raft
        .as_ref()
        .and_then(|raft| raft.leader);
    leader.is_some() && leader == status.peer_id
}

/// The leader's answer to a GET request. `None` if this task has to answer itself: it is the leader, or the leader is
/// unknown, unreachable or of a release that lacks the route.
pub(super) async fn fetch_from_leader<T: serde::de::DeserializeOwned>(
    shared: &Shared,
    path: &str,
) -> Option<T> {
    let answer = forward_to_leader(shared, Method::GET, path, FORWARD_TIMEOUT).await?;
    let parsed = answer.and_then(|(code, body)| {
        anyhow::ensure!(code.is_success(), "it returned {code}");
        Ok(serde_json::from_value(body)?)
    });
    parsed
        .inspect_err(|why| tracing::debug!("Cannot get {path} from the leader: {why:#}"))
        .ok()
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(start, cancel, progress))]
pub(super) struct RestoreApiDoc;

#[cfg(test)]
mod tests;
