//! Looks up the DNS name under which the service's tasks are registered.
//!
//! Positive and negative caching are disabled, because a cached answer would be counted as a new observation. The name
//! is queried as fully qualified, without search domains or the hosts file. Single-label names still work: the trailing
//! dot is not part of the query, so a container engine's DNS server sees `qdrant` either way.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::{StreamExt, stream};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig as Servers};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::DiscoveryError;
use super::answer::{DnsAnswer, format_addresses};
use crate::config::{Config, DnsType};

/// The maximum number of SRV targets that are resolved concurrently.
const CONCURRENT_TARGETS: usize = 16;

/// The number of retries of a failed DNS query, all within the same timeout. They cover a transient SERVFAIL; the
/// resolver library already resends lost UDP packets within one attempt.
const RETRIES: usize = 1;

/// Domains that the library resolves locally without querying a server (RFC 6761, RFC 7686). They are rejected, because
/// the results would be mistaken for real DNS answers.
const SPECIAL_USE_DOMAINS: [&str; 3] = ["localhost.", "invalid.", "onion."];

/// The type of DNS record that holds the tasks' addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// A records; AAAA when the name has no A record.
    A,
    /// SRV records, whose targets are resolved to A or AAAA records. Their ports are ignored, because all tasks use
    /// the same ports.
    Srv,
}

/// What to look up and where.
#[derive(Debug, Clone)]
pub struct ResolverConfig {
    /// The service's DNS name. It is treated as fully qualified, with or without a trailing dot.
    pub name: String,
    /// The record type in which tasks are registered.
    pub kind: RecordKind,
    /// The DNS server. If `None`, the servers are read once from /etc/resolv.conf.
    pub server: Option<SocketAddr>,
    /// The timeout for one query. A lookup makes at most two sequential queries (A, AAAA), or with SRV at most three
    /// for every 16 targets.
    pub timeout: Duration,
}

/// An uncached resolver for a single DNS name.
#[derive(Debug)]
pub struct Resolver {
    inner: TokioResolver,
    name: Name,
    kind: RecordKind,
    timeout: Duration,
    /// The non-unicast addresses in the last non-empty answer, kept so that each change is logged only once.
    ignored: Mutex<BTreeSet<IpAddr>>,
}

impl Resolver {
    /// Creates a resolver for the service's DNS name, or returns `None` if no name is configured.
    ///
    /// # Errors
    /// Same as [`Resolver::new`].
    pub fn from_config(config: &Config) -> Result<Option<Self>, DiscoveryError> {
        let Some(name) = &config.dns_name else {
            return Ok(None);
        };
        let resolver = Self::new(ResolverConfig {
            name: name.as_str().to_owned(),
            kind: match config.dns_type {
                DnsType::A => RecordKind::A,
                DnsType::Srv => RecordKind::Srv,
            },
            server: config.dns_server,
            timeout: config.dns_timeout,
        });
        resolver.map(Some)
    }

    /// Creates the resolver without sending a query.
    ///
    /// # Errors
    /// Fails if the name is invalid or /etc/resolv.conf cannot be read.
    pub fn new(config: ResolverConfig) -> Result<Self, DiscoveryError> {
        let name = absolute(&config.name)?;
        let provider = TokioRuntimeProvider::default();
        let mut builder = match config.server {
            Some(server) => TokioResolver::builder_with_config(only(server), provider),
            None => {
                TokioResolver::builder(provider).map_err(DiscoveryError::UnusableSystemDnsConfig)?
            }
        };
        let options = builder.options_mut();
        options.timeout = config.timeout;
        options.attempts = RETRIES;
        options.cache_size = 0;
        options.positive_max_ttl = Some(Duration::ZERO);
        options.negative_max_ttl = Some(Duration::ZERO);
        options.use_hosts_file = ResolveHosts::Never;
        // Eight SRV records do not fit into the 512 bytes of plain UDP.
        options.edns0 = true;
        let inner = builder
            .build()
            .map_err(|source| DiscoveryError::ResolverSetup {
                name: config.name,
                source,
            })?;
        Ok(Self {
            inner,
            name,
            kind: config.kind,
            timeout: config.timeout,
            ignored: Mutex::new(BTreeSet::new()),
        })
    }

