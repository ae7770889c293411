//! Tests that the soft limit on open files is raised to the hard limit for Qdrant.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

#[test]
fn qdrant_may_open_as_many_files_as_the_hard_limit_allows() {
    let folder = tempfile::tempdir().expect("a folder");
    let qdrant = folder.path().join("qdrant");
    std::fs::write(&qdrant, "#!/bin/sh\nulimit -S -n\n").expect("write the fake Qdrant");
    std::fs::set_permissions(&qdrant, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    let output = Command::new("sh")
        .args([
            "-c",
            "ulimit -S -n 256 && ulimit -H -n 512 && exec \"$0\" --uri http://127.0.0.1:1",
        ])
        .arg(env!("CARGO_BIN_EXE_entrypoint"))
        .env("ENTRYPOINT_QDRANT_BIN", &qdrant)
        .output()
        .expect("the program under test starts");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "512\n",
        "{output:?}"
    );
}
