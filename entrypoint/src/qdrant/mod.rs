//! The local Qdrant: starts the process, supervises it and queries its REST API.
//!
//! `planner::restart` decides the restart backoff, and the planner decides whether Qdrant may run at all.

mod build;
mod env;
mod inspector;
pub(crate) mod metadata;
mod observe;
pub(crate) mod other_qdrant;
mod ports;
mod private_ports;
pub mod process;
#[cfg(test)]
pub(crate) mod standins;
mod start;
pub(crate) mod suspension;
#[cfg(test)]
mod tests;
pub(crate) mod trial_start;
mod watch;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use planner::membership::mixed_tls::tls_incompatible_peer;
use planner::observation::Observation;
use planner::records::ClusterIdentity;
use planner::release::Build;
use planner::restart::{QdrantExitTracker, RestartPolicy};
use qdrant_api::{ApiKey, BaseUrl, Client, ClusterInfo};

use crate::config::{Config, QdrantFlags};
use crate::events;
use crate::platform::tls::Tls;
use crate::qdrant::process::recovery::{self, RecoveryModeSettings};
use crate::qdrant::process::{Child, Exit, OomKilled, SpawnError, StopOutcome};
use crate::qdrant::suspension::Suspension;

use self::inspector::Inspector;
use self::watch::{CommitProbe, ReadyzPoller};

pub(crate) use self::env::UPLOADS_ROUTE;
pub(crate) use self::ports::check_bindable as check_ports;
pub(crate) use self::start::StartMode;
pub(crate) use self::watch::probe_commit;

/// Why the local Qdrant could not be set up or started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QdrantError {
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    /// No private port could be allocated for the final backup.
    #[error("cannot find a free port for Qdrant")]
    NoFreePort(#[source] std::io::Error),
    /// This peer and the cluster differ in their TLS setting.
    #[error(
        "cannot join: the cluster's peers use {theirs} but this peer would use {ours}. TLS between peers cannot be switched on or off until every task runs the patched Qdrant with ENTRYPOINT_MIXED_TLS=true; restore the previous QDRANT__CLUSTER__P2P__ENABLE_TLS and deploy ENTRYPOINT_MIXED_TLS=true first (docs/configuration.md, TLS)"
    )]
    TlsMismatch {
        /// The URI of a peer in the cluster.
        theirs: String,
        /// The URI that this peer would have.
        ours: String,
    },
    #[error("cannot create the client for Qdrant at {0}")]
    Client(String, #[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The parts of the command that are the same for every start of Qdrant.
#[derive(Debug)]
struct Program {
    program: PathBuf,
    uri: String,
    flags: QdrantFlags,
    env: Vec<(OsString, OsString)>,
}

/// The connection settings for the local Qdrant, except the port.
#[derive(Debug, Clone)]
struct Endpoint {
    address: IpAddr,
    api_key: Option<ApiKey>,
    tls: Option<Tls>,
    /// Whether the client tries HTTPS first.
    secure: bool,
}

impl Endpoint {
    fn client(&self, port: u16, timeout: Duration) -> Result<Client, QdrantError> {
        let scheme = scheme(self.secure);
        let at = format!("{scheme}://{}", SocketAddr::new(self.address, port));
        let tls = self.tls.as_ref().map(Tls::qdrant_client_config);
        let error =
            |e: Box<dyn std::error::Error + Send + Sync>| QdrantError::Client(at.clone(), e);
        let base: BaseUrl = at.parse().map_err(|e| error(Box::new(e)))?;
        let client = Client::with_tls(base, self.api_key.clone(), timeout, tls);
        Ok(client.map_err(|e| error(Box::new(e)))?.for_entrypoint())
    }
}

fn scheme(secure: bool) -> &'static str {
    match secure {
        true => "https",
        false => "http",
    }
}

