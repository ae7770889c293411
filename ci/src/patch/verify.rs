//! `cargo ci patch verify`: checks that a tree has exactly this repository's patches, and that their tests pass.

use anyhow::bail;

use super::manifest::Patch;
use super::plan::{Parts, fingerprint};
use super::state::State;
use super::tree::Tree;
use super::{select, unit_tests};

/// Checks the tree's patches and, with `test`, builds and runs their tests.
///
/// # Errors
/// The tree is unpatched or patched differently, or a test fails.
pub fn run(
    patches: &[Patch],
    tree: &Tree,
    test: bool,
    cargo_arguments: &[String],
) -> anyhow::Result<()> {
    let Some(state) = State::of(tree)? else {
        let root = tree.root().display();
        bail!("{root} is not patched: run `cargo ci patch apply --tree {root}` first");
    };
    let applied = check_unmodified(patches, Parts::All, tree, &state)?;
    println!(
        "the tree has this repository's patches: {}, fingerprint {}",
        state.patches.join(", "),
        state.fingerprint
    );
    if test {
        print!("{}", unit_tests::run(&applied, tree, cargo_arguments)?);
    }
    Ok(())
}

/// Checks that the tree has these patches, and that no patched file was modified afterwards. Returns the patches
/// that the tree has: all but the retired ones.
///
/// # Errors
/// The tree has different patches, or a patched file was modified.
pub fn check_unmodified(
    patches: &[Patch],
    parts: Parts,
    tree: &Tree,
    state: &State,
) -> anyhow::Result<Vec<Patch>> {
    let mut applied = Vec::new();
    for patch in patches {
        applied.extend(select::for_tree(patch, tree)?);
    }
    let wanted = fingerprint(&applied, parts);
    if state.fingerprint != wanted {
        bail!(
            "{} has other patches ({}, fingerprint {}, expected {wanted}): use a fresh checkout",
            tree.root().display(),
            state.patches.join(", "),
            state.fingerprint
        );
    }
    let differing = state.differing(tree)?;
    if !differing.is_empty() {
        bail!(
            "{}: changed after the patches were applied: {}: use a fresh checkout",
            tree.root().display(),
            differing.join(", ")
        );
    }
    Ok(applied)
}

#[cfg(test)]
mod tests {
    //! These tests run cargo on a small real package.

    use std::fs;

    use tempfile::TempDir;

    use super::super::write::RealDisk;
    use super::super::{apply, manifest, state};
    use super::*;

    struct Bench {
        folder: TempDir,
        tree: Tree,
        patches: Vec<Patch>,
    }

    /// A package with a library and a binary, and a patch that adds the module `ours` to one of them.
    fn bench(into: &str, tests: &str, selections: &[(&str, &str)]) -> Bench {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("tree");
        let patch = folder.path().join("patches/0001-ours");
        let mut manifest = format!(
            "name = \"ours\"\nsummary = \"s\"\nwhy = \"w\"\nwithout = \"o\"\nupstream = \"u\"\n\
             drop_when = \"d\"\n\
             [[file]]\nfrom = \"ours.rs\"\nto = \"src/ours.rs\"\n\
             [[hook]]\nid = \"declare\"\nfile = \"{into}\"\nappend = \"mod ours;\"\n"
        );
        for (target, filter) in selections {
            manifest.push_str(&format!(
                "[[test]]\npackage = \"small\"\ntarget = \"{target}\"\nfilter = \"{filter}\"\n"
            ));
        }
        for (path, text) in [
            (
                root.join("Cargo.toml"),
                "[package]\nname = \"small\"\nversion = \"0.1.0\"\nedition = \"2021\"\n\n[workspace]\n",
            ),
            (root.join("src/main.rs"), "fn main() {}\n"),
            (root.join("src/lib.rs"), "#[test]\nfn upstreams() {}\n"),
            (patch.join("patch.toml"), &manifest),
            (patch.join("ours.rs"), tests),
        ] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Bench {
            tree: Tree::open(&root).unwrap(),
            patches: manifest::read_all(&folder.path().join("patches")).unwrap(),
            folder,
        }
    }

    impl Bench {
        fn apply(self, parts: Parts) -> Self {
            apply(&self.patches, &self.tree, parts, &[], &mut RealDisk).unwrap();
            self
        }

        fn verify(&self, test: bool) -> anyhow::Result<()> {
            let target = self.folder.path().join("target").display().to_string();
            let arguments = ["--offline", "--target-dir", &target].map(str::to_owned);
            run(&self.patches, &self.tree, test, &arguments)
        }

        /// The single-line error with which verification fails.
        fn refusal(&self, test: bool) -> String {
            let line = format!("{:#}", self.verify(test).unwrap_err());
            assert_eq!(line.lines().count(), 1, "{line}");
            line
        }

