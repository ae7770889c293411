//! Finds how far a generation's write log goes in Raft's log, or else its backups, so that a survivor can tell whether it
//! is current.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use planner::backup::folder::RecordRead;
use planner::ids::TaskId;
use planner::observation::LogPosition;
use planner::records::backup::BackupScope;
use planner::records::write_log::ObjectHeader;
use planner::time::Utc;

use super::object::parse_name;
use super::read::Log;
use crate::backup::BackupStore;

/// The highest Raft index that a task of this generation had applied in a poll, or `own` if none is higher.
///
/// This goes back only to the quarter that shows `task` before its own position, because the others got beyond that later.
pub(crate) async fn log_end(
    store: &BackupStore,
    task: &TaskId,
    own: LogPosition,
) -> Result<LogPosition> {
    let Some(log) = Log::open(store).await? else {
        return Ok(own);
    };
    let index_of = |header: &ObjectHeader| {
        let last = header
            .polls
            .last()
            .filter(|_| header.generation == own.generation);
        last.map(|poll| poll.raft.0)
    };
    for quarter in store.quarters().await?.into_iter().rev() {
        let headers = log.last_headers(quarter).await?;
        let highest = headers.iter().filter_map(index_of).max();
        if let Some(index) = highest.filter(|it| *it > own.index) {
            return Ok(LogPosition { index, ..own });
        }
        let mut of_task = headers.iter().filter(|it| it.task == *task);
        if of_task.any(|it| index_of(it).is_some_and(|index| index < own.index)) {
            break;
        }
    }
    Ok(own)
}

/// The Raft index at which this generation's last backup of all collections began, or `own` if that is not higher.
pub(crate) async fn backups_end(store: &BackupStore, own: LogPosition) -> Result<LogPosition> {
    for backup in store.list_backup_ids().await?.into_iter().rev() {
        let manifest = match store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => manifest,
            RecordRead::Absent | RecordRead::Invalid(_) => continue,
            RecordRead::Unreadable(why) => bail!(why),
        };
        if manifest.scope != BackupScope::AllCollections
            || store.deletion_reason(backup).await?.is_some()
        {
            continue;
        }
        if manifest.provenance.generation != own.generation {
            break;
        }
        if let Some(index) = store.read_cluster_settings(&manifest).await?.raft_index {
            let index = index.max(own.index);
            return Ok(LogPosition { index, ..own });
        }
    }
    Ok(own)
}

impl Log {
    /// The last intact header of each session in a quarter.
    async fn last_headers(&self, quarter: Utc) -> Result<Vec<ObjectHeader>> {
        let mut sessions: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for listed in self.store.objects(quarter).await? {
            if let Some((session, number)) = parse_name(&listed.key) {
                sessions.entry(session).or_default().insert(number, listed);
            }
        }
        let mut headers = Vec::new();
        for objects in sessions.into_values() {
            for listed in objects.into_values().rev() {
                if let Some((_, header)) = self.header(listed).await? {
                    headers.push(header);
                    break;
                }
            }
        }
        Ok(headers)
    }
}
