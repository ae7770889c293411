//! `bench-reads`: measures the traffic and latency of queries under Qdrant's read fan-out settings, with all nodes
//! healthy and with one node throttled or frozen.
//!
//! Six nodes hold one replica each of two shards. All queries enter at one node, so each needs one remote shard. The
//! faulty node holds a replica of that shard. A proxy in front of each node's peer-to-peer port counts the traffic.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::percentile;
use super::raw::{Bench, Node};
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;
use crate::world::{API_KEY, Plan};

const SHARDS: usize = 2;
const REPLICAS: usize = 3;
const NODES: usize = SHARDS * REPLICAS;
const POINTS: u64 = 200;
/// A query vector has 6 kB, and ten results have 10 kB of payload.
const WEIGHT: Weight = Weight {
    dimensions: 1536,
    payload: 1000,
};
/// Queries per measurement. They are sent at a fixed rate, so that a stalled query does not hold back the next.
const QUERIES: u32 = 120;
const INTERVAL: Duration = Duration::from_millis(12);
/// A query that takes longer is cancelled and counts with this latency.
const LONGEST: Duration = Duration::from_secs(1);
/// The first component of the query vector. gRPC sends its four bytes unchanged, once per shard search.
const MARKER: f32 = 0.738_219_1;
/// The proxy listens on the port that a node advertises, and Qdrant on the other one.
const ADVERTISED_PORT: u16 = 6335;
const QDRANT_PORT: u16 = 6337;
/// The values of `read_fan_out_delay_ms` that are tried with `read_fan_out_factor: 0`. Zero disables the delay.
const DELAYS_MS: [u64; 4] = [1, 5, 20, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Healthy,
    /// One node runs for only 20 of every 100 ms, as under a CPU quota.
    Throttled,
    Frozen,
}

/// A collection with one choice of settings. Each choice needs its own, because Qdrant cannot unset them.
struct Candidate {
    collection: String,
    label: String,
    /// A holder of the remote shard. It counts as the one in the entry node's zone, where the controller keeps one.
    same_zone: usize,
    /// Another holder of the remote shard.
    faulty: usize,
}

/// The traffic through one node's peer-to-peer port, in both directions.
#[derive(Default)]
struct Traffic {
    bytes: AtomicU32,
    searches: AtomicU32,
}

/// One measurement. The traffic is per query.
#[derive(Default)]
struct Measured {
    searches: f64,
    cross_zone_searches: f64,
    kb: f64,
    cross_zone_kb: f64,
    p50_ms: f64,
    p99_ms: f64,
}

struct Cluster<'a> {
    nodes: Bench<'a>,
    traffic: Vec<Arc<Traffic>>,
    proxies: JoinSet<std::io::Result<()>>,
    client: reqwest::Client,
    /// The request body, serialized once.
    query: String,
}

/// Prints the medians over all runs, for each condition and candidate.
///
/// # Errors
/// When a query fails, or the proxies see no searches.
pub(crate) async fn main(plan: &Plan, runs: usize) -> Result<ExitCode> {
    let mut cluster = Cluster::form(plan).await?;
    let mut candidates = Vec::new();
    for delay in [None].into_iter().chain(DELAYS_MS.map(Some)) {
        candidates.push(cluster.create(delay).await?);
    }
    let mut measured = BTreeMap::<_, Vec<Measured>>::new();
    for _ in 0..runs {
        for condition in [Condition::Healthy, Condition::Throttled, Condition::Frozen] {
            for (index, candidate) in candidates.iter().enumerate() {
                let result = cluster.measure(candidate, condition).await?;
                let row = (condition, index, &candidate.label);
                measured.entry(row).or_default().push(result);
            }
        }
        if let Some(ended) = cluster.proxies.try_join_next() {
            bail!("a proxy stopped: {ended:?}");
        }
    }
    cluster.nodes.end().await;
    println!(
        "| Nodes | Settings | Remote searches | Across zones | kB | Across zones | p50, ms | p99, ms (range) |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for ((condition, _, label), runs) in &measured {
        let spread = |metric: fn(&Measured) -> f64| {
            Spread::of(runs.iter().map(metric).collect()).context("no run was measured")
        };
        let p99 = spread(|run| run.p99_ms)?;
        println!(
            "| {condition:?} | {label} | {:.2} | {:.2} | {:.1} | {:.1} | {:.1} | {:.1} ({:.1} to {:.1}) |",
            spread(|run| run.searches)?.median,
            spread(|run| run.cross_zone_searches)?.median,
            spread(|run| run.kb)?.median,
            spread(|run| run.cross_zone_kb)?.median,
            spread(|run| run.p50_ms)?.median,
            p99.median,
            p99.min,
            p99.max,
        );
    }
    Ok(ExitCode::SUCCESS)
}

