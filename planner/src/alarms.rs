//! The list of all alarms: the name of each, when it is raised, what it means and what to do first.
//!
//! From this list come the runbook's table, the rules for Prometheus, the alarms of the CloudFormation
//! templates, and what `entrypoint status` and the page say. A name is never reused for something else.

pub mod standing;

use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// How soon a person has to look.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Now: data or service is in danger, or nothing more is done without a person.
    #[display("critical")]
    Critical,
    /// In working hours: it mends itself, or there is time left.
    #[display("warning")]
    Warning,
}

/// What is written down of one alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// Its name.
    pub name: &'static str,
    /// How soon a person has to look.
    pub severity: Severity,
    /// When it is raised.
    pub condition: &'static str,
    /// What it means for data and clients.
    pub meaning: &'static str,
    /// What to do first.
    pub action: &'static str,
}

macro_rules! alarms {
    ($($name:ident = $text:literal, $severity:ident, $condition:literal, $meaning:literal, $action:literal;)*) => {
        /// Which alarm.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum AlarmName {
            $(
                #[doc = $condition]
                #[serde(rename = $text)]
                $name,
            )*
        }

        impl AlarmName {
            /// All of them, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// What is written down of it.
            pub const fn entry(self) -> Entry {
                match self {
                    $(Self::$name => Entry {
                        name: $text,
                        severity: Severity::$severity,
                        condition: $condition,
                        meaning: $meaning,
                        action: $action,
                    },)*
                }
            }
        }
    };
}

