//! The ways in which our own Qdrant is started.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::time::Duration;

use planner::membership::mixed_tls::alike;
use qdrant_api::{ApiKey, Client};

use super::private_ports::{ClosedClientPorts, IsolatedPorts};
use super::process::{self, Environment, Output, Spec, recovery};
use super::{Here, Qdrant, QdrantError, env};
use crate::events;

/// Tells a Qdrant with our patch *no accidental founder* that it is to begin a cluster on its empty disk; any
/// other does so without, and takes no notice.
pub(crate) const FOUNDER: &str = "QDRANT_FOUNDER";

/// A restore has Qdrant fetch its files from this program.
pub(super) const URL_RECOVERY: &str = "QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY";

/// As what Qdrant is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start<'a> {
    /// As the first peer of a new cluster, when nothing is on its disk yet.
    Found,
    /// With what is on its disk.
    Own,
    /// To join through this peer.
    Join {
        /// The peer's URI.
        uri: &'a str,
    },
    /// Its Raft state is begun anew with itself as the only voter; the data stays.
    Reinit,
    /// Its Raft state is begun anew to join through this peer; peer id and data stay.
    Rejoin {
        /// The peer's URI.
        uri: &'a str,
    },
}

impl<'a> Start<'a> {
    fn bootstrap(self) -> Option<&'a str> {
        match self {
            Self::Found | Self::Own | Self::Reinit => None,
            Self::Join { uri } | Self::Rejoin { uri } => Some(uri),
        }
    }

    /// Qdrant does this again at every start with the flag (docs/qdrant.md).
    fn reinit(self) -> bool {
        matches!(self, Self::Reinit | Self::Rejoin { .. })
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
    /// Starts it.
    pub(crate) async fn start(&mut self, how: Start<'_>) -> Result<(), QdrantError> {
        let args = how.args(&self.start.uri);
        let bootstrap = how.bootstrap();
        let unlike = bootstrap.filter(|uri| !self.mixes_tls() && !alike(uri, &self.start.uri));
        if let Some(theirs) = unlike.or(bootstrap.and(self.unreachable.as_deref())) {
            let mixed = QdrantError::Mixed {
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
            env.push((recovery::RECOVERY_MODE.into(), message));
        }
        let mut spec = Spec::new(self.start.program.clone(), args, Environment::Exactly(env));
        // Qdrant writes its own lines to our own output.
        spec.output = Output::Inherited;
        let child = process::spawn(spec).await?;
        tracing::info!(
            event = events::QDRANT_STARTED,
            pid = child.pid(),
            uri = self.start.uri,
            bootstrap,
            reinit = how.reinit(),
            "Qdrant was started"
        );
        self.joining = bootstrap.is_some();
        self.forget();
        self.still.of(Some(child.clone()));
        self.child = Some(child);
        Ok(())
    }

    /// The variables for this start.
    pub(super) fn env(&self, how: Start<'_>) -> env::Variables {
        let founds = (how == Start::Found).then_some(FOUNDER);
        let restores = self.restoring.then_some(URL_RECOVERY);
        let allowed = founds.into_iter().chain(restores);
        let mut env = self.start.env.clone();
        env.extend(allowed.map(|name| (name.into(), "true".into())));
        env
    }

    /// Starts it with what is on its disk where nobody reaches it: on loopback, at ports that nobody knows,
    /// with a key that nobody has. Gives who may talk to it.
    pub(crate) async fn start_apart(&mut self, patience: Duration) -> Result<Client, QdrantError> {
        let key = uuid::Uuid::new_v4().simple().to_string();
        let apart = IsolatedPorts::find().map_err(QdrantError::Apart)?;
        let secret = ApiKey::new(key.clone())
            .map_err(|error| QdrantError::Client("loopback".to_owned(), Box::new(error)))?;
        let there = Here {
            address: Ipv4Addr::LOCALHOST.into(),
            api_key: Some(secret),
            tls: None,
            secure: false,
        };
        let client = there.client(apart.http, patience)?;
        self.start_with(apart.env(&key)).await?;
        Ok(client)
    }

    /// Starts it with what is on its disk where no client reaches it, and its peers do: at ports for clients
    /// that nobody knows. From then on it is asked there, with this patience.
    pub(crate) async fn start_shut(&mut self, patience: Duration) -> Result<(), QdrantError> {
        let shut = ClosedClientPorts::find().map_err(QdrantError::Apart)?;
        self.client = self.here.client(shut.http, patience)?;
        self.start_with(shut.env()).await
    }

    async fn start_with(&mut self, over: Vec<(OsString, OsString)>) -> Result<(), QdrantError> {
        let env = std::mem::take(&mut self.start.env);
        self.start.env.clone_from(&env);
        self.start.env.extend(over);
        let started = self.start(Start::Own).await;
        self.start.env = env;
        started
    }
}
