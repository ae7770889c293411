//! `entrypoint collections`, and `entrypoint backup show --collection`.

use anyhow::{Context, Result};
use axum::http::{Method, StatusCode};
use planner::time::Utc;
use serde::Serialize;
use serde_json::json;

use super::backup_table::{UNWRAPPED, size, time};
use super::control_port::{CATALOG_TIMEOUT, ControlPort, NO_BODY, has_status, parse_json_response};
use super::download::escaped;
use super::output::{errln, out, outln, print_json};
use super::{status, table};
use crate::api::control_port::{CollectionList, ListedCollection};
use crate::api::overview::{ShownCluster, ShownCollection};
use crate::backup::inventory::CollectionBackup;
use crate::backup::write_log::deletions::DeletionList;

const ROUTE: &str = "/v1/overview/collections";

async fn read(port: &ControlPort, path: &str) -> Result<CollectionList> {
    let answer = port.request(Method::GET, path, NO_BODY, CATALOG_TIMEOUT);
    let list: CollectionList = parse_json_response(answer.await?)?;
    list.problems
        .iter()
        .for_each(|it| errln!("entrypoint: {it}"));
    Ok(list)
}

/// The collection with this name or alias, with all its backups.
pub(super) async fn read_one(port: &ControlPort, name: &str) -> Result<CollectionList> {
    read(port, &format!("{ROUTE}?name={}", escaped(name))).await
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

/// Lists the collections whose name or alias contains `search`. The exit code is 1 if the list is incomplete.
pub(super) async fn list(port: &ControlPort, search: &str, json: bool) -> Result<u8> {
    let mut list = read(port, ROUTE).await?;
    let search = search.to_lowercase();
    list.collections.retain(|it| {
        let mut names = it.aliases.iter().chain([&it.name]);
        names.any(|name| name.to_lowercase().contains(&search))
    });
    if json {
        print_json(&json!(list));
    } else if list.collections.is_empty() {
        outln!("No collections found");
    } else {
        let cluster = status::overview(port).await?.cluster;
        let live = cluster
            .as_ref()
            .map_or(&[][..], ShownCluster::known_collections);
        let rows = list.collections.iter();
        let rows = rows.map(|it| row(it, live.iter().find(|live| live.name == it.name)));
        let head = [
            "collection",
            "points",
            "size",
            "replicas",
            "last backup",
            "its points",
            "aliases",
        ];
        out!("{}", table::render_rows(&head, rows, UNWRAPPED));
    }
    Ok(u8::from(!list.problems.is_empty()))
}

fn row(listed: &ListedCollection, live: Option<&ShownCollection>) -> [String; 7] {
    let last = listed.backups.first();
    let replicas = live.and_then(|it| it.active_replicas.zip(it.wanted_replicas));
    [
        listed.name.clone(),
        match listed.exists {
            Some(false) => "deleted".to_owned(),
            _ => or_dash(listed.points),
        },
        or_dash(live.and_then(|it| it.bytes).map(size)),
        or_dash(replicas.map(|(active, desired)| format!("{active} of {desired}"))),
        or_dash(last.map(|it| it.backup)),
        or_dash(last.and_then(|it| it.points)),
        listed.aliases.join(", "),
    ]
}

/// Prints one collection's points and size in every backup, and its deletions in the day before `until`.
pub(super) async fn history(
    port: &ControlPort,
    name: &str,
    until: Option<Utc>,
    json: bool,
) -> Result<u8> {
    let list = read_one(port, name).await?;
    let found = list.collections.first().with_context(|| {
        format!("found no collection {name:?} in the cluster or its backups: `entrypoint collections` lists them")
    })?;
    if !json {
        print_history(name, found);
    }
    let mut is_incomplete = !list.problems.is_empty();
    let log = read_deletions(port, name, until).await.inspect_err(|why| {
        errln!("entrypoint: cannot list the deletions: {why:#}");
        // A cluster without the write log has no such list.
        is_incomplete |= !has_status(why, StatusCode::CONFLICT);
    });
    let log = log.ok();
    if json {
        print_json(&json!(CollectionHistory { found, log }));
    } else {
        log.iter().for_each(|log| print_deletions(name, log));
        print_backup_before_drop(name, found, log.as_ref());
    }
    Ok(u8::from(is_incomplete))
}

#[derive(Serialize)]
struct CollectionHistory<'a> {
    #[serde(flatten)]
    found: &'a ListedCollection,
    log: Option<DeletionList>,
}

