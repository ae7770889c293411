//! The states of the model by time of day, to which a restore or a recovery may return.

use std::ops::RangeInclusive;

use jiff::Timestamp;

use super::model::Model;
use super::model::request::{Change, Request, Writes};
use crate::world::points::rest::Target;

#[derive(Default)]
pub(crate) struct Timeline(Vec<Transition>);

/// It has taken effect at some time from `began` to `ended`.
struct Transition {
    began: Timestamp,
    ended: Timestamp,
    cause: Cause,
}

enum Cause {
    Request(Request),
    Found(Model),
}

/// A state that the cluster may have had at any time from `from` to `to`.
pub(crate) struct PastState {
    pub from: Timestamp,
    pub to: Timestamp,
    pub model: Model,
}

impl Timeline {
    /// Records a request that has just ended. Without an answer, it lasts until the next [`Self::found`].
    pub(crate) fn sent(&mut self, request: &Request, began: Timestamp, is_answered: bool) {
        let ended = if is_answered {
            Timestamp::now()
        } else {
            Timestamp::MAX
        };
        let cause = Cause::Request(request.clone());
        self.0.push(Transition {
            began,
            ended,
            cause,
        });
    }

    /// Records a state that the cluster may take on from now until the next [`Self::found`].
    pub(crate) fn may_become(&mut self, model: Model) {
        self.0.push(Transition {
            began: Timestamp::now(),
            ended: Timestamp::MAX,
            cause: Cause::Found(model),
        });
    }

    /// Records the state that the cluster has now, and may have had since `began`.
    pub(crate) fn found(&mut self, model: Model, began: Timestamp) {
        let (ended, cause) = (Timestamp::now(), Cause::Found(model));
        if let Some(last) = self.0.last_mut() {
            last.ended = last.ended.min(ended);
        }
        self.0.push(Transition {
            began,
            ended,
            cause,
        });
    }

    /// Every state that the cluster may have had from `from` to `to`, with the points of only one collection.
    pub(crate) fn states(
        &self,
        from: Timestamp,
        to: Timestamp,
        collection: Option<&str>,
    ) -> Vec<PastState> {
        let is_start = |it: &Transition| it.ended < from && matches!(it.cause, Cause::Found(_));
        let first = self.0.iter().rposition(is_start).unwrap_or(0);
        let (mut model, mut since, mut states) = (Model::default(), Timestamp::MIN, Vec::new());
        let mut keep = |model: &Model, since, until| {
            if since <= to && until >= from {
                let own = model
                    .points
                    .iter()
                    .filter(|(it, _)| Some(it.collection.as_str()) == collection);
                let points = own
                    .map(|(target, points)| (target.clone(), points.clone()))
                    .collect();
                let model = Model {
                    schema: model.schema.clone(),
                    points,
                };
                states.push(PastState {
                    from: since,
                    to: until,
                    model,
                });
            }
        };
        for Transition {
            began,
            ended,
            cause,
        } in self.0.iter().skip(first)
        {
            keep(&model, since, *ended);
            since = *began;
            match cause {
                Cause::Found(found) => model.clone_from(found),
                Cause::Request(request) => {
                    if *began <= to && *ended >= from {
                        halfway(&model, request, &mut |state| keep(state, *began, *ended));
                    }
                    model.apply(request);
                }
            }
        }
        keep(&model, since, Timestamp::MAX);
        states
    }

    /// The states of a collection during a backup. They count as simultaneous, because a backup takes the settings and
    /// each shard at a moment of its own. Those that ended before `points_since` have only their settings.
    pub(crate) fn states_during(
        &self,
        backup: &RangeInclusive<Timestamp>,
        points_since: Timestamp,
        collection: &str,
    ) -> Vec<PastState> {
        let (from, to) = (*backup.start(), *backup.end());
        let mut states = self.states(from, to, Some(collection));
        for state in &mut states {
            if state.to < points_since {
                state.model.points.clear();
            }
            (state.from, state.to) = (from, to);
        }
        states
    }
}

/// Visits the states inside a request: after each write of a batch or a promotion, and each change of an alias.
fn halfway(before: &Model, request: &Request, visit: &mut dyn FnMut(&Model)) {
    let mut after = |request| {
        let mut model = before.clone();
        model.apply(&request);
        if let Request::Change(name, Change::Promote(promotion)) = &request {
            // The shared key has the tenant's points until the end.
            let target = |key: &String| Target {
                collection: before.schema.resolve(name).to_owned(),
                key: Some(key.clone()),
            };
            let moved = model
                .points
                .get(&target(&promotion.to))
                .cloned()
                .unwrap_or_default();
            model
                .points
                .entry(target(&promotion.from))
                .or_default()
                .extend(moved);
        }
        visit(&model);
    };
    match request {
        _ if before.schema.after(request).is_none() => {}
        Request::Change(name, Change::Points(batch)) => {
            for count in 1..batch.writes.len() {
                let writes = batch.writes.iter().take(count).cloned().collect();
                after(Request::Change(
                    name.clone(),
                    Change::Points(Writes {
                        writes,
                        ..batch.clone()
                    }),
                ));
            }
        }
        Request::Change(name, Change::Promote(promotion)) => {
            for count in 0..=promotion.during.len() {
                let mut begun = promotion.clone();
                begun.during.truncate(count);
                after(Request::Change(name.clone(), Change::Promote(begun)));
            }
        }
        Request::Aliases(actions) => {
            for count in 1..actions.len() {
                after(Request::Aliases(
                    actions.iter().take(count).cloned().collect(),
                ));
            }
        }
        _ => {}
    }
}