    /// Performs a lookup; see [`DnsAnswer::is_complete`] for what the result proves. Non-unicast addresses are removed, and
    /// logged as `dns.address_ignored` when they change.
    pub async fn lookup(&self) -> DnsAnswer {
        let answer = match self.kind {
            RecordKind::A => self.addresses_of(&self.name).await,
            RecordKind::Srv => self.addresses_of_targets().await,
        };
        let answered = !answer.addresses().is_empty();
        let (answer, impossible) = answer.split_off_non_unicast();
        if answered {
            self.report(impossible);
        }
        answer
    }

    /// The unspecified, multicast and broadcast addresses in the last non-empty answer, sorted. They never appear in
    /// an [`DnsAnswer`].
    pub fn ignored_non_unicast(&self) -> Vec<IpAddr> {
        let ignored = self.ignored.lock().unwrap_or_else(PoisonError::into_inner);
        ignored.iter().copied().collect()
    }

    fn report(&self, impossible: BTreeSet<IpAddr>) {
        let mut ignored = self.ignored.lock().unwrap_or_else(PoisonError::into_inner);
        if *ignored == impossible {
            return;
        }
        if !impossible.is_empty() {
            tracing::warn!(
                event = "dns.address_ignored",
                name = %self.name,
                addresses = %format_addresses(&impossible),
                "Ignoring non-unicast addresses in the service's DNS records; correct the registration",
            );
        }
        *ignored = impossible;
    }

    async fn addresses_of_targets(&self) -> DnsAnswer {
        let records = match self.query(&self.name, RecordType::SRV).await {
            Ok(records) => records,
            Err(answer) => return answer,
        };
        let targets: BTreeSet<Name> = records
            .into_iter()
            .filter_map(|data| match data {
                // The target "." means that the service is not available (RFC 2782).
                RData::SRV(srv) if !srv.target.is_root() => Some(srv.target.to_lowercase()),
                _ => None,
            })
            .collect();
        let answers = stream::iter(targets)
            .map(|target| async move {
                let answer = self.addresses_of(&target).await;
                (target.to_string(), answer)
            })
            .buffered(CONCURRENT_TARGETS)
            .collect()
            .await;
        DnsAnswer::merge_srv_targets(answers)
    }

    /// Queries A records, and AAAA only if there are none. Otherwise every task in a dual-stack network would be listed
    /// twice, and a task recognizes only one address as its own.
    async fn addresses_of(&self, name: &Name) -> DnsAnswer {
        match self.query_addresses(name, RecordType::A).await {
            DnsAnswer::NoRecords => self.query_addresses(name, RecordType::AAAA).await,
            answer => answer,
        }
    }

    async fn query_addresses(&self, name: &Name, kind: RecordType) -> DnsAnswer {
        match self.query(name, kind).await {
            Ok(records) => DnsAnswer::from_addresses(records.iter().filter_map(RData::ip_addr)),
            Err(answer) => answer,
        }
    }

    async fn query(&self, name: &Name, kind: RecordType) -> Result<Vec<RData>, DnsAnswer> {
        let lookup = self.inner.lookup(name.clone(), kind);
        match tokio::time::timeout(self.timeout, lookup).await {
            Err(_) => Err(DnsAnswer::Timeout),
            Ok(Err(error)) => Err(DnsAnswer::from_error(&error)),
            Ok(Ok(lookup)) => Ok(lookup
                .answers()
                .iter()
                .filter(|record| record.record_type() == kind)
                .map(|record| record.data.clone())
                .collect()),
        }
    }
}

/// A configuration that uses only `server`, over UDP with TCP fallback.
fn only(server: SocketAddr) -> Servers {
    let mut config = NameServerConfig::udp_and_tcp(server.ip());
    for connection in &mut config.connections {
        connection.port = server.port();
    }
    Servers::from_name_servers(vec![config])
}

