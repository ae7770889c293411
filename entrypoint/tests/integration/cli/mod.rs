//! Tests the command line by running the binary: exit codes, output and error messages.

mod everyday;
mod golden;
mod layers;
mod remote;
mod starting;

use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

/// Runs the binary with only the given environment variables.
fn entrypoint(args: &[&str], env: &[(&str, &str)]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_entrypoint"))
        .args(args)
        .env_clear()
        .envs(env.iter().copied())
        .output()
        .expect("the program under test starts")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn the_version_of_the_entrypoint_leaves_stdout_to_qdrant() {
    let output = entrypoint(&["-V"], &[("ENTRYPOINT_QDRANT_BIN", "/bin/echo")]);
    assert_eq!(output.stdout, b"-V\n");
    let version = concat!("entrypoint ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(stderr(&output), version);
}

#[test]
fn run_conflicts_with_qdrants_bootstrap_variables() {
    for name in ["QDRANT_URI", "QDRANT_BOOTSTRAP"] {
        let output = entrypoint(&["run"], &[(name, "http://10.0.0.1:6335")]);
        assert_eq!(output.status.code(), Some(64), "{}", stderr(&output));
        let message = stderr(&output);
        assert!(
            message.contains(name) && message.contains("remove"),
            "{message}"
        );
        assert_eq!(message.lines().count(), 1, "{message}");
    }
}

#[test]
fn a_closed_pipe_is_not_an_error_but_a_full_disk_is() {
    let run = |args: &[&str], stdout: Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_entrypoint"));
        let output = command.args(args).env_clear().stdout(stdout).output();
        output.expect("the program under test starts")
    };
    for args in [["alarms", "--json"], ["completions", "bash"]] {
        let (_, closed) = std::io::pipe().expect("a pipe");
        let output = run(&args, closed.into());
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        assert_eq!(stderr(&output), "");

        let full = std::fs::File::create("/dev/full").expect("/dev/full exists");
        let output = run(&args, full.into());
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        assert_eq!(stderr(&output).lines().count(), 1, "{}", stderr(&output));
    }
}

#[test]
fn an_unknown_command_or_variable_exits_with_64() {
    let unknown = entrypoint(&["rnu"], &[]);
    assert_eq!(unknown.status.code(), Some(64), "{}", stderr(&unknown));
    let typo = entrypoint(&["check-config"], &[("ENTRYPOINT_CLUSTER_SISE", "3")]);
    assert_eq!(typo.status.code(), Some(64));
    let message = stderr(&typo);
    assert!(message.contains("ENTRYPOINT_CLUSTER_SIZE"), "{message}");
}

#[test]
fn json_may_come_before_a_command_and_starts_no_task() {
    let output = entrypoint(&["--json", "check-config"], &[]);
    assert!(
        serde_json::from_slice::<Value>(&output.stdout).is_ok(),
        "{}",
        stderr(&output)
    );
    assert_eq!(entrypoint(&["--json"], &[]).status.code(), Some(64));
}

#[test]
fn prune_without_dry_run_is_refused_in_one_line() {
    let output = entrypoint(&["backup", "prune"], &[]);
    assert_eq!(output.status.code(), Some(64), "{}", stderr(&output));
    let message = stderr(&output);
    assert!(
        message.contains("automatically") && message.contains("--dry-run"),
        "{message}"
    );
    assert_eq!(message.lines().count(), 1, "{message}");
}

#[test]
fn a_pin_needs_a_reason_and_a_backup() {
    for args in [
        ["backup", "pin", "20260228T091500Z"].as_slice(),
        ["backup", "pin", "yesterday", "--reason", "r"].as_slice(),
    ] {
        let output = entrypoint(args, &[]);
        assert_eq!(output.status.code(), Some(64), "{}", stderr(&output));
    }
}

#[test]
fn verify_fails_if_it_finds_no_backup() {
    let empty = tempfile::tempdir().unwrap();
    for folder in [empty.path().to_path_buf(), empty.path().join("typo")] {
        let output = entrypoint(&["backup", "verify", folder.to_str().unwrap()], &[]);
        assert_eq!(output.status.code(), Some(69), "{}", stderr(&output));
        let message = stderr(&output);
        assert!(message.contains("nothing was checked"), "{message}");
        assert_eq!(message.lines().count(), 1, "{message}");
    }
}

#[test]
fn the_list_of_backups_is_a_table_or_json() {
    let store = tempfile::tempdir().unwrap();
    let identity = r#"{"format":1,"store_id":"ours","service":"qdrant","stack":null}"#;
    std::fs::write(store.path().join("identity.json"), identity).unwrap();
    for set in ["20260228T091500Z", "20260228T093000Z"] {
        std::fs::create_dir_all(store.path().join("sets").join(set)).unwrap();
    }
    let place = format!("file://{}", store.path().display());
    let env = [
        ("ENTRYPOINT_STORE", &*place),
        ("ENTRYPOINT_BACKUP_INTERVAL", "15m"),
    ];
    let output = entrypoint(&["backup", "list"], &env);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let table = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<_> = table.lines().collect();
    let [head, first, second] = lines.as_slice() else {
        panic!("{table}");
    };
    assert!(
        first.starts_with("20260228T091500Z  2026-02-28 09:15:00  -     empty"),
        "{table}"
    );
    assert!(
        second.starts_with("20260228T093000Z  2026-02-28 09:30:00  -     empty"),
        "{table}"
    );
    assert_eq!(head.find("STATE"), first.find("empty"), "{table}");

    let output = entrypoint(&["backup", "list", "--json"], &env);
    let sets: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(sets[1]["set"], "20260228T093000Z");
    assert!(sets[1]["kept"].is_boolean(), "{sets}");
}

/// Local requests must not go through a proxy, which could not reach the task and would see the API key.
#[test]
fn local_requests_bypass_the_proxy() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let alive = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let asked = stream.read(&mut [0; 4096]).unwrap();
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(answer).unwrap();
        asked
    });
    // Nothing listens on this port.
    let nowhere = "http://127.0.0.1:1";
    let output = entrypoint(
        &["health"],
        &[
            ("ENTRYPOINT_CONTROL_PORT", &port),
            ("HTTP_PROXY", nowhere),
            ("http_proxy", nowhere),
            ("ALL_PROXY", nowhere),
        ],
    );
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(alive.join().unwrap() > 0);
}

