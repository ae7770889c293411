//! Reads and validates patches. A patch is a directory with `patch.toml`, new source files, and hooks that call them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path};

use anyhow::{Context as _, anyhow, bail, ensure};
use semver::Version;
use serde::Deserialize;

use crate::toml_line;

/// The contents of `patch.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The short name, as used in the directory name and the build marker.
    pub name: String,
    /// A one-line description of the patch.
    pub summary: String,
    /// Why the patch is needed.
    pub why: String,
    /// The symptom that users see without the patch.
    pub without: String,
    /// The upstream issue or pull request, or the reason why the patch cannot be upstreamed.
    pub upstream: String,
    /// The condition under which the patch can be removed.
    pub drop_when: String,
    /// The first release that makes the patch needless. It is not applied from that release on.
    #[serde(default)]
    pub fixed_in: Option<String>,
    /// The names of the earlier patches whose code this one uses.
    #[serde(default)]
    pub needs: Vec<String>,
    /// The `cargo test` selections that run the patch's own tests.
    #[serde(default)]
    pub test: Vec<Test>,
    /// The files that the patch adds.
    #[serde(default)]
    pub file: Vec<NewFile>,
    /// The edits to upstream's source that call the new code.
    #[serde(default)]
    pub hook: Vec<Hook>,
    /// Changes to the hooks for newer source.
    #[serde(default)]
    pub variant: Vec<Variant>,
    /// What must hold in upstream's source for the hooks to have their effect.
    #[serde(default)]
    pub assume: Vec<Assumption>,
    /// The conformance tests and scenarios that fail without the patch, each with the hooks that it depends on.
    #[serde(default)]
    pub proofs: BTreeMap<String, Vec<String>>,
}

impl Manifest {
    /// The hooks for any source, including those of the variants.
    pub fn all_hooks(&self) -> impl Iterator<Item = &Hook> {
        let of_variants = self.variant.iter().flat_map(|variant| &variant.hook);
        self.hook.iter().chain(of_variants)
    }
}

/// Hooks to remove and to add when the source meets a condition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Variant {
    pub when: Condition,
    /// The ids of the patch's hooks that do not apply to such source.
    #[serde(default)]
    pub removes: Vec<String>,
    /// Hooks that are applied after the patch's own.
    #[serde(default)]
    pub hook: Vec<Hook>,
}

/// The source that a variant is for.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Condition {
    /// This release or a later one.
    Since(String),
    /// Source that has this scope. Prefer it to a release, because a branch's version does not identify its code.
    Exists { file: String, inside: Vec<String> },
}

/// A pattern that must match in upstream's source, and only in known functions.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assumption {
    /// The assumption's id, unique within the patch.
    pub id: String,
    /// The file or directory to search.
    pub under: String,
    /// An ast-grep pattern.
    pub find: String,
    /// The functions that may contain a match, as `fn name`.
    pub only_in: Vec<String>,
    /// What to check when the assumption fails.
    pub why: String,
}

/// Parses a version, or a release tag such as `v1.20.0`.
///
/// # Errors
/// The text is neither.
pub fn version(text: &str) -> anyhow::Result<Version> {
    Version::parse(text.strip_prefix('v').unwrap_or(text))
        .map_err(|error| anyhow!("{text:?} is not a version: {error}"))
}

/// A `cargo test` selection for the tests that a patch adds.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Test {
    /// The package in Qdrant's workspace.
    pub package: String,
    /// `lib` or `bin:NAME`.
    pub target: String,
    /// The test name filter for `cargo test`.
    pub filter: String,
}

impl Test {
    /// Rejects an unknown target, which would be treated as `lib`, and an empty filter, which would match every test.
    fn check(&self) -> anyhow::Result<()> {
        let target = self.target.as_str();
        ensure!(
            target == "lib"
                || target
                    .strip_prefix("bin:")
                    .is_some_and(|name| !name.is_empty()),
            "test of {}: target is {target:?}, expected lib or bin:NAME",
            self.package
        );
        ensure!(
            !self.filter.trim().is_empty(),
            "test of {}: filter is empty, expected the common prefix of the patch's test names",
            self.package
        );
        Ok(())
    }
}

/// A file that the patch adds.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewFile {
    /// The file name in the patch's directory.
    pub from: String,
    /// The destination path in Qdrant's source tree.
    pub to: String,
    /// Whether the file contains only tests, in which case `--tests-only` adds it too.
    #[serde(default)]
    pub test: bool,
}

