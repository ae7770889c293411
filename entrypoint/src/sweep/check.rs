//! What must hold after an operation, whatever its fault was.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use planner::backup::folder::RecordRead;
use planner::ids::Token;
use planner::records::backup::BackupManifest;
use planner::records::{self, OperationKind, OperationPhase, RestoreJob};
use planner::restore::lost_shards::losses;

use super::case::{COPY, Case, Fault, HANG, OUTAGE, Operation, SECOND_COPY};
use super::check_uploads;
use super::cluster::Cluster;
use super::data::Version::{self, BackedUp, Live, Logged, Restored};
use super::data::{ALIAS, NOTES, OTHER};
use super::reconcile;
use super::upload::HALVES;
use crate::backup::check_files::check;
use crate::backup::inventory::state_of_backup;
use crate::backup::request::BackupRequestRecord;

/// What operators were told.
#[derive(Clone, Default)]
pub(super) struct Told {
    /// The accepted requests.
    pub restores: Vec<RestoreJob>,
    pub backups: Vec<BackupRequestRecord>,
    pub is_cancelled: bool,
    pub has_final_backup: bool,
    /// The collections of the accepted uploads.
    pub uploads: BTreeSet<String>,
    /// The status of the last outcome that a client of an upload has heard.
    pub outcome: Option<u16>,
    /// A write to the lost shard was acknowledged.
    pub is_marked: bool,
}

