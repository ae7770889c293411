//! The sentence that introduces an alarm on the status page and in the verdict.

use super::{ActiveAlarm, AlarmName};

const MAX_BYTES: usize = 80;

impl ActiveAlarm {
    /// `backups_need_attention` has many causes, so each of its messages has the form `headline: details`.
    pub fn headline(&self) -> String {
        match (self.name, self.message.split_once(": ")) {
            (AlarmName::BackupsNeedAttention, Some((cause, _))) if cause.len() <= MAX_BYTES => {
                capitalized(cause)
            }
            _ => self.name.headline().to_owned(),
        }
    }
}

/// A text of the catalog as it reads beside the alarm's message, to which it then need not refer.
pub(crate) fn beside_message(text: &str) -> String {
    const POINTERS: [&str; 2] = [
        "The alarm message",
        "Follow the instructions in the alarm message",
    ];
    let sentences = text.split_inclusive(". ");
    let kept = sentences.filter(|it| !POINTERS.iter().any(|start| it.starts_with(start)));
    String::from_iter(kept)
        .trim_end()
        .replace("the alarm message", "this alarm")
}

pub(crate) fn capitalized(text: &str) -> String {
    let mut rest = text.chars();
    let first = rest.next().into_iter().flat_map(char::to_uppercase);
    first.chain(rest).collect()
}

impl AlarmName {
    /// The headline that holds for every occurrence of the alarm.
    pub const fn headline(self) -> &'static str {
        match self {
            Self::ShardLost => "A shard has lost all its replicas",
            Self::ShardUnavailable => "A shard is unavailable",
            Self::AddressOccupied => "A new node cannot join at a dead node's address",
            Self::QuorumLost => "Writes fail: the cluster has lost its quorum",
            Self::QuorumRecovery => "The cluster is recovering its quorum",
            Self::QuorumRecoveryStuck => "Quorum recovery is stuck",
            Self::ClusterLost => "All nodes were lost",
            Self::RestoreWaits => {
                "The cluster is not serving: disaster recovery waits for an operator"
            }
            Self::RestoreFails => "A restore is stuck or has failed",
            Self::DataForeign => "A node's disk holds another service's data",
            Self::StoreForeign => "The store belongs to another cluster",
            Self::ClustersContradict => "The nodes disagree on which cluster they belong to",
            Self::NodeUnreadable => "A node's address returns invalid responses",
            Self::DataFenced => "A removed node still holds data",
            Self::DataCannotRun => "Qdrant cannot run with a node's data",
            Self::FoundingFails => "A node failed to bootstrap the cluster",
            Self::NotAMember => "A node cannot join the cluster",
            Self::QuarantineBlocks => "Quarantined data blocks disaster recovery",
            Self::DiskUnreadable => "A node cannot read its disk",
            Self::DiskFull => "A node's disk is full",
            Self::DiskHigh => "A node is low on disk space",
            Self::DiskFillsSoon => "A node's disk will be full within six hours",
            Self::MemoryHigh => "A node is low on memory",
            Self::MemoryFillsSoon => "A node will run out of memory within six hours",
            Self::OutOfMemory => "A node ran out of memory",
            Self::KeyRefused => "Qdrant rejects the entrypoint's API key",
            Self::QdrantRestarts => "Qdrant keeps crashing on a node",
            Self::NodeSilent => "A node is not responding",
            Self::CopiesMissing => "Some shards are under-replicated",
            Self::CopiesDiverged => "The replicas of a shard differ",
            Self::RepairBlind => "The leader cannot read the cluster state",
            Self::RepairFails => "A repair keeps failing",
            Self::RepairStuck => "A repair is stuck",
            Self::BackupOverdue => "Recent writes are not backed up",
            Self::BackupsNeedAttention => "Backups are failing or degraded",
            Self::VerificationFails => "A backup or the write log has failed its verification",
            Self::StoreFails => "The store cannot be read or written",
            Self::StoreUnrecorded => "The store's records conflict with the running cluster",
            Self::CanaryFails => "Test requests to the cluster fail",
            Self::NotProtected => "A node has no ECS task protection",
            Self::NoTaskWanted => "The ECS service is scaled to zero",
            Self::JobStalled => "A background job of the leader has stalled",
            Self::UpdateTooSlow => "A rolling update would take too long",
            Self::OptimizerFails => "Qdrant cannot optimize a collection",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::schedule::ClockError;
    use crate::records::backup::ids::BackupId;
    use crate::time::Utc;

    #[test]
    fn no_text_beside_a_message_refers_to_it() {
        for entry in AlarmName::ALL.iter().map(|it| it.entry()) {
            for text in [entry.impact, entry.operator_action].map(beside_message) {
                assert!(!text.contains("alarm message"), "{text}");
            }
        }
        let action = AlarmName::DiskHigh.entry().operator_action;
        assert_eq!(beside_message(action), "Give the task a larger disk.");
    }

    #[test]
    fn only_the_alarm_about_backups_takes_its_headline_from_the_message() {
        let now = Utc::from_unix(1_800_000_000).unwrap();
        let newest = BackupId::from_time(now);
        for (message, headline) in [
            (
                ClockError::BehindNewestBackup { newest, now }.to_string(),
                "A backup is dated in the future",
            ),
            (
                ClockError::FarAheadOfNewestBackup { newest, now }.to_string(),
                "The system clock may be wrong",
            ),
            ("no cause".to_owned(), "Backups are failing or degraded"),
            (
                "long ".repeat(20) + ": why",
                "Backups are failing or degraded",
            ),
        ] {
            let alarm = ActiveAlarm::new(AlarmName::BackupsNeedAttention, message);
            assert_eq!(alarm.headline(), headline);
        }
        let other = ActiveAlarm::new(AlarmName::StoreFails, "store: not permitted");
        assert_eq!(other.headline(), "The store cannot be read or written");
    }
}
