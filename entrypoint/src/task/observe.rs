//! Collects one iteration's observations: disk, store, DNS, peers and the local Qdrant. A failed read is recorded as an
//! observation rather than returned as an error.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use futures::StreamExt;
use planner::ids::GenerationId;
use planner::observation::{Disk as DiskView, Dns, Observation, Probe as Seen, Store};
use planner::observed::Observed;
use planner::records::{AdmissionAndDrain, ClusterIdentity, NodeReport, NodeState, Stage};
use planner::settings::MAX_ADDRESSES_PER_DNS_RESPONSE;
use qdrant_api::Client;
use qdrant_api::wire::Tls;

use crate::config::Config;
use crate::platform::discovery::{
    AddressTrust, LiveAddresses, ip_of_peer_uri, planner_probe_without_identity,
};
use crate::platform::discovery::{DiscoveryError, DnsAnswer, Ports, Probe, Prober, Resolver};
use crate::qdrant::other_qdrant;
use crate::qdrant::{Qdrant, metadata};
use crate::store::records::{ReadScope, StoreRecords};

const CONCURRENT_IDENTITY_READS: usize = 8;
/// The maximum number of addresses from the store to probe, in addition to those from DNS.
const STORE_ADDRESSES: usize = 64;

/// The clients and the address cache that observations need.
#[derive(Debug)]
pub(crate) struct Observer {
    resolver: Option<Resolver>,
    prober: Prober,
    own: IpAddr,
    /// The template from which the client for each peer's Qdrant is derived.
    qdrants: Client,
    /// The task addresses from the last full read of the store, which are still probed while the store is unavailable.
    known: BTreeSet<IpAddr>,
    live: LiveAddresses,
}

/// Selects what an iteration has to observe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservationScope<'a> {
    /// The lifecycle stage and cluster generation of the local data, as recorded on disk.
    pub stage: Option<(Stage, &'a GenerationId)>,
    /// This task is a ready member whose data is verified to belong to the cluster.
    pub is_ready_verified_member: bool,
    /// Make a test write to check that Raft commits.
    pub should_probe_commit: bool,
    /// This task is waiting for the controller's permission to join or to become ready.
    pub awaits_admission: bool,
    /// Read all member records even if `settled` is true, to find tasks that DNS does not list.
    pub reads_all_member_records: bool,
    /// The addresses of the tasks that have asked the local task for admission.
    pub admission_requesters: &'a [IpAddr],
}

impl Observer {
    /// `qdrant` is the client of the local Qdrant; its API key and connection pool are reused for the peers. Other
    /// tasks are probed over `tls` if it is set.
    pub(crate) fn new(
        config: &Config,
        own: IpAddr,
        qdrant: &Client,
        tls: Option<&Tls>,
    ) -> Result<Self, DiscoveryError> {
        let resolver = Resolver::from_config(config)?;
        let key = config.qdrant.api_key.as_ref().map(|key| key.expose());
        let ports = Ports {
            control: config.control_port,
            http: config.qdrant.http_port,
            p2p: config.qdrant.p2p_port,
        };
        Ok(Self {
            resolver,
            prober: Prober::new(ports, key, config.probe_timeout, tls)?,
            own,
            qdrants: qdrant.with_timeout(config.probe_timeout),
            known: BTreeSet::new(),
            live: LiveAddresses::new(config.loss_timeout),
        })
    }

    /// Queries DNS, the store and the local Qdrant concurrently, then probes every known address.
    pub(crate) async fn observe(
        &mut self,
        disk: DiskView,
        store_records: &mut StoreRecords,
        qdrant: &mut Qdrant,
        desired: ObservationScope<'_>,
    ) -> Observation {
        let depth = if desired.is_ready_verified_member && !desired.reads_all_member_records {
            ReadScope::IdentityAndGenerations
        } else {
            ReadScope::Full
        };
        let label = disk.label.as_ref();
        let restoring = label.filter(|label| label.has_unfinished_restore);
        let (answer, store, qdrant_process) = tokio::join!(
            lookup(self.resolver.as_ref()),
            store_records.observe(depth),
            qdrant.observe(desired.should_probe_commit, restoring),
        );
        if let (Observed::Known(store), ReadScope::Full) = (&store, depth) {
            self.known = addresses_in(store);
            self.live
                .observe_heartbeats(&store.heartbeat_records, Instant::now());
        }
        let mut addresses: BTreeSet<IpAddr> =
            desired.admission_requesters.iter().copied().collect();
        // The addresses in a partial DNS answer are still valid.
        let in_dns = answer
            .iter()
            .flat_map(DnsAnswer::addresses)
            .copied()
            .collect();
        addresses.extend(self.with_earlier_samples(in_dns));
        let dns = dns_observation(answer);
        if let Some(info) = qdrant.last_cluster_info() {
            addresses.extend(
                info.peers
                    .values()
                    .filter_map(|uri| ip_of_peer_uri(uri.address()?)),
            );
        }
        let probes = self.request(addresses, desired).await;
        Observation {
            disk,
            store,
            dns,
            probes,
            qdrant_process,
            stopped_tasks: Default::default(),
            crash_loop_last_exit: qdrant.last_exit_if_crash_looping(),
        }
    }