/// The local Qdrant process and what is known about it.
#[derive(Debug)]
pub(crate) struct Qdrant {
    start: Program,
    /// The binary's version and patches, or `Err` if they have not been determined.
    build: anyhow::Result<Build>,
    endpoint: Endpoint,
    client: Client,
    child: Option<Child>,
    suspension: Suspension,
    /// Qdrant was started with `--bootstrap`, and has not been seen to join yet.
    joining: bool,
    restarts: QdrantExitTracker,
    joins: QdrantExitTracker,
    policy: RestartPolicy,
    backoff_until: Option<(Instant, String)>,
    recovery: RecoveryModeSettings,
    recover_next: Option<OsString>,
    recovering: bool,
    /// The generation began with a restore, so Qdrant must be allowed to recover snapshots from URLs.
    restoring: bool,
    /// Qdrant's error message, set while Qdrant rejects this task's API key.
    key_rejected: Option<String>,
    /// The error message if Qdrant was not started because its TLS setting differs from the cluster's.
    mixed: Option<String>,
    wants_mixed_tls: bool,
    /// The URI of a peer whose TLS setting is incompatible with the local Qdrant's.
    unreachable: Option<String>,
    last_exit: Option<Exit>,
    last: Option<ClusterInfo>,
    /// The commit index and time of the last read that found no admission or drain in the cluster metadata.
    no_orders_at: Option<(u64, Instant)>,
    ready: ReadyzPoller,
    cluster_identity: Option<ClusterIdentity>,
    commit: CommitProbe,
    inspector: Inspector,
}

impl Qdrant {
    /// Prepares to run Qdrant at `address`; nothing is started yet.
    pub(crate) fn new(
        config: &Config,
        address: IpAddr,
        tls: Option<Tls>,
    ) -> Result<Self, QdrantError> {
        let uri = format!(
            "{}://{}",
            scheme(config.qdrant.p2p_tls),
            SocketAddr::new(address, config.qdrant.p2p_port)
        );
        let mut env = env::for_task(config, address, std::env::vars_os());
        env.extend(tls.iter().flat_map(Tls::qdrant_env));
        let api_key = config
            .qdrant
            .api_key
            .as_ref()
            .map(|key| ApiKey::new(key.expose()))
            .transpose()
            .map_err(|error| QdrantError::Client(uri.clone(), Box::new(error)))?;
        // Clients for other peers are derived from this one, so they use the same scheme.
        let secure = config.qdrant.tls || config.mixed_tls;
        let endpoint = Endpoint {
            // Prefer the task's address to loopback: a user's certificate rarely covers loopback, and with IPv6
            // disabled `::` binds all IPv4 addresses but `::1` does not exist.
            address: match config.qdrant.host {
                host if host.is_unspecified() && (secure || host.is_ipv6()) => address,
                _ => config.qdrant.local_address(),
            },
            api_key,
            tls,
            secure,
        };
        let client = endpoint.client(config.qdrant.http_port, config.probe_timeout * 3)?;
        Ok(Self {
            start: Program {
                program: config.qdrant_bin.clone(),
                uri,
                flags: config.qdrant.flags.clone(),
                env,
            },
            build: Err(anyhow::anyhow!("the binary has not been checked yet")),
            endpoint,
            client,
            child: None,
            suspension: Suspension::default(),
            joining: false,
            restarts: QdrantExitTracker::default(),
            joins: QdrantExitTracker::default(),
            policy: RestartPolicy {
                min_delay: config.restart_min,
                max_delay: config.restart_max,
                stable_after: config.restart_max * 2,
            },
            backoff_until: None,
            recovery: RecoveryModeSettings {
                allowed: config.qdrant.allow_recovery_mode,
                ..RecoveryModeSettings::from_env(|name| std::env::var_os(name))
            },
            recover_next: None,
            recovering: false,
            restoring: false,
            key_rejected: None,
            mixed: None,
            wants_mixed_tls: config.mixed_tls,
            unreachable: None,
            last_exit: None,
            last: None,
            no_orders_at: None,
            ready: ReadyzPoller::default(),
            cluster_identity: None,
            commit: CommitProbe::default(),
            inspector: Inspector::default(),
        })
    }

    /// Determines and logs the binary's version and patches. A failure is not fatal.
    pub(crate) async fn detect_build(&mut self) {
        let Program { program, env, .. } = &self.start;
        self.build = build::read_version(program, env.clone()).await;
        match &self.build {
            Ok(build) => tracing::info!(
                event = events::QDRANT_BUILD,
                version = build.version,
                patches = build.patches.iter().cloned().collect::<Vec<_>>().join(","),
                fingerprint = build.patches_hash,
                "{}",
                build::summary(build)
            ),
            Err(why) => tracing::warn!(
                event = events::QDRANT_BUILD,
                "Cannot determine the Qdrant version: {why:#}"
            ),
        }
    }

    /// The Qdrant version, such as `1.19.0`, if known.
    pub(crate) fn version(&self) -> Option<&str> {
        let build = self.build.as_ref().ok();
        build.map(|build| build.version.as_str())
    }

