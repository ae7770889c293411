//! Vectors: which ones a collection accepts, how it stores them, and how it scores them.

use serde::{Deserialize, Serialize};

use super::request::{Dense, Distance, VectorConfig};

/// The relative error of a normalized vector or a score. A 16-bit number has about three digits.
const TOLERANCE: f32 = 0.002;

/// It is serialized as in Qdrant's REST API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Vector {
    Dense(Vec<f32>),
    Multi(Vec<Vec<f32>>),
    Sparse { indices: Vec<u32>, values: Vec<f32> },
}

/// Whether two results of floating-point arithmetic are equal but for rounding.
pub(crate) fn close(left: f32, right: f32) -> bool {
    (left - right).abs() <= TOLERANCE * left.abs().max(1.0)
}

impl Vector {
    /// The dense vectors in this one.
    fn rows(&self) -> &[Vec<f32>] {
        match self {
            Self::Dense(row) => std::slice::from_ref(row),
            Self::Multi(rows) => rows,
            Self::Sparse { .. } => &[],
        }
    }

    /// A multi-vector's name accepts a dense vector too, as its only row.
    pub(crate) fn fits(&self, config: &VectorConfig) -> bool {
        match (self, config) {
            (Self::Sparse { .. }, VectorConfig::Sparse { .. }) => true,
            (Self::Sparse { .. }, _) | (_, VectorConfig::Sparse { .. }) => false,
            (Self::Multi(_), VectorConfig::Dense(Dense { multi: false, .. })) => false,
            (_, VectorConfig::Dense(dense)) => {
                self.rows().iter().all(|row| row.len() == dense.size)
            }
        }
    }

    /// Whether `found` is how a collection stores this vector.
    pub(crate) fn is_stored_as(&self, found: &Self, config: &VectorConfig) -> bool {
        let VectorConfig::Dense(dense) = config else {
            return self == found;
        };
        let same = |(sent, found): (&Vec<f32>, &Vec<f32>)| match dense.distance {
            Distance::Cosine => {
                let mut pairs = normalized(sent).into_iter().zip(found);
                sent.len() == found.len() && pairs.all(|(sent, found)| close(sent, *found))
            }
            _ => sent == found,
        };
        matches!(found, Self::Multi(_)) == dense.multi
            && self.rows().len() == found.rows().len()
            && self.rows().iter().zip(found.rows()).all(same)
    }

    /// The score of a stored vector for this query; `None` if sparse vectors have no index in common.
    pub(crate) fn score(&self, stored: &Self, config: &VectorConfig) -> Option<f32> {
        let VectorConfig::Dense(dense) = config else {
            let products = self.entries().filter_map(|(index, value)| {
                let (_, other) = stored.entries().find(|(other, _)| *other == index)?;
                Some(value * other)
            });
            return products.reduce(|sum, product| sum + product);
        };
        let best = |query: &Vec<f32>| {
            let scores = stored.rows().iter();
            let scores = scores.map(|row| dense.distance.between(query, row));
            scores.reduce(f32::max)
        };
        self.rows().iter().map(best).sum()
    }

    fn entries(&self) -> impl Iterator<Item = (u32, f32)> {
        let (indices, values): (&[u32], &[f32]) = match self {
            Self::Sparse { indices, values } => (indices, values),
            Self::Dense(_) | Self::Multi(_) => (&[], &[]),
        };
        indices.iter().copied().zip(values.iter().copied())
    }
}

impl Distance {
    fn between(self, left: &[f32], right: &[f32]) -> f32 {
        let pairs = left.iter().zip(right);
        match self {
            Self::Dot => pairs.map(|(a, b)| a * b).sum(),
            Self::Cosine => Self::Dot.between(&normalized(left), &normalized(right)),
            Self::Euclid => pairs.map(|(a, b)| (a - b).powi(2)).sum::<f32>().sqrt(),
            Self::Manhattan => pairs.map(|(a, b)| (a - b).abs()).sum(),
        }
    }
}

fn normalized(row: &[f32]) -> Vec<f32> {
    let length = Distance::Dot.between(row, row).sqrt();
    row.iter().map(|value| value / length).collect()
}
