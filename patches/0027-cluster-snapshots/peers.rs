//! Calls the REST API of other peers. As for shard transfers, all of them use this node's API key.

use std::sync::OnceLock;
use std::time::Duration;

use api::grpc::qdrant::GetConsensusCommitRequest;
use collection::shards::channel_service::ChannelService;
use collection::shards::shard::PeerId;
use futures::FutureExt as _;
use reqwest::{Client, RequestBuilder, Response};
use url::Url;

use crate::content_manager::errors::{StorageError, StorageResult};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer may be unreachable before work that needs it is given up.
const SILENCE: Duration = Duration::from_secs(30);
const PROBE_PERIOD: Duration = Duration::from_secs(2);

/// The gRPC header in which a peer names the port of its REST API. Raft records only the internal port.
const PORT_HEADER: &str = "x-rest-port";

type ClientFactory = Box<dyn Fn() -> StorageResult<Client> + Send + Sync>;

static CLIENT_FACTORY: OnceLock<ClientFactory> = OnceLock::new();

/// Provides HTTP clients with this node's TLS settings.
pub fn set_client_factory(factory: impl Fn() -> StorageResult<Client> + Send + Sync + 'static) {
    CLIENT_FACTORY.get_or_init(|| Box::new(factory));
}

/// Adds this node's REST port to its response to `GetConsensusCommit`.
pub fn with_rest_port<T>(mut response: tonic::Response<T>, port: u16) -> tonic::Response<T> {
    response.metadata_mut().insert(PORT_HEADER, port.into());
    response
}

pub struct Peers {
    client: Client,
    channels: ChannelService,
}

impl Peers {
    pub fn new(channels: &ChannelService) -> StorageResult<Self> {
        let factory = CLIENT_FACTORY.get();
        let factory = factory.ok_or_else(|| StorageError::service_error("the REST API has not started yet"))?;
        Ok(Self { client: factory()?, channels: channels.clone() })
    }

    pub fn with_api_key(&self, request: RequestBuilder) -> RequestBuilder {
        match self.channels.api_key.as_deref().or(self.channels.alt_api_key.as_deref()) {
            Some(key) => request.header("api-key", key),
            None => request,
        }
    }

    async fn rest_port(&self, peer: PeerId) -> StorageResult<u16> {
        let response = self.channels.with_qdrant_client(peer, |mut client| async move {
            client.get_consensus_commit(GetConsensusCommitRequest {}).await
        });
        let response = response.boxed().await?;
        let port = response.metadata().get(PORT_HEADER).and_then(|port| port.to_str().ok()?.parse::<u16>().ok());
        port.ok_or_else(|| StorageError::service_error(format!("peer {peer} did not name its REST port: its Qdrant is not patched")))
    }

    /// The URL with this path on `peer`. Each part of the path is escaped.
    async fn url(&self, peer: PeerId, path: &[&str]) -> StorageResult<Url> {
        let invalid = |()| StorageError::service_error(format!("peer {peer} has no valid address"));
        let port = self.rest_port(peer).await?;
        let mut url = self.channels.current_rest_address(peer)?;
        url.set_port(Some(port)).map_err(invalid)?;
        url.path_segments_mut().map_err(invalid)?.clear().extend(path);
        Ok(url)
    }

    pub async fn get(&self, peer: PeerId, path: &[&str]) -> StorageResult<Response> {
        Ok(self.with_api_key(self.client.get(self.url(peer, path).await?)).send().await?)
    }

    pub async fn post(&self, peer: PeerId, path: &[&str], content_type: String, body: reqwest::Body) -> StorageResult<()> {
        let request = self.client.post(self.url(peer, path).await?).header("content-type", content_type).body(body);
        let response = self.with_api_key(request).send().await?;
        match response.status().is_success() {
            true => Ok(()),
            false => Err(StorageError::service_error(format!("peer {peer}: {}", response.text().await?))),
        }
    }

    /// Runs `work`, unless `peer` falls silent first.
    pub async fn while_alive<T>(&self, peer: PeerId, work: impl Future<Output = StorageResult<T>>) -> StorageResult<T> {
        let silent = async {
            let mut heard = tokio::time::Instant::now();
            while heard.elapsed() < SILENCE {
                tokio::time::sleep(PROBE_PERIOD).await;
                if matches!(tokio::time::timeout(ANSWER_TIMEOUT, self.get(peer, &["livez"])).await, Ok(Ok(_))) {
                    heard = tokio::time::Instant::now();
                }
            }
        };
        tokio::select! {
            result = work => result,
            () = silent => Err(StorageError::service_error(format!("peer {peer} has not answered for {SILENCE:?}"))),
        }
    }
}
