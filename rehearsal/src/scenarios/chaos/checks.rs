//! Checks a repaired cluster while its clients are paused: no node hangs, all nodes report the same layout, and objects
//! and points are consistent with the write history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};

use super::client::Error;
use super::clients::{Clients, PointWrite, permanent};
use super::content::{self, BadPoint, Replica};
use super::history::{History, Op, Stamp};
use super::layout::{self, Layout};
use super::restore;
use super::writers::Writers;
use crate::verdict::Failure;
use crate::world::points::ledger::Difference;
use crate::world::points::rest::Target;
use crate::{lock, timing};

const RESPONSIVE: &str = "no node hangs";
const SERVES: &str = "every node serves";
const OBJECTS: &str = "no acknowledged creation or deletion is lost";
/// Time for replicas to apply `wait=false` writes and cancelled writes. It is far shorter than the interval at which
/// the entrypoint compares and repairs replicas, because those repairs would hide violations.
const APPLY: Duration = Duration::from_secs(5);

/// The cluster state as reported by all nodes at one moment.
pub(super) struct State {
    names: BTreeSet<String>,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) failures: Vec<Failure>,
    pub(super) difference: Difference,
    points: Vec<ReportedPoint>,
    objects: Vec<String>,
}

/// A point that was reported as a violation, and its newest write. It is reported again only after another write.
type ReportedPoint = (Target, u64, Option<Stamp>);

#[derive(Debug, Default)]
pub(super) struct Checks {
    reported_points: BTreeSet<ReportedPoint>,
    reported_objects: BTreeSet<String>,
}

impl Checks {
    pub(super) async fn run(&mut self, clients: &Clients<'_>, writers: &Writers<'_>) -> Findings {
        let mut findings = self
            .settled(clients)
            .await
            .unwrap_or_else(|failure| Findings {
                failures: vec![failure],
                ..Findings::default()
            });
        self.reported_points.extend(findings.points.drain(..));
        self.reported_objects.extend(findings.objects.drain(..));
        findings
            .failures
            .extend(write_through_every_node(clients, writers).await);
        findings
    }

    async fn settled(&self, clients: &Clients<'_>) -> Result<Findings, Failure> {
        let mut deadline = None;
        loop {
            let state = read_settled(clients, &|name| !name.starts_with(restore::PREFIX)).await?;
            let findings = self.judge(&state, &lock(&clients.objects), &lock(&clients.points));
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + APPLY);
            if findings.failures.is_empty() || Instant::now() > deadline {
                *lock(&clients.existing) = state.names;
                return Ok(findings);
            }
            tokio::time::sleep(timing::STILL).await;
        }
    }

    fn judge(
        &self,
        state: &State,
        objects: &History<String>,
        points: &BTreeMap<Target, History<u64>>,
    ) -> Findings {
        let mut findings = Findings::default();
        for name in objects
            .keys()
            .filter(|name| !self.reported_objects.contains(*name))
        {
            if let Some(wrong) = objects.judge_existence(name, state.names.contains(name)) {
                let detail = format!("{name} is {wrong:?}\n  writes:{}", objects.describe(name));
                findings.failures.push(Failure::new(OBJECTS, detail));
                findings.objects.push(name.clone());
            }
        }
        for (target, history) in points {
            let name = target.key.as_ref().unwrap_or(&target.collection);
            let replicas = state.replicas_of(target);
            if replicas.is_empty() && permanent().contains(target) {
                findings
                    .failures
                    .push(Failure::new(OBJECTS, format!("{target} is gone")));
            }
            // A delayed create request can arrive after the deletion and recreate the collection or shard key with no
            // points.
            let recreated = objects.deletion_sent(name);
            let counts = |point: &BadPoint| point.differs || !recreated;
            for point in content::judge(&replicas, history)
                .into_iter()
                .filter(counts)
            {
                let reported = (target.clone(), point.id, history.newest(&point.id));
                if !self.reported_points.contains(&reported) {
                    findings.failures.push(point.failure(target, history));
                    findings
                        .difference
                        .wrong
                        .extend(point.wrong.map(|wrong| (point.id, wrong)));
                    findings.points.push(reported);
                }
            }
        }
        findings
    }
}

