//! The catalog of alarms: each one's name, trigger condition, impact and first response.
//!
//! The runbook's alarm reference, the Prometheus rules, the CloudWatch alarms in the templates, `entrypoint status`
//! and the status page are all generated from this list. A name is never reused with another meaning.

pub mod conditions;
pub(crate) mod headline;
pub mod optimizers;
pub mod stalls;

use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::records::backup::ids::BackupId;

/// How urgently an operator must respond.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Respond now: data or availability is at risk, or the cluster cannot proceed without an operator.
    #[display("critical")]
    Critical,
    /// Respond during working hours: the problem resolves itself, or there is still time.
    #[display("warning")]
    Warning,
}

/// The documentation of one alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct AlarmDefinition {
    /// The stable name used in logs, metrics and CloudWatch.
    pub name: &'static str,
    /// How urgently an operator must respond.
    pub severity: Severity,
    /// The condition that raises the alarm.
    pub condition: &'static str,
    /// The impact on data and clients.
    #[serde(rename = "meaning")]
    pub impact: &'static str,
    /// The operator's first step.
    #[serde(rename = "action")]
    pub operator_action: &'static str,
}

macro_rules! alarms {
    ($($name:ident = $text:literal, $severity:ident, $condition:literal, $meaning:literal, $action:literal;)*) => {
        /// Identifies an alarm in the catalog.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum AlarmName {
            $(
                #[doc = $condition]
                #[serde(rename = $text)]
                $name,
            )*
        }

        impl AlarmName {
            /// Every alarm, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the alarm's documentation.
            pub const fn entry(self) -> AlarmDefinition {
                match self {
                    $(Self::$name => AlarmDefinition {
                        name: $text,
                        severity: Severity::$severity,
                        condition: $condition,
                        impact: $meaning,
                        operator_action: $action,
                    },)*
                }
            }
        }
    };
}

