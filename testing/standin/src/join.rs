//! Startup before consensus runs: bootstrap, join through a peer, restart or reinitialize. Also handles join requests
//! from other peers (upstream tonic/api/raft_api.rs:64-178).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use axum::http::Uri;
use qdrant_api::wire::Wire;
use serde::{Deserialize, Serialize};

use super::client::{self, CallError, Dial};
use super::disk::{Disk, Persistent};
use super::error::ApiError;
use super::log;
use super::node::Node;
use super::raft::message::{ConfChange, Payload};
use super::serve::Fatal;
use super::settings::Settings;

/// `cluster.consensus.bootstrap_timeout_sec`, for both the connection and the response.
const BOOTSTRAP: Duration = Duration::from_secs(15);
const RECOVER_TRIES: u64 = 3;

/// A new peer's request to join.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    id: u64,
    uri: String,
}

/// The peer addresses returned to a joining peer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinReply {
    all_peers: BTreeMap<u64, String>,
    first_peer_id: u64,
}

/// Prepares the on-disk state for consensus. Contacts the bootstrap peer once, without retries.
pub(crate) async fn prepare(
    settings: &Settings,
    (client, dial): (&Wire, Dial<'_>),
    disk: &mut Disk,
    state: &mut Persistent,
) -> Result<(), Fatal> {
    if settings.reinit {
        super::reinit::reinit(settings, disk, state)?;
    }
    let id = state.this_peer_id;
    if state.state.hard_state.term != 0 {
        return move_address(settings, client, state).await;
    }
    if let Some(bootstrap) = &settings.bootstrap {
        // The peer id is already on disk, so a failed join is retried with the same id.
        let reply = ask(settings, dial, bootstrap, id)
            .await
            .map_err(Fatal::panic)?;
        state.peer_address_by_id = reply.all_peers;
        state.first_voter = Some(reply.first_peer_id);
        state.state.conf_state.voters = vec![reply.first_peer_id];
        return Ok(());
    }
    let uri = settings
        .uri
        .as_ref()
        .ok_or_else(|| Fatal::panic("First peer should specify its uri."))?;
    state.peer_address_by_id.insert(id, uri.to_string());
    state.first_voter = Some(id);
    state.state.conf_state.voters = vec![id];
    Ok(())
}

async fn ask(settings: &Settings, dial: Dial<'_>, of: &Uri, id: u64) -> Result<JoinReply> {
    let client = dial(BOOTSTRAP)?;
    let uri = match &settings.uri {
        Some(uri) => uri.to_string(),
        None => format!("http://{}:{}/", settings.host, settings.p2p_port),
    };
    let request = JoinRequest { id, uri };
    let of = of.to_string();
    client::post_with(&client, settings, &of, "join", &request, BOOTSTRAP)
        .await
        .map_err(|why| match why {
            CallError::Connect { .. } => anyhow!("{why}"),
            _ => anyhow!("Failed to add peer to known: {why}"),
        })
}

/// If this peer restarted with a new address, announces that address to a known peer. Failure is fatal.
async fn move_address(settings: &Settings, client: &Wire, state: &Persistent) -> Result<(), Fatal> {
    let id = state.this_peer_id;
    let own = state.peer_address_by_id.get(&id);
    let Some(uri) = settings.uri.as_ref().map(Uri::to_string) else {
        return Ok(());
    };
    if own.is_none_or(|own| *own == uri) {
        return Ok(());
    }
    let others = state
        .peer_address_by_id
        .iter()
        .filter(|(other, _)| **other != id);
    for pause in 1..=RECOVER_TRIES {
        for (_, peer) in others.clone() {
            let request = JoinRequest {
                id,
                uri: uri.clone(),
            };
            let told: Result<JoinReply, _> =
                client::post_with(client, settings, peer, "join", &request, BOOTSTRAP).await;
            match told {
                Ok(_) => return Ok(()),
                Err(why) => log(
                    "WARN",
                    &format!("Failed to recover from peer at {peer}: {why}"),
                ),
            }
        }
        tokio::time::sleep(Duration::from_secs(pause)).await;
    }
    Err(Fatal::unrecovered("Failed to recover from any known peers"))
}

/// Admits a new peer. An existing peer with the same address and no replicas is removed first.
pub(crate) async fn admit(node: &Arc<Node>, request: JoinRequest) -> Result<JoinReply, ApiError> {
    let JoinRequest { id, uri } = request;
    let holder = node.read(|inner| {
        let old = inner
            .model
            .peers
            .iter()
            .find(|(old, at)| **at == uri && **old != id);
        old.map(|(old, _)| (*old, inner.model.peer_has_shards(*old)))
    });
    match holder {
        Some((old, true)) => {
            return Err(ApiError::bad_request(format!(
                "peer URI {uri} already used by peer {old} which still has shards, remove its \
                 shards first or use a different URI"
            )));
        }
        Some((old, false)) => {
            log(
                "INFO",
                &format!("Peer {id} is replacing peer {old} which has no shards ({uri})"),
            );
            let removal = Payload::Conf(ConfChange::Remove { id: old });
            node.propose_and_wait(removal, None)
                .await
                .map_err(|why| ApiError {
                    message: format!("Failed to remove old peer {old}: {why}"),
                    ..why
                })?;
        }
        None => {}
    }
    let addition = Payload::Conf(ConfChange::AddLearner {
        id,
        uri: uri.clone(),
    });
    node.propose_and_wait(addition, None)
        .await
        .map_err(|why| ApiError {
            message: format!("Failed to add peer: {why}"),
            ..why
        })?;
    node.read(|inner| {
        let mut all_peers = inner.model.peers.clone();
        if !all_peers.values().any(|at| *at == uri) {
            let why = format!("Failed to add peer after consensus: {uri}");
            return Err(ApiError::service(why));
        }
        // Always list the first peer, even if it was removed: a new peer replays the log with it as the only voter.
        all_peers
            .entry(inner.first_voter)
            .or_insert_with(|| "/".into());
        Ok(JoinReply {
            all_peers,
            first_peer_id: inner.first_voter,
        })
    })
}
