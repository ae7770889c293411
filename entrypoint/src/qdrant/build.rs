//! Identifies the Qdrant binary: its version, and whether it has this project's patches. The binary prints both
//! for `--version` (see patches/0000-build-marker) without touching a disk or a port.

use std::ffi::OsString;
use std::io::{PipeReader, pipe};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use planner::release::Build;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;

use crate::qdrant::process::{self, Environment, Output, SpawnSpec};

/// Limits on the duration and the output of `--version`.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_OUTPUT_BYTES: u64 = 4 << 10;

/// What an operator needs to know about an unpatched Qdrant.
pub(super) const WITHOUT_PATCHES: &str = "acknowledged writes can be lost, and restoring a collection, repairing points that \
    differ and skipping a Raft entry are refused (docs/compatibility.md)";

/// Describes the build for the log.
pub(super) fn summary(build: &Build) -> String {
    let version = &build.version;
    match build.is_patched() {
        true => format!("Qdrant {version} with this project's patches"),
        false => format!("Qdrant {version} without this project's patches: {WITHOUT_PATCHES}"),
    }
}

/// Runs `program --version` and parses its output.
pub(super) async fn read_version(program: &Path, env: Vec<(OsString, OsString)>) -> Result<Build> {
    let (answer, output) = pipe().map_err(|error| anyhow!("cannot create a pipe: {error:#}"))?;
    let args = vec!["--version".into()];
    let mut spec = SpawnSpec::new(program.to_owned(), args, Environment::Exactly(env));
    spec.output = Output::Redirected(output.into());
    let timed_out = |_| anyhow!("--version did not finish within {TIMEOUT:?}");
    let child = timeout(TIMEOUT, process::spawn(spec))
        .await
        .map_err(timed_out)?;
    let child = child.map_err(|error| anyhow!("{error:#}"))?;
    let ended = timeout(TIMEOUT, async {
        let exit = child.wait().await;
        // Read within the timeout, because a leftover child process may keep the pipe open.
        (exit, read(answer).await)
    });
    let ended = ended.await.map_err(timed_out);
    child.kill();
    let (exit, stdout) = ended?;
    let stdout =
        stdout.map_err(|error| anyhow!("cannot read the output of --version: {error:#}"))?;
    match exit.is_clean() {
        true => Ok(Build::parse(&stdout)?),
        false => {
            let line = stdout.lines().next().unwrap_or_default();
            Err(anyhow!("--version: {exit}: {line}"))
        }
    }
}

async fn read(answer: PipeReader) -> std::io::Result<String> {
    let mut stdout = Vec::new();
    let answer = Receiver::from_owned_fd(answer.into())?;
    answer
        .take(MAX_OUTPUT_BYTES)
        .read_to_end(&mut stdout)
        .await?;
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_build_with_the_marker_is_patched() {
        for (output, is_patched) in [
            ("qdrant 1.19.0\n", false),
            ("qdrant 1.19.0 (built by hand)", false),
            (
                "qdrant 1.19.0 (qdrant-ecs patches: build-marker,write-fence; 0a1b)\n",
                true,
            ),
        ] {
            let build = Build::parse(output).unwrap();
            assert_eq!(
                (build.version.as_str(), build.is_patched()),
                ("1.19.0", is_patched)
            );
            assert_eq!(summary(&build).contains("are refused"), !is_patched);
        }
    }

    async fn answer_of(script: &str) -> Result<Build> {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("qdrant");
        // Write the script through a shell. If this process wrote it, a concurrently spawned child could inherit the
        // open file, and executing the script would fail with ETXTBSY.
        let text = format!("printf '#!/bin/sh\\n%s\\n' '{script}' > \"$0\"; chmod 755 \"$0\"");
        let mut write = std::process::Command::new("sh");
        assert!(
            write
                .arg("-c")
                .arg(text)
                .arg(&program)
                .status()
                .unwrap()
                .success()
        );
        read_version(&program, vec![("PATH".into(), "/bin:/usr/bin".into())]).await
    }

    #[tokio::test]
    async fn the_build_is_read_from_the_binary() {
        let build = answer_of("echo qdrant 1.19.0").await.unwrap();
        assert_eq!(build.version, "1.19.0");
        let why = answer_of("echo broken >&2; exit 3")
            .await
            .unwrap_err()
            .to_string();
        assert!(why.contains("broken") && why.contains('3'), "{why}");
        let missing = read_version(Path::new("/nowhere/qdrant"), Vec::new()).await;
        assert!(
            missing
                .unwrap_err()
                .to_string()
                .contains("ENTRYPOINT_QDRANT_BIN")
        );
    }
}