alarms! {
    ShardLost = "shard_lost", Critical,
        "All replicas of a shard were on permanently failed nodes.",
        "Requests that need the shard fail until it is restored. The other shards keep serving.",
        "Check that it is being restored. If not, run `entrypoint restore --collection NAME`, or delete the collection or its shard key.";
    ShardUnavailable = "shard_unavailable", Critical,
        "No reachable node has had an Active replica of a shard for two minutes.",
        "Reads and writes on the shard fail. Its data may return when its nodes do.",
        "Check the tasks that held a replica. Do not stop them: their disks may hold the last replica.";
    AddressOccupied = "address_occupied", Warning,
        "For two minutes, a new node has had the same IP address as a dead node that held a shard's only replica.",
        "Qdrant does not let a node join at the address of a node that still holds replicas.",
        "Stop the new task so that its replacement gets another address, or wait for ENTRYPOINT_LOST_COPY_TIMEOUT, after which the replica is declared lost.";
    QuorumLost = "quorum_lost", Critical,
        "Raft cannot commit, usually for a lack of reachable nodes.",
        "Writes fail, collections cannot be changed and no repairs run. Reads of available shards continue.",
        "Bring the missing nodes back if you can. The verdict states when quorum recovery begins, or what blocks it.";
    QuorumRecovery = "quorum_recovery", Warning,
        "Quorum was lost, and the surviving nodes are forming a new generation with their data.",
        "The cluster recovers within seconds. The latest changes to collections, aliases and indexes may be missing.",
        "Check that the collections and aliases match what your applications created.";
    QuorumRecoveryStuck = "quorum_recovery_stuck", Critical,
        "Quorum recovery has stalled: a node is waiting for a generation that has not formed.",
        "The node keeps its data but does not serve it.",
        "Restore access to the store and to the node named in the alarm message.";
    ClusterLost = "cluster_lost", Critical,
        "All members were lost, and a new cluster is replacing them.",
        "The last seconds of writes may be lost. If the write log is off, all writes since the latest backup are lost. If the store has neither, all data is lost.",
        "Follow the restore on the status page, then find out what stopped all tasks at once.";
    RestoreWaits = "restore_waits", Critical,
        "The cluster was lost and backups exist, but the restore needs an operator.",
        "No node is ready.",
        "Choose a backup on the status page or with `entrypoint restore --backup ID`, unless the alarm message names a missing file.";
    RestoreFails = "restore_fails", Critical,
        "A restore is stuck or has failed.",
        "During disaster recovery no node is ready. During a manual restore the collections being restored are unavailable.",
        "Follow the instructions in the alarm message.";
    DataForeign = "data_foreign", Critical,
        "The storage directory holds Qdrant data that this service did not write.",
        "The node does not start Qdrant and leaves the data untouched.",
        "Mount an empty volume, or move the data away.";
    StoreForeign = "store_foreign", Critical,
        "The store belongs to another service, stack or cluster.",
        "The node does not use the store for records or backups.",
        "Deploy each stack with its own store: FileSystemId, BucketName or ENTRYPOINT_STORE.";
    ClustersContradict = "clusters_contradict", Critical,
        "Possible split brain: nodes disagree with each other or with the store about the cluster generation.",
        "The node takes no action and leaves all data untouched.",
        "Run `entrypoint rescue list`, and stop the wrong cluster's tasks.";
    NodeUnreadable = "node_unreadable", Warning,
        "A known address responds, but not with a valid node report.",
        "New nodes wait, because a live member may be at that address.",
        "Check whether the API key changed, or whether another service now uses the address.";
    DataFenced = "data_fenced", Warning,
        "This node was removed from the cluster, but its disk still holds collections.",
        "The data is kept and Qdrant stays stopped.",
        "Leave the task running while replicas are missing elsewhere. It quarantines its data automatically once the cluster is fully replicated.";
    DataCannotRun = "data_cannot_run", Critical,
        "Qdrant cannot start or serve with the data on this disk.",
        "The data is kept. The node restarts empty once each of its shards has an Active replica elsewhere.",
        "Run `entrypoint rescue list`. If several tasks fail, do not replace them.";
    FoundingFails = "founding_fails", Warning,
        "This node failed to bootstrap a new cluster.",
        "Other nodes try next.",
        "Check Qdrant's log, DNS and the store.";
    NotAMember = "not_a_member", Warning,
        "This node has been outside a working cluster for three times ENTRYPOINT_LOSS_TIMEOUT.",
        "The node serves no replicas and no clients, and no other alarm explains why.",
        "Check `reason` in `entrypoint status --all`.";
    QuarantineBlocks = "quarantine_blocks", Critical,
        "The cluster is lost, and this node holds quarantined data.",
        "No new cluster is formed, because the quarantined data may be all that is left.",
        "Run `entrypoint rescue download TASK`, then stop the task.";
    DiskUnreadable = "disk_unreadable", Warning,
        "This node cannot read its own disk.",
        "The entrypoint takes no action on this node. Qdrant keeps running.",
        "Make sure that the task's shards have replicas elsewhere, then stop the task.";
    DiskFull = "disk_full", Critical,
        "Less than 512 MiB, or 2 %, of the disk is free.",
        "Qdrant rejects writes once free space falls to 64 MiB by default, which is twice the size of its write-ahead log.",
        "Delete points or collections, or give the task a larger disk. The alarm message says whether more tasks can help.";
    DiskHigh = "disk_high", Warning,
        "Disk usage has reached 80 %. The alarm clears below 75 %.",
        "Repairs and snapshots also need free space.",
        "Give the task a larger disk. The alarm message says whether more tasks can help.";
    DiskFillsSoon = "disk_fills_soon", Warning,
        "At the last hour's growth rate, the disk will be full within six hours.",
        "Qdrant will reject writes.",
        "Find out what is being written, and enlarge the disk before it fills up. The alarm message says whether more tasks can help.";
    MemoryHigh = "memory_high", Warning,
        "Non-reclaimable memory, or the number of memory mappings, has reached 80 % of its limit.",
        "At the limit, the kernel kills Qdrant or refuses to map its files.",
        "Give the task more memory, or store vectors on disk. To reduce mappings, use fewer collections or shards. The alarm message says whether more tasks can help.";
    MemoryFillsSoon = "memory_fills_soon", Warning,
        "At the last hour's growth rate, memory will run out within six hours.",
        "The kernel will kill Qdrant.",
        "Give the task more memory. The alarm message says whether more tasks can help.";
    OutOfMemory = "out_of_memory", Warning,
        "The OOM killer terminated a process in this task in the last ten minutes.",
        "Qdrant restarts and reloads its data. Its replicas are unavailable until then.",
        "Give the task more memory.";
    KeyRefused = "key_refused", Critical,
        "This node's Qdrant rejects the entrypoint's API key.",
        "The node is not ready and cannot be repaired.",
        "Run `entrypoint check-config` and give Qdrant and the entrypoint the same key. If only the new nodes of a \
         rolling update raise this alarm, the TLS setting was changed (docs/configuration.md).";
    QdrantRestarts = "qdrant_restarts", Critical,
        "Qdrant is in a crash loop: it has exited five times in a row.",
        "This node's replicas are unavailable.",
        "The `qdrant.exited` log event shows how it exited, and Qdrant's own log shows why.";
    NodeSilent = "node_silent", Warning,
        "A node is unreachable, or its Qdrant is not serving.",
        "Its replicas are unavailable until it returns or is replaced. No data is lost while each shard has another replica.",
        "No action is needed: the node is replaced and its replicas are rebuilt. Check its task if the alarm lasts several minutes.";
    CopiesMissing = "copies_missing", Warning,
        "A shard has fewer reachable Active replicas than its replication factor.",
        "Reads and writes continue, but another failure may cause an outage or data loss.",
        "No action is needed while a repair is in progress. `entrypoint plan` shows what the repair is waiting for.";
    CopiesDiverged = "copies_diverged", Warning,
        "The Active replicas of a shard differ in their logical clocks or points.",
        "Reads return different results depending on the node.",
        "No action is needed while the repair is in progress. If the alarm message lists points without a majority, write them again or choose their values with `entrypoint saved-points`.";
    RepairBlind = "repair_blind", Critical,
        "The leader has been unable to read the cluster state for two minutes.",
        "No repairs run and no node can join.",
        "Run `entrypoint plan` to see what cannot be read.";
    RepairFails = "repair_fails", Critical,
        "Qdrant has rejected the same repair six times in a row.",
        "Missing replicas are not replaced.",
        "The `heal.failed` log events contain Qdrant's response.";
    RepairStuck = "repair_stuck", Critical,
        "A replica fits on no node, or a repair has been blocked for twice ENTRYPOINT_LOST_COPY_TIMEOUT.",
        "Missing replicas are not replaced, or a deployment is stalled.",
        "Run `entrypoint plan` to see what the repair is waiting for.";
    BackupOverdue = "backup_overdue", Critical,
        "The latest restore point is 15 minutes old, or the latest complete backup is older than two intervals plus ten minutes.",
        "If the cluster is lost now, all writes since that state are lost.",
        "Check the status page to see what blocks the backup.";
    BackupsNeedAttention = "backups_need_attention", Critical,
        "Backups are degraded, or a recovery lost data.",
        "The alarm message states what is at risk.",
        "Follow the instructions in the alarm message.";
    VerificationFails = "verification_fails", Critical,
        "The most recently verified backup or an object of the write log is corrupt, or replaying the log on an earlier backup gives a different result.",
        "The corrupt collections are not restored from that backup. Older backups remain usable. A replay ends at a corrupt object unless another replica's log covers it.",
        "Check the store. The next backup writes all data again.";
    StoreFails = "store_fails", Warning,
        "The store cannot be read or written.",
        "The cluster keeps running, but backups and the write log stop, and no new cluster can be formed.",
        "Check the file system or bucket: mount target, permissions and free space.";
    StoreUnrecorded = "store_unrecorded", Critical,
        "The store was wiped while the cluster was running and now holds a conflicting generation record.",
        "After a total loss, this cluster could not be distinguished from another one.",
        "Move `generations` out of the store, on EFS with `deploy/run_in_store.py`. The nodes recreate their records.";
    CanaryFails = "canary_fails", Critical,
        "The canary check (create, write, read, search, delete) has failed twice in a row.",
        "Clients probably see the same errors.",
        "Run `entrypoint canary` to see which step fails on which node.";
    NotProtected = "not_protected", Warning,
        "This task holds data, but ECS has not confirmed its scale-in protection.",
        "During a deployment, ECS may stop this task before its replicas have moved.",
        "Allow ecs:UpdateTaskProtection in the task role, and make sure that the task can reach the ECS API.";
    NoTaskWanted = "no_task_wanted", Critical,
        "The desired count of the ECS service is zero.",
        "The data is deleted when the tasks stop. Backups are kept.",
        "If this is unintended, raise the desired count immediately.";
    // Add new alarms at the end. Those from here on share one CloudWatch alarm, because the templates have no room for
    // more.
    JobStalled = "job_stalled", Critical,
        "A background job of the leader has crashed, or its work has been due for 30 minutes without progress.",
        "The work that the alarm message names is not being done: a backup, verification, pruning, canary run or comparison of replicas.",
        "Fix the cause that the alarm message gives. If the job hangs or has crashed, replace the leader's task.";
    UpdateTooSlow = "update_too_slow", Warning,
        "At the disk rate of these tasks, a rolling update would take 80 % of CloudFormation's three hours or more.",
        "An update that takes longer is rolled back, and the rollback takes as long.",
        "Choose a larger `Size` now, while the update to it still ends in time.";
    OptimizerFails = "optimizer_fails", Warning,
        "A collection is red on this node, or its optimization does not end.",
        "New points are not indexed, so searches get slower. With `prevent_unoptimized`, clients do not see them.",
        "Remove the cause that the alarm message gives, then restart the collection's optimizers.";
}

