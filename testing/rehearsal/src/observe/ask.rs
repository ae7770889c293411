//! The observer's HTTP requests. They deliberately do not use the entrypoint's HTTP client, so that a bug in that
//! client cannot affect the checks too.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::sample::{Generation, Raft, Status, View};
use crate::ecs::task::Task;
use crate::timing;

/// Key of the cluster identity record in Qdrant's cluster metadata.
const FORMED: &str = "entrypoint.generation";
/// The entrypoint's control port.
const CONTROL: u16 = 6336;
/// Qdrant's REST port.
const REST: u16 = 6333;

/// Builds the observer's HTTP client.
///
/// # Errors
/// When the client cannot be built.
pub(crate) fn client() -> reqwest::Result<reqwest::Client> {
    // No keep-alive: a connection that is polled every 50 ms would delay Qdrant's graceful shutdown (actix waits for
    // it), so the observer would itself cause a fault.
    reqwest::Client::builder()
        .pool_max_idle_per_host(0)
        .timeout(timing::ASK)
        .no_proxy()
        .build()
}

/// Queries a task's entrypoint and Qdrant concurrently.
pub(crate) async fn look(client: &reqwest::Client, task: &Task) -> View {
    let mut view = View {
        task: task.number,
        id: task.id.clone(),
        address: task.address.to_string(),
        zone: task.zone.clone(),
        running: task.running(),
        paused: task.paused(),
        ..View::default()
    };
    if !view.running {
        return view;
    }
    let host = &view.address;
    let control = format!("http://{host}:{CONTROL}/v1/status");
    let map = format!("http://{host}:{REST}/cluster/metadata/keys/{FORMED}");
    let (status, raft, formed) = tokio::join!(
        get::<Status>(client, control, &task.api_key),
        raft(client, host, &task.api_key),
        get::<Value>(client, map, &task.api_key),
    );
    view.status = status;
    view.raft = raft;
    view.formed = formed.as_ref().and_then(formed_generation);
    view
}

/// The data behind the task's status page.
pub(crate) async fn overview(client: &reqwest::Client, task: &Task) -> Option<Value> {
    let url = format!("http://{}:{CONTROL}/v1/overview", task.address);
    get(client, url, &task.api_key).await
}

/// The entrypoint's metrics, as Prometheus reads them.
pub(crate) async fn metrics(client: &reqwest::Client, task: &Task) -> Option<String> {
    let scrape = client.get(format!("http://{}:{CONTROL}/metrics", task.address));
    let answer = scrape.header("api-key", &task.api_key).send().await.ok()?;
    answer.text().await.ok()
}

/// The value of one metric. `figure` is its name including labels.
pub(crate) async fn figure(client: &reqwest::Client, task: &Task, figure: &str) -> Option<f64> {
    let text = metrics(client, task).await?;
    text.lines()
        .find_map(|line| line.strip_prefix(figure)?.strip_prefix(' ')?.parse().ok())
}

/// Pauses the controller for a minute, or resumes it.
///
/// # Errors
/// When the task rejects the request or is unreachable.
pub(crate) async fn pause(task: &Task, paused: bool) -> anyhow::Result<()> {
    let url = format!("http://{}:{CONTROL}/v1/pause", task.address);
    let pause = serde_json::json!({"owner": "rehearsal", "reason": "a test", "seconds": 60});
    let request = match paused {
        true => client()?.post(url).json(&pause),
        false => client()?.delete(url),
    };
    let request = request
        .timeout(timing::REST)
        .header("api-key", &task.api_key);
    let response = request
        .send()
        .await
        .and_then(reqwest::Response::error_for_status);
    anyhow::Context::context(response, "pause or resume the controller").map(drop)
}

/// The answer to [`canary`], if the run took place.
#[derive(Debug, serde::Deserialize)]
pub(crate) struct Canary {
    pub seconds: f64,
    pub nodes: usize,
    pub steps: Vec<CanaryStep>,
}

#[derive(Debug, serde::Deserialize)]
pub(crate) struct CanaryStep {
    problems: Vec<String>,
}

impl Canary {
    pub(crate) fn succeeded(&self) -> bool {
        self.steps.iter().all(|step| step.problems.is_empty())
    }
}

/// Triggers a canary run and returns the raw response body.
pub(crate) async fn canary(task: &Task) -> reqwest::Result<String> {
    let request = client()?.post(format!("http://{}:{CONTROL}/v1/canary", task.address));
    request
        .timeout(timing::REST)
        .header("api-key", &task.api_key)
        .send()
        .await?
        .text()
        .await
}

/// Whether the container health check of a task would pass.
pub(crate) async fn healthy(client: &reqwest::Client, task: &Task) -> bool {
    let livez = format!("http://{}:{CONTROL}/livez", task.address);
    let answer = client.get(livez).send().await;
    answer.is_ok_and(|answer| answer.status().is_success())
}

/// `GET /cluster` of the Qdrant at `host`; `None` if it is unreachable or not in distributed mode.
pub(crate) async fn raft(client: &reqwest::Client, host: &str, api_key: &str) -> Option<Raft> {
    let answer = get::<Value>(client, format!("http://{host}:{REST}/cluster"), api_key).await?;
    let result = answer.get("result")?;
    let info = result.get("raft_info")?;
    let number = |value: Option<&Value>| value.and_then(Value::as_u64);
    let mut peers = BTreeMap::new();
    for (id, peer) in result.get("peers")?.as_object()? {
        let uri = peer.get("uri").and_then(Value::as_str).unwrap_or_default();
        peers.insert(id.parse().ok()?, uri.to_owned());
    }
    Some(Raft {
        peer_id: number(result.get("peer_id"))?,
        peers,
        leader: number(info.get("leader")).filter(|leader| *leader != 0),
        is_voter: info
            .get("is_voter")
            .and_then(Value::as_bool)
            .unwrap_or(false),
        commit: number(info.get("commit")).unwrap_or(0),
        term: number(info.get("term")).unwrap_or(0),
    })
}

/// The `result` of a GET to the Qdrant at `host`; `None` if the request fails.
pub(crate) async fn qdrant(
    client: &reqwest::Client,
    host: &str,
    path: &str,
    api_key: &str,
) -> Option<Value> {
    let answer = get::<Value>(client, format!("http://{host}:{REST}{path}"), api_key).await?;
    answer.get("result").cloned()
}

async fn get<T: DeserializeOwned>(client: &reqwest::Client, url: String, key: &str) -> Option<T> {
    let answer = client.get(url).header("api-key", key).send().await.ok()?;
    answer.error_for_status().ok()?.json().await.ok()
}

/// Parses the generation from the cluster identity record, `{…, "generation": {"number": N, "token": "…"}}`. The record
/// is only written once the generation has formed.
fn formed_generation(answer: &Value) -> Option<Generation> {
    let generation = answer.get("result")?.get("generation")?;
    let number = generation.get("number")?.as_u64()?;
    let token = generation.get("token")?.as_str()?.to_owned();
    Some(Generation { number, token })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_record_names_its_generation() {
        let record = json!({"result": {"generation": {"number": 2, "token": "x"}}});
        let expected = Generation {
            number: 2,
            token: "x".into(),
        };
        assert_eq!(formed_generation(&record), Some(expected));
        for nothing in [
            json!({"result": null}),
            json!({"result": {"generation": 2}}),
            json!({}),
        ] {
            assert_eq!(formed_generation(&nothing), None);
        }
    }
}
