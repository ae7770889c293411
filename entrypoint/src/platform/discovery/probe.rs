//! Probes an address to find out what is running there: an entrypoint that returns a node report, some other process,
//! or nothing.
//!
//! Probes have no side effects. An unreadable response never means that the task is absent: a 401, a malformed body or
//! an open Qdrant port all show that something is alive. A local failure ([`Probe::FailedLocally`]) says nothing about the
//! target.
//!
//! An address known only from a stale record ([`AddressTrust::StoreRecordOnly`]) may have been reassigned to any other host. The
//! API key is not sent to it, and its response can prove that no task is there ([`Probe::UnrelatedServer`]).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use axum::http::{HeaderValue, Request};
use bytes::Bytes;
use futures::future::{Either, join3, ready, select};
use futures::{StreamExt, stream};
use qdrant_api::wire::{Broken, Connections, Tls, Wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::DiscoveryError;
use planner::records::NodeReport;

use super::node_report;

/// The maximum number of addresses that [`Prober::probe_all`] probes concurrently.
pub(crate) const CONCURRENT_PROBES: usize = 16;

/// A node report above this size is treated as malformed.
pub(crate) const MAX_REPORT_BYTES: usize = 64 * 1024;

/// Text from a remote host is truncated to this length in messages.
const MAX_REASON_CHARS: usize = 200;

/// The port numbers, which are the same on every task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    /// The entrypoint's control port.
    pub control: u16,
    /// Qdrant's HTTP port.
    pub http: u16,
    /// Qdrant's internal peer-to-peer port.
    pub p2p: u16,
}

/// The evidence that an address belongs to one of this service's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressTrust {
    /// DNS, Raft or a recent sign of life confirms the address.
    Confirmed,
    /// Only a record in the store names the address.
    StoreRecordOnly,
}

/// The result of probing one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// An entrypoint returned its node report, which has not been verified.
    Report(Box<NodeReport>),
    /// The server returned 401 or 403: it has a different API key or belongs to another service.
    Unauthorized {
        /// The HTTP status.
        status: u16,
    },
    /// Something is alive, but its response is unusable. The text describes it.
    Malformed(String),
    /// The kernel accepts connections, but neither the entrypoint nor Qdrant responds. The text is
    /// the reason that the request failed.
    Frozen(String),
    /// The control port is closed or unresponsive, but a Qdrant port accepts connections, so something is alive.
    OnlyQdrantPortOpen {
        /// The port that is open.
        port: u16,
    },
    /// An unrelated HTTP server listens on the control port, and no Qdrant port is open. Reported only for
    /// [`AddressTrust::StoreRecordOnly`].
    UnrelatedServer,
    /// No port accepts connections.
    NoResponse {
        /// How the connection attempts failed.
        why: ConnectFailure,
    },
    /// The probe failed locally, for example for lack of file descriptors, and says nothing about the target.
    FailedLocally(String),
}

/// How a connection attempt failed. If the ports fail in different ways, the least conclusive failure is reported:
/// timeout first, then unreachable, then refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectFailure {
    /// The connection was refused: the host is up but nothing is listening.
    Refused,
    /// There is no route to the host.
    Unreachable,
    Timeout,
}

impl Probe {
    /// Whether something is alive at the address, even if its response is unusable.
    pub fn is_alive(&self) -> bool {
        match self {
            Self::Report(_)
            | Self::Unauthorized { .. }
            | Self::Malformed(_)
            | Self::Frozen(_)
            | Self::OnlyQdrantPortOpen { .. } => true,
            Self::UnrelatedServer | Self::NoResponse { .. } | Self::FailedLocally(_) => false,
        }
    }

    /// Whether the probe ran and found no task. This is not the opposite of [`is_alive`](Self::is_alive), because
    /// [`Probe::FailedLocally`] is neither.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::UnrelatedServer | Self::NoResponse { .. })
    }
}