/// A structural search pattern and the edit to make at each match.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hook {
    /// The hook's id, unique within the patch.
    pub id: String,
    /// The path of the file to edit in Qdrant's source tree.
    pub file: String,
    /// Enclosing scopes, outermost first: `impl Type`, `impl Trait for Type`, `fn name`, `struct Name`, `enum Name`
    /// or `mod name`.
    #[serde(default)]
    pub inside: Vec<String>,
    /// An ast-grep pattern. Required for every action except `append`.
    #[serde(default)]
    pub find: Option<String>,
    /// The exact number of times that the `find` pattern must match.
    #[serde(default = "one")]
    pub places: usize,
    /// A statement to insert before the one that contains the match.
    #[serde(default)]
    pub before: Option<String>,
    /// A statement to insert after the one that contains the match.
    #[serde(default)]
    pub after: Option<String>,
    /// The replacement for the match; `$NAME` expands to a capture. An empty string removes the whole statement.
    #[serde(default)]
    pub replace: Option<String>,
    /// An item to append to the file.
    #[serde(default)]
    pub append: Option<String>,
    /// A pattern that matches in the same scope once upstream has the change. It is checked before `find`.
    #[serde(default)]
    pub upstream_has: Option<String>,
    /// Whether the hook only declares tests, in which case `--tests-only` applies it too.
    #[serde(default)]
    pub test: bool,
    /// Why no proof fails without this hook. Never set for a hook that guards data.
    #[serde(default)]
    pub unproven: Option<String>,
}

fn one() -> usize {
    1
}

/// The edit that a hook makes. Each hook has exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Inserts a statement before the matched one.
    Before(&'a str),
    /// Inserts a statement after the matched one.
    After(&'a str),
    /// Replaces the matched text.
    Replace(&'a str),
    /// Removes the whole matched statement.
    Remove,
    /// Appends an item to the file.
    Append(&'a str),
}

impl Hook {
    /// Whether a proof must fail without the hook. One that only declares a module or a test needs none.
    pub fn needs_proof(&self) -> bool {
        self.find.is_some() && !self.test && self.unproven.is_none()
    }

    /// The hook's single edit.
    ///
    /// # Errors
    /// The hook has no action or several, or its `find` and `inside` keys do not fit the action.
    pub fn action(&self) -> anyhow::Result<Action<'_>> {
        let given: Vec<Action<'_>> = [
            self.before.as_deref().map(Action::Before),
            self.after.as_deref().map(Action::After),
            self.replace.as_deref().map(|text| match text {
                "" => Action::Remove,
                text => Action::Replace(text),
            }),
            self.append.as_deref().map(Action::Append),
        ]
        .into_iter()
        .flatten()
        .collect();
        let [action] = given.as_slice() else {
            bail!(
                "hook {}: set exactly one of before, after, replace, append",
                self.id
            );
        };
        let appends = matches!(action, Action::Append(_));
        ensure!(
            appends == self.find.is_none() && (!appends || self.inside.is_empty()),
            "hook {}: before, after and replace require `find`; append allows neither `find` nor `inside`",
            self.id
        );
        ensure!(
            self.places > 0,
            "hook {}: `places` must be at least 1",
            self.id
        );
        Ok(*action)
    }
}

/// A patch as loaded from its directory.
#[derive(Clone, Debug)]
pub struct Patch {
    /// The directory name: the patch's number and name.
    pub folder: String,
    pub manifest: Manifest,
    /// The contents of each file in `manifest.file`, in the same order.
    pub texts: Vec<String>,
}

/// Reads all patches in `folder`, ordered by number.
///
/// # Errors
/// A directory cannot be read or contains an invalid patch.
pub fn read_all(folder: &Path) -> anyhow::Result<Vec<Patch>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let entry = entry.with_context(|| format!("read {}", folder.display()))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() && name.starts_with(|first: char| first.is_ascii_digit()) {
            names.push(name);
        }
    }
    names.sort();
    let mut patches = Vec::new();
    for name in &names {
        let patch = read(folder, name)?;
        check_needs(&patch, &patches)?;
        patches.push(patch);
    }
    Ok(patches)
}

/// Checks that the patches which `patch` needs are applied before it in every build.
fn check_needs(patch: &Patch, earlier: &[Patch]) -> anyhow::Result<()> {
    for name in &patch.manifest.needs {
        let mut earlier = earlier.iter().map(|other| &other.manifest);
        ensure!(
            earlier.any(|other| other.name == *name && other.fixed_in.is_none()),
            "{} needs {name}, which must be an earlier patch without `fixed_in`",
            patch.folder
        );
    }
    Ok(())
}

fn read(patches: &Path, folder: &str) -> anyhow::Result<Patch> {
    let path = patches.join(folder).join("patch.toml");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let manifest: Manifest = toml_line::read(&path.display().to_string(), &text)?;
    check(folder, &manifest).with_context(|| format!("{}", path.display()))?;
    let texts = manifest
        .file
        .iter()
        .map(|file| {
            let path = patches.join(folder).join(&file.from);
            fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
        })
        .collect::<anyhow::Result<_>>()?;
    Ok(Patch {
        folder: folder.to_owned(),
        manifest,
        texts,
    })
}

