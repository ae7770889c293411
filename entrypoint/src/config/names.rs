//! Generates `deploy/variables.json`, against which the CDK construct checks the names in `Variables`.

use std::collections::BTreeSet;

use super::{URL_VARIABLE, known, vars};

/// The text of `deploy/variables.json`: every valid name, and the sections of Qdrant in which any name is valid.
pub fn render_variable_names() -> String {
    let declared = vars::ALL.iter().map(|var| var.name());
    let of_qdrant = [known::KNOWN, known::OPEN, known::NEWER].concat();
    let all = declared.chain([URL_VARIABLE]).chain(of_qdrant);
    let (sections, names): (BTreeSet<_>, BTreeSet<_>) = all.partition(|name| name.ends_with("__"));
    let document = serde_json::json!({
        "comment": "Generated from entrypoint/src/config: UPDATE_DOCS=1 cargo test -p entrypoint config_docs",
        "names": names,
        "sections": sections,
    });
    format!("{document:#}\n")
}
