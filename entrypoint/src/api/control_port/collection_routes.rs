//! The routes that list the collections with their backups and deletions. Each names what it could not read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, anyhow};
use axum::Json;
use axum::extract::{Query, State};
use futures::{StreamExt as _, stream};
use planner::names::CollectionName;
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::{IntoParams, ToSchema};

use super::Shared;
use super::catalog_routes::{CatalogErrorResponse, store_id};
use super::membership::Membership;
use crate::backup::error::RequestRejection;
use crate::backup::inventory::{CollectionBackup, mark_drops};
use crate::backup::write_log::deletions::DeletionList;
use crate::log::error_chain;
use crate::restore::request::{LocalView, parse_time};

/// How long to wait for one answer of Qdrant, and for the points of all collections.
const TIMEOUT: Duration = Duration::from_secs(3);
const COUNT_TIMEOUT: Duration = Duration::from_secs(20);
const CONCURRENT_COUNTS: usize = 4;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CollectionQuery {
    /// List only this collection, alias or deleted collection, with all its backups.
    name: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CollectionList {
    /// Sorted by name.
    pub collections: Vec<ListedCollection>,
    /// What could not be read.
    pub problems: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedCollection {
    pub name: String,
    /// False if only backups have it. Null if Qdrant does not respond.
    pub exists: Option<bool>,
    /// With `name`: the last second before its deletion, if the write log has that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub deleted_at: Option<Utc>,
    /// Qdrant's estimate.
    pub points: Option<u64>,
    pub aliases: Vec<String>,
    /// Newest first. Without `name`, only the newest that can be restored.
    pub backups: Vec<CollectionBackup>,
}

/// The live collections with their aliases.
pub(super) async fn live_names(shared: &Shared) -> Result<BTreeMap<String, Vec<String>>> {
    let qdrant = shared.qdrant.with_timeout(TIMEOUT);
    let names = qdrant.collections().await?.into_iter();
    let mut all: BTreeMap<_, _> = names.map(|name| (name, Vec::new())).collect();
    for alias in qdrant.aliases().await? {
        if let Some(aliases) = all.get_mut(&alias.collection_name) {
            aliases.push(alias.alias_name);
        }
    }
    all.values_mut().for_each(|aliases| aliases.sort());
    Ok(all)
}

/// Lists the collections, also deleted ones, with their points, aliases and backups.
#[utoipa::path(get, path = "/v1/overview/collections", params(CollectionQuery), responses(
    (status = 200, description = "The collections. None matches a `name` that neither the cluster nor a backup has.", body = CollectionList),
))]
pub(super) async fn collections(
    State(shared): State<Shared>,
    Query(CollectionQuery { name }): Query<CollectionQuery>,
) -> Json<CollectionList> {
    let mut problems = Vec::new();
    let names = live_names(&shared).await;
    let is_known = names.is_ok();
    let mut live = names.unwrap_or_else(|why| {
        let why = Membership::of(&shared).explain(&format!("{why:#}"));
        problems.push(format!("cannot list the live collections: {why}"));
        BTreeMap::new()
    });
    if let Some(name) = &name {
        live.retain(|own, aliases| own == name || aliases.contains(name));
    }
    let (points, backups) = tokio::join!(
        count_points(&shared, &live),
        read_backups(&shared, &live, name.as_deref())
    );
    let mut backups = backups.unwrap_or_else(|why| {
        problems.push(format!("cannot read the backups: {why:#}"));
        BTreeMap::new()
    });
    // A restore has replaced these, and their names live on.
    let aliases: BTreeSet<_> = live.values().flatten().collect();
    let deleted = backups.keys().filter(|it| !aliases.contains(it));
    let names: BTreeSet<_> = live.keys().chain(deleted).cloned().collect();
    let mut deleted_at = None;
    if let Some(name) = name.filter(|_| is_known && live.is_empty() && !names.is_empty()) {
        let (name, here) = (
            CollectionName(name),
            LocalView::of(&shared.shared_state.borrow()),
        );
        match shared
            .backups
            .restore_requests
            .time_of_deletion(&name, &here)
            .await
        {
            Ok(time) => deleted_at = time,
            Err(why) => problems.push(format!(
                "cannot tell when it was deleted: {}",
                error_chain(&why)
            )),
        }
    }
    let collections = names.into_iter().map(|name| {
        let exists = is_known.then(|| live.contains_key(&name));
        let points = points.get(&name).copied();
        let mut backups = backups.remove(&name).unwrap_or_default();
        mark_drops(
            &mut backups,
            points.or((exists == Some(false)).then_some(0)),
        );
        ListedCollection {
            aliases: live.get(&name).cloned().unwrap_or_default(),
            name,
            exists,
            deleted_at,
            points,
            backups,
        }
    });
    Json(CollectionList {
        collections: collections.collect(),
        problems,
    })
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeletionQuery {
    /// A collection, alias or deleted collection.
    name: String,
    /// Search the day before this time, which is written as for a restore. Defaults to now.
    until: Option<String>,
}

/// Lists a collection's deletions of points in one day of the write log. It searches backwards for up to 20 s.
#[utoipa::path(get, path = "/v1/overview/deletions", params(DeletionQuery), responses(
    (status = 200, description = "The deletions, and the time that was searched.", body = DeletionList),
    (status = 409, description = "The write log is off."),
    (status = 503, description = "The store is unreadable, or other searches are running."),
))]
pub(super) async fn deletions(
    State(shared): State<Shared>,
    Query(DeletionQuery { name, until }): Query<DeletionQuery>,
) -> Result<Json<DeletionList>, CatalogErrorResponse> {
    let until = parse_time(until.as_deref().unwrap_or("now"), crate::clock::now())
        .map_err(|why| anyhow!(RequestRejection::Invalid(format!("until: {why}"))))?;
    let aliases = shared.qdrant.with_timeout(TIMEOUT).aliases().await;
    let alias = aliases.iter().flatten().find(|it| it.alias_name == name);
    let target = alias.map(|it| it.collection_name.clone());
    let names = Vec::from_iter(target.into_iter().chain([name]).map(CollectionName));
    let mut list = shared.backups.inventory.deletions(&names, until).await?;
    list.notes.extend(aliases.err().map(|why| {
        format!(
            "If the name is a new alias, earlier deletions are not listed: {}.",
            error_chain(&why)
        )
    }));
    Ok(Json(list))
}

