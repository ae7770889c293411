//! Computes the new contents of every patched file, or all the reasons why the patches do not apply. Writes nothing.
//!
//! `apply` and `rebase` evaluate hooks with the same code, so `rebase` reports exactly what `apply` would reject.

use std::collections::BTreeMap;

use anyhow::Context as _;
use sha2::{Digest as _, Sha256};

use super::manifest::{Action, Hook, Patch};
use super::rule::{self, Found, Match, Rule};
use super::tree::Tree;
use super::{assume, select};
use crate::hex::hex;

/// The result of matching a hook against a source tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// The pattern matches in the expected scope, the expected number of times.
    Applied,
    /// The pattern matches the expected number of times, but in another function or file.
    Moved,
    /// The file and scope exist, but the number of matches is wrong.
    Changed,
    /// The file or scope does not exist.
    Gone,
    /// Upstream already has the change.
    AlreadyUpstream,
}

/// The verdict on one hook, with the details needed to fix it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Assessment {
    /// The patch's directory name.
    pub patch: String,
    /// The hook's id, or the name of the new file.
    pub hook: String,
    /// The target file in the source tree.
    pub file: String,
    pub verdict: Verdict,
    /// The line numbers of the matches, or a description of the mismatch.
    pub detail: String,
}

/// What becomes of a whole patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    Applied,
    /// The release has the fix.
    Retired,
    /// The patch does not apply, so no patch is written.
    Failed,
}

/// The result for one patch.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Outcome {
    /// The patch's directory name.
    pub patch: String,
    pub status: Status,
    /// The condition under which the patch can be removed.
    pub drop_when: String,
}

/// The files to write, and the verdict on each hook and new file.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The new contents of each file, by path in the source tree.
    pub files: BTreeMap<String, String>,
    /// One verdict for each assumption, new file and hook.
    pub assessments: Vec<Assessment>,
    /// One result for each patch.
    pub outcomes: Vec<Outcome>,
    /// The patches in `files`, each with the hooks that were selected for the tree.
    pub applied: Vec<Patch>,
}

impl Plan {
    /// Whether every patch applies or is retired.
    pub fn applies(&self) -> bool {
        self.outcomes.iter().all(|one| one.status != Status::Failed)
    }

    /// The assumptions, new files and hooks that do not apply.
    pub fn refusals(&self) -> impl Iterator<Item = &Assessment> {
        let assessments = self.assessments.iter();
        assessments.filter(|one| one.verdict != Verdict::Applied)
    }
}

/// Which parts of the patches to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    All,
    /// Only the parts marked as tests, to confirm that the tests fail without the fix.
    TestsOnly,
}

/// Identifies a set of patches: 12 hex digits of a hash over everything that they add to a source tree.
pub fn fingerprint(patches: &[Patch], parts: Parts) -> String {
    let mut sum = Sha256::new();
    sum.update(format!("{parts:?}"));
    for patch in patches {
        sum.update(format!("{}\n{:?}\n", patch.folder, patch.manifest.hook));
        for (file, text) in patch.manifest.file.iter().zip(&patch.texts) {
            sum.update(format!("{}\n{}\n{text}", file.to, text.len()));
        }
    }
    hex(&sum.finalize()).chars().take(12).collect()
}

/// Evaluates all patches in order. It continues after a hook fails to apply, so that all failures are reported at once.
///
/// # Errors
/// The tree cannot be read, an upstream file or a patched file is not valid Rust, or a pattern is invalid.
pub fn plan(patches: &[Patch], tree: &Tree, parts: Parts) -> anyhow::Result<Plan> {
    let mut plan = Plan::default();
    for patch in patches {
        let status = match select::for_tree(patch, tree)? {
            Some(selected) => one_patch(selected, tree, parts, &mut plan)?,
            None => Status::Retired,
        };
        plan.outcomes.push(Outcome {
            patch: patch.folder.clone(),
            status,
            drop_when: patch.manifest.drop_when.clone(),
        });
    }
    // The marker also names the retired patches, because the entrypoint takes one that it omits for missing.
    let names = Vec::from_iter(patches.iter().map(|patch| patch.manifest.name.as_str())).join(",");
    let fingerprint = fingerprint(&plan.applied, parts);
    for file in plan.applied.iter().flat_map(|patch| &patch.manifest.file) {
        if let Some(text) = plan.files.get_mut(&file.to) {
            *text = text
                .replace("@patches@", &names)
                .replace("@fingerprint@", &fingerprint);
        }
    }
    if plan.applies() {
        for (path, text) in &plan.files {
            is_rust(path, text).with_context(|| {
                format!("{path} would no longer parse with the patches: nothing was written")
            })?;
        }
    }
    Ok(plan)
}

