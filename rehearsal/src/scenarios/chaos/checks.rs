//! Checks a repaired cluster while its clients are paused: no node hangs, all nodes report the same layout, and objects
//! and points are consistent with the write history. Replicas may differ on a point only for a known cause, and only if
//! an alarm reports the tie.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};

use super::causes::{Cause, Causes, LoggedDifferences};
use super::client::Error;
use super::clients::{Clients, PointWrite, permanent};
use super::content::{self, BadPoint, Replica};
use super::divergence::Ties;
use super::history::{History, Op, Stamp};
use super::layout::{self, Layout};
use super::operator::{self, UnequalPoint};
use super::restore;
use super::writers::Writers;
use crate::verdict::Failure;
use crate::world::points::ledger::Difference;
use crate::world::points::rest::Target;
use crate::{lock, timing};

const RESPONSIVE: &str = "no node hangs";
const SERVES: &str = "every node serves";
const OBJECTS: &str = "no acknowledged creation or deletion is lost";
const REPORTED: &str = "a point that differs is repaired or named by an alarm";
/// Time for replicas to apply `wait=false` writes and cancelled writes. A repair by the entrypoint in that time hides no
/// violation, because [`LoggedDifferences`] finds it.
const APPLY: Duration = Duration::from_secs(5);

/// The cluster state as reported by all nodes at one moment.
pub(super) struct State {
    names: BTreeSet<String>,
    pub(super) replicas: Vec<Replica>,
    ties: Ties,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) failures: Vec<Failure>,
    pub(super) difference: Difference,
    pub(super) unequal: Vec<UnequalPoint>,
    points: Vec<ReportedPoint>,
    objects: Vec<String>,
}

/// A point that was reported as a violation, and its newest write. It is reported again only after another write.
type ReportedPoint = (Target, u64, Option<Stamp>);

#[derive(Debug, Default)]
pub(super) struct Checks {
    reported_points: BTreeSet<ReportedPoint>,
    reported_objects: BTreeSet<String>,
    logged: LoggedDifferences,
}

impl Checks {
    pub(super) async fn run(
        &mut self,
        clients: &Clients<'_>,
        writers: &Writers<'_>,
        causes: Causes,
    ) -> Findings {
        let world = clients.world;
        let mut findings = self.compare(clients, &causes).await;
        let failures = &mut findings.failures;
        if !findings.unequal.is_empty() {
            failures.extend(self.end_ties(clients, &findings.unequal).await);
        }
        failures.extend(operator::until_no_alarm(world).await.err());
        failures.extend(write_through_every_node(clients, writers).await);
        failures.extend(self.logged.check(world, causes));
        findings
    }

    /// Writes the points again, and checks that no replicas differ afterwards.
    async fn end_ties(&mut self, clients: &Clients<'_>, points: &[UnequalPoint]) -> Vec<Failure> {
        let world = clients.world;
        world.step(format!("Writing {} tied points again", points.len()));
        let written = async {
            let through = world.leader()?;
            operator::write_again(clients, &through, points)
                .await
                .map_err(unserved)
        };
        match written.await {
            Ok(()) => self.compare(clients, &Causes::default()).await.failures,
            Err(failure) => vec![failure],
        }
    }

    async fn compare(&mut self, clients: &Clients<'_>, causes: &Causes) -> Findings {
        let mut findings = self
            .settled(clients, causes)
            .await
            .unwrap_or_else(|failure| Findings {
                failures: vec![failure],
                ..Findings::default()
            });
        self.reported_points.extend(findings.points.drain(..));
        self.reported_objects.extend(findings.objects.drain(..));
        let unnamed = findings.unequal.iter().filter(|point| !point.named);
        let unnamed = unnamed.map(|point| Failure::new(REPORTED, &point.detail));
        findings.failures.extend(unnamed);
        findings
    }

