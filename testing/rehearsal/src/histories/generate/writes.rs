//! Generates writes of points.

use std::collections::BTreeSet;

use super::dice::Dice;
use super::schema::{SHARD_KEYS, VECTORS, vector_config};
use super::{Habits, Kind, fields};
use crate::histories::model::Points;
use crate::histories::model::filter::{Filter, Test};
use crate::histories::model::point::{FIRST_UUID, Id, Payload, Point, Vectors};
use crate::histories::model::request::{Edit, Keys, Mode, Promotion, Selector, Write};
use crate::histories::model::schema::Collection;

/// The most points that an edit names. With a missing point among more, Qdrant may skip some that exist.
const MOST_EDITED: u64 = 8;

/// Draws writes to one collection or shard key.
pub(super) struct Writer<'w> {
    pub dice: &'w mut Dice,
    pub collection: &'w Collection,
    pub points: &'w Points,
    pub habits: Habits,
    /// Whether the client may name vectors and points that do not exist.
    pub careless: bool,
}

/// The shard keys for a write, which exist unless the client is careless.
pub(super) fn keys(dice: &mut Dice, collection: &Collection, careless: bool) -> Option<Keys> {
    let any = dice.one(SHARD_KEYS).to_owned();
    if careless && dice.percent(20) {
        return dice.percent(50).then_some(Keys::One(any));
    }
    let existing = || collection.shards.keys().flatten().cloned();
    let key = dice.any(existing())?;
    Some(match dice.below(10) {
        0..=2 if careless => Keys::Each(SHARD_KEYS.map(str::to_owned).into()),
        0 => Keys::Each(existing().collect()),
        1 => Keys::WithFallback {
            target: any,
            fallback: key,
        },
        _ => Keys::One(key),
    })
}

