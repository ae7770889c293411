//! Filters, and which points they match.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::point::{Id, Point};

/// The length of a time up to its microseconds.
const MICROSECONDS: usize = "2020-01-01T00:00:00.000000".len();

/// A condition on a payload key holds if any of the key's values meets it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Filter {
    All(Vec<Filter>),
    Any(Vec<Filter>),
    None(Vec<Filter>),
    HasId(Vec<Id>),
    HasVector(String),
    /// The key is missing, null or an empty list.
    IsEmpty(String),
    IsNull(String),
    Key(String, Test),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Test {
    Is(Value),
    OneOf(Vec<Value>),
    Except(Vec<Value>),
    /// A text contains the word.
    Word(String),
    /// A number is in this range, without its end.
    Between(f64, f64),
    /// A time is not before this one, to the microsecond. All times have the same format and zone.
    Since(String),
    /// A place is north of this latitude.
    NorthOf(f64),
}

impl Filter {
    pub(crate) fn matches(&self, id: Id, point: &Point) -> bool {
        let matches = |filter: &Self| filter.matches(id, point);
        match self {
            Self::All(filters) => filters.iter().all(matches),
            Self::Any(filters) => filters.iter().any(matches),
            Self::None(filters) => !filters.iter().any(matches),
            Self::HasId(ids) => ids.contains(&id),
            Self::HasVector(name) => point.vectors.contains_key(name),
            Self::IsEmpty(key) => {
                values(point, key).is_empty() || field(point, key) == Some(&Value::Null)
            }
            Self::IsNull(key) => values(point, key).iter().any(Value::is_null),
            Self::Key(key, test) => values(point, key).iter().any(|value| test.holds(value)),
        }
    }
}

impl Test {
    fn holds(&self, value: &Value) -> bool {
        let text = value.as_str();
        match self {
            Self::Is(wanted) => value == wanted,
            Self::OneOf(wanted) => wanted.contains(value),
            Self::Except(unwanted) => !value.is_null() && !unwanted.contains(value),
            Self::Word(word) => text.is_some_and(|text| text.split(' ').any(|part| part == word)),
            Self::Between(from, to) => value.as_f64().is_some_and(|at| (*from..*to).contains(&at)),
            Self::Since(since) => {
                text.is_some_and(|time| time.get(..MICROSECONDS) >= since.get(..MICROSECONDS))
            }
            Self::NorthOf(south) => {
                let latitude = value.get("lat").and_then(Value::as_f64);
                latitude.is_some_and(|latitude| latitude > *south)
            }
        }
    }
}

/// The value at a key such as `a.b`.
fn field<'p>(point: &'p Point, key: &str) -> Option<&'p Value> {
    let mut parts = key.split('.');
    let first = parts.next().and_then(|part| point.payload.get(part));
    parts.fold(first, |value, part| value?.get(part))
}

/// The value at a key, or its elements if it is a list.
pub(crate) fn values<'p>(point: &'p Point, key: &str) -> &'p [Value] {
    match field(point, key) {
        None => &[],
        Some(Value::Array(values)) => values,
        Some(value) => std::slice::from_ref(value),
    }
}
