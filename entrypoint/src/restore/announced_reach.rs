//! Holds a restore to a point in time to what its request has announced.
//!
//! A request reads only the headers of the log. The fold can find a corrupt block, or that retention has deleted its
//! base, and then ends earlier.

use std::collections::BTreeMap;

use planner::backup::write_log::fold::{covers, reach};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::RestoreJob;
use planner::records::backup::ManifestCollection;
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::qdrant::metadata::{MetadataError, MetadataKey};

/// Not a field of the job, which loses its time once its backup is folded.
const KEY: MetadataKey<Announcement> = MetadataKey::unversioned("entrypoint.restore_reach");

#[derive(Serialize, Deserialize)]
pub(super) struct Announcement {
    token: Token,
    reaches: BTreeMap<CollectionName, Utc>,
    /// The uuid of the deleted collection whose last state the job restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<String>,
    /// The job's time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Utc>,
}

/// The [`reach`] of each of the job's collections.
fn reaches(job: &RestoreJob, fold: &[ManifestCollection]) -> BTreeMap<CollectionName, Utc> {
    let names = job.collections.values().map(|it| &it.name_in_backup);
    let of = |name: &CollectionName| {
        let entry = fold.iter().find(|it| it.name == *name)?;
        Some((name.clone(), reach(entry)?))
    };
    names.filter_map(of).collect()
}

/// Call this before the job is recorded.
pub(super) async fn record(
    client: &Client,
    job: &RestoreJob,
    preview: &[ManifestCollection],
    deleted: Option<String>,
) -> Result<(), MetadataError> {
    let (token, reaches) = (job.token.clone(), reaches(job, preview));
    KEY.write(
        client,
        &Announcement {
            token,
            reaches,
            deleted,
            until: job.until,
        },
    )
    .await
}

impl Announcement {
    /// Only the request for a restore from the write log announces something.
    pub(super) async fn of(
        client: &Client,
        job: &RestoreJob,
    ) -> Result<Option<Self>, MetadataError> {
        Ok(KEY.read(client).await?.filter(|it| it.token == job.token))
    }

    /// Says where the fold lacks writes that the request has announced.
    pub(super) fn shortfall(self, job: &RestoreJob, fold: &[ManifestCollection]) -> Option<String> {
        let actual = reaches(job, fold);
        self.reaches.into_iter().find_map(|(name, time)| {
        let advice = match actual.get(&name) {
            Some(reached) if covers(*reached, time) => return None,
            Some(reached) => format!("it ends at {reached}, which --until can restore"),
            None => "choose another time or a backup".to_owned(),
        };
        Some(format!(
            "the write log no longer reaches {time} for {name}, because it is damaged or its base was deleted: {advice}"
        ))
    })
    }
}
