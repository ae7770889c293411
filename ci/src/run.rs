//! Runs external programs and turns their failures into single-line errors.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, bail};

/// Builds a command that runs the same cargo binary that started this program, so that the same toolchain is used.
pub fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Like [`cargo`], for a build of Qdrant's source. It must inherit neither this crate's directory nor its linter.
pub fn cargo_in(tree: &Path) -> Command {
    let mut command = cargo();
    command.current_dir(tree);
    for name in ["CARGO_MANIFEST_DIR", "RUSTC_WORKSPACE_WRAPPER"] {
        command.env_remove(name);
    }
    command
}

/// A git command without the variables that a git hook sets, which would redirect it to the hook's repository.
pub fn git() -> Command {
    let mut git = Command::new("git");
    for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        git.env_remove(name);
    }
    git
}

/// Runs the command and returns its trimmed standard output.
///
/// # Errors
/// The program cannot be started or exits with a non-zero status. The error then includes its standard error.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    Ok(String::from_utf8_lossy(&bytes(command)?).trim().to_owned())
}

/// Runs the command and returns its raw standard output.
///
/// # Errors
/// The same as for [`output`].
pub fn bytes(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let done = run_to_exit(command)?;
    if !done.status.success() {
        bail!(
            "`{}` failed with {}: {}",
            command_line(command),
            done.status,
            one_line(&done.stderr)
        );
    }
    Ok(done.stdout)
}

/// Runs the command and returns its output, regardless of the exit status.
///
/// # Errors
/// The program cannot be started.
pub fn run_to_exit(command: &mut Command) -> anyhow::Result<Output> {
    command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start `{}`", command_line(command)))
}

/// The messages that cargo printed for `--message-format=json`. Macros may print other lines between them.
pub fn cargo_messages(done: &Output) -> Vec<serde_json::Value> {
    let lines = done.stdout.split(|byte| *byte == b'\n');
    Vec::from_iter(lines.filter_map(|line| serde_json::from_slice(line).ok()))
}

/// Joins a program's non-empty output lines into one line.
pub fn one_line(output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output);
    let lines: Vec<&str> = output
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    lines.join("; ")
}

/// The command line for display, truncated to a readable length.
pub fn command_line(command: &Command) -> String {
    let words: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(OsStr::to_string_lossy)
        .collect();
    words.join(" ").chars().take(160).collect()
}
