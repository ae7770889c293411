//! How a request gets to a server and its answer back: HTTP over TCP, and over TLS where the URL says `https`. Owns
//! connections and deadlines. Never uses a proxy, never follows a redirect.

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
use tokio::time::{Instant, timeout_at};
use tower_service::Service;

/// After about so long without a sign of life on the network a connection is broken.
const SILENCE: Duration = Duration::from_secs(30);

type BoxError = Box<dyn StdError + Send + Sync>;

/// Whom TLS trusts, and as whom it speaks.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The whole of it, but for the protocols (ALPN).
    pub config: Arc<ClientConfig>,
    /// A server that speaks no TLS is asked without.
    pub or_plain: bool,
}

/// What connections are like.
#[derive(Debug, Clone, Copy)]
pub struct Connections {
    /// How long connecting may take.
    pub connect: Duration,
    /// How long an unused one is kept.
    pub idle: Duration,
    /// How many unused ones are kept to each server.
    pub spare: usize,
    /// They speak HTTP/2 from the first byte, as gRPC wants it.
    pub http2: bool,
}

impl Connections {
    /// A new one for each request, whose own time is the limit for connecting as well.
    #[must_use]
    pub const fn single() -> Self {
        Self {
            connect: SILENCE,
            idle: Duration::ZERO,
            spare: 0,
            http2: false,
        }
    }
}

/// Sends requests on connections that are kept. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Wire(legacy::Client<Dialer, Full<Bytes>>);

/// Why no answer came, or not all of it.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// Time ran out.
    #[error("time ran out")]
    Late,
    /// There is no connection.
    #[error(transparent)]
    Connect(legacy::Error),
    /// It broke off, or what came is not HTTP.
    #[error(transparent)]
    Exchange(legacy::Error),
    /// The body broke off.
    #[error(transparent)]
    Body(hyper::Error),
    /// This can be no request; nothing was sent.
    #[error(transparent)]
    Request(http::Error),
}

/// The one that was asked answers in plain text.
#[derive(Debug, thiserror::Error)]
#[error(
    "it speaks no TLS and this task nothing else: to switch TLS on, roll out ENTRYPOINT_MIXED_TLS=true first"
)]
struct NoTls;

impl Tls {
    fn trusting(roots: RootCertStore) -> Result<Self, rustls::Error> {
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
    /// Sets it up; without `tls` no server is trusted over TLS.
    ///
    /// # Errors
    /// The TLS library has no version of the protocol to offer.
    pub fn new(like: Connections, tls: Option<&Tls>) -> Result<Self, rustls::Error> {
        let nobody;
        let tls = match tls {
            Some(tls) => tls,
            None => {
                nobody = Tls::trusting(RootCertStore::empty())?;
                &nobody
            }
        };
        let plain = match tls.or_plain {
            true => Plain::Retry,
            false => Plain::Explain,
        };
        Ok(Self::dialing(like, tls, plain))
    }

    /// Sets it up for servers with a publicly trusted certificate, such as those of AWS.
    ///
    /// # Errors
    /// As [`Wire::new`].
    pub fn public(like: Connections) -> Result<Self, rustls::Error> {
        let roots = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
        Ok(Self::dialing(like, &Tls::trusting(roots)?, Plain::Fail))
    }

    fn dialing(like: Connections, tls: &Tls, plain: Plain) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(like.connect));
        // An answer may take hours, and a host that is gone says nothing.
        tcp.set_keepalive(Some(SILENCE / 2));
        tcp.set_keepalive_interval(Some(SILENCE / 2));
        tcp.set_keepalive_retries(Some(3));
        tcp.set_tcp_user_timeout(Some(SILENCE));
        let secure = HttpsConnectorBuilder::new()
            .with_tls_config(ClientConfig::clone(&tls.config))
            .https_or_http();
        let secure = match like.http2 {
            true => secure.enable_http2().wrap_connector(tcp),
            false => secure.enable_http1().wrap_connector(tcp),
        };
        let dialer = Dialer {
            secure,
            plain,
            limit: like.connect,
        };
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(like.idle)
            .pool_max_idle_per_host(like.spare)
            .http2_only(like.http2)
            .build(dialer);
        Self(client)
    }

    /// Sends `request` and gives the beginning of its answer. All of it must be there `within` this time.
    ///
    /// # Errors
    /// [`Broken`].
    pub async fn send(&self, request: Request<Bytes>, within: Duration) -> Result<Answer, Broken> {
        let end = Instant::now().checked_add(within);
        let answer = by(end, self.0.request(request.map(Full::new))).await?;
        match answer {
            Ok(response) => Ok(Answer { response, end }),
            Err(error) if error.is_connect() => Err(Broken::Connect(error)),
            Err(error) => Err(Broken::Exchange(error)),
        }
    }
}

