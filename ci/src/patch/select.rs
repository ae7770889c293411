//! Selects the form of a patch that fits a source tree: with the hooks of its variants, or none if it is retired.

use anyhow::Context as _;
use semver::Version;

use super::manifest::{Condition, Patch, version};
use super::rule;
use super::tree::Tree;
use crate::toml_line;

/// Returns the patch with the hooks for this tree, or `None` if the tree's release has the fix. Applying the patches
/// does not change the result.
///
/// # Errors
/// The tree or its version cannot be read.
pub fn for_tree(patch: &Patch, tree: &Tree) -> anyhow::Result<Option<Patch>> {
    if let Some(fixed_in) = &patch.manifest.fixed_in
        && release(tree)? >= version(fixed_in)?
    {
        return Ok(None);
    }
    let mut selected = patch.clone();
    for variant in &patch.manifest.variant {
        let matches = match &variant.when {
            Condition::Since(tag) => release(tree)? >= version(tag)?,
            Condition::Exists { file, inside } => tree
                .read(file)?
                .is_some_and(|text| rule::has_scope(&text, inside)),
        };
        if matches {
            let hooks = &mut selected.manifest.hook;
            hooks.retain(|hook| !variant.removes.contains(&hook.id));
            hooks.extend(variant.hook.iter().cloned());
        }
    }
    Ok(Some(selected))
}

/// The version in Qdrant's `Cargo.toml`. `1.20.0-dev` sorts before `1.20.0`, so it does not count as having its fixes.
fn release(tree: &Tree) -> anyhow::Result<Version> {
    let text = tree.read("Cargo.toml")?.unwrap_or_default();
    let manifest: toml::Table = toml_line::read("Cargo.toml", &text)?;
    let number = manifest
        .get("package")
        .and_then(|package| package.get("version")?.as_str());
    version(number.context("Qdrant's Cargo.toml has no package version")?)
}
