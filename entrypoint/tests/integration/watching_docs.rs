//! Checks that the files generated from the metric and alarm lists are up to date, and that the dashboard queries
//! only existing metrics.

use std::fs;
use std::path::PathBuf;

use entrypoint::api::metrics::{docs, list, rules};

fn at(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .join(path)
}

fn assert_up_to_date(path: &str, generated: &str) {
    let path = at(path);
    if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, generated).unwrap();
    }
    let committed = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == generated,
        "{} is out of date; run UPDATE_DOCS=1 cargo test -p entrypoint watching_docs",
        path.display()
    );
}

#[test]
fn the_metrics_page_is_up_to_date() {
    assert_up_to_date("docs/metrics.md", &docs::render_metrics_page());
}

#[test]
fn the_prometheus_rules_are_up_to_date() {
    assert_up_to_date(
        "deploy/alarms/prometheus.yaml",
        &rules::render_prometheus_rules(),
    );
}

#[test]
fn the_runbooks_alarm_summaries_are_up_to_date() {
    let page = fs::read_to_string(at("docs/runbook.md")).unwrap();
    let generated =
        docs::updated_runbook(&page).expect("each alarm has a section that begins with `*`");
    assert_up_to_date("docs/runbook.md", &generated);
}

#[test]
fn the_cloudformation_alarms_are_up_to_date() {
    assert_up_to_date(
        "deploy/source/alarms.yaml",
        &docs::render_cloudformation_alarms(),
    );
}

/// `deploy/tests/with_prometheus.py` checks these against a real Qdrant.
const QDRANT_METRICS: [&str; 4] = [
    "rest_responses_total",
    "grpc_responses_total",
    "rest_responses_duration_seconds_bucket",
    "grpc_responses_duration_seconds_bucket",
];

/// Treats every word with an underscore as a metric name, because no label and only one function has one.
#[test]
fn the_dashboard_queries_only_existing_metrics() {
    let text = fs::read_to_string(at("deploy/grafana.json")).unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&text).unwrap();
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            queries.push(target["expr"].as_str().unwrap().to_owned());
        }
    }
    assert!(queries.len() > 10, "{queries:?}");
    for query in queries {
        let words = query.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        let names: Vec<_> = words
            .filter(|word| word.contains('_') && !word.starts_with("__"))
            .filter(|word| *word != "histogram_quantile")
            .collect();
        assert!(!names.is_empty(), "{query}");
        for name in names {
            let known = list::ALL.iter().any(|metric| metric.name == name);
            assert!(known || QDRANT_METRICS.contains(&name), "{name} in {query}");
        }
    }
}
