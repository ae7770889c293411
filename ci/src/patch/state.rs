//! The state file at the root of a patched tree, which records the applied patches and the hash of each patched file.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::plan::{Parts, Plan, fingerprint};
use super::tree::Tree;
use crate::hex::hex;

/// The name of the state file.
pub const FILE: &str = ".qdrant-patches.json";

/// The contents of the state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// The directory names of the patches, in order.
    pub patches: Vec<String>,
    /// A hash of everything that the patches added.
    pub fingerprint: String,
    /// The SHA-256 of each patched file as it was written.
    pub files: BTreeMap<String, String>,
}

impl State {
    /// The state of a tree after `plan` has been written to it.
    pub fn after(parts: Parts, plan: &Plan) -> Self {
        Self {
            patches: plan
                .applied
                .iter()
                .map(|patch| patch.folder.clone())
                .collect(),
            fingerprint: fingerprint(&plan.applied, parts),
            files: plan
                .files
                .iter()
                .map(|(path, text)| (path.clone(), sum(text)))
                .collect(),
        }
    }

    /// Reads the tree's state file; `None` if the tree is not patched.
    ///
    /// # Errors
    /// The file exists but is unreadable or invalid.
    pub fn of(tree: &Tree) -> anyhow::Result<Option<Self>> {
        tree.read(FILE)?
            .map(|text| {
                serde_json::from_str(&text).with_context(|| {
                    format!(
                        "{FILE} in {} is corrupt: use a fresh checkout",
                        tree.root().display()
                    )
                })
            })
            .transpose()
    }

    /// Serializes the state for the state file.
    ///
    /// # Errors
    /// Does not fail in practice, because the state contains only strings.
    pub fn text(&self) -> anyhow::Result<String> {
        let mut text = serde_json::to_string_pretty(self).context("write the state as JSON")?;
        text.push('\n');
        Ok(text)
    }

    /// The patched files that were modified or deleted afterwards.
    ///
    /// # Errors
    /// The tree cannot be read.
    pub fn differing(&self, tree: &Tree) -> anyhow::Result<Vec<String>> {
        let mut differing = Vec::new();
        for (path, wanted) in &self.files {
            let found = tree.read(path)?;
            if found.as_deref().map(sum).as_ref() != Some(wanted) {
                differing.push(path.clone());
            }
        }
        Ok(differing)
    }
}

fn sum(text: &str) -> String {
    hex(&Sha256::digest(text))
}
