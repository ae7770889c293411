//! Checks TLS with certificates that the tasks generate. With peer-to-peer TLS, the cluster forms, repairs itself and
//! keeps every write. With TLS on all ports, every task serves clients, including a replacement. Rolling updates turn
//! TLS on and off under writes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, ensure};
use planner::alarms::AlarmName;
use qdrant_api::wire::Tls;
use qdrant_api::{
    ApiKey, Client, CreateCollection, Distance, Payload, Point, PointId, VectorParams,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

use super::prelude::*;
use super::repairing::{begin, end, kill_and_repair, setup};
use super::rolling;
use crate::ecs::Change;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "tls",
    about: "TLS between peers, then on all ports, with certificates that the tasks generate",
    cases: &[
        Case {
            name: "peers",
            tier: Tier::Full,
            setup: |peers| {
                setup(peers);
                peers.real = true;
                peers.env = vec![(P2P, "true".into())];
            },
            run: |world| Box::pin(between_peers(world)),
        },
        Case {
            name: "everybody",
            tier: Tier::Full,
            setup: |all| {
                all.real = true;
                all.at_least = 3;
                all.allowed.events = vec!["peer.gone"];
                all.env = vec![(P2P, "true".into()), (SERVICE, "true".into())];
            },
            run: |world| Box::pin(everybody(world)),
        },
        Case {
            name: "on-and-off",
            tier: Tier::Full,
            setup: |world| {
                rolling::setup(world, 100, 134);
                world.real = true;
                world.longest = Duration::from_secs(900);
                // The task that is deployed too early refuses to join.
                world.allowed.events.push("action.failed");
                world.allowed.alarms.push(AlarmName::KeyRefused);
            },
            run: |world| Box::pin(on_and_off(world)),
        },
    ],
};

const P2P: &str = "QDRANT__CLUSTER__P2P__ENABLE_TLS";
const SERVICE: &str = "QDRANT__SERVICE__ENABLE_TLS";
const MIXED: &str = "ENTRYPOINT_MIXED_TLS";
const COLLECTION: &str = "secrets";
const POINTS: u64 = 100;

async fn between_peers(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let victim = ordinary(world)?;
    kill_and_repair(world, &points, &victim, "a task died").await?;
    end(world, points).await
}

async fn everybody(world: &World) -> Result<(), Failure> {
    world.ecs.scale(world.size());
    all_ready(world, None).await?;
    let tls = trust(world).context("load the cluster's CA certificate")?;
    let tasks = world.ecs.running();
    let [first, victim, ..] = tasks.as_slice() else {
        return Err(Failure::new("two tasks are running", "fewer were found"));
    };
    fill(&client(first, &tls)?)
        .await
        .context("write over TLS")?;
    world.kill(victim, "its replacement also uses TLS").await?;
    all_ready(world, Some(victim.number)).await?;
    for task in world.ecs.running() {
        let count = client(&task, &tls)?.count(COLLECTION, true, None).await;
        let count = count.context("count over TLS")?;
        if count != POINTS {
            let detail = format!("{} counts {count} of {POINTS} points", task.name());
            return Err(Failure::new("no acknowledged write is lost", detail));
        }
    }
    Ok(())
}

async fn on_and_off(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let deploy = |mixed: bool, tls: bool| {
        let env = [(MIXED, mixed), (P2P, tls), (SERVICE, tls)];
        let env = env
            .map(|(name, on)| (name.to_owned(), on.to_string()))
            .into();
        world.ecs.deploy(Change {
            env,
            ..Change::default()
        })
    };
    let too_early = deploy(true, true);
    // Only the task that the leader admits tries to join.
    let refused = || {
        let tasks = world.ecs.running();
        let new = tasks.iter().filter(|task| task.revision == too_early);
        let mut logs = new.filter_map(|task| std::fs::read_to_string(&task.log).ok());
        logs.any(|log| log.contains("deploy ENTRYPOINT_MIXED_TLS=true first"))
            .then_some(())
    };
    world
        .aim(
            "a task with incompatible TLS settings to refuse to join",
            timing::REST,
            refused,
        )
        .await?;
    let either = Tls {
        or_plain: true,
        ..trust(world)?
    };
    fill(&client(&*world.leader()?, &either)?)
        .await
        .context("write")?;
    let mut written = POINTS;
    for (mixed, tls) in [
        (true, false),
        (true, true),
        (false, true),
        (true, true),
        (true, false),
        (false, false),
    ] {
        written = write_until_rolled_out(world, &either, deploy(mixed, tls), written).await?;
        all_ready(world, None).await?;
        every_copy_has(world, &either, written).await?;
        world.step(format!(
            "TLS {tls}, mixed {mixed}: every replica has its share of {written} points"
        ));
    }
    Ok(())
}