    /// A DNS response that may be a random sample says nothing about the tasks that it omits, so this adds those that
    /// were recently alive. Otherwise a task could lose sight of a running member and bootstrap a second cluster.
    fn with_earlier_samples(&self, mut in_dns: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        if in_dns.len() >= MAX_ADDRESSES_PER_DNS_RESPONSE {
            in_dns.extend(self.live.all(Instant::now()));
        }
        in_dns
    }

    /// Probes the task addresses from the store and those in `listed`, which come from DNS, Raft and waiting tasks.
    async fn request(
        &mut self,
        listed: BTreeSet<IpAddr>,
        desired: ObservationScope<'_>,
    ) -> BTreeMap<IpAddr, Seen> {
        let now = Instant::now();
        let mut targets = BTreeMap::new();
        for &address in self.known.union(&listed) {
            let trust = match listed.contains(&address) || self.live.contains(address, now) {
                true => AddressTrust::Confirmed,
                false => AddressTrust::StoreRecordOnly,
            };
            targets.insert(address, trust);
        }
        targets.remove(&self.own);
        let waits = desired.awaits_admission.then_some(self.own);
        let probes = self.prober.probe_all(targets.clone(), waits).await;
        let mut answers = Vec::new();
        for (address, probe) in probes {
            let trust = targets
                .get(&address)
                .copied()
                .unwrap_or(AddressTrust::StoreRecordOnly);
            // Keep sending the API key to a trusted address for as long as it responds, even if DNS and the store are
            // down.
            if let (AddressTrust::Confirmed, Probe::Report(_)) = (trust, &probe) {
                self.live.confirm(address, now);
            }
            answers.push((address, probe, trust));
        }
        let observer = &*self;
        futures::stream::iter(answers)
            .map(|(address, probe, trust)| async move {
                (address, observer.read(address, probe, trust, desired).await)
            })
            .buffer_unordered(CONCURRENT_IDENTITY_READS)
            .collect()
            .await
    }

    async fn read(
        &self,
        address: IpAddr,
        probe: Probe,
        trust: AddressTrust,
        desired: ObservationScope<'_>,
    ) -> Seen {
        match probe {
            // Reading a peer's cluster metadata sends the API key to that peer, so its address must be trusted.
            Probe::Report(report) if !self.prober.withholds_api_key(trust) => {
                let same = desired.stage.is_some_and(|(stage, generation)| {
                    stage == Stage::Member && report.generation.as_ref() == Some(generation)
                });
                // A ready, verified member does not need the cluster identity of a peer in its own generation.
                let needs_identity = report.state == NodeState::Member
                    && !(same && desired.is_ready_verified_member);
                // A ready, verified member reads the controller's admissions and drains from its own cluster metadata.
                // Any other task reads them from its peers.
                let outside = !desired.is_ready_verified_member;
                let (cluster_identity, orders) = match needs_identity {
                    true => self.read_metadata(address, outside).await,
                    false => (None, None),
                };
                Seen::Reported {
                    report,
                    cluster_identity,
                    orders,
                }
            }
            other => planner_probe_without_identity(other),
        }
    }

    /// The node reports of this service's tasks at the addresses that may be sent the API key.
    pub(crate) fn reports_at_confirmed_addresses(
        &self,
        observation: &Observation,
        service: &str,
    ) -> BTreeMap<IpAddr, NodeReport> {
        let now = Instant::now();
        let confirmed = observation
            .probes
            .iter()
            .filter(|(at, _)| self.live.contains(**at, now));
        let reports = confirmed.filter_map(|(at, probe)| match probe {
            Seen::Reported { report, .. } if report.service == service => {
                Some((*at, *report.clone()))
            }
            _ => None,
        });
        reports.collect()
    }

    pub(crate) fn prober(&self) -> &Prober {
        &self.prober
    }

    /// Reads the cluster identity from the cluster metadata of the Qdrant at `address`, and the controller's
    /// admissions and drains if `orders` is set.
    async fn read_metadata(
        &self,
        address: IpAddr,
        orders: bool,
    ) -> (Option<ClusterIdentity>, Option<AdmissionAndDrain>) {
        let Ok(qdrant) = other_qdrant::rest_client_at(&self.qdrants, address) else {
            return (None, None);
        };
        let log_failure = |what: &str, error: metadata::MetadataError| {
            let error = crate::log::error_chain(&error);
            tracing::debug!("Cannot read the {what} from member {address}: {error}");
        };
        let cluster_identity = metadata::CLUSTER_IDENTITY.read(&qdrant).await;
        let cluster_identity = cluster_identity
            .map_err(|why| log_failure("cluster identity", why))
            .ok()
            .flatten();
        let orders = match (orders, &cluster_identity) {
            (true, Some(_)) => metadata::ADMISSION_AND_DRAIN
                .read_or_default(&qdrant)
                .await
                .map_err(|why| log_failure("leader's permissions", why)),
            _ => Err(()),
        };
        (cluster_identity, orders.ok())
    }
}

