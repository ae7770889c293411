//! Checks that `cargo test --workspace` reuses everything that `cargo rehearse` has built.

use std::process::Command;

#[test]
fn the_rehearsal_enables_the_same_features_as_the_tests() {
    let crates_with_features = |selection: [&str; 2]| {
        let output = Command::new(env!("CARGO"))
            .args(["tree", "--frozen", "--prefix=none", "--format={p} {f}"])
            .args(selection)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout)
            .unwrap()
            .replace(" (*)", "")
    };
    let tests = crates_with_features(["--workspace", "--edges=normal,build,dev"]);
    let rehearsal = crates_with_features(["--package=rehearsal", "--edges=normal,build"]);
    let is_rebuilt = |line: &&str| tests.lines().all(|other| other != *line);
    let rebuilt: Vec<_> = rehearsal.lines().filter(is_rebuilt).collect();
    assert!(
        rebuilt.is_empty(),
        "enable the tests' features of these crates in testing/rehearsal/Cargo.toml: {rebuilt:#?}"
    );
}
