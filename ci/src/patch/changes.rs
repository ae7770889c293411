//! `cargo ci patch changes`: the statement of our changes to Qdrant that the image includes with Qdrant's license.

use anyhow::Context as _;

use super::manifest::Patch;
use super::plan::Parts;
use super::state::State;
use super::tree::Tree;
use super::verify;

/// Describes the patches in `tree` and lists the files that they add or modify, as Markdown.
///
/// # Errors
/// The tree is not patched, has other patches than `patches`, or was modified afterwards.
pub fn statement(patches: &[Patch], tree: &Tree) -> anyhow::Result<String> {
    let state = State::of(tree)?.with_context(|| {
        let root = tree.root().display();
        format!("{root} is not patched: run `cargo ci patch apply` first")
    })?;
    let applied = verify::check_unmodified(patches, Parts::All, tree, &state)?;
    let item = |patch: &Patch| format!("* `{}`: {}.\n", patch.folder, patch.manifest.summary);
    let items: String = applied.iter().map(item).collect();
    let files: String = state
        .files
        .keys()
        .map(|path| format!("* `{path}`\n"))
        .collect();
    Ok(format!(
        "# Changes to Qdrant\n\nqdrant-ecs has modified this build of Qdrant with the following patches. `qdrant --version` prints \
         their fingerprint, {}.\n\n{items}\n## Added and modified files\n\n{files}",
        state.fingerprint
    ))
}
