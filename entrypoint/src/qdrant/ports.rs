//! Checks that Qdrant can bind its configured ports. If it cannot, Qdrant keeps running without the port and reports
//! that only in its own log.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};

use nix::errno::Errno;

use crate::config::Config;

/// A permanent reason why Qdrant cannot bind a port.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error(
        "{variable}={port}: this user may not listen on a privileged port; use a port from 1024 up, and let the load balancer listen on the low port"
    )]
    Privileged {
        /// The environment variable that sets the port.
        variable: &'static str,
        port: u16,
    },
    #[error(
        "QDRANT__SERVICE__HOST={host}: this machine has no such address ({why}); unset the variable, or use 0.0.0.0 (or :: if IPv6 is enabled)"
    )]
    HostAddressNotLocal { host: IpAddr, why: io::Error },
}

/// Tries to bind each port once. Transient failures, such as a port in use, are ignored.
///
/// # Errors
/// [`PortError`], whose message says how to fix the configuration.
pub(crate) fn check_bindable(config: &Config) -> Result<(), PortError> {
    let qdrant = &config.qdrant;
    for (variable, port) in [
        ("QDRANT__SERVICE__HTTP_PORT", qdrant.http_port),
        ("QDRANT__SERVICE__GRPC_PORT", qdrant.grpc_port),
        ("QDRANT__CLUSTER__P2P__PORT", qdrant.p2p_port),
    ] {
        let at = SocketAddr::new(qdrant.host, port);
        if let Err(why) = TcpListener::bind(at) {
            fail_if_permanent(variable, at, why)?;
        }
    }
    Ok(())
}

fn fail_if_permanent(
    variable: &'static str,
    at: SocketAddr,
    why: io::Error,
) -> Result<(), PortError> {
    match why.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EACCES | Errno::EPERM) => Err(PortError::Privileged {
            variable,
            port: at.port(),
        }),
        Some(Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT) => {
            Err(PortError::HostAddressNotLocal { host: at.ip(), why })
        }
        _ => {
            tracing::debug!("Cannot bind {at} yet: {why}");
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
    fn a_foreign_address_is_refused_and_a_port_in_use_is_not() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        check_bindable(&at("127.0.0.1", port)).unwrap();
        let why = check_bindable(&at("192.0.2.1", port))
            .unwrap_err()
            .to_string();
        assert!(
            why.starts_with("QDRANT__SERVICE__HOST=192.0.2.1: "),
            "{why}"
        );
        assert_eq!(why.lines().count(), 1, "{why}");
        // Tests may run as root, which can bind any port, so simulate the error.
        let low = fail_if_permanent("P", "0.0.0.0:80".parse().unwrap(), Errno::EACCES.into());
        let low = low.unwrap_err().to_string();
        assert!(low.starts_with("P=80: this user may not listen"), "{low}");
    }
}
