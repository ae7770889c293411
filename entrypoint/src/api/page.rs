//! The status page at `/` and `/status` of the control port. It loads its data from `/v1` with the user's API key.
//!
//! The files in `page/` are joined into one response without external resources, because the load balancer forwards
//! only a few paths, and a second request could reach a task of another version.

use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use store::sha256;

/// Chart.js, from Debian's package libjs-chart.js. Without it, the page has no graphs.
const CHART_LIBRARY: &str = "/usr/share/javascript/chart.js/chart.min.js";

/// The texts that the page is made of.
#[derive(Clone, Copy, Default)]
pub struct Assets {
    pub head: &'static str,
    pub body: &'static str,
    pub style: &'static str,
    pub script: &'static str,
    /// It is included so that the links of the alarms work without internet access and describe this version.
    pub runbook: &'static str,
}

/// It is put together at the first request, because most tasks never get one.
#[derive(Clone)]
pub struct Page {
    assets: Assets,
    html_and_policy: OnceLock<(Bytes, String)>,
}

impl Page {
    pub fn new(assets: Assets) -> Self {
        Self {
            assets,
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
            let hash = |source: &str| STANDARD.encode(sha256(source.as_bytes()).0);
            let policy = format!(
                "default-src 'none'; script-src 'sha256-{}' 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; \
                 img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                 require-trusted-types-for 'script'",
                hash(&charts),
                hash(&compact(self.assets.script)),
                hash(&compact(self.assets.style)),
            );
            (html(self.assets, &charts).into(), policy)
        });
        (html.clone(), policy)
    }
}

/// The page shows one section of the runbook at a time, and never its introduction.
fn sections(runbook: &str) -> &str {
    let first = runbook.find("\n## ").and_then(|at| runbook.get(at..));
    first.unwrap_or_default()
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

pub fn html(assets: Assets, charts: &str) -> String {
    [
        assets.head,
        "<style>",
        &compact(assets.style),
        "</style>\n",
        assets.body,
        "<script id=\"runbook-source\" type=\"text/markdown\">",
        sections(assets.runbook),
        "</script>\n<script>",
        charts,
        "</script>\n<script type=\"module\">",
        &compact(assets.script),
        "</script>\n</body>\n</html>\n",
    ]
    .concat()
}
