//! Starts Qdrant once with the task's settings, on loopback and in an empty temporary directory. Only Qdrant knows
//! which values it accepts for the settings that the entrypoint passes on.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use qdrant_api::{BaseUrl, Client, Readiness};

use super::env;
use super::private_ports::IsolatedPorts;
use super::process::{self, Environment, Output, SpawnSpec};
use crate::config::Config;
use crate::config::patch_variables::{ALLOW_BOOTSTRAP, MIXED_TLS};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How Qdrant reports why it cannot start (1.19, `src/main.rs` and `src/startup.rs`).
const FAILURES: [&str; 3] = ["Error: ", "Error while starting", "Panic occurred"];

/// The outcome of a trial start.
#[derive(Debug)]
pub(crate) enum TrialStart {
    Ready,
    /// Qdrant has exited or has not become ready, and logged this line.
    Failed(String),
}

/// # Errors
/// The trial itself cannot run, for example outside the image, which has the binary.
pub(crate) async fn run(config: &Config) -> Result<TrialStart> {
    let directory = tempfile::tempdir().context("cannot create a directory in TMPDIR")?;
    let ports = IsolatedPorts::find().context("cannot find free ports")?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.http));
    let client = Client::new(BaseUrl::try_from(address)?, None, TIMEOUT)?;

    let mut env = env::for_task(config, address.ip(), std::env::vars_os());
    env.extend(ports.env(&uuid::Uuid::new_v4().simple().to_string()));
    env.extend(overrides(config, directory.path()));
    let mut args = vec!["--uri".into(), ports.uri().into()];
    args.extend(config.qdrant.flags.to_args());
    let log = directory.path().join("log");
    let mut spec = SpawnSpec::new(config.qdrant_bin.clone(), args, Environment::Exactly(env));
    spec.output = Output::Redirected(File::create(&log).context("cannot create a log")?.into());
    let child = process::spawn(spec).await?;

    let is_ready = tokio::select! {
        ready = tokio::time::timeout(TIMEOUT, until_ready(&client)) => ready.is_ok(),
        _ = child.wait() => false,
    };
    child.kill();
    child.wait().await;
    if is_ready {
        return Ok(TrialStart::Ready);
    }
    let log = fs::read(&log).context("cannot read Qdrant's log")?;
    let log = String::from_utf8_lossy(&log);
    Ok(TrialStart::Failed(reason(&log).to_owned()))
}

/// Keeps the trial away from the files and ports of a Qdrant that is serving in the same container.
fn overrides(config: &Config, directory: &Path) -> env::Variables {
    let path = |name: &str| directory.join(name).into_os_string();
    let mut variables: Vec<(&str, OsString)> = vec![
        (ALLOW_BOOTSTRAP, "true".into()),
        ("QDRANT__TELEMETRY_DISABLED", "true".into()),
        // Generated certificates exist only in a task.
        ("QDRANT__CLUSTER__P2P__ENABLE_TLS", "false".into()),
        (MIXED_TLS, "false".into()),
        ("QDRANT__STORAGE__STORAGE_PATH", path("storage")),
        ("QDRANT__STORAGE__SNAPSHOTS_PATH", path("snapshots")),
        ("QDRANT__STORAGE__TEMP_PATH", path("temp")),
        ("QDRANT_INIT_FILE_PATH", path("initialized")),
    ];
    if config.qdrant.metrics_port.is_some() {
        variables.push(("QDRANT__SERVICE__METRICS_PORT", "0".into()));
    }
    let variables = variables.into_iter();
    variables
        .map(|(name, value)| (name.into(), value))
        .collect()
}

async fn until_ready(client: &Client) {
    while !matches!(client.readyz().await, Ok(Readiness::Ready)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The first failure in the log, or else its last line.
fn reason(log: &str) -> &str {
    let lines = || log.lines().map(str::trim).filter(|line| !line.is_empty());
    let failure = lines().find(|line| FAILURES.iter().any(|words| line.contains(words)));
    failure
        .or_else(|| lines().next_back())
        .unwrap_or("it has logged nothing")
}