/// Writes consecutive ids from `next`, retrying each until it is acknowledged. Returns the first unwritten id.
async fn write_until_rolled_out(
    world: &World,
    tls: &Tls,
    revision: u32,
    mut next: u64,
) -> anyhow::Result<u64> {
    let mut acknowledged = Instant::now();
    let mut pace = tokio::time::interval(timing::LOOK);
    loop {
        for task in world.ecs.running() {
            pace.tick().await;
            match write(&client(&task, tls)?, next..next + 1).await {
                Ok(()) if rolling::of_revision(world, revision).is_ok() => return Ok(next + 1),
                Ok(()) => (next, acknowledged) = (next + 1, Instant::now()),
                Err(why) => ensure!(
                    acknowledged.elapsed() < timing::REST,
                    "no task accepts writes: {why}"
                ),
            }
        }
        tokio::task::yield_now().await;
    }
}

async fn every_copy_has(world: &World, tls: &Tls, written: u64) -> anyhow::Result<()> {
    let mut counts = BTreeSet::new();
    for task in world.ecs.running() {
        let client = client(&task, tls)?;
        let placed = client.collection_cluster(COLLECTION).await?;
        let here = placed
            .replicas()
            .filter(|copy| copy.peer_id == placed.peer_id && copy.state.is_active());
        for shard in here.map(|copy| copy.shard_id).collect::<Vec<_>>() {
            counts.insert((shard, client.count_local(COLLECTION, shard).await?));
        }
    }
    let all: u64 = counts.iter().map(|(_, count)| count).sum();
    ensure!(
        counts.len() == 2 && all == written,
        "{counts:?} of {written}"
    );
    Ok(())
}

/// Waits until all tasks report ready and the killed task `gone` has disappeared. It relies on the tasks' own status,
/// because the observer cannot reach Qdrant over TLS.
async fn all_ready(world: &World, gone: Option<usize>) -> Result<(), Failure> {
    let ready = world.until("all tasks are ready", timing::REST, |sample| {
        let ready = sample.running().filter(|view| view.ready()).count();
        let stays = sample.running().any(|view| Some(view.task) == gone);
        ensure!(
            !stays && ready == world.size() && sample.running().count() == ready,
            sample.describe()
        );
        Ok(())
    });
    ready.await.map(drop)
}

/// Builds a TLS configuration that trusts the cluster's certificate authority.
fn trust(world: &World) -> anyhow::Result<Tls> {
    let record = std::fs::read(world.efs.records().join("authority.secret"))?;
    let record: Value = serde_json::from_slice(&record)?;
    let certificate = record.get("certificate").and_then(Value::as_str);
    let certificate = certificate.context("the authority has no certificate")?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate.as_bytes())?)?;
    #[expect(deprecated, reason = "Qdrant uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Tls {
        config: Arc::new(config),
        or_plain: false,
    })
}

fn client(task: &Task, tls: &Tls) -> anyhow::Result<Client> {
    let base = format!("https://{}:6333", task.address).parse()?;
    let key = ApiKey::new(task.api_key.clone())?;
    Ok(Client::with_tls(base, Some(key), timing::REST, Some(tls))?)
}

async fn fill(client: &Client) -> Result<(), qdrant_api::Error> {
    let with = CreateCollection {
        vectors: VectorParams {
            size: 2,
            distance: Distance::Dot,
        },
        shard_number: None,
        replication_factor: None,
        write_consistency_factor: None,
    };
    client.create_collection(COLLECTION, &with).await?;
    write(client, 0..POINTS).await
}

async fn write(client: &Client, ids: Range<u64>) -> Result<(), qdrant_api::Error> {
    let point = |id| Point {
        id: PointId::Num(id),
        vector: vec![1.0, 2.0],
        payload: Payload::new(),
    };
    let points: Vec<_> = ids.map(point).collect();
    let written = client.upsert_points(COLLECTION, &points, true, None).await;
    written.map(drop)
}
