//! Requests manual restores through a task's control API and reads their progress.

use anyhow::{Result, bail};
use planner::records::RestoreJob;
use planner::restore::decision::OperatorRestoreDecision;
use planner::restore::request::RestoreRequest;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use crate::ecs::task::Task;
use crate::http::control;
use crate::verdict::Failure;
use crate::world::World;

const PATH: &str = "/v1/restores";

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
    let response: Response = control(task, Method::POST, PATH, Some(ask)).await?;
    Ok(response.accepted)
}

/// Cancels the running restore.
pub(crate) async fn call_off(task: &Task, requester: &str) -> Result<RestoreJob> {
    let body = json!({"owner": requester});
    control(task, Method::DELETE, PATH, Some(&body)).await
}

/// The latest manual restore that this task knows of.
pub(crate) async fn job(task: &Task) -> Result<Option<RestoreJob>> {
    #[derive(Deserialize)]
    struct Response {
        job: Option<RestoreJob>,
    }
    let response: Response = control(task, Method::GET, PATH, None::<&()>).await?;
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