impl<'a> Cluster<'a> {
    async fn form(plan: &'a Plan) -> Result<Self> {
        let mut nodes = Bench::new(&plan.qdrant, 1)?;
        nodes.env = vec![vec![("QDRANT__CLUSTER__P2P__PORT", QDRANT_PORT.to_string())]; NODES];
        let (mut traffic, mut proxies) = (Vec::new(), JoinSet::new());
        for index in 0..NODES {
            let first = nodes.nodes.first().map(|node| node.address);
            nodes.start(first).await?;
            let address = nodes.nodes.last().context("no node")?.address;
            let listener = TcpListener::bind((address, ADVERTISED_PORT)).await?;
            let counted = Arc::new(Traffic::default());
            proxies.spawn(proxy(listener, address, counted.clone()));
            traffic.push(counted);
            let joined = async |nodes: &Bench<'_>| {
                let raft = nodes.raft(index).await;
                raft.is_some_and(|raft| raft.is_voter && raft.leader.is_some() && raft.commit >= 2)
            };
            nodes.until("a node to become a voter", joined).await?;
        }
        let mut vector = vec![0.5; WEIGHT.dimensions - 1];
        vector.insert(0, MARKER);
        // Qdrant closes idle connections after five seconds.
        let client = reqwest::Client::builder().pool_idle_timeout(Duration::from_secs(3));
        Ok(Self {
            nodes,
            traffic,
            proxies,
            client: client.no_proxy().build()?,
            query: json!({"query": vector, "limit": 10, "with_payload": true}).to_string(),
        })
    }

    fn node(&self, index: usize) -> Result<&Node> {
        self.nodes.nodes.get(index).context("no such node")
    }

    /// Creates and fills a collection. Without `delay_ms` it keeps Qdrant's defaults.
    async fn create(&self, delay_ms: Option<u64>) -> Result<Candidate> {
        let (direct, hosts) = (Direct::new()?, self.nodes.hosts());
        let entry = self.node(0)?.address.to_string();
        let name = delay_ms.map_or("default".to_owned(), |ms| format!("delay-{ms}"));
        direct
            .create(&entry, &name, WEIGHT, SHARDS, REPLICAS)
            .await?;
        if let Some(ms) = delay_ms {
            let params = json!({"params": {"read_fan_out_factor": 0, "read_fan_out_delay_ms": ms}});
            direct.change(&entry, &name, &params).await?;
        }
        direct.fill(&hosts, &name, 0..POINTS, WEIGHT).await?;
        let local = direct.local_shards(&entry, &name).await?;
        let mut remote_holders = Vec::new();
        for (index, host) in hosts.iter().enumerate() {
            let shards = direct.local_shards(host, &name).await?;
            ensure!(shards.len() == 1, "{host} holds {shards:?} of {name}");
            if shards != local {
                remote_holders.push(index);
            }
        }
        let [same_zone, faulty, _] = remote_holders[..] else {
            bail!("the remote shard of {name} is on nodes {remote_holders:?}");
        };
        let candidate = Candidate {
            collection: name,
            label: match delay_ms {
                None => "Qdrant's default".to_owned(),
                Some(0) => "factor 0, no delay".to_owned(),
                Some(ms) => format!("factor 0, delay {ms} ms"),
            },
            same_zone,
            faulty,
        };
        // An unmeasured warm-up, which opens the connections between the nodes.
        self.latencies(&candidate).await?;
        Ok(candidate)
    }

    async fn measure(&self, candidate: &Candidate, condition: Condition) -> Result<Measured> {
        let faulty = self.node(candidate.faulty)?;
        for traffic in &self.traffic {
            traffic.bytes.store(0, Ordering::Relaxed);
            traffic.searches.store(0, Ordering::Relaxed);
        }
        let latencies = tokio::select! {
            biased;
            never = impair(faulty, condition) => match never {},
            latencies = self.latencies(candidate) => latencies,
        };
        faulty.process.signal(Signal::SIGCONT);
        let latencies = latencies?;
        let mut measured = Measured {
            p50_ms: percentile(&latencies, 50).context("no query")?,
            p99_ms: percentile(&latencies, 99).context("no query")?,
            ..Measured::default()
        };
        let per_query =
            |sum: &AtomicU32| f64::from(sum.load(Ordering::Relaxed)) / f64::from(QUERIES);
        // The entry node's own port carries only Raft messages.
        for (index, traffic) in self.traffic.iter().enumerate().skip(1) {
            let (searches, kb) = (
                per_query(&traffic.searches),
                per_query(&traffic.bytes) / 1000.0,
            );
            measured.searches += searches;
            measured.kb += kb;
            if index != candidate.same_zone {
                measured.cross_zone_searches += searches;
                measured.cross_zone_kb += kb;
            }
        }
        ensure!(measured.searches > 0.0, "the proxies saw no shard search");
        // Let the faulty node work off its backlog before the next measurement.
        self.query(faulty.address, candidate).await?;
        Ok(measured)
    }

    /// Sends the queries to the entry node and returns their sorted latencies in milliseconds.
    async fn latencies(&self, candidate: &Candidate) -> Result<Vec<f64>> {
        let (entry, began) = (self.node(0)?.address, Instant::now());
        let queries = (0..QUERIES).map(|nth| async move {
            sleep_until(began + INTERVAL * nth).await;
            let sent = Instant::now();
            if let Ok(result) = timeout(LONGEST, self.query(entry, candidate)).await {
                result?;
            }
            anyhow::Ok(sent.elapsed().as_secs_f64() * 1000.0)
        });
        let mut latencies = try_join_all(queries).await?;
        latencies.sort_by(f64::total_cmp);
        Ok(latencies)
    }

    async fn query(&self, node: Ipv4Addr, candidate: &Candidate) -> Result<()> {
        let name = &candidate.collection;
        let url = format!("http://{node}:6333/collections/{name}/points/query");
        let request = self.client.post(url).header("api-key", API_KEY);
        let request = request.header("content-type", "application/json");
        let response = request.body(self.query.clone()).send().await?;
        let (status, body) = (response.status(), response.text().await?);
        ensure!(status.is_success(), "query of {name}: {status}: {body}");
        Ok(())
    }
}