impl AlarmName {
    /// Whether it is about the node that raises it. The others are about the cluster, or about another node.
    pub fn is_about_its_own_node(self) -> bool {
        matches!(
            self,
            Self::DataForeign
                | Self::DataFenced
                | Self::DataCannotRun
                | Self::FoundingFails
                | Self::NotAMember
                | Self::QuarantineBlocks
                | Self::DiskUnreadable
                | Self::KeyRefused
                | Self::QdrantRestarts
                | Self::OutOfMemory
                | Self::OptimizerFails
                | Self::NotProtected
        ) || self.is_about_capacity()
    }

    /// Whether its node is running out of disk or memory.
    pub fn is_about_capacity(self) -> bool {
        matches!(
            self,
            Self::DiskFull
                | Self::DiskHigh
                | Self::DiskFillsSoon
                | Self::MemoryHigh
                | Self::MemoryFillsSoon
        )
    }

    /// Whether this warning comes and goes in normal operation. It is logged at INFO, and notifies only if it lasts.
    pub fn is_routine_warning(self) -> bool {
        matches!(
            self,
            Self::DiskHigh
                | Self::DiskFillsSoon
                | Self::MemoryHigh
                | Self::MemoryFillsSoon
                | Self::NodeSilent
                | Self::CopiesMissing
                | Self::StoreFails
                | Self::NotProtected
        )
    }
}

