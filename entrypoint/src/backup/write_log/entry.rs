//! Reads and edits the entries of Qdrant's write-ahead log. Each is a CBOR map of one operation and its clock tag
//! (lib/shard/src/operations/mod.rs, `OperationWithClockTag`).

use anyhow::{Result, bail};
use minicbor::data::Type;
use minicbor::{Decoder, Encoder};
use planner::records::write_log::Clock;
use serde_json::Value;

pub(super) const CREATE_VECTOR: &str = "create_vector_name";
pub(super) const DELETE_VECTOR: &str = "delete_vector_name";
pub(super) const CREATE_INDEX: &str = "create_index";
pub(super) const DELETE_INDEX: &str = "delete_index";
/// The fields that lead from an entry to its points. A payload or a filter can have fields of any name.
const WAY_TO_POINTS: [&str; 9] = [
    "upsert_points",
    "upsert_points_conditional",
    "upsert_points_raw",
    "sync_points",
    "sync_points_raw",
    "update_vectors",
    "points_op",
    "points",
    "batch",
];

fn field<'a>(mut map: Decoder<'a>, name: &str) -> Option<Decoder<'a>> {
    for _ in 0..map.map().ok()?.unwrap_or(u64::MAX) {
        if map.datatype().ok()? == Type::Break || map.str().ok()? == name {
            return Some(map);
        }
        map.skip().ok()?;
    }
    None
}

/// The clock and the tick of an entry. Changes of indexes and vector names have none.
pub(super) fn tag(entry: &[u8]) -> Option<(Clock, u64)> {
    let tag = field(Decoder::new(entry), "clock_tag")?;
    let number = |name| field(tag.clone(), name)?.u64().ok();
    let clock = (number("peer_id")?, number("clock_id")?.try_into().ok()?);
    Some((clock, number("clock_tick")?))
}

/// The operation and the name, if the entry creates or deletes a vector.
pub(super) fn vector_change(entry: &[u8]) -> Option<(&str, &str)> {
    let mut entry = Decoder::new(entry);
    entry.map().ok()?;
    let operation = (entry.str().ok()).filter(|it| [CREATE_VECTOR, DELETE_VECTOR].contains(it))?;
    Some((operation, field(entry, "vector_name")?.str().ok()?))
}

/// The field, if the entry creates or deletes its payload index.
pub(super) fn changed_index(entry: &[u8]) -> Option<&str> {
    let mut entry = Decoder::new(entry);
    entry.map().ok()?;
    match entry.str().ok()? {
        CREATE_INDEX => field(entry, "field_name")?.str().ok(),
        DELETE_INDEX => entry.str().ok(),
        _ => None,
    }
}

/// Which points an entry deletes.
pub(super) enum DeletedPoints {
    Ids(u64),
    /// Rare, because Qdrant 1.19 resolves a filter before it logs it (lib/shard/src/resolve.rs).
    Filter,
}

/// `None` if the entry deletes no point.
pub(super) fn deleted_points(entry: &[u8]) -> Option<DeletedPoints> {
    let mut entry = Decoder::new(entry);
    entry.map().ok()?;
    match entry.str().ok()? {
        "delete_points" => {
            let count = field(entry, "ids")?.array().ok()?;
            (count != Some(0)).then_some(count.map_or(DeletedPoints::Filter, DeletedPoints::Ids))
        }
        "delete_points_by_filter" => Some(DeletedPoints::Filter),
        _ => None,
    }
}

pub(super) fn encode(value: &Value) -> Result<Vec<u8>> {
    let mut output = Encoder::new(Vec::new());
    match value {
        Value::Null => output.null()?,
        Value::Bool(flag) => output.bool(*flag)?,
        Value::String(text) => output.str(text)?,
        Value::Number(number) => match number.as_u64() {
            Some(number) => output.u64(number)?,
            None => bail!("{number} is not a size"),
        },
        Value::Array(items) => {
            output.begin_array()?;
            for item in items {
                output.writer_mut().extend(encode(item)?);
            }
            output.end()?
        }
        Value::Object(fields) => {
            output.begin_map()?;
            for (name, field) in fields {
                output.str(name)?.writer_mut().extend(encode(field)?);
            }
            output.end()?
        }
    };
    Ok(output.into_writer())
}

/// Copies an entry with only the vectors whose names `keep` accepts.
pub(super) fn retain_vectors(entry: &[u8], keep: &mut dyn FnMut(&str) -> bool) -> Result<Vec<u8>> {
    let mut copy = EntryCopy {
        input: Decoder::new(entry),
        output: Encoder::new(Vec::with_capacity(entry.len())),
        keep,
    };
    copy.points()?;
    Ok(copy.output.into_writer())
}

/// Each method copies the next value of the input.
struct EntryCopy<'a> {
    input: Decoder<'a>,
    output: Encoder<Vec<u8>>,
    keep: &'a mut dyn FnMut(&str) -> bool,
}

impl<'a> EntryCopy<'a> {
    fn is_map(&self) -> bool {
        self.input.clone().map().is_ok()
    }

    /// The next value if it is a text, or else the first one inside `depth` arrays.
    fn text(&self, depth: usize) -> Result<&'a str> {
        let mut input = self.input.clone();
        for _ in 0..depth {
            input.array()?;
        }
        Ok(input.str()?)
    }

    fn value_if(&mut self, is_kept: bool) -> Result<()> {
        let start = self.input.position();
        self.input.skip()?;
        if let Some(bytes) = self
            .input
            .input()
            .get(start..self.input.position())
            .filter(|_| is_kept)
        {
            self.output.writer_mut().extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Copies a map or an array, and calls `each` for every field or item.
    fn container(&mut self, mut each: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        let count = if self.is_map() {
            self.output.begin_map()?;
            self.input.map()?
        } else {
            self.output.begin_array()?;
            self.input.array()?
        };
        for _ in 0..count.unwrap_or(u64::MAX) {
            if self.input.datatype()? == Type::Break {
                self.input.set_position(self.input.position() + 1);
                break;
            }
            each(self)?;
        }
        self.output.end()?;
        Ok(())
    }

    /// Copies a point, or anything on the way to points.
    fn points(&mut self) -> Result<()> {
        if !self.is_map() {
            return self.container(Self::points);
        }
        self.container(|copy| {
            let field = copy.text(0)?;
            copy.value_if(true)?;
            match field {
                "vector" | "vectors" => copy.vectors(),
                // A selection of points, and a list of names.
                "delete_vectors" | "delete_vectors_by_filter" => {
                    copy.container(|copy| match copy.is_map() {
                        true => copy.value_if(true),
                        false => copy.named(0, 1),
                    })
                }
                _ if WAY_TO_POINTS.contains(&field) => copy.points(),
                _ => copy.value_if(true),
            }
        })
    }

    /// Copies vectors by name, pairs of a name and raw bytes, or the numbers of the unnamed vector.
    fn vectors(&mut self) -> Result<()> {
        if self.is_map() {
            return self.named(0, 2);
        }
        if self.text(2).is_ok() || self.input.clone().array()? == Some(0) {
            return self.named(1, 1);
        }
        let is_kept = (self.keep)("");
        if !is_kept {
            self.output.map(0)?;
        }
        self.value_if(is_kept)
    }

    /// Copies a container whose items consist of this many `values`, and have their name at this `depth`.
    fn named(&mut self, depth: usize, values: usize) -> Result<()> {
        self.container(|copy| {
            let name = copy.text(depth)?;
            let is_kept = (copy.keep)(name);
            (0..values).try_for_each(|_| copy.value_if(is_kept))
        })
    }
}