async fn lookup(resolver: Option<&Resolver>) -> Option<DnsAnswer> {
    match resolver {
        Some(resolver) => Some(resolver.lookup().await),
        None => None,
    }
}

fn dns_observation(answer: Option<DnsAnswer>) -> Dns {
    match answer {
        None => Dns::NotConfigured,
        Some(DnsAnswer::Addresses(addresses)) => Dns::Resolved(addresses.into_iter().collect()),
        Some(DnsAnswer::NxDomain | DnsAnswer::NoRecords) => Dns::Resolved(BTreeSet::new()),
        Some(answer) => Dns::Failed(answer.to_string()),
    }
}

fn addresses_in(store: &Store) -> BTreeSet<IpAddr> {
    let claims = store
        .generations
        .values()
        .rev()
        .filter_map(|g| ip_of_peer_uri(&g.claim.claimant_peer_uri));
    // Only the first `STORE_ADDRESSES` addresses are probed, so put the tasks that claimed a generation first, then the
    // members that hold data.
    let mut members: Vec<_> = store.heartbeat_records.values().collect();
    members.sort_by_key(|member| member.state == NodeState::Empty);
    let members = members.into_iter().map(|member| member.address);
    let mut seen = BTreeSet::new();
    let distinct = claims.chain(members).filter(|it| seen.insert(*it));
    distinct.take(STORE_ADDRESSES).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::{Arc, Mutex};

    use axum::http::{HeaderMap, StatusCode};

    use super::*;

    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const MEMBER: &str = r#"{"format":1,"service":"vectors","store_id":null,"task":"t","aside":false,
        "peers":[],"uri":"http://127.0.0.1:6335/","state":"member","generation":null}"#;
    const WANTED: ObservationScope<'static> = ObservationScope {
        stage: None,
        is_ready_verified_member: false,
        should_probe_commit: false,
        awaits_admission: true,
        reads_all_member_records: false,
        admission_requesters: &[],
    };

    /// For each request, whether it carried the API key.
    type Requests = Arc<Mutex<Vec<bool>>>;

    /// Answers every request with a member's node report, and returns the port.
    async fn serve(requests: Requests) -> String {
        let listener = tokio::net::TcpListener::bind((PEER, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let router = axum::Router::new().fallback(move |headers: HeaderMap| {
            requests
                .lock()
                .unwrap()
                .push(headers.contains_key("api-key"));
            async { (StatusCode::OK, MEMBER) }
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        port
    }

    #[tokio::test]
    async fn a_live_task_stays_probed_when_a_dns_sample_omits_it() {
        let env = BTreeMap::from([("QDRANT__SERVICE__API_KEY", "an-api-key-for-this-test")]);
        let config = Config::from_env(&env).unwrap();
        let own = IpAddr::from([127, 0, 0, 2]);
        let qdrant = Qdrant::new(&config, own, None).unwrap();
        let mut observer = Observer::new(&config, own, qdrant.client(), None).unwrap();
        observer.live.confirm(PEER, Instant::now());
        let probes_peer = |count: u8| {
            let others = (0..count).map(|n| IpAddr::from([127, 0, 1, n])).collect();
            observer.with_earlier_samples(others).contains(&PEER)
        };
        assert!(probes_peer(8));
        assert!(!probes_peer(7));
    }

    #[tokio::test]
    async fn an_address_from_the_store_gets_the_api_key_only_once_it_is_confirmed() {
        let requests = Requests::default();
        let (control, http) = (serve(requests.clone()).await, serve(requests.clone()).await);
        let env = BTreeMap::from([
            ("ENTRYPOINT_CONTROL_PORT", control.as_str()),
            ("QDRANT__SERVICE__HTTP_PORT", http.as_str()),
            ("QDRANT__SERVICE__API_KEY", "an-api-key-for-this-test"),
        ]);
        let config = Config::from_env(&env).unwrap();
        let own = IpAddr::from([127, 0, 0, 2]);
        let qdrant = Qdrant::new(&config, own, None).unwrap();
        let mut observer = Observer::new(&config, own, qdrant.client(), None).unwrap();
        observer.known.insert(PEER);
        let take = || std::mem::take(&mut *requests.lock().unwrap());

        // A node report that was fetched without the API key does not make the address trusted.
        for _ in 0..2 {
            let peers = observer.request(BTreeSet::new(), WANTED).await;
            assert!(matches!(peers[&PEER], Seen::Reported { .. }), "{peers:?}");
            assert_eq!(take(), [false]);
        }
        // DNS lists the address once. Both the node report and the cluster identity are read.
        for listed in [BTreeSet::from([PEER]), BTreeSet::new()] {
            observer.request(listed, WANTED).await;
            let with_key = take();
            assert!(
                with_key.len() >= 2 && !with_key.contains(&false),
                "{with_key:?}"
            );
        }
    }
}
