//! Converts points between gRPC messages and the shapes of the REST API.
//!
//! An unknown kind of id, vector or value yields `None`, because skipping it could make different points look equal.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::messages::{self, Kind, Vector};
use crate::{PointId, WholePoint};

impl messages::PointId {
    pub(crate) fn new(id: &PointId) -> Self {
        let (num, uuid) = match id {
            PointId::Num(number) => (Some(*number), None),
            PointId::Uuid(uuid) => (None, Some(uuid.clone())),
        };
        Self { num, uuid }
    }

    pub(crate) fn into_rest(self) -> Option<PointId> {
        self.num.map(PointId::Num).or(self.uuid.map(PointId::Uuid))
    }
}

impl messages::RetrievedPoint {
    pub(crate) fn into_rest(self) -> Option<WholePoint> {
        let vectors = self.vectors.map(|all| (all.vector, all.vectors));
        Some(WholePoint {
            id: self.id?.into_rest()?,
            payload: object(self.payload, value)?,
            vector: match vectors {
                None => Value::Null,
                Some((Some(unnamed), _)) => vector(unnamed)?,
                Some((None, named)) => object(named?.vectors, vector)?,
            },
        })
    }
}

fn object<T>(fields: BTreeMap<String, T>, convert: fn(T) -> Option<Value>) -> Option<Value> {
    let fields = fields.into_iter();
    let fields = fields.map(|(key, field)| Some((key, convert(field)?)));
    fields.collect::<Option<_>>().map(Value::Object)
}

fn vector(output: messages::VectorOutput) -> Option<Value> {
    Some(match output.vector? {
        Vector::Dense(dense) => dense.data.into(),
        Vector::Sparse(sparse) => json!({"indices": sparse.indices, "values": sparse.values}),
        Vector::MultiDense(multi) => multi.vectors.into_iter().map(|dense| dense.data).collect(),
    })
}

fn value(field: messages::Value) -> Option<Value> {
    Some(match field.kind? {
        Kind::Null(_) => Value::Null,
        Kind::Double(number) => number.into(),
        Kind::Integer(number) => number.into(),
        Kind::String(text) => text.into(),
        Kind::Bool(flag) => flag.into(),
        Kind::Struct(nested) => object(nested.fields, value)?,
        Kind::List(list) => list.values.into_iter().map(value).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_point_with_an_unknown_kind_of_vector_is_not_read() {
        // Encodes a point with id 7 and an empty vector in protobuf field 101 (dense) or 104 (unknown).
        let point = |field| {
            let encoded = [10, 2, 8, 7, 34, 5, 10, 3, field, 6, 0];
            let point = messages::RetrievedPoint::decode(&encoded[..]).unwrap();
            point.into_rest().map(|point| (point.id, point.vector))
        };
        assert_eq!(point(170), Some((7.into(), json!([]))));
        assert_eq!(point(194), None);
    }
}
