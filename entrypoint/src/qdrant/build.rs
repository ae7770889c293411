//! Identifies the Qdrant binary: its version, and which of this project's patches it contains. The binary prints both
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

/// Each patch's name, and how Qdrant behaves without it. The build marker has no effect and is not listed.
const EFFECTS_IF_MISSING: [(&str, &str); 35] = [
    (
        "no-accidental-founder",
        "a node with an empty disk bootstraps a second cluster unless it is told to join; only the entrypoint prevents that",
    ),
    (
        "durable-snapshot-paths",
        "Qdrant's snapshot API reports snapshots before they are on stable storage, and two nodes that share a \
         directory can overwrite each other's snapshots; the entrypoint's backups are not affected",
    ),
    (
        "whole-snapshots",
        "collection snapshots from Qdrant's API miss writes that are acknowledged while the snapshot is being created; \
         the entrypoint's backups are not affected",
    ),
    (
        "wide-snapshot-streams",
        "shard snapshots are streamed 4 KiB at a time, so backups are slower but still correct",
    ),
    (
        "write-fence",
        "a node that was frozen or partitioned acknowledges writes that some replicas never receive, until the entrypoint stops it",
    ),
    (
        "silent-holders",
        "a frozen node blocks writes to its shards for 9.5 seconds",
    ),
    (
        "steady-leader",
        "a returning node forces a Raft election, which blocks consensus for 2 to 4 seconds",
    ),
    (
        "fresh-reads",
        "a node that is cut off serves outdated points for as long as that lasts, and QDRANT_FRESH_READS has no effect",
    ),
    (
        "short-stops",
        "writes to a shard stall for several seconds whenever one of its replicas recovers",
    ),
    (
        "pending-deletions",
        "points deleted during segment optimization reappear in backups and replicas that are created before the optimization ends",
    ),
    (
        "first-write",
        "a new replica of a shard that was just restored or transferred can miss the first write that is acknowledged during its transfer",
    ),
    (
        "closed-for-restore",
        "during disaster recovery, reads miss points and acknowledged writes are lost, and a restored collection gets its name only as an alias",
    ),
    (
        "mixed-tls",
        "TLS between peers cannot be enabled or disabled in a rolling update",
    ),
    (
        "ordered-writes",
        "concurrent writes to one point leave its replicas inconsistent until content verification repairs them, \
         unless clients set ordering=medium",
    ),
    (
        "same-layout",
        "a new node can list wrong replica states until the entrypoint makes it load a Raft snapshot, and a \
         transfer to it can write a copy of the shard to the source's disk",
    ),
    (
        "unlocked-transfers",
        "a node hangs if a shard key is created or deleted during a transfer, until the entrypoint restarts Qdrant",
    ),
    (
        "hidden-canary",
        "the canary collection briefly appears in the list of collections",
    ),
    (
        "durable-writes",
        "a crash of Qdrant can lose acknowledged writes on its replicas, until content verification repairs them from the others",
    ),
    (
        "internal-access",
        "before Qdrant 1.19.2, a client with a read-only key can change any data if it can reach port 6335",
    ),
    (
        "raw-points",
        "a repaired vector can differ from its source by rounding or quantization, and strict mode can reject the repair",
    ),
    (
        "exact-filters",
        "before Qdrant 1.20, a filter can ignore must_not, so that a deletion removes too much, and a filtered search can find nothing",
    ),
    (
        "contained-names",
        "before Qdrant 1.20, a collection named .. or a crafted snapshot can change or delete files of other collections",
    ),
    (
        "disk-reserve",
        "a snapshot that does not fit can crash Qdrant, and points cannot be deleted from a full disk",
    ),
    (
        "request-limits",
        "one request with extreme settings or a deeply nested payload, or a new collection on full disks, can crash every node, and a refused request can take effect",
    ),
    (
        "yielding-streams",
        "changing a collection's settings during a backup or a transfer blocks writes until it ends, and a vector that is added meanwhile can be refused",
    ),
    (
        "crash-causes",
        "only Qdrant's log shows what it crashes on, and a Raft entry that crashes every node cannot be skipped",
    ),
    (
        "cluster-snapshots",
        "a collection snapshot from Qdrant's API or dashboard holds only the shards of the node that answers, and restores only those",
    ),
    (
        "quiet-backups",
        "a write during a backup can make Qdrant rebuild an indexed segment, which the next backup stores again",
    ),
    (
        "fixes-of-1-19-1",
        "before Qdrant 1.19.1, a crash can end in a crash loop or a wrong list of replicas, and is_null depends on whether the field has an index",
    ),
    (
        "fixes-of-1-19-2",
        "before Qdrant 1.19.2, deleted points can come back when a setting changes, and a vector or an index that is added during a backup or an optimization can be missing",
    ),
    (
        "fixes-of-1-20-0",
        "before Qdrant 1.20, a datetime filter depends on whether the field has an index, and a crash can leave a transfer listed",
    ),
    (
        "fixes-of-1-20-1",
        "before Qdrant 1.20.1, a crash shortly after a backup or a canceled optimization can lose points that were updated meanwhile",
    ),
    (
        "bounded-replays",
        "a recovery can run out of memory while it replays the write log, and then restores the backup alone",
    ),
    (
        "whole-reads",
        "a read with consistency=majority or all fails while a replica is being built, one with any consistency can lack hits, and exact facets can have wrong counts",
    ),
    (
        "deleted-metrics",
        "each deleted collection leaves ten series in Qdrant's own metrics until it restarts",
    ),
];

