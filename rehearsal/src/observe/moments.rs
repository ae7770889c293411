//! Captures the entrypoint's status page whenever it changes during a run, for the report.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::ask;
use crate::ecs::Ecs;
use crate::lock;
use crate::timeline::Timeline;

/// The interval at which the status page is polled.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of status page captures, which keeps the report small enough for a browser.
const MOST: usize = 150;
/// Fields that change constantly and are ignored when comparing captures.
const RUNNING: [&str; 3] = ["now", "repair", "events"];

/// Captures the status page in the background until dropped.
#[derive(Debug)]
pub(crate) struct Moments {
    kept: Arc<Mutex<Vec<Value>>>,
    _asks: AbortOnDropHandle<()>,
}

impl Moments {
    /// Starts polling the status page of a running task.
    pub(crate) fn start(client: reqwest::Client, ecs: Arc<Ecs>, timeline: Arc<Timeline>) -> Self {
        let kept = Arc::new(Mutex::new(Vec::new()));
        let keep = kept.clone();
        let asks = tokio::spawn(async move {
            let mut before = Value::Null;
            loop {
                tokio::time::sleep(PAUSE).await;
                let Some(task) = ecs.running().into_iter().find(|task| !task.paused()) else {
                    continue;
                };
                let Some(overview) = ask::overview(&client, &task).await else {
                    continue;
                };
                let lasting = lasting(&overview);
                let mut kept = lock(&keep);
                if lasting != before && kept.len() < MOST {
                    let when = format!("{:.0} s after the start", timeline.now());
                    kept.push(json!({ "when": when, "overview": overview }));
                    before = lasting;
                }
            }
        });
        Self {
            kept,
            _asks: AbortOnDropHandle::new(asks),
        }
    }

    pub(crate) fn all(&self) -> Vec<Value> {
        lock(&self.kept).clone()
    }
}

fn lasting(overview: &Value) -> Value {
    let mut lasting = overview.clone();
    if let Some(fields) = lasting.as_object_mut() {
        fields.retain(|name, _| !RUNNING.contains(&name.as_str()));
        if let Some(cluster) = fields.get_mut("cluster").and_then(Value::as_object_mut) {
            cluster.remove("at");
        }
        // These node fields hold free disk space and elapsed times, which change constantly.
        let nodes = fields.get_mut("nodes").and_then(Value::as_array_mut);
        for node in nodes.into_iter().flatten().filter_map(Value::as_object_mut) {
            node.retain(|name, _| !["room", "says"].contains(&name.as_str()));
        }
    }
    lasting
}
