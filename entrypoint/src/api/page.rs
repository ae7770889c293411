//! The status page at `/` and `/status` of the control port. It loads its data from `/v1` with the user's API key.
//!
//! The files in `page/` are joined into one response without external resources, because the load balancer forwards
//! only a few paths, and a second request could reach a task of another version.

use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use sha2::{Digest, Sha256};

macro_rules! style {
    () => {
        concat!(
            include_str!("page/status.css"),
            include_str!("page/details.css"),
            include_str!("page/actions.css"),
        )
    };
}

/// The scripts share one scope. `main.js` starts the page, so it comes last.
macro_rules! script {
    () => {
        concat!(
            include_str!("page/dom.js"),
            include_str!("page/format.js"),
            include_str!("page/storage.js"),
            include_str!("page/api.js"),
            include_str!("page/dialog.js"),
            include_str!("page/operations.js"),
            include_str!("page/runbook.js"),
            include_str!("page/summary.js"),
            include_str!("page/alarms.js"),
            include_str!("page/nodes.js"),
            include_str!("page/shards.js"),
            include_str!("page/charts.js"),
            include_str!("page/collections.js"),
            include_str!("page/collection.js"),
            include_str!("page/deletions.js"),
            include_str!("page/load.js"),
            include_str!("page/repair.js"),
            include_str!("page/canary.js"),
            include_str!("page/calendar.js"),
            include_str!("page/backup.js"),
            include_str!("page/backup_actions.js"),
            include_str!("page/download.js"),
            include_str!("page/restore.js"),
            include_str!("page/restore_actions.js"),
            include_str!("page/recovery.js"),
            include_str!("page/rescue.js"),
            include_str!("page/history.js"),
            include_str!("page/main.js"),
        )
    };
}

/// Chart.js, from Debian's package libjs-chart.js. Without it, the page has no graphs.
const CHART_LIBRARY: &str = "/usr/share/javascript/chart.js/chart.min.js";

/// It is put together at the first request, because most tasks never get one.
#[derive(Clone)]
pub struct Page {
    runbook: &'static str,
    html_and_policy: OnceLock<(Bytes, String)>,
}

impl Page {
    /// The runbook is included so that the links of the alarms work without internet access and describe this version.
    pub fn new(runbook: &'static str) -> Self {
        Self {
            runbook,
            html_and_policy: OnceLock::new(),
        }
    }

    /// The page, and its Content-Security-Policy: only its own scripts and styles, and requests to its own origin.
    pub fn html_and_policy(&self) -> (Bytes, &str) {
        let (html, policy) = self.html_and_policy.get_or_init(|| {
            let charts = std::fs::read_to_string(CHART_LIBRARY).unwrap_or_else(|why| {
                tracing::debug!("Cannot read {CHART_LIBRARY}: {why}");
                String::new()
            });
            let hash = |source: &str| STANDARD.encode(Sha256::digest(source));
            let policy = format!(
                "default-src 'none'; script-src 'sha256-{}' 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; \
                 img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                 require-trusted-types-for 'script'",
                hash(&charts),
                hash(&compact(script!())),
                hash(&compact(style!())),
            );
            (html(self.runbook, &charts).into(), policy)
        });
        (html.clone(), policy)
    }
}

/// Leaves out indentation and the lines that are only comments, which are a fifth of the source. No literal in the
/// scripts spans lines.
fn compact(source: &str) -> String {
    let is_comment = |line: &str| {
        matches!(line, "/**" | "*" | "*/")
            || line.starts_with("//")
            || (line.starts_with("* ") && line != "* {")
            || (line.starts_with("/*") && line.find("*/") == Some(line.len() - 2))
    };
    let lines = source.lines().map(str::trim_start);
    let lines: Vec<_> = lines
        .filter(|it| !it.is_empty() && !is_comment(it))
        .collect();
    lines.join("\n")
}

fn html(runbook: &str, charts: &str) -> String {
    [
        include_str!("page/head.html"),
        "<style>",
        &compact(style!()),
        "</style>\n",
        include_str!("page/body.html"),
        "<script id=\"runbook-source\" type=\"text/markdown\">",
        runbook,
        "</script>\n<script>",
        charts,
        "</script>\n<script type=\"module\">",
        &compact(script!()),
        "</script>\n</body>\n</html>\n",
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use planner::alarms::AlarmName;

    use super::*;

    static RUNBOOK: LazyLock<String> =
        LazyLock::new(|| std::fs::read_to_string("../docs/runbook.md").unwrap());
    static HTML: LazyLock<String> = LazyLock::new(|| html(&RUNBOOK, ""));

    #[test]
    fn the_page_is_small_and_self_contained() {
        assert!(HTML.len() < 150_000, "{}", HTML.len());
        let html = html("", "").replace("http://www.w3.org/2000/svg", "");
        for foreign in ["http://", "https://", "src=", "@import", "url("] {
            assert!(!html.contains(foreign), "{foreign}");
        }
    }

    #[test]
    fn names_never_become_markup() {
        for way in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
        ] {
            assert!(!HTML.contains(way), "{way}");
        }
    }

    #[test]
    fn no_included_text_opens_or_closes_a_script_element() {
        for text in [RUNBOOK.as_str(), script!()].map(str::to_lowercase) {
            assert!(!text.contains("<script") && !text.contains("</script"));
        }
    }

    #[test]
    fn every_alarm_has_a_runbook_section() {
        for alarm in AlarmName::ALL {
            let heading = format!("\n## {}\n", alarm.entry().name);
            assert!(HTML.contains(&heading), "{heading}");
        }
    }
}
