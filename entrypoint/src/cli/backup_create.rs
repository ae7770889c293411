//! `entrypoint backup create`: requests a backup through the control port and optionally waits for it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use axum::http::{Method, StatusCode};

use super::control_port::{COMMIT, ControlPort, EMPTY, has_status, parse};
use super::output::{outln, print_json};
use super::progress::Progress;
use crate::backup::BackupStore;
use crate::backup::inventory::{Inventory, RequestProgress, RequestState};
use crate::backup::request::{Record, RequestedBackup, what};
use crate::store;

/// How long `--wait` waits: longer than a backup can run before the controller either finishes or abandons it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The first release's name for `/v1/backups`, which every release serves.
const ROUTE: &str = "/v1/sets";

/// Requests a backup and, if `wait` is set, waits for it to finish.
pub(super) async fn run(
    port: &ControlPort,
    request: &RequestedBackup,
    wait: bool,
    json: bool,
) -> Result<()> {
    let route = if port.is_remote() {
        "/v1/backups"
    } else {
        ROUTE
    };
    // The task that handles the request also reads the cluster metadata twice, so allow more than one commit timeout.
    let answer = port
        .request(Method::POST, route, Some(request), COMMIT * 2)
        .await?;
    let record: Record = parse(answer)?;
    if !json {
        let Record { by, at, token, .. } = &record;
        outln!(
            "Requested {} (by {by} at {at}, request {token})",
            what(&record.scope)
        );
    }
    let made = match wait {
        true => Some(wait_for_backup(port, &record).await?),
        false => None,
    };
    if json {
        let backup = made.and_then(|made| made.backup);
        print_json(&serde_json::json!({"request": record, "set": backup}));
    } else if let Some(made) = made {
        outln!("{}", made.line);
    }
    Ok(())
}

async fn wait_for_backup(port: &ControlPort, record: &Record) -> Result<RequestProgress> {
    let inventory = match port {
        ControlPort::Local(config) => {
            let store = BackupStore::of(config, store::open(&config.store, &config.aws)?);
            Some(Inventory::new(config, store))
        }
        ControlPort::Remote(_) => None,
    };
    let (end, progress) = (Instant::now() + WAIT_TIMEOUT, Progress::new());
    let mut was_dropped = false;
    loop {
        let answer = match &inventory {
            Some(inventory) => Ok(read_locally(port, inventory, record).await),
            None => {
                let path = format!("/v1/backup-requests/{}?at={}", record.token, record.at);
                port.request(Method::GET, &path, EMPTY, COMMIT)
                    .await
                    .and_then(parse)
            }
        };
        let line = match answer {
            Ok(now) if now.state == RequestState::Finished => return Ok(now),
            // A backup's records are final. That there is no backup could be the stale view of one task.
            Ok(now) if now.state == RequestState::Failed => {
                if now.backup.is_some() || was_dropped || !port.is_remote() {
                    bail!(now.line);
                }
                was_dropped = true;
                "Waiting for the backup to start".to_owned()
            }
            Ok(now) => {
                was_dropped &= now.backup.is_none();
                now.line
            }
            Err(why) if has_status(&why, StatusCode::UNAUTHORIZED) => {
                return Err(why.context("stopped waiting, but the backup request remains"));
            }
            Err(why) => format!("{why:#}"),
        };
        progress.line(&line);
        if Instant::now() > end {
            bail!("the backup did not finish within 40 minutes; last status: {line}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the progress from the store, which works whichever release this task runs.
async fn read_locally(
    port: &ControlPort,
    inventory: &Inventory,
    record: &Record,
) -> RequestProgress {
    let pending = port.request(Method::GET, ROUTE, EMPTY, COMMIT).await;
    let is_removed = pending
        .and_then(parse::<Option<Record>>)
        .is_ok_and(|pending| pending.is_none_or(|pending| pending.token != record.token));
    let mut now = inventory
        .request_progress(&record.token, record.at, is_removed)
        .await;
    if !now.is_over()
        && let Ok(status) = port.status().await
    {
        now.explain(&status.backups.waits);
    }
    now
}