/// Adds a patch to the plan.
fn one_patch(patch: Patch, tree: &Tree, parts: Parts, plan: &mut Plan) -> anyhow::Result<Status> {
    let first = plan.assessments.len();
    let assessment = |hook: String, file: &str, problem: Option<String>| Assessment {
        patch: patch.folder.clone(),
        hook,
        file: file.to_owned(),
        verdict: if problem.is_some() {
            Verdict::Changed
        } else {
            Verdict::Applied
        },
        detail: problem.unwrap_or_default(),
    };
    let all = parts == Parts::All;
    for assumption in patch.manifest.assume.iter().filter(|_| all) {
        let name = format!("assumption {}", assumption.id);
        let problem = assume::violation(assumption, tree)
            .with_context(|| format!("patch {}, {name}", patch.folder))?;
        plan.assessments
            .push(assessment(name, &assumption.under, problem));
    }
    let files = patch.manifest.file.iter().zip(&patch.texts);
    for (file, text) in files.filter(|(file, _)| all || file.test) {
        let taken = plan.files.contains_key(&file.to) || tree.read(&file.to)?.is_some();
        let problem = taken.then(|| {
            "the file already exists: the tree was patched before, or upstream now uses this name".to_owned()
        });
        plan.assessments.push(assessment(
            format!("new file {}", file.from),
            &file.to,
            problem,
        ));
        if !taken {
            plan.files.insert(file.to.clone(), text.clone());
        }
    }
    for hook in patch.manifest.hook.iter().filter(|hook| all || hook.test) {
        one_hook(&patch, hook, tree, plan)
            .with_context(|| format!("patch {}, hook {}", patch.folder, hook.id))?;
    }
    let mut assessments = plan.assessments.iter().skip(first);
    Ok(if assessments.all(|one| one.verdict == Verdict::Applied) {
        plan.applied.push(patch);
        Status::Applied
    } else {
        Status::Failed
    })
}

fn one_hook(patch: &Patch, hook: &Hook, tree: &Tree, plan: &mut Plan) -> anyhow::Result<()> {
    let text = match plan.files.get(&hook.file) {
        Some(text) => Some(text.clone()),
        None => {
            let text = tree.read(&hook.file)?;
            if let Some(text) = &text {
                is_rust(&hook.file, text).with_context(|| {
                    format!("upstream's {} does not parse: the file is corrupt, or uses Rust syntax that is too new for this tool", hook.file)
                })?;
            }
            text
        }
    };
    let (verdict, mut detail, places) = assess(hook, text.as_deref(), tree)?;
    // Earlier hooks have shifted the lines. Report a failure with those of the file that the maintainer opens.
    if verdict != Verdict::Applied && plan.files.contains_key(&hook.file) {
        let (on_disk, there, _) = assess(hook, tree.read(&hook.file)?.as_deref(), tree)?;
        if on_disk == verdict {
            detail = there;
        }
    }
    plan.assessments.push(Assessment {
        patch: patch.folder.clone(),
        hook: hook.id.clone(),
        file: hook.file.clone(),
        verdict,
        detail,
    });
    if let (Verdict::Applied, Some(text)) = (verdict, text) {
        let text = edited(&text, hook.action()?, &places)?;
        plan.files.insert(hook.file.clone(), text);
    }
    Ok(())
}

