//! Checks that no client request fails during a rolling update, behind a real load balancer that does not retry.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail};
use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::prelude::*;
use super::repairing::{COLLECTION, USUAL};
use super::rolling::{good, of_revision, setup};
use crate::lock;
use crate::world::API_KEY;
use crate::world::balancer::Balancer;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "balancer",
    about: "a rolling update behind a load balancer without retries: no request fails",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |balanced| {
            setup(balanced, 100, 117);
            balanced.balancer = true;
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// Number of concurrent clients.
const CLIENTS: u64 = 8;
/// Delay between two requests of one client.
const PAUSE: Duration = Duration::from_millis(25);
/// Minimum number of successful requests before the rolling update, and again after it.
const MORE: u64 = 200;

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let since = world.timeline.now();
    world.create(&world.leader()?, COLLECTION, USUAL).await?;
    let fault = "the collection was created";
    world.repaired(fault, since, world.size()).await?;

    let balancer = Balancer::start(world).await?;
    let requests = Requests::start(balancer.address);
    requests.more(world).await?;
    let begun = world.rolls("every task was replaced")?;
    let revision = world.ecs.deploy(good());
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    requests.more(world).await?;

    let (answered, failed) = (requests.answered(), lock(&requests.seen.failed).clone());
    world.step(format!(
        "{answered} requests succeeded, {} failed",
        failed.len()
    ));
    match failed.first() {
        None => Ok(()),
        Some(first) => {
            let detail = format!(
                "{} requests failed and {answered} succeeded; first failure: {first}",
                failed.len()
            );
            Err(Failure::new("no request fails", detail))
        }
    }
}

/// Clients that write and read continuously, without retries.
struct Requests {
    seen: Arc<Seen>,
    _clients: Vec<AbortOnDropHandle<()>>,
}

#[derive(Default)]
struct Seen {
    answered: AtomicU64,
    failed: Mutex<Vec<String>>,
}

impl Requests {
    fn start(address: SocketAddr) -> Self {
        let seen = Arc::new(Seen::default());
        let client = |number| {
            let asks = ask(address, number, seen.clone());
            AbortOnDropHandle::new(tokio::spawn(asks))
        };
        let _clients = (1..=CLIENTS).map(client).collect();
        Self { seen, _clients }
    }

    fn answered(&self) -> u64 {
        self.seen.answered.load(Ordering::Relaxed)
    }

    /// Waits until [`MORE`] further requests have succeeded.
    async fn more(&self, world: &World) -> Result<(), Failure> {
        let enough = self.answered() + MORE;
        let what = format!("{MORE} more requests");
        let answered = |_: &_| match self.answered() {
            now if now >= enough => Ok(()),
            now => bail!("{now} of {enough} requests succeeded"),
        };
        world.until(&what, timing::REST, answered).await.map(drop)
    }
}

/// Runs one client on its own keep-alive connection.
async fn ask(address: SocketAddr, number: u64, seen: Arc<Seen>) {
    let client = reqwest::Client::builder().no_proxy().build();
    let client = match client {
        Ok(client) => client,
        Err(error) => return lock(&seen.failed).push(error.to_string()),
    };
    for id in number * 1_000_000..u64::MAX {
        let vector = [(id % 97) as f32, 1.0, 1.0, 1.0];
        let (method, path, body) = match id % 2 {
            0 => {
                let points = json!({ "points": [{ "id": id, "vector": vector }] });
                (Method::PUT, "points?wait=true", points)
            }
            _ => (Method::POST, "points/scroll", json!({ "limit": 1 })),
        };
        let url = format!("http://{address}/collections/{COLLECTION}/{path}");
        match answer(&client, method, &url, &body).await {
            Ok(()) => _ = seen.answered.fetch_add(1, Ordering::Relaxed),
            Err(why) => lock(&seen.failed).push(format!("{path}: {why:#}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn answer(client: &reqwest::Client, method: Method, url: &str, body: &Value) -> Result<()> {
    let request = client.request(method, url).header("api-key", API_KEY);
    let answer = request.json(body).timeout(timing::REST).send().await?;
    match answer.status() {
        code if code.is_success() => Ok(()),
        code => bail!("{code}: {}", answer.text().await.unwrap_or_default()),
    }
}
