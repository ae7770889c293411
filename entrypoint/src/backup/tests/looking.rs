//! For how long a look at the store counts.

use std::time::{Duration, Instant};

use planner::observed::Observed;
use planner::records::backup::BackupPlan;

use super::sample::{self, backup};
use super::{LONG, bench};
use crate::backup::cached_catalog::CachedCatalog;
use crate::backup::catalog::{BackupCatalog, Known, look};
use crate::store::testing::Fault;
use crate::store::{Created, Op};

/// More than a look with a gap counts for.
const LATER: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_look_with_a_gap_is_taken_anew_and_any_other_counts_until_something_changes() {
    let bench = bench(LONG);
    let plan = BackupPlan {
        backup: backup("20260228T090000Z"),
        ..sample::plan(1)
    };
    assert_eq!(
        bench.backup_store.create(&plan).await.unwrap(),
        Created::Ours
    );
    let looked = async || -> BackupCatalog {
        let ours = "store".into();
        let mut known = Known::new();
        let there = look(&bench.backup_store, &ours, "1.19.0", &mut known).await;
        there.unwrap()
    };
    let begun = Instant::now();
    let mut catalog = CachedCatalog::default();
    assert!(!catalog.counts(begun));

    // One read that fails, and no scheduled time would be taken for ever.
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    catalog.saw(looked().await, begun);
    assert!(matches!(
        catalog.last().unwrap().taken(),
        Observed::Unknown(_)
    ));
    assert_eq!(catalog.unread_since(), Some(begun));
    assert!(catalog.counts(begun));
    assert!(!catalog.counts(begun + LATER));

    // Again: it has been so since the first time.
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    catalog.saw(looked().await, begun + LATER);
    assert_eq!(catalog.unread_since(), Some(begun));

    catalog.saw(looked().await, begun + LATER);
    assert!(matches!(
        catalog.last().unwrap().taken(),
        Observed::Known(_)
    ));
    assert_eq!(catalog.unread_since(), None);
    assert!(catalog.counts(begun + 100 * LATER));
    catalog.forget();
    assert!(!catalog.counts(begun + LATER));
    assert!(catalog.last().is_none());
}
