//! The startup summary: enabled features, disabled features and useful URLs.

use std::net::{IpAddr, SocketAddr};

use super::{BackupInterval, Config, JobInterval, RepairMode};

impl Config {
    /// Returns the three lines of the startup summary for a task at this address.
    pub fn startup_summary(&self, address: IpAddr) -> [String; 3] {
        let features = [
            (
                self.cluster_size > 1,
                "multiple nodes (ENTRYPOINT_CLUSTER_SIZE)",
            ),
            (
                self.repair_mode == RepairMode::Execute,
                "repairs and restores (ENTRYPOINT_REPAIR)",
            ),
            (
                self.backups != BackupInterval::Off,
                "backups (ENTRYPOINT_BACKUP_INTERVAL)",
            ),
            (
                self.qdrant.api_key.is_some(),
                "API key (QDRANT__SERVICE__API_KEY)",
            ),
            (self.qdrant.tls, "TLS (QDRANT__SERVICE__ENABLE_TLS)"),
            (
                self.canary != JobInterval::Off,
                "canary (ENTRYPOINT_CANARY)",
            ),
        ];
        let list = |desired: bool| {
            let names: Vec<_> = features
                .iter()
                .filter(|(on, _)| *on == desired)
                .map(|(_, name)| *name)
                .collect();
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            }
        };
        let scheme = if self.qdrant.tls { "https" } else { "http" };
        let url = |port| format!("{scheme}://{}", SocketAddr::new(address, port));
        [
            format!("Enabled features: {}", list(true)),
            format!("Disabled features: {}", list(false)),
            format!(
                "Qdrant dashboard: {}/dashboard, status page: {}/",
                url(self.qdrant.http_port),
                url(self.control_port)
            ),
        ]
    }
}