fn absolute(text: &str) -> Result<Name, DiscoveryError> {
    let refuse = |why: String| DiscoveryError::InvalidDnsName {
        name: text.to_owned(),
        why,
    };
    if text.trim_end_matches('.').parse::<IpAddr>().is_ok() {
        return Err(refuse(
            "it is an IP address; use the DNS name under which the nodes are registered".into(),
        ));
    }
    let mut name = Name::from_ascii(text).map_err(|error| refuse(error.to_string()))?;
    name.set_fqdn(true);
    if name.is_root() {
        return Err(refuse("it is empty".into()));
    }
    for domain in SPECIAL_USE_DOMAINS {
        if Name::from_ascii(domain).is_ok_and(|domain| domain.zone_of(&name)) {
            return Err(refuse(format!(
                "names under `{domain}` are not served by DNS"
            )));
        }
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn resolver(name: &str, server: SocketAddr) -> Result<Resolver, DiscoveryError> {
        with_timeout(name, server, Duration::from_secs(10))
    }

    fn with_timeout(
        name: &str,
        server: SocketAddr,
        timeout: Duration,
    ) -> Result<Resolver, DiscoveryError> {
        Resolver::new(ResolverConfig {
            name: name.to_owned(),
            kind: RecordKind::A,
            server: Some(server),
            timeout,
        })
    }

    /// Starts a UDP-only DNS server that echoes each query as a response, with these bits set in the header's two flag
    /// bytes (RFC 1035, 4.1.1).
    async fn echo(first: u8, second: u8) -> SocketAddr {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 2048];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                buffer[2] |= 0x80 | first;
                buffer[3] |= second;
                let _ = socket.send_to(&buffer[..length], from).await;
            }
        });
        address
    }

    #[test]
    fn invalid_names_are_rejected_with_a_reason() {
        let server = "127.0.0.1:53".parse().unwrap();
        let long = "a".repeat(64);
        for name in [
            "",
            ".",
            "10.0.0.1",
            "10.0.0.1.",
            "::1",
            "localhost",
            "a.localhost.",
            "qdrant.invalid",
            "a..b",
            &long,
        ] {
            let error = resolver(name, server).expect_err(name).to_string();
            assert!(error.contains(&format!("`{name}`")), "{error}");
        }
        for name in [
            "qdrant",
            "qdrant.cluster.local",
            "_qdrant._tcp.example.org.",
        ] {
            assert!(resolver(name, server).unwrap().name.is_fqdn(), "{name}");
        }
    }

    #[tokio::test]
    async fn an_unresponsive_server_is_a_timeout() {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolver = with_timeout(
            "qdrant",
            socket.local_addr().unwrap(),
            Duration::from_millis(300),
        )
        .unwrap();
        assert_eq!(resolver.lookup().await, DnsAnswer::Timeout);
        assert!(
            socket.try_recv(&mut [0; 512]).is_ok(),
            "the query was never sent"
        );
    }

    /// Linux rejects sending to the broadcast address without `SO_BROADCAST`, so no packet is sent.
    #[tokio::test]
    async fn a_send_failure_is_unreachable() {
        let resolver = resolver("qdrant", "255.255.255.255:53".parse().unwrap()).unwrap();
        let answer = resolver.lookup().await;
        assert_matches!(answer, DnsAnswer::Unreachable(_));
    }

    #[tokio::test]
    async fn a_truncated_answer_without_tcp_is_unusable() {
        let resolver = resolver("qdrant", echo(0x02, 0).await).unwrap();
        let answer = resolver.lookup().await;
        assert_matches!(&answer, DnsAnswer::Other(what) if what.contains("truncated"));
    }

    #[tokio::test]
    async fn other_response_codes_are_named() {
        let resolver = resolver("qdrant", echo(0, 4).await).unwrap();
        let answer = resolver.lookup().await;
        assert_matches!(&answer, DnsAnswer::Other(what) if what.to_lowercase().contains("not impl"));
    }
}
