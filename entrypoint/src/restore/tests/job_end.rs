//! Tests that the end of a restore which cannot be recorded does not stay silent.

use planner::ids::Token;
use planner::records::{FORMAT, OPERATION_KEY_PREFIX, RestoreJob, RestoreJobState};
use serde_json::json;

use crate::backup::tests::sample;
use crate::restore::retry::TRANSIENT_RETRY_PERIOD;
use crate::restore::tests::accepting_loss::Recovery;

#[tokio::test]
async fn an_end_that_stays_unrecorded_becomes_a_reason_to_wait() {
    let (recovery, mut restorer) = Recovery::begun().await;
    let job = RestoreJob {
        format: FORMAT,
        token: Token("ended".to_owned()),
        requested_by: "operator".to_owned(),
        requested_at: sample::now(),
        backup: sample::manifest().backup,
        source_store: None,
        collections: Default::default(),
        times_found_corrupt: 0,
        state: RestoreJobState::Finished,
        closed: Default::default(),
        keeps_names: false,
        undo_backup: None,
        until: None,
        lost_shards: None,
        further_losses: Default::default(),
        put_back: None,
    };
    let key = format!("{OPERATION_KEY_PREFIX}ended");
    recovery.put(&key, &json!({"format": 2})).await;
    assert!(!restorer.rest_after(Some(job.clone())).await.unwrap());

    *restorer.unrecorded_since.as_mut().unwrap() -= TRANSIENT_RETRY_PERIOD;
    let why = restorer.rest_after(Some(job.clone())).await.unwrap_err();
    assert!(format!("{why:#}").contains(&key), "{why:#}");

    recovery.put(&key, &json!(null)).await;
    assert!(restorer.rest_after(Some(job)).await.unwrap());
    assert_eq!(restorer.unrecorded_since, None);
}
