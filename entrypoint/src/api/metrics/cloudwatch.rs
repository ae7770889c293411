//! Logs selected metrics in CloudWatch's embedded metric format, one JSON object per line. They have no dimensions,
//! because CloudWatch would bill a per-task metric separately for every task.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use planner::alarms::AlarmName;
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::list::ALL;
use super::samples::MetricSamples;
use crate::config::{JobInterval as Pause, SafeName};
use crate::log;
use crate::runtime::status::SharedState;

/// The prefix of alarm metrics. They are sent only while the alarm is active, so inactive alarms cost nothing.
pub(crate) const ALARM_METRIC_PREFIX: &str = "alarm_";
/// The metric of `OtherAlarm` in the templates. It is sent while any alarm is active that [`uses_catch_all_alarm`].
pub(super) const CATCH_ALL_ALARM_METRIC: &str = "alarm_other";

/// Whether the templates watch this alarm through `OtherAlarm`, instead of through a CloudWatch alarm of its own.
pub(super) fn uses_catch_all_alarm(alarm: AlarmName) -> bool {
    alarm >= AlarmName::JobStalled
}

/// Logs one line per interval until the process exits. `namespace` defaults to the service name.
pub(crate) async fn run(
    mut shared_state: watch::Receiver<SharedState>,
    pause: Pause,
    namespace: Option<SafeName>,
) {
    let Pause::Every(pause) = pause else { return };
    loop {
        let raised = alarms_active_during(&mut shared_state, pause).await;
        let now = Timestamp::now();
        let line = {
            let status = &shared_state.borrow().status;
            let namespace = namespace
                .as_ref()
                .map_or(&*status.service, SafeName::as_str);
            render_emf_line(&raised, &super::collect(status, None, now), namespace, now)
        };
        log::write_verbatim(&line);
    }
}

/// Collects every alarm that is active at any moment of the interval. Some alarms, such as cluster loss, clear too
/// quickly to be caught by sampling.
pub(crate) async fn alarms_active_during(
    shared_state: &mut watch::Receiver<SharedState>,
    pause: Duration,
) -> BTreeSet<AlarmName> {
    let end = Instant::now() + pause;
    let mut all = BTreeSet::new();
    loop {
        let seen = shared_state
            .borrow_and_update()
            .status
            .active_alarms
            .clone();
        all.extend(seen.into_iter().map(|raised| raised.name));
        match timeout_at(end, shared_state.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => {
                sleep_until(end).await;
                return all;
            }
            Err(_) => return all,
        }
    }
}

/// Renders one log line in the embedded metric format.
pub(crate) fn render_emf_line(
    raised: &BTreeSet<AlarmName>,
    samples: &MetricSamples,
    namespace: &str,
    now: Timestamp,
) -> String {
    let (mut metrics, mut values) = (Vec::new(), Map::new());
    let mut add = |name: String, unit: &str, value: f64| {
        metrics.push(json!({ "Name": name, "Unit": unit }));
        values.insert(name, json!(value));
    };
    for metric in ALL {
        if let (Some(unit), [sample]) = (metric.cloudwatch_unit, samples.for_metric(metric)) {
            add(metric.name.to_owned(), unit.name(), sample.value);
        }
    }
    for alarm in raised {
        add(format!("{ALARM_METRIC_PREFIX}{alarm}"), "Count", 1.0);
    }
    if raised.iter().copied().any(uses_catch_all_alarm) {
        add(CATCH_ALL_ALARM_METRIC.to_owned(), "Count", 1.0);
    }
    let directive = json!({
        "Namespace": namespace,
        // A single, empty dimension set.
        "Dimensions": [[]],
        "Metrics": metrics,
    });
    let head = json!({ "Timestamp": now.as_millisecond(), "CloudWatchMetrics": [directive] });
    values.insert("_aws".to_owned(), head);
    Value::Object(values).to_string()
}
