//! Connects the S3 client to the HTTP stack that the rest of the program uses.

use std::io::{self, ErrorKind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use futures::stream;
use http::header::{CONTENT_LENGTH, IF_NONE_MATCH};
use http::{HeaderValue, Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use qdrant_api::wire::{Answer, Broken, Connections, Wire};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

const CONNECTIONS: Connections = Connections {
    connect: Duration::from_secs(5),
    // A request on a connection that the server has closed fails and may not be retryable. S3 has been observed to
    // close idle connections after 5 s or more.
    idle: Duration::from_secs(3),
    // The callers' thread pools bound the connections. A limit here would close those that their next calls need.
    spare: usize::MAX,
    http2: false,
};
/// The timeout for a response, and for each chunk of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The assumed minimum upload speed, from which an upload's timeout is computed. The timeout of the largest part still
/// fits within the blob timeout.
const BYTES_PER_SECOND: u64 = 512 * 1024;

/// A dedicated thread that drives one store's connections, so that large transfers never delay the main runtime. It
/// exits when the last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct NetworkThread {
    runtime: Handle,
    _alive: Arc<oneshot::Sender<()>>,
}

impl NetworkThread {
    pub(super) fn start() -> io::Result<Self> {
        let (alive, dropped) = oneshot::channel();
        let (sender, started) = mpsc::channel();
        std::thread::Builder::new()
            .name("s3".to_owned())
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_io()
                    .enable_time()
                    .build();
                // Sending cannot fail, because the receiver is waiting below.
                match runtime {
                    Ok(runtime) => {
                        let _ = sender.send(Ok(runtime.handle().clone()));
                        let _ = runtime.block_on(dropped);
                    }
                    Err(error) => drop(sender.send(Err(error))),
                }
            })?;
        Ok(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            _alive: Arc::new(alive),
        })
    }

    /// Blocks until `call` completes. Must not be called from an async runtime thread.
    pub(super) fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// Like `wait`, but can be called from any thread. Intended for destructors.
    pub(super) fn block_on_from_any_thread(&self, call: impl Future<Output = ()> + Send + 'static) {
        let (running, ended) = mpsc::channel::<()>();
        self.runtime.spawn(async move {
            call.await;
            drop(running);
        });
        // Nothing is ever sent: `recv` returns when the spawned task finishes and drops the sender.
        let _ = ended.recv();
    }
}

/// Creates HTTP clients for the S3 client. They bypass any proxy, because task role credentials are served locally and
/// S3 is reached through the VPC's gateway endpoint.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let wire = Wire::public(CONNECTIONS).map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: error.into(),
        })?;
        Ok(HttpClient::new(Service {
            wire,
            allow_http: allow_http.as_deref() == Some("true"),
        }))
    }
}

#[derive(Debug)]
struct Service {
    wire: Wire,
    allow_http: bool,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = request.into_parts();
        if !self.allow_http && parts.uri.scheme_str() != Some("https") {
            let error = io::Error::other("only https is allowed for this store");
            return Err(HttpError::new(HttpErrorKind::Unknown, error));
        }
        let uploads = |query: &str| query.split('&').any(|pair| pair.starts_with("uploadId="));
        // Make CompleteMultipartUpload conditional, because a blob must never be replaced and object_store 0.14
        // supports that only for copies. The header does not need to be signed: SigV4 requires that only for `host`
        // and `x-amz-*`.
        if parts.method == Method::POST && parts.uri.query().is_some_and(uploads) {
            parts
                .headers
                .insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        // This does not copy a body that is already a single buffer, as upload parts are.
        let body = body.collect().await?.to_bytes();
        if [Method::POST, Method::PUT].contains(&parts.method) {
            // S3 requires Content-Length, and hyper omits it for an empty body.
            parts.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let within = READ_TIMEOUT + Duration::from_secs(body.len() as u64 / BYTES_PER_SECOND);
        let answer = self
            .wire
            .send(Request::from_parts(parts, body), within)
            .await;
        let answer = answer.map_err(classify)?.without_end();
        Ok(Response::from_parts(answer.head(), streamed(answer)))
    }
}

/// Streams the response body on demand.
fn streamed(answer: Answer) -> HttpResponseBody {
    let pieces = stream::try_unfold(answer, |mut answer| async {
        let piece = timeout(READ_TIMEOUT, answer.piece()).await;
        let piece = piece.unwrap_or(Err(Broken::Late)).map_err(classify)?;
        Ok(piece.map(|piece| (Frame::data(piece), answer)))
    });
    HttpResponseBody::new(StreamBody::new(pieces))
}

/// Maps a transport error to the error kind that determines whether the S3 client retries.
fn classify(error: Broken) -> HttpError {
    let kind = match &error {
        // Retrying does not help if the server's certificate was rejected.
        Broken::Connect(_) if error.is_io(ErrorKind::InvalidData) => HttpErrorKind::Unknown,
        Broken::Connect(_) => HttpErrorKind::Connect,
        Broken::Late => HttpErrorKind::Timeout,
        Broken::Exchange(_) | Broken::Body(_) => HttpErrorKind::Interrupted,
        Broken::Request(_) => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}
