//! `entrypoint backup verify`. Inside a task it reads the store directly; with `--url` a task reads it and streams the
//! results.

use std::cell::RefCell;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use axum::http::Method;
use planner::records::backup::ids::BackupId;
use serde_json::json;

use super::control_port::{
    CATALOG_TIMEOUT, ControlPort, MAX_RESPONSE_BYTES, with_operator_name_query,
};
use super::output::{errln, outln, print_json};
use super::progress::Progress;
use super::{EX_UNAVAILABLE, FAILURE};
use crate::backup::BackupStore;
use crate::backup::check_files::FileCheckSummary;
use crate::backup::inventory::{Inventory, Verdict, VerificationStreamLine, Verified};
use crate::store::{self, DirectoryStore, Store};

/// A task reports every second, so a stream that is idle for this long is broken.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_LOG: &str = "write log";
const CUT_OFF: &str =
    "the verification was cut off before its end, so it has no result; run the command again";

/// Verifies one backup, or all and the write log, either in the cluster's store or in the copy of a store at `copy`.
/// Returns the exit code.
pub(super) async fn run(
    port: &ControlPort,
    copy: Option<PathBuf>,
    only: Option<BackupId>,
    json: bool,
) -> Result<u8> {
    let progress = Progress::new();
    progress.set_bar_label("Verifying");
    let (all, end) = (RefCell::new(Vec::new()), RefCell::new(None));
    let show = |report: VerificationStreamLine| match report {
        VerificationStreamLine::Progress { bytes, total } => {
            progress.set_bytes(Some((bytes, total)))
        }
        VerificationStreamLine::Verified(one) if json => all.borrow_mut().push(one),
        VerificationStreamLine::Verified(one) => progress.with_bar_hidden(|| print_verified(&one)),
        VerificationStreamLine::End {
            result,
            line,
            write_log,
        } => *end.borrow_mut() = Some((result, line, write_log)),
    };
    match port {
        ControlPort::Local(config) => {
            let store: Arc<dyn Store> = match copy {
                Some(copy) => Arc::new(DirectoryStore::new(copy)),
                None => store::open(&config.store, &config.aws)?,
            };
            let inventory = Inventory::new(config, BackupStore::from_config(config, store));
            inventory.prepare_verification(only).await?.run(show).await;
        }
        ControlPort::Remote(_) => follow(port, only, show).await?,
    }
    drop(progress);
    let (result, line, write_log) = end.into_inner().context(CUT_OFF)?;
    let write_log = write_log.unwrap_or_default();
    if json {
        print_json(&json!(all.into_inner()));
        // The list has no place for the log.
        for why in write_log.corrupt.iter().chain(&write_log.unreadable) {
            errln!("{WRITE_LOG}: {why}");
        }
    } else if write_log != FileCheckSummary::default() {
        print_files(WRITE_LOG, &write_log);
    }
    match result {
        Verdict::Intact => Ok(0),
        Verdict::Corrupt => Ok(FAILURE),
        Verdict::Unreadable => Ok(EX_UNAVAILABLE),
        Verdict::NothingChecked => bail!(line),
    }
}

/// Starts a verification on a task, and passes on its reports until the last one or the end of the stream.
async fn follow(
    port: &ControlPort,
    only: Option<BackupId>,
    show: impl Fn(VerificationStreamLine),
) -> Result<()> {
    let (path, body) = (
        with_operator_name_query("/v1/verifications"),
        json!({"backup": only}),
    );
    let answer = port
        .stream(Method::POST, &path, Some(&body), CATALOG_TIMEOUT)
        .await?;
    let (mut answer, mut buffer) = (answer.without_end(), Vec::new());
    loop {
        let chunk = tokio::time::timeout(IDLE_TIMEOUT, answer.piece()).await;
        let Some(chunk) = chunk.context(CUT_OFF)?.context(CUT_OFF)? else {
            return Ok(());
        };
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            buffer.extend_from_slice(part);
            ensure!(
                buffer.len() <= MAX_RESPONSE_BYTES,
                "the response is too large"
            );
            if !part.ends_with(b"\n") {
                continue;
            }
            let report = serde_json::from_slice(&std::mem::take(&mut buffer));
            let report: VerificationStreamLine =
                report.context("cannot parse the verification's progress")?;
            let is_last = matches!(report, VerificationStreamLine::End { .. });
            show(report);
            if is_last {
                return Ok(());
            }
        }
    }
}

fn print_verified(one: &Verified) {
    let backup = one.backup;
    if let Some(why) = &one.skip_reason {
        return outln!("{backup}  skipped: the backup {why}");
    }
    for name in &one.incomplete_collections {
        outln!("{backup}  collection {name} is incomplete");
    }
    print_files(backup, &one.file_checks);
}

fn print_files(of: impl Display, found: &FileCheckSummary) {
    for why in &found.corrupt {
        outln!("{of}  FAILED: {why}");
    }
    for why in &found.unreadable {
        outln!("{of}  unreadable: {why}");
    }
    outln!(
        "{of}  {} files verified, {} bytes",
        found.intact_count,
        found.intact_bytes
    );
}