/// Returns the verdict, its description, and the matches if the hook applies.
fn assess(
    hook: &Hook,
    text: Option<&str>,
    tree: &Tree,
) -> anyhow::Result<(Verdict, String, Vec<Match>)> {
    let Some(pattern) = &hook.find else {
        return Ok(match text {
            Some(_) => (
                Verdict::Applied,
                "at the end of the file".to_owned(),
                vec![],
            ),
            None => (
                Verdict::Gone,
                "there is no such file in the tree".to_owned(),
                vec![],
            ),
        });
    };
    // Check `upstream_has` first: the hook's pattern may still match, and applying it would duplicate upstream's fix.
    if let Some(detail) = upstream_has(hook, tree)? {
        return Ok((Verdict::AlreadyUpstream, detail, vec![]));
    }
    let rule = Rule::new(pattern)?;
    let found = text.map(|text| rule.find(text, &hook.inside));
    if let Some(Found::Places(places)) = &found
        && places.len() == hook.places
    {
        let lines: Vec<String> = places.iter().map(|place| place.line.to_string()).collect();
        let detail = format!("line {}", lines.join(", "));
        return Ok((Verdict::Applied, detail, places.clone()));
    }
    let within = hook.inside.join(" › ");
    let within = if within.is_empty() {
        String::new()
    } else {
        format!(" in `{within}`")
    };
    let counted = match &found {
        Some(Found::Places(places)) if places.len() > 1 || hook.places > 1 => {
            let lines: Vec<String> = places.iter().map(|place| place.line.to_string()).collect();
            let at = if lines.is_empty() {
                String::new()
            } else {
                format!(" (line {})", lines.join(", "))
            };
            Some(format!(
                "`{pattern}` matches {} places{within}{at}, expected {}",
                places.len(),
                hook.places
            ))
        }
        _ => None,
    };
    // The pattern still matches here, just not the expected number of times, so the code has not moved.
    if let (Some(Found::Places(places)), Some(counted)) = (&found, &counted)
        && !places.is_empty()
    {
        return Ok((Verdict::Changed, counted.clone(), vec![]));
    }
    if let Some(elsewhere) = elsewhere(hook, &rule, tree)? {
        let detail = format!("0 places{within}, but {} in {elsewhere}", hook.places);
        return Ok((Verdict::Moved, detail, vec![]));
    }
    let (verdict, what, near) = match (&found, text) {
        (None, _) | (_, None) => (
            Verdict::Gone,
            "there is no such file in the tree".to_owned(),
            vec![],
        ),
        (Some(Found::NoScope(missing)), Some(text)) => (
            Verdict::Gone,
            format!("there is no `{missing}`"),
            rule::scopes_like(text, missing),
        ),
        (Some(Found::Places(_)), Some(text)) => (
            Verdict::Changed,
            counted.unwrap_or_else(|| {
                format!(
                    "`{pattern}` matches 0 places{within}, expected {}",
                    hook.places
                )
            }),
            rule.candidates(text, &hook.inside),
        ),
    };
    let near = if near.is_empty() {
        "no similar code found".to_owned()
    } else {
        format!("nearest: {}", near.join("; "))
    };
    Ok((verdict, format!("{what}; {near}"), vec![]))
}

/// Returns where upstream already has the hook's change, if it does. Searches the file on disk, to ignore the edits of
/// earlier hooks. Also ignores this hook's own edit, in case the tree is patched but has lost its state file.
fn upstream_has(hook: &Hook, tree: &Tree) -> anyhow::Result<Option<String>> {
    let (Some(has), Some(text)) = (&hook.upstream_has, tree.read(&hook.file)?) else {
        return Ok(None);
    };
    let places = |pattern: &str| -> anyhow::Result<Vec<Match>> {
        Ok(match Rule::new(pattern)?.find(&text, &hook.inside) {
            Found::Places(places) => places,
            Found::NoScope(_) => vec![],
        })
    };
    let ours = match hook.action()? {
        Action::Before(own) | Action::After(own) | Action::Replace(own) => {
            // Known limitation: if the hook's inserted text is not a valid pattern (several statements, for example),
            // it cannot be found and is mistaken for upstream's code.
            places(own.trim_end()).unwrap_or_default()
        }
        Action::Remove | Action::Append(_) => vec![],
    };
    let theirs = places(has)?.into_iter().find(|place| {
        !ours.iter().any(|own| {
            own.matched.start <= place.matched.start && place.matched.end <= own.matched.end
        })
    });
    Ok(theirs.map(|place| format!("line {}: upstream has `{has}`", place.line)))
}

