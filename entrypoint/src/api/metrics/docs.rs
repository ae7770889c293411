//! Generates `docs/metrics.md`, the runbook's alarm table and the CloudFormation alarms from the metric and alarm
//! lists.

use std::fmt::Write;

use planner::alarms::{AlarmDefinition, AlarmName};

use super::cloudwatch::{CATCH_ALL_ALARM_METRIC, uses_catch_all_alarm};
use super::list::{ALL, ExportedBy};
use super::rules::{self, CloudWatchAlarm};

const HEAD: &str = "\
# Metrics

<!-- Generated from entrypoint/src/api/metrics. To change it, edit the lists there and run
UPDATE_DOCS=1 cargo test -p entrypoint watching_docs -->

`GET /metrics` on the control port (6336) returns the metrics below in the Prometheus text format. Authenticate with
Qdrant's API key or its read-only key, as `api-key: KEY` or `Authorization: Bearer KEY`. A metric whose value is
unknown is omitted rather than reported as zero.

Scrape every task. Each reports its own metrics, and the Raft leader also reports those of the whole cluster. Sum the
*Cluster* metrics over all tasks to follow them across leader changes.

```yaml
scrape_configs:
  - job_name: qdrant               # the cluster's name in alerts and in the dashboard
    authorization: { credentials: READ_ONLY_KEY }
    params: { per_collection: ['true'] }
    dns_sd_configs:
      - { names: [qdrant.example.internal], type: A, port: 6336 }
      - { names: [qdrant.example.internal], type: A, port: 6333 }
  - job_name: qdrant-grpc          # the same name with -grpc; only if clients use gRPC
    authorization: { credentials: READ_ONLY_KEY }
    dns_sd_configs: [{ names: [qdrant.example.internal], type: A, port: 6333 }]
    metric_relabel_configs: [{ source_labels: [__name__], regex: grpc_responses_total, action: keep }]
rule_files: [prometheus.yaml]      # deploy/alarms/prometheus.yaml: every alarm of the runbook
```

Give each cluster its own jobs. Port 6333 has Qdrant's own metrics, from which the Grafana dashboard
`deploy/grafana.json` shows requests, errors and latency. With `per_collection`, each task has about 20 series for each
collection and kind of request. Qdrant then leaves out failed gRPC requests, so the second job counts those.

Metric names are stable, so some use older terms: `copies` are replicas, a `set` is a backup and a `proof` is a
verification.
";

const CLOUD: &str = "
## Dashboards made for Qdrant Cloud

Metrics that Qdrant Cloud has on `/sys_metrics` have the same name and meaning here. Kubernetes labels such as `pod`
do not exist; use `instance`. The following metrics are not exported:

| Metrics | Source in Qdrant Cloud | Alternative |
|---|---|---|
| `envoy_*` | the proxy | the AWS load balancer's metrics in CloudWatch |
| `rest_responses_*`, `memory_*`, `collection_hardware_metric_*` | Qdrant | Qdrant's own metrics on port 6333 |
| `qdrant_operator_*` | the operator | |
| `kube_*`, except limits, readiness and restarts | Kubernetes objects | |
| `qdrant_collection_*` | individual collections | |
| `container_fs_*` | disk reads and writes | |
";

const CLOUDWATCH: &str = "
## CloudWatch

