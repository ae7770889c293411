//! Compares each script's output with its golden file. `UPDATE_GOLDEN=1` rewrites the golden files.

use std::fs;
use std::path::PathBuf;

use crate::repair::script;

#[test]
fn every_script_matches_its_golden_output() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/models/repair/scripts");
    let mut scripts: Vec<PathBuf> = fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|e| e == "txt"))
        .collect();
    scripts.sort();
    assert!(
        scripts.len() >= 10,
        "{} scripts in {}",
        scripts.len(),
        folder.display()
    );
    let mut mismatches = Vec::new();
    for path in scripts {
        let actual = script::run(&fs::read_to_string(&path).unwrap());
        let golden = path.with_extension("out");
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&golden, &actual).unwrap();
        }
        let expected = fs::read_to_string(&golden).unwrap_or_default();
        if actual != expected {
            let at = actual
                .lines()
                .zip(expected.lines())
                .position(|(a, b)| a != b);
            let at = at.unwrap_or(actual.lines().count().min(expected.lines().count()));
            let line = |text: &str| text.lines().nth(at).unwrap_or("(end)").to_owned();
            mismatches.push(format!(
                "{} line {}:\n  expected {}\n  actual   {}",
                golden.display(),
                at + 1,
                line(&expected),
                line(&actual)
            ));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{}\nUPDATE_GOLDEN=1 rewrites them",
        mismatches.join("\n")
    );
}