    /// The URI at which other peers reach this Qdrant.
    pub(crate) fn uri(&self) -> &str {
        &self.start.uri
    }

    /// The client for the local REST API.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Sets whether the cluster generation began with a restore, which affects the next start of Qdrant.
    pub(crate) fn set_began_with_restore(&mut self, restoring: bool) {
        self.restoring = restoring;
    }

    /// Whether Qdrant can connect to peers both with and without TLS.
    pub(crate) fn supports_mixed_tls(&self) -> bool {
        self.wants_mixed_tls && self.is_patched()
    }

    /// Whether this Qdrant and all reachable members can communicate even if their TLS settings differ.
    pub(crate) fn cluster_supports_mixed_tls(&self) -> bool {
        self.supports_mixed_tls() && self.unreachable.is_none()
    }

    /// Checks the observed members for one whose TLS setting is incompatible with this Qdrant.
    pub(crate) fn detect_peer_tls_mismatch(&mut self, observation: &Observation) {
        self.unreachable =
            tls_incompatible_peer(observation, self.uri(), self.supports_mixed_tls())
                .map(str::to_owned);
    }

    /// Returns the alarm text for a TLS mismatch or a rejected API key.
    pub(crate) fn tls_or_api_key_alarm(&self) -> Option<String> {
        if self.mixed.is_some() {
            return self.mixed.clone();
        }
        let why = self.key_rejected.as_ref()?;
        Some(format!(
            "the local Qdrant rejects this node's API key ({why}); check for a key that only Qdrant reads, such as in its config file. `entrypoint check-config` prints the entrypoint's settings"
        ))
    }

    /// Records that Qdrant has joined. Later exits count as crashes rather than as failed attempts to join.
    pub(crate) fn mark_joined(&mut self) {
        self.joining = false;
        self.joins = QdrantExitTracker::default();
    }

    /// Whether the binary is known to have this project's patches.
    pub(crate) fn is_patched(&self) -> bool {
        self.build.as_ref().is_ok_and(Build::is_patched)
    }

    /// Drops the cached cluster identity after a new one was written to the cluster metadata.
    pub(crate) fn invalidate_identity(&mut self) {
        self.cluster_identity = None;
    }

