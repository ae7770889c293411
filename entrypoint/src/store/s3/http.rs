//! Connects the S3 client to the HTTP stack that the rest of the program uses.

use std::io::{self, ErrorKind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use axum::http::header::{CONTENT_LENGTH, IF_NONE_MATCH};
use axum::http::{HeaderValue, Method, Request, Response};
use futures::stream;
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
    // A request that finds its connection closed has failed and may not be repeated. S3 closes idle ones, by
    // observation, after 5 s or more.
    idle: Duration::from_secs(3),
    spare: 4,
    http2: false,
};
/// How long an answer, or the next piece of one, may take.
const SILENCE: Duration = Duration::from_secs(30);
/// An upload gets a second more for so many bytes: the largest part then ends within the patience for files.
const BYTES_PER_SECOND: u64 = 512 * 1024;

/// The thread that drives the connections of one store, so that large transfers never delay the main runtime. It
/// ends with the last clone.
#[derive(Debug, Clone)]
pub(super) struct Network {
    runtime: Handle,
    _alive: Arc<oneshot::Sender<()>>,
}

impl Network {
    pub(super) fn start() -> io::Result<Self> {
        let (alive, dropped) = oneshot::channel();
        let (tell, started) = mpsc::channel();
        std::thread::Builder::new()
            .name("s3".to_owned())
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_io()
                    .enable_time()
                    .build();
                // The receiver waits below.
                match runtime {
                    Ok(runtime) => {
                        let _ = tell.send(Ok(runtime.handle().clone()));
                        let _ = runtime.block_on(dropped);
                    }
                    Err(error) => drop(tell.send(Err(error))),
                }
            })?;
        Ok(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            _alive: Arc::new(alive),
        })
    }

    /// Runs one call to its end on the calling thread, which must not be that of an async runtime.
    pub(super) fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// The same from any thread, for destructors.
    pub(super) fn run(&self, call: impl Future<Output = ()> + Send + 'static) {
        let (running, ended) = mpsc::channel::<()>();
        self.runtime.spawn(async move {
            call.await;
            drop(running);
        });
        // Nothing is sent: it returns when the sender is dropped.
        let _ = ended.recv();
    }
}

/// Makes HTTP clients for the S3 client. They use no proxy: credentials of the task role are served on this machine,
/// and S3 is reached through the gateway endpoint of the VPC.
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
        // The end of a multipart upload. The client ends them so that they replace what is there
        // (object_store 0.14 has the other way only for copies), and a blob is never replaced.
        // The header is not signed, nor does it have to be: SigV4 demands it of `host` and
        // `x-amz-*` only.
        if parts.method == Method::POST && parts.uri.query().is_some_and(uploads) {
            parts
                .headers
                .insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        // Copies nothing when it is one piece already, as the parts of uploads are.
        let body = body.collect().await?.to_bytes();
        if [Method::POST, Method::PUT].contains(&parts.method) {
            // S3 demands it, and hyper leaves it out for an empty body.
            parts.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let within = SILENCE + Duration::from_secs(body.len() as u64 / BYTES_PER_SECOND);
        let answer = self
            .wire
            .send(Request::from_parts(parts, body), within)
            .await;
        let answer = answer.map_err(named)?.without_end();
        Ok(Response::from_parts(answer.head(), streamed(answer)))
    }
}

/// The body of `answer`, read as it is asked for.
fn streamed(answer: Answer) -> HttpResponseBody {
    let pieces = stream::try_unfold(answer, |mut answer| async {
        let piece = timeout(SILENCE, answer.piece()).await;
        let piece = piece.unwrap_or(Err(Broken::Late)).map_err(named)?;
        Ok(piece.map(|piece| (Frame::data(piece), answer)))
    });
    HttpResponseBody::new(StreamBody::new(pieces))
}

/// What became of a request, in the words that decide whether the client repeats it.
fn named(error: Broken) -> HttpError {
    let kind = match &error {
        // A certificate that is refused will be refused again.
        Broken::Connect(_) if error.is_io(ErrorKind::InvalidData) => HttpErrorKind::Unknown,
        Broken::Connect(_) => HttpErrorKind::Connect,
        Broken::Late => HttpErrorKind::Timeout,
        Broken::Exchange(_) | Broken::Body(_) => HttpErrorKind::Interrupted,
        Broken::Request(_) => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}