alarms! {
    ShardLost = "shard_lost", Critical,
        "Every copy of a shard was on nodes that are dead for good; the loss is on record.",
        "The points of this shard are gone from the cluster.",
        "Restore the collection from a backup, or delete the collection or its shard key.";
    ShardUnavailable = "shard_unavailable", Critical,
        "For two minutes no node that answers has had an Active copy of a shard.",
        "Reads and writes of this shard fail. Its data may come back with its nodes.",
        "Look at the tasks that held a copy. Do not end them: their disks may hold the last one.";
    AddressOccupied = "address_occupied", Critical,
        "For two minutes a dead node with the only copy of a shard has been waited for, and another task has its address.",
        "Qdrant lets nobody in at the address of a node that holds something.",
        "End that task, so that the next one gets another address; or wait for ENTRYPOINT_LOST_COPY_TIMEOUT, after which that copy is given up.";
    QuorumLost = "quorum_lost", Critical,
        "Nothing commits: fewer than a majority of the voters answer.",
        "Reads of live shards go on. Collections cannot be changed and nothing is repaired.",
        "Read the end of the alarm's text: it says whether the survivors go on by themselves and what is in the way.";
    QuorumRecovery = "quorum_recovery", Critical,
        "The survivors of a lost majority begin a new generation with their data.",
        "The cluster comes back within seconds. The last changes to collections, aliases and indexes may be missing.",
        "Compare collections and aliases with what your applications created.";
    QuorumRecoveryStuck = "quorum_recovery_stuck", Critical,
        "A task has left its generation, or waits to, for a new one that was not formed.",
        "The data is kept and not served.",
        "Bring back the store and the task that the text names.";
    ClusterLost = "cluster_lost", Critical,
        "All members were lost and a new cluster takes their place.",
        "What was written after the newest backup is lost; without a backup, everything.",
        "Watch the restore on the page. Then find out what ended all tasks at once.";
    RestoreWaits = "restore_waits", Critical,
        "Everything was lost, backups exist, and nothing is restored without a person.",
        "No task is ready.",
        "Read why in the text. Set ENTRYPOINT_RESTORE=auto, or put `identity.json` back into the store.";
    RestoreFails = "restore_fails", Critical,
        "A restore does not go on.",
        "A restore of everything keeps all tasks unready; one by hand keeps its collections out.",
        "Do what the text says: choose another backup, or accept the loss.";
    DataForeign = "data_foreign", Critical,
        "The storage directory holds Qdrant data that no cluster of this service wrote.",
        "The task does not start Qdrant, and touches nothing.",
        "Mount an empty volume, or move the data away.";
    StoreForeign = "store_foreign", Critical,
        "The store belongs to another service, another stack, or another cluster.",
        "Nothing is read from it or written into it.",
        "Give every service a store of its own with ENTRYPOINT_STORE.";
    ClustersContradict = "clusters_contradict", Critical,
        "Nodes, or nodes and the store, name generations that do not follow from each other.",
        "Nothing is decided and no data is touched.",
        "Find out which cluster is the right one, and stop the other.";
    NodeUnreadable = "node_unreadable", Critical,
        "Something answers at a known address and cannot be read.",
        "New tasks wait, because it may be a living member.",
        "Was the API key changed, or does the address belong to something else now?";
    DataFenced = "data_fenced", Critical,
        "The cluster goes on without this node, whose disk still holds collections.",
        "The data is kept and Qdrant stays stopped.",
        "Nothing while copies are missing elsewhere: the task quarantines its data by itself once the cluster is complete.";
    DataCannotRun = "data_cannot_run", Critical,
        "Qdrant cannot run or does not serve with the data on this disk.",
        "The data is kept. The task starts empty once every copy has another Active one elsewhere.",
        "Look at Qdrant's log. If all tasks say so, roll the image back or give more memory.";
    FoundingFails = "founding_fails", Critical,
        "A new cluster could not be formed by this task.",
        "Other tasks try.",
        "Look at Qdrant's log, DNS and the store.";
    NotAMember = "not_a_member", Critical,
        "For three loss time-outs this task has not belonged to a working cluster, and no other alarm says why.",
        "It holds no copy and serves nobody.",
        "Read `reason` in `entrypoint status`.";
    QuarantineBlocks = "quarantine_blocks", Critical,
        "The cluster is lost, and this task keeps quarantined data.",
        "No new cluster is formed while that data could be the last there is.",
        "Save `.entrypoint/aside/` from its disk, or end the task.";
    DiskUnreadable = "disk_unreadable", Critical,
        "This task cannot read its own disk.",
        "Nothing is decided or changed there; Qdrant goes on.",
        "Let its copies exist elsewhere before you end the task.";
    DiskFull = "disk_full", Critical,
        "Less than 512 MiB, or 2 %, of the disk is free.",
        "Qdrant refuses writes when twice the size of its write-ahead log is left (64 MiB by default).",
        "Delete points or collections, add tasks, or give the task a larger disk.";
    DiskHigh = "disk_high", Warning,
        "The disk is filled to 80 % (until it is below 75 % again).",
        "Repairs and snapshots need room as well.",
        "Give the task definition a larger disk, or add tasks.";
    DiskFillsSoon = "disk_fills_soon", Warning,
        "At the pace of the last hour the disk is full within six hours.",
        "Writes will be refused.",
        "See what is written; give a larger disk, or add tasks, before it is full.";
    MemoryHigh = "memory_high", Warning,
        "Memory that cannot be given back, or the number of memory mappings, is at 80 % of its limit.",
        "At the limit the kernel ends Qdrant, or refuses to map its files.",
        "Give the task more memory, add tasks, or keep vectors on disk. For mappings use fewer collections or shards.";
    MemoryFillsSoon = "memory_fills_soon", Warning,
        "At the pace of the last hour the memory limit is reached within six hours.",
        "The kernel will end Qdrant.",
        "Give the task more memory, or add tasks.";
    OutOfMemory = "out_of_memory", Critical,
        "In the last ten minutes the kernel ended a process of this task for lack of memory.",
        "Qdrant starts again and loads its data; meanwhile its copies are missing.",
        "Give the task more memory.";
    KeyRefused = "key_refused", Critical,
        "This task's own Qdrant refuses the API key that the entrypoint has.",
        "The task is not ready and cannot be repaired.",
        "`entrypoint check-config` prints what is read: give both the same key. If only new tasks say so in a rollout, TLS was switched (docs/configuration.md).";
    QdrantRestarts = "qdrant_restarts", Critical,
        "Qdrant has ended five times without a calm run between.",
        "This node's copies are not served.",
        "`qdrant.exited` in the log says how it ended; Qdrant's own log says why.";
    NodeSilent = "node_silent", Warning,
        "A node of the cluster is unreachable, or its Qdrant does not serve.",
        "Its copies are missing until it is back or replaced. Nothing is lost while each shard has another copy.",
        "Nothing: it is replaced and its copies are made anew. Look at its task if this lasts for minutes.";
    CopiesMissing = "copies_missing", Warning,
        "A shard has fewer Active copies on nodes that answer than it should have.",
        "Reads and writes go on. The next failure may hurt.",
        "Nothing while a repair is under way; the page says what it waits for.";
    CopiesDiverged = "copies_diverged", Critical,
        "The Active replicas of a shard differ in their clocks or points.",
        "Reads give different answers, depending on the node.",
        "Nothing while it is repaired. If the text names points without a majority, write or delete them again (docs/runbook.md).";
    RepairBlind = "repair_blind", Critical,
        "For two minutes the controller has not been able to look at the cluster.",
        "Nothing is repaired and no task joins.",
        "`entrypoint plan` on the task that leads says what cannot be read.";
    RepairFails = "repair_fails", Critical,
        "Qdrant has refused the same repair six times in a row.",
        "Copies stay missing.",
        "The lines `heal.failed` in the log say what Qdrant answered.";
    RepairStuck = "repair_stuck", Critical,
        "A repair has waited for twice ENTRYPOINT_LOST_COPY_TIMEOUT (a transfer: four times).",
        "Copies stay missing, or a deployment does not go on.",
        "`entrypoint plan` on the task that leads says what it waits for.";
    BackupOverdue = "backup_overdue", Critical,
        "The newest complete backup is older than two intervals and ten minutes.",
        "A total loss now costs everything written since.",
        "The page and `backups` in `entrypoint status` of the task that leads say what they wait for.";
    BackupsNeedAttention = "backups_need_attention", Critical,
        "Backups cannot be made, or not as they should be.",
        "The text says what is at risk.",
        "Do what the text says.";
    VerificationFails = "verification_fails", Critical,
        "The newest backup that was verified is bad.",
        "That backup does not count; older ones do.",
        "Look at the store. The next backup is a new copy of everything.";
    StoreFails = "store_fails", Warning,
        "The store cannot be read or written.",
        "The cluster goes on. No backup is made and no new cluster can be formed.",
        "Look at the file system or the bucket: mount target, permissions, room.";
    StoreUnrecorded = "store_unrecorded", Critical,
        "The store was emptied under a living cluster and another record stands in its place.",
        "After a total loss the cluster could not be told from another.",
        "Remove the store's `generations` directory: the members write theirs again.";
    CanaryFails = "canary_fails", Critical,
        "The canary could not create, write, read, search or delete on every node, twice in a row.",
        "Clients probably see the same.",
        "`entrypoint canary` says which step fails, and on which node.";
    NotProtected = "not_protected", Warning,
        "ECS does not confirm that it will not stop this task, which holds data.",
        "Deployments are paced by readiness alone.",
        "Allow ecs:UpdateTaskProtection in the task role, and a way to the API of ECS.";
    NoTaskWanted = "no_task_wanted", Critical,
        "ECS wants no task of this service any more.",
        "The data ends with the tasks; backups stay.",
        "If that is not intended, raise the desired count now.";
}

