//! Asks the ECS API what it wants of our service, and has it stop a task.
//!
//! `DescribeServices`, `DescribeTasks` and `StopTask`, signed with the credentials of the task role.
//! <https://docs.aws.amazon.com/AmazonECS/latest/APIReference/API_DescribeServices.html>

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use axum::http::Request;
use axum::http::request::Builder;
use planner::ids::TaskId;
use planner::records::{Deployments, WantedService};
use qdrant_api::wire::{Broken, Connections, Wire};
use serde::Deserialize;
use serde_json::json;

use crate::config::partition::endpoint;
use crate::config::{Auto, Config, Printable, Secret, Word};
use crate::events;
use crate::log::chain;
use crate::platform::identity::Identity;

/// One question, also with a slow name server before it.
const LIMIT: Duration = Duration::from_secs(5);
/// A service is described in some ten kilobytes, its last hundred events included.
const LONGEST: usize = 1024 * 1024;
const TARGET: &str = "AmazonEC2ContainerServiceV20141113.DescribeServices";
const DESCRIBE_TASKS: &str = "AmazonEC2ContainerServiceV20141113.DescribeTasks";
const STOP_TASK: &str = "AmazonEC2ContainerServiceV20141113.StopTask";
const CONTENT_TYPE: &str = "application/x-amz-json-1.1";
/// Where ECS serves the credentials of the task role.
const CREDENTIALS_HOST: &str = "http://169.254.170.2";

/// Asks for one service.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    wire: Wire,
    source: Source,
    endpoint: String,
    region: String,
    cluster: String,
    service: String,
    task: String,
    /// The deployment that launched this task, once ECS has said it or has denied the call.
    deployment: Arc<OnceLock<Option<String>>>,
}

/// Where credentials come from.
#[derive(Clone, Debug)]
enum Source {
    /// A URL on this machine, and what it wants to see.
    Url(String, Option<Secret>),
    /// The environment.
    Fixed(Keys),
}

#[derive(Clone, Debug)]
struct Keys {
    id: Secret,
    secret: Secret,
    token: Option<Secret>,
}

