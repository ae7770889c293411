//! A restore that a person asked for, one record in Qdrant's key map.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{StoreId, Token};
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;

/// The key of [`RestoreJob`] in Qdrant's key map.
pub const JOB_KEY: &str = "entrypoint.restore_job";

/// The field in a collection's own metadata that holds the token of the job which is making it. What
/// carries it is the job's to throw away, and nothing else is. Qdrant keeps it from the creation on
/// (`metadata` of `PUT /collections/{c}`), so there is no moment in which a collection of the job is
/// without it.
pub const MARK: &str = "entrypoint.restore_job";

/// What somebody wants to have restored beside what is served, and how far it is. There is one at a
/// time; it stays when it is over, until the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreJob {
    /// Format of this record.
    pub format: u32,
    /// Unlike that of any other job.
    pub token: Token,
    /// Who asks.
    pub by: String,
    /// Since when, by the clock of the task that took it.
    pub at: Utc,
    /// From which backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// The store that holds the backup, if it is another cluster's. Earlier releases refuse a record with this
    /// field, so they never restore their own backup of the same id. It is dropped when the job ends.
    #[serde(rename = "from", default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceStore>,
    /// What is made, by the name that it gets.
    pub pieces: BTreeMap<CollectionName, JobCollection>,
    /// How often bytes of the backup were read here and found to be wrong.
    #[serde(default)]
    pub tries: u32,
    /// How far it is.
    pub state: RestoreJobState,
}

/// Another cluster's store, from which a job restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceStore {
    /// `file:///path` or `s3://bucket/prefix`.
    pub url: String,
    /// The store's identity when the restore was requested.
    pub cluster: StoreId,
}

/// One collection that is made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobCollection {
    /// What it is called in the backup.
    pub from: CollectionName,
    /// How far it is.
    pub at: JobCollectionState,
    /// What becomes of the collection that is called so now.
    pub then: NameChange,
    /// The name that `then` is about, where that is not `from`: an alias has led elsewhere since the backup. Earlier
    /// releases refuse a record with it, so it is dropped when the job ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present: Option<CollectionName>,
}

impl JobCollection {
    /// The name that [`JobCollection::then`] is about.
    pub fn subject(&self) -> &CollectionName {
        self.present.as_ref().unwrap_or(&self.from)
    }
}

/// How far one collection is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobCollectionState {
    /// Nothing was made.
    Waiting,
    /// What there is of it carries the job's mark, is not whole, and is made again by whoever goes on.
    Making,
    /// Whole, on all of its holders.
    Done {
        /// Qdrant's own name of the collection that was compared, as in [`super::CollectionProgress::Done`].
        uuid: String,
    },
}

/// What becomes of the collection that has the name of the restored one when the job begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameChange {
    /// It stays as it is, or there is none: nobody is led to the restored one.
    Nothing,
    /// There is none: its name leads to the restored one in the end, and the aliases that it had.
    Name,
    /// It stays, and its aliases lead to the restored one.
    Switch,
    /// It is deleted when all is restored, and its name and aliases lead to the restored one.
    Replace {
        /// Qdrant's own name of it: another collection of the same name is not deleted.
        uuid: String,
    },
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreJobState {
    /// Collections are made. Nobody was led to them.
    Running,
    /// All are made, and names are given: from here on nothing that was made is thrown away.
    Naming,
    /// It is given up for this reason, and what was made of it goes.
    Undoing(String),
    /// It is done.
    Finished,
    /// It has ended for this reason. Nothing is left of it, unless it was called off while names were
    /// given.
    Failed(String),
}

impl RestoreJob {
    /// Nothing is left to do.
    pub fn is_over(&self) -> bool {
        matches!(
            self.state,
            RestoreJobState::Finished | RestoreJobState::Failed(_)
        )
    }

    /// Follows the backup's id in messages: ` in URL` for another cluster's store, otherwise nothing.
    pub fn in_store(&self) -> String {
        let source = self.source.as_ref();
        source.map_or_else(String::new, |source| format!(" in {}", source.url))
    }

    /// The collections that are begun and not whole yet: no backup holds them.
    pub fn unfinished(&self) -> impl Iterator<Item = &CollectionName> {
        let half = matches!(
            self.state,
            RestoreJobState::Running | RestoreJobState::Undoing(_)
        );
        let begun = move |piece: &JobCollection| half && piece.at != JobCollectionState::Waiting;
        let pieces = self.pieces.iter().filter(move |(_, piece)| begun(piece));
        pieces.map(|(name, _)| name)
    }
}
