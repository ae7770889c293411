//! The vectors in a collection's settings, by what no change of settings can alter.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::CollectionDescription;

/// By name. The unnamed vector has the empty name.
pub type VectorDefinitions = BTreeMap<String, VectorDefinition>;

/// The body of the request that creates a vector. Two are equal if they hold the same values.
#[derive(Clone, Debug)]
pub struct VectorDefinition(pub Value);

/// All settings of a sparse vector can be changed.
impl PartialEq for VectorDefinition {
    fn eq(&self, other: &Self) -> bool {
        self.0.get("dense") == other.0.get("dense")
    }
}

impl CollectionDescription {
    pub fn vectors(&self) -> VectorDefinitions {
        let all = |path| match self.config.pointer(path) {
            Some(one) if one.get("size").is_some_and(Value::is_number) => {
                vec![(String::new(), one)]
            }
            Some(Value::Object(named)) => {
                named.iter().map(|(name, it)| (name.clone(), it)).collect()
            }
            _ => Vec::new(),
        };
        let dense = all("/params/vectors").into_iter().map(|(name, vector)| {
            let dense = json!({
                "size": vector.get("size"),
                "distance": vector.get("distance"),
                "multivector_config": vector.get("multivector_config"),
                "datatype": vector.get("datatype").filter(|it| *it != "float32"),
            });
            (name, VectorDefinition(json!({"dense": dense})))
        });
        let sparse = all("/params/sparse_vectors").into_iter().map(|(name, vector)| {
            let sparse = json!({"modifier": vector.get("modifier"), "datatype": vector.pointer("/index/datatype")});
            (name, VectorDefinition(json!({"sparse": sparse})))
        });
        dense.chain(sparse).collect()
    }
}
