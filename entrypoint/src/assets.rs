//! The files of the status page. They belong to the binary, so that editing one does not rebuild the library.

use entrypoint::api::page::Assets;

pub(crate) const ASSETS: Assets = Assets {
    head: include_str!("api/page/head.html"),
    body: include_str!("api/page/body.html"),
    style: concat!(
        include_str!("api/page/status.css"),
        include_str!("api/page/details.css"),
        include_str!("api/page/actions.css"),
    ),
    // The scripts share one scope. `main.js` starts the page, so it comes last.
    script: concat!(
        include_str!("api/page/dom.js"),
        include_str!("api/page/format.js"),
        include_str!("api/page/storage.js"),
        include_str!("api/page/api.js"),
        include_str!("api/page/dialog.js"),
        include_str!("api/page/operations.js"),
        include_str!("api/page/runbook.js"),
        include_str!("api/page/verdict.js"),
        include_str!("api/page/summary.js"),
        include_str!("api/page/alarms.js"),
        include_str!("api/page/nodes.js"),
        include_str!("api/page/shards.js"),
        include_str!("api/page/charts.js"),
        include_str!("api/page/collections.js"),
        include_str!("api/page/collection.js"),
        include_str!("api/page/deletions.js"),
        include_str!("api/page/load.js"),
        include_str!("api/page/repair.js"),
        include_str!("api/page/canary.js"),
        include_str!("api/page/calendar.js"),
        include_str!("api/page/backup.js"),
        include_str!("api/page/backup_actions.js"),
        include_str!("api/page/download.js"),
        include_str!("api/page/restore.js"),
        include_str!("api/page/restore_actions.js"),
        include_str!("api/page/recovery.js"),
        include_str!("api/page/rescue.js"),
        include_str!("api/page/history.js"),
        include_str!("api/page/main.js"),
    ),
    runbook: include_str!("../../docs/runbook.md"),
};
