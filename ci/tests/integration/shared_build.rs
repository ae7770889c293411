//! Checks that `cargo test`, `cargo test --package` and `cargo rehearse` share one build of the dependencies.

use std::collections::BTreeSet;
use std::process::Command;

/// What `cargo tree` prints for these arguments, one crate in a line.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix=none", "--format={p} {f}"])
        .args(arguments)
        .current_dir("..")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.replace(" (*)", "")).collect()
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

#[test]
fn every_selection_enables_the_same_features() {
    let (with_tests, without) = ("--edges=normal,build,dev", "--edges=normal,build");
    let shared = tree(&["--workspace", with_tests]);
    let check = |selection: &[&str]| {
        // A crate's own tests do not need its feature `testing`, and nothing else of theirs depends on it.
        let is_rebuilt = |line: &String| !shared.contains(line) && !selection.contains(&name(line));
        let rebuilt: Vec<_> = tree(selection).into_iter().filter(is_rebuilt).collect();
        assert!(
            rebuilt.is_empty(),
            "{selection:?} rebuilds these; enable their other features in testing/features/Cargo.toml: {rebuilt:#?}"
        );
    };
    check(&[with_tests]);
    check(&["--package", "rehearsal", "--package", "entrypoint", without]);
    check(&["--package", "rehearsal", without]);
    for member in tree(&["--workspace", "--depth=0"]) {
        if name(&member) != "features" {
            check(&["--package", name(&member), with_tests]);
        }
    }
}

#[test]
fn an_edit_of_the_entrypoint_does_not_rebuild_the_harness() {
    let used = tree(&["--package", "rehearsal", "--edges=normal,build,dev"]);
    assert!(used.iter().any(|line| name(line) == "planner"), "{used:?}");
    assert!(used.iter().all(|line| name(line) != "entrypoint"));
}

#[test]
fn the_image_gets_nothing_that_only_tests_need() {
    for line in tree(&["--package", "entrypoint", "--edges=normal,build"]) {
        let is_for_tests = |word| ["features", "test-util", "testing"].contains(&word);
        assert!(!line.split([' ', ',']).any(is_for_tests), "{line}");
    }
}
