//! A temporary (scratch) Qdrant for one test restore. It listens on loopback, starts with an empty directory, and
//! inherits no settings from the serving Qdrant except feature flags. Its own API key and peer id distinguish it from
//! any other Qdrant.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use qdrant_api::{ApiKey, BaseUrl, Client, Cluster};

use super::scratch_folder::{ScratchFolder, ScratchFolderError};
use crate::config::patch_variables::ALLOW_BOOTSTRAP;
use crate::log::error_chain;
use crate::qdrant::process::{self, Child, Environment, Output, SpawnError, SpawnSpec};

/// How long the temporary Qdrant may take to respond and become its own Raft leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a request to the temporary Qdrant.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the temporary Qdrant's log file in its directory.
const LOG: &str = "log";

/// Why the temporary Qdrant for a test restore could not be started. This does not mean that any backup is corrupt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScratchStartError {
    #[error(transparent)]
    FolderSetupFailed(#[from] ScratchFolderError),
    /// The process could not be spawned.
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    #[error("{0}")]
    Other(String),
}

/// The executable and base environment of the temporary Qdrant for test restores.
#[derive(Clone, Debug)]
pub(crate) struct ScratchQdrantCommand {
    path: PathBuf,
    env: Vec<(OsString, OsString)>,
}

impl ScratchQdrantCommand {
    /// `path` is the serving Qdrant's executable. Qdrant, entrypoint and AWS settings are removed from `env`.
    pub(crate) fn new(
        path: &Path,
        env: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ScratchStartError> {
        // A bare name is looked up in PATH. Make other paths absolute, because the child runs in another directory.
        let path = match path.components().count() {
            0 | 1 => path.to_owned(),
            _ => std::path::absolute(path)
                .map_err(|error| ScratchStartError::Other(error_chain(&error)))?,
        };
        let env = env.into_iter().filter(|(name, _)| is_inherited(name));
        Ok(Self {
            path,
            env: env.collect(),
        })
    }
}

/// Whether the temporary Qdrant inherits this variable. Feature flags are passed on because they determine Qdrant's
/// file formats; all other settings are meant for the serving Qdrant.
fn is_inherited(name: &OsString) -> bool {
    let name = name.to_string_lossy();
    if name.starts_with("QDRANT__FEATURE_FLAGS__") {
        return true;
    }
    let prefixes = ["ENTRYPOINT_", "QDRANT_", "AWS_", "ECS_"];
    !prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// A temporary Qdrant process for a test restore. Dropping it kills the process, but leaves its directory until the
/// next start.
#[derive(Debug)]
pub(crate) struct ScratchQdrant {
    child: Child,
    client: Client,
    scratch_folder: ScratchFolder,
    folder: PathBuf,
}

impl ScratchQdrant {
    /// Starts a temporary Qdrant and waits until it responds with the expected peer id.
    pub(crate) async fn start(
        scratch_folder: &ScratchFolder,
        program: &ScratchQdrantCommand,
    ) -> Result<Self, ScratchStartError> {
        let folder = {
            let scratch_folder = scratch_folder.clone();
            blocking(move || scratch_folder.recreate_empty()).await?
        };
        let other = |why: String| ScratchStartError::Other(why);
        let ports = ports().map_err(|error| {
            other(format!(
                "cannot find free ports for the temporary Qdrant used for test restores: {}",
                error_chain(&error)
            ))
        })?;
        let key = uuid::Uuid::new_v4().to_string();
        let peer = rand::random_range(1..1_u64 << 53);
        let own = own_env(&folder, ports, &key, peer);
        let mut env = program.env.clone();
        env.extend(own.map(|(name, value)| (name.into(), value)));
        let uri = format!(
            "http://{}",
            SocketAddr::from((Ipv4Addr::LOCALHOST, ports[2]))
        );
        let mut spec = SpawnSpec::new(
            program.path.clone(),
            vec!["--uri".into(), uri.into(), "--disable-telemetry".into()],
            Environment::Exactly(env),
        );
        // Qdrant reads configuration files from its working directory, and writes files there.
        spec.cwd = Some(folder.clone());
        spec.lowest_priority = true;
        let log = File::create(folder.join(LOG));
        let log = log.map_err(|error| {
            other(format!(
                "cannot create the log file of the temporary Qdrant used for test restores: {}",
                error_chain(&error)
            ))
        })?;
        spec.output = Output::Redirected(log.into());
        let child = process::spawn(spec).await?;
        raise_oom_score(child.pid());
        let rest = SocketAddr::from((Ipv4Addr::LOCALHOST, ports[0]));
        let client = client(rest, &key).map_err(|error| other(format!("{error:#}")))?;
        let scratch = Self {
            child,
            client,
            scratch_folder: scratch_folder.clone(),
            folder,
        };
        match scratch.ready(peer).await {
            Ok(()) => Ok(scratch),
            Err(why) => {
                let last_output = scratch.last_log_line_suffix();
                // Ignore a failure to remove the directory: the next start of a temporary Qdrant reports it.
                let _ = scratch.kill_and_remove().await;
                Err(other(format!(
                    "the temporary Qdrant used for test restores {why:#}{last_output}"
                )))
            }
        }
    }

    async fn ready(&self, peer: u64) -> Result<()> {
        let began = Instant::now();
        let client = self.client.with_timeout(Duration::from_secs(5));
        loop {
            if let Some(exit) = self.child.exited() {
                bail!("has exited: {exit}");
            }
            let why = match client.cluster().await {
                Ok(Cluster::Enabled(info)) if info.peer_id != peer => {
                    bail!("could not bind its port: another Qdrant is listening on it");
                }
                Ok(Cluster::Enabled(info)) if info.leads_itself() => return Ok(()),
                Ok(_) => "did not elect itself Raft leader".to_owned(),
                Err(error) => format!("is not responding: {}", error_chain(&error)),
            };
            if began.elapsed() > START_TIMEOUT {
                bail!(why);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.pid()
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.child.exited().is_none()
    }

    /// The free bytes on the scratch directory's file system.
    pub(crate) fn free_disk_bytes(&self) -> Result<u64, ScratchFolderError> {
        self.scratch_folder.free_disk_bytes()
    }

    /// The last line of the temporary Qdrant's log, formatted as a suffix for an error message.
    pub(crate) fn last_log_line_suffix(&self) -> String {
        let read = || -> std::io::Result<String> {
            let mut file = File::open(self.folder.join(LOG))?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(2048)))?;
            let mut bytes = Vec::new();
            file.take(2048).read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let text = read().unwrap_or_default();
        match text.lines().rfind(|line| !line.trim().is_empty()) {
            Some(line) => format!("; last log line: {}", line.trim()),
            None => String::new(),
        }
    }

    /// Kills the process, waits for it to exit, and removes its directory.
    ///
    /// # Errors
    /// The directory could not be removed.
    pub(crate) async fn kill_and_remove(self) -> Result<(), ScratchFolderError> {
        self.child.kill();
        self.child.wait().await;
        let scratch_folder = self.scratch_folder.clone();
        blocking(move || scratch_folder.remove_if_exists())
            .await
            .map(drop)
    }
}

impl Drop for ScratchQdrant {
    fn drop(&mut self) {
        self.child.kill();
    }
}

/// The environment variables that isolate the temporary Qdrant from the serving one.
fn own_env(
    folder: &Path,
    [http, grpc, p2p]: [u16; 3],
    key: &str,
    peer: u64,
) -> impl Iterator<Item = (&'static str, OsString)> {
    let path = |name: &str| folder.join(name).into_os_string();
    let text = |text: &str| OsString::from(text);
    [
        // Deliberately bootstraps a separate single-node cluster.
        (ALLOW_BOOTSTRAP, text("true")),
        ("QDRANT__SERVICE__HOST", text("127.0.0.1")),
        ("QDRANT__SERVICE__HTTP_PORT", text(&http.to_string())),
        ("QDRANT__SERVICE__GRPC_PORT", text(&grpc.to_string())),
        ("QDRANT__SERVICE__API_KEY", text(key)),
        ("QDRANT__SERVICE__ENABLE_TLS", text("false")),
        ("QDRANT__SERVICE__ENABLE_STATIC_CONTENT", text("false")),
        ("QDRANT__SERVICE__MAX_WORKERS", text("1")),
        ("QDRANT__CLUSTER__ENABLED", text("true")),
        ("QDRANT__CLUSTER__P2P__PORT", text(&p2p.to_string())),
        ("QDRANT__CLUSTER__P2P__ENABLE_TLS", text("false")),
        ("QDRANT__CLUSTER__PEER_ID", text(&peer.to_string())),
        ("QDRANT__STORAGE__STORAGE_PATH", path("storage")),
        ("QDRANT__STORAGE__SNAPSHOTS_PATH", path("snapshots")),
        ("QDRANT__STORAGE__TEMP_PATH", path("temp")),
        (
            "QDRANT__STORAGE__SNAPSHOTS_CONFIG__SNAPSHOTS_STORAGE",
            text("local"),
        ),
        (
            "QDRANT__STORAGE__PERFORMANCE__MAX_SEARCH_THREADS",
            text("1"),
        ),
        (
            "QDRANT__STORAGE__PERFORMANCE__OPTIMIZER_CPU_BUDGET",
            text("1"),
        ),
        // Keep segments on disk, regardless of their configured storage type.
        ("QDRANT__STORAGE__LOW_MEMORY_MODE", text("no_populate")),
        ("QDRANT__TELEMETRY_DISABLED", text("true")),
        ("QDRANT__LOG_LEVEL", text("WARN")),
        ("QDRANT_INIT_FILE_PATH", path("initialized")),
    ]
    .into_iter()
}

/// Three loopback ports that are free now. If another process takes one first, the start fails.
fn ports() -> std::io::Result<[u16; 3]> {
    let free = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let held = [free()?, free()?, free()?];
    let port = |listener: &TcpListener| Ok::<_, std::io::Error>(listener.local_addr()?.port());
    let [a, b, c] = &held;
    Ok([port(a)?, port(b)?, port(c)?])
}

fn client(at: SocketAddr, key: &str) -> Result<Client> {
    let base = BaseUrl::try_from(at)?;
    let key = ApiKey::new(key)?;
    Ok(Client::new(base, Some(key), REQUEST_TIMEOUT)?)
}

/// Makes the kernel's OOM killer choose the temporary Qdrant before the serving one.
fn raise_oom_score(pid: u32) {
    let path = format!("/proc/{pid}/oom_score_adj");
    if let Err(error) = fs::write(&path, "1000") {
        tracing::debug!("Cannot write {path}: {}", error_chain(&error));
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ScratchFolderError> + Send + 'static,
) -> Result<T, ScratchFolderError> {
    let crashed = |error| ScratchFolderError::Io {
        doing: "access",
        path: PathBuf::from("the directory of the temporary Qdrant used for test restores"),
        source: std::io::Error::other(error),
    };
    tokio::task::spawn_blocking(work).await.map_err(crashed)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_the_serving_qdrant_are_not_inherited() {
        let env = [
            ("PATH", "/bin"),
            ("QDRANT__STORAGE__STORAGE_PATH", "/qdrant/storage"),
            ("QDRANT__SERVICE__API_KEY", "secret"),
            ("QDRANT_BOOTSTRAP", "http://10.0.0.1:6335"),
            ("ENTRYPOINT_STORE", "file:///store"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("QDRANT__FEATURE_FLAGS__ALL", "true"),
        ];
        let env = env.map(|(name, value)| (name.into(), value.into()));
        let program = ScratchQdrantCommand::new(Path::new("/qdrant/qdrant"), env).unwrap();
        let names: Vec<_> = program.env.iter().map(|(name, _)| name.clone()).collect();
        assert_eq!(names, ["PATH", "QDRANT__FEATURE_FLAGS__ALL"]);
    }

    #[tokio::test]
    async fn failed_start_returns_an_error_and_its_folder_is_removed() {
        let dir = tempfile::TempDir::new().unwrap();
        let storage = dir.path().join("storage");
        fs::create_dir(&storage).unwrap();
        let scratch_folder = ScratchFolder::beside_storage_dir(&storage).unwrap();
        let fails = async |program: &str| {
            let program = ScratchQdrantCommand::new(Path::new(program), []).unwrap();
            error_chain(
                &ScratchQdrant::start(&scratch_folder, &program)
                    .await
                    .unwrap_err(),
            )
        };
        let why = fails("/bin/false").await;
        assert!(why.contains("has exited"), "{why}");
        assert!(!scratch_folder.folder().exists());
        let why = fails("/no/such/program").await;
        assert!(why.contains("no such file"), "{why}");
        // A failed spawn leaves its directory behind, and the next start clears it.
        assert!(scratch_folder.remove_if_exists().unwrap());
    }

    #[test]
    fn segments_are_not_loaded_into_memory() {
        let mut env = own_env(Path::new("/scratch"), [1, 2, 3], "key", 7);
        let mode = env.find(|(name, _)| *name == "QDRANT__STORAGE__LOW_MEMORY_MODE");
        assert_eq!(mode.unwrap().1, "no_populate");
    }

    #[test]
    fn every_path_is_in_its_folder() {
        let folder = Path::new("/disk/storage.proof/scratch");
        for (name, value) in own_env(folder, [1, 2, 3], "key", 7) {
            let is_path = name.ends_with("_PATH");
            assert_eq!(is_path, Path::new(&value).starts_with(folder), "{name}");
        }
    }
}
