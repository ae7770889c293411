//! The HTTP transport: connections, TLS for `https` URLs, and deadlines. It never uses a proxy or follows a redirect.

use std::error::Error as StdError;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::{ClientConfig, InvalidMessage, RootCertStore};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tower_service::Service;

/// A connection counts as broken after about this long without any packet from the other side.
const DEAD_CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

type BoxError = Box<dyn StdError + Send + Sync>;

/// Client-side TLS settings: the trusted roots and the client's identity.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The rustls configuration, without ALPN protocols.
    pub config: Arc<ClientConfig>,
    /// Fall back to plain HTTP if the server does not speak TLS.
    pub or_plain: bool,
}

/// Connection and pooling options.
#[derive(Debug, Clone, Copy)]
pub struct Connections {
    /// The connect timeout.
    pub connect: Duration,
    /// How long an idle connection is kept.
    pub idle: Duration,
    /// The maximum number of idle connections per server.
    pub spare: usize,
    /// Use HTTP/2 with prior knowledge, as gRPC requires.
    pub http2: bool,
}

impl Connections {
    /// Options without pooling: each request opens a new connection, within the request's own timeout.
    #[must_use]
    pub const fn single() -> Self {
        Self {
            connect: DEAD_CONNECTION_TIMEOUT,
            idle: Duration::ZERO,
            spare: 0,
            http2: false,
        }
    }
}

/// An HTTP client with a connection pool. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Wire(Transport);

#[derive(Debug, Clone)]
enum Transport {
    Sockets(Arc<legacy::Client<Dialer, Full<Bytes>>>),
    InProcess(Arc<dyn Network>),
}

/// Answers requests without sockets, which paused time does not wait for.
pub trait Network: std::fmt::Debug + Send + Sync {
    /// The future is dropped at the request's deadline. `None` counts as a timeout, without waiting for that.
    fn answer(
        &self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Option<Response<Content>>> + Send>>;
}

/// The body of a [`Network`]'s response.
#[derive(Debug)]
pub enum Content {
    /// It has arrived with the headers.
    Whole(Bytes),
    /// It arrives in pieces, and ends when their sender is dropped.
    Pieces(mpsc::Receiver<Bytes>),
}

/// Why no complete response arrived.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// The deadline passed.
    #[error("timed out")]
    Late,
    /// The connection could not be established.
    #[error(transparent)]
    Connect(legacy::Error),
    /// The connection failed, or the response is not HTTP.
    #[error(transparent)]
    Exchange(legacy::Error),
    /// The connection failed while the body was being read.
    #[error(transparent)]
    Body(hyper::Error),
    /// The request is invalid; nothing was sent.
    #[error(transparent)]
    Request(http::Error),
}

/// The server responded to a TLS handshake in plain text.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server does not speak TLS, which this task requires; to enable TLS, roll out ENTRYPOINT_MIXED_TLS=true first"
)]
struct NoTls;

impl Tls {
    fn trusting(roots: RootCertStore) -> Result<Self, rustls::Error> {
        #[expect(deprecated, reason = "Qdrant uses ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            config: Arc::new(config),
            or_plain: false,
        })
    }
}

impl Wire {
    /// Creates a client. Without `tls`, no TLS certificate is trusted.
    ///
    /// # Errors
    /// The TLS library supports none of the default protocol versions.
    pub fn new(options: Connections, tls: Option<&Tls>) -> Result<Self, rustls::Error> {
        let untrusting;
        let tls = match tls {
            Some(tls) => tls,
            None => {
                untrusting = Tls::trusting(RootCertStore::empty())?;
                &untrusting
            }
        };
        let plain = match tls.or_plain {
            true => Plain::Retry,
            false => Plain::Explain,
        };
        Ok(Self::dialing(options, tls, plain))
    }

    /// Creates a client for servers with publicly trusted certificates, such as AWS endpoints.
    ///
    /// # Errors
    /// As [`Wire::new`].
    pub fn public(options: Connections) -> Result<Self, rustls::Error> {
        let roots = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
        Ok(Self::dialing(options, &Tls::trusting(roots)?, Plain::Fail))
    }

