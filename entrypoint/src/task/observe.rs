//! Observes for one round: disk, store, DNS, peers and our own Qdrant. A failure is an observation
//! too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use futures::StreamExt;
use planner::ids::GenerationId;
use planner::observation::{Disk as DiskView, Dns, Observation, Probe as Seen, Store};
use planner::observed::Observed;
use planner::records::{ClusterIdentity, ControllerOrders, NodeState, Stage};
use qdrant_api::Client;
use qdrant_api::wire::Tls;

use crate::config::Config;
use crate::platform::discovery::{Answer, DiscoveryError, Ports, Probe, Prober, Resolver};
use crate::platform::discovery::{LiveAddresses, Trust, host_of, without_cluster_identity};
use crate::qdrant::other_qdrant;
use crate::qdrant::{Qdrant, metadata};
use crate::store::records::{Depth, StoreRecords};

/// At most so many cluster identities are read at a time.
const PROOFS_AT_ONCE: usize = 8;
/// At most so many addresses from the store are asked; DNS adds its own.
const STORE_ADDRESSES: usize = 64;

/// What a task observes with.
#[derive(Debug)]
pub(crate) struct Observer {
    resolver: Option<Resolver>,
    prober: Prober,
    own: IpAddr,
    /// Asks the peers' Qdrants; where, is said each time.
    qdrants: Client,
    /// Addresses that the store named last; asked also while the store does not answer.
    known: BTreeSet<IpAddr>,
    live: LiveAddresses,
    /// When the others were last asked.
    asked: Instant,
}

/// What a round needs to know beforehand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    /// Our generation and how far we are in it.
    pub stage: Option<(Stage, &'a GenerationId)>,
    /// Our data has been found to be the cluster's, and we serve.
    pub settled: bool,
    /// Find out by a write whether consensus commits.
    pub probe_commit: bool,
    /// This task waits for the controller: to join, or to be ready.
    pub waits: bool,
    /// Read the whole store although we are settled: somebody may be there whom DNS does not list.
    pub all_members: bool,
    /// Addresses of tasks that wait for us.
    pub knocked: &'a [IpAddr],
}