/// Finds where a hook's target code has moved: another function in the same file, or a scope of the same name in
/// another file. Exactly one such place must have the expected number of matches.
fn elsewhere(hook: &Hook, rule: &Rule, tree: &Tree) -> anyhow::Result<Option<String>> {
    let word = rule.fixed_word();
    let mut found = Vec::new();
    for path in tree.rust_files()? {
        let same_file = path == hook.file;
        if hook.inside.is_empty() && same_file {
            continue;
        }
        let Some(text) = tree.read(&path)? else {
            continue;
        };
        if !text.contains(&word) {
            continue;
        }
        // In another file, only a function or type with the same name counts as moved code.
        let inside = match hook.inside.as_slice() {
            _ if same_file => &[],
            [.., last] => std::slice::from_ref(last),
            [] => &[],
        };
        if let Found::Places(places) = rule.find(&text, inside)
            && places.len() == hook.places
            && let Some(first) = places.first()
        {
            let function = first
                .function
                .as_ref()
                .map(|function| format!(", {function}"))
                .unwrap_or_default();
            found.push(format!("{path}, line {}{function}", first.line));
        }
    }
    Ok(match found.as_slice() {
        [only] => Some(only.clone()),
        _ => None,
    })
}

/// Applies the hook's edit at each match, last first so that the earlier offsets stay valid.
fn edited(text: &str, action: Action<'_>, places: &[Match]) -> anyhow::Result<String> {
    let mut text = text.to_owned();
    if let Action::Append(item) = action {
        if !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!("\n{}\n", item.trim_end()));
        return Ok(text);
    }
    for place in places.iter().rev() {
        let (range, new) = match action {
            Action::Before(statement) => {
                let at = place.statement.start;
                let indent = indent(&text, at);
                (
                    at..at,
                    format!("{}\n{indent}", inserted(statement, place, &indent)),
                )
            }
            Action::After(statement) => {
                let at = place.statement.end;
                let indent = indent(&text, place.statement.start);
                (
                    at..at,
                    format!("\n{indent}{}", inserted(statement, place, &indent)),
                )
            }
            Action::Replace(with) => (place.matched.clone(), filled(with, place)),
            Action::Remove => (place.statement.clone(), String::new()),
            Action::Append(_) => continue,
        };
        anyhow::ensure!(
            text.is_char_boundary(range.start) && text.is_char_boundary(range.end),
            "internal error: a match is not on a character boundary"
        );
        text.replace_range(range, &new);
    }
    Ok(text)
}

fn inserted(statement: &str, place: &Match, indent: &str) -> String {
    filled(statement.trim_end(), place).replace('\n', &format!("\n{indent}"))
}

fn filled(text: &str, place: &Match) -> String {
    place
        .captures
        .iter()
        .fold(text.to_owned(), |text, (name, with)| {
            text.replace(name, with)
        })
}

/// The indentation of the line that contains the offset `at`.
fn indent(text: &str, at: usize) -> String {
    let before = text.get(..at).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    line.chars().take_while(|c| c.is_whitespace()).collect()
}

/// Validates the syntax with `syn`, because tree-sitter silently recovers from syntax errors.
fn is_rust(path: &str, text: &str) -> anyhow::Result<()> {
    if !path.ends_with(".rs") {
        return Ok(());
    }
    syn::parse_file(text).map(drop).map_err(|error| {
        let at = error.span().start();
        anyhow::anyhow!("{path}:{}:{}: {error}", at.line, at.column + 1)
    })
}
