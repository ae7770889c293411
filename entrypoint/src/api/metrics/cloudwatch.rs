//! Some of the figures as lines that CloudWatch Logs turns into metrics (embedded metric format). One JSON
//! object on a line of its own, without dimensions: a metric for each task would be paid for each.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use planner::alarms::AlarmName;
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::figures::Figures;
use super::list::ALL;
use crate::config::{Name, Period as Pause};
use crate::log;
use crate::runtime::status::Board;

/// How the metric of an alarm begins. It is only sent while the alarm holds: one that never does costs nothing.
pub(crate) const ALARM_PREFIX: &str = "alarm_";

/// Writes a line in each pause, until the process ends. Without a `namespace` the service's name is one.
pub(crate) async fn run(mut board: watch::Receiver<Board>, pause: Pause, namespace: Option<Name>) {
    let Pause::Every(pause) = pause else { return };
    loop {
        let raised = raised_within(&mut board, pause).await;
        let now = Timestamp::now();
        let line = {
            let status = &board.borrow().status;
            let namespace = namespace.as_ref().map_or(&*status.service, Name::as_str);
            line(&raised, &super::figures(status, None, now), namespace, now)
        };
        log::plain(&line);
    }
}

/// Every alarm that holds during the pause, if only for a moment: that a cluster is lost is over when the next begins.
pub(crate) async fn raised_within(
    board: &mut watch::Receiver<Board>,
    pause: Duration,
) -> BTreeSet<AlarmName> {
    let end = Instant::now() + pause;
    let mut all = BTreeSet::new();
    loop {
        let seen = board.borrow_and_update().status.raised.clone();
        all.extend(seen.into_iter().map(|raised| raised.name));
        match timeout_at(end, board.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => {
                sleep_until(end).await;
                return all;
            }
            Err(_) => return all,
        }
    }
}

/// One line with all that is known.
pub(crate) fn line(
    raised: &BTreeSet<AlarmName>,
    figures: &Figures,
    namespace: &str,
    now: Timestamp,
) -> String {
    let (mut metrics, mut values) = (Vec::new(), Map::new());
    let mut add = |name: String, unit: &str, value: f64| {
        metrics.push(json!({ "Name": name, "Unit": unit }));
        values.insert(name, json!(value));
    };
    for metric in ALL {
        if let (Some(unit), [sample]) = (metric.cloudwatch, figures.of(metric)) {
            add(metric.name.to_owned(), unit.name(), sample.value);
        }
    }
    for alarm in raised {
        add(format!("{ALARM_PREFIX}{alarm}"), "Count", 1.0);
    }
    let directive = json!({
        "Namespace": namespace,
        // One backup, and nothing in it.
        "Dimensions": [[]],
        "Metrics": metrics,
    });
    let head = json!({ "Timestamp": now.as_millisecond(), "CloudWatchMetrics": [directive] });
    values.insert("_aws".to_owned(), head);
    Value::Object(values).to_string()
}
