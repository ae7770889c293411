//! Our own Qdrant: starts it, watches it and asks its REST interface.
//!
//! Restarts are paced by `planner::restart`; whether it may run at all is the planner's.

mod build;
mod env;
mod inspector;
pub(crate) mod metadata;
mod observe;
pub(crate) mod other_qdrant;
mod ports;
mod private_ports;
pub mod process;
mod start;
pub(crate) mod suspension;
#[cfg(test)]
mod tests;
mod watch;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use planner::membership::mixed_tls::unreachable_peer;
use planner::observation::Observation;
use planner::records::ClusterIdentity;
use planner::restart::{RestartPolicy, Restarts};
use qdrant_api::{ApiKey, BaseUrl, Client, ClusterInfo};

use crate::config::Config;
use crate::events;
use crate::platform::tls::Tls;
use crate::qdrant::process::recovery::{self, Recovery};
use crate::qdrant::process::{Child, Exit, Oom, SpawnError, Stopped};
use crate::qdrant::suspension::Suspension;

use self::inspector::Inspector;
use self::watch::{CommitProbe, ReadyWatch};

pub use self::build::Build;
pub(crate) use self::ports::check as check_ports;
pub(crate) use self::start::FOUNDER;
pub(crate) use self::start::Start;
pub(crate) use self::watch::probe_commit;

/// What went wrong with our own Qdrant.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QdrantError {
    /// It could not be started.
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    /// There is no port for it that nobody knows.
    #[error("find a port that nobody knows")]
    Apart(#[source] std::io::Error),
    /// Its peers would not understand it, or it them.
    #[error(
        "the peers of the running cluster are reached at {theirs} and this one would be at {ours}: TLS between peers cannot be switched on or off before every task has ENTRYPOINT_MIXED_TLS=true and our patches; set QDRANT__CLUSTER__P2P__ENABLE_TLS as it was, and roll that out first (docs/configuration.md, TLS)"
    )]
    Mixed {
        /// Through which peer it was to join.
        theirs: String,
        /// As what.
        ours: String,
    },
    /// The REST client could not be built.
    #[error("set up the client for Qdrant at {0}")]
    Client(String, #[source] Box<dyn std::error::Error + Send + Sync>),
}

/// What every start of Qdrant has in common.
#[derive(Debug)]
struct Program {
    program: PathBuf,
    uri: String,
    env: Vec<(OsString, OsString)>,
}

/// How our own Qdrant is talked to.
#[derive(Debug, Clone)]
struct Here {
    address: IpAddr,
    api_key: Option<ApiKey>,
    tls: Option<Tls>,
    /// Whether TLS is tried first.
    secure: bool,
}

impl Here {
    fn client(&self, port: u16, timeout: Duration) -> Result<Client, QdrantError> {
        let scheme = scheme(self.secure);
        let at = format!("{scheme}://{}", SocketAddr::new(self.address, port));
        let tls = self.tls.as_ref().map(Tls::client);
        let error =
            |e: Box<dyn std::error::Error + Send + Sync>| QdrantError::Client(at.clone(), e);
        let base: BaseUrl = at.parse().map_err(|e| error(Box::new(e)))?;
        let client = Client::with_tls(base, self.api_key.clone(), timeout, tls);
        client.map_err(|e| error(Box::new(e)))
    }
}

fn scheme(secure: bool) -> &'static str {
    match secure {
        true => "https",
        false => "http",
    }
}

