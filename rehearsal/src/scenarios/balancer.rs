//! Proves that clients notice nothing when every task is replaced: behind a real load balancer that repeats no
//! request, none fails.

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

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "balancer",
    about: "every task is replaced behind a load balancer that repeats nothing: no request fails",
    cases: &[Case {
        name: "",
        setup: |balanced| {
            setup(balanced, 100, 117);
            balanced.balancer = true;
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// So many clients at a time.
const CLIENTS: u64 = 8;
/// Between two requests of one of them.
const PAUSE: Duration = Duration::from_millis(25);
/// Before and after the tasks are replaced there are so many requests at least.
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
        "{answered} requests were answered, {} failed",
        failed.len()
    ));
    match failed.first() {
        None => Ok(()),
        Some(first) => {
            let detail = format!("{} of {answered} failed, first: {first}", failed.len());
            Err(Failure::new("no request fails", detail))
        }
    }
}

/// Clients that write and search all the time, and try nothing twice.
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

    /// Waits for some more.
    async fn more(&self, world: &World) -> Result<(), Failure> {
        let enough = self.answered() + MORE;
        let what = format!("{MORE} more requests");
        let answered = |_: &_| match self.answered() {
            now if now >= enough => Ok(()),
            now => bail!("{now} of {enough} were answered"),
        };
        world.until(&what, timing::REST, answered).await.map(drop)
    }
}

/// One client, on a connection of its own that it keeps.
async fn ask(address: SocketAddr, number: u64, seen: Arc<Seen>) {
    let client = reqwest::Client::builder().no_proxy().build();
    let client = match client {
        Ok(client) => client,
        Err(error) => return lock(&seen.failed).push(error.to_string()),
    };
    for id in number * 1_000_000.. {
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
