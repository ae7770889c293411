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
use super::process::{self, Environment, Output, SpawnError, SpawnSpec};
use crate::config::Config;
use crate::config::patch_variables::{ALLOW_BOOTSTRAP, MIXED_TLS};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How Qdrant reports why it cannot start (1.19, `src/main.rs` and `src/startup.rs`).
const FAILURES: [&str; 3] = ["Error: ", "Error while starting", "Panic occurred"];
/// Qdrant starts despite a value outside its range, and logs this. The next line names the setting.
const OUT_OF_RANGE: &str = "has validation errors";

/// The outcome of a trial start.
#[derive(Debug)]
pub(crate) enum TrialStart {
    Ready,
    /// Qdrant has exited, has not become ready or has found a value invalid, and logged this line.
    Refused(String),
    NotSpawned(SpawnError),
}

/// # Errors
/// The trial itself cannot be set up, which says nothing about the settings.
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
    let child = match process::spawn(spec).await {
        Ok(child) => child,
        Err(error) => return Ok(TrialStart::NotSpawned(error)),
    };

    let is_ready = tokio::select! {
        ready = tokio::time::timeout(TIMEOUT, until_ready(&client)) => ready.is_ok(),
        _ = child.wait() => false,
    };
    child.kill();
    child.wait().await;
    let log = fs::read(&log).context("cannot read Qdrant's log")?;
    let log = String::from_utf8_lossy(&log);
    let refusal = refusal(&log, is_ready).map(str::to_owned);
    Ok(refusal.map_or(TrialStart::Ready, TrialStart::Refused))
}

/// Keeps the trial away from the files and ports of a Qdrant that is serving in the same container.
fn overrides(config: &Config, directory: &Path) -> env::Variables {
    let path = |name: &str| directory.join(name).into_os_string();
    let mut variables: Vec<(&str, OsString)> = vec![
        (ALLOW_BOOTSTRAP, "true".into()),
        ("QDRANT__TELEMETRY_DISABLED", "true".into()),
        ("QDRANT__LOG_LEVEL", "WARN".into()),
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

/// The line that says why Qdrant does not work, if it does not.
fn refusal(log: &str, is_ready: bool) -> Option<&str> {
    let lines = || log.lines().map(str::trim).filter(|line| !line.is_empty());
    let out_of_range = lines()
        .skip_while(|line| !line.contains(OUT_OF_RANGE))
        .nth(1);
    if is_ready || out_of_range.is_some() {
        return out_of_range;
    }
    let failure = lines().find(|line| FAILURES.iter().any(|words| line.contains(words)));
    failure
        .or(lines().next_back())
        .or(Some("it has logged nothing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_qdrant_is_refused_only_for_a_value_that_it_calls_invalid() {
        let invalid = "WARN - storage.wal.wal_capacity_mb: value 0 invalid, must be 1 or larger";
        let log = format!(
            "WARN Settings configuration file has validation errors:\n{invalid}\nWARN no key"
        );
        assert_eq!(refusal(&log, true), Some(invalid));
        assert_eq!(refusal("WARN no key", true), None);
        assert_eq!(refusal("WARN no key\n\n", false), Some("WARN no key"));
    }
}