impl State {
    pub(super) fn replicas_of(&self, target: &Target) -> Vec<&Replica> {
        self.replicas
            .iter()
            .filter(|replica| replica.target == *target)
            .collect()
    }
}

/// Waits until the layouts of the selected collections agree and are healthy, and reads their replicas.
pub(super) async fn read_settled(
    clients: &Clients<'_>,
    include: &(dyn Fn(&str) -> bool + Sync),
) -> Result<State, Failure> {
    let deadline = Instant::now() + clients.world.patience(timing::REPAIRED);
    loop {
        match read(clients, include).await {
            Err(failure) if failure.invariant != RESPONSIVE && Instant::now() < deadline => {
                tokio::time::sleep(timing::LOOK_AT_COPIES * 2).await;
            }
            result => return result,
        }
    }
}

async fn read(
    clients: &Clients<'_>,
    include: &(dyn Fn(&str) -> bool + Sync),
) -> Result<State, Failure> {
    let (client, tasks) = (&clients.client, clients.world.ecs.running());
    let layouts = tasks.iter().map(|task| Layout::read(client, task, include));
    let layouts = try_join_all(layouts).await.map_err(unserved)?;
    layout::judge(&layouts)?;
    Ok(State {
        names: layouts.iter().flat_map(Layout::names).collect(),
        replicas: content::read(client, &tasks, &layouts)
            .await
            .map_err(unserved)?,
    })
}

/// Writes a new point through every node. The next check verifies these writes.
async fn write_through_every_node(clients: &Clients<'_>, writers: &Writers<'_>) -> Vec<Failure> {
    let mut writes = Vec::new();
    for task in clients.world.ecs.running() {
        for target in permanent() {
            let write = PointWrite::new(&target, writers.new_id(), Op::Upsert).patient();
            let task = task.clone();
            writes.push(async move { clients.write_via(&task, &write).await });
        }
    }
    let answers = join_all(writes).await;
    answers
        .into_iter()
        .filter_map(Result::err)
        .map(unserved)
        .collect()
}

fn unserved(error: Error) -> Failure {
    let invariant = match error {
        Error::Timeout(_) => RESPONSIVE,
        Error::Failed(..) => SERVES,
    };
    Failure::new(invariant, error.to_string())
}

#[cfg(test)]
mod tests {
    use reqwest::Method;

    use super::*;

    #[test]
    fn a_missing_object_is_reported_once() {
        let mut objects = History::default();
        let stamp = objects.begin(["alias_1".to_owned()], Op::Upsert, "t1".into(), 0.0);
        objects.end(stamp, 1.0, Ok(()));
        let mut state = State {
            names: ["alias_1".into()].into(),
            replicas: Vec::new(),
        };
        let (mut checks, points) = (Checks::default(), BTreeMap::new());
        assert_eq!(checks.judge(&state, &objects, &points).failures, []);
        state.names.clear();
        let findings = checks.judge(&state, &objects, &points);
        assert_eq!(findings.failures[0].invariant, OBJECTS);
        checks.reported_objects.extend(findings.objects);
        assert_eq!(checks.judge(&state, &objects, &points).failures, []);
    }

    #[tokio::test]
    async fn a_node_that_accepts_a_request_and_never_answers_hangs() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/cluster", listener.local_addr().unwrap());
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let request = http.request(Method::GET, url).timeout(timing::LOOK);
        let failure = unserved(super::super::client::result(request).await.unwrap_err());
        assert_eq!(failure.invariant, RESPONSIVE);
        assert!(failure.detail.contains("/cluster"), "{failure}");
    }
}