/// Describes the build for the log, such as `Qdrant 1.19.0 with 3 of 19 patches`.
pub(super) fn summary(build: &Build) -> String {
    let (version, all) = (&build.version, EFFECTS_IF_MISSING.len());
    match missing_patch_effects(build).len() {
        0 => format!("Qdrant {version} with all {all} patches"),
        missing => format!(
            "Qdrant {version} with {} of {all} patches; /v1/status lists the effects of the missing ones",
            all - missing
        ),
    }
}

/// Describes the effect of each missing patch.
pub(crate) fn missing_patch_effects(build: &Build) -> Vec<&'static str> {
    let missing = EFFECTS_IF_MISSING
        .iter()
        .filter(|(name, _)| !build.patches.contains(*name));
    missing.map(|(_, without)| *without).collect()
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
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_unpatched_build_is_missing_all_patches() {
        for output in ["qdrant 1.19.0\n", "qdrant 1.19.0 (built by hand)"] {
            let build = Build::parse(output).unwrap();
            assert_eq!(
                (build.version.as_str(), &build.patches_hash),
                ("1.19.0", &None)
            );
            assert_eq!(
                missing_patch_effects(&build).len(),
                EFFECTS_IF_MISSING.len()
            );
        }
    }

    #[test]
    fn a_patched_build_lists_its_patches() {
        let build = Build::parse(
            "qdrant 1.19.0 (qdrant-ecs patches: build-marker,no-accidental-founder,whole-snapshots,wide-snapshot-streams; 0a1b)\n",
        )
        .unwrap();
        assert_eq!(build.patches_hash.as_deref(), Some("0a1b"));
        assert_eq!(build.patches.len(), 4);
        let missing = missing_patch_effects(&build);
        assert_eq!(missing.len(), EFFECTS_IF_MISSING.len() - 3);
        assert!(missing[0].contains("stable storage"), "{missing:?}");
    }

    /// The build marker lists the names from each patch's `patch.toml` (see ci/src/patch).
    #[test]
    fn every_patch_of_this_repository_is_known() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../patches");
        let mut on_disk = BTreeSet::new();
        for entry in std::fs::read_dir(folder).unwrap() {
            let Ok(text) = std::fs::read_to_string(entry.unwrap().path().join("patch.toml")) else {
                continue;
            };
            let name = text.lines().find_map(|line| line.strip_prefix("name = "));
            on_disk.insert(name.unwrap().trim_matches('"').to_owned());
        }
        assert!(on_disk.remove("build-marker"));
        let known: BTreeSet<_> = EFFECTS_IF_MISSING
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .collect();
        assert_eq!(known, on_disk);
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
