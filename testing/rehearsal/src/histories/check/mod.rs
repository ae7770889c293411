//! Compares a cluster with a history, while no request is in flight: the schema on every node, and every replica by
//! scroll, by counts through each index, and by exact search on each vector.

pub(crate) mod content;
pub(crate) mod layout;
mod objects;
pub(crate) mod past;
mod queries;
pub(crate) mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use futures::future::try_join_all;

use self::content::{BadPoint, Comparison, Replica};
use self::layout::Layout;
use super::history::History;
use super::model::filter::Filter;
use super::model::point::FIRST_UUID;
use super::model::request::{Edit, Keys, Request, Selector, VectorConfig, Write};
use super::model::schema::Schema;
use super::model::{Model, Points};
use super::step::Via;
use super::wire::client::{Client, Error, HANG};
use crate::ecs::task::Task;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;
use crate::world::points::rest::Target;

const RESPONSIVE: &str = "no node hangs";
const SERVES: &str = "every node serves";
const SCHEMA: &str = "the schema is what was acknowledged";

/// Selects collections and aliases by name.
pub(crate) type Include<'i> = &'i (dyn Fn(&str) -> bool + Sync);

/// What all nodes report at one moment.
pub(crate) struct State {
    tasks: Vec<Arc<Task>>,
    layouts: Vec<Layout>,
    pub replicas: Vec<Replica>,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Differences in the schema, in counts and in searches.
    pub failures: Vec<Failure>,
    pub points: Vec<BadPoint>,
    /// What the cluster holds. Of the values of a point that differs, it has a valid one if there is any.
    pub found: Model,
}

/// Waits until all nodes agree on a healthy layout, and compares the selected collections with a history.
pub(crate) async fn compare(
    world: &World,
    client: &Client,
    include: Include<'_>,
    history: &Arc<History>,
) -> Result<Findings, Failure> {
    until_settled(world, async || {
        let state = read(world, client, include).await?;
        state.compare(client, history).await.map_err(unserved)
    })
    .await
}

/// Waits until all nodes agree on a healthy layout, and reads the replicas of the selected collections.
pub(crate) async fn read_settled(
    world: &World,
    client: &Client,
    include: Include<'_>,
) -> Result<State, Failure> {
    until_settled(world, async || read(world, client, include).await).await
}

/// Waits until all nodes agree on a healthy layout of the selected collections, and returns it.
pub(crate) async fn settled_layout(
    world: &World,
    client: &Client,
    include: Include<'_>,
) -> Result<Layout, Failure> {
    let read = async || read_layouts(client, &world.ecs.running(), include).await;
    Ok(until_settled(world, read).await?.pop().unwrap_or_default())
}

/// Repeats a read while the cluster repairs itself. What a successful read finds is final, however wrong.
async fn until_settled<T>(
    world: &World,
    read: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + world.patience(timing::REPAIRED);
    loop {
        match read().await {
            Err(failure) if failure.invariant != RESPONSIVE && Instant::now() < deadline => {
                tokio::time::sleep(timing::LOOK_AT_COPIES).await;
            }
            result => return result,
        }
    }
}

async fn read_layouts(
    client: &Client,
    tasks: &[Arc<Task>],
    include: Include<'_>,
) -> Result<Vec<Layout>, Failure> {
    let layouts = tasks.iter().map(|task| Layout::read(client, task, include));
    let layouts = try_join_all(layouts).await.map_err(unserved)?;
    layout::judge(&layouts)?;
    Ok(layouts)
}

async fn read(world: &World, client: &Client, include: Include<'_>) -> Result<State, Failure> {
    let tasks = world.ecs.running();
    let layouts = read_layouts(client, &tasks, include).await?;
    if let Some((task, layout)) = tasks.first().zip(layouts.first()) {
        let collections = layout.collections.iter();
        for (name, collection) in collections.filter(|(_, it)| !it.shards.is_empty()) {
            let keys = collection.keys.values().cloned().collect();
            finish_writes(client, task, name, keys)
                .await
                .map_err(unserved)?;
        }
    }
    let replicas = content::read(client, &tasks, &layouts).await;
    Ok(State {
        replicas: replicas.map_err(unserved)?,
        tasks,
        layouts,
    })
}

