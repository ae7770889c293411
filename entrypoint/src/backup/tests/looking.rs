//! Tests how long the backup catalog stays fresh.

use std::assert_matches;
use std::time::Duration;

use planner::observed::Observed;
use planner::records::backup::BackupPlan;
use tokio::time::Instant;

use super::sample::{self, backup};
use super::{LONG, bench};
use crate::backup::catalog::{BackupCatalog, CatalogReadContext};
use crate::store::testing::Fault;
use crate::store::{CreateOutcome, Op};

/// A delay after which a catalog that contains an unreadable backup is stale.
const LATER: Duration = Duration::from_secs(60);

#[tokio::test]
async fn catalog_expires_only_after_a_read_error_or_invalidation() {
    let bench = bench(LONG);
    let plan = BackupPlan {
        backup: backup("20260228T090000Z"),
        ..sample::plan(1)
    };
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    let reader = CatalogReadContext {
        backup_store: &bench.backup_store,
        store_id: &"store".into(),
        qdrant_version: "1.19.0",
    };
    let begun = Instant::now();
    let mut catalog = BackupCatalog::default();
    assert!(!catalog.is_fresh(begun));

    // Without expiry, one failed read would block scheduled backups forever.
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    catalog.reload(reader).await.unwrap();
    assert_matches!(catalog.scheduling_input(), Observed::Unknown(_));
    let first = catalog.unreadable_since().unwrap();
    assert!(first >= begun);
    assert!(catalog.is_fresh(first));
    assert!(!catalog.is_fresh(first + LATER));

    // After a second failed read, `unreadable_since` still reports the time of the first failure.
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    catalog.reload(reader).await.unwrap();
    assert_eq!(catalog.unreadable_since(), Some(first));

    catalog.reload(reader).await.unwrap();
    assert_matches!(catalog.scheduling_input(), Observed::Known(_));
    assert_eq!(catalog.backups().len(), 1);
    assert_eq!(catalog.unreadable_since(), None);
    assert!(catalog.is_fresh(first + 100 * LATER));
    catalog.invalidate();
    assert!(!catalog.is_fresh(first));
}