    /// Creates a client that hands every request to `network`.
    #[must_use]
    pub fn in_process(network: Arc<dyn Network>) -> Self {
        Self(Transport::InProcess(network))
    }

    fn dialing(options: Connections, tls: &Tls, plain: Plain) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(options.connect));
        // A response can take hours, so use TCP keepalives to detect a host that has disappeared.
        tcp.set_keepalive(Some(DEAD_CONNECTION_TIMEOUT / 2));
        tcp.set_keepalive_interval(Some(DEAD_CONNECTION_TIMEOUT / 2));
        tcp.set_keepalive_retries(Some(3));
        tcp.set_tcp_user_timeout(Some(DEAD_CONNECTION_TIMEOUT));
        let secure = HttpsConnectorBuilder::new()
            .with_tls_config(ClientConfig::clone(&tls.config))
            .https_or_http();
        let secure = match options.http2 {
            true => secure.enable_http2().wrap_connector(tcp),
            false => secure.enable_http1().wrap_connector(tcp),
        };
        let dialer = Dialer {
            secure,
            plain,
            limit: options.connect,
        };
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(options.idle)
            .pool_max_idle_per_host(options.spare)
            .http2_only(options.http2)
            .build(dialer);
        Self(Transport::Sockets(Arc::new(client)))
    }

    /// Sends `request` and returns once the headers have arrived. The deadline `within` also covers the body.
    ///
    /// # Errors
    /// [`Broken`].
    pub async fn send(&self, request: Request<Bytes>, within: Duration) -> Result<Answer, Broken> {
        let end = Instant::now().checked_add(within);
        let response = match &self.0 {
            Transport::Sockets(client) => {
                match until(end, client.request(request.map(Full::new))).await? {
                    Ok(response) => response.map(Body::Streamed),
                    Err(error) if error.is_connect() => return Err(Broken::Connect(error)),
                    Err(error) => return Err(Broken::Exchange(error)),
                }
            }
            Transport::InProcess(network) => {
                let response = until(end, network.answer(request))
                    .await?
                    .ok_or(Broken::Late)?;
                response.map(|content| match content {
                    Content::Whole(body) => Body::Whole(Some(body)),
                    Content::Pieces(pieces) => Body::Pieces(pieces),
                })
            }
        };
        Ok(Answer { response, end })
    }
}

async fn until<T>(end: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Broken> {
    match end {
        Some(end) => timeout_at(end, work).await.map_err(|_| Broken::Late),
        None => Ok(work.await),
    }
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Answer {
    response: Response<Body>,
    end: Option<Instant>,
}

#[derive(Debug)]
enum Body {
    Streamed(Incoming),
    Whole(Option<Bytes>),
    Pieces(mpsc::Receiver<Bytes>),
}

impl Answer {
    /// The HTTP status.
    #[must_use]
    pub fn code(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// The value of a response header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        let value = self.response.headers().get(name)?;
        Some(value.as_bytes())
    }

    /// The status and all headers.
    #[must_use]
    pub fn head(&self) -> http::response::Parts {
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = self.response.status();
        head.headers.clone_from(self.response.headers());
        head
    }

    /// Removes the deadline for reading the body.
    #[must_use]
    pub fn without_end(self) -> Self {
        Self { end: None, ..self }
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    /// [`Broken`].
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Broken> {
        let body = match self.response.body_mut() {
            Body::Streamed(body) => body,
            Body::Whole(body) => return Ok(body.take()),
            Body::Pieces(pieces) => return until(self.end, pieces.recv()).await,
        };
        loop {
            let Some(frame) = until(self.end, body.frame()).await? else {
                return Ok(None);
            };
            // Other frames are trailers, which are ignored.
            if let Ok(piece) = frame.map_err(Broken::Body)?.into_data() {
                return Ok(Some(piece));
            }
        }
    }

    /// Reads the rest of the body. Returns `None` if it exceeds `longest` bytes.
    ///
    /// # Errors
    /// [`Broken`].
    pub async fn whole(mut self, longest: usize) -> Result<Option<Vec<u8>>, Broken> {
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await? {
            if body.len().saturating_add(piece.len()) > longest {
                return Ok(None);
            }
            body.extend_from_slice(&piece);
        }
        Ok(Some(body))
    }
}

impl Broken {
    /// Whether the request timed out, could not connect, or was never sent.
    #[must_use]
    pub fn is_silence(&self) -> bool {
        matches!(self, Self::Late | Self::Connect(_) | Self::Request(_))
    }

    /// Whether the request timed out, during or after connecting.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Late) || self.is_io(io::ErrorKind::TimedOut)
    }

    /// Whether any cause is an I/O error of this kind.
    #[must_use]
    pub fn is_io(&self, kind: io::ErrorKind) -> bool {
        let mut all = causes(self).filter_map(|cause| cause.downcast_ref::<io::Error>());
        all.any(|cause| cause.kind() == kind)
    }
}

/// Iterates over an error and all its causes.
fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |cause| {
        let cause: &'a (dyn StdError + 'static) = *cause;
        // `io::Error::source` skips the wrapped error, so unwrap it explicitly.
        match cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref)
        {
            Some(inner) => Some(inner),
            None => cause.source(),
        }
    })
}

