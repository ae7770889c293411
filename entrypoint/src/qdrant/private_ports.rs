//! Allocates private ports that hide Qdrant from its clients, or from both clients and peers.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};

/// Three free ports on loopback, which isolate Qdrant from both clients and peers.
pub(super) struct IsolatedPorts {
    pub(super) http: u16,
    grpc: u16,
    p2p: u16,
}

impl IsolatedPorts {
    pub(super) fn find() -> std::io::Result<Self> {
        // Keep all listeners open until the last is bound, so that the ports differ.
        let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let (http, grpc, p2p) = (bind()?, bind()?, bind()?);
        Ok(Self {
            http: http.local_addr()?.port(),
            grpc: grpc.local_addr()?.port(),
            p2p: p2p.local_addr()?.port(),
        })
    }

    /// The URI of a peer that listens on these ports.
    pub(super) fn uri(&self) -> String {
        format!("http://{}:{}", Ipv4Addr::LOCALHOST, self.p2p)
    }

    /// Returns the variables that override the user's settings. The API keys are replaced too, because the task's other
    /// containers share loopback and may know the user's keys.
    pub(super) fn env(&self, key: &str) -> Vec<(OsString, OsString)> {
        let pairs = [
            ("QDRANT__SERVICE__HOST", Ipv4Addr::LOCALHOST.to_string()),
            ("QDRANT__SERVICE__HTTP_PORT", self.http.to_string()),
            ("QDRANT__SERVICE__GRPC_PORT", self.grpc.to_string()),
            ("QDRANT__CLUSTER__P2P__PORT", self.p2p.to_string()),
            ("QDRANT__SERVICE__API_KEY", key.to_owned()),
            ("QDRANT__SERVICE__ALT_API_KEY", key.to_owned()),
            ("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "true".to_owned()),
            ("QDRANT__SERVICE__ENABLE_TLS", "false".to_owned()),
        ];
        let pairs = pairs.into_iter();
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }
}

/// Two free ports that replace the client ports, so that only peers can still find Qdrant.
pub(super) struct HiddenClientPorts {
    pub(super) http: u16,
    grpc: u16,
}

impl HiddenClientPorts {
    pub(super) fn find() -> std::io::Result<Self> {
        // Bind all interfaces: Qdrant uses one listen address for peers and clients, and peers cannot reach loopback.
        let bind = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0));
        let (http, grpc) = (bind()?, bind()?);
        Ok(Self {
            http: http.local_addr()?.port(),
            grpc: grpc.local_addr()?.port(),
        })
    }

    /// Returns the variables that override the ports. The API keys stay, because peers may authenticate with them.
    pub(super) fn env(&self) -> Vec<(OsString, OsString)> {
        let pairs = [
            ("QDRANT__SERVICE__HTTP_PORT", self.http.to_string()),
            ("QDRANT__SERVICE__GRPC_PORT", self.grpc.to_string()),
        ];
        let pairs = pairs.into_iter();
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_differ_and_the_users_api_keys_are_replaced() {
        let isolated = IsolatedPorts::find().unwrap();
        let ports = std::collections::BTreeSet::from([isolated.http, isolated.grpc, isolated.p2p]);
        assert_eq!(ports.len(), 3);
        let env = isolated.env("secret");
        for name in ["QDRANT__SERVICE__API_KEY", "QDRANT__SERVICE__ALT_API_KEY"] {
            let set = env.iter().find(|(key, _)| key == name).unwrap();
            assert_eq!(set.1, "secret");
        }
    }
}
