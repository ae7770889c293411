//! The settings and counters of a DNS view: one simulated resolver with its own behavior and caches.

use std::net::IpAddr;
use std::time::Duration;

/// How a simulated DNS resolver responds to queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Answers with the registered records.
    Normal,
    /// Keeps answering with the DNS records that were visible when this mode was set.
    Stale,
    /// Answers every query with NOERROR and no records.
    Empty,
    /// Answers every query with NXDOMAIN.
    NxDomain,
    /// Answers every query with SERVFAIL.
    ServFail,
    /// Answers every query with REFUSED.
    Refused,
    /// Drops the query.
    Silent,
}

/// The DNS response for a service with no visible registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unregistered {
    /// The name does not exist.
    NxDomain,
    /// The name exists and has no records.
    NoRecords,
}

/// Which clients share a cached answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Each client address has its own DNS cache.
    Client,
    /// All clients of a resolver share one DNS cache.
    View,
}

/// The behavior of one simulated DNS resolver (a view). Every field may be changed at any time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behaviour {
    /// How the resolver responds to queries.
    pub mode: Mode,
    /// Maximum records per answer (8 in Cloud Map). Larger sets are sampled at random for each query.
    pub max_answers: usize,
    /// The TTL written into records, in whole seconds. It does not control caching here (see `positive_cache`).
    pub ttl: Duration,
    /// The negative TTL written into the SOA record, in whole seconds. It does not control caching here.
    pub negative_ttl: Duration,
    /// How long after its registration a task appears in DNS answers.
    pub appear_after: Duration,
    /// How long a deregistered task remains in DNS answers.
    pub vanish_after: Duration,
    /// How long an answer with records is cached.
    pub positive_cache: Option<Duration>,
    /// How long NXDOMAIN or an empty answer is cached.
    pub negative_cache: Option<Duration>,
    /// Which clients share cached answers. Clients that do not bind their own address all share one loopback address.
    pub cache_scope: Scope,
    /// Unrelated addresses that are returned like registered ones (and named `foreign-N.<service>`).
    pub foreign: Vec<IpAddr>,
    /// The response for a service with no registrations.
    pub unregistered: Unregistered,
    /// Truncates every UDP answer, so that clients must retry over TCP.
    pub truncate: bool,
}

impl Default for Behaviour {
    /// The settings of a deployed Cloud Map service, but without delays or caching: at most 8 records per answer, a TTL
    /// of 10 s and a negative TTL of 5 s.
    fn default() -> Self {
        Self {
            mode: Mode::Normal,
            max_answers: 8,
            ttl: Duration::from_secs(10),
            negative_ttl: Duration::from_secs(5),
            appear_after: Duration::ZERO,
            vanish_after: Duration::ZERO,
            positive_cache: None,
            negative_cache: None,
            cache_scope: Scope::View,
            foreign: Vec::new(),
            unregistered: Unregistered::NxDomain,
            truncate: false,
        }
    }
}

impl Behaviour {
    /// Delays both registration and deregistration by `lag`.
    pub fn set_lag(&mut self, lag: Duration) {
        self.appear_after = lag;
        self.vanish_after = lag;
    }
}

/// Queries received, by type, and answers sent, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Queries for A records.
    pub a: u64,
    /// Queries for AAAA records.
    pub aaaa: u64,
    /// Queries for SRV records.
    pub srv: u64,
    /// Queries of any other type.
    pub other: u64,
    /// Queries of any type received over TCP.
    pub tcp: u64,
    /// Answers with records.
    pub records: u64,
    /// NOERROR answers without records.
    pub no_records: u64,
    /// NXDOMAIN answers.
    pub nx_domain: u64,
    /// SERVFAIL answers.
    pub serv_fail: u64,
    /// REFUSED answers.
    pub refused: u64,
    /// Deliberately truncated answers.
    pub truncated: u64,
    /// Dropped queries.
    pub silent: u64,
}

impl Counts {
    /// The total number of queries.
    pub fn questions(&self) -> u64 {
        self.a + self.aaaa + self.srv + self.other
    }

    pub(super) fn add(&mut self, more: &Self) {
        self.a += more.a;
        self.aaaa += more.aaaa;
        self.srv += more.srv;
        self.other += more.other;
        self.tcp += more.tcp;
        self.records += more.records;
        self.no_records += more.no_records;
        self.nx_domain += more.nx_domain;
        self.serv_fail += more.serv_fail;
        self.refused += more.refused;
        self.truncated += more.truncated;
        self.silent += more.silent;
    }
}
