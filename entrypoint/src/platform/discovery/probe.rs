//! What lives at one address: an entrypoint that answers with a node report, someone alive who does
//! not, or nobody.
//!
//! A probe asks only and changes nothing. Someone alive whom we cannot read is never silence: a
//! 401, a garbled body or an open Qdrant port each is a sign of life. What we could not even ask
//! ([`Probe::Unknown`]) is no observation of the other side at all.
//!
//! An address that only a stale record names ([`Trust::RecordOnly`]) may belong to anything now. It
//! does not get the API key, and its answer can prove that no task is there ([`Probe::Unrelated`]).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use axum::http::{HeaderValue, Request};
use bytes::Bytes;
use futures::{StreamExt, stream};
use qdrant_api::wire::{Broken, Connections, Tls, Wire};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::DiscoveryError;
use planner::records::NodeReport;

use super::node_report;

/// Addresses probed at the same time by [`Prober::probe_all`].
pub(crate) const CONCURRENT_PROBES: usize = 16;

/// Longest node report that is read; a longer one is malformed.
pub(crate) const MAX_REPORT_BYTES: usize = 64 * 1024;

/// Longest text of foreign origin that is repeated in a reason.
const MAX_REASON_CHARS: usize = 200;

/// The ports of every task; the same everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    /// The entrypoint's control port.
    pub control: u16,
    /// Qdrant's HTTP port.
    pub http: u16,
    /// Qdrant's port for its peers.
    pub p2p: u16,
}

/// The evidence that an address belongs to a task of ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// DNS, Raft or a recent sign of life confirms the address.
    Confirmed,
    /// Only a record in the store names the address.
    RecordOnly,
}

/// What a probe found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// An entrypoint told us about itself. Nothing of it is verified here.
    Hello(Box<NodeReport>),
    /// Someone alive refused us (401 or 403): another API key, or not ours.
    Refused {
        /// The HTTP status.
        status: u16,
    },
    /// Someone alive whom we cannot read; the text says what came.
    Malformed(String),
    /// The control port is closed or mute, but a port of Qdrant takes connections: someone alive.
    OpenQdrant {
        /// The port that is open.
        port: u16,
    },
    /// Another HTTP server has the control port, and no port of Qdrant is open. Only for
    /// [`Trust::RecordOnly`].
    Unrelated,
    /// No port takes connections.
    NoAnswer {
        /// What the attempts met.
        why: Silence,
    },
    /// We could not ask (for example no free file descriptor); says nothing about the other side.
    Unknown(String),
}

/// In which way nobody answered. Where ports differ, the least certain: a time-out before
/// unreachable before refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Silence {
    /// The host refused the connection: it is up and nobody listens.
    Refused,
    /// There is no way to the host.
    Unreachable,
    /// Nothing came back in time.
    Timeout,
}

impl Probe {
    /// Whether someone is alive there, readable or not.
    pub fn is_alive(&self) -> bool {
        match self {
            Self::Hello(_)
            | Self::Refused { .. }
            | Self::Malformed(_)
            | Self::OpenQdrant { .. } => true,
            Self::Unrelated | Self::NoAnswer { .. } | Self::Unknown(_) => false,
        }
    }

    /// Whether the address was asked and no task is there. Not the opposite of
    /// [`is_alive`](Self::is_alive): unknown is neither.
    pub fn is_silent(&self) -> bool {
        matches!(self, Self::Unrelated | Self::NoAnswer { .. })
    }
}

/// Probes addresses, all with the same ports, key and time-out.
#[derive(Debug, Clone)]
pub(crate) struct Prober {
    wire: Wire,
    /// `https` where tasks speak TLS.
    scheme: &'static str,
    ports: Ports,
    key: Option<HeaderValue>,
    timeout: Duration,
}

/// What the question for a node report came to.
enum Heard {
    /// Something answered.
    Answer(Probe),
    /// A status that no version of the entrypoint returns for this route.
    ForeignStatus,
    /// Nothing did; the reason in one line.
    Nothing(String),
}

