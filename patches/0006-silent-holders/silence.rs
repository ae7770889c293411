//! Distinguishes a frozen, partitioned or dead peer from one that is merely slow.
//!
//! A peer is unresponsive ("silent") when a cheap health check times out and no other call on the connection has
//! succeeded in that time. Time during which this process was itself frozen does not count.

use std::time::Duration;

use tokio::select;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Uri;

use super::{CHANNEL_TTL, TransportChannelPool};
use crate::grpc::qdrant::HealthCheckRequest;
use crate::grpc::qdrant::qdrant_client::QdrantClient;

/// How long a call runs before the first health check. Most calls finish sooner.
const UNASKED: Duration = Duration::from_millis(300);

/// The health check timeout, the same as upstream's for each attempt of a call.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between successful health checks.
const PAUSE: Duration = Duration::from_secs(1);

/// Elapsed time is measured in steps of this length.
const STEP: Duration = Duration::from_millis(100);

/// A step that takes longer than this means that the process was frozen.
const ASLEEP: Duration = Duration::from_millis(500);

impl TransportChannelPool {
    /// Whether the peer at `uri` responds to a health check.
    ///
    /// Upstream locks the whole pool while it first connects to a peer, so that a dead one blocks all calls. This does not.
    pub async fn is_reachable(&self, uri: &Uri) -> bool {
        let is_connected = self.uri_to_pool.read().await.contains_key(uri);
        if !is_connected {
            let Ok(channels) = self._init_pool_for_uri(uri.clone()).await else {
                return false;
            };
            self.uri_to_pool.write().await.entry(uri.clone()).or_insert(channels);
        }
        let check = self.with_channel(uri, |channel| async move {
            QdrantClient::new(channel).health_check(HealthCheckRequest {}).await
        });
        check.await.is_ok()
    }

    /// Resolves to an error status once the peer at `uri` is unresponsive, and stays pending while it responds.
    ///
    /// Race it against a call. It also stays pending without a connection, because the call reports that itself.
    pub async fn silence(&self, uri: &Uri) -> Status {
        sleep(UNASKED).await;
        loop {
            // Get the channel outside the timeout, because this can block on connections to other peers.
            let Some(Ok(channel)) = self.get_pooled_channel(uri).await else {
                sleep(STEP).await;
                continue;
            };
            let mut client = QdrantClient::new(channel.item().clone());
            select! {
                biased;
                answer = client.health_check(HealthCheckRequest {}) => match answer {
                    Ok(_) => {
                        channel.report_success();
                        drop(channel);
                        sleep(PAUSE).await;
                    }
                    Err(_broken) => sleep(STEP).await,
                },
                () = awake(HEALTH_TIMEOUT) => {
                    let unheard = channel.last_success_age();
                    if unheard < HEALTH_TIMEOUT {
                        continue;
                    }
                    // Drop the connection, as after any failed attempt: reconnecting is faster than waiting for it to
                    // recover.
                    if unheard > CHANNEL_TTL {
                        self.drop_channel(uri, channel).await;
                    }
                    return Status::deadline_exceeded(format!(
                        "{uri} has not responded for {} ms",
                        HEALTH_TIMEOUT.as_millis(),
                    ));
                }
            }
        }
    }
}

