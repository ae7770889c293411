//! `entrypoint backup create`: requests a backup through the control port and optionally waits for it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use axum::http::{Method, StatusCode};

use super::control_port::{
    ControlPort, NO_BODY, RAFT_COMMIT_TIMEOUT, has_status, parse_json_response,
};
use super::output::{outln, print_json};
use super::progress::Progress;
use crate::backup::inventory::{RequestProgress, RequestState};
use crate::backup::request::{BackupRequestBody, BackupRequestRecord, describe_scope};

/// How long `--wait` waits: longer than a backup can run before the controller either finishes or abandons it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Requests a backup and, if `wait` is set, waits for it to finish.
pub(super) async fn run(
    port: &ControlPort,
    request: &BackupRequestBody,
    wait: bool,
    json: bool,
) -> Result<()> {
    // The task that handles the request also reads the cluster metadata twice, so allow more than one commit timeout.
    let answer = port
        .request(
            Method::POST,
            "/v1/backups",
            Some(request),
            RAFT_COMMIT_TIMEOUT * 2,
        )
        .await?;
    let record: BackupRequestRecord = parse_json_response(answer)?;
    if !json {
        let BackupRequestRecord {
            requester,
            requested_at,
            token,
            ..
        } = &record;
        outln!(
            "Requested {} (by {requester} at {requested_at}, request {token})",
            describe_scope(&record.scope)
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
        outln!("{}", made.status_message);
    }
    Ok(())
}

async fn wait_for_backup(
    port: &ControlPort,
    record: &BackupRequestRecord,
) -> Result<RequestProgress> {
    let path = format!(
        "/v1/backup-requests/{}?at={}",
        record.token, record.requested_at
    );
    let (end, progress) = (Instant::now() + WAIT_TIMEOUT, Progress::new());
    let mut was_dropped = false;
    loop {
        let answer = port
            .request(Method::GET, &path, NO_BODY, RAFT_COMMIT_TIMEOUT)
            .await;
        let answer = answer.and_then(parse_json_response::<RequestProgress>);
        let line = match answer {
            Ok(now) if now.state == RequestState::Finished => return Ok(now),
            // A backup's records are final. That there is no backup could be the stale view of one task.
            Ok(now) if now.state == RequestState::Failed => {
                if now.backup.is_some() || was_dropped || !port.is_remote() {
                    bail!(now.status_message);
                }
                was_dropped = true;
                "Waiting for the backup to start".to_owned()
            }
            Ok(now) => {
                was_dropped &= now.backup.is_none();
                now.status_message
            }
            Err(why) if has_status(&why, StatusCode::UNAUTHORIZED) => {
                return Err(why.context("stopped waiting, but the backup request remains"));
            }
            Err(why) if has_status(&why, StatusCode::NOT_FOUND) => {
                return Err(why.context(
                    "stopped waiting, but the backup request remains; follow it on the status page",
                ));
            }
            Err(why) => format!("{why:#}"),
        };
        progress.show_activity(&line);
        if Instant::now() > end {
            bail!("the backup did not finish within 40 minutes; last status: {line}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::remote::RemoteClusterClient;

    #[tokio::test]
    async fn waiting_ends_if_the_url_does_not_serve_the_progress() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, axum::Router::new()).await });
        let port = ControlPort::Remote(Box::new(RemoteClusterClient::new("--url", &url).unwrap()));
        let record =
            r#"{"format":1,"token":"a","by":"ann","scope":"all","at":"2026-12-27T05:19:49Z"}"#;
        let record = serde_json::from_str(record).unwrap();
        let waiting = wait_for_backup(&port, &record);
        let ended = tokio::time::timeout(Duration::from_secs(60), waiting).await;
        let why = format!("{:#}", ended.unwrap().unwrap_err());
        assert!(
            why.contains("request remains") && why.contains("does not serve"),
            "{why}"
        );
    }
}