        fn root(&self) -> String {
            self.tree.root().display().to_string()
        }
    }

    const LIB: &str = "src/lib.rs";
    const PASSES: &str = "#[test]\nfn good() {}\n";

    #[test]
    fn an_unpatched_tree_fails_with_a_hint_and_a_patched_one_passes() {
        let bench = bench(LIB, PASSES, &[]);
        let root = bench.root();
        assert_eq!(
            bench.refusal(false),
            format!("{root} is not patched: run `cargo ci patch apply --tree {root}` first")
        );
        bench.apply(Parts::All).verify(false).unwrap();
    }

    #[test]
    fn a_tests_only_tree_does_not_count_as_patched() {
        let bench = bench(LIB, PASSES, &[]).apply(Parts::TestsOnly);
        let line = bench.refusal(false);
        assert!(
            line.contains(&bench.root()) && line.ends_with(": use a fresh checkout"),
            "{line}"
        );
    }

    #[test]
    fn every_file_that_was_changed_or_removed_afterwards_is_named() {
        let bench = bench(LIB, PASSES, &[]).apply(Parts::All);
        fs::write(bench.tree.root().join(LIB), "").unwrap();
        fs::remove_file(bench.tree.root().join("src/ours.rs")).unwrap();
        assert_eq!(
            bench.refusal(false),
            format!(
                "{}: changed after the patches were applied: src/lib.rs, src/ours.rs: use a fresh checkout",
                bench.root()
            )
        );
    }

    #[test]
    fn a_truncated_state_file_is_rejected_with_its_path() {
        let bench = bench(LIB, PASSES, &[]).apply(Parts::All);
        let note = bench.tree.root().join(state::FILE);
        let text = fs::read_to_string(&note).unwrap();
        fs::write(&note, text.split_at(text.len() / 2).0).unwrap();
        let line = bench.refusal(false);
        assert!(
            line.starts_with(&format!("{} in {}", state::FILE, bench.root()))
                && line.contains("use a fresh checkout"),
            "{line}"
        );
    }

    #[test]
    fn only_the_patches_own_tests_are_run_and_only_when_asked_for() {
        // A failing upstream test must not count against the patch.
        let bench = bench(LIB, PASSES, &[("lib", "ours::")]);
        fs::write(
            bench.tree.root().join(LIB),
            "#[test]\nfn upstreams() { panic!() }\n",
        )
        .unwrap();
        let bench = bench.apply(Parts::All);
        bench.verify(false).unwrap();
        assert!(!bench.folder.path().join("target").exists());
        bench.verify(true).unwrap();
    }

    #[test]
    fn tests_that_fail_are_named_with_their_patch_and_those_that_pass_are_not() {
        // The test prints output that looks like cargo's final list of failures.
        let tests = "#[test]\nfn good() {}\n\
             #[test]\nfn bad() { println!(\"\\nfailures:\\n    decoy\\n\"); panic!() }\n\
             #[test]\nfn worse() { panic!() }\n";
        let bench = bench(LIB, tests, &[("lib", "ours::")]).apply(Parts::All);
        let line = bench.refusal(true);
        assert_eq!(
            line,
            "0001-ours: tests of small fail: ours::bad, ours::worse: for details, run \
             `cargo test --package=small --lib ours::` in a patched tree"
        );
    }

    #[test]
    fn a_patch_that_does_not_compile_fails_with_the_compiler_error() {
        let bench = bench(LIB, "fn ours() { absent() }\n", &[("lib", "ours::")]).apply(Parts::All);
        let line = bench.refusal(true);
        assert!(
            line.starts_with("the patches' tests do not compile: error[")
                && line.contains("src/ours.rs:1:")
                && line.contains("absent"),
            "{line}"
        );
    }

    #[test]
    fn a_filter_that_matches_no_test_fails_even_if_another_matches() {
        let bench = bench(LIB, PASSES, &[("lib", "ours::"), ("lib", "our::")]).apply(Parts::All);
        assert_eq!(
            bench.refusal(true),
            "0001-ours: no test matches \"our::\" in lib of small: fix patch.toml"
        );
    }

    #[test]
    fn a_bin_target_selects_the_tests_of_that_binary() {
        let selected = |target| {
            bench("src/main.rs", PASSES, &[(target, "ours::")])
                .apply(Parts::All)
                .verify(true)
                .map_err(|error| format!("{error:#}"))
        };
        selected("bin:small").unwrap();
        assert!(selected("lib").unwrap_err().contains("no test matches"));
        assert!(selected("bin:other").unwrap_err().contains("other"));
    }
}
