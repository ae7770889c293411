//! Derives the planner's settings from the configuration.

use std::time::Duration;

use planner::settings::Settings;

use crate::config::{Config, QuorumRecoveryMode, RestoreMode};
use crate::platform::identity::Identity;

/// Builds the controller's settings. Those without a configuration variable keep their defaults.
pub(super) fn controller_settings(
    config: &Config,
) -> planner::repair::settings::ControllerSettings {
    let defaults = planner::repair::settings::ControllerSettings::default();
    let grpc_timeout = Duration::from_millis(config.qdrant.grpc_timeout_ms.unwrap_or(0).into());
    planner::repair::settings::ControllerSettings {
        // Qdrant makes up to nine attempts to send one batch.
        transfer_stall_timeout: defaults.transfer_stall_timeout.max(grpc_timeout * 10),
        max_peer_status_age: config.heartbeat,
        dead_timeout: config.dead_timeout,
        lost_replica_timeout: config.lost_copy_timeout,
        loss_timeout: config.loss_timeout,
        replacement_task_wait: config.replacement_wait,
        drained_task_stop_timeout: config.release_timeout,
        // The desired count from ECS expires after three poll intervals.
        surplus_task_drain_delay: config.ecs_poll * 3,
        // A reachable task responds at least once per heartbeat.
        unseen_task_timeout: config.heartbeat * 5,
        max_incoming_transfers: config.qdrant.incoming_transfers,
        max_outgoing_transfers: config.qdrant.outgoing_transfers,
        min_replication_factor: config.min_replication_factor.enforced(),
        ..defaults
    }
}

pub(super) fn membership_settings(config: &Config, identity: &Identity) -> Settings {
    Settings {
        task: identity.task.as_str().into(),
        address: identity.address,
        service: identity.service.clone(),
        stack: config.stack.as_ref().map(|stack| stack.as_str().to_owned()),
        take_over_foreign_store: config.adopt_store.is_some(),
        initial_cluster_size: usize::try_from(config.ready_peers).unwrap_or(usize::MAX),
        heartbeat_interval: config.heartbeat,
        max_iteration_gap: config.heartbeat * 2
            + config.store_timeout
            + config.dns_timeout
            + config.probe_timeout,
        suspect_removal_after_freeze: freeze_threshold(config),
        claim_timeout: config.claim_timeout,
        generation_loss_timeout: config.loss_timeout,
        dead_timeout: config.dead_timeout,
        dns_settle_time: config.dns_settle,
        auto_quorum_recovery: config.quorum_recovery == QuorumRecoveryMode::Auto,
        auto_restore: config.restore == RestoreMode::Auto,
    }
}

/// The shortest process freeze after which the cluster may have removed this peer.
pub(crate) fn freeze_threshold(config: &Config) -> Duration {
    config.dead_timeout / 2
}
