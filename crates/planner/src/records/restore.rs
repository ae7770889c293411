//! The record of disaster recovery in Qdrant's cluster metadata.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::records::DataLabel;
use crate::records::backup::ids::BackupId;

/// The key of [`RestoreProgress`] in Qdrant's cluster metadata.
pub const RESTORE_PROGRESS_KEY: &str = "entrypoint.restore";

/// The progress of disaster recovery. It is in the cluster metadata, so only a controller that can commit to Raft can
/// write it. It is written before any collection is created, and every new controller resumes from it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestoreProgress {
    pub format: u32,
    /// The generation into which the backup is restored.
    pub generation: GenerationId,
    /// The chosen backup, or `None` if none is chosen yet or none is usable.
    #[serde(rename = "set", default)]
    pub backup: Option<BackupId>,
    /// The collections that are incomplete or corrupt in `backup`, each with the older backup that provides it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "older")]
    pub fallback_backups: BTreeMap<CollectionName, BackupId>,
    /// The progress of each collection.
    #[serde(default)]
    pub collections: BTreeMap<CollectionName, CollectionProgress>,
    /// How many times the chosen backup was found corrupt.
    #[serde(default)]
    #[serde(rename = "tries")]
    pub times_found_corrupt: u32,
    /// The backups that failed too often, and are not chosen again.
    #[serde(default)]
    #[serde(rename = "given_up")]
    pub abandoned_backups: BTreeSet<BackupId>,
    /// The collections that were repeatedly found corrupt, each with the backup that is no longer used for it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "bad")]
    pub corrupt_collections: BTreeSet<(BackupId, CollectionName)>,
    /// The newest backup's collections, if the write log shows that all were deleted and none is left to restore.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted_collections: BTreeSet<CollectionName>,
    /// The aliases that the restore is about to create. Qdrant keeps clients from creating collections with these names.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub closed: BTreeSet<CollectionName>,
    /// Whether the cluster may serve. Once set, it is never cleared.
    #[serde(default)]
    pub finished: bool,
    /// The operator who accepted the loss of the unrestored collections, if any.
    #[serde(default)]
    #[serde(rename = "accepted")]
    pub loss_accepted_by: Option<String>,
}

/// The progress of one collection in disaster recovery.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CollectionProgress {
    /// Not fully restored. The next controller resumes or recreates the collection.
    Pending,
    /// All replicas are restored.
    Done {
        /// Qdrant's uuid of the restored collection. A collection of the same name with another uuid was created by
        /// another controller and is not the restored one.
        uuid: String,
    },
    /// The collection could not be restored from the chosen backup. Holds the reason.
    Failed(String),
}

