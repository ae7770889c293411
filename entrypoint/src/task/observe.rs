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
use crate::platform::discovery::{host_of, without_cluster_identity};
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
        }
        let mut addresses = self.known.clone();
        addresses.extend(wanted.knocked);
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
        addresses.remove(&self.own);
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

    async fn ask(&self, addresses: BTreeSet<IpAddr>, wanted: Wanted<'_>) -> BTreeMap<IpAddr, Seen> {
        let answers = self
            .prober
            .probe_all(addresses, wanted.waits.then_some(self.own))
            .await;
        futures::stream::iter(answers)
            .map(|(address, probe)| async move { (address, self.read(address, probe, wanted).await) })
            .buffer_unordered(PROOFS_AT_ONCE)
            .collect()
            .await
    }

    async fn read(&self, address: IpAddr, probe: Probe, wanted: Wanted<'_>) -> Seen {
        match probe {
            Probe::Hello(report) => {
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