/// Probes addresses, using the same ports, API key and timeout for all of them.
#[derive(Debug, Clone)]
pub(crate) struct Prober {
    wire: Wire,
    /// `https` if tasks use TLS with each other, otherwise `http`.
    scheme: &'static str,
    ports: Ports,
    key: Option<HeaderValue>,
    timeout: Duration,
}

/// The outcome of requesting a node report.
enum ReportOutcome {
    /// The server responded, which settles the result of the probe.
    Answer(Probe),
    /// The server returned an HTTP status that no version of the entrypoint uses for this route.
    ForeignStatus,
    /// There was no response, for the given one-line reason.
    Nothing(String),
}

/// The outcome of one TCP connection attempt.
enum PortAnswer {
    Open(u16),
    /// Takes the place of the control port's answer if ports are open, but Qdrant does not respond to a request either.
    Frozen,
    Unreachable(ConnectFailure),
    Failed(String),
}

/// The idle timeout of pooled connections. It exceeds the reconcile interval of a stable member, so that connections
/// are reused between iterations.
const KEEP_IDLE: Duration = Duration::from_secs(30);

impl Prober {
    /// Creates a prober. `key` is sent in the `api-key` header, and `timeout` applies to the node report request and
    /// to each connection attempt. The request uses HTTPS if `tls` is set.
    ///
    /// # Errors
    /// Fails if the key is not a valid HTTP header value.
    pub(crate) fn new(
        ports: Ports,
        key: Option<&str>,
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<Self, DiscoveryError> {
        let key = match key {
            Some(text) => {
                let mut value =
                    HeaderValue::from_str(text).map_err(|_| DiscoveryError::InvalidApiKey)?;
                value.set_sensitive(true);
                Some(value)
            }
            None => None,
        };
        let connections = Connections {
            connect: timeout,
            idle: KEEP_IDLE,
            // Keep one idle connection per peer, because connecting is most of the cost of a reconcile iteration. This
            // is safe: only a live process can respond, and if the connection has broken in the meantime, the peer
            // counts as alive for one iteration, never as absent.
            spare: 1,
            http2: false,
        };
        Ok(Self {
            wire: Wire::new(connections, tls).map_err(DiscoveryError::HttpClientSetup)?,
            scheme: match tls {
                Some(_) => "https",
                None => "http",
            },
            ports,
            key,
            timeout,
        })
    }

    #[cfg(test)]
    pub(crate) fn over(wire: Wire, ports: Ports, timeout: Duration) -> Self {
        Self {
            wire,
            scheme: "http",
            ports,
            key: None,
            timeout,
        }
    }

    /// Whether the configured API key must be omitted from requests to an address with this trust level.
    pub(crate) fn withholds_api_key(&self, trust: AddressTrust) -> bool {
        self.key.is_some() && trust == AddressTrust::StoreRecordOnly
    }

    /// Probes the addresses, at most [`CONCURRENT_PROBES`] at a time. A task that is waiting for the controller to
    /// admit it passes its own address in `waits`.
    pub(crate) async fn probe_all(
        &self,
        addresses: impl IntoIterator<Item = (IpAddr, AddressTrust)>,
        waits: Option<IpAddr>,
    ) -> BTreeMap<IpAddr, Probe> {
        stream::iter(addresses)
            .map(|(address, trust)| async move { (address, self.request(address, trust, waits).await) })
            .buffer_unordered(CONCURRENT_PROBES)
            .collect()
            .await
    }

    /// Probes one address, within 1.25 times the timeout. The ports are checked only if the node report request fails
    /// or takes more than a quarter of the timeout, so a healthy peer sees a single connection.
    pub(crate) async fn probe(&self, address: IpAddr, trust: AddressTrust) -> Probe {
        self.request(address, trust, None).await
    }

    /// Posts a JSON body to a route of another task's control port.
    pub(crate) async fn post(
        &self,
        address: IpAddr,
        route: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<qdrant_api::wire::Answer, Broken> {
        let control = SocketAddr::new(address, self.ports.control);
        let url = format!("{}://{control}{route}", self.scheme);
        let mut request = Request::post(url).header("content-type", "application/json");
        if let Some(key) = &self.key {
            request = request.header("api-key", key);
        }
        let request = request.body(Bytes::from(body)).map_err(Broken::Request)?;
        self.wire.send(request, timeout).await
    }

    async fn request(&self, address: IpAddr, trust: AddressTrust, waits: Option<IpAddr>) -> Probe {
        let mut report = pin!(self.report(address, trust, waits));
        let (outcome, port_answers) = match timeout(self.timeout / 4, &mut report).await {
            Ok(ReportOutcome::Answer(probe)) => return probe,
            Ok(nothing) => (nothing, self.connect_to_all_ports(address).await),
            Err(_) => tokio::join!(report, self.connect_to_all_ports(address)),
        };
        match outcome {
            ReportOutcome::Answer(probe) => probe,
            ReportOutcome::Nothing(why) => self.without_report(&why, port_answers),
            ReportOutcome::ForeignStatus => {
                // Check Qdrant's ports too: they would still be open on a task that is behind a proxy or uses a
                // different control port.
                let [_control, qdrant_ports @ ..] = port_answers;
                match self.without_report(
                    "the server on its control port is not an entrypoint",
                    qdrant_ports,
                ) {
                    Probe::NoResponse { .. } => Probe::UnrelatedServer,
                    inconclusive => inconclusive,
                }
            }
        }
    }

    async fn report(
        &self,
        address: IpAddr,
        trust: AddressTrust,
        waits: Option<IpAddr>,
    ) -> ReportOutcome {
        let control = SocketAddr::new(address, self.ports.control);
        let mut url = format!("{}://{control}/v1/hello", self.scheme);
        if let Some(own_address) = waits {
            url.push_str(&format!("?waits={own_address}"));
        }
        let mut request = Request::get(url);
        if let Some(key) = &self.key
            && !self.withholds_api_key(trust)
        {
            request = request.header("api-key", key);
        }
        let answer = match request.body(Bytes::new()) {
            Ok(request) => self.wire.send(request, self.timeout).await,
            Err(error) => Err(Broken::Request(error)),
        };
        let mut answer = match answer {
            Ok(answer) => answer,
            Err(error) if error.is_silence() => return ReportOutcome::Nothing(reason(&error)),
            Err(error) => return ReportOutcome::Answer(Probe::Malformed(reason(&error))),
        };
        let status = answer.code();
        match status {
            200 => {}
            // These statuses prove that the server is not an entrypoint. 400, 408, 429 and 5xx do not, because a task,
            // or a proxy in front of it, can return those.
            300..=399 | 404 | 405 | 410 if trust == AddressTrust::StoreRecordOnly => {
                return ReportOutcome::ForeignStatus;
            }
            401 | 403 if self.withholds_api_key(trust) => {
                return ReportOutcome::Answer(Probe::Malformed(format!(
                    "its control port requires an API key (HTTP {status}); the key was not sent, because this address \
                     comes from the store and neither DNS nor a heartbeat confirms it"
                )));
            }
            401 | 403 => return ReportOutcome::Answer(Probe::Unauthorized { status }),
            _ => {
                return ReportOutcome::Answer(Probe::Malformed(format!(
                    "its control port returned HTTP {status}"
                )));
            }
        }
        let mut body = Vec::new();
        loop {
            match answer.piece().await {
                Ok(None) => break,
                Ok(Some(chunk)) if body.len() + chunk.len() <= MAX_REPORT_BYTES => {
                    body.extend_from_slice(&chunk);
                }
                Ok(Some(_)) => {
                    return ReportOutcome::Answer(Probe::Malformed(format!(
                        "its node report is longer than {MAX_REPORT_BYTES} bytes"
                    )));
                }
                Err(error) => return ReportOutcome::Answer(Probe::Malformed(reason(&error))),
            }
        }
        ReportOutcome::Answer(match node_report::parse_report(&body) {
            Ok(report) => Probe::Report(Box::new(report)),
            Err(why) => Probe::Malformed(shortened(&why.to_string())),
        })
    }

    async fn connect_to_all_ports(&self, address: IpAddr) -> [PortAnswer; 3] {
        let Ports { control, http, p2p } = self.ports;
        let connect = |port| self.connect_to_port(address, port);
        let answers = pin!(join3(connect(control), connect(http), connect(p2p)));
        let silence = pin!(self.is_silent(address, http));
        let (answers, is_silent) = match select(answers, silence).await {
            Either::Left((answers, silence)) => (answers, Either::Left(silence)),
            Either::Right((is_silent, answers)) => (answers.await, Either::Right(ready(is_silent))),
        };
        let mut answers: [PortAnswer; 3] = answers.into();
        // Connections wait in the backlog of a frozen process, and get no answer once that is full.
        let is_listening = matches!(
            answers,
            [
                PortAnswer::Open(_) | PortAnswer::Unreachable(ConnectFailure::Timeout),
                ..
            ]
        );
        if is_listening
            && answers.iter().any(|it| matches!(it, PortAnswer::Open(_)))
            && is_silent.await
        {
            answers[0] = PortAnswer::Frozen;
        }
        answers
    }

    /// Whether no process reacts to a request. Any reaction counts, also that of a server that expects TLS.
    async fn is_silent(&self, address: IpAddr, port: u16) -> bool {
        let ask = async {
            let mut stream = TcpStream::connect((address, port)).await?;
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await?;
            stream.read(&mut [0]).await
        };
        match timeout(self.timeout, ask).await {
            Ok(reaction) => reaction.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused),
            Err(_elapsed) => true,
        }
    }

    async fn connect_to_port(&self, address: IpAddr, port: u16) -> PortAnswer {
        match timeout(self.timeout, TcpStream::connect((address, port))).await {
            Err(_) => PortAnswer::Unreachable(ConnectFailure::Timeout),
            Ok(Ok(_)) => PortAnswer::Open(port),
            Ok(Err(error)) => match error.kind() {
                ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted => PortAnswer::Unreachable(ConnectFailure::Refused),
                ErrorKind::TimedOut => PortAnswer::Unreachable(ConnectFailure::Timeout),
                ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::NetworkDown => PortAnswer::Unreachable(ConnectFailure::Unreachable),
                _ => PortAnswer::Failed(format!("cannot connect to {address}:{port}: {error}")),
            },
        }
    }

    /// Classifies an address that returned no node report, based on the state of its ports. `why` is the reason that
    /// the request failed.
    fn without_report(
        &self,
        why: &str,
        port_answers: impl IntoIterator<Item = PortAnswer>,
    ) -> Probe {
        let mut open = None;
        let mut failed = None;
        let mut silence = ConnectFailure::Refused;
        for answer in port_answers {
            match answer {
                PortAnswer::Open(port) if port == self.ports.control => {
                    return Probe::Malformed(format!(
                        "its control port accepts connections but does not respond: {why}"
                    ));
                }
                PortAnswer::Frozen => return Probe::Frozen(why.to_owned()),
                PortAnswer::Open(port) => open = open.or(Some(port)),
                PortAnswer::Unreachable(how) => silence = silence.max(how),
                PortAnswer::Failed(why) => failed = Some(why),
            }
        }
        match (open, failed) {
            (Some(port), _) => Probe::OnlyQdrantPortOpen { port },
            (None, Some(why)) => Probe::FailedLocally(why),
            (None, None) => Probe::NoResponse { why: silence },
        }
    }
}

/// Formats an error and its causes as one line of bounded length.
fn reason(error: &Broken) -> String {
    shortened(&crate::log::error_chain(error))
}

/// Truncates untrusted text and replaces its control characters.
fn shortened(text: &str) -> String {
    let mut short: String = text
        .chars()
        .take(MAX_REASON_CHARS)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short
}

#[cfg(test)]
#[path = "probe_tests.rs"]
mod tests;
