//! A client for the ECS API that reads the service's desired state, and finds and stops tasks.
//!
//! It calls `DescribeServices`, `DescribeTasks` and `StopTask`, signed with the task role's credentials.
//! <https://docs.aws.amazon.com/AmazonECS/latest/APIReference/API_DescribeServices.html>

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::request::Builder;
use axum::http::{HeaderMap, HeaderValue, Request};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use planner::ids::TaskId;
use planner::records::{DesiredServiceState, EcsDeploymentIds};
use qdrant_api::wire::{Broken, Connections, Wire};
use serde::Deserialize;
use serde_json::json;

use super::described_task::DescribedTask;
use crate::config::partition::aws_service_url;
use crate::config::{AsciiWord, Auto, Config, LogSafeText, Secret};
use crate::events;
use crate::log::error_chain;
use crate::platform::identity::Identity;

/// The timeout for one request, including a slow DNS lookup.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit for a response. A real service description, including its last 100 events, takes a few tens of
/// kilobytes.
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
/// The limit of one `DescribeTasks` call.
const MAX_DESCRIBED_TASKS: usize = 100;
/// Ten years, which no task lives.
const UNLIMITED_GRACE_SECONDS: u64 = 10 * 365 * 86_400;
const DESCRIBE_SERVICES: &str = "AmazonEC2ContainerServiceV20141113.DescribeServices";
const DESCRIBE_TASKS: &str = "AmazonEC2ContainerServiceV20141113.DescribeTasks";
const STOP_TASK: &str = "AmazonEC2ContainerServiceV20141113.StopTask";
const CONTENT_TYPE: &str = "application/x-amz-json-1.1";
/// Where ECS serves the credentials of the task role.
const CREDENTIALS_HOST: &str = "http://169.254.170.2";

/// An ECS API client for this task's own service.
#[derive(Clone, Debug)]
pub(crate) struct EcsApi {
    wire: Wire,
    source: Source,
    endpoint: String,
    region: String,
    cluster: String,
    service: String,
    task: String,
    /// The ID of the deployment that launched this task. It is set after the first successful lookup, or set to `None`
    /// if `DescribeTasks` is denied.
    deployment: Arc<OnceLock<Option<String>>>,
}

/// Where credentials come from.
#[derive(Clone, Debug)]
enum Source {
    /// A local credentials endpoint and its optional authorization token.
    Url(String, Option<Secret>),
    /// Static keys from the environment.
    Fixed(AwsKeys),
}

#[derive(Clone, Debug)]
struct AwsKeys {
    id: Secret,
    secret: Secret,
    token: Option<Secret>,
}