/// What one attempt to connect came to.
enum PortAnswer {
    Open(u16),
    Silent(Silence),
    Failed(String),
}

/// Longer than the pause between two rounds of a calm member.
const KEEP_IDLE: Duration = Duration::from_secs(30);

impl Prober {
    /// Sets the prober up. `key` is sent as the header `api-key`; `timeout` bounds the question for
    /// a node report and each attempt to connect. With `tls` the question is asked over it.
    ///
    /// # Errors
    /// A key that no HTTP header can hold.
    pub(crate) fn new(
        ports: Ports,
        key: Option<&str>,
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<Self, DiscoveryError> {
        let key = match key {
            Some(text) => {
                let mut value = HeaderValue::from_str(text).map_err(|_| DiscoveryError::ApiKey)?;
                value.set_sensitive(true);
                Some(value)
            }
            None => None,
        };
        let like = Connections {
            connect: timeout,
            idle: KEEP_IDLE,
            // One kept connection to each: connecting is most of what a round costs. An answer
            // always comes from a process that lives; a connection that ended meanwhile counts as
            // somebody alive for one round, never as silence.
            spare: 1,
            http2: false,
        };
        Ok(Self {
            wire: Wire::new(like, tls).map_err(DiscoveryError::Client)?,
            scheme: match tls {
                Some(_) => "https",
                None => "http",
            },
            ports,
            key,
            timeout,
        })
    }

    /// Whether requests to an address with this trust must omit a configured API key.
    pub(crate) fn withholds_key(&self, trust: Trust) -> bool {
        self.key.is_some() && trust == Trust::RecordOnly
    }

    /// Probes these addresses, at most [`CONCURRENT_PROBES`] at a time. A task that waits for the
    /// controller names its own address in `waits`.
    pub(crate) async fn probe_all(
        &self,
        addresses: impl IntoIterator<Item = (IpAddr, Trust)>,
        waits: Option<IpAddr>,
    ) -> BTreeMap<IpAddr, Probe> {
        stream::iter(addresses)
            .map(|(address, trust)| async move { (address, self.ask(address, trust, waits).await) })
            .buffer_unordered(CONCURRENT_PROBES)
            .collect()
            .await
    }

    /// Probes one address. Takes at most 1¼ time-outs: the ports are knocked at beside the question
    /// for a node report, but only after a quarter of the time-out or its failure, so that healthy
    /// peers, asked every round, see one connection.
    pub(crate) async fn probe(&self, address: IpAddr, trust: Trust) -> Probe {
        self.ask(address, trust, None).await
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

    async fn ask(&self, address: IpAddr, trust: Trust, waits: Option<IpAddr>) -> Probe {
        let mut report = pin!(self.report(address, trust, waits));
        let (heard, waiting_tasks) = match timeout(self.timeout / 4, &mut report).await {
            Ok(Heard::Answer(probe)) => return probe,
            Ok(nothing) => (nothing, self.ask_all_ports(address).await),
            Err(_) => tokio::join!(report, self.ask_all_ports(address)),
        };
        match heard {
            Heard::Answer(probe) => probe,
            Heard::Nothing(why) => self.without_report(&why, waiting_tasks),
            Heard::ForeignStatus => {
                // A task with another control port, or behind a proxy, still has Qdrant's ports.
                let [_control, qdrant_ports @ ..] = waiting_tasks;
                match self.without_report("it is not an entrypoint", qdrant_ports) {
                    Probe::NoAnswer { .. } => Probe::Unrelated,
                    doubtful => doubtful,
                }
            }
        }
    }

    async fn report(&self, address: IpAddr, trust: Trust, waits: Option<IpAddr>) -> Heard {
        let control = SocketAddr::new(address, self.ports.control);
        let mut url = format!("{}://{control}/v1/hello", self.scheme);
        if let Some(ourselves) = waits {
            url.push_str(&format!("?waits={ourselves}"));
        }
        let mut request = Request::get(url);
        if let Some(key) = &self.key
            && !self.withholds_key(trust)
        {
            request = request.header("api-key", key);
        }
        let answer = match request.body(Bytes::new()) {
            Ok(request) => self.wire.send(request, self.timeout).await,
            Err(error) => Err(Broken::Request(error)),
        };
        let mut answer = match answer {
            Ok(answer) => answer,
            Err(error) if error.is_silence() => return Heard::Nothing(reason(&error)),
            Err(error) => return Heard::Answer(Probe::Malformed(reason(&error))),
        };
        let status = answer.code();
        match status {
            200 => {}
            // Not 400, 408, 429 or 5xx: a task, or a proxy in front of it, can return those.
            300..=399 | 404 | 405 | 410 if trust == Trust::RecordOnly => {
                return Heard::ForeignStatus;
            }
            401 | 403 if self.withholds_key(trust) => {
                return Heard::Answer(Probe::Malformed(format!(
                    "its control port requires an API key (HTTP {status}); the key was not sent, because neither DNS nor a heartbeat confirms this address from the store"
                )));
            }
            401 | 403 => return Heard::Answer(Probe::Refused { status }),
            _ => {
                return Heard::Answer(Probe::Malformed(format!(
                    "its control port answered HTTP {status}"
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
                    return Heard::Answer(Probe::Malformed(format!(
                        "its node report is longer than {MAX_REPORT_BYTES} bytes"
                    )));
                }
                Err(error) => return Heard::Answer(Probe::Malformed(reason(&error))),
            }
        }
        Heard::Answer(match node_report::read(&body) {
            Ok(report) => Probe::Hello(Box::new(report)),
            Err(why) => Probe::Malformed(shortened(&why.to_string())),
        })
    }

    async fn ask_all_ports(&self, address: IpAddr) -> [PortAnswer; 3] {
        let Ports { control, http, p2p } = self.ports;
        tokio::join!(
            self.ask_port(address, control),
            self.ask_port(address, http),
            self.ask_port(address, p2p),
        )
        .into()
    }

    async fn ask_port(&self, address: IpAddr, port: u16) -> PortAnswer {
        match timeout(self.timeout, TcpStream::connect((address, port))).await {
            Err(_) => PortAnswer::Silent(Silence::Timeout),
            Ok(Ok(_)) => PortAnswer::Open(port),
            Ok(Err(error)) => match error.kind() {
                ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted => PortAnswer::Silent(Silence::Refused),
                ErrorKind::TimedOut => PortAnswer::Silent(Silence::Timeout),
                ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::NetworkDown => PortAnswer::Silent(Silence::Unreachable),
                _ => PortAnswer::Failed(format!("connecting to {address}:{port}: {error}")),
            },
        }
    }

    /// Judges an address that gave no node report (`why`) by what its ports did.
    fn without_report(
        &self,
        why: &str,
        waiting_tasks: impl IntoIterator<Item = PortAnswer>,
    ) -> Probe {
        let mut open = None;
        let mut failed = None;
        let mut silence = Silence::Refused;
        for ask_port in waiting_tasks {
            match ask_port {
                PortAnswer::Open(port) if port == self.ports.control => {
                    return Probe::Malformed(format!(
                        "its control port takes connections and gives no answer: {why}"
                    ));
                }
                PortAnswer::Open(port) => open = open.or(Some(port)),
                PortAnswer::Silent(how) => silence = silence.max(how),
                PortAnswer::Failed(why) => failed = Some(why),
            }
        }
        match (open, failed) {
            (Some(port), _) => Probe::OpenQdrant { port },
            (None, Some(why)) => Probe::Unknown(why),
            (None, None) => Probe::NoAnswer { why: silence },
        }
    }
}

/// An error with its causes, in one line of bounded length.
fn reason(error: &Broken) -> String {
    shortened(&crate::log::chain(error))
}

/// Text that may hold foreign bytes, printable and of bounded length.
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
