//! Compares the commands' output, requests and exit codes with the files in `golden/`, because scripts rely on them
//! (docs/compatibility.md). `UPDATE_DOCS=1` regenerates the files.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::Value;

use super::entrypoint;

type Requests = Arc<Mutex<String>>;

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/integration/cli/golden")
        .join(name)
}

/// Returns the golden file's text. With `UPDATE_DOCS=1`, first overwrites it with `current`.
fn recorded(name: &str, current: &str) -> String {
    if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(golden(name), current).expect("the golden file is writable");
    }
    std::fs::read_to_string(golden(name)).expect("the golden file exists")
}

/// The command lines of a golden file.
fn command_lines(name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(golden(name)).expect("the golden file exists");
    text.lines()
        .filter_map(|line| line.strip_prefix("$ "))
        .map(str::to_owned)
        .collect()
}

fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The help text may gain flags or change its layout, but must keep the lines in the golden file. Another test covers
/// `--json`.
#[test]
fn the_help_keeps_every_command_flag_and_text() {
    let help = |line: &str| {
        let output = entrypoint(&line.split(' ').skip(1).collect::<Vec<_>>(), &[]);
        assert!(output.status.success(), "{line}");
        String::from_utf8(output.stdout).unwrap()
    };
    let mut current = String::new();
    for line in command_lines("help.txt") {
        writeln!(current, "$ {line}").unwrap();
        let stable = |text: &String| {
            !["Usage:", "--json", "-h, --help", "--help-all"]
                .iter()
                .any(|start| text.starts_with(start))
        };
        for text in help(&line)
            .lines()
            .map(squeezed)
            .filter(stable)
            .filter(|text| !text.is_empty())
        {
            writeln!(current, "{text}").unwrap();
        }
    }
    let mut shown = String::new();
    for line in recorded("help.txt", &current).lines() {
        match line.strip_prefix("$ ") {
            Some(command) => shown = squeezed(&help(command)),
            None => assert!(shown.contains(line), "{line:?} is missing from: {shown}"),
        }
    }
}

/// A mock control port that responds from `responses.json`, and returns 409 for the API key `refused`.
async fn respond(
    State(requests): State<Requests>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let route = format!("{method} {}", uri.path());
    let request = format!("> {method} {uri} {body}");
    writeln!(
        requests.lock().expect("no handler panics"),
        "{}",
        request.trim_end()
    )
    .expect("it is a string");
    if headers.get("api-key").is_some_and(|key| key == "refused") {
        return (StatusCode::CONFLICT, "the reason\n".to_owned());
    }
    let responses: Value =
        serde_json::from_str(include_str!("golden/responses.json")).expect("it is JSON");
    match responses.get(&route) {
        Some(Value::String(text)) => (StatusCode::OK, text.clone()),
        Some(json) => (StatusCode::OK, json.to_string()),
        None => (StatusCode::NOT_FOUND, String::new()),
    }
}

/// In the golden file, `>` marks a request, `!` standard error, and `=` the exit code.
#[tokio::test]
async fn output_requests_and_exit_codes_match_the_golden_file() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let requests = Requests::default();
    let router = axum::Router::new()
        .fallback(respond)
        .with_state(requests.clone());
    tokio::spawn(async { axum::serve(listener, router).await });
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store").display().to_string();
    assert!(
        Command::new("cp")
            .arg("-R")
            .arg(golden("store"))
            .arg(&store)
            .status()
            .unwrap()
            .success()
    );

    let mut current = String::new();
    for line in command_lines("commands.txt") {
        let filled = line.replace("$STORE", &store);
        let (variables, args) = filled.split_once("entrypoint ").unwrap();
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_entrypoint"));
        command
            .args(args.split(' '))
            .env_clear()
            .current_dir(folder.path());
        command
            .env("ENTRYPOINT_CONTROL_PORT", &port)
            .env("ENTRYPOINT_STORE", format!("file://{store}"));
        command.env("ENTRYPOINT_BACKUP_INTERVAL", "15m");
        command.envs(
            variables
                .split_whitespace()
                .filter_map(|pair| pair.split_once('=')),
        );
        let output = command.output().await.unwrap();
        let mut text = std::mem::take(&mut *requests.lock().unwrap());
        text.push_str(&String::from_utf8(output.stdout).unwrap());
        for error in String::from_utf8(output.stderr).unwrap().lines() {
            writeln!(text, "! {error}").unwrap();
        }
        let text = text.replace(&store, "$STORE");
        writeln!(
            current,
            "$ {line}\n{text}= {}\n",
            output.status.code().unwrap()
        )
        .unwrap();
    }
    // One pin and one unpin succeeded.
    let changes = Path::new(&store).join("changes").read_dir().unwrap();
    assert_eq!(changes.count(), 2);
    let recorded = recorded("commands.txt", &current);
    for (recorded, current) in recorded.split("\n$ ").zip(current.split("\n$ ")) {
        assert_eq!(current, recorded);
    }
}