    fn forget(&mut self) {
        self.backoff_until = None;
        self.last = None;
        self.no_orders_at = None;
        self.key_rejected = None;
        self.mixed = None;
        self.ready = ReadyzPoller::default();
        self.cluster_identity = None;
        self.commit = CommitProbe::default();
        self.inspector = Inspector::default();
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(&mut self) {
        if let Some(exit) = self.end().await {
            tracing::warn!(
                event = events::QDRANT_KILLED,
                exit = exit.to_string(),
                "Killed Qdrant"
            );
        }
    }

    /// Lets Qdrant close its shards, without waiting for its clients. The reconcile loop then starts it again.
    pub(crate) async fn stop_to_restart(&mut self, grace: Duration) {
        if let Some(child) = (self.child.as_ref()).filter(|_| !self.suspension.is_suspended()) {
            child.stop(Signal::SIGINT, grace).await;
        }
        self.end().await;
    }

    async fn end(&mut self) -> Option<Exit> {
        let child = self.child.take()?;
        child.kill();
        self.suspension.set_process(None);
        let exit = child.wait().await;
        self.last_exit = Some(exit.clone());
        self.joining = false;
        self.forget();
        Some(exit)
    }

    /// Sends `signal`, then SIGKILL after `grace`. Returns `None` if Qdrant was not running.
    pub(crate) async fn stop(&mut self, signal: Signal, grace: Duration) -> Option<StopOutcome> {
        let child = self.child.take()?;
        if let Some(exit) = child.exited() {
            return Some(StopOutcome {
                exit,
                killed_after_grace_period: false,
            });
        }
        // A suspended Qdrant is killed at once: resuming it for a graceful exit would let it serve requests.
        let grace = match self.suspension.is_suspended() {
            true => Duration::ZERO,
            false => grace,
        };
        let stopped = child.stop(signal, grace).await;
        self.last_exit = Some(stopped.exit.clone());
        Some(stopped)
    }

    /// The handle for suspending and resuming Qdrant.
    pub(crate) fn suspension(&self) -> &Suspension {
        &self.suspension
    }

    /// A handle to the running process, for example to wait for its exit.
    pub(crate) fn running_process(&self) -> Option<Child> {
        self.child.clone()
    }

    /// If Qdrant has exited on its own, logs that and schedules the restart.
    pub(crate) fn schedule_restart_if_exited(&mut self) {
        let Some(exit) = self.child.as_ref().and_then(Child::exited) else {
            return;
        };
        self.child = None;
        self.suspension.set_process(None);
        let policy = if self.joining {
            RestartPolicy {
                min_delay: Duration::from_millis(200),
                max_delay: Duration::from_secs(5),
                ..self.policy
            }
        } else {
            self.policy
        };
        let history = if self.joining {
            &mut self.joins
        } else {
            &mut self.restarts
        };
        let restart = history.on_exit(&policy, exit.uptime);
        // Add jitter, so that tasks that failed together do not restart together.
        let delay = restart.delay.mul_f64(rand::random_range(0.5..=1.0));
        if !self.joining
            && let Some(message) = self.recovery_message(&exit)
        {
            self.recover_next = Some(message);
        }
        let text = exit.to_string();
        if self.joining {
            tracing::info!(
                event = events::JOIN_FAILED,
                exit = text,
                again_in_ms = delay.as_millis(),
                "Qdrant exited before it joined the cluster; keeping its disk and retrying"
            );
        } else {
            tracing::warn!(
                event = events::QDRANT_EXITED,
                exit = text,
                oom = matches!(exit.oom, OomKilled::Yes),
                crash_loop = restart.crash_loop,
                restarts = self.restarts.total_exits(),
                again_in_ms = delay.as_millis(),
                "Qdrant exited unexpectedly"
            );
        }
        self.forget();
        self.backoff_until = Some((Instant::now() + delay, text));
        self.last_exit = Some(exit);
    }

    fn recovery_message(&self, exit: &Exit) -> Option<OsString> {
        let init_file = self.recovery.check_init_file(Path::new("."));
        match self
            .recovery
            .decide(exit, init_file, false, self.recovering)
        {
            recovery::Decision::RestartInRecoveryMode(message) => Some(message.into()),
            recovery::Decision::NoRecoveryMode(_) => None,
        }
    }

    /// Clears the restart history and the cached state after Qdrant's files were deleted or quarantined, since it will
    /// start as a new peer.
    pub(crate) fn reset_for_new_peer(&mut self) {
        self.forget();
        self.restarts = QdrantExitTracker::default();
        self.joins = QdrantExitTracker::default();
    }

    /// Lets Qdrant start at once and in its normal mode, because the cause of its exits has been removed.
    pub(crate) fn end_restart_backoff(&mut self) {
        self.restarts.reset_crash_loop();
        (self.backoff_until, self.recover_next) = (None, None);
    }

    /// How often Qdrant was restarted after it had exited.
    pub(crate) fn restarts(&self) -> u64 {
        self.restarts.total_exits()
    }

    /// Describes the process for `/v1/status`.
    pub(crate) fn process_status_json(&self) -> serde_json::Value {
        serde_json::json!({
            "pid": self.child.as_ref().map(Child::pid),
            "state": match (&self.child, &self.backoff_until) {
                (Some(_), _) => "running",
                (None, Some(_)) => "resting",
                (None, None) => "stopped",
            },
            "restarts": self.restarts.total_exits(),
            "build": self.build.as_ref().ok(),
            "lacks": match &self.build {
                Ok(build) if build.is_patched() => serde_json::json!([]),
                Ok(_) => serde_json::json!([build::WITHOUT_PATCHES]),
                Err(why) => format!("unknown: {why:#}").into(),
            },
            "inspection_error": self.inspector.failure(),
            "last_exit": self.last_exit.as_ref().map(ToString::to_string),
        })
    }

    /// Returns the last exit if Qdrant is in a crash loop and has not run stably since. Failed attempts to join do not
    /// count.
    pub(crate) fn last_exit_if_crash_looping(&self) -> Option<String> {
        let stable = self
            .child
            .as_ref()
            .is_some_and(|child| child.uptime() > self.policy.stable_after);
        let exit = self.last_exit.as_ref()?;
        (self.restarts.is_crash_loop() && !stable).then(|| exit.to_string())
    }

    /// The last response from `/cluster`.
    pub(crate) fn last_cluster_info(&self) -> Option<&ClusterInfo> {
        self.last.as_ref()
    }

    /// Waits for the child to exit, or forever if there is none.
    pub(crate) async fn wait_for_exit(child: Option<Child>) {
        match child {
            Some(child) => {
                child.wait().await;
            }
            None => std::future::pending().await,
        }
    }
}