With `ENTRYPOINT_CLOUDWATCH=1m`, each task logs one line per minute that CloudWatch Logs converts into metrics in the
namespace `ENTRYPOINT_CLOUDWATCH_NAMESPACE`. The metrics have no dimensions, so all tasks of a service share them.
Only the metrics marked ☁ are sent, plus `alarm_NAME` while an alarm is active, and `alarm_other` while one of those
is active that share [`OtherAlarm`](runbook.md#otheralarm).

At 2026 prices in us-east-1 ($0.30 per metric per month, $0.50 per GB of logs), this costs about $5 per month for six
tasks. The templates in `deploy/` create CloudWatch alarms for the alarms in the runbook, at $0.10 per month each.
For your own templates, `entrypoint alarms --json` prints the properties of one for each.
";

/// The text of `docs/metrics.md`.
pub fn render_metrics_page() -> String {
    let mut text = HEAD.to_owned();
    for (scope, title) in [
        (ExportedBy::EveryTask, "Task metrics"),
        (
            ExportedBy::EveryMember,
            "Member metrics: each node's view of the cluster",
        ),
        (
            ExportedBy::Controller,
            "Cluster metrics: reported by the leader",
        ),
    ] {
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "\n## {title}\n\n| Metric | Type | Description |\n|---|---|---|\n"
        );
        for metric in ALL.iter().filter(|metric| metric.exported_by == scope) {
            let sent = if metric.cloudwatch_unit.is_some() {
                " ☁"
            } else {
                ""
            };
            let (name, kind, help) = (metric.name, metric.kind.name(), metric.help);
            let _ = writeln!(text, "| `{name}`{sent} | {kind} | {help} |");
        }
    }
    text.push_str(CLOUD);
    text.push_str(CLOUDWATCH);
    text
}

/// Returns the runbook with the first paragraph of each alarm's section up to date, or `None` if a section is missing.
pub fn updated_runbook(page: &str) -> Option<String> {
    rules::all()
        .iter()
        .try_fold(page.to_owned(), |page, alarm| {
            let AlarmDefinition {
                name,
                severity,
                condition,
                impact,
                operator_action,
            } = alarm.definition;
            let text = format!("{severity}*: {condition} {impact} **{operator_action}**");
            between(&page, &format!("\n## {name}\n\n*"), "\n\n", &text)
        })
}

/// `deploy/source/alarms.yaml`, the alarms of the CloudFormation templates.
pub fn render_cloudformation_alarms() -> String {
    let mut text = "\
# CloudWatch alarms for the alarms in docs/runbook.md. Generated from crates/planner/src/alarms.rs:
# UPDATE_DOCS=1 cargo test -p entrypoint watching_docs
Resources:
"
    .to_owned();
    let shared = AlarmName::ALL
        .iter()
        .filter(|alarm| uses_catch_all_alarm(**alarm));
    let shared: Vec<_> = shared.map(|alarm| alarm.entry()).collect();
    let own = rules::all()
        .into_iter()
        .filter(|it| !shared.contains(&it.definition));
    let own = own.map(|it| (it.prometheus.alert, it.definition.condition, it.cloudwatch));
    let other = (
        "OtherAlarm".to_owned(),
        "The status page and the log name the active alarm.",
        CloudWatchAlarm::firing_while_metric_sent(CATCH_ALL_ALARM_METRIC.to_owned(), false),
    );
    for (name, description, alarm) in own.chain([other]) {
        let (period, periods) = (alarm.period, alarm.evaluation_periods);
        // "1 out of N periods" is equivalent to the maximum over one longer period, which keeps the template smaller.
        let window = match alarm.datapoints_to_alarm {
            1 => format!("Period: {}, EvaluationPeriods: 1", period * periods),
            many => {
                format!("Period: {period}, EvaluationPeriods: {periods}, DatapointsToAlarm: {many}")
            }
        };
        let _ = writeln!(
            text,
            "  {}: {{Type: AWS::CloudWatch::Alarm, Properties: {{AlarmDescription: {}, Namespace: !Ref AWS::StackName, \
             MetricName: {}, Statistic: {}, ComparisonOperator: {}, Threshold: {}, {window}, TreatMissingData: {}}}}}",
            name,
            serde_json::Value::from(description),
            alarm.metric_name,
            alarm.statistic,
            alarm.comparison_operator,
            alarm.threshold,
            alarm.treat_missing_data,
        );
    }
    text
}

/// Replaces the text between the first `begin` marker and the following `end` marker.
fn between(page: &str, begin: &str, end: &str, text: &str) -> Option<String> {
    let (before, rest) = page.split_once(begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}{text}{end}{after}"))
}
