//! Generates reads.

use super::writes::{self, Writer};
use super::{Habits, fields};
use crate::histories::generate::dice::Dice;
use crate::histories::model::Model;
use crate::histories::model::read::{Example, Order, Question, Read, Search};
use crate::histories::model::request::{Keys, VectorConfig};
use crate::histories::model::schema::Collection;

/// A read of this collection, unless the model cannot tell the answer of the one that was drawn.
pub(super) fn read(dice: &mut Dice, model: &Model, name: &str, habits: Habits) -> Option<Read> {
    let collection = model.schema.collections.get(name)?;
    let keys = writes::keys(dice, collection, false).filter(|_| dice.percent(85));
    let first_key = writes::keys(dice, collection, false).filter(|it| matches!(it, Keys::One(_)));
    let targets = model
        .schema
        .route(name, keys.as_ref().or(first_key.as_ref()));
    let mut writer = Writer {
        dice,
        collection,
        points: model.points.get(targets.first()?)?,
        habits,
        careless: false,
    };
    let question = question(&mut writer, model)?;
    let is_filtered = !matches!(question, Question::Retrieve(_)) && writer.dice.percent(40);
    let filter = is_filtered.then(|| writer.filter(0));
    let aliases = model.schema.aliases.iter().filter(|(_, to)| *to == name);
    let alias = dice.any(aliases).filter(|_| dice.percent(30));
    let level = dice.one(["", "", "majority", "quorum", "all", "2", "9"]);
    let read = Read {
        name: alias.map_or(name, |(alias, _)| alias).to_owned(),
        keys,
        consistency: (!level.is_empty()).then(|| level.to_owned()),
        filter,
        question,
    };
    model.subject(&read).is_some().then_some(read)
}

fn question(writer: &mut Writer<'_>, model: &Model) -> Option<Question> {
    let (collection, limit) = (writer.collection, writer.dice.one([1, 3, 10, 500]));
    let indexed = writer.dice.any(collection.indexes.keys()).cloned();
    Some(match writer.dice.below(14) {
        0 => {
            let count = writer.dice.one([1, 10]);
            Question::Retrieve((0..count).map(|_| writer.id()).collect())
        }
        1 => Question::Scroll(1 + writer.points.len() / writer.dice.one([1, 2, 5])),
        2 => Question::Count,
        3..6 => {
            let dice = &mut *writer.dice;
            let order = Order {
                key: indexed?,
                is_descending: dice.percent(50),
                start_from: dice.percent(40).then(|| dice.number(0..=5)),
            };
            Question::Ordered {
                order,
                limit,
                is_query: dice.percent(50),
            }
        }
        6..8 => Question::Facet {
            key: indexed?,
            limit,
        },
        8..11 => Question::Nearest {
            search: search(writer, model)?,
            limit,
            offset: writer.dice.one([0, 0, 2]),
            is_batch: writer.dice.percent(30),
        },
        11 | 12 => {
            let key = writer.dice.one(["k", "n"]);
            let other = writer.dice.any(model.schema.collections.keys());
            Question::Groups {
                search: search(writer, model)?,
                key: key.into(),
                limit: limit.min(3),
                size: writer.dice.one([1, 3]),
                lookup: other.filter(|_| key == "n").cloned(),
            }
        }
        _ => {
            let dice = &mut *writer.dice;
            let searches = dice.several(2..=2, |dice| named_vector(dice, collection));
            let vectors = searches.into_iter().map(|it| {
                let (using, config) = it?;
                Some((using, fields::vector(dice, &config)))
            });
            Question::Fusion {
                searches: vectors.collect::<Option<_>>()?,
                is_by_rank: dice.percent(50),
            }
        }
    })
}

fn named_vector(dice: &mut Dice, collection: &Collection) -> Option<(String, VectorConfig)> {
    let (name, config) = dice.any(&collection.vectors)?;
    Some((name.clone(), *config))
}

fn search(writer: &mut Writer<'_>, model: &Model) -> Option<Search> {
    let dice = &mut *writer.dice;
    let (using, config) = named_vector(dice, writer.collection)?;
    let example = match dice.below(5) {
        0 => Example::Point(*dice.any(writer.points.keys())?),
        1 | 2 => {
            let (target, points) = dice.any(&model.points)?;
            Example::Lookup(target.collection.clone(), *dice.any(points.keys())?)
        }
        _ => Example::Vector(fields::vector(dice, &config)),
    };
    // The older routes know no multi-vectors.
    let is_multi = matches!(config, VectorConfig::Dense(dense) if dense.multi);
    Some(Search {
        using,
        example,
        is_legacy: !is_multi && dice.percent(40),
    })
}
