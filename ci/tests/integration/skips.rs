//! Checks that `ci/skips.sh` accepts only the skips that the manual lists, in each form that the lanes print.

use std::process::Command;

#[test]
fn a_skip_that_the_manual_does_not_list_fails() {
    let log = tempfile::NamedTempFile::new().unwrap();
    for form in ["skipped: REASON", "          skipped: REASON"] {
        for (reason, is_listed) in [
            ("QDRANT_BIN is not set", true),
            ("restic is not installed", false),
        ] {
            let lines = format!("3 passed, 1 skipped\n{}\n", form.replace("REASON", reason));
            std::fs::write(&log, &lines).unwrap();
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/skips.sh");
            let output = Command::new(script).arg(log.path()).output().unwrap();
            let said = String::from_utf8(output.stdout).unwrap();
            assert_eq!(output.status.success(), is_listed, "{lines}{said}");
            assert!(said.contains(reason) && said.lines().count() == 1, "{said}");
        }
    }
}