/// Why there is no answer. Every variant prints as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    /// The task role's credentials cannot be had.
    #[error("the credentials of the task role: {0}")]
    Credentials(String),
    /// The request could not be signed.
    #[error("sign the request: {0}")]
    Sign(String),
    /// Nothing, or a part of an answer.
    #[error("the API of ECS does not answer: {0}")]
    Unreachable(String),
    /// It says no.
    #[error("the API of ECS refuses: {0}")]
    Refused(String),
    /// What it says does not tell which revision is wanted, but how many tasks are.
    #[error("which revision is wanted cannot be said: {why}")]
    Undecided {
        /// Why not.
        why: String,
        /// The desired count.
        tasks: u32,
    },
    /// It says something else.
    #[error("the API of ECS says what cannot be understood: {0}")]
    Strange(String),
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
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Service {
    service_name: String,
    status: String,
    desired_count: u32,
    task_definition: Option<String>,
    deployment_configuration: Option<Bounds>,
    #[serde(default)]
    deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bounds {
    maximum_percent: Option<u32>,
    /// How tasks of a new revision take over; absent where ECS knows only one way.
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

impl Api {
    /// The API for our own service, where configuration and metadata name all that it takes; else
    /// what is missing.
    pub(crate) fn new(config: &Config, identity: &Identity) -> Result<Self, &'static str> {
        if config.ecs_api == Auto::Off {
            return Err("it is switched off");
        }
        let arn: Vec<&str> = identity
            .task_arn
            .as_deref()
            .map(|arn| arn.split(':').collect())
            .unwrap_or_default();
        // AWS_REGION may be that of the bucket.
        let of_task = arn.get(3).copied().filter(|region| !region.is_empty());
        let configured = config.aws.region.as_ref().map(Word::as_str);
        let region = of_task.or(configured).ok_or("no region is known")?;
        let endpoint = match &config.aws.endpoint {
            Some(endpoint) => endpoint.as_str().trim_end_matches('/').to_owned(),
            None => endpoint("ecs", region),
        };
        // It uses no proxy, which must not see the credentials that this machine serves.
        // The time to connect is divided among the endpoint's addresses, one of which may be in a failed zone.
        let like = Connections {
            connect: LIMIT,
            ..Connections::single()
        };
        let wire = Wire::public(like).map_err(|_| "TLS cannot be set up")?;
        Ok(Self {
            wire,
            source: source(config).ok_or("no credentials of a task role are in the environment")?,
            endpoint,
            region: region.to_owned(),
            cluster: identity.cluster.clone().ok_or("no cluster is known")?,
            service: identity
                .ecs_service
                .clone()
                .ok_or("task metadata names no service")?,
            task: identity
                .task_arn
                .clone()
                .unwrap_or_else(|| identity.task.clone()),
            deployment: Arc::default(),
        })
    }

    /// What ECS wants of the service. Takes some seconds at most.
    pub(crate) async fn wanted(&self) -> Result<WantedService, ApiError> {
        let request = json!({"cluster": self.cluster, "services": [self.service]});
        let (status, text) = self.call(TARGET, &request.to_string()).await?;
        read(status, &text, &self.service, self.own_deployment().await)
    }

    /// Without it revisions alone tell deployments apart, so a failure only means that it is asked again.
    async fn own_deployment(&self) -> Option<String> {
        if self.deployment.get().is_none() {
            match self.describe_own_task().await {
                Ok(id) => _ = self.deployment.set(Some(id)),
                Err(ApiError::Refused(why)) if why.starts_with("AccessDenied") => {
                    tracing::info!(
                        event = events::WANTED_UNKNOWN,
                        "Allow ecs:DescribeTasks, or forced deployments are slow: {why}"
                    );
                    _ = self.deployment.set(None);
                }
                Err(error) => tracing::debug!("This task's deployment is not known yet: {error}"),
            }
        }
        self.deployment.get()?.clone()
    }

    async fn describe_own_task(&self) -> Result<String, ApiError> {
        let request = json!({"cluster": self.cluster, "tasks": [self.task]});
        let (status, text) = self.call(DESCRIBE_TASKS, &request.to_string()).await?;
        if status != 200 {
            return Err(refusal(status, &text));
        }
        let described: serde_json::Value =
            serde_json::from_str(&text).map_err(|error| strange(error.to_string()))?;
        // For the task of a service this is the id of its deployment.
        let id = described
            .pointer("/tasks/0/startedBy")
            .and_then(|id| id.as_str());
        id.map(str::to_owned)
            .ok_or_else(|| strange("it does not list this task".to_owned()))
    }

    /// Stops a task of our ECS cluster, which loses its disk. One that has ended is no error.
    pub(crate) async fn stop_task(&self, task: &TaskId, reason: &str) -> Result<(), ApiError> {
        let request = json!({"cluster": self.cluster, "task": task, "reason": reason});
        match self.call(STOP_TASK, &request.to_string()).await? {
            (200, _) => Ok(()),
            // ECS forgets a task about an hour after its end.
            (400, text) if text.contains("task was not found") => Ok(()),
            (status, text) => Err(refusal(status, &text)),
        }
    }

    async fn call(&self, target: &str, body: &str) -> Result<(u16, String), ApiError> {
        let keys = self.keys().await?;
        let url = format!("{}/", self.endpoint);
        let mut request = Request::post(&url)
            .header("content-type", CONTENT_TYPE)
            .header("x-amz-target", target);
        for (name, value) in self.signature(&keys, &url, target, body, SystemTime::now())? {
            request = request.header(name, value);
        }
        self.send(request, body, ApiError::Unreachable).await
    }

    async fn keys(&self) -> Result<Keys, ApiError> {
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
                "an answer with status {status}"
            )));
        }
        // What serde says may quote a value, and these are secrets.
        let role: TaskRole = serde_json::from_str(&text)
            .map_err(|_| ApiError::Credentials("an answer of another shape".to_owned()))?;
        Ok(Keys {
            id: Secret::new(role.access_key_id),
            secret: Secret::new(role.secret_access_key),
            token: role.token.map(Secret::new),
        })
    }

    /// The status and the body of the answer.
    async fn send(
        &self,
        request: Builder,
        body: &str,
        failure: fn(String) -> ApiError,
    ) -> Result<(u16, String), ApiError> {
        let failed = |why: &str| failure(Printable::new(why).as_str().to_owned());
        let broken = |error: Broken| failed(&chain(&error));
        let request = request
            .body(body.to_owned().into())
            .map_err(|error| failed(&chain(&error)))?;
        let answer = self.wire.send(request, LIMIT).await.map_err(broken)?;
        let status = answer.code();
        let body = answer.whole(LONGEST).await.map_err(broken)?;
        let body = body.ok_or_else(|| failed("the answer is too long"))?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// The headers that sign a request.
    fn signature(
        &self,
        keys: &Keys,
        url: &str,
        target: &str,
        body: &str,
        now: SystemTime,
    ) -> Result<Vec<(String, String)>, ApiError> {
        let failed = |what: &dyn std::fmt::Display| ApiError::Sign(what.to_string());
        let token = keys.token.as_ref().map(|token| token.expose().to_owned());
        let (id, secret) = (keys.id.expose(), keys.secret.expose());
        let identity = Credentials::new(id, secret, token, None, "task role").into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name("ecs")
            .time(now)
            .settings(SigningSettings::default())
            .build()
            .map_err(|error| failed(&error))?
            .into();
        let headers = [("content-type", CONTENT_TYPE), ("x-amz-target", target)];
        let body = SignableBody::Bytes(body.as_bytes());
        let request = SignableRequest::new("POST", url, headers.into_iter(), body)
            .map_err(|error| failed(&error))?;
        let signed = sign(request, &params).map_err(|error| failed(&error))?;
        let (instructions, _) = signed.into_parts();
        let (headers, _) = instructions.into_parts();
        Ok(headers
            .iter()
            .map(|header| (header.name().to_owned(), header.value().to_owned()))
            .collect())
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
    Some(Source::Fixed(Keys {
        id: aws.key_id.clone()?,
        secret: aws.secret_key.clone()?,
        token: aws.session_token.clone(),
    }))
}

fn strange(what: String) -> ApiError {
    ApiError::Strange(Printable::new(&what).as_str().to_owned())
}

fn refusal(status: u16, text: &str) -> ApiError {
    let Ok(refusal) = serde_json::from_str::<Refusal>(text) else {
        return strange(format!("status {status} and no reason"));
    };
    // Some names come with the name of their model before them.
    let kind = refusal.kind.rsplit('#').next().unwrap_or_default();
    let message = refusal.message.unwrap_or_default();
    let said = format!("{kind}: {message}");
    ApiError::Refused(Printable::new(&said).as_str().to_owned())
}

/// What an answer says of the service with this name.
fn read(
    status: u16,
    text: &str,
    name: &str,
    own: Option<String>,
) -> Result<WantedService, ApiError> {
    if status != 200 {
        return Err(refusal(status, text));
    }
    let described: Described =
        serde_json::from_str(text).map_err(|error| strange(error.to_string()))?;
    let [service] = described.services.as_slice() else {
        return Err(strange(format!(
            "it describes {} services",
            described.services.len()
        )));
    };
    if service.service_name != name {
        return Err(strange(format!(
            "it describes service {}",
            service.service_name
        )));
    }
    match (service.status.as_str(), &service.task_definition) {
        ("ACTIVE", _) => {}
        // It was deleted. It is INACTIVE, and has no deployment, while its last tasks are still stopping.
        ("DRAINING" | "INACTIVE", Some(definition)) => {
            return Ok(WantedService {
                revision: revision(definition)?,
                tasks: 0,
                full: false,
                deployments: None,
            });
        }
        (status, _) => return Err(strange(format!("the service is {status}"))),
    }
    let mut primary = service
        .deployments
        .iter()
        .filter(|one| one.status == "PRIMARY");
    let (Some(primary), None) = (primary.next(), primary.next()) else {
        return Err(strange(
            "the service has not one primary deployment".to_owned(),
        ));
    };
    // Nobody has to know the revision to stop all tasks.
    if service.desired_count > 0
        && let Some(why) = undecided(service, primary)
    {
        let tasks = service.desired_count;
        return Err(ApiError::Undecided { why, tasks });
    }
    Ok(WantedService {
        revision: revision(&primary.task_definition)?,
        tasks: service.desired_count,
        full: full(service, primary).unwrap_or(false),
        deployments: (primary.id.clone())
            .zip(own)
            .map(|(primary, own)| Deployments { primary, own }),
    })
}

/// `family:revision` in the ARN of a task definition.
fn revision(definition: &str) -> Result<String, ApiError> {
    definition
        .split_once(":task-definition/")
        .map(|(_, revision)| revision.to_owned())
        .filter(|revision| revision.contains(':'))
        .ok_or_else(|| strange(format!("its task definition is {definition}")))
}

/// Why the primary deployment does not say which revision is wanted: it has failed and ECS has gone back to none,
/// or two revisions are meant to run side by side until somebody decides.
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
        let strategy = Printable::new(strategy);
        format!("the service is deployed by {strategy} and not by ROLLING")
    })
}

/// Whether a task of the primary deployment is missing, none is starting, and there is room for one
/// only when another ends. Nothing where the answer does not say it all. ECS rounds the upper bound
/// down.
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
