//! Declares every metric with its name, type, scope and description. Only metrics on this list are exported, and
//! `docs/metrics.md` is generated from it. A name is never reused for a different metric.
//!
//! Metrics that Qdrant Cloud has on `/sys_metrics` keep their name and meaning, so that its dashboards work. Some of
//! them end in `_total` but are not counters. Those are declared untyped, because `promtool` rejects a gauge with
//! such a name.

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricType {
    /// A value that can rise and fall.
    Gauge,
    /// A value that only rises, until the process restarts.
    Counter,
    /// A gauge that Qdrant exports under a counter-style name.
    Untyped,
}

impl MetricType {
    /// The type's name in the Prometheus text format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gauge => "gauge",
            Self::Counter => "counter",
            Self::Untyped => "untyped",
        }
    }
}

/// Which tasks export a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportedBy {
    /// Every task exports the metric about itself.
    EveryTask,
    /// Every member exports the metric from its own view of the cluster.
    EveryMember,
    /// Only the leader exports the metric, for the whole cluster.
    Controller,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudWatchUnit {
    /// A dimensionless number.
    Count,
    Bytes,
    Seconds,
}

impl CloudWatchUnit {
    /// The unit's name in CloudWatch.
    pub fn name(self) -> &'static str {
        match self {
            Self::Count => "Count",
            Self::Bytes => "Bytes",
            Self::Seconds => "Seconds",
        }
    }
}

/// The declaration of a metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Metric {
    /// The name in Prometheus and CloudWatch.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: MetricType,
    pub exported_by: ExportedBy,
    /// The CloudWatch unit, or `None` if the metric is not sent to CloudWatch.
    pub cloudwatch_unit: Option<CloudWatchUnit>,
    /// The description for the `# HELP` line and the documentation.
    pub help: &'static str,
}

macro_rules! unit {
    () => {
        None
    };
    ($unit:ident) => {
        Some(CloudWatchUnit::$unit)
    };
}

macro_rules! metrics {
    ($($name:ident = $text:literal $kind:ident $scope:ident [$($unit:ident)?] $help:literal;)*) => {
        $(
            #[doc = $help]
            pub static $name: Metric = Metric {
                name: $text,
                kind: MetricType::$kind,
                exported_by: ExportedBy::$scope,
                cloudwatch_unit: unit!($($unit)?),
                help: $help,
            };
        )*

        /// All metrics, in documentation order.
        pub static ALL: &[&Metric] = &[$(&$name),*];
    };
}

