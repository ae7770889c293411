//! What the product's own page shows during a run, moment by moment, for the report.
//! Owns: the questions for it and which answers are worth keeping. Must not: judge them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::ask;
use crate::ecs::Ecs;
use crate::lock;
use crate::timeline::Timeline;

/// Between two questions.
const PAUSE: Duration = Duration::from_secs(1);
/// More of them make a page that no browser likes.
const MOST: usize = 150;
/// What changes all the time, and makes no moment of its own.
const RUNNING: [&str; 3] = ["now", "repair", "events"];

/// Records while it lives.
#[derive(Debug)]
pub(crate) struct Moments {
    kept: Arc<Mutex<Vec<Value>>>,
    _asks: AbortOnDropHandle<()>,
}

impl Moments {
    /// Starts asking.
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

    /// What was kept so far.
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
        // Free bytes and running seconds are in each node.
        let nodes = fields.get_mut("nodes").and_then(Value::as_array_mut);
        for node in nodes.into_iter().flatten().filter_map(Value::as_object_mut) {
            node.retain(|name, _| !["room", "says"].contains(&name.as_str()));
        }
    }
    lasting
}
