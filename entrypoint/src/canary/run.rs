//! A single canary run, from creating the collection to deleting it.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use futures::future::join_all;
use jiff::Timestamp;
use planner::canary::POINTS_PER_RUN;
use planner::ids::PeerId;
use qdrant_api::{
    Client, Cluster, CreateCollection, Distance, Nearest, Payload, Point, PointId, UpdateStatus,
    VectorParams,
};
use serde_json::json;

use super::{Outcome, Step, StepName, leftovers};
use crate::log::node_names::with_node_names;
use crate::qdrant::metadata::COMMIT_TIMEOUT;
use crate::qdrant::other_qdrant::rest_client_for_peer;

/// The timeout of a canary request. A client would consider a slower response an outage.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of replicas in a canary collection. With more replicas, a run would mostly measure consensus
/// rather than the nodes.
const MAX_REPLICAS: usize = 12;

/// A peer and the client for its Qdrant.
type Node = (PeerId, Result<Client>);

/// Runs the canary once. `failed` is the number of consecutive failures before this run.
pub(super) async fn run(client: &Client, failed: u32) -> Outcome {
    let (started_at, began) = (Timestamp::now(), Instant::now());
    let mut steps = Vec::new();
    let nodes = match nodes(client).await {
        Ok(nodes) => {
            run_steps(client, &nodes, failed, &mut steps).await;
            nodes.len()
        }
        Err(why) => {
            steps.push(step(StepName::Create, began, [why]));
            0
        }
    };
    let mut outcome = Outcome {
        started_at,
        seconds: began.elapsed().as_secs_f64(),
        checked_nodes: nodes,
        steps,
        failed_in_a_row: 0,
    };
    if !outcome.succeeded() {
        outcome.failed_in_a_row = failed.saturating_add(1);
    }
    outcome
}

async fn run_steps(client: &Client, nodes: &[Node], failed: u32, steps: &mut Vec<Step>) {
    let began = Instant::now();
    let name = match leftovers::name_for_next_run(client, failed).await {
        Ok(name) => name,
        Err(why) => return steps.push(step(StepName::Create, began, [why])),
    };
    let name = name.as_str();
    let created = create(client, name, nodes.len()).await;
    let exists = created.is_ok();
    steps.push(step(StepName::Create, began, created.err()));
    if exists {
        let began = Instant::now();
        // Write through another node if there is one, because all other requests already use the local Qdrant.
        let through = nodes.last().map(|(_, node)| node);
        let written = match through {
            Some(Ok(node)) => write(node, name).await,
            Some(Err(why)) => Err(anyhow!("{why:#}")),
            None => Err(anyhow!("Qdrant lists no nodes")),
        };
        steps.push(step(StepName::Write, began, written.err()));
        for (what, request) in [(StepName::Read, false), (StepName::Search, true)] {
            let began = Instant::now();
            let requested = nodes.iter().map(|(peer, node)| async move {
                let answer = match (node, request) {
                    (Err(why), _) => Err(anyhow!("{why:#}")),
                    (Ok(node), false) => read(node, name).await,
                    (Ok(node), true) => search(node, name).await,
                };
                answer
                    .err()
                    .map(|why| why.context(with_node_names(format!("peer {peer}"))))
            });
            let problems = join_all(requested).await.into_iter().flatten();
            steps.push(step(what, began, problems));
        }
    }
    // Clean up even if the creation failed: a request that timed out may still have created the collection.
    let began = Instant::now();
    let listed = client
        .canaries()
        .await
        .map(|all| all.iter().any(|one| one == name));
    let deleted = match listed {
        Ok(true) => leftovers::delete_if_canary(client, name).await,
        Ok(false) => Ok(()),
        Err(error) => Err(error.into()),
    };
    steps.push(step(StepName::Delete, began, deleted.err()));
}

fn step(name: StepName, began: Instant, problems: impl IntoIterator<Item = anyhow::Error>) -> Step {
    Step {
        name,
        slowest_node_seconds: began.elapsed().as_secs_f64(),
        problems: problems
            .into_iter()
            .map(|error| format!("{error:#}"))
            .collect(),
    }
}

/// Returns all peers that the local Qdrant lists, with the local one first.
async fn nodes(client: &Client) -> Result<Vec<Node>> {
    let info = match client.cluster().await? {
        Cluster::Enabled(info) => info,
        Cluster::Disabled => bail!("Qdrant is not running in distributed mode"),
    };
    let mut peers: Vec<PeerId> = info.peers.keys().copied().map(PeerId).collect();
    peers.sort_by_key(|peer| peer.0 != info.peer_id);
    let node = |peer| {
        let node = rest_client_for_peer(client, &info, peer);
        (peer, node.map(|node| node.with_timeout(REQUEST_TIMEOUT)))
    };
    Ok(peers.into_iter().map(node).collect())
}

async fn create(client: &Client, name: &str, nodes: usize) -> Result<()> {
    let replicas = u32::try_from(nodes.clamp(1, MAX_REPLICAS)).unwrap_or(1);
    let with = CreateCollection {
        vectors: VectorParams {
            size: 2,
            distance: Distance::Dot,
        },
        shard_number: Some(1),
        replication_factor: Some(replicas),
        // Require an acknowledgment from every replica, to expose write failures that a normal client would not notice.
        write_consistency_factor: Some(replicas),
    };
    let client = client.with_timeout(COMMIT_TIMEOUT);
    Ok(client.create_canary(name, &with).await?)
}

/// The test points. A higher ID scores higher against the search vector.
fn points() -> Vec<Point> {
    let point = |id: u64| Point {
        id: PointId::Num(id),
        vector: vec![id as f32, 1.0],
        payload: Payload::new(),
    };
    (1..=POINTS_PER_RUN).map(point).collect()
}

fn ids() -> Vec<PointId> {
    (1..=POINTS_PER_RUN).map(PointId::Num).collect()
}

async fn write(node: &Client, name: &str) -> Result<()> {
    let written = node.upsert_points(name, &points(), true, None).await?;
    match written.status {
        UpdateStatus::Completed => Ok(()),
        other => Err(anyhow!(
            "the write returned status {other:?} instead of Completed"
        )),
    }
}

async fn read(node: &Client, name: &str) -> Result<()> {
    let mut found: Vec<_> = node
        .retrieve(name, &ids(), None)
        .await?
        .into_iter()
        .map(|record| record.id)
        .collect();
    found.sort();
    match found == ids() {
        true => Ok(()),
        false => Err(anyhow!(
            "the read returned {} of {POINTS_PER_RUN} points",
            found.len()
        )),
    }
}

async fn search(node: &Client, name: &str) -> Result<()> {
    let what = Nearest {
        vector: &json!([1.0, 0.0]),
        using: None,
        among: &ids(),
        key: None,
    };
    let found = node.nearest(name, &what).await?;
    match found.first().map(|point| &point.id) {
        Some(PointId::Num(POINTS_PER_RUN)) => Ok(()),
        first => Err(anyhow!(
            "the search returned {} as the nearest point, expected {POINTS_PER_RUN}",
            json!(first)
        )),
    }
}