async fn by<T>(end: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Broken> {
    match end {
        Some(end) => timeout_at(end, work).await.map_err(|_| Broken::Late),
        None => Ok(work.await),
    }
}

/// An answer whose body is still to come.
#[derive(Debug)]
pub struct Answer {
    response: Response<Incoming>,
    end: Option<Instant>,
}

impl Answer {
    /// The HTTP status.
    #[must_use]
    pub fn code(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// What its head says under this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        let value = self.response.headers().get(name)?;
        Some(value.as_bytes())
    }

    /// Its status and all of its headers.
    #[must_use]
    pub fn head(&self) -> http::response::Parts {
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = self.response.status();
        head.headers.clone_from(self.response.headers());
        head
    }

    /// The same, and its body may take as long as it takes.
    #[must_use]
    pub fn without_end(self) -> Self {
        Self { end: None, ..self }
    }

    /// The next piece of the body; `None` at its end.
    ///
    /// # Errors
    /// [`Broken`].
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Broken> {
        loop {
            let Some(frame) = by(self.end, self.response.frame()).await? else {
                return Ok(None);
            };
            // Anything else is what follows a body.
            if let Ok(piece) = frame.map_err(Broken::Body)?.into_data() {
                return Ok(Some(piece));
            }
        }
    }

    /// All that is left of the body; `None` where that is more than `longest` bytes.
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
    /// Nothing was heard: there was no connection, or time ran out.
    #[must_use]
    pub fn is_silence(&self) -> bool {
        matches!(self, Self::Late | Self::Connect(_) | Self::Request(_))
    }

    /// Time ran out, while connecting or after.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Late) || self.is_io(io::ErrorKind::TimedOut)
    }

    /// Whether the system gave this reason.
    #[must_use]
    pub fn is_io(&self, kind: io::ErrorKind) -> bool {
        let mut all = causes(self).filter_map(|cause| cause.downcast_ref::<io::Error>());
        all.any(|cause| cause.kind() == kind)
    }
}

/// The error itself and everything below it.
fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |cause| {
        let cause: &'a (dyn StdError + 'static) = *cause;
        // An error of the system that holds another one skips it.
        match cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref)
        {
            Some(inner) => Some(inner),
            None => cause.source(),
        }
    })
}

/// Connects.
#[derive(Debug, Clone)]
struct Dialer {
    secure: HttpsConnector<HttpConnector>,
    plain: Plain,
    /// For the name lookup, TCP and the TLS handshake together.
    limit: Duration,
}

/// What happens when a server answers TLS in plain text.
#[derive(Debug, Clone, Copy)]
enum Plain {
    Retry,
    /// It is a task of ours: say how TLS is switched on.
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

    /// Callers repeat any request that was never sent, so this must not look like a late answer.
    #[tokio::test]
    async fn a_stalled_tls_handshake_is_a_failure_to_connect() {
        let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let like = Connections {
            connect: Duration::from_millis(50),
            ..Connections::single()
        };
        let request = Request::get(format!("https://{}/", mute.local_addr().unwrap()));
        let wire = Wire::public(like).unwrap();
        let error = wire
            .send(request.body(Bytes::new()).unwrap(), SILENCE)
            .await
            .unwrap_err();
        assert!(
            matches!(error, Broken::Connect(_)) && error.is_timeout(),
            "{error:?}"
        );
    }
}