fn check(folder: &str, manifest: &Manifest) -> anyhow::Result<()> {
    ensure!(
        folder.split_once('-').map(|(_, name)| name) == Some(manifest.name.as_str()),
        "name = {:?}, but the directory is {folder}",
        manifest.name
    );
    for (key, value) in [
        ("summary", &manifest.summary),
        ("why", &manifest.why),
        ("without", &manifest.without),
        ("upstream", &manifest.upstream),
        ("drop_when", &manifest.drop_when),
    ] {
        ensure!(!value.trim().is_empty(), "{key} is empty");
    }
    let mut seen = BTreeSet::new();
    if let Some(tag) = &manifest.fixed_in {
        version(tag)?;
    }
    for variant in &manifest.variant {
        match &variant.when {
            Condition::Since(tag) => drop(version(tag)?),
            Condition::Exists { file, .. } => inside_the_tree(file)?,
        }
        for id in &variant.removes {
            ensure!(
                manifest.hook.iter().any(|hook| hook.id == *id),
                "a variant removes the unknown hook {id}"
            );
        }
    }
    for hook in manifest.all_hooks() {
        hook.action()?;
        inside_the_tree(&hook.file)?;
        ensure!(seen.insert(&hook.id), "duplicate hook id {}", hook.id);
    }
    for id in manifest.proofs.values().flatten() {
        ensure!(seen.contains(id), "a proof names the unknown hook {id}");
    }
    for assumption in &manifest.assume {
        inside_the_tree(&assumption.under)?;
        ensure!(
            seen.insert(&assumption.id),
            "duplicate id {}",
            assumption.id
        );
    }
    for test in &manifest.test {
        test.check()?;
    }
    for file in &manifest.file {
        inside_the_tree(&file.to)?;
        ensure!(
            Path::new(&file.from).components().count() == 1,
            "file {}: must be directly in the patch's directory",
            file.from
        );
    }
    Ok(())
}

/// Checks that a relative path cannot escape the directory that it is joined to.
fn inside_the_tree(path: &str) -> anyhow::Result<()> {
    let plain = Path::new(path)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    ensure!(
        plain && !path.is_empty(),
        "{path:?} is not a relative path inside the source tree"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(text: &str) -> anyhow::Result<String> {
        let hook: Hook = toml::from_str(&format!("id = \"h\"\nfile = \"a.rs\"\n{text}"))?;
        hook.action().map(|action| format!("{action:?}"))
    }

    #[test]
    fn a_hook_has_exactly_one_action() {
        assert_eq!(
            hook("find = \"a()\"\nbefore = \"b();\"").unwrap(),
            "Before(\"b();\")"
        );
        assert_eq!(hook("find = \"a()\"\nreplace = \"\"").unwrap(), "Remove");
        assert!(hook("find = \"a()\"").is_err());
        assert!(hook("find = \"a()\"\nbefore = \"b\"\nafter = \"c\"").is_err());
        assert!(hook("find = \"a()\"\nappend = \"mod b;\"").is_err());
        assert!(hook("find = \"a()\"\nbefore = \"b\"\nplaces = 0").is_err());
    }

    #[test]
    fn an_unknown_test_target_or_empty_filter_is_rejected() {
        let test = |target: &str, filter: &str| {
            let text = format!(
                "name = \"a\"\nsummary = \"s\"\nwhy = \"w\"\nwithout = \"o\"\nupstream = \"u\"\n\
                 drop_when = \"d\"\n\
                 [[test]]\npackage = \"storage\"\ntarget = {target:?}\nfilter = {filter:?}\n"
            );
            check("0001-a", &toml::from_str(&text).unwrap())
        };
        test("lib", "ours::").unwrap();
        test("bin:qdrant", "ours::").unwrap();
        for target in ["", "bin", "bin:", "test:all", "libs"] {
            let error = test(target, "ours::").unwrap_err().to_string();
            assert!(
                error.contains(&format!("{target:?}, expected lib or bin:NAME")),
                "{error}"
            );
        }
        assert!(test("lib", " ").is_err());
    }

    #[test]
    fn a_path_stays_in_the_tree() {
        assert!(inside_the_tree("src/main.rs").is_ok());
        for path in ["", "/etc/passwd", "../x", "src/../../x", "./x"] {
            assert!(inside_the_tree(path).is_err(), "{path}");
        }
    }

    #[test]
    fn the_patches_of_this_repository_are_well_formed() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../patches");
        read_all(&folder).unwrap();
    }
}