metrics! {
    READY = "entrypoint_ready" Gauge EveryTask [Count]
        "1 while /readyz returns 200";
    VERDICT = "entrypoint_verdict" Gauge EveryTask []
        "The verdict on the whole cluster, labelled with its state: 0 ok, 1 warning, 2 critical, 3 unknown";
    ALARMS = "entrypoint_alarms" Gauge EveryTask [Count]
        "Number of active alarms, including warnings";
    ALARM = "entrypoint_alarm" Gauge EveryTask []
        "1 for each active alarm, labelled with its name in the runbook";
    INFO = "entrypoint_info" Gauge EveryTask []
        "Always 1, labelled with the entrypoint version, the Qdrant version and the zone";
    LOST_LOG_LINES = "entrypoint_lost_log_lines_total" Counter EveryTask []
        "Log lines dropped because standard output was blocked";
    EVENTS = "entrypoint_events_total" Counter EveryTask []
        "Log lines per event (docs/events.md) since this process started";
    QDRANT_RESTARTS = "entrypoint_qdrant_restarts_total" Counter EveryTask []
        "Restarts of Qdrant after an unexpected exit";
    OOM_KILLS = "entrypoint_oom_kills_total" Counter EveryTask []
        "Processes in this container killed by the kernel's OOM killer";
    MEMORY_LIMIT = "entrypoint_memory_limit_bytes" Gauge EveryTask [Bytes]
        "Memory limit of this container";
    DISK_SIZE = "entrypoint_disk_size_bytes" Gauge EveryTask []
        "Size of the file system that holds Qdrant's data (storage), its temporary files, or the backups (repository)";
    DISK_FREE = "entrypoint_disk_free_bytes" Gauge EveryTask []
        "Free space on the file system that holds Qdrant's data, its temporary files, or the backups";
    DESCRIPTORS_LIMIT = "entrypoint_file_descriptors_limit" Gauge EveryTask []
        "Qdrant's limit on open files and sockets";
    STORE_WRITE = "entrypoint_store_write_seconds" Gauge EveryTask [Seconds]
        "Latency of the last heartbeat write to the store";
    DNS_ADDRESSES = "entrypoint_dns_addresses" Gauge EveryTask []
        "Number of addresses in the last DNS answer";
    DNS_FAILS = "entrypoint_dns_fails" Gauge EveryTask []
        "1 while DNS lookups fail";
    BACKUP_READ = "entrypoint_backup_read_bytes_total" Counter EveryTask []
        "Bytes that this task has read from Qdrant for backups to the restic repository";
    BACKUP_ADDED = "entrypoint_backup_added_bytes_total" Counter EveryTask []
        "Bytes that this task has added to the restic repository";

    NODES = "entrypoint_nodes" Gauge EveryMember []
        "Raft peers including this one, by state: alive, hung (the task responds but its Qdrant does not), unsure (unreachable but not confirmed dead), dead";
    NODES_SILENT = "entrypoint_nodes_silent" Gauge EveryMember [Count]
        "Raft peers that are hung, unreachable or dead";
    VOTERS = "entrypoint_voters" Gauge EveryMember []
        "Peers known to be Raft voters";
    LEADS = "entrypoint_leads" Gauge EveryMember []
        "1 if this task's Qdrant considers itself the Raft leader";
    LEADER_KNOWN = "entrypoint_leader_known" Gauge EveryMember []
        "1 while this task's Qdrant knows the Raft leader";
    COMMIT_AGE = "entrypoint_last_commit_age_seconds" Gauge EveryMember []
        "Time since this task's Qdrant last saw a Raft commit; it also grows in an idle cluster";
    FAILING_NODES = "entrypoint_failing_nodes" Gauge EveryMember []
        "Peers to which this task's Qdrant failed to send its last Raft message";
    GENERATION = "entrypoint_generation" Gauge EveryMember []
        "Number of the cluster generation that this task belongs to";

    DEAD = "entrypoint_nodes_dead_total" Counter Controller []
        "Peers declared dead while this task was the leader";
    REMOVED = "entrypoint_nodes_removed_total" Counter Controller []
        "Dead peers removed from Raft while this task was the leader";
    JOINED = "entrypoint_joined_total" Counter EveryTask []
        "Number of times that this task's Qdrant has joined a cluster since this process started";
    SHARDS = "entrypoint_shards" Gauge Controller []
        "Shards in all collections whose state could be read";
    SHARDS_COMPLETE = "entrypoint_shards_complete" Gauge Controller []
        "Shards whose desired replicas are all Active on reachable nodes";
    SHARDS_INCOMPLETE = "entrypoint_shards_incomplete" Gauge Controller [Count]
        "Under-replicated shards";
    SHARDS_ONE_COPY = "entrypoint_shards_one_copy" Gauge Controller []
        "Under-replicated shards with only one live replica";
    SHARDS_ZONE_SHORT = "entrypoint_shards_zone_short" Gauge Controller []
        "Shards that have at least two more replicas in one zone than in another";
    SHARDS_UNAVAILABLE = "entrypoint_shards_unavailable" Gauge Controller [Count]
        "Shards with no Active replica on a reachable node";
    SHARDS_LOST = "entrypoint_shards_lost" Gauge Controller []
        "Unavailable shards that are recorded as lost";
    SHARDS_DIVERGED = "entrypoint_shards_diverged" Gauge Controller []
        "Shards whose Active replicas differ in their logical clocks or points";
    COMPARISON_AGE = "entrypoint_shard_comparison_age_seconds" Gauge Controller []
        "Time since the last full content comparison of a replicated shard, by collection and shard; until this leader completes one, the time since it first saw the shard";
    COMPARED_POINTS = "entrypoint_compared_points_total" Counter Controller []
        "Points compared between replicas while this task was the leader";
    COPIES_WANTED = "entrypoint_copies_wanted" Gauge Controller []
        "Desired number of replicas over all shards, according to the replication factors";
    COPIES_ACTIVE = "entrypoint_copies_active" Gauge Controller []
        "Active replicas on reachable nodes";
    TRANSFERS = "entrypoint_transfers" Gauge Controller []
        "Shard transfers in progress";
    REPAIR_AGE = "entrypoint_repair_running_seconds" Gauge Controller [Seconds]
        "How long the cluster has been under-replicated; 0 if it is not";
    REPAIR_LAST = "entrypoint_repair_last_seconds" Gauge Controller []
        "Duration of the last period of under-replication";
    PAUSED = "entrypoint_paused" Gauge Controller []
        "1 while repairs and backups are paused";
    RESTORING = "entrypoint_restoring" Gauge Controller []
        "1 while a restore is running or waiting";
    RESTORE_COLLECTIONS = "entrypoint_restore_collections" Gauge Controller []
        "Collections in the current restore, by state: done (restored), left (remaining)";

    SET_AGE = "entrypoint_set_age_seconds" Gauge Controller [Seconds]
        "Time since the start of the latest complete backup";
    RECOVERABLE_AGE = "entrypoint_recoverable_age_seconds" Gauge Controller [Seconds]
        "Age of the newest state that backups and the write log are known to give, checked every minute";
    SET_BYTES = "entrypoint_set_bytes" Gauge Controller []
        "Size of the latest automatic backup";
    SET_SECONDS = "entrypoint_set_duration_seconds" Gauge Controller []
        "Duration of the latest automatic backup";
    SET_MISSING = "entrypoint_set_missing_collections" Gauge Controller []
        "Incomplete collections in the latest automatic backup";
    SETS_MISSED = "entrypoint_sets_missed_total" Counter Controller []
        "Scheduled backups missed while this task was the leader";
    PROOF_SET_AGE = "entrypoint_proof_set_age_seconds" Gauge Controller []
        "Age of the latest backup that is fully verified at this level (l0 checksums, l1 archive structure, l2 test restore)";
    PROOF_AGE = "entrypoint_proof_age_seconds" Gauge Controller []
        "Time since a backup file last passed verification at this level";
    SETS_BAD = "entrypoint_sets_bad" Gauge Controller [Count]
        "Backups with a file that failed verification";

    CANARY_OK = "entrypoint_canary_ok" Gauge Controller [Count]
        "1 if the last canary run passed on every node, otherwise 0";
    CANARY_AGE = "entrypoint_canary_age_seconds" Gauge Controller []
        "Time since the last canary run started";
    CANARY_SECONDS = "entrypoint_canary_duration_seconds" Gauge Controller [Seconds]
        "Duration of the last canary run";
    CANARY_STEP = "entrypoint_canary_step_seconds" Gauge Controller []
        "Duration of each step of the last canary run, on the slowest node";

    APP_INFO = "app_info" Gauge EveryTask []
        "Always 1, labelled with the Qdrant version";
    RECOVERY_MODE = "app_status_recovery_mode" Gauge EveryTask []
        "1 while Qdrant runs in recovery mode";
    COLLECTIONS = "collections_total" Untyped EveryTask []
        "Number of collections, as reported by this task's Qdrant";
    VECTORS = "collections_vector_total" Untyped EveryTask []
        "Number of vectors in all collections, as reported by this task's Qdrant";
    CLUSTER_ENABLED = "cluster_enabled" Gauge EveryTask []
        "Always 1, because every task runs in distributed mode";
    CLUSTER_PEERS = "cluster_peers_total" Untyped EveryMember []
        "Number of peers that this task's Qdrant lists";
    CLUSTER_PENDING = "cluster_pending_operations_total" Untyped EveryMember []
        "Raft entries that are committed but not yet applied on this node";
    CLUSTER_TERM = "cluster_term" Gauge EveryMember []
        "Current Raft term";
    CLUSTER_COMMIT = "cluster_commit" Gauge EveryMember []
        "Raft commit index on this node";
    CLUSTER_VOTER = "cluster_voter" Gauge EveryMember []
        "1 while this task's Qdrant is a Raft voter";
    CPU = "container_cpu_usage_seconds_total" Counter EveryTask []
        "CPU time used by this container";
    CPU_PERIODS = "container_cpu_cfs_periods_total" Counter EveryTask []
        "Elapsed CPU quota periods";
    CPU_THROTTLED = "container_cpu_cfs_throttled_periods_total" Counter EveryTask []
        "CPU quota periods in which this container was throttled";
    CPU_HELD_BACK = "container_cpu_cfs_throttled_seconds_total" Counter EveryTask []
        "Total time for which this container was throttled";
    DESCRIPTORS = "container_file_descriptors" Gauge EveryTask []
        "Files and sockets that Qdrant has open";
    MEMORY_CACHE = "container_memory_cache" Gauge EveryTask []
        "Bytes in the page cache";
    MEMORY_MAPPED = "container_memory_mapped_file" Gauge EveryTask []
        "Bytes of memory-mapped files";
    MEMORY_RSS = "container_memory_rss" Gauge EveryTask [Bytes]
        "Bytes of anonymous memory, which counts towards an OOM kill";
    MEMORY_WORKING_SET = "container_memory_working_set_bytes" Gauge EveryTask []
        "Memory in use, excluding inactive page cache";
    RSS_ANON = "qdrant_node_rssanon_bytes" Gauge EveryTask []
        "Anonymous memory of the Qdrant process";
    RECEIVED = "container_network_receive_bytes_total" Counter EveryTask []
        "Bytes received over the network";
    SENT = "container_network_transmit_bytes_total" Counter EveryTask []
        "Bytes sent over the network";
    VOLUME_SIZE = "kubelet_volume_stats_capacity_bytes" Gauge EveryTask []
        "Size of Qdrant's data disk";
    VOLUME_USED = "kubelet_volume_stats_used_bytes" Gauge EveryTask []
        "Used space on Qdrant's data disk";
    VOLUME_FREE = "kubelet_volume_stats_available_bytes" Gauge EveryTask [Bytes]
        "Available space on Qdrant's data disk";
    VOLUME_INODES = "kubelet_volume_stats_inodes" Gauge EveryTask []
        "Total inodes on Qdrant's data disk";
    VOLUME_INODES_USED = "kubelet_volume_stats_inodes_used" Gauge EveryTask []
        "Used inodes on Qdrant's data disk";
    LIMITS = "kube_pod_container_resource_limits" Gauge EveryTask []
        "Resource limits of this task (resource memory, unit byte)";
    POD_READY = "kube_pod_status_ready" Gauge EveryTask []
        "Same as entrypoint_ready, by condition (true, false)";
    POD_RESTARTS = "kube_pod_container_status_restarts_total" Counter EveryTask []
        "Same as entrypoint_qdrant_restarts_total, because the container itself is never restarted";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_help_fits_a_table() {
        let names: BTreeSet<_> = ALL.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), ALL.len());
        for metric in ALL {
            assert!(!metric.help.contains(['|', '\n', '\\']), "{}", metric.name);
            assert!(!metric.help.ends_with('.'), "{}", metric.name);
        }
    }
}
