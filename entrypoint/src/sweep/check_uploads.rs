//! What must hold for uploads, whatever their fault was.

use anyhow::{Result, ensure};
use planner::records::{self, OperationKind, OperationPhase};

use super::case::{Case, Fault, Operation};
use super::cluster::Cluster;
use super::upload::{CHANGED, HALVES, MIGRATED, OVERWRITTEN};

/// The collections that a case uploads, and the shards of its file.
fn uploaded(operation: Operation) -> (Vec<&'static str>, &'static [u32]) {
    match operation {
        Operation::Upload(shards) => (vec![HALVES], shards),
        Operation::Uploads => (vec![MIGRATED[0], HALVES, MIGRATED[1]], &[0, 1]),
        _ => (Vec::new(), &[]),
    }
}

/// The shards that serve the file; `None` if there is no such collection.
async fn served(cluster: &Cluster, name: &str) -> Result<Option<Vec<u32>>> {
    match cluster
        .client_of(2)
        .collections()
        .await?
        .iter()
        .any(|it| it == name)
    {
        true => cluster.uploaded_shards(name).await.map(Some),
        false => Ok(None),
    }
}

pub(super) async fn serving_cluster(
    cluster: &Cluster,
    case: &Case<'_>,
    records: &[records::Operation],
) -> Result<()> {
    let (told, (names, shards)) = (case.told.lock().unwrap().clone(), uploaded(case.operation));
    for name in &names {
        let kind = OperationKind::Restore(vec![(*name).into()]);
        let own = Vec::from_iter(records.iter().filter(|it| it.kind == kind));
        ensure!(
            own.len() <= 1,
            "one upload of {name} is {} restores",
            own.len()
        );
        ensure!(
            own.len() == 1 || !told.uploads.contains(*name),
            "the accepted upload of {name} has no recorded end"
        );
        let has_finished = own.iter().any(|it| it.phase == OperationPhase::Finished);
        let expected = match has_finished {
            true => Some(shards),
            false => (*name == HALVES).then_some(&[][..]),
        };
        let served = served(cluster, name).await?;
        ensure!(
            served.as_deref() == expected,
            "in {name}, the shards {served:?} serve the upload"
        );
        ensure!(
            has_finished
                || !matches!(
                    case.fault,
                    None | Some((Fault::ChangeASetting | Fault::Recreate, _))
                ),
            "an upload fails without a fault"
        );
        if case.script.time_of(CHANGED).is_some() {
            let described = cluster.client_of(2).describe_collection(name).await?;
            ensure!(
                described.config["metadata"][CHANGED] == true,
                "the upload has undone a setting"
            );
        }
        ensure!(
            *name != HALVES
                || told
                    .outcome
                    .is_none_or(|code| (code == 200) == has_finished),
            "the upload was answered with {:?}",
            told.outcome
        );
        let is_cancelled = matches!(
            case.fault,
            Some((
                Fault::Cancel | Fault::PauseAndCancel | Fault::HangLeaderAndCancel,
                _
            ))
        );
        let has_alarm = cluster.tasks.iter().any(|task| {
            let alarm = task.state.borrow().signals.uploads.alarm();
            alarm.is_some_and(|it| it.contains(name))
        });
        ensure!(
            own.is_empty() || has_finished || is_cancelled || has_alarm,
            "the upload of {name} fails without an alarm"
        );
    }
    if case.fault.is_none() {
        let mut ends = Vec::from_iter(
            records
                .iter()
                .filter(|it| matches!(it.kind, OperationKind::Restore(_))),
        );
        ends.sort_by_key(|it| it.ended_at);
        let in_order = names
            .iter()
            .zip(ends)
            .all(|(name, it)| it.kind == OperationKind::Restore(vec![(*name).into()]));
        ensure!(in_order, "an upload has lost its place");
    }
    Ok(())
}

/// The collections are newer than the prepared store, so only a later backup or the log has them.
pub(super) async fn recovered_cluster(
    cluster: &Cluster,
    case: &Case<'_>,
    store_has_all: bool,
    has_undo_backup: bool,
) -> Result<()> {
    let (told, (names, shards)) = (case.told.lock().unwrap().clone(), uploaded(case.operation));
    for name in names {
        let served = served(cluster, name).await?;
        let is_right = match &served {
            _ if case.script.time_of(OVERWRITTEN).is_some() => served == Some(Vec::new()),
            Some(served) if told.is_cancelled => served.is_empty(),
            _ if store_has_all && told.uploads.contains(name) => served.as_deref() == Some(shards),
            Some(served) => served == shards || (served.is_empty() && name == HALVES),
            None => name != HALVES || !(store_has_all || has_undo_backup),
        };
        ensure!(
            is_right,
            "after the recovery, the shards {served:?} of {name} serve the upload"
        );
    }
    Ok(())
}
