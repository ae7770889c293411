//! Checks what a patch assumes about the code around its hooks.
//!
//! A hook can still match after upstream has added a code path that bypasses it. An assumption lists the functions that
//! may contain a pattern, such as a call that starts a transfer, so that a new one stops the patch.

use std::path::Path;

use super::manifest::Assumption;
use super::rule::{Found, Rule};
use super::tree::Tree;

/// Describes how the unpatched tree violates the assumption; `None` if it holds. Test code does not count.
///
/// # Errors
/// The tree cannot be read, or the pattern is invalid.
pub fn violation(assumption: &Assumption, tree: &Tree) -> anyhow::Result<Option<String>> {
    let Assumption { find, why, .. } = assumption;
    let rule = Rule::new(find)?;
    let word = rule.fixed_word();
    let (mut expected, mut unexpected) = (0, Vec::new());
    for path in tree.rust_files()? {
        if !Path::new(&path).starts_with(&assumption.under) || is_test(&path) {
            continue;
        }
        let Some(text) = tree.read(&path)?.filter(|text| text.contains(&word)) else {
            continue;
        };
        let Found::Places(places) = rule.find(&text, &[]) else {
            continue;
        };
        for place in places.iter().filter(|place| !place.in_test_module) {
            let function = place.function.as_deref().unwrap_or("no function");
            if assumption.only_in.iter().any(|known| known == function) {
                expected += 1;
            } else {
                unexpected.push(format!("{path}:{} ({function})", place.line));
            }
        }
    }
    Ok(match (expected, unexpected.as_slice()) {
        (0, []) => Some(format!("`{find}` matches nowhere: {why}")),
        (_, []) => None,
        _ => Some(format!(
            "`{find}` is new in {}: {why}",
            unexpected.join(", ")
        )),
    })
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs")
}
