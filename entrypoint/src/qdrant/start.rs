//! The modes in which the local Qdrant is started.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::time::Duration;

use planner::membership::mixed_tls::agree_on_tls;
use qdrant_api::{ApiKey, Client};

use super::private_ports::{HiddenClientPorts, IsolatedPorts};
use super::process::{self, Environment, Output, SpawnSpec, recovery};
use super::{Endpoint, Qdrant, QdrantError, env};
use crate::config::patch_variables::{ALLOW_BOOTSTRAP, EXPECTS_RECOVERY};
use crate::events;

/// The setting that lets Qdrant recover snapshots from URLs. A restore needs it, because Qdrant downloads the snapshots
/// from the entrypoint.
pub(super) const SNAPSHOT_URL_RECOVERY_VARIABLE: &str =
    "QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode<'a> {
    /// Bootstrap a new cluster as its first peer, from an empty disk.
    Bootstrap,
    /// Restart with the existing data and Raft state.
    Restart,
    /// Join the cluster through another peer.
    Join { uri: &'a str },
    /// Reinitialize Raft with this peer as the only voter, keeping the data.
    ReinitAsSoleVoter,
    /// Reinitialize Raft and join through another peer, keeping the peer id and the data.
    ReinitAndRejoin { uri: &'a str },
}

impl<'a> StartMode<'a> {
    fn bootstrap(self) -> Option<&'a str> {
        match self {
            Self::Bootstrap | Self::Restart | Self::ReinitAsSoleVoter => None,
            Self::Join { uri } | Self::ReinitAndRejoin { uri } => Some(uri),
        }
    }

    /// Whether this mode passes `--reinit`, which makes Qdrant reset its Raft state on every start (conformance.rs).
    fn reinit(self) -> bool {
        matches!(self, Self::ReinitAsSoleVoter | Self::ReinitAndRejoin { .. })
    }

    pub(super) fn args(self, uri: &str) -> Vec<OsString> {
        let mut args: Vec<OsString> = vec!["--uri".into(), uri.into()];
        if let Some(bootstrap) = self.bootstrap() {
            args.extend(["--bootstrap".into(), bootstrap.into()]);
        }
        if self.reinit() {
            args.push("--reinit".into());
        }
        args
    }
}

impl Qdrant {
    /// Starts Qdrant, unless it would join peers with an incompatible TLS setting.
    pub(crate) async fn start(&mut self, how: StartMode<'_>) -> Result<(), QdrantError> {
        let mut args = how.args(&self.start.uri);
        args.extend(self.start.flags.to_args());
        let bootstrap = how.bootstrap();
        let unlike = bootstrap
            .filter(|uri| !self.supports_mixed_tls() && !agree_on_tls(uri, &self.start.uri));
        if let Some(theirs) = unlike.or(bootstrap.and(self.unreachable.as_deref())) {
            let mixed = QdrantError::TlsMismatch {
                theirs: theirs.to_owned(),
                ours: self.start.uri.clone(),
            };
            self.mixed = Some(mixed.to_string());
            return Err(mixed);
        }
        let mut env = self.env(how);
        let recovering = self.recover_next.take();
        self.recovering = recovering.is_some();
        if let Some(message) = recovering {
            env.push((recovery::RECOVERY_MODE_VARIABLE.into(), message));
        }
        let mut spec = SpawnSpec::new(self.start.program.clone(), args, Environment::Exactly(env));
        // Qdrant logs directly to the container's output.
        spec.output = Output::Inherited;
        let child = process::spawn(spec).await?;
        tracing::info!(
            event = events::QDRANT_STARTED,
            pid = child.pid(),
            uri = self.start.uri,
            bootstrap,
            reinit = how.reinit(),
            "Started Qdrant"
        );
        self.joining = bootstrap.is_some();
        self.forget();
        self.suspension.set_process(Some(child.clone()));
        self.child = Some(child);
        Ok(())
    }

    /// Returns the environment for a start in mode `how`.
    pub(super) fn env(&self, how: StartMode<'_>) -> env::Variables {
        let bootstraps = (how == StartMode::Bootstrap).then_some(ALLOW_BOOTSTRAP);
        let restores = self.restoring.then_some(SNAPSHOT_URL_RECOVERY_VARIABLE);
        // Any peer can start before the leader has written the record, and a client can create a collection before that.
        let closes = self.restoring.then_some(EXPECTS_RECOVERY);
        let allowed = [bootstraps, closes, restores].into_iter().flatten();
        let mut env = self.start.env.clone();
        env.extend(allowed.map(|name| (name.into(), "true".into())));
        env
    }

    /// Starts Qdrant with its existing data, isolated from clients and peers: on loopback, with random ports and a
    /// random API key. Returns the only client that can reach it.
    pub(crate) async fn start_isolated(
        &mut self,
        timeout: Duration,
    ) -> Result<Client, QdrantError> {
        let key = uuid::Uuid::new_v4().simple().to_string();
        let isolated = IsolatedPorts::find().map_err(QdrantError::NoFreePort)?;
        let secret = ApiKey::new(key.clone())
            .map_err(|error| QdrantError::Client("loopback".to_owned(), Box::new(error)))?;
        let loopback = Endpoint {
            address: Ipv4Addr::LOCALHOST.into(),
            api_key: Some(secret),
            tls: None,
            secure: false,
        };
        let client = loopback.client(isolated.http, timeout)?;
        self.start_with(isolated.env(&key)).await?;
        Ok(client)
    }

    /// Starts Qdrant with its existing data on random client ports, so that only its peers reach it. The local client
    /// switches to the new port and uses `timeout`.
    pub(crate) async fn start_closed_to_clients(
        &mut self,
        timeout: Duration,
    ) -> Result<(), QdrantError> {
        let ports = HiddenClientPorts::find().map_err(QdrantError::NoFreePort)?;
        self.client = self.endpoint.client(ports.http, timeout)?;
        self.start_with(ports.env()).await
    }

    async fn start_with(
        &mut self,
        overrides: Vec<(OsString, OsString)>,
    ) -> Result<(), QdrantError> {
        let env = std::mem::take(&mut self.start.env);
        self.start.env.clone_from(&env);
        self.start.env.extend(overrides);
        let started = self.start(StartMode::Restart).await;
        self.start.env = env;
        started
    }
}
