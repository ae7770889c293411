//! Requests manual restores through a task's control API and reads their progress.

use anyhow::{Context, Result, bail};
use planner::records::RestoreJob;
use planner::restore::decision::OperatorRestoreDecision;
use planner::restore::request::RestoreRequest;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::ecs::task::Task;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;

/// The record that an accepted request has written.
#[derive(Deserialize)]
enum AcceptedRequest {
    #[serde(rename = "job")]
    ManualRestore(Box<RestoreJob>),
    #[serde(rename = "wish")]
    OperatorDecision(OperatorRestoreDecision),
}

/// Requests a manual restore into the running cluster.
pub(crate) async fn ask(task: &Task, ask: &RestoreRequest) -> Result<RestoreJob> {
    match submit(task, ask).await? {
        AcceptedRequest::ManualRestore(job) => Ok(*job),
        AcceptedRequest::OperatorDecision(wish) => bail!(
            "expected a restore job, but the request was treated as a disaster recovery decision: {wish:?}"
        ),
    }
}

/// Submits the operator's decision on a disaster recovery.
pub(crate) async fn decide(task: &Task, ask: &RestoreRequest) -> Result<()> {
    match submit(task, ask).await? {
        AcceptedRequest::OperatorDecision(_) => Ok(()),
        AcceptedRequest::ManualRestore(job) => bail!(
            "expected a disaster recovery decision, but the request started a restore job: {job:?}"
        ),
    }
}

async fn submit(task: &Task, ask: &RestoreRequest) -> Result<AcceptedRequest> {
    #[derive(Deserialize)]
    struct Response {
        #[serde(flatten)]
        accepted: AcceptedRequest,
    }
    let response: Response = request(task, Method::POST, Some(ask)).await?;
    Ok(response.accepted)
}

/// Cancels the running restore.
pub(crate) async fn call_off(task: &Task, requester: &str) -> Result<RestoreJob> {
    request(task, Method::DELETE, Some(&json!({"owner": requester}))).await
}

/// The latest manual restore that this task knows of.
pub(crate) async fn job(task: &Task) -> Result<Option<RestoreJob>> {
    #[derive(Deserialize)]
    struct Response {
        job: Option<RestoreJob>,
    }
    let response: Response = request::<(), _>(task, Method::GET, None).await?;
    Ok(response.job)
}

pub(crate) async fn until_known_everywhere(
    world: &World,
    asked: &RestoreJob,
) -> Result<(), Failure> {
    let known = async || {
        for task in world.ecs.running() {
            anyhow::ensure!(job(&task).await?.is_some_and(|it| it.token == asked.token));
        }
        Ok(())
    };
    world.eventually("every task has the job", known).await
}

async fn request<B: Serialize, T: DeserializeOwned>(
    task: &Task,
    method: Method,
    body: Option<&B>,
) -> Result<T> {
    let client = reqwest::Client::builder()
        .timeout(timing::REST)
        .no_proxy()
        .build()
        .context("build the HTTP client")?;
    let url = format!("http://{}:6336/v1/restores", task.address);
    let mut request = client.request(method, url).header("api-key", &task.api_key);
    if let Some(body) = body {
        request = request.json(body);
    }
    let answer = request.send().await.context("send the restore request")?;
    let (code, text) = (answer.status(), answer.text().await?);
    if !matches!(code, StatusCode::OK | StatusCode::ACCEPTED) {
        bail!("{} returned {code}: {text}", task.name());
    }
    serde_json::from_str(&text).with_context(|| format!("parse {text}"))
}