/// Our own Qdrant.
#[derive(Debug)]
pub(crate) struct Qdrant {
    start: Program,
    /// Which one it is; `Err`: it was not asked, or not understood.
    build: anyhow::Result<Build>,
    /// Where and with which key it is talked to, but for the port.
    here: Here,
    client: Client,
    child: Option<Child>,
    still: Suspension,
    /// Started to join, and not known to have joined.
    joining: bool,
    restarts: Restarts,
    joins: Restarts,
    policy: RestartPolicy,
    resting_until: Option<(Instant, String)>,
    recovery: Recovery,
    recover_next: Option<OsString>,
    recovering: bool,
    /// Its generation began with a restore, for which it fetches snapshots.
    restoring: bool,
    /// It refuses our key, and says so.
    refuses_us: Option<String>,
    /// It was to join peers that it would not understand.
    mixed: Option<String>,
    wants_mixed_tls: bool,
    /// The URI of a peer that would not understand it, or it that peer.
    unreachable: Option<String>,
    last_exit: Option<Exit>,
    last: Option<ClusterInfo>,
    /// The commit index at which its key map held no orders, and when.
    no_orders_at: Option<(u64, Instant)>,
    ready: ReadyWatch,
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
        let mut env = env::of(config, address, std::env::vars_os());
        env.extend(tls.iter().flat_map(Tls::env));
        env.extend(
            config
                .mixed_tls
                .then(|| ("QDRANT_MIXED_TLS".into(), "true".into())),
        );
        let api_key = config
            .qdrant
            .api_key
            .as_ref()
            .map(|key| ApiKey::new(key.expose()))
            .transpose()
            .map_err(|error| QdrantError::Client(uri.clone(), Box::new(error)))?;
        // Others are asked as our own is.
        let secure = config.qdrant.tls || config.mixed_tls;
        let here = Here {
            // A user's certificate names the address of the task, and loopback hardly ever. Where IPv6 is off, `::` means
            // all addresses of IPv4, and there is no loopback of IPv6.
            address: match config.qdrant.host {
                host if host.is_unspecified() && (secure || host.is_ipv6()) => address,
                _ => config.qdrant.local_address(),
            },
            api_key,
            tls,
            secure,
        };
        let client = here.client(config.qdrant.http_port, config.probe_timeout * 3)?;
        Ok(Self {
            start: Program {
                program: config.qdrant_bin.clone(),
                uri,
                env,
            },
            build: Err(anyhow::anyhow!("it was not asked")),
            here,
            client,
            child: None,
            still: Suspension::default(),
            joining: false,
            restarts: Restarts::default(),
            joins: Restarts::default(),
            policy: RestartPolicy {
                min: config.restart_min,
                max: config.restart_max,
                calm: config.restart_max * 2,
            },
            resting_until: None,
            recovery: Recovery::from_env(|name| std::env::var_os(name)),
            recover_next: None,
            recovering: false,
            restoring: false,
            refuses_us: None,
            mixed: None,
            wants_mixed_tls: config.mixed_tls,
            unreachable: None,
            last_exit: None,
            last: None,
            no_orders_at: None,
            ready: ReadyWatch::default(),
            cluster_identity: None,
            commit: CommitProbe::default(),
            inspector: Inspector::default(),
        })
    }

    /// Asks the binary which Qdrant it is. Whatever it says, everything works with it.
    pub(crate) async fn identify(&mut self) {
        let Program { program, env, .. } = &self.start;
        self.build = build::ask(program, env.clone()).await;
        match &self.build {
            Ok(build) => tracing::info!(
                event = events::QDRANT_BUILD,
                version = build.version,
                patches = build.patches.iter().cloned().collect::<Vec<_>>().join(","),
                fingerprint = build.fingerprint,
                "without {} of our patches",
                build.lacks().len()
            ),
            Err(why) => tracing::warn!(
                event = events::QDRANT_BUILD,
                "which Qdrant this is, is not known: {why:#}"
            ),
        }
    }

    /// Its release, such as `1.19.0`, when it has said that.
    pub(crate) fn release(&self) -> Option<&str> {
        let build = self.build.as_ref().ok();
        build.map(|build| build.version.as_str())
    }

    /// The URI under which this Qdrant is a peer.
    pub(crate) fn uri(&self) -> &str {
        &self.start.uri
    }

    /// Talks to our own REST interface.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Whether the generation that it is started for began with a restore.
    pub(crate) fn expect_restore(&mut self, restoring: bool) {
        self.restoring = restoring;
    }

    /// Whether it can call peers with TLS and peers without.
    pub(crate) fn mixes_tls(&self) -> bool {
        self.wants_mixed_tls && self.has_patch("mixed-tls")
    }

    /// Whether it acknowledges a write only once every replica that Raft lists has it.
    pub(crate) fn has_write_fence(&self) -> bool {
        self.has_patch("write-fence")
    }

    /// Whether it and the members that answer can call each other, whoever of them has TLS.
    pub(crate) fn may_differ_in_tls(&self) -> bool {
        self.mixes_tls() && self.unreachable.is_none()
    }

    /// Among whom it would be a peer.
    pub(crate) fn expect_peers(&mut self, seen: &Observation) {
        self.unreachable = unreachable_peer(seen, self.uri(), self.mixes_tls()).map(str::to_owned);
    }

    /// What a person must look at.
    pub(crate) fn alarm(&self) -> Option<String> {
        if self.mixed.is_some() {
            return self.mixed.clone();
        }
        let why = self.refuses_us.as_ref()?;
        Some(format!(
            "our own Qdrant refuses this task's API key ({why}): is a key set where only Qdrant reads it? `entrypoint check-config` prints what is read"
        ))
    }

    /// It has joined: from now on its ends are ordinary ends.
    pub(crate) fn joined(&mut self) {
        self.joining = false;
        self.joins = Restarts::default();
    }

    /// Whether Qdrant names this patch of ours.
    pub(crate) fn has_patch(&self, name: &str) -> bool {
        let build = self.build.as_ref();
        build.is_ok_and(|build| build.patches.contains(name))
    }

    /// The formed record in its key map is another one from now on.
    pub(crate) fn published(&mut self) {
        self.cluster_identity = None;
    }

    fn forget(&mut self) {
        self.resting_until = None;
        self.last = None;
        self.no_orders_at = None;
        self.refuses_us = None;
        self.mixed = None;
        self.ready = ReadyWatch::default();
        self.cluster_identity = None;
        self.commit = CommitProbe::default();
        self.inspector = Inspector::default();
    }

    /// SIGKILL, and waits until it is gone.
    pub(crate) async fn kill(&mut self) {
        if let Some(exit) = self.end().await {
            tracing::warn!(
                event = events::QDRANT_KILLED,
                exit = exit.to_string(),
                "Qdrant was killed"
            );
        }
    }

    async fn end(&mut self) -> Option<Exit> {
        let child = self.child.take()?;
        child.kill();
        self.still.of(None);
        let exit = child.wait().await;
        self.last_exit = Some(exit.clone());
        self.joining = false;
        self.forget();
        Some(exit)
    }

    /// `signal`, SIGKILL after `grace`; `None` when it was not running.
    pub(crate) async fn stop(&mut self, signal: Signal, grace: Duration) -> Option<Stopped> {
        let child = self.child.take()?;
        if let Some(exit) = child.exited() {
            return Some(Stopped {
                exit,
                forced: false,
            });
        }
        // It may not serve a moment longer, not even to end in order.
        let grace = match self.still.is_still() {
            true => Duration::ZERO,
            false => grace,
        };
        let stopped = child.stop(signal, grace).await;
        self.last_exit = Some(stopped.exit.clone());
        Some(stopped)
    }

    /// Whether it is suspended, and how to make it.
    pub(crate) fn suspension(&self) -> &Suspension {
        &self.still
    }

    /// The running child, to wait for its end.
    pub(crate) fn running(&self) -> Option<Child> {
        self.child.clone()
    }

    /// Takes note when it has ended by itself.
    pub(crate) fn notice_exit(&mut self) {
        let Some(exit) = self.child.as_ref().and_then(Child::exited) else {
            return;
        };
        self.child = None;
        self.still.of(None);
        let policy = if self.joining {
            RestartPolicy {
                min: Duration::from_millis(200),
                max: Duration::from_secs(5),
                ..self.policy
            }
        } else {
            self.policy
        };
        let book = if self.joining {
            &mut self.joins
        } else {
            &mut self.restarts
        };
        let restart = book.on_exit(&policy, exit.uptime);
        // Between half and the whole of it, so that tasks that failed together part.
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
                "Qdrant could not join; the disk is kept"
            );
        } else {
            tracing::warn!(
                event = events::QDRANT_EXITED,
                exit = text,
                oom = matches!(exit.oom, Oom::Yes),
                crash_loop = restart.crash_loop,
                restarts = self.restarts.total(),
                again_in_ms = delay.as_millis(),
                "Qdrant has ended by itself"
            );
        }
        self.forget();
        self.resting_until = Some((Instant::now() + delay, text));
        self.last_exit = Some(exit);
    }

    fn recovery_message(&self, exit: &Exit) -> Option<OsString> {
        let init_file = self.recovery.look(Path::new("."));
        match self
            .recovery
            .decide(exit, init_file, false, self.recovering)
        {
            recovery::Decision::Rerun(message) => Some(message.into()),
            recovery::Decision::Leave(_) => None,
        }
    }

    /// The disk was freed: what is known of the old peer does not hold for the next one.
    pub(crate) fn reset(&mut self) {
        self.forget();
        self.restarts = Restarts::default();
        self.joins = Restarts::default();
    }

    /// For the status page.
    pub(crate) fn describe(&self) -> serde_json::Value {
        serde_json::json!({
            "pid": self.child.as_ref().map(Child::pid),
            "state": match (&self.child, &self.resting_until) {
                (Some(_), _) => "running",
                (None, Some(_)) => "resting",
                (None, None) => "stopped",
            },
            "restarts": self.restarts.total(),
            "build": self.build.as_ref().ok(),
            "lacks": match &self.build {
                Ok(build) => serde_json::json!(build.lacks()),
                Err(why) => format!("not known: {why:#}").into(),
            },
            "inspection_error": self.inspector.failure(),
            "last_exit": self.last_exit.as_ref().map(ToString::to_string),
        })
    }

    /// It has ended again and again, and does not run calmly now: how it ended last. That it could not
    /// join is no such end.
    pub(crate) fn crash_loop(&self) -> Option<String> {
        let calm = self
            .child
            .as_ref()
            .is_some_and(|child| child.uptime() > self.policy.calm);
        let exit = self.last_exit.as_ref()?;
        (self.restarts.is_crash_loop() && !calm).then(|| exit.to_string())
    }

    /// What `/cluster` said last.
    pub(crate) fn last(&self) -> Option<&ClusterInfo> {
        self.last.as_ref()
    }

    /// Ends with the child; for ever when there is none.
    pub(crate) async fn ended(child: Option<Child>) {
        match child {
            Some(child) => {
                child.wait().await;
            }
            None => std::future::pending().await,
        }
    }
}
