//! Removes the counters of deleted collections.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::content_manager::toc::TableOfContent;

type Forget = Box<dyn Fn(&dyn Fn(&String) -> bool) + Send>;

/// One for each worker of the REST and gRPC servers, which keep their statistics to themselves.
static FORGETTERS: Mutex<Vec<Forget>> = Mutex::new(Vec::new());

impl TableOfContent {
    /// After each deletion, `forget` gets a function that says which names still exist.
    pub fn on_deletion(forget: impl Fn(&dyn Fn(&String) -> bool) + Send + 'static) {
        FORGETTERS.lock().push(Box::new(forget));
    }

    /// It takes every name that is gone, because a request that arrives after a deletion brings the counters back.
    pub(in crate::content_manager::toc) async fn forget_metrics(&self) {
        let collections: HashSet<String> = self.collections.read().await.keys().cloned().collect();
        let aliases = self.alias_persistence.read().await;
        let exists = |name: &String| collections.contains(name) || aliases.check_alias_exists(name);
        self.collection_hw_metrics.retain(|name, _| exists(name));
        self.telemetry.snapshots.retain(|name, it| {
            exists(name) || it.running_snapshots.get(Ordering::Relaxed) + it.running_snapshot_recovery.get(Ordering::Relaxed) > 0
        });
        FORGETTERS.lock().iter().for_each(|forget| forget(&exists));
    }
}
