//! Renders the table for `backup list` and `backup prune --dry-run`, with one line per backup. Only the `--json` output
//! includes the full retention reasons.

use super::table;
use crate::backup::inventory::ListedBackup;

/// A table width that exceeds any row, so that no cell is wrapped.
const UNWRAPPED: u16 = 1000;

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
    let time = listed.backup.time().to_string();
    [
        listed.backup.to_string(),
        time.trim_end_matches('Z').replace('T', " "),
        listed.bytes.map_or_else(|| "-".to_owned(), size),
        listed.labels.state,
        listed.labels.verified,
        listed.labels.retention,
    ]
}

fn size(bytes: u64) -> String {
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