impl RestoreProgress {
    /// Whether the restore into the generation of `label` is finished.
    ///
    /// The cluster metadata lives as long as the Raft state, and quorum recovery preserves it. After a quorum recovery,
    /// a record from an earlier generation is therefore accepted; otherwise the survivors would never see their restore
    /// as finished. A generation that started empty accepts only its own record, because any other comes from a stale
    /// writer.
    pub fn is_finished_for(&self, label: &DataLabel) -> bool {
        let is_same_generation = self.generation == label.generation;
        let goes_on = !label.quorum_loss_survivors.is_empty();
        let earlier = goes_on && self.generation.number < label.generation.number;
        self.finished && (is_same_generation || earlier)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ids::{PeerId, Token};
    use crate::records::{ClaimMode, ClusterIdentity, FORMAT, Stage};

    fn id(number: u64, token: &str) -> GenerationId {
        GenerationId {
            number,
            claim_token: Token(token.to_owned()),
        }
    }

    fn label(number: u64, survivors: &[u64]) -> DataLabel {
        let formed = ClusterIdentity {
            format: FORMAT,
            service: "vectors".to_owned(),
            store_id: "store".into(),
            generation: id(number, "ours"),
            previous_generation: None,
            bootstrapper: PeerId(1),
            reached_initial_size: true,
            quorum_loss_survivors: survivors.iter().copied().map(PeerId).collect(),
            outdated_survivors: BTreeSet::new(),
            has_unfinished_restore: true,
        };
        DataLabel::for_generation(&formed, Stage::Member)
    }

    fn record(generation: GenerationId, finished: bool) -> RestoreProgress {
        RestoreProgress {
            deleted_collections: BTreeSet::new(),
            format: FORMAT,
            generation,
            backup: "20260228T091500Z".parse().ok(),
            collections: BTreeMap::from([
                (
                    name("books"),
                    CollectionProgress::Done {
                        uuid: "b".to_owned(),
                    },
                ),
                (name("films"), CollectionProgress::Pending),
                (
                    name("songs"),
                    CollectionProgress::Failed("the file is short".to_owned()),
                ),
            ]),
            fallback_backups: Default::default(),
            corrupt_collections: Default::default(),
            closed: Default::default(),
            times_found_corrupt: 1,
            abandoned_backups: "20260228T093000Z".parse().into_iter().collect(),
            finished,
            loss_accepted_by: Some("ops".to_owned()),
        }
    }

    fn name(text: &str) -> CollectionName {
        CollectionName(text.to_owned())
    }

    #[test]
    fn the_record_round_trips() {
        let record = record(id(2, "ours"), true);
        let value = serde_json::to_value(&record).unwrap();
        let complete = json!({
            "format": 1,
            "generation": {"number": 2, "token": "ours"},
            "set": "20260228T091500Z",
            "collections": {
                "books": {"done": {"uuid": "b"}},
                "films": "pending",
                "songs": {"failed": "the file is short"},
            },
            "tries": 1,
            "given_up": ["20260228T093000Z"],
            "finished": true,
            "accepted": "ops",
        });
        assert_eq!(value, complete);
        assert_eq!(
            serde_json::from_value::<RestoreProgress>(value).unwrap(),
            record
        );
    }

    #[test]
    fn a_record_without_the_finished_field_is_not_finished() {
        let short = json!({"format": 1, "generation": {"number": 2, "token": "ours"}});
        let record: RestoreProgress = serde_json::from_value(short).unwrap();
        assert!(!record.is_finished_for(&label(2, &[])));
        assert!(
            serde_json::from_value::<RestoreProgress>(json!({"format": 1, "finished": true}))
                .is_err()
        );
    }

    #[test]
    fn a_finished_restore_counts_for_its_generation_and_after_quorum_recovery() {
        let (ours, before, other) = (id(2, "ours"), id(1, "one"), id(2, "theirs"));
        for (generation, finished, survivors, counts) in [
            (&ours, true, &[][..], true),
            (&ours, false, &[], false),
            (&before, true, &[], false),
            (&before, true, &[1, 2], true),
            (&before, false, &[1, 2], false),
            (&other, true, &[], false),
            (&other, true, &[1, 2], false),
            (&id(3, "later"), true, &[1, 2], false),
        ] {
            let record = record(generation.clone(), finished);
            let label = label(2, survivors);
            assert_eq!(
                record.is_finished_for(&label),
                counts,
                "{generation} {finished} {survivors:?}"
            );
        }
    }

    #[test]
    fn the_restore_flag_follows_the_generation_and_is_omitted_when_false() {
        let founding =
            |restore| DataLabel::bootstrapping("store".into(), id(1, "ours"), None, restore);
        for restore in [false, true] {
            let founding = founding(restore);
            let formed = founding
                .claimed_cluster_identity("vectors", PeerId(1))
                .unwrap();
            let member = DataLabel::for_generation(&formed, Stage::Member);
            let again = member.formed_cluster_identity("vectors", true).unwrap();
            for said in [
                founding.has_unfinished_restore,
                formed.has_unfinished_restore,
                member.has_unfinished_restore,
                again.has_unfinished_restore,
            ] {
                assert_eq!(said, restore);
            }
            let mode = match restore {
                true => ClaimMode::Restore,
                false => ClaimMode::Bootstrap,
            };
            assert_eq!((founding.claim_mode(), member.claim_mode()), (mode, mode));
            let json = serde_json::to_string(&(&formed, &member)).unwrap();
            assert_eq!(json.contains("restore"), restore);
            let read: (ClusterIdentity, DataLabel) = serde_json::from_str(&json).unwrap();
            assert_eq!(read, (formed, member));
        }
        let mode = serde_json::to_value(ClaimMode::Restore).unwrap();
        assert_eq!(mode, json!("restore"));
    }
}