async fn read_deletions(
    port: &ControlPort,
    name: &str,
    until: Option<Utc>,
) -> Result<DeletionList> {
    let mut path = format!("/v1/overview/deletions?name={}", escaped(name));
    path.extend(until.map(|until| format!("&until={until}")));
    parse_json_response(
        port.request(Method::GET, &path, NO_BODY, CATALOG_TIMEOUT)
            .await?,
    )
}

fn print_deletions(name: &str, log: &DeletionList) {
    let (since, until) = (log.since, log.until);
    match log.deletions.first() {
        None => out!("\nFound no deletions between {since} and {until}.\n"),
        Some(newest) => {
            out!("\nDeletions between {since} and {until}:\n");
            let rows = log.deletions.iter().rev();
            let rows = rows.map(|it| {
                [
                    it.at.to_string(),
                    it.text.clone(),
                    it.restore_to.to_string(),
                ]
            });
            out!(
                "{}",
                table::render_rows(&["time (UTC)", "what", "just before"], rows, UNWRAPPED)
            );
            outln!(
                "To undo the last one, run `entrypoint restore --collection {} --until {} --put-back --wait`.",
                as_argument(name),
                newest.restore_to
            );
        }
    }
    log.notes.iter().for_each(|note| outln!("{note}"));
    if log.cut_short {
        outln!("Continue the search with `--until {since}`.");
    }
}

/// The name, or a placeholder if it needs the quoting of the reader's shell.
fn as_argument(name: &str) -> &str {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
    match name.chars().all(is_plain) && !name.starts_with('-') {
        true => name,
        false => "NAME",
    }
}

fn print_history(name: &str, found: &ListedCollection) {
    match (found.exists, found.points) {
        (Some(false), _) => outln!("Collection {name} is not in the cluster."),
        (_, Some(points)) => outln!("Collection {} has about {points} points.", found.name),
        (_, None) => outln!("The points of collection {name} cannot be counted now."),
    }
    if found.backups.is_empty() {
        return outln!("No backup has it.");
    }
    let row = |it: &CollectionBackup| {
        let note = match it.drops_to {
            _ if !it.restorable => "incomplete or corrupt".to_owned(),
            Some(points) => format!("DROPS to {points} after this backup"),
            None => it.label.clone().unwrap_or_default(),
        };
        let (points, size) = (or_dash(it.points), size(it.bytes));
        [it.backup.to_string(), time(it.backup), points, size, note]
    };
    let head = ["backup", "time (UTC)", "points", "size", "note"];
    let rows = found.backups.iter().rev().map(row);
    out!("{}", table::render_rows(&head, rows, UNWRAPPED));
}

/// This advice comes last, because a restore to just before a deletion brings back more.
fn print_backup_before_drop(name: &str, found: &ListedCollection, log: Option<&DeletionList>) {
    let Some(good) = found.backups.iter().find(|it| it.drops_to.is_some()) else {
        return;
    };
    let lead = match log.is_some_and(|it| !it.deletions.is_empty()) {
        true => "If no deletion above explains the drop, restore",
        false => "Restore",
    };
    let how = match found.exists {
        Some(false) => "`.",
        _ => " --as NEW_NAME`. With `--replace` instead of `--as`, all later writes are lost.",
    };
    out!(
        "\nThe last backup before a drop is {0}. {lead} it with `entrypoint restore --backup {0} --collection {1}{how}\n",
        good.backup,
        as_argument(name)
    );
}
