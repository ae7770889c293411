//! Tests what a command line starts, and that `check-config` accepts only what starts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{entrypoint, stderr};

fn write(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    fs::write(&path, text).expect("the directory is writable");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the file exists");
    path.display().to_string()
}

#[test]
fn passing_through_warns_of_what_is_off() {
    let echo = ("ENTRYPOINT_QDRANT_BIN", "/bin/echo");
    let cluster = ("ENTRYPOINT_CLUSTER_SIZE", "3");
    let uri = ("QDRANT_URI", "http://a");
    for (args, env, remedy) in [
        (&["./qdrant"][..], &[echo][..], "disk, set ENTRYPOINT_STORE"),
        (
            &["./qdrant", "--reinit"],
            &[echo, cluster],
            "disk, remove Qdrant's flags",
        ),
        (&[], &[echo, cluster, uri], "disk, remove QDRANT_URI"),
    ] {
        let output = entrypoint(args, env);
        let warning = stderr(&output);
        assert!(output.status.success(), "{warning}");
        assert_eq!(warning.lines().count(), 1, "{warning}");
        for part in ["WARN", remedy, "backups", "are off"] {
            assert!(warning.contains(part), "{part}: {warning}");
        }
    }
}

#[test]
fn the_file_of_config_path_is_part_of_the_configuration() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = write(directory.path(), "own.yaml", "service: {http_port: 6336}");
    let store = [("ENTRYPOINT_STORE", "/store")];
    for (file, problem) in [
        (file.as_str(), "the same port"),
        ("absent.yaml", "not found"),
    ] {
        for command in ["./qdrant", "check-config"] {
            let output = entrypoint(&[command, "--config-path", file], &store);
            assert_eq!(output.status.code(), Some(64), "{}", stderr(&output));
            assert!(stderr(&output).contains(problem), "{}", stderr(&output));
        }
    }
}

#[test]
fn an_unwritable_temporary_path_is_refused_by_the_check_and_by_the_task() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let storage = directory.path().join("storage").display().to_string();
    let env = [
        ("ENTRYPOINT_QDRANT_BIN", "/bin/false"),
        ("ENTRYPOINT_ADDRESS", "127.76.1.1"),
        ("QDRANT__SERVICE__HOST", "127.76.1.1"),
        ("QDRANT__STORAGE__STORAGE_PATH", &storage),
        ("QDRANT__STORAGE__TEMP_PATH", "/dev/null/tmp"),
    ];
    for (command, code) in [("check-config", 64), ("run", 69)] {
        let output = entrypoint(&[command], &env);
        let said = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{said}");
        let names_it = |line: &str| line.contains("TEMP_PATH") && line.contains("cannot write");
        assert!(said.lines().any(names_it), "{said}");
    }
}

#[test]
fn the_check_reports_why_qdrant_does_not_start_or_that_it_could_not_try() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let script = "#!/bin/sh\necho greeting; echo \"Error: $QDRANT__SERVICE__MAX_WORKERS $3\"; echo backtrace; exit 1";
    let program = write(directory.path(), "qdrant", script);
    let file = write(directory.path(), "own.yaml", "{}");
    let store = directory.path().join("store").display().to_string();
    let check = |program| {
        let workers = ("QDRANT__SERVICE__MAX_WORKERS", "many");
        let env = [
            ("ENTRYPOINT_QDRANT_BIN", program),
            ("ENTRYPOINT_STORE", store.as_str()),
            workers,
        ];
        let output = entrypoint(&["check-config", "--config-path", &file], &env);
        assert_eq!(stderr(&output).lines().count(), 1, "{}", stderr(&output));
        (output.status.code(), stderr(&output))
    };
    let (code, line) = check(&program);
    let reason = format!("(Error: many --config-path={file})");
    assert!(code == Some(64) && line.contains(&reason), "{line}");
    let (code, line) = check("/no/qdrant");
    assert!(code == Some(64) && line.contains("no such file"), "{line}");
    let outside_the_image = entrypoint(
        &["check-config"],
        &[("ENTRYPOINT_STORE", "/dev/null/store")],
    );
    let line = stderr(&outside_the_image);
    assert!(
        outside_the_image.status.success() && line.contains("not checked"),
        "{line}"
    );
}
