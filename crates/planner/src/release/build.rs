//! Reads a Qdrant binary's version and patches from its `--version` output (see patches/0000-build-marker).

use std::collections::BTreeSet;

use derive_more::Display;
use serde::Serialize;

use crate::ids::TaskId;

/// Precedes the patch names in the `--version` output.
const PATCHES_PREFIX: &str = "qdrant-ecs patches: ";

/// The version and patches of a Qdrant binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Build {
    /// The Qdrant version, such as `1.19.0`.
    pub version: String,
    /// The names of this project's patches that the binary contains.
    pub patches: BTreeSet<String>,
    /// A hash over the text of all the binary's patches; `None` for an unpatched Qdrant.
    #[serde(rename = "fingerprint")]
    pub patches_hash: Option<String>,
}

/// The first line of an output that is not Qdrant's.
#[derive(Debug, Display)]
#[display("unexpected output from Qdrant's --version: {_0:?}")]
pub struct UnexpectedVersionOutput(String);

impl std::error::Error for UnexpectedVersionOutput {}

/// Why something is refused while this task is a member. It continues a sentence that names what is refused.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display(
    "needs the patched Qdrant, which node {_0} does not run: deploy an image that is built without QDRANT_FROM=official"
)]
pub struct NeedsPatches(pub TaskId);

impl Build {
    /// Whether this project has built it. Such a build has all the patches of its release.
    pub fn is_patched(&self) -> bool {
        self.patches_hash.is_some()
    }

    /// Parses `--version` output such as `qdrant 1.19.0`. A patched build appends its patches in parentheses.
    ///
    /// # Errors
    /// The output has another format.
    pub fn parse(stdout: &str) -> Result<Self, UnexpectedVersionOutput> {
        let line = stdout.lines().next().unwrap_or_default().trim();
        let unexpected = || UnexpectedVersionOutput(line.to_owned());
        let rest = line.strip_prefix("qdrant ").ok_or_else(unexpected)?;
        let (version, patched) = match rest.split_once(" (") {
            None => (rest, None),
            Some((version, more)) => (
                version,
                Some(more.strip_suffix(')').ok_or_else(unexpected)?),
            ),
        };
        if version.is_empty() || version.contains(' ') {
            return Err(unexpected());
        }
        // Qdrant builds from other sources may print unrelated text in parentheses.
        let Some(patched) = patched.and_then(|more| more.strip_prefix(PATCHES_PREFIX)) else {
            return Ok(Self {
                version: version.to_owned(),
                patches: BTreeSet::new(),
                patches_hash: None,
            });
        };
        let (names, fingerprint) = patched.split_once("; ").ok_or_else(unexpected)?;
        Ok(Self {
            version: version.to_owned(),
            patches: names
                .split(',')
                .map(|name| name.trim().to_owned())
                .collect(),
            patches_hash: Some(fingerprint.to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_output_is_rejected() {
        for output in [
            "",
            "qdrant",
            "qdrant ",
            "Qdrant 1.19.0",
            "qdrant one two",
            "qdrant 1.19.0 (qdrant-ecs patches: build-marker)",
            "qdrant 1.19.0 (qdrant-ecs patches: build-marker; 0a1b",
        ] {
            let why = Build::parse(output).unwrap_err().to_string();
            assert!(why.contains("--version"), "{output:?}: {why}");
        }
    }
}
