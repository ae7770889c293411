//! Renders the tables of the `backup` commands. Only the `--json` output includes the full retention reasons.

use planner::records::backup::ids::BackupId;

use super::table;
use crate::backup::inventory::{BackupDetails, ListedBackup};
use crate::log::printable::one_line;

/// A table width that exceeds any row, so that no cell is wrapped.
pub(super) const UNWRAPPED: u16 = 1000;

pub(super) fn render(backups: Vec<ListedBackup>) -> String {
    let head = [
        "backup",
        "time (UTC)",
        "size",
        "state",
        "verified",
        "retention",
    ];
    table::render_rows(&head, backups.into_iter().map(row), UNWRAPPED)
}

fn row(listed: ListedBackup) -> [String; 6] {
    [
        listed.backup.to_string(),
        match listed.uploaded {
            true => "unknown".to_owned(),
            false => time(listed.backup),
        },
        listed.bytes.map_or_else(|| "-".to_owned(), size),
        listed.labels.state,
        listed.labels.verified,
        listed.labels.retention,
    ]
}

pub(super) fn time(backup: BackupId) -> String {
    let time = backup.time().to_string();
    time.trim_end_matches('Z').replace('T', " ")
}

/// A line about the backup, and one for each of its collections.
pub(super) fn render_details(backup: &BackupDetails) -> String {
    let (id, started, qdrant) = (backup.backup, backup.started, &backup.qdrant);
    let mut head = format!(
        "Backup {id}: {started}, {}, Qdrant {qdrant}",
        size(backup.bytes)
    );
    head.extend(backup.manual.then_some(", manual"));
    head.extend(backup.expires.map(|at| format!(", expires {at}")));
    head.extend(
        backup
            .pin
            .iter()
            .map(|pin| format!(", pinned by {}: {}", pin.by, pin.why)),
    );
    let rows = backup.collections.iter().map(|it| {
        let state = match (it.complete, it.corrupt, it.name_exists_in_cluster) {
            (_, true, _) => "CORRUPT",
            (false, _, _) => "incomplete",
            (_, _, Some(false)) => "complete; not in the cluster",
            _ => "complete",
        };
        let points = it
            .points
            .map_or_else(|| "-".to_owned(), |it| it.to_string());
        [
            it.name.to_string(),
            points,
            size(it.bytes),
            state.to_owned(),
            it.aliases.join(", "),
        ]
    });
    let columns = ["collection", "points", "size", "state", "aliases"];
    format!(
        "{}\n{}",
        one_line(&head),
        table::render_rows(&columns, rows, UNWRAPPED)
    )
}

pub(super) fn size(bytes: u64) -> String {
    let (mut value, mut text) = (bytes as f64, format!("{bytes} B"));
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            value /= 1024.0;
            text = format!("{value:.1} {unit}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_binary_units() {
        let sizes = [1023, 9728, 3 << 30, 2 << 50].map(size);
        assert_eq!(sizes, ["1023 B", "9.5 KiB", "3.0 GiB", "2048.0 TiB"]);
    }
}
