//! Can Qdrant listen where it is told to? When it cannot, its process goes on without the port, and says so in
//! its own log only.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};

use nix::errno::Errno;

use crate::config::Config;

/// Why Qdrant can never listen there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    /// Low ports are for root here.
    #[error(
        "{variable}={port}: this user may not listen on a port that low; give one from 1024, and the usual port to the load balancer"
    )]
    Privileged {
        /// What says the port.
        variable: &'static str,
        /// It.
        port: u16,
    },
    /// The machine has no such address.
    #[error(
        "QDRANT__SERVICE__HOST={host}: this machine has no such address ({why}); remove it, or give 0.0.0.0, or :: where IPv6 is on"
    )]
    NoAddress {
        /// The address.
        host: IpAddr,
        /// As the system put it.
        why: io::Error,
    },
}

/// Tries each port once. Whatever may pass is left to Qdrant.
///
/// # Errors
/// [`PortError`], one line with what to do.
pub(crate) fn check(config: &Config) -> Result<(), PortError> {
    let qdrant = &config.qdrant;
    for (variable, port) in [
        ("QDRANT__SERVICE__HTTP_PORT", qdrant.http_port),
        ("QDRANT__SERVICE__GRPC_PORT", qdrant.grpc_port),
        ("QDRANT__CLUSTER__P2P__PORT", qdrant.p2p_port),
    ] {
        let at = SocketAddr::new(qdrant.host, port);
        if let Err(why) = TcpListener::bind(at) {
            judge(variable, at, why)?;
        }
    }
    Ok(())
}

/// Whether it stays as it is.
fn judge(variable: &'static str, at: SocketAddr, why: io::Error) -> Result<(), PortError> {
    match why.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EACCES | Errno::EPERM) => Err(PortError::Privileged {
            variable,
            port: at.port(),
        }),
        Some(Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT) => {
            Err(PortError::NoAddress { host: at.ip(), why })
        }
        _ => {
            tracing::debug!("{at} is not free yet: {why}");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn at(host: &str, port: u16) -> Config {
        let port = port.to_string();
        let env = BTreeMap::from([
            ("QDRANT__SERVICE__HOST", host),
            ("QDRANT__SERVICE__HTTP_PORT", &port),
        ]);
        Config::from_env(&env).unwrap()
    }

    #[test]
    fn an_address_of_somebody_else_is_refused_and_a_port_in_use_is_not() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        check(&at("127.0.0.1", port)).unwrap();
        let why = check(&at("192.0.2.1", port)).unwrap_err().to_string();
        assert!(
            why.starts_with("QDRANT__SERVICE__HOST=192.0.2.1: "),
            "{why}"
        );
        assert_eq!(why.lines().count(), 1, "{why}");
        // Tests may run as root, who may listen anywhere.
        let low = judge("P", "0.0.0.0:80".parse().unwrap(), Errno::EACCES.into());
        let low = low.unwrap_err().to_string();
        assert!(low.starts_with("P=80: this user may not listen"), "{low}");
    }
}