#[test]
fn the_configuration_as_json_hides_secrets() {
    let name = "QDRANT__SERVICE__API_KEY";
    let output = entrypoint(&["check-config", "--json"], &[(name, "sesame")]);
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let key = json!({"name": name, "value": "(hidden)", "source": "set", "file": null});
    assert!(
        printed["variables"].as_array().unwrap().contains(&key),
        "{printed}"
    );
    assert!(!printed.to_string().contains("sesame"));
}

#[test]
fn verify_distinguishes_a_corrupt_manifest_from_an_unreadable_tombstone() {
    let store = tempfile::tempdir().unwrap();
    let folder = store.path().join("sets/20260228T091500Z");
    std::fs::create_dir_all(&folder).unwrap();
    let verify = |code, finding: &str| {
        let output = entrypoint(
            &["backup", "verify", "--json", store.path().to_str().unwrap()],
            &[],
        );
        assert_eq!(output.status.code(), Some(code), "{}", stderr(&output));
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(printed[0]["files"][finding][0].is_string(), "{printed}");
    };
    std::fs::write(folder.join("manifest.json"), "{").unwrap();
    verify(1, "wrong");
    std::os::unix::fs::symlink("tombstone.json", folder.join("tombstone.json")).unwrap();
    verify(69, "unread");
}

#[test]
fn every_command_with_a_result_accepts_json() {
    let alone = "status peers events canary alarms plan pause resume restore check-config";
    let of_backups = "list verify create prune pin unpin".split(' ');
    let all = alone.split(' ').map(|name| vec![name, "--help"]);
    for args in all.chain(of_backups.map(|name| vec!["backup", name, "--help"])) {
        let help = entrypoint(&args, &[]).stdout;
        let help = String::from_utf8_lossy(&help);
        assert!(help.contains("--json"), "{args:?}: {help}");
    }
}
