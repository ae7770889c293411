//! Generates Prometheus rules and CloudWatch alarms from the alarm list. Adds two alarms that tasks cannot raise
//! themselves: no metrics are reported, and no task is ready.
//!
//! Each cluster is a Prometheus job of its own, so the label `job` tells clusters apart.

use std::fmt::Write;

use planner::alarms::{AlarmDefinition, AlarmName, Severity};
use serde::Serialize;

use super::cloudwatch::ALARM_METRIC_PREFIX;
use super::list::READY;

/// An alarm with its rules for external monitoring systems.
#[derive(Debug, Serialize)]
pub struct AlarmRules {
    /// The alarm's name, severity and documentation.
    #[serde(flatten)]
    pub definition: AlarmDefinition,
    pub prometheus: PrometheusRule,
    /// The CloudWatch alarm, which requires `ENTRYPOINT_CLOUDWATCH`.
    pub cloudwatch: CloudWatchAlarm,
}

#[derive(Debug, Serialize)]
pub struct PrometheusRule {
    /// The name of the alert.
    pub alert: String,
    /// The PromQL expression.
    pub expr: String,
    /// How long the expression must be true before the alert fires.
    #[serde(rename = "for")]
    pub pending_period: &'static str,
}

/// The properties of an `AWS::CloudWatch::Alarm`. Its metric has no dimensions.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CloudWatchAlarm {
    /// The metric, in the namespace of ENTRYPOINT_CLOUDWATCH_NAMESPACE.
    pub metric_name: String,
    /// The statistic that is compared with the threshold.
    pub statistic: &'static str,
    /// How the statistic is compared with the threshold.
    pub comparison_operator: &'static str,
    /// The value that the statistic is compared with.
    pub threshold: u32,
    /// The length of a period in seconds.
    pub period: u32,
    /// The number of recent periods that are evaluated.
    pub evaluation_periods: u32,
    /// How many of the evaluated periods must breach the threshold.
    pub datapoints_to_alarm: u32,
    /// How periods without data are treated.
    pub treat_missing_data: &'static str,
}

/// The alarm that fires when no task reports metrics, which only an external monitor can detect.
const NO_METRICS: AlarmDefinition = AlarmDefinition {
    name: "no_task_answers",
    severity: Severity::Critical,
    condition: "No task has reported metrics for two minutes.",
    impact: "The service is down, or its metrics are not being collected.",
    operator_action: "Check in ECS whether tasks are running, and why the last ones stopped.",
};

/// The alarm that fires when tasks report metrics but none is ready.
const UNREADY: AlarmDefinition = AlarmDefinition {
    name: "no_task_ready",
    severity: Severity::Critical,
    condition: "No task has been ready for two minutes.",
    impact: "The load balancer has no healthy target.",
    operator_action: "Find the reason on any task's status page, or run `entrypoint status`.",
};

/// Every alarm, in the order of the documentation.
pub fn all() -> Vec<AlarmRules> {
    let raised = AlarmName::ALL.iter().map(|alarm| {
        let definition = alarm.entry();
        AlarmRules {
            prometheus: PrometheusRule {
                alert: title(definition.name),
                expr: format!(
                    "max by (job, name) (entrypoint_alarm{{name=\"{}\"}}) == 1",
                    definition.name
                ),
                pending_period: if alarm.is_routine_warning() {
                    "2m"
                } else {
                    "0m"
                },
            },
            cloudwatch: CloudWatchAlarm::firing_while_metric_sent(
                format!("{ALARM_METRIC_PREFIX}{}", definition.name),
                alarm.is_routine_warning(),
            ),
            definition,
        }
    });
    let ready = READY.name;
    // A stopped task leaves DNS and takes even its `up` series along, so only history shows that a cluster is missing.
    let gone = format!(
        "(group by (job) (max_over_time({ready}[1d])) unless on (job) {ready}) or on () absent({ready})"
    );
    let outside = [
        (NO_METRICS, gone, "breaching"),
        (
            UNREADY,
            format!("max by (job) ({ready}) == 0"),
            "notBreaching",
        ),
    ];
    let outside = outside
        .into_iter()
        .map(|(definition, expr, treat_missing_data)| AlarmRules {
            prometheus: PrometheusRule {
                alert: title(definition.name),
                expr,
                pending_period: "2m",
            },
            cloudwatch: CloudWatchAlarm {
                metric_name: READY.name.to_owned(),
                comparison_operator: "LessThanThreshold",
                datapoints_to_alarm: 2,
                treat_missing_data,
                ..CloudWatchAlarm::new()
            },
            definition,
        });
    outside.chain(raised).collect()
}

impl CloudWatchAlarm {
    /// An alarm that fires while the tasks send the metric.
    pub(super) fn firing_while_metric_sent(metric_name: String, is_routine: bool) -> Self {
        Self {
            metric_name,
            comparison_operator: "GreaterThanThreshold",
            threshold: 0,
            datapoints_to_alarm: if is_routine { 2 } else { 1 },
            treat_missing_data: "notBreaching",
            ..Self::new()
        }
    }

    fn new() -> Self {
        Self {
            metric_name: String::new(),
            statistic: "Maximum",
            comparison_operator: "",
            threshold: 1,
            period: 60,
            evaluation_periods: 3,
            datapoints_to_alarm: 1,
            treat_missing_data: "",
        }
    }
}

/// Converts an alarm name to an alert name: `disk_full` becomes `QdrantDiskFull`.
fn title(name: &str) -> String {
    let words = name.split('_').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_uppercase() + rest
    });
    format!("Qdrant{}", words.collect::<String>())
}

/// Renders the Prometheus rules file. Strings are quoted as JSON, which is valid YAML.
pub fn render_prometheus_rules() -> String {
    let mut text = "\
# Prometheus alerts, one for each alarm in docs/runbook.md. Generated from crates/planner/src/alarms.rs: edit that file
# and run UPDATE_DOCS=1 cargo test -p entrypoint watching_docs
groups:
  - name: qdrant-on-fargate
    rules:
"
    .to_owned();
    for alarm in all() {
        let AlarmRules {
            definition,
            prometheus,
            ..
        } = alarm;
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "      - alert: {}\n        expr: {}\n        for: {}\n        labels:\n          \
             severity: {}\n          alarm: {}\n        annotations:\n          summary: {}\n          \
             description: {}\n          action: {}\n          runbook: docs/runbook.md#{}\n",
            prometheus.alert,
            quoted(&prometheus.expr),
            prometheus.pending_period,
            definition.severity,
            definition.name,
            quoted(definition.condition),
            quoted(definition.impact),
            quoted(definition.operator_action),
            definition.name,
        );
    }
    text
}