/// Opens connections, with a timeout and an optional fallback to plain HTTP.
#[derive(Debug, Clone)]
struct Dialer {
    secure: HttpsConnector<HttpConnector>,
    plain: Plain,
    /// The timeout for the DNS lookup, the TCP connect and the TLS handshake together.
    limit: Duration,
}

/// What to do when a server responds to a TLS handshake in plain text.
#[derive(Debug, Clone, Copy)]
enum Plain {
    Retry,
    /// The server is another task, so fail with instructions for enabling TLS.
    Explain,
    Fail,
}

impl Service<Uri> for Dialer {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.secure.poll_ready(context)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connecting = self.secure.call(to.clone());
        let (plain, mut again) = (self.plain, self.secure.clone());
        let connected = async move {
            match (connecting.await, plain) {
                (Err(error), Plain::Explain) if speaks_no_tls(&*error) => Err(NoTls.into()),
                (Err(error), Plain::Retry) if speaks_no_tls(&*error) => {
                    again.call(without_tls(&to)?).await
                }
                (connected, _) => connected,
            }
        };
        let connected = tokio::time::timeout(self.limit, connected);
        Box::pin(async {
            connected
                .await
                .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
        })
    }
}

fn speaks_no_tls(error: &(dyn StdError + 'static)) -> bool {
    let mut all = causes(error).filter_map(|cause| cause.downcast_ref::<rustls::Error>());
    all.any(|cause| {
        matches!(
            cause,
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)
        )
    })
}

fn without_tls(to: &Uri) -> Result<Uri, http::Error> {
    let port = to.port_u16().unwrap_or(443);
    let at = format!("{}:{port}", to.host().unwrap_or_default());
    let plain = Uri::builder().scheme("http").authority(at);
    plain.path_and_query("/").build()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Callers retry only requests that were never sent, so a stalled handshake must not look like a response timeout.
    #[tokio::test]
    async fn a_stalled_tls_handshake_is_a_failure_to_connect() {
        let unresponsive = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Connections {
            connect: Duration::from_millis(50),
            ..Connections::single()
        };
        let request = Request::get(format!("https://{}/", unresponsive.local_addr().unwrap()));
        let wire = Wire::public(options).unwrap();
        let error = wire
            .send(request.body(Bytes::new()).unwrap(), DEAD_CONNECTION_TIMEOUT)
            .await
            .unwrap_err();
        assert!(
            matches!(error, Broken::Connect(_)) && error.is_timeout(),
            "{error:?}"
        );
    }
}