    async fn settled(&self, clients: &Clients<'_>, causes: &Causes) -> Result<Findings, Failure> {
        let (world, mut first_read) = (clients.world, None);
        loop {
            let state = read_settled(clients, &|name| !name.starts_with(restore::PREFIX)).await?;
            let findings = self.judge(
                &state,
                &lock(&clients.objects),
                &lock(&clients.points),
                causes,
            );
            let waited = first_read.get_or_insert_with(Instant::now).elapsed();
            let applied = findings.failures.is_empty() || waited > APPLY;
            let named = findings.unequal.iter().all(|point| point.named);
            if applied && (named || waited > world.patience(timing::REPAIRED)) {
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
        causes: &Causes,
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
            let counts = |point: &&BadPoint| point.differs || !recreated;
            let bad = content::judge(&replicas, history);
            for point in bad.iter().filter(counts) {
                let reported = (target.clone(), point.id, history.newest(&point.id));
                if let Some((cause, op)) = may_tie(point, causes.of(&target.collection, point.id)) {
                    findings.unequal.push(UnequalPoint {
                        target: target.clone(),
                        id: point.id,
                        cause,
                        op,
                        named: state.alarm_names(target, point, &bad),
                        detail: point.failure(target, history).detail,
                    });
                } else if !self.reported_points.contains(&reported) {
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

/// Whether the point's values are acceptable in a tie. If so, returns its cause and the write that ends it.
fn may_tie(point: &BadPoint, cause: Option<Cause>) -> Option<(Cause, Op)> {
    // An interrupted write may or may not take effect, but it makes no replica miss an acknowledged one.
    let cause = cause.filter(|cause| *cause == Cause::Damage || point.wrong.is_none());
    cause.zip(point.valid)
}

impl State {
    /// Whether an alarm reports a tie on `point`. `bad` holds all bad points of the target.
    fn alarm_names(&self, target: &Target, point: &BadPoint, bad: &[BadPoint]) -> bool {
        let same_shard = |other: &&BadPoint| other.differs && other.shard == point.shard;
        let differing = bad.iter().filter(same_shard).count();
        point.shard.is_some_and(|shard| {
            self.ties
                .names(&target.collection, shard, point.id, differing)
        })
    }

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
        ties: Ties::of(&clients.world.observer.latest()),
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
            ties: Ties::default(),
        };
        let (mut checks, points) = (Checks::default(), BTreeMap::new());
        let causes = Causes::default();
        assert_eq!(
            checks.judge(&state, &objects, &points, &causes).failures,
            []
        );
        state.names.clear();
        let findings = checks.judge(&state, &objects, &points, &causes);
        assert_eq!(findings.failures[0].invariant, OBJECTS);
        checks.reported_objects.extend(findings.objects);
        assert_eq!(
            checks.judge(&state, &objects, &points, &causes).failures,
            []
        );
    }

    /// Judges replicas that hold these writes of point 1; see [`content::tests::replicas`].
    fn judge(stamps: &[Option<usize>], cause: Option<Cause>, alarm: &str) -> Findings {
        let (replicas, history) = content::tests::replicas(stamps);
        let state = State {
            names: BTreeSet::new(),
            replicas,
            ties: Ties::parse([alarm]),
        };
        let mut causes = Causes::default();
        if let Some(cause) = cause {
            causes.add(cause, "c", 1..2);
        }
        let points = [("c".into(), history)].into();
        Checks::default().judge(&state, &History::default(), &points, &causes)
    }

    const TIE: &str = "c/0: no majority on 1 point (1)";

    #[test]
    fn a_point_with_a_cause_and_a_valid_value_waits_for_an_alarm() {
        for (stamps, cause) in [
            ([None, Some(1), None], Cause::Damage),
            ([Some(1), Some(2), Some(2)], Cause::InterruptedWrite),
        ] {
            for (alarm, named) in [(TIE, true), ("c/0: no majority on 1 point (2)", false)] {
                let findings = judge(&stamps, Some(cause), alarm);
                assert_eq!(findings.failures, []);
                let point = &findings.unequal[0];
                assert_eq!((point.op, point.named), (Op::Upsert, named));
            }
        }
    }

    #[test]
    fn an_alarm_excuses_neither_a_loss_nor_a_difference_without_a_cause() {
        for (stamps, cause) in [
            ([None, None, None], Some(Cause::Damage)),
            ([None, Some(0), None], Some(Cause::Damage)),
            ([Some(0), Some(2), Some(2)], Some(Cause::InterruptedWrite)),
            ([Some(1), Some(2), Some(2)], None),
        ] {
            let findings = judge(&stamps, cause, TIE);
            assert_eq!((findings.failures.len(), findings.unequal.len()), (1, 0));
        }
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