impl Writer<'_> {
    /// A write of this kind, unless the collection has nothing to apply it to.
    pub(super) fn write(&mut self, kind: Kind) -> Option<Write> {
        let edit = match kind {
            Kind::Upsert => return Some(Write::upsert(self.new_points())),
            Kind::ConditionalUpsert => {
                return Some(Write::Upsert {
                    points: self.new_points(),
                    mode: self
                        .dice
                        .one([Mode::Upsert, Mode::InsertOnly, Mode::UpdateOnly]),
                    condition: self.dice.percent(70).then(|| self.filter(0)),
                });
            }
            Kind::UpdateVectors => {
                let ids = self.existing_ids()?.into_iter();
                let mut points: Vec<_> = ids.map(|id| (id, self.vectors(60))).collect();
                points.retain(|(_, vectors)| !vectors.is_empty());
                let condition = self.dice.percent(30).then(|| self.filter(0));
                return (!points.is_empty()).then_some(Write::UpdateVectors { points, condition });
            }
            Kind::DeleteVectors => {
                let mut names = vec![self.dice.any(self.collection.vectors.keys())?.clone()];
                names.extend(self.careless.then(|| self.dice.one(VECTORS).to_owned()));
                Edit::DeleteVectors(names)
            }
            Kind::SetPayload if self.dice.percent(20) => {
                let field = (
                    self.dice.one(["n", "m"]).into(),
                    fields::value(self.dice, "integer"),
                );
                Edit::SetPayload(Payload::from_iter([field]), Some("o".into()))
            }
            Kind::SetPayload => Edit::SetPayload(self.payload(25), None),
            Kind::OverwritePayload => Edit::OverwritePayload(self.payload(50)),
            Kind::DeletePayload => Edit::DeletePayload(
                self.dice
                    .several(1..=3, |dice| dice.one(fields::KEYS).0.into()),
            ),
            Kind::ClearPayload => Edit::ClearPayload,
            _ => Edit::Delete,
        };
        let selector = match self.dice.percent(35) {
            true => Selector::Filter(self.filter(0)),
            false => Selector::Ids(self.existing_ids()?),
        };
        Some(Write::Edit(selector, edit))
    }

    /// Deletes by a filter that selects no point now, but some of `former`. `None` if a few draws find no such filter.
    pub(super) fn outdated_deletion(&mut self, former: &Points) -> Option<Write> {
        (0..10).find_map(|_| {
            let condition = self.filter(1);
            let holds =
                |points: &Points, id| points.get(&id).is_some_and(|it| condition.matches(id, it));
            let mut ids = Vec::from_iter(self.points.keys().copied());
            ids.retain(|id| holds(former, *id) && !holds(self.points, *id));
            let filter =
                (!ids.is_empty()).then(|| Filter::All(vec![Filter::HasId(ids), condition]))?;
            Some(Write::Edit(Selector::Filter(filter), Edit::Delete))
        })
    }

    /// Moves the points with one keyword. `first_id` starts a few ids that no other write uses.
    pub(super) fn promotion(&mut self, from: String, to: String, first_id: Id) -> Promotion {
        let keyword = fields::value(self.dice, "keyword");
        let tenant = Filter::Key("k".into(), Test::Is(keyword.clone()));
        let write = |id| {
            let some = Selector::Filter(Filter::All(vec![tenant.clone(), self.filter(1)]));
            let number = Payload::from_iter([("n".into(), fields::value(self.dice, "integer"))]);
            match self.dice.below(3) {
                0 => Write::Edit(some, Edit::Delete),
                1 => Write::Edit(some, Edit::SetPayload(number, None)),
                _ => {
                    let mut point = self.point();
                    point.payload.insert("k".into(), keyword.clone());
                    Write::upsert(vec![(id, point)])
                }
            }
        };
        let during = (first_id..first_id + 6).map(write).collect();
        Promotion {
            from,
            to,
            tenant,
            during,
        }
    }

    /// Every fifth id is a UUID.
    pub(super) fn id(&mut self) -> Id {
        let id = self.dice.number(1..=self.habits.ids);
        if id.is_multiple_of(5) {
            FIRST_UUID + id
        } else {
            id
        }
    }

    fn existing_ids(&mut self) -> Option<Vec<Id>> {
        let ids = self.dice.several(1..=MOST_EDITED, |dice| {
            dice.any(self.points.keys().copied())
        });
        let mut ids: Vec<Id> = ids.into_iter().collect::<Option<_>>()?;
        ids.extend(self.careless.then(|| self.id()));
        Some(self.unless_repeated(ids))
    }

    fn unless_repeated(&self, mut ids: Vec<Id>) -> Vec<Id> {
        let mut seen = BTreeSet::new();
        ids.retain(|id| seen.insert(*id) || self.habits.repeats_ids);
        ids
    }

    fn payload(&mut self, percent: u32) -> Payload {
        fields::payload(self.dice, percent, self.habits.writes_nulls)
    }

    fn new_points(&mut self) -> Vec<(Id, Point)> {
        let most = self.dice.one([1, 4, 4, 12, 12, 80]);
        let ids = (0..self.dice.number(1..=most)).map(|_| self.id()).collect();
        let ids = self.unless_repeated(ids).into_iter();
        ids.map(|id| (id, self.point())).collect()
    }

    fn point(&mut self) -> Point {
        let percent = self.dice.one([0, 50, 50, 50, 90]);
        Point {
            vectors: self.vectors(90),
            payload: self.payload(percent),
        }
    }

    fn vectors(&mut self, percent: u32) -> Vectors {
        let mut configs = self.collection.vectors.clone();
        configs.retain(|_, _| self.dice.percent(percent));
        if self.careless && self.dice.percent(30) {
            let name = self.dice.one(VECTORS);
            configs.insert(name.into(), vector_config(self.dice, name));
        }
        let configs = configs.into_iter();
        configs
            .map(|(name, config)| (name, fields::vector(self.dice, &config)))
            .collect()
    }

    pub(super) fn filter(&mut self, depth: usize) -> Filter {
        let (key, kind) = self.dice.one(fields::KEYS);
        let several = |this: &mut Self| vec![this.filter(depth + 1), this.filter(depth + 1)];
        match self.dice.below(if depth < 2 { 10 } else { 6 }) {
            0 => Filter::HasId((0..20).map(|_| self.id()).collect()),
            1 => Filter::HasVector(self.dice.one(VECTORS).into()),
            2..6 => fields::condition(self.dice, key, kind),
            6 | 7 => Filter::All(several(self)),
            8 => Filter::Any(several(self)),
            _ => Filter::None(several(self)),
        }
    }
}
