//! Changes replica placement (`POST /collections/{c}/cluster`), the replication factor and shard keys.
//!
//! Each change goes through Raft, and Qdrant waits up to `timeout_secs` for it. Success means that the responding node
//! has applied the change; for a transfer, it only means that the transfer has started.

use std::time::Duration;

use http::Method;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::Client;
use crate::describe::ShardKey;
use crate::error::Error;
use crate::request::Request;

/// Identifies a shard transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The shard to transfer.
    pub shard_id: u32,
    /// The source peer.
    pub from: u64,
    /// The target peer.
    pub to: u64,
}

/// How Qdrant transfers a shard (lib/collection/src/shards/transfer/mod.rs, `ShardTransferMethod`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferMethod {
    /// Streams the points one by one; the target builds its own indexes.
    StreamRecords,
    /// Sends a snapshot of the shard's files.
    Snapshot,
}

impl Route {
    fn json(self) -> Value {
        json!({"shard_id": self.shard_id, "from_peer_id": self.from, "to_peer_id": self.to})
    }

    fn by(self, method: Option<TransferMethod>) -> Value {
        let mut route = self.json();
        if let (Some(method), Some(fields)) = (method, route.as_object_mut()) {
            fields.insert("method".to_owned(), json!(method));
        }
        route
    }
}

impl Client {
    /// Starts replicating a shard to another peer; the source keeps its replica. The default method is this node's
    /// `storage.shard_transfer_method`, or else a snapshot. An existing replica on the target is replaced.
    ///
    /// # Errors
    /// [`Error`]; 400 for an unknown peer, 422 for an unknown shard or if source and target are the same, 500 without a
    /// quorum.
    pub async fn replicate_shard(
        &self,
        collection: &str,
        route: Route,
        method: Option<TransferMethod>,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"replicate_shard": route.by(method)});
        self.change_shards(collection, &body, timeout_secs).await
    }

    /// Starts moving a replica to another peer. Both replicas are briefly Active before the source's is dropped.
    ///
    /// # Errors
    /// As [`Client::replicate_shard`].
    pub async fn move_shard(
        &self,
        collection: &str,
        route: Route,
        method: Option<TransferMethod>,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"move_shard": route.by(method)});
        self.change_shards(collection, &body, timeout_secs).await
    }

    /// Restarts a running transfer with a different method.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such transfer, 400 when it has this method already.
    pub async fn restart_transfer(
        &self,
        collection: &str,
        route: Route,
        method: TransferMethod,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"restart_transfer": route.by(Some(method))});
        self.change_shards(collection, &body, timeout_secs).await
    }

    /// Aborts a running transfer. The partial replica on the target is dropped for a move, and stays listed as Dead for
    /// a replication.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such transfer.
    pub async fn abort_transfer(
        &self,
        collection: &str,
        route: Route,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        // Qdrant finds a transfer into a different shard only if the request names the target shard.
        let transfers = self.collection_cluster(collection).await?.transfers;
        let same = transfers
            .iter()
            .find(|it| (it.shard_id, it.from, it.to) == (route.shard_id, route.from, route.to));
        let mut abort = route.json();
        if let (Some(shard), Some(fields)) =
            (same.and_then(|it| it.to_shard_id), abort.as_object_mut())
        {
            fields.insert("to_shard_id".to_owned(), shard.into());
        }
        let body = json!({"abort_transfer": abort});
        self.change_shards(collection, &body, timeout_secs).await
    }

    /// Drops a peer's replica of a shard, and deletes its data if the peer is alive. Qdrant refuses to drop the last
    /// Active replica.
    ///
    /// # Errors
    /// [`Error`]; 400 for the last Active replica, an unknown peer, or a peer without a replica.
    pub async fn drop_replica(
        &self,
        collection: &str,
        shard_id: u32,
        peer_id: u64,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"drop_replica": {"shard_id": shard_id, "peer_id": peer_id}});
        self.change_shards(collection, &body, timeout_secs).await
    }

    /// Sets a collection's replication factor. Qdrant only stores the number; it does not add or drop replicas.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn set_replication_factor(
        &self,
        collection: &str,
        factor: u32,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"params": {"replication_factor": factor}});
        let request = Request::new(Method::PATCH, &["collections", collection]).json(&body);
        self.ask_done(waiting(request, timeout_secs)).await
    }

    /// `PUT /collections/{c}/shards`: adds a shard key with `shards` new shards to a collection with custom sharding.
    /// Their ids follow the highest existing one (lib/collection/src/collection/sharding_keys.rs), and all other
    /// settings are the collection's.
    ///
    /// # Errors
    /// [`Error`]; 400 if the key already exists or the collection uses automatic sharding.
    pub async fn create_shard_key(
        &self,
        collection: &str,
        key: &ShardKey,
        shards: u32,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        self.create_shard_key_with_copies(collection, key, shards, None, timeout_secs)
            .await
    }

    /// Like [`Client::create_shard_key`], with a replication factor for this key.
    ///
    /// # Errors
    /// As [`Client::create_shard_key`].
    pub async fn create_shard_key_with_copies(
        &self,
        collection: &str,
        key: &ShardKey,
        shards: u32,
        copies: Option<usize>,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        self.create_shard_key_among(collection, key, (shards, copies), None, timeout_secs)
            .await
    }

    /// The same on these `peers`, or on any.
    ///
    /// # Errors
    /// As [`Client::create_shard_key_with_copies`].
    pub async fn create_shard_key_among(
        &self,
        collection: &str,
        key: &ShardKey,
        (shards, copies): (u32, Option<usize>),
        peers: Option<&[u64]>,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let mut body =
            json!({ "shard_key": key, "shards_number": shards, "replication_factor": copies });
        if let (Some(peers), Some(fields)) = (peers, body.as_object_mut()) {
            fields.insert("placement".to_owned(), json!(peers));
        }
        let request = Request::new(Method::PUT, &["collections", collection, "shards"]).json(&body);
        self.ask_done(waiting(
            request.flag(crate::recreate::RESTORE),
            timeout_secs,
        ))
        .await
    }

    /// `POST /collections/{c}/shards/delete`: deletes a shard key with all its shards and their data.
    ///
    /// # Errors
    /// [`Error`]; 400 if the key does not exist.
    pub async fn delete_shard_key(
        &self,
        collection: &str,
        key: &ShardKey,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let segments = ["collections", collection, "shards", "delete"];
        let request = Request::new(Method::POST, &segments).json(&json!({ "shard_key": key }));
        self.ask_done(waiting(request, timeout_secs)).await
    }

    async fn change_shards(
        &self,
        collection: &str,
        body: &Value,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let request = Request::new(Method::POST, &["collections", collection, "cluster"]);
        self.ask_done(waiting(request.json(body), timeout_secs))
            .await
    }
}

/// Sets Qdrant's timeout for the request, and extends the client's timeout by the same amount.
pub(crate) fn waiting(request: Request, timeout_secs: u64) -> Request {
    let timeout_secs = timeout_secs.max(1);
    request
        .query("timeout", timeout_secs)
        .extra_time(Duration::from_secs(timeout_secs))
}
