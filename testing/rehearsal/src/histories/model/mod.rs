//! What a Qdrant should hold after a sequence of requests. It shares no code with Qdrant or the stand-in.

pub(crate) mod filter;
pub(crate) mod point;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod schema;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod vector;

use std::collections::BTreeMap;

use self::point::{Id, Point};
use self::request::{Change, Promotion, Request, Write};
use self::schema::Schema;
use crate::world::points::rest::Target;

pub(crate) type Points = BTreeMap<Id, Point>;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Model {
    pub schema: Schema,
    pub points: BTreeMap<Target, Points>,
}

/// How a request should be answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    Accepted,
    /// The request is refused, and changes nothing.
    Refused,
    /// A write names a point that does not exist. It is answered with 404 and ends its batch, but it changes the other
    /// points.
    MissingPoint,
}

impl Model {
    pub(crate) fn apply(&mut self, request: &Request) -> Expected {
        let Some(schema) = self.schema.after(request) else {
            return Expected::Refused;
        };
        self.schema = schema;
        let mut points = std::mem::take(&mut self.points);
        let with_points =
            |target| (points.remove_entry(&target)).unwrap_or((target, Points::new()));
        self.points = self.schema.targets().map(with_points).collect();
        let Request::Change(name, change) = request else {
            return Expected::Accepted;
        };
        let name = self.schema.resolve(name).to_owned();
        match change {
            Change::Points(points) => {
                let targets = self.schema.route(&name, points.keys.as_ref());
                for write in &points.writes {
                    let missing = targets.iter().filter(|target| !self.write(target, write));
                    if missing.count() > 0 && points.wait {
                        return Expected::MissingPoint;
                    }
                }
            }
            Change::DeleteVector(vector) => {
                let points = self.points.iter_mut();
                let points = points.filter(|(target, _)| target.collection == name);
                for point in points.flat_map(|(_, points)| points.values_mut()) {
                    point.vectors.remove(vector);
                }
            }
            Change::Promote(promotion) => self.promote(&name, promotion),
            _ => {}
        }
        Expected::Accepted
    }

    /// A request without `wait`, up to its first write that requires the point `id` where it does not exist. Earlier
    /// writes may lack other points.
    pub(crate) fn until_missing(&self, request: &Request, id: Id) -> Option<Request> {
        let Request::Change(name, Change::Points(points)) = request else {
            return None;
        };
        if points.wait || self.schema.after(request).is_none() {
            return None;
        }
        let targets = (self.schema).route(self.schema.resolve(name), points.keys.as_ref());
        let mut model = self.clone();
        let last = points.writes.iter().position(|write| {
            let mut is_missing = false;
            for target in &targets {
                is_missing |= !(model.points.get(target)).is_some_and(|it| it.contains_key(&id));
                model.write(target, write);
            }
            is_missing && write.required_ids().contains(&id)
        })?;
        let mut applied = points.clone();
        applied.writes.truncate(last + 1);
        Some(Request::Change(name.clone(), Change::Points(applied)))
    }

    /// Applies a write, and returns whether the points that it requires exist.
    fn write(&mut self, target: &Target, write: &Write) -> bool {
        let points = self.points.entry(target.clone()).or_default();
        let complete = (write.required_ids().iter()).all(|id| points.contains_key(id));
        let mut ids = (write.ids()).unwrap_or_else(|| points.keys().copied().collect());
        ids.sort_unstable();
        ids.dedup();
        for id in ids {
            let mut point = points.remove(&id);
            write.apply(id, &mut point);
            points.extend(point.map(|point| (id, point)));
        }
        complete
    }

    fn promote(&mut self, collection: &str, promotion: &Promotion) {
        let [from, to] = [&promotion.from, &promotion.to].map(|key| Target {
            collection: collection.into(),
            key: Some(key.clone()),
        });
        for write in &promotion.during {
            self.write(&from, write);
        }
        let shared = self.points.remove(&from).unwrap_or_default().into_iter();
        let (moved, kept) = shared.partition(|(id, point)| promotion.tenant.matches(*id, point));
        self.points.extend([(from, kept), (to, moved)]);
    }
}
