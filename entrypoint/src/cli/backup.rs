//! Most `entrypoint backup` commands. Inside a task, `list`, `prune`, `pin` and `unpin` use the store directly, and
//! need no running task.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use axum::http::Method;
use jiff::Timestamp;
use planner::ids::{StoreId, TaskId};
use planner::records::backup::ids::BackupId;
use serde::Deserialize;
use serde_json::json;

use super::control_port::{
    CATALOG_TIMEOUT, ControlPort, NO_BODY, parse_json_response, with_operator_name_query,
};
use super::output::{errln, out, outln, print_json};
use super::{backup_table, download, user};
use crate::api::change_log::{ChangeLog, OperatorChange};
use crate::backup::BackupStore;
use crate::backup::inventory::{CatalogResponse, Inventory, ListedBackup};
use crate::backup::pin::{NewPin, pin_backup, unpin_backup};
use crate::config::Config;
use crate::log::printable::one_line;
use crate::store::records::StoreRecords;
use crate::store::{self, Store, StoreHandle};

const COMMAND_LINE: &str = "command line";

/// Prints every backup with its retention decision.
pub(super) async fn list(port: &ControlPort, json: bool) -> Result<()> {
    print(catalog(port).await?.backups, json);
    Ok(())
}

/// Prints the collections of a backup.
pub(super) async fn show(port: &ControlPort, backup: BackupId, json: bool) -> Result<()> {
    let path = format!("/v1/catalog/{backup}");
    let answer = port.request(Method::GET, &path, NO_BODY, CATALOG_TIMEOUT);
    let answer = answer.await?;
    match json {
        true => print_json(&parse_json_response(answer)?),
        false => out!(
            "{}",
            backup_table::render_details(&parse_json_response(answer)?)
        ),
    }
    Ok(())
}

pub(super) async fn download(port: &ControlPort, backup: BackupId, collection: &str) -> Result<()> {
    let path = with_operator_name_query(&format!("/v1/catalog/{backup}/snapshot"));
    let path = format!("{path}&collection={}", download::escaped(collection));
    download::to_standard_output(port, &path).await
}

/// Like [`list`], but prints only the backups that retention will delete.
pub(super) async fn list_prunable(port: &ControlPort, json: bool) -> Result<()> {
    let mut backups = catalog(port).await?.backups;
    backups.retain(|one| !one.kept_by_retention);
    match backups.is_empty() && !json {
        true => outln!("Nothing to delete: all backups are retained"),
        false => print(backups, json),
    }
    Ok(())
}

fn print(backups: Vec<ListedBackup>, json: bool) {
    if !json {
        return out!("{}", backup_table::render(backups));
    }
    let released = backups.iter().map(|one| {
        json!({"set": one.backup, "state": one.state, "kept": one.kept_by_retention, "verdict": one.retention_verdict, "why": one.verdict_reasons})
    });
    print_json(&released.collect());
}

pub(super) async fn catalog(port: &ControlPort) -> Result<CatalogResponse> {
    let ControlPort::Local(config) = port else {
        return parse_json_response(
            port.request(Method::GET, "/v1/catalog", NO_BODY, CATALOG_TIMEOUT)
                .await?,
        );
    };
    Inventory::ensure_backups_enabled(config)?;
    let (store, store_id) = open(config).await?;
    Inventory::new(config, store).list(&store_id).await
}

#[derive(Deserialize)]
struct Done {
    done: String,
}

/// Pins a backup, and returns the confirmation.
pub(super) async fn pin(port: &ControlPort, request: &NewPin) -> Result<String> {
    if let ControlPort::Local(config) = port {
        let (store, store_id) = open(config).await?;
        let done = pin_backup(&store, &store_id, request).await?;
        let what = format!("pinned backup {}: {}", request.backup, request.reason);
        record_change(config, &request.owner, &what).await;
        return Ok(done);
    }
    let path = format!("/v1/catalog/{}/pin", request.backup);
    let body = json!({"owner": request.owner, "reason": request.reason});
    let answer = port
        .request(Method::POST, &path, Some(&body), CATALOG_TIMEOUT)
        .await?;
    Ok(parse_json_response::<Done>(answer)?.done)
}

/// Unpins a backup, and returns the confirmation.
pub(super) async fn unpin(port: &ControlPort, backup: BackupId) -> Result<String> {
    if let ControlPort::Local(config) = port {
        let (store, store_id) = open(config).await?;
        let done = unpin_backup(&store, &store_id, backup).await?;
        record_change(config, &user(), &format!("unpinned backup {backup}")).await;
        return Ok(done);
    }
    let path = with_operator_name_query(&format!("/v1/catalog/{backup}/pin"));
    let answer = port
        .request(Method::DELETE, &path, NO_BODY, CATALOG_TIMEOUT)
        .await?;
    Ok(parse_json_response::<Done>(answer)?.done)
}

/// Deletes a manual backup, and returns the confirmation.
pub(super) async fn delete(port: &ControlPort, backup: BackupId) -> Result<String> {
    let path = with_operator_name_query(&format!("/v1/catalog/{backup}"));
    let answer = port
        .request(Method::DELETE, &path, NO_BODY, CATALOG_TIMEOUT)
        .await?;
    Ok(parse_json_response::<Done>(answer)?.done)
}

/// Sets or removes the expiry of a manual backup, and returns the confirmation.
pub(super) async fn expire(
    port: &ControlPort,
    backup: BackupId,
    lifetime: Option<Duration>,
) -> Result<String> {
    let path = format!("/v1/catalog/{backup}/expiry");
    let body = json!({"owner": user(), "seconds": lifetime.map(|it| it.as_secs())});
    let answer = port.request(Method::POST, &path, Some(&body), CATALOG_TIMEOUT);
    Ok(parse_json_response::<Done>(answer.await?)?.done)
}

/// Adds a change that bypassed the control port to the change log. The change has taken effect even if this fails.
async fn record_change(config: &Config, owner: &str, what: &str) {
    let change = OperatorChange {
        at: Timestamp::now(),
        operator_name: one_line(owner),
        credential_kind: "access to the store".to_owned(),
        client_address: COMMAND_LINE.to_owned(),
        proxy_address: None,
        description: one_line(what),
    };
    let appended = async {
        let log = ChangeLog::new(
            store::open(&config.store, &config.aws)?,
            config.store_timeout,
        );
        log.append(&change, TaskId::from(COMMAND_LINE), None).await
    };
    if let Err(why) = appended.await {
        errln!("entrypoint: cannot add the change to the change log: {why:#}");
    }
}

/// Opens the store and reads its ID, which distinguishes this cluster's backups from foreign ones.
async fn open(config: &Config) -> Result<(BackupStore, StoreId)> {
    let store = store::open(&config.store, &config.aws)?;
    let records = StoreHandle::new(Arc::clone(&store) as Arc<dyn Store>, config.store_timeout);
    let id = StoreRecords::new(records, TaskId::from(COMMAND_LINE))
        .store_id()
        .await?;
    let id = id.context("no cluster has initialized this store yet")?;
    Ok((BackupStore::from_config(config, store), id))
}