async fn read_backups(
    shared: &Shared,
    live: &BTreeMap<String, Vec<String>>,
    only: Option<&str>,
) -> Result<BTreeMap<String, Vec<CollectionBackup>>> {
    let (inventory, store_id) = (&shared.backups.inventory, store_id(shared)?);
    let Some(typed) = only else {
        let names = live.keys().cloned().collect();
        let last = inventory.last_backups(&store_id, &names).await?.into_iter();
        return Ok(last.map(|(name, backup)| (name, vec![backup])).collect());
    };
    let name = live.keys().next().map_or(typed, String::as_str);
    let aliases = live.values().flatten().map(String::as_str);
    let names: Vec<_> = [name, typed].into_iter().chain(aliases).collect();
    let backups = inventory.backups_of(&store_id, &names).await?;
    Ok(BTreeMap::from_iter(
        (!backups.is_empty()).then(|| (name.to_owned(), backups)),
    ))
}

async fn count_points(
    shared: &Shared,
    live: &BTreeMap<String, Vec<String>>,
) -> BTreeMap<String, u64> {
    let (qdrant, deadline) = (
        &shared.qdrant.with_timeout(TIMEOUT),
        Instant::now() + COUNT_TIMEOUT,
    );
    let count = |name: String| async move {
        let info = timeout_at(deadline, qdrant.collection_info(&name)).await;
        let info = info.ok()?.inspect_err(|why| {
            tracing::debug!("Cannot count the points of {name}: {}", error_chain(why));
        });
        let points = info.ok()?.points_count?;
        Some((name, points))
    };
    let names: Vec<_> = live.keys().cloned().collect();
    let counts = stream::iter(names)
        .map(count)
        .buffer_unordered(CONCURRENT_COUNTS);
    counts.filter_map(std::future::ready).collect().await
}
