//! Removes the counters of a deleted collection.

use std::sync::atomic::Ordering;

use crate::content_manager::toc::TableOfContent;

impl TableOfContent {
    pub(in crate::content_manager::toc) fn forget_metrics(&self, collection: &str) {
        self.collection_hw_metrics.remove(collection);
        self.telemetry.snapshots.remove_if(collection, |_, it| {
            it.running_snapshots.get(Ordering::Relaxed) + it.running_snapshot_recovery.get(Ordering::Relaxed) == 0
        });
    }
}
