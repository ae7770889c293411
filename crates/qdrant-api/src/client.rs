//! The client: sends requests with limits on time and size, and implements the health checks. It never retries and
//! makes no decisions.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, header};
use serde::de::DeserializeOwned;

use crate::answer;
use crate::error::ErrorKind;
use crate::request::{BODY_LIMIT, Request};
use crate::wire::{self, Broken, Connections, Tls, Wire};
use crate::{ApiKey, BaseUrl, Error};

/// How long an idle connection is kept. It is shorter than the 5 s after which Qdrant closes idle connections (the
/// actix-web default), so that no request uses a connection that is about to be closed.
const KEEP_IDLE: Duration = Duration::from_secs(3);

/// The `User-Agent` by which the patch `fresh-reads` tells an entrypoint from a client.
pub const ENTRYPOINT_AGENT: &str = "qdrant-ecs-entrypoint";

/// A client for one Qdrant node.
///
/// Cheap to clone. Never uses a proxy, never follows a redirect, never retries.
#[derive(Debug, Clone)]
pub struct Client {
    http: Wire,
    /// The HTTP/2 transport for the internal gRPC port.
    grpc: Wire,
    base: BaseUrl,
    api_key: Option<ApiKey>,
    timeout: Duration,
    is_entrypoint: bool,
}

/// The HTTP client could not be set up on this machine.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up the HTTP client")]
pub struct BuildError(#[source] rustls::Error);

/// The result of `GET /readyz`.
///
/// Qdrant only advances its readiness check when it is polled. Once ready, it stays ready for the life of the process,
/// whatever happens to its shards or to consensus (src/common/health.rs:137-204).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// 200: the node's shards were healthy at some point since it started.
    Ready,
    /// 503, with the response text.
    NotReady(String),
}

impl Client {
    /// Creates a client for the node at `base`. `timeout` covers each whole call, from connecting to the last byte of
    /// the response. Pass no `api_key` if Qdrant requires none. The client trusts no TLS certificate; see
    /// [`Client::with_tls`].
    ///
    /// # Errors
    /// [`BuildError`] if the HTTP client cannot be set up. This is a local problem, unrelated to the node.
    pub fn new(
        base: BaseUrl,
        api_key: Option<ApiKey>,
        timeout: Duration,
    ) -> Result<Self, BuildError> {
        Self::with_tls(base, api_key, timeout, None)
    }

    /// Like [`Client::new`], with TLS settings for `https` nodes.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn with_tls(
        base: BaseUrl,
        api_key: Option<ApiKey>,
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<Self, BuildError> {
        let wire = |http2| {
            let options = Connections {
                connect: timeout,
                idle: KEEP_IDLE,
                spare: usize::MAX,
                http2,
            };
            Wire::new(options, tls).map_err(BuildError)
        };
        Ok(Self {
            http: wire(false)?,
            grpc: wire(true)?,
            base,
            api_key,
            timeout,
            is_entrypoint: false,
        })
    }

    /// Creates a client without an API key that sends everything through `wire`, such as [`Wire::in_process`].
    #[must_use]
    pub fn over(wire: Wire, base: BaseUrl, timeout: Duration) -> Self {
        Self {
            http: wire.clone(),
            grpc: wire,
            base,
            api_key: None,
            timeout,
            is_entrypoint: false,
        }
    }

    /// Makes the requests those of an entrypoint. A patched Qdrant serves them while it refuses clients, and exempts
    /// their reads from strict mode.
    #[must_use]
    pub fn for_entrypoint(self) -> Self {
        Self {
            is_entrypoint: true,
            ..self
        }
    }

    /// Returns a clone with a different call timeout. The connect timeout is unchanged.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns a client for another node that shares this client's settings and connection pool.
    #[must_use]
    pub fn at(&self, base: BaseUrl) -> Self {
        Self {
            base,
            ..self.clone()
        }
    }

    /// The address of the node.
    #[must_use]
    pub fn base(&self) -> &BaseUrl {
        &self.base
    }

    /// `GET /readyz`, which needs no API key.
    ///
    /// # Errors
    /// [`Error`] if there is no response, or its status is neither 200 nor 503.
    pub async fn readyz(&self) -> Result<Readiness, Error> {
        match self
            .send(Request::new(Method::GET, &["readyz"]).keyless())
            .await
        {
            Ok(_) => Ok(Readiness::Ready),
            Err(error) => match error.kind() {
                ErrorKind::Status { code: 503, message } => {
                    Ok(Readiness::NotReady(message.clone()))
                }
                _ => Err(error),
            },
        }
    }

    /// `GET /healthz`, which needs no API key. `Ok` only means that the REST server responds.
    ///
    /// # Errors
    /// [`Error`] if there is no successful response.
    pub async fn healthz(&self) -> Result<(), Error> {
        self.send(Request::new(Method::GET, &["healthz"]).keyless())
            .await
            .map(|_| ())
    }

