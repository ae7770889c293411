//! Reads the log's objects in full. A fold reads only one replica's blocks, and goes around damage where it can.

use std::sync::Arc;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use planner::time::Utc;

use super::object;
use super::read::Log;
use crate::backup::BackupStore;
use crate::backup::check_files::FileCheckSummary;
use crate::backup::throttle::ReadThrottle;
use crate::log::error_chain;
use crate::store::{ListedBlob, Op, StoreError};

/// Each of these objects is in memory as a whole.
const CONCURRENT_READS: usize = 4;

/// Checks the objects of the quarters that begin at `first` or later, or of all.
pub(crate) async fn check_log(
    store: &BackupStore,
    first: Option<Utc>,
    throttle: &mut ReadThrottle,
) -> FileCheckSummary {
    let mut found = FileCheckSummary::default();
    if let Err(why) = check_quarters(store, first, throttle, &mut found).await {
        found.unreadable.push(format!("{why:#}"));
    }
    found
}

async fn check_quarters(
    store: &BackupStore,
    first: Option<Utc>,
    throttle: &mut ReadThrottle,
    found: &mut FileCheckSummary,
) -> Result<()> {
    let mut quarters = store.quarters().await?;
    quarters.retain(|quarter| first.is_none_or(|first| *quarter >= first));
    if quarters.is_empty() {
        return Ok(());
    }
    let Some(log) = Log::open(store).await? else {
        return Ok(());
    };
    let log = &log;
    for quarter in quarters {
        let mut objects = store.objects(quarter).await?;
        objects.retain(|listed| object::parse_name(&listed.key).is_some());
        let mut checks = stream::iter(objects)
            .map(|listed| async move { (log.check(&listed).await, listed) })
            .buffered(CONCURRENT_READS);
        while let Some((checked, ListedBlob { key, size })) = checks.next().await {
            match checked {
                Ok(None) => {}
                Ok(Some(Ok(()))) => {
                    found.intact_count += 1;
                    found.intact_bytes += size;
                }
                Ok(Some(Err(why))) => found.corrupt.push(format!("{key} is corrupt: {why:#}")),
                // Every other object would wait for its deadline too.
                Err(error) if error.is_unresponsive() => return Err(error.into()),
                Err(error) => found.unreadable.push(error_chain(&error)),
            }
            throttle.acquire(size.try_into()?).await;
        }
    }
    Ok(())
}

impl Log {
    /// Returns `None` if the object has expired since it was listed.
    async fn check(&self, listed: &ListedBlob) -> Result<Option<Result<()>>, StoreError> {
        let repository = Arc::clone(&self.repository);
        let key = listed.key.clone();
        let length = listed.size as usize;
        let checked = self.store.run_on_log(Op::Read, move |store| {
            let bytes = store.blocking().piece(&key, 0, length)?;
            Ok(bytes.map(|bytes| object::check(&repository, &key, &bytes)))
        });
        checked.await
    }
}
