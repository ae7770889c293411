//! A listener that accepts both TLS and plain HTTP on one port, transparently to the server. Load balancer health
//! checks use plain HTTP, as do tasks that started before TLS was enabled.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// The first byte of a TLS connection: the handshake record type (RFC 8446, 5.1). No HTTP method starts with it.
const HANDSHAKE: u8 = 22;
/// How long a new connection may take to send its first byte and complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of established connections queued for `accept`.
const BACKLOG: usize = 64;

/// A TLS or plain TCP connection.
pub(crate) trait MaybeTlsStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> MaybeTlsStream for T {}

/// An axum listener that detects TLS from each connection's first byte.
pub(crate) struct TlsDetectingListener {
    ready: mpsc::Receiver<(Box<dyn MaybeTlsStream>, SocketAddr)>,
    at: SocketAddr,
}

impl TlsDetectingListener {
    /// Takes over `listener`.
    ///
    /// # Errors
    /// Fails if the listener's local address cannot be determined.
    pub(crate) fn new(mut listener: TcpListener, tls: Arc<ServerConfig>) -> io::Result<Self> {
        let at = TcpListener::local_addr(&listener)?;
        let (sender, ready) = mpsc::channel(BACKLOG);
        let tls = TlsAcceptor::from(tls);
        tokio::spawn(async move {
            while !sender.is_closed() {
                let (stream, from) = Listener::accept(&mut listener).await;
                let (sender, tls) = (sender.clone(), tls.clone());
                tokio::spawn(async move {
                    match timeout(HANDSHAKE_TIMEOUT, negotiate(stream, tls)).await {
                        // Sending fails only during shutdown, when the receiver is gone.
                        Ok(Ok(stream)) => drop(sender.send((stream, from)).await),
                        Ok(Err(why)) => tracing::debug!("TLS handshake with {from} failed: {why}"),
                        Err(_) => tracing::debug!(
                            "Connection from {from} timed out before its first request"
                        ),
                    }
                });
            }
        });
        Ok(Self { ready, at })
    }
}

async fn negotiate(stream: TcpStream, tls: TlsAcceptor) -> io::Result<Box<dyn MaybeTlsStream>> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        1 if first == [HANDSHAKE] => Ok(Box::new(tls.accept(stream).await?)),
        _ => Ok(Box::new(stream)),
    }
}

impl Listener for TlsDetectingListener {
    type Io = Box<dyn MaybeTlsStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // Unreachable in practice: the accept task holds a sender for as long as this receiver exists.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }
}