impl fmt::Display for AlarmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.entry().name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveAlarm {
    /// The alarm's entry in the catalog.
    pub name: AlarmName,
    /// The message, with the details of this occurrence.
    #[serde(rename = "text")]
    pub message: String,
}

impl ActiveAlarm {
    /// Creates an active alarm with the given message.
    pub fn new(name: AlarmName, text: impl fmt::Display) -> Self {
        Self {
            name,
            message: text.to_string(),
        }
    }
}

/// Returns the active alarms, keeping the previous message of any alarm in which only a number changed (such as the
/// seconds a peer has been unreachable), so that it is not reported as a new alarm. Another backup makes it one.
pub fn keep_messages_stable(before: &[ActiveAlarm], now: Vec<ActiveAlarm>) -> Vec<ActiveAlarm> {
    let alone = |all: &[ActiveAlarm], name| all.iter().filter(|one| one.name == name).count() == 1;
    let words = |text: &str| {
        let backups = text
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter_map(|word| word.parse::<BackupId>().ok());
        (
            text.replace(|c: char| c.is_ascii_digit(), ""),
            Vec::from_iter(backups),
        )
    };
    let mut steady = now.clone();
    for alarm in &mut steady {
        // If several alarms share a name, their messages may differ only in a number, such as the shard id.
        let named = is_named(alarm.name) || !alone(before, alarm.name) || !alone(&now, alarm.name);
        let same = before.iter().find(|one| one.name == alarm.name);
        if let (false, Some(same)) = (named, same)
            && words(&same.message) == words(&alarm.message)
        {
            alarm.message.clone_from(&same.message);
        }
    }
    steady
}