/// Completes when this process has run for `time` without being frozen.
///
/// In a process that was frozen or starved of CPU, a plain timeout would expire before the process reads responses that
/// have already arrived.
async fn awake(time: Duration) {
    let mut left = time;
    while !left.is_zero() {
        let began = Instant::now();
        sleep(left.min(STEP)).await;
        let lasted = began.elapsed();
        left = if lasted > ASLEEP {
            time
        } else {
            left.saturating_sub(lasted)
        };
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;
    use tokio::time::timeout;
    use tonic::transport::Server;
    use tonic::{Code, Request, Response};

    use super::super::{DEFAULT_CONNECT_TIMEOUT, DEFAULT_GRPC_TIMEOUT};
    use super::*;
    use crate::grpc::qdrant::HealthCheckReply;
    use crate::grpc::qdrant::qdrant_server::{Qdrant, QdrantServer};

    /// A peer that responds to the first `answers` health checks and then hangs. It counts all checks.
    #[derive(Clone)]
    struct Peer {
        answers: usize,
        asked: Arc<AtomicUsize>,
    }

    #[tonic::async_trait]
    impl Qdrant for Peer {
        async fn health_check(
            &self,
            _: Request<HealthCheckRequest>,
        ) -> Result<Response<HealthCheckReply>, Status> {
            if self.asked.fetch_add(1, Ordering::SeqCst) >= self.answers {
                std::future::pending::<()>().await;
            }
            Ok(Response::new(HealthCheckReply::default()))
        }
    }

    fn uri(of: SocketAddr) -> Uri {
        format!("http://{of}").parse().unwrap()
    }

    /// Starts a peer, and returns its address and its counter of health checks.
    async fn peer(answers: usize) -> (Uri, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = uri(listener.local_addr().unwrap());
        let asked = Arc::new(AtomicUsize::new(0));
        let peer = Peer {
            answers,
            asked: asked.clone(),
        };
        let incoming = tonic::transport::server::TcpIncoming::from(listener);
        tokio::spawn(
            Server::builder()
                .add_service(QdrantServer::new(peer))
                .serve_with_incoming(incoming),
        );
        (uri, asked)
    }

    /// A pool with a single connection, so that all calls share it.
    async fn pool_with(uri: &Uri) -> TransportChannelPool {
        let pool =
            TransportChannelPool::new(DEFAULT_GRPC_TIMEOUT, DEFAULT_CONNECT_TIMEOUT, 1, None, None);
        pool.get_or_create_pooled_channel(uri).await.unwrap();
        pool
    }

    #[tokio::test]
    async fn a_peer_that_answers_is_not_silent_until_it_stops() {
        let (uri, asked) = peer(2).await;
        let pool = pool_with(&uri).await;
        let began = Instant::now();
        let silence = timeout(Duration::from_secs(20), pool.silence(&uri))
            .await
            .expect("it stops after two answers");
        assert_eq!(silence.code(), Code::DeadlineExceeded);
        assert_eq!(asked.load(Ordering::SeqCst), 3);
        assert!(began.elapsed() >= UNASKED + 2 * PAUSE + HEALTH_TIMEOUT);
    }

    #[tokio::test]
    async fn a_frozen_peer_is_silent_in_less_than_three_seconds() {
        // The kernel accepts connections even for a frozen process.
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = uri(frozen.local_addr().unwrap());
        let pool = pool_with(&uri).await;
        let silence = timeout(Duration::from_secs(3), pool.silence(&uri)).await;
        assert_eq!(silence.unwrap().code(), Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn a_check_of_a_dead_peer_delays_no_other() {
        // Once the backlog is full, connection attempts get no response.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let dead = socket.listen(0).unwrap();
        let address = dead.local_addr().unwrap();
        let _queued = tokio::net::TcpStream::connect(address).await.unwrap();
        let (dead, (live, _)) = (uri(address), peer(1).await);
        let pool = TransportChannelPool::default();
        select! {
            biased;
            _ = pool.is_reachable(&dead) => panic!("the live peer had to wait"),
            reachable = pool.is_reachable(&live) => assert!(reachable),
        }
    }

    #[tokio::test]
    async fn success_of_others_is_an_answer() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = uri(frozen.local_addr().unwrap());
        let pool = pool_with(&uri).await;
        // Other calls keep succeeding for longer than one health check timeout.
        let others = async {
            let began = Instant::now();
            while began.elapsed() < 2 * HEALTH_TIMEOUT {
                let channel = pool.get_pooled_channel(&uri).await.unwrap().unwrap();
                channel.report_success();
                sleep(STEP).await;
            }
        };
        select! {
            silence = pool.silence(&uri) => panic!("{silence}"),
            () = others => {}
        }
    }

    #[tokio::test]
    async fn what_this_process_slept_through_does_not_count() {
        let time = 4 * STEP;
        let frozen = 2 * ASLEEP;
        let began = Instant::now();
        tokio::join!(awake(time), async {
            // Block the whole runtime to simulate a frozen process.
            std::thread::sleep(frozen);
        });
        assert!(began.elapsed() >= frozen + time, "{:?}", began.elapsed());
    }
}
