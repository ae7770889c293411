//! A port that takes TLS and plain HTTP: health checks of a load balancer, and tasks from before a cluster had TLS, ask
//! without. Owns how the two are told apart; whoever answers sees no difference.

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

/// The first byte of a connection with TLS (RFC 8446, section 5.1: a record that is a handshake). No method of HTTP
/// begins with it.
const HANDSHAKE: u8 = 22;
/// How long a new connection may say nothing, or take for its handshake.
const PATIENCE: Duration = Duration::from_secs(10);
/// Connections that are ready and not yet taken.
const WAITING: usize = 64;

/// A connection of either kind.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The port.
pub(crate) struct Port {
    ready: mpsc::Receiver<(Box<dyn Stream>, SocketAddr)>,
    at: SocketAddr,
}

impl Port {
    /// Takes over `listener`.
    ///
    /// # Errors
    /// The system does not say where it listens.
    pub(crate) fn new(mut listener: TcpListener, tls: Arc<ServerConfig>) -> io::Result<Self> {
        let at = TcpListener::local_addr(&listener)?;
        let (sender, ready) = mpsc::channel(WAITING);
        let tls = TlsAcceptor::from(tls);
        tokio::spawn(async move {
            while !sender.is_closed() {
                let (stream, from) = Listener::accept(&mut listener).await;
                let (sender, tls) = (sender.clone(), tls.clone());
                tokio::spawn(async move {
                    match timeout(PATIENCE, greet(stream, tls)).await {
                        // Nobody takes it any more when the program ends.
                        Ok(Ok(stream)) => drop(sender.send((stream, from)).await),
                        Ok(Err(why)) => tracing::debug!("{from} was not understood: {why}"),
                        Err(_) => tracing::debug!("{from} has said nothing"),
                    }
                });
            }
        });
        Ok(Self { ready, at })
    }
}

async fn greet(stream: TcpStream, tls: TlsAcceptor) -> io::Result<Box<dyn Stream>> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        1 if first == [HANDSHAKE] => Ok(Box::new(tls.accept(stream).await?)),
        _ => Ok(Box::new(stream)),
    }
}

impl Listener for Port {
    type Io = Box<dyn Stream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // Not as long as the task that sends lives, and that is as long as this value.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }
}
