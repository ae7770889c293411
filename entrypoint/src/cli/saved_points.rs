//! `entrypoint saved-points`: lists the values that repairs have saved, and writes them back.

use anyhow::{Context, Result};
use axum::http::Method;

use super::args::SavedPointsCommand;
use super::control_port::{
    CATALOG_TIMEOUT, ControlPort, NO_BODY, parse_json_response, with_operator_name_query,
};
use super::output::{errln, out, outln};
use super::table;
use crate::repair::saved_points::{Entry, Outcome, Request, SaveReason};

const ROUTE: &str = "/v1/saved-points";

pub(super) async fn run(port: &ControlPort, command: SavedPointsCommand, json: bool) -> Result<()> {
    match command {
        SavedPointsCommand::List => list(port, json).await,
        SavedPointsCommand::Restore {
            id,
            overwrite,
            dry_run,
        } => {
            let request = Request {
                id,
                overwrite_client_changes: overwrite,
                dry_run,
                offset: 0,
            };
            restore(port, request, json).await
        }
    }
}

async fn list(port: &ControlPort, json: bool) -> Result<()> {
    let text = port
        .request(Method::GET, ROUTE, NO_BODY, CATALOG_TIMEOUT)
        .await?;
    if json {
        outln!("{text}");
        return Ok(());
    }
    let entries: Vec<Entry> = parse_json_response(text)?;
    if entries.is_empty() {
        outln!("No points are saved.");
        return Ok(());
    }
    let rows = entries.into_iter().map(|entry| {
        let reason = match entry.reason {
            SaveReason::Overwritten => "overwritten",
            SaveReason::NoMajority => "no majority",
        };
        [
            entry.id.to_string(),
            entry.first_saved_at.strftime("%F %T").to_string(),
            format!("{}/{}", entry.collection, entry.shard),
            entry.peer.to_string(),
            reason.to_owned(),
            entry.point_count.to_string(),
            entry.kept_until.to_string(),
        ]
    });
    let head = [
        "id",
        "saved (UTC)",
        "shard",
        "peer",
        "reason",
        "points",
        "kept until",
    ];
    out!("{}", table::render_rows(&head, rows, table::output_width()));
    Ok(())
}

async fn restore(port: &ControlPort, mut request: Request, json: bool) -> Result<()> {
    let (path, mut total) = (with_operator_name_query(ROUTE), Outcome::default());
    loop {
        let response = port.request(Method::POST, &path, Some(&request), CATALOG_TIMEOUT);
        let outcome = response.await.and_then(parse_json_response);
        total.add(match request.offset {
            0 => outcome?,
            done => outcome.with_context(|| format!("stopped after {done} points"))?,
        });
        match total.next_offset.filter(|next| *next > request.offset) {
            Some(next) => request.offset = next,
            None => break,
        }
        errln!("{} points are done so far", request.offset);
    }
    if json {
        outln!("{}", serde_json::to_string(&total)?);
        return Ok(());
    }
    let (wrote, skipped) = match request.dry_run {
        true => ("Would write", "Would skip"),
        false => ("Wrote", "Skipped"),
    };
    let restored = points(total.restored, &total.first_restored_ids);
    outln!(
        "{wrote} {restored} back to collection {:?}.",
        total.collection
    );
    if total.skipped_as_changed > 0 {
        let changed = points(total.skipped_as_changed, &total.first_skipped_ids);
        outln!("{skipped} {changed}, changed or deleted since; --overwrite writes those too.");
    }
    Ok(())
}

/// Such as `3 points (7, 8, …)`.
fn points(count: u64, ids: &[String]) -> String {
    let more = if count > ids.len() as u64 {
        ", …"
    } else {
        ""
    };
    match count {
        0 => "no points".to_owned(),
        1 => format!("1 point ({})", ids.join(", ")),
        _ => format!("{count} points ({}{more})", ids.join(", ")),
    }
}