/// Whether the alarm's message identifies a shard, node or task by number.
fn is_named(name: AlarmName) -> bool {
    matches!(
        name,
        AlarmName::ShardLost
            | AlarmName::ShardUnavailable
            | AlarmName::CopiesDiverged
            | AlarmName::RepairFails
            | AlarmName::RepairStuck
            | AlarmName::NodeSilent
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_fit_a_label() {
        let mut names: Vec<_> = AlarmName::ALL.iter().map(|a| a.entry().name).collect();
        let fits = |name: &&str| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        assert!(names.iter().all(fits), "{names:?}");
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), AlarmName::ALL.len());
    }

    #[test]
    fn a_critical_alarm_asks_for_an_action() {
        for alarm in AlarmName::ALL {
            let action = alarm.entry().operator_action.to_lowercase();
            let can_wait = ["no action", "none", "leave", "wait"]
                .iter()
                .any(|word| action.starts_with(word));
            let is_critical = alarm.entry().severity == Severity::Critical;
            assert!(
                !(is_critical && (can_wait || alarm.is_routine_warning())),
                "{alarm}"
            );
        }
    }

    #[test]
    fn sentences_fit_a_table() {
        for entry in AlarmName::ALL.iter().map(|alarm| alarm.entry()) {
            for text in [entry.condition, entry.impact, entry.operator_action] {
                assert!(text.ends_with(['.', '?']), "{text}");
                assert!(
                    !text.contains(['|', '\n', '"']) && !text.contains("  "),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_changing_counter_does_not_raise_a_new_alarm() {
        let at = |text: &str| vec![ActiveAlarm::new(AlarmName::QuorumLost, text)];
        let first = at("2 of 5 answer; silent for 9 s");
        let then = keep_messages_stable(&first, at("2 of 5 answer; silent for 10 s"));
        assert_eq!(then, first);
        let other = at("2 of 5 answer; its survivors go on");
        assert_eq!(keep_messages_stable(&first, other.clone()), other);
    }

    #[test]
    fn a_changed_identifier_raises_a_new_alarm() {
        let pinned = |id| {
            vec![ActiveAlarm::new(
                AlarmName::BackupsNeedAttention,
                format!("lost data (backup {id})"),
            )]
        };
        let (earlier, later) = (pinned("20270101T000000Z"), pinned("20270101T000100Z"));
        assert_eq!(keep_messages_stable(&earlier, later.clone()), later);
        let lost = |text: &str| vec![ActiveAlarm::new(AlarmName::ShardLost, text)];
        let second = lost("every copy of c/2 is lost");
        assert_eq!(
            keep_messages_stable(&lost("every copy of c/1 is lost"), second.clone()),
            second
        );
    }
}
