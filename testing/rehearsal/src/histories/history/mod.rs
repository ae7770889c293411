//! Records requests and their answers, and derives from the model which states they allow.
//!
//! A check ends an *epoch*: what it found becomes the start of the next one. A request without an answer must have taken
//! effect by then, or never.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::interleavings::{self, Span, Tick};
use super::model::point::{Id, Point};
use super::model::request::{Change, Request};
use super::model::schema::Schema;
use super::model::{Expected, Model};
use crate::world::points::rest::Target;

/// Maximum number of calls that a report shows for one point.
const SHOWN: usize = 24;
/// How many seconds an epoch is kept after its end, to check backups against it.
const KEPT: f64 = 600.0;

/// Times are in seconds since the start of the run.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    current: Epoch,
    /// Earlier epochs with the times at which they ended.
    past: Vec<(f64, Arc<Epoch>)>,
}

#[derive(Debug, Clone, Default)]
struct Epoch {
    start: Model,
    calls: Vec<Call>,
    /// The time of each tick.
    ticks: Vec<f64>,
}

#[derive(Debug, Clone)]
struct Call {
    request: Request,
    /// Where a write of points goes.
    targets: Vec<Target>,
    /// The points that a write names, unless it can change any point.
    ids: Option<BTreeSet<Id>>,
    span: Span,
    /// How the request was sent and answered, for reports.
    log: String,
}

/// Identifies a call until its epoch ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallId(usize);

impl History {
    /// The state before the calls of the current epoch.
    pub(crate) fn model(&self) -> &Model {
        &self.current.start
    }

    /// Whether [`Self::model`] is the only possible state.
    pub(crate) fn is_certain(&self) -> bool {
        self.current.calls.is_empty()
    }

    /// Applies a request that was answered while the state was certain.
    pub(crate) fn apply(&mut self, request: &Request) -> Expected {
        self.current.start.apply(request)
    }

    /// Records a request that overlaps with others, or gets no answer. A write of points must be valid.
    pub(crate) fn begin(&mut self, request: Request, route: &str, at: f64) -> CallId {
        let epoch = &mut self.current;
        let (mut targets, mut ids) = (Vec::new(), None);
        if let Request::Change(name, Change::Points(points)) = &request {
            targets = epoch.start.schema.route(name, points.keys.as_ref());
            let named: Option<Vec<_>> = points.writes.iter().map(|write| write.ids()).collect();
            ids = named.map(|ids| ids.into_iter().flatten().collect());
        }
        let span = Span {
            began: epoch.tick(at),
            acknowledged: None,
        };
        epoch.calls.push(Call {
            request,
            targets,
            ids,
            span,
            log: format!("via {route}, sent at {at:.3}"),
        });
        CallId(epoch.calls.len() - 1)
    }

    /// Records the answer to a request. After an error, the request may still take effect.
    pub(crate) fn end(&mut self, call: CallId, at: f64, answer: Result<(), String>) {
        let tick = self.current.tick(at);
        if let Some(call) = self.current.calls.get_mut(call.0) {
            call.span.acknowledged = answer.is_ok().then_some(tick);
            call.log += &match answer {
                Ok(()) => format!(", acknowledged at {at:.3}"),
                Err(why) => format!(", failed at {at:.3}: {why}"),
            };
        }
    }

    /// Ends the epoch with the state that a check has found.
    pub(crate) fn settle(&mut self, found: Model, at: f64) {
        let next = Epoch {
            start: found,
            ..Epoch::default()
        };
        let ended = std::mem::replace(&mut self.current, next);
        self.past.retain(|(ended, _)| at - ended < KEPT);
        self.past.push((at, Arc::new(ended)));
    }

    pub(crate) fn possible_schemas(&self) -> Vec<Schema> {
        let epoch = &self.current;
        let calls = epoch.calls.iter().filter(|call| call.targets.is_empty());
        let (requests, spans): (Vec<_>, Vec<_>) =
            calls.map(|call| (&call.request, call.span)).unzip();
        let effect = |call: usize, schema: &Schema| {
            let after = requests.get(call).and_then(|request| schema.after(request));
            vec![after.unwrap_or_else(|| schema.clone())]
        };
        interleavings::possible(epoch.start.schema.clone(), &spans, Tick::MAX, &effect)
    }

    /// The values that a point can have now or, for a backup, at any time from `since` on.
    pub(crate) fn possible_points(
        &self,
        target: &Target,
        id: Id,
        since: Option<f64>,
    ) -> Vec<Option<Point>> {
        let epochs = self.epochs(since);
        (epochs.flat_map(|epoch| epoch.possible_points(target, id, since))).collect()
    }