impl fmt::Display for AlarmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.entry().name)
    }
}

/// An alarm that holds now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raised {
    /// Which.
    pub name: AlarmName,
    /// What exactly is wrong, and where.
    pub text: String,
}

impl Raised {
    /// With its text.
    pub fn new(name: AlarmName, text: impl fmt::Display) -> Self {
        Self {
            name,
            text: text.to_string(),
        }
    }
}

/// What holds now, in the words in which it was raised: an alarm of which nothing changed but a running
/// number, such as for how many seconds something has been silent, is still the same one.
pub fn steady(before: &[Raised], now: Vec<Raised>) -> Vec<Raised> {
    let alone = |all: &[Raised], name| all.iter().filter(|one| one.name == name).count() == 1;
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let mut steady = now.clone();
    for alarm in &mut steady {
        // Where there are several, the number may be what tells them apart: shard 1 and shard 2.
        let named = is_named(alarm.name) || !alone(before, alarm.name) || !alone(&now, alarm.name);
        let same = before.iter().find(|one| one.name == alarm.name);
        if let (false, Some(same)) = (named, same)
            && words(&same.text) == words(&alarm.text)
        {
            alarm.text.clone_from(&same.text);
        }
    }
    steady
}

/// Its text names a shard, a node or a task by number.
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
    fn sentences_fit_a_table() {
        for entry in AlarmName::ALL.iter().map(|alarm| alarm.entry()) {
            for text in [entry.condition, entry.meaning, entry.action] {
                assert!(text.ends_with(['.', '?']), "{text}");
                assert!(
                    !text.contains(['|', '\n', '"']) && !text.contains("  "),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_running_number_makes_no_new_alarm() {
        let at = |text: &str| vec![Raised::new(AlarmName::QuorumLost, text)];
        let first = at("2 of 5 answer; silent for 9 s");
        let then = steady(&first, at("2 of 5 answer; silent for 10 s"));
        assert_eq!(then, first);
        let other = at("2 of 5 answer; its survivors go on");
        assert_eq!(steady(&first, other.clone()), other);
    }

    #[test]
    fn a_number_that_names_something_stays() {
        let lost = |text: &str| vec![Raised::new(AlarmName::ShardLost, text)];
        let second = lost("every copy of c/2 is lost");
        assert_eq!(
            steady(&lost("every copy of c/1 is lost"), second.clone()),
            second
        );
    }
}