/// Keeps the node in the condition until the future is dropped. The caller resumes the node.
async fn impair(node: &Node, condition: Condition) -> std::convert::Infallible {
    loop {
        if condition != Condition::Healthy {
            node.process.signal(Signal::SIGSTOP);
        }
        sleep(Duration::from_millis(80)).await;
        if condition == Condition::Throttled {
            node.process.signal(Signal::SIGCONT);
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Forwards every connection to the Qdrant at `node`, and counts the traffic.
async fn proxy(
    listener: TcpListener,
    node: Ipv4Addr,
    traffic: Arc<Traffic>,
) -> std::io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        let traffic = traffic.clone();
        tokio::spawn(async move {
            // The sender sees the connection close and reconnects, as it would without the proxy.
            if let Err(error) = forward(client, (node, QDRANT_PORT).into(), &traffic).await {
                tracing::debug!("A connection to {node} ended: {error}");
            }
        });
    }
}

async fn forward(client: TcpStream, to: SocketAddr, traffic: &Traffic) -> std::io::Result<()> {
    let server = TcpStream::connect(to).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) =
        (client.into_split(), server.into_split());
    let mut markers = Markers::default();
    let requests = relay(from_client, to_server, traffic, |bytes| {
        let searches = markers.count(bytes);
        traffic.searches.fetch_add(searches, Ordering::Relaxed);
    });
    let responses = relay(from_server, to_client, traffic, |_| {});
    tokio::try_join!(requests, responses).map(drop)
}

async fn relay(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    traffic: &Traffic,
    mut inspect: impl FnMut(&[u8]),
) -> std::io::Result<()> {
    let mut buffer = Vec::with_capacity(1 << 16);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        let length = u32::try_from(buffer.len()).map_err(std::io::Error::other)?;
        traffic.bytes.fetch_add(length, Ordering::Relaxed);
        inspect(&buffer);
        buffer.clear();
    }
    Ok(())
}

/// Finds [`MARKER`] in a stream that arrives in pieces.
#[derive(Default)]
struct Markers {
    /// The last four bytes, as a little-endian number.
    window: u32,
}

impl Markers {
    fn count(&mut self, bytes: &[u8]) -> u32 {
        const BITS: u32 = MARKER.to_bits();
        let mut count = 0;
        for byte in bytes {
            self.window = self.window >> 8 | u32::from(*byte) << 24;
            count += u32::from(self.window == BITS);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_is_counted_once_wherever_the_stream_is_split() {
        let stream = [0.5, MARKER, 0.5, MARKER].map(f32::to_le_bytes).concat();
        for at in 0..stream.len() {
            let (mut markers, (first, second)) = (Markers::default(), stream.split_at(at));
            assert_eq!(markers.count(first) + markers.count(second), 2, "{at}");
        }
    }
}