/// What each name serves before the operation, and once it has finished.
fn names(operation: Operation) -> [(&'static str, Option<Version>, Option<Version>); 4] {
    let (live, restored) = (Some(Live), Some(Restored));
    let [notes, alias, other, copy] = match operation {
        Operation::Backup
        | Operation::FinalBackup
        | Operation::Upload(_)
        | Operation::Uploads
        | Operation::PutBack
        | Operation::WholeLoss => [live, live, live, None],
        Operation::DisasterRecovery => [Some(Logged), Some(Logged), Some(BackedUp), None],
        Operation::RestoreAs => [live, live, live, restored],
        Operation::Switch => [live, restored, live, restored],
        Operation::RestoreDeleted
        | Operation::Replace
        | Operation::KeepName
        | Operation::KeepNameFromOtherStore
        | Operation::ReplaceFromOtherStore => [restored, restored, live, None],
        Operation::ReplaceFromLog | Operation::LostShard => {
            [Some(Logged), Some(Logged), live, None]
        }
        Operation::KeepAllNames => [restored, restored, restored, None],
    };
    let before = live.filter(|_| operation != Operation::RestoreDeleted);
    [
        (NOTES, before, notes),
        (ALIAS, before, alias),
        (OTHER, live, other),
        (COPY, None, copy),
    ]
}

/// The checks for a cluster whose tasks have kept running.
pub(super) async fn serving_cluster(cluster: &Cluster, case: &Case<'_>) -> Result<()> {
    let (told, written) = (
        case.told.lock().unwrap().clone(),
        cluster.network.jobs.lock().unwrap().clone(),
    );
    let written = Vec::from_iter(written.into_iter().map(|(_, job)| job));
    let records = Cluster::operations(cluster.leader().context("there is no leader")?);
    let end_of = |id: &Token| {
        let record = records.iter().find(|it| it.id == *id && it.has_ended());
        record.context("an accepted request has no recorded end")
    };
    for accepted in &told.restores {
        let phase = end_of(&accepted.token)?.phase;
        let own = written.iter().filter(|it| it.token == accepted.token);
        let mut ends = own.filter(|it| it.has_ended());
        ensure!(
            ends.all(|job| records::Operation::from(job).phase == phase),
            "a restore has also ended otherwise than its record says"
        );
    }
    for accepted in &told.backups {
        let record = end_of(&accepted.token)?;
        let backup = record.backup.context("an accepted backup has not begun")?;
        let (phase, outcome) = state_of_backup(&cluster.tasks[0].store, backup).await;
        ensure!(
            phase == record.phase,
            "a backup is recorded as {:?}, but: {outcome}",
            record.phase
        );
    }
    if let (Operation::Backup, Some((Fault::SecondBackup, _))) = (case.operation, case.fault) {
        ensure!(told.backups.len() == 2, "a second backup is refused");
    }
    // A request whose answer was lost may have been carried out, so the record counts and not the answer.
    let has_finished = |is_second: bool| {
        let second = OperationKind::Restore(vec![SECOND_COPY.into()]);
        let mut finished = records
            .iter()
            .filter(|it| it.phase == OperationPhase::Finished);
        finished.any(|it| {
            matches!(it.kind, OperationKind::Restore(_)) && (it.kind == second) == is_second
        })
    };
    ensure!(
        !(told.is_cancelled && has_finished(false)) || case.operation == Operation::Uploads,
        "a cancelled restore has finished"
    );
    check_uploads::serving_cluster(cluster, case, &records).await?;
    ensure_names_were_closed_briefly(cluster, case)?;
    if case.operation == Operation::PutBack {
        let is_accepted = told.restores.iter().any(|it| it.put_back.is_some());
        ensure!(
            is_accepted || case.fault.is_some(),
            "the restore is refused without a fault"
        );
        ensure!(
            !is_accepted || told.is_cancelled || has_finished(false),
            "one fault has ended the restore"
        );
        let is_rewritten = matches!(case.fault, Some((Fault::WriteADeletedPoint, _)));
        return cluster
            .check_put_back(has_finished(false), is_rewritten)
            .await;
    }
    if case.operation == Operation::WholeLoss {
        // A shard's only replica may be lost again.
        let has_all_tasks = cluster.living().count() == cluster.tasks.len();
        let serves_all = cluster.serves_whole_loss().await?;
        ensure!(
            serves_all || told.is_cancelled || !has_all_tasks,
            "a lost shard is not back"
        );
        // A hung leader's late job finds nothing to load.
        let jobs = (written.iter()).filter(|job| losses(job).values().any(|it| it.lost.round > 0));
        let jobs = BTreeSet::from_iter(jobs.map(|it| &it.token));
        ensure!(
            jobs.len() <= 1 || !has_all_tasks,
            "one loss takes {} jobs",
            jobs.len()
        );
        return Ok(());
    }
    if case.operation == Operation::LostShard {
        // The shard's only replica may be lost again.
        let has_all_tasks = cluster.living().count() == cluster.tasks.len();
        let serves = cluster
            .serves_lost_shard(told.is_marked && has_all_tasks)
            .await?;
        ensure!(
            serves == has_finished(false) || !(has_all_tasks || serves),
            "the shard serves: {serves}, but its restore says otherwise"
        );
        let is_accepted = told.restores.iter().any(|it| it.lost_shards.is_some());
        ensure!(
            is_accepted || case.fault.is_some(),
            "the restore is refused without a fault"
        );
        ensure!(
            !is_accepted || told.is_cancelled || has_finished(false),
            "one fault has ended the restore"
        );
        ensure!(
            cluster.version_of(OTHER).await? == Some(Live),
            "{OTHER} has changed"
        );
        return Ok(());
    }
    let is_done = has_finished(false)
        || matches!(
            case.operation,
            Operation::Backup | Operation::DisasterRecovery
        );
    let second = (SECOND_COPY, None, has_finished(true).then_some(Restored));
    for (name, before, after) in names(case.operation).into_iter().chain([second]) {
        let expected = if is_done || name == SECOND_COPY {
            after
        } else {
            before
        };
        let served = cluster.version_of(name).await?;
        ensure!(
            served == expected,
            "{name} serves {served:?} instead of {expected:?}"
        );
        if served != before
            && before.is_some()
            && name != ALIAS
            && case.operation != Operation::DisasterRecovery
        {
            ensure!(
                has_backup_of(cluster, name, Live).await?,
                "what {name} served is in no backup"
            );
        }
    }
    ensure_no_name_given_up_in_hang(case)
}

/// The checks for the generation after all tasks were stopped or lost.
pub(super) async fn recovered_cluster(cluster: &Cluster, case: &Case<'_>) -> Result<()> {
    let store_has_all = case.told.lock().unwrap().has_final_backup || case.ships_log();
    if case.operation == Operation::PutBack {
        return match store_has_all {
            true => cluster.check_put_back(false, false).await,
            false => cluster.ensure_no_temporary_collection().await,
        };
    }
    let was_deleted = |name| {
        let deletion = format!("DELETE /collections/{name}");
        case.script.time_of(&deletion).is_some()
    };
    // With a log that has ended before it, no fold takes an undo backup.
    let has_undo_backup = |name| was_deleted(name) && !case.has_log();
    check_uploads::recovered_cluster(cluster, case, store_has_all, has_undo_backup(HALVES)).await?;
    for (name, before, after) in names(case.operation) {
        let served = cluster.version_of(name).await?;
        let is_replaced = before.is_some() && name != ALIAS && has_undo_backup(name);
        let is_backed_up = name != COPY && !store_has_all && !is_replaced;
        let stored = match name == OTHER || !case.has_log() {
            true => BackedUp,
            false => Logged,
        };
        ensure!(
            served == before || served == after || (is_backed_up && served == Some(stored)),
            "after the recovery, {name} serves {served:?}"
        );
        if was_deleted(name) && before.is_some() {
            ensure!(
                has_backup_of(cluster, name, Live).await?,
                "what {name} served is in no backup"
            );
        }
    }
    Ok(())
}

/// Clients wait from the closing of a name that a restore keeps until that restore ends.
fn ensure_names_were_closed_briefly(cluster: &Cluster, case: &Case<'_>) -> Result<()> {
    let is_undisturbed = matches!(
        case.fault,
        None | Some((Fault::SecondBackup | Fault::SecondRestore, _))
    );
    let longest = match is_undisturbed {
        true => Duration::from_secs(8),
        false => 3 * OUTAGE,
    };
    let (jobs, downloads) = (&cluster.network.jobs, &cluster.network.downloads);
    let jobs = jobs.lock().unwrap_or_else(PoisonError::into_inner);
    let downloads = downloads.lock().unwrap_or_else(PoisonError::into_inner);
    let closes = |job: &RestoreJob| {
        job.keeps_names && job.replaced_collections().any(|it| job.closed.contains(it))
    };
    for (closed, job) in jobs.iter().filter(|(_, it)| closes(it)) {
        // A deposed leader's late record ends when the next leader puts its own back.
        let is_open = |it: &RestoreJob| it.token != job.token || it.has_ended();
        let mut ends = jobs.iter().filter(|(at, it)| at >= closed && is_open(it));
        let opened = ends.next().context("a name stays closed")?.0;
        ensure!(
            opened - *closed <= longest,
            "a name was closed for over {longest:?}"
        );
        // The shards that an upload lacks come from its undo backup.
        let keeps_shards = case.operation == Operation::Upload(&[0]);
        ensure!(
            !is_undisturbed
                || keeps_shards
                || !downloads.iter().any(|at| closed < at && *at < opened),
            "a shard was downloaded behind a closed name"
        );
    }
    Ok(())
}

/// A collection cannot be created while a peer hangs, so its name would stay closed for as long.
fn ensure_no_name_given_up_in_hang(case: &Case<'_>) -> Result<()> {
    let keeps_names = matches!(
        case.operation,
        Operation::KeepName | Operation::KeepAllNames | Operation::KeepNameFromOtherStore
    );
    let deleted = case.script.time_of(&format!("DELETE /collections/{NOTES}"));
    if let (true, Some(hung), Some(deleted)) = (keeps_names, case.script.time_of(HANG), deleted) {
        let known = hung + 2 * reconcile::INTERVAL..hung + OUTAGE;
        ensure!(
            !known.contains(&deleted),
            "{NOTES} was deleted while a peer was known to hang"
        );
    }
    Ok(())
}

/// Whether a backup with intact files has this version of the collection.
async fn has_backup_of(cluster: &Cluster, name: &str, version: Version) -> Result<bool> {
    let store = &cluster.tasks[0].store;
    let has_it = |manifest: &BackupManifest| {
        let entry = manifest
            .collections
            .iter()
            .find(|it| it.name.0 == name && it.has_all_shards);
        entry.is_some_and(|it| it.files[0].points_after_snapshot.points == version as u64)
    };
    for backup in store.list_backup_ids().await?.into_iter().rev() {
        if let RecordRead::Valid(manifest) = store.read_manifest(backup).await
            && has_it(&manifest)
            && store.deletion_reason(backup).await?.is_none()
        {
            let checked = check(store, &manifest).await;
            return Ok(checked.corrupt.is_empty() && checked.unreadable.is_empty());
        }
    }
    Ok(false)
}