/// Why an ECS API call failed. Every variant prints as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("cannot get the task role's credentials: {0}")]
    Credentials(String),
    #[error("cannot sign the ECS API request: {0}")]
    SigningFailed(String),
    /// There was no response, or only a partial one.
    #[error("the ECS API is unreachable: {0}")]
    Unreachable(String),
    #[error("the ECS API rejected the request: {0}")]
    Refused(String),
    /// The response gives the desired task count but no unambiguous desired revision.
    #[error("cannot determine the service's desired revision: {why}")]
    AmbiguousRevision {
        why: String,
        /// The service's desired task count.
        tasks: u32,
    },
    #[error("unexpected response from the ECS API: {0}")]
    UnexpectedResponse(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TaskRole {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
}

#[derive(Deserialize)]
struct Described {
    #[serde(default)]
    services: Vec<Service>,
    #[serde(default)]
    tasks: Vec<DescribedTask>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Service {
    service_name: String,
    status: String,
    desired_count: u32,
    health_check_grace_period_seconds: Option<u64>,
    task_definition: Option<String>,
    deployment_configuration: Option<Bounds>,
    #[serde(default)]
    deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bounds {
    maximum_percent: Option<u32>,
    /// The deployment strategy, such as `ROLLING`. Absent where ECS supports only rolling updates.
    strategy: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Deployment {
    id: Option<String>,
    status: String,
    task_definition: String,
    rollout_state: Option<String>,
    running_count: Option<u32>,
    pending_count: Option<u32>,
}

#[derive(Deserialize)]
struct Refusal {
    #[serde(rename = "__type")]
    kind: String,
    #[serde(alias = "Message")]
    message: Option<String>,
}

impl EcsApi {
    /// Creates a client for this task's service. The error says which setting or metadata is missing.
    pub(crate) fn new(config: &Config, identity: &Identity) -> Result<Self, &'static str> {
        if config.ecs_api == Auto::Off {
            return Err("ENTRYPOINT_ECS_API is off");
        }
        let arn: Vec<&str> = identity
            .task_arn
            .as_deref()
            .map(|arn| arn.split(':').collect())
            .unwrap_or_default();
        // Prefer the region in the task ARN, because AWS_REGION may be set to the bucket's region.
        let of_task = arn.get(3).copied().filter(|region| !region.is_empty());
        let configured = config.aws.region.as_ref().map(AsciiWord::as_str);
        let region = of_task.or(configured).ok_or("AWS_REGION is not set")?;
        let endpoint = match &config.aws.endpoint {
            Some(endpoint) => endpoint.as_str().trim_end_matches('/').to_owned(),
            None => aws_service_url("ecs", region),
        };
        // The client bypasses any proxy, which must not see the locally served credentials.
        // The connect timeout is split among the endpoint's addresses, one of which may be in a failed zone.
        let connections = Connections {
            connect: TIMEOUT,
            ..Connections::single()
        };
        let wire = Wire::public(connections).map_err(|_| "cannot initialize TLS")?;
        Ok(Self {
            wire,
            source: source(config).ok_or("no task role or AWS credentials in the environment")?,
            endpoint,
            region: region.to_owned(),
            cluster: identity
                .ecs_cluster
                .clone()
                .ok_or("the task metadata has no ECS cluster name")?,
            service: identity
                .ecs_service
                .clone()
                .ok_or("the task metadata has no ECS service name")?,
            task: identity
                .task_arn
                .clone()
                .unwrap_or_else(|| identity.task.clone()),
            deployment: Arc::default(),
        })
    }

    /// Fetches the service's desired revision and task count. Returns within a few seconds.
    pub(crate) async fn fetch_desired_state(&self) -> Result<DesiredServiceState, ApiError> {
        let request = json!({"cluster": self.cluster, "services": [self.service]});
        let (status, text) = self.call(DESCRIBE_SERVICES, &request.to_string()).await?;
        read(status, &text, &self.service, self.own_deployment().await)
    }

    /// The ID of this task's ECS deployment. A failed lookup is not fatal: until a retry succeeds, this task is
    /// compared with the service's primary deployment by task definition revision only.
    async fn own_deployment(&self) -> Option<String> {
        if self.deployment.get().is_none() {
            match self.describe_own_task().await {
                Ok(id) => _ = self.deployment.set(Some(id)),
                Err(ApiError::Refused(why)) if why.starts_with("AccessDenied") => {
                    tracing::info!(
                        event = events::WANTED_UNKNOWN,
                        "Cannot look up this task's deployment, so forced deployments will be slow; allow ecs:DescribeTasks in the task role: {why}"
                    );
                    _ = self.deployment.set(None);
                }
                Err(error) => tracing::debug!("This task's deployment is not known yet: {error}"),
            }
        }
        self.deployment.get()?.clone()
    }

    async fn describe_tasks(&self, tasks: &[&str]) -> Result<Vec<DescribedTask>, ApiError> {
        let request = json!({"cluster": self.cluster, "tasks": tasks});
        let (status, text) = self.call(DESCRIBE_TASKS, &request.to_string()).await?;
        if status != 200 {
            return Err(refusal(status, &text));
        }
        let described: Described =
            serde_json::from_str(&text).map_err(|error| unexpected(error.to_string()))?;
        Ok(described.tasks)
    }

    async fn describe_own_task(&self) -> Result<String, ApiError> {
        let own = self.describe_tasks(&[&self.task]).await?.pop();
        own.and_then(|task| task.started_by).ok_or_else(|| {
            unexpected("DescribeTasks did not return this task's deployment".to_owned())
        })
    }

    /// Those of `tasks` that have stopped for good, in this task's own cluster.
    pub(crate) async fn stopped_among(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> Result<BTreeSet<TaskId>, ApiError> {
        let ids: Vec<_> = tasks.iter().map(|it| it.0.as_str()).collect();
        let mut stopped = BTreeSet::new();
        for ids in ids.chunks(MAX_DESCRIBED_TASKS) {
            let described = self.describe_tasks(ids).await?;
            stopped.extend(
                described
                    .iter()
                    .filter_map(|it| it.id_if_stopped_beside(&self.task)),
            );
        }
        Ok(stopped)
    }

    /// Stops a task in our ECS cluster, which destroys its disk. Succeeds if the task has already stopped.
    pub(crate) async fn stop_task(&self, task: &TaskId, reason: &str) -> Result<(), ApiError> {
        let request = json!({"cluster": self.cluster, "task": task, "reason": reason});
        match self.call(STOP_TASK, &request.to_string()).await? {
            (200, _) => Ok(()),
            // ECS forgets a task about an hour after it stops.
            (400, text) if text.contains("task was not found") => Ok(()),
            (status, text) => Err(refusal(status, &text)),
        }
    }

    async fn call(&self, target: &str, body: &str) -> Result<(u16, String), ApiError> {
        let keys = self.keys().await?;
        let url = format!("{}/", self.endpoint);
        let mut request = Request::post(&url);
        for (name, value) in &self.signed_headers(&keys, &url, target, body)? {
            request = request.header(name, value);
        }
        self.send(request, body, ApiError::Unreachable).await
    }

    async fn keys(&self) -> Result<AwsKeys, ApiError> {
        let (url, token) = match &self.source {
            Source::Fixed(keys) => return Ok(keys.clone()),
            Source::Url(url, token) => (url, token),
        };
        let mut request = Request::get(url);
        if let Some(token) = token {
            request = request.header("authorization", token.expose());
        }
        let (status, text) = self.send(request, "", ApiError::Credentials).await?;
        if status != 200 {
            return Err(ApiError::Credentials(format!(
                "the credentials endpoint returned HTTP {status}"
            )));
        }
        // Discard the serde error, because it may quote a secret value.
        let role: TaskRole = serde_json::from_str(&text).map_err(|_| {
            ApiError::Credentials(
                "the credentials endpoint returned an invalid response".to_owned(),
            )
        })?;
        Ok(AwsKeys {
            id: Secret::new(role.access_key_id),
            secret: Secret::new(role.secret_access_key),
            token: role.token.map(Secret::new),
        })
    }

    /// Sends the request and returns the response's status and body.
    async fn send(
        &self,
        request: Builder,
        body: &str,
        failure: fn(String) -> ApiError,
    ) -> Result<(u16, String), ApiError> {
        let failed = |why: &str| failure(LogSafeText::new(why).as_str().to_owned());
        let broken = |error: Broken| failed(&error_chain(&error));
        let request = request
            .body(body.to_owned().into())
            .map_err(|error| failed(&error_chain(&error)))?;
        let answer = self.wire.send(request, TIMEOUT).await.map_err(broken)?;
        let status = answer.code();
        let body = answer.whole(MAX_RESPONSE_BYTES).await.map_err(broken)?;
        let body = body.ok_or_else(|| failed("the response is too large"))?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// The headers of a request, including its SigV4 signature.
    fn signed_headers(
        &self,
        keys: &AwsKeys,
        url: &str,
        target: &str,
        body: &str,
    ) -> Result<HeaderMap, ApiError> {
        let failed = |what: &dyn std::fmt::Display| ApiError::SigningFailed(what.to_string());
        let credential = AwsCredential {
            key_id: keys.id.expose().to_owned(),
            secret_key: keys.secret.expose().to_owned(),
            token: keys.token.as_ref().map(|token| token.expose().to_owned()),
        };
        // The authorizer panics on an invalid URL or header value.
        url::Url::parse(url).map_err(|error| failed(&error))?;
        for text in [&credential.key_id, &self.region]
            .into_iter()
            .chain(&credential.token)
        {
            HeaderValue::from_str(text).map_err(|error| failed(&error))?;
        }
        let mut request = Request::post(url)
            .header("content-type", CONTENT_TYPE)
            .header("x-amz-target", target)
            .body(body.to_owned().into())
            .map_err(|error| failed(&error))?;
        AwsAuthorizer::new(&credential, "ecs", &self.region)
            .try_authorize(&mut request, None)
            .map_err(|error| failed(&error))?;
        Ok(request.into_parts().0.headers)
    }
}

fn source(config: &Config) -> Option<Source> {
    let aws = &config.aws;
    if let Some(path) = &aws.credentials_path {
        return Some(Source::Url(
            format!("{CREDENTIALS_HOST}{}", path.as_str()),
            None,
        ));
    }
    if let Some(url) = &aws.credentials_url {
        return Some(Source::Url(url.to_string(), aws.credentials_token.clone()));
    }
    Some(Source::Fixed(AwsKeys {
        id: aws.key_id.clone()?,
        secret: aws.secret_key.clone()?,
        token: aws.session_token.clone(),
    }))
}

fn unexpected(what: String) -> ApiError {
    ApiError::UnexpectedResponse(LogSafeText::new(&what).as_str().to_owned())
}

fn refusal(status: u16, text: &str) -> ApiError {
    let Ok(refusal) = serde_json::from_str::<Refusal>(text) else {
        return unexpected(format!("HTTP {status} without an error code"));
    };
    // Some error types have a namespace prefix, such as `com.amazon.coral.service#`.
    let kind = refusal.kind.rsplit('#').next().unwrap_or_default();
    let message = refusal.message.unwrap_or_default();
    let reason = format!("{kind}: {message}");
    ApiError::Refused(LogSafeText::new(&reason).as_str().to_owned())
}

/// Parses a `DescribeServices` response for the service `name`. `own` is the ID of this task's deployment.
fn read(
    status: u16,
    text: &str,
    name: &str,
    own: Option<String>,
) -> Result<DesiredServiceState, ApiError> {
    if status != 200 {
        return Err(refusal(status, text));
    }
    let described: Described =
        serde_json::from_str(text).map_err(|error| unexpected(error.to_string()))?;
    let [service] = described.services.as_slice() else {
        return Err(unexpected(format!(
            "DescribeServices returned {} services instead of one",
            described.services.len()
        )));
    };
    if service.service_name != name {
        return Err(unexpected(format!(
            "DescribeServices returned a different service, {}",
            service.service_name
        )));
    }
    match (service.status.as_str(), &service.task_definition) {
        ("ACTIVE", _) => {}
        // The service was deleted. It can be INACTIVE, with no deployments, while its last tasks are still stopping.
        ("DRAINING" | "INACTIVE", Some(definition)) => {
            return Ok(DesiredServiceState {
                revision: revision(definition)?,
                task_count: 0,
                is_blocked_by_maximum_percent: false,
                keeps_unready_tasks: false,
                deployments: None,
            });
        }
        (status, _) => return Err(unexpected(format!("the service is {status}"))),
    }
    let mut primary = service
        .deployments
        .iter()
        .filter(|one| one.status == "PRIMARY");
    let (Some(primary), None) = (primary.next(), primary.next()) else {
        return Err(unexpected(
            "the service does not have exactly one primary deployment".to_owned(),
        ));
    };
    // With a desired count of zero, the revision does not matter.
    if service.desired_count > 0
        && let Some(why) = undecided(service, primary)
    {
        let tasks = service.desired_count;
        return Err(ApiError::AmbiguousRevision { why, tasks });
    }
    Ok(DesiredServiceState {
        revision: revision(&primary.task_definition)?,
        task_count: service.desired_count,
        is_blocked_by_maximum_percent: full(service, primary).unwrap_or(false),
        keeps_unready_tasks: keeps_unready_tasks(service).unwrap_or(false),
        deployments: (primary.id.clone())
            .zip(own)
            .map(|(primary, own)| EcsDeploymentIds { primary, own }),
    })
}

/// ECS ignores failed health checks during the grace period, unless it runs more tasks than desired, as it does in a
/// deployment. Returns `None` if the response lacks a value.
/// <https://docs.aws.amazon.com/AmazonECS/latest/APIReference/API_CreateService.html>
fn keeps_unready_tasks(service: &Service) -> Option<bool> {
    let [only] = service.deployments.as_slice() else {
        return Some(false);
    };
    let tasks = only.running_count?.saturating_add(only.pending_count?);
    let is_unlimited = service.health_check_grace_period_seconds? >= UNLIMITED_GRACE_SECONDS;
    Some(is_unlimited && tasks <= service.desired_count)
}

/// Extracts `family:revision` from a task definition ARN.
fn revision(definition: &str) -> Result<String, ApiError> {
    definition
        .split_once(":task-definition/")
        .map(|(_, revision)| revision.to_owned())
        .filter(|revision| revision.contains(':'))
        .ok_or_else(|| unexpected(format!("invalid task definition ARN {definition}")))
}

/// Returns the reason if the primary deployment does not identify the desired revision: either it failed and ECS did
/// not roll back, or the deployment strategy runs two revisions side by side, as blue/green does.
fn undecided(service: &Service, primary: &Deployment) -> Option<String> {
    if primary.rollout_state.as_deref() == Some("FAILED") {
        return Some(format!(
            "the deployment of {} has failed",
            primary.task_definition
        ));
    }
    let strategy = service
        .deployment_configuration
        .as_ref()?
        .strategy
        .as_ref()?;
    (strategy != "ROLLING").then(|| {
        let strategy = LogSafeText::new(strategy);
        format!("the service uses the deployment strategy {strategy} instead of ROLLING")
    })
}

/// Whether `maximumPercent` leaves no room for a new task: the primary deployment is short of tasks, none is starting,
/// and one can start only after another stops. ECS rounds that upper bound down. Returns `None` if the response lacks
/// any of the counts.
/// <https://docs.aws.amazon.com/AmazonECS/latest/developerguide/deployment-type-ecs.html>
fn full(service: &Service, primary: &Deployment) -> Option<bool> {
    let desired = u64::from(service.desired_count);
    let percent = service.deployment_configuration.as_ref()?.maximum_percent?;
    let ceiling = desired * u64::from(percent) / 100;
    let (mut running, mut pending) = (0, 0);
    for deployment in &service.deployments {
        running += u64::from(deployment.running_count?);
        pending += u64::from(deployment.pending_count?);
    }
    let missing = u64::from(primary.running_count?) < desired;
    Some(missing && pending == 0 && ceiling <= desired && running >= ceiling)
}

#[cfg(test)]
#[path = "service_api_tests.rs"]
mod tests;
