//! Formats the results of a plan as Markdown, for `patch list` and `rebase`.

use super::plan::{Assessment, Outcome, Status, Verdict};

/// The folders of the patches with this status; `None` if there are none.
fn with_status(patches: &[Outcome], status: Status) -> Option<String> {
    let found = patches.iter().filter(|patch| patch.status == status);
    let folders: Vec<&str> = found.map(|patch| patch.patch.as_str()).collect();
    (!folders.is_empty()).then(|| folders.join(", "))
}

/// Whether the patches apply, in a few words.
pub fn verdict(patches: &[Outcome]) -> String {
    match with_status(patches, Status::Failed) {
        Some(failed) => format!("blocked by {failed}"),
        None => "all patches apply".to_owned(),
    }
}

/// What the maintainer has to do about the patches, as list items.
pub fn actions(patches: &[Outcome]) -> String {
    let actions = [
        (
            Status::Failed,
            "Adapt",
            "the image does not build until the failures below are fixed (patches/README.md)",
        ),
        (Status::Retired, "No action for", "this release has the fix"),
    ];
    let item = |(status, action, why)| {
        Some(format!(
            "* {action} {}: {why}.\n",
            with_status(patches, status)?
        ))
    };
    actions.into_iter().filter_map(item).collect()
}

/// A section with the hooks that fail, if any do, and one with the status of each patch.
pub fn details(patches: &[Outcome], hooks: &[Assessment]) -> String {
    let failures: String = hooks.iter().filter_map(failure).collect();
    let failures = if failures.is_empty() {
        failures
    } else {
        format!("## Failures\n\n{failures}\n")
    };
    let rows: String = patches.iter().map(row).collect();
    format!(
        "{failures}## Patches\n\n| patch | status | can be dropped when |\n| --- | --- | --- |\n{rows}"
    )
}

fn failure(one: &Assessment) -> Option<String> {
    let verdict = match one.verdict {
        Verdict::Applied => return None,
        Verdict::Moved => "moved",
        Verdict::Changed => "changed",
        Verdict::Gone => "gone",
        Verdict::AlreadyUpstream => "already upstream",
    };
    Some(format!(
        "* {}, {}, `{}`: **{verdict}**: {}\n",
        one.patch, one.hook, one.file, one.detail
    ))
}

fn row(one: &Outcome) -> String {
    let status = match one.status {
        Status::Applied => "applies",
        Status::Retired => "retired",
        Status::Failed => "**fails**",
    };
    format!(
        "| {} | {status} | {} |\n",
        one.patch,
        one.drop_when.replace('|', "\\|")
    )
}