    /// Every point that may exist now, or at any time from `since` on.
    pub(crate) fn ids(&self, target: &Target, since: Option<f64>) -> BTreeSet<Id> {
        let mut ids = BTreeSet::new();
        for epoch in self.epochs(since) {
            ids.extend(
                epoch
                    .start
                    .points
                    .get(target)
                    .into_iter()
                    .flat_map(|points| points.keys()),
            );
            let calls = epoch
                .calls
                .iter()
                .filter(|call| call.targets.contains(target));
            for call in calls {
                if let Request::Change(_, Change::Points(points)) = &call.request {
                    ids.extend(
                        points
                            .writes
                            .iter()
                            .filter_map(|write| write.ids())
                            .flatten(),
                    );
                }
            }
        }
        ids
    }

    /// The times at which the writes of this epoch were acknowledged.
    pub(crate) fn acknowledgements(&self) -> impl Iterator<Item = f64> {
        let writes = self
            .current
            .calls
            .iter()
            .filter(|call| !call.targets.is_empty());
        writes.filter_map(|call| self.current.ticks.get(call.span.acknowledged?).copied())
    }

    /// The points of this epoch's writes that were not acknowledged.
    pub(crate) fn unacknowledged(&self) -> Vec<(Target, BTreeSet<Id>)> {
        let calls = self.current.calls.iter();
        let calls = calls.filter(|call| call.span.acknowledged.is_none());
        let points = calls.flat_map(|call| {
            call.targets.iter().map(|target| {
                let ids = call.ids.clone();
                (
                    target.clone(),
                    ids.unwrap_or_else(|| self.ids(target, None)),
                )
            })
        });
        points.collect()
    }

    /// Formats the newest calls that concern a point, one on each line.
    pub(crate) fn describe(&self, target: &Target, id: Id, since: Option<f64>) -> String {
        let calls = self
            .epochs(since)
            .flat_map(|epoch| epoch.calls_of(target, id));
        let calls: Vec<_> = calls.collect();
        let line = |call: &&Call| {
            let request = serde_json::to_string(&call.request).unwrap_or_default();
            format!("\n    {request:.300} {}", call.log)
        };
        let shown = calls.iter().skip(calls.len().saturating_sub(SHOWN));
        shown.map(line).collect()
    }

    fn epochs(&self, since: Option<f64>) -> impl Iterator<Item = &Epoch> {
        let past = self.past.iter();
        let past = past.filter(move |(ended, _)| since.is_some_and(|since| *ended >= since));
        past.map(|(_, epoch)| &**epoch).chain([&self.current])
    }
}

impl Epoch {
    fn tick(&mut self, at: f64) -> Tick {
        self.ticks.push(at);
        self.ticks.len() - 1
    }

    fn calls_of<'e>(&'e self, target: &Target, id: Id) -> Vec<&'e Call> {
        let concerns = |call: &&Call| match &call.request {
            Request::DeleteCollection(name) => *name == target.collection,
            Request::Change(_, Change::Points(_)) => {
                call.targets.contains(target)
                    && call.ids.as_ref().is_none_or(|ids| ids.contains(&id))
            }
            Request::Change(name, change) => {
                self.start.schema.resolve(name) == target.collection
                    && match change {
                        Change::DeleteKey(key) => Some(key) == target.key.as_ref(),
                        change => matches!(change, Change::DeleteVector(_)),
                    }
            }
            Request::CreateCollection(..) | Request::Aliases(_) => false,
        };
        self.calls.iter().filter(concerns).collect()
    }

    fn possible_points(&self, target: &Target, id: Id, since: Option<f64>) -> Vec<Option<Point>> {
        let start = self
            .start
            .points
            .get(target)
            .and_then(|points| points.get(&id));
        let calls = self.calls_of(target, id);
        let spans: Vec<_> = calls.iter().map(|call| call.span).collect();
        let since = since.map_or(Tick::MAX, |since| {
            self.ticks.partition_point(|at| *at < since)
        });
        let effect = |call: usize, point: &Option<Point>| {
            (calls.get(call)).map_or_else(Vec::new, |call| call.effect(id, point.clone()))
        };
        interleavings::possible(start.cloned(), &spans, since, &effect)
    }
}

impl Call {
    /// What a call that concerns a point can make of it. A batch without an answer can end after any write.
    fn effect(&self, id: Id, mut point: Option<Point>) -> Vec<Option<Point>> {
        match &self.request {
            Request::Change(_, Change::Points(points)) => {
                let after_each = points.writes.iter().map(|write| {
                    write.apply(id, &mut point);
                    point.clone()
                });
                let mut states: Vec<_> = after_each.collect();
                match self.span.acknowledged {
                    Some(_) => states.pop().into_iter().collect(),
                    None => states,
                }
            }
            Request::Change(_, Change::DeleteVector(name)) => {
                if let Some(point) = &mut point {
                    point.vectors.remove(name);
                }
                vec![point]
            }
            _ => vec![None],
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