    /// `GET /metrics`, in Prometheus text format. The node inspects every shard to produce it.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn metrics(&self) -> Result<String, Error> {
        let answer = self.send(Request::new(Method::GET, &["metrics"])).await?;
        Ok(String::from_utf8_lossy(&answer.body).into_owned())
    }

    /// Sends `request` and parses `result` from a successful response.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T, Error> {
        let answer = self.send(request).await?;
        answer::parse(answer.code, &answer.body).map_err(|kind| answer.asked.failed(kind))
    }

    /// The node's Qdrant version, such as `1.19.0`.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn version(&self) -> Result<String, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 0);
        let telemetry: Telemetry = self.ask(request).await?;
        Ok(telemetry.app.version)
    }

    /// Sends `request`, and succeeds only on `"result": true`.
    pub(crate) async fn ask_done(&self, request: Request) -> Result<(), Error> {
        let answer = self.send(request).await?;
        match answer::parse(answer.code, &answer.body) {
            Ok(true) => Ok(()),
            Ok(false) => Err(answer
                .asked
                .failed(ErrorKind::NotDone { code: answer.code })),
            Err(kind) => Err(answer.asked.failed(kind)),
        }
    }

    /// Sends `request` and returns the body of a successful response.
    pub(crate) async fn send(&self, request: Request) -> Result<Answer, Error> {
        let asked = self.asked(&request);
        match self.exchange(request).await {
            Ok((code, body)) => Ok(Answer { asked, code, body }),
            Err(kind) => Err(asked.failed(kind)),
        }
    }

    /// Sends `request` and returns a successful response for streaming. The timeout covers only the headers.
    pub(crate) async fn begin(&self, request: Request) -> Result<(Asked, wire::Answer), Error> {
        let asked = self.asked(&request);
        let begun = async {
            let request = request.checked()?;
            let mut answer = match self.ask_for(request, self.timeout).await {
                Err(Broken::Late) => {
                    return Err(ErrorKind::Late {
                        limit: self.timeout,
                    });
                }
                answer => answer.map_err(unreachable)?,
            };
            let code = answer.code();
            if (200..300).contains(&code) {
                return Ok(answer.without_end());
            }
            let mut body = Vec::new();
            // The status code determines the error, so a failure to read the body does not matter.
            let _ended = read_into(&mut body, &mut answer, BODY_LIMIT).await;
            Err(answer::refusal(code, &body))
        };
        match begun.await {
            Ok(answer) => Ok((asked, answer)),
            Err(kind) => Err(asked.failed(kind)),
        }
    }

    fn asked(&self, request: &Request) -> Asked {
        Asked {
            method: request.method_name(),
            path: request.path_and_query(),
            base: self.base.clone(),
        }
    }

    async fn ask_for(&self, request: Request, within: Duration) -> Result<wire::Answer, Broken> {
        let url = self.base.url(&request.path, &request.query);
        let (wire, content) = match request.grpc {
            true => (&self.grpc, "application/grpc"),
            false => (&self.http, "application/json"),
        };
        let mut message = http::Request::builder()
            .method(request.method)
            .uri(url.as_str());
        if let Some(key) = self.api_key.as_ref().filter(|_| !request.keyless) {
            message = message.header("api-key", key.header());
        }
        if self.is_entrypoint {
            message = message.header(header::USER_AGENT, ENTRYPOINT_AGENT);
        }
        if let Some(flag) = request.flag {
            message = message.header(flag, "1");
        }
        if request.body.is_some() {
            message = message.header(header::CONTENT_TYPE, content);
        }
        let body = request.body.map(Bytes::from).unwrap_or_default();
        let message = message.body(body).map_err(Broken::Request)?;
        wire.send(message, within).await
    }

    async fn exchange(&self, request: Request) -> Result<(u16, Vec<u8>), ErrorKind> {
        let request = request.checked()?;
        let longest = self.timeout.saturating_add(request.extra_time);
        let limit = request.limit;
        let answer = self.ask_for(request, longest).await;
        let mut answer = answer.map_err(unreachable)?;
        let code = answer.code();
        // A gRPC error has HTTP status 200 and no body; its message is in a header.
        if let Some(message) = answer.header("grpc-message") {
            let message = String::from_utf8_lossy(message).into_owned();
            return Err(ErrorKind::Status { code, message });
        }
        let mut body = Vec::new();
        let read = read_into(&mut body, &mut answer, limit).await;
        if !(200..300).contains(&code) {
            // The status code determines the error, so a failure to read the body does not matter.
            return Err(answer::refusal(code, &body));
        }
        read.map(|()| (code, body))
    }
}

/// A successful response, with the request that it belongs to.
pub(crate) struct Answer {
    pub(crate) asked: Asked,
    pub(crate) code: u16,
    pub(crate) body: Vec<u8>,
}

/// The request details that errors include.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    method: &'static str,
    path: String,
    base: BaseUrl,
}

impl Asked {
    pub(crate) fn failed(self, kind: ErrorKind) -> Error {
        Error::new(self.method, self.path, self.base, kind)
    }
}

fn unreachable(source: Broken) -> ErrorKind {
    ErrorKind::Unreachable { source }
}

/// Reads a body in chunks, so that a server cannot make this process buffer more than the limit.
async fn read_into(
    body: &mut Vec<u8>,
    answer: &mut wire::Answer,
    limit: usize,
) -> Result<(), ErrorKind> {
    let code = answer.code();
    loop {
        match answer.piece().await {
            Ok(Some(piece)) if body.len().saturating_add(piece.len()) > limit => {
                return Err(ErrorKind::TooLarge { code, limit });
            }
            Ok(Some(piece)) => body.extend_from_slice(&piece),
            Ok(None) => return Ok(()),
            Err(source) => return Err(ErrorKind::Interrupted { code, source }),
        }
    }
}

#[derive(serde::Deserialize)]
struct Telemetry {
    app: App,
}

#[derive(serde::Deserialize)]
struct App {
    version: String,
}