/// Waits until every replica has applied the writes with `wait=false`, by deleting no point behind them.
pub(crate) async fn finish_writes(
    client: &Client,
    task: &Task,
    name: &str,
    keys: BTreeSet<String>,
) -> Result<(), Error> {
    let keys = (!keys.is_empty()).then(|| Keys::Each(keys.into_iter().collect()));
    let nothing = Selector::Filter(Filter::HasId(vec![FIRST_UUID - 1]));
    let request = Request::write(name, keys, true, Write::Edit(nothing, Edit::Delete));
    client.send(task, &request, &Via::default(), HANG).await
}

impl State {
    pub(crate) fn replicas_of(&self, target: &Target) -> Vec<&Replica> {
        let replicas = self.replicas.iter();
        replicas
            .filter(|replica| replica.target == *target)
            .collect()
    }

    async fn compare(&self, client: &Client, history: &Arc<History>) -> Result<Findings, Error> {
        let mut findings = Findings::default();
        let schema = self.schema(history).unwrap_or_else(|(schema, difference)| {
            findings.failures.push(Failure::new(SCHEMA, difference));
            schema
        });
        for target in schema.targets() {
            let Some(collection) = schema.collections.get(&target.collection) else {
                continue;
            };
            let replicas = self.replicas_of(&target);
            let bad = bad_points(&replicas, (history, None), &target, &collection.vectors).await;
            let points = found(&replicas, &bad);
            // Points that differ can be repaired at any moment, which changes the results.
            if bad.is_empty() {
                for task in &self.tasks {
                    for replica in replicas
                        .iter()
                        .filter(|replica| replica.node == task.name())
                    {
                        let counted = queries::count(client, task, replica, collection).await?;
                        findings.failures.extend(counted);
                    }
                    let searched = queries::search(client, task, &target, &points, collection);
                    findings.failures.extend(searched.await?);
                }
            }
            findings.points.extend(bad);
            findings.found.points.insert(target, points);
        }
        findings.found.schema = schema;
        Ok(findings)
    }

    /// The possible schema that the nodes report, or else the newest one and how they differ from it.
    fn schema(&self, history: &History) -> Result<Schema, (Schema, String)> {
        let mut mismatch = Default::default();
        for schema in history.possible_schemas() {
            let layout = self.layouts.first();
            match layout.and_then(|layout| layout.objects.difference(&schema)) {
                None => return Ok(schema),
                Some(difference) => mismatch = (schema, difference),
            }
        }
        Err(mismatch)
    }
}

/// Compares on a thread of its own. With a long history that takes seconds, in which other requests would time out.
pub(crate) async fn bad_points(
    replicas: &[&Replica],
    (history, since): (&Arc<History>, Option<f64>),
    target: &Target,
    vectors: &BTreeMap<String, VectorConfig>,
) -> Vec<BadPoint> {
    let replicas = Vec::from_iter(replicas.iter().copied().cloned());
    let (history, target, vectors) = (history.clone(), target.clone(), vectors.clone());
    let compare = move || {
        let comparison = Comparison {
            replicas: replicas.iter().collect(),
            history: &history,
            target: &target,
            vectors: &vectors,
            since,
        };
        comparison.bad_points()
    };
    let compared = tokio::task::spawn_blocking(compare).await;
    compared.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn found(replicas: &[&Replica], bad: &[BadPoint]) -> Points {
    let mut points: Points = replicas
        .iter()
        .flat_map(|replica| replica.points.clone())
        .collect();
    for point in bad {
        match &point.valid {
            Some(Some(valid)) => drop(points.insert(point.id, valid.clone())),
            Some(None) => drop(points.remove(&point.id)),
            None => {}
        }
    }
    points
}

/// The failure of a request that a healthy cluster must answer.
pub(crate) fn unserved(error: Error) -> Failure {
    let invariant = match error {
        Error::Timeout(_) => RESPONSIVE,
        Error::Failed(..) | Error::Refused(..) | Error::NotSent(_) => SERVES,
    };
    Failure::new(invariant, error.to_string())
}

#[cfg(test)]
mod tests {
    use reqwest::Method;

    use super::*;
    use crate::histories::wire::client;

    #[tokio::test]
    async fn a_node_that_accepts_a_request_and_never_answers_hangs() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/cluster", listener.local_addr().unwrap());
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let request = http.request(Method::GET, url).timeout(timing::LOOK);
        let failure = unserved(client::result(request).await.unwrap_err());
        assert_eq!(failure.invariant, RESPONSIVE);
        assert!(failure.detail.contains("/cluster"), "{failure}");
    }
}