impl Observer {
    /// Sets the observer up; `qdrant` is the client of our own Qdrant, whose key and connections
    /// serve for the peers' as well. Other tasks are asked over `tls` where there is one.
    pub(crate) fn new(
        config: &Config,
        own: IpAddr,
        qdrant: &Client,
        tls: Option<&Tls>,
    ) -> Result<Self, DiscoveryError> {
        let resolver = Resolver::configured(config)?;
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
            asked: Instant::now(),
        })
    }

    /// When the others were last asked.
    pub(crate) fn asked(&self) -> Instant {
        self.asked
    }

    /// Sees everything once.
    pub(crate) async fn look(
        &mut self,
        disk: DiskView,
        ledger: &mut StoreRecords,
        qdrant: &mut Qdrant,
        wanted: Wanted<'_>,
    ) -> Observation {
        let depth = if wanted.settled && !wanted.all_members {
            Depth::Generations
        } else {
            Depth::Full
        };
        let label = disk.label.as_ref();
        let restoring = label.filter(|label| label.restore);
        let (answer, store, child) = tokio::join!(
            lookup(self.resolver.as_ref()),
            ledger.look(depth),
            qdrant.look(wanted.probe_commit, restoring),
        );
        if let (Observed::Known(store), Depth::Full) = (&store, depth) {
            self.known = addresses_in(store);
            self.live.observe_heartbeats(&store.members, Instant::now());
        }
        let mut addresses: BTreeSet<IpAddr> = wanted.knocked.iter().copied().collect();
        // Presence in an answer that lacks others is presence all the same.
        addresses.extend(answer.iter().flat_map(Answer::addresses));
        let dns = heard(answer);
        if let Some(info) = qdrant.last() {
            addresses.extend(
                info.peers
                    .values()
                    .filter_map(|uri| host_of(uri.address()?)),
            );
        }
        self.asked = Instant::now();
        let peers = self.ask(addresses, wanted).await;
        Observation {
            disk,
            store,
            dns,
            peers,
            child,
            crash_loop: qdrant.crash_loop(),
        }
    }

    /// Probes the addresses from the store, and the `listed` ones: from DNS, Raft and waiting tasks.
    async fn ask(
        &mut self,
        listed: BTreeSet<IpAddr>,
        wanted: Wanted<'_>,
    ) -> BTreeMap<IpAddr, Seen> {
        let now = Instant::now();
        let mut targets = BTreeMap::new();
        for &address in self.known.union(&listed) {
            let trust = match listed.contains(&address) || self.live.contains(address, now) {
                true => Trust::Confirmed,
                false => Trust::RecordOnly,
            };
            targets.insert(address, trust);
        }
        targets.remove(&self.own);
        let waits = wanted.waits.then_some(self.own);
        let probes = self.prober.probe_all(targets.clone(), waits).await;
        let mut answers = Vec::new();
        for (address, probe) in probes {
            let trust = targets.get(&address).copied().unwrap_or(Trust::RecordOnly);
            // A task that keeps answering stays confirmed while DNS and the store are down.
            if let (Trust::Confirmed, Probe::Hello(_)) = (trust, &probe) {
                self.live.confirm(address, now);
            }
            answers.push((address, probe, trust));
        }
        let observer = &*self;
        futures::stream::iter(answers)
            .map(|(address, probe, trust)| async move {
                (address, observer.read(address, probe, trust, wanted).await)
            })
            .buffer_unordered(PROOFS_AT_ONCE)
            .collect()
            .await
    }

    async fn read(&self, address: IpAddr, probe: Probe, trust: Trust, wanted: Wanted<'_>) -> Seen {
        match probe {
            // Reading the cluster metadata sends the API key.
            Probe::Hello(report) if !self.prober.withholds_key(trust) => {
                let same = wanted.stage.is_some_and(|(stage, generation)| {
                    stage == Stage::Member && report.generation.as_ref() == Some(generation)
                });
                // A settled member needs no proof of what it is itself part of.
                let needs_proof = report.state == NodeState::Member && !(same && wanted.settled);
                // Whoever is not in waits for a permission, and one that was released for its end; a
                // member that serves reads its own key map.
                let outside = !wanted.settled;
                let (cluster_identity, orders) = match needs_proof {
                    true => self.key_map(address, outside).await,
                    false => (None, None),
                };
                Seen::Task {
                    report,
                    cluster_identity,
                    orders,
                }
            }
            other => without_cluster_identity(other),
        }
    }

    /// What asks an address who lives there.
    pub(crate) fn prober(&self) -> &Prober {
        &self.prober
    }

    /// What the key map of the Qdrant at this address says: the cluster identity, and the orders
    /// when asked for.
    async fn key_map(
        &self,
        address: IpAddr,
        orders: bool,
    ) -> (Option<ClusterIdentity>, Option<ControllerOrders>) {
        let Ok(qdrant) = other_qdrant::at(&self.qdrants, address) else {
            return (None, None);
        };
        let known = |what: &str, error: metadata::MetadataError| {
            let error = crate::log::chain(&error);
            tracing::debug!("{address} says that it is a member and gives no {what}: {error}");
        };
        let cluster_identity = metadata::CLUSTER_IDENTITY.read(&qdrant).await;
        let cluster_identity = cluster_identity
            .map_err(|why| known("proof", why))
            .ok()
            .flatten();
        let orders = match (orders, &cluster_identity) {
            (true, Some(_)) => metadata::ORDERS
                .read_or_default(&qdrant)
                .await
                .map_err(|why| known("orders", why)),
            _ => Err(()),
        };
        (cluster_identity, orders.ok())
    }
}

async fn lookup(resolver: Option<&Resolver>) -> Option<Answer> {
    match resolver {
        Some(resolver) => Some(resolver.lookup().await),
        None => None,
    }
}

fn heard(answer: Option<Answer>) -> Dns {
    match answer {
        None => Dns::NotConfigured,
        Some(Answer::Addresses(addresses)) => Dns::Arrived(addresses.into_iter().collect()),
        Some(Answer::NxDomain | Answer::NoRecords) => Dns::Arrived(BTreeSet::new()),
        Some(answer) => Dns::Failed(answer.to_string()),
    }
}

fn addresses_in(store: &Store) -> BTreeSet<IpAddr> {
    let claims = store
        .generations
        .values()
        .rev()
        .filter_map(|g| host_of(&g.claim.uri));
    // Whoever claims matters most; of the members those who say that they hold something.
    let mut members: Vec<_> = store.members.values().collect();
    members.sort_by_key(|member| member.state == NodeState::Empty);
    let members = members.into_iter().map(|member| member.address);
    claims.chain(members).take(STORE_ADDRESSES).collect()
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
    const WANTED: Wanted<'static> = Wanted {
        stage: None,
        settled: false,
        probe_commit: false,
        waits: true,
        all_members: false,
        knocked: &[],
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
    async fn an_address_from_the_store_gets_the_key_only_once_it_is_confirmed() {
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

        // A node report that needed no key confirms nothing.
        for _ in 0..2 {
            let peers = observer.ask(BTreeSet::new(), WANTED).await;
            assert!(matches!(peers[&PEER], Seen::Task { .. }), "{peers:?}");
            assert_eq!(take(), [false]);
        }
        // DNS lists the address once. Both the node report and the cluster identity are read.
        for listed in [BTreeSet::from([PEER]), BTreeSet::new()] {
            observer.ask(listed, WANTED).await;
            let with_key = take();
            assert!(
                with_key.len() >= 2 && !with_key.contains(&false),
                "{with_key:?}"
            );
        }
    }
}
