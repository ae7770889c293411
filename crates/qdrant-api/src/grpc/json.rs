//! Converts points between gRPC messages and the shapes of the REST API.
//!
//! An unknown kind of id, vector or value yields `None`, because skipping it could make different points look equal.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::messages::{self, Kind, Vector};
use crate::{PointId, SplitPoint, WholePoint};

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

impl messages::DenseVector {
    fn floats(&self) -> Option<Vec<f32>> {
        let (floats, rest) = self.data.as_chunks();
        let floats = floats.iter().map(|bytes| f32::from_le_bytes(*bytes));
        rest.is_empty().then(|| floats.collect())
    }
}

impl messages::VectorOutput {
    fn finite_floats(&self) -> Option<Vec<f32>> {
        let Some(Vector::Dense(dense)) = &self.vector else {
            return None;
        };
        dense
            .floats()
            .filter(|all| all.iter().all(|it| it.is_finite()))
    }
}

impl messages::RetrievedPoint {
    pub(crate) fn into_split(mut self) -> Option<SplitPoint> {
        let mut dense = BTreeMap::new();
        let mut stays = |name: &str, output: &messages::VectorOutput| {
            let moved = output.finite_floats();
            moved
                .map(|floats| dense.insert(name.to_owned(), floats))
                .is_none()
        };
        if let Some(all) = &mut self.vectors {
            if let Some(named) = &mut all.vectors {
                named.vectors.retain(|name, output| stays(name, output));
            }
            if all
                .vector
                .as_ref()
                .is_some_and(|unnamed| !stays("", unnamed))
            {
                self.vectors = None;
            }
        }
        let rest = self.into_rest()?;
        Some(SplitPoint { rest, dense })
    }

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
        Vector::Dense(dense) => dense.floats()?.into(),
        Vector::Sparse(sparse) => json!({"indices": sparse.indices, "values": sparse.values}),
        Vector::MultiDense(multi) => multi
            .vectors
            .iter()
            .map(messages::DenseVector::floats)
            .collect::<Option<_>>()?,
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

    #[test]
    fn only_finite_dense_vectors_are_split_off() {
        let dense = |floats: [f32; 2]| messages::VectorOutput {
            indices: None,
            vector: Some(Vector::Dense(messages::DenseVector {
                data: floats.map(f32::to_le_bytes).concat(),
            })),
        };
        let mut point = messages::RetrievedPoint::decode(&[10, 2, 8, 7, 34, 2, 18, 0][..]).unwrap();
        let named = point.vectors.as_mut().unwrap().vectors.as_mut().unwrap();
        named.vectors.insert("a".to_owned(), dense([1.0, 0.1]));
        named
            .vectors
            .insert("b".to_owned(), dense([1.0, f32::INFINITY]));
        let split = point.into_split().unwrap();
        assert_eq!(split.dense, [("a".to_owned(), vec![1.0, 0.1])].into());
        assert_eq!(split.rest.vector, json!({"b": [1.0, null]}));
    }
}
