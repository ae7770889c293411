//! Tracks backup failures, so that the alarm can name the collection at risk and the cause.

use std::collections::BTreeSet;

use planner::backup::create::beside_restore::was_being_replaced;
use planner::names::CollectionName;
use planner::records::backup::{BackupManifest, BackupScope};

use crate::backup::run::describe_why_incomplete;

/// The backup failures seen during this leader's term.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The collections that were incomplete in the last backup of all collections.
    last_incomplete: BTreeSet<CollectionName>,
    alarm: Option<String>,
}

impl Failures {
    /// The alarm text, if backups are failing in a way that needs an operator.
    pub(super) fn alarm(&self) -> Option<String> {
        self.alarm.clone()
    }

    /// Records a failure that prevents all backups and does not resolve by itself.
    pub(super) fn record_permanent_failure(&mut self, why: &str) {
        self.alarm = Some(format!("backups cannot run: {why}"));
    }

    /// Records a finished backup. The alarm needs two incomplete backups in a row, because a single incomplete backup
    /// is expected whenever a source task dies. The next backup then uses another replica.
    pub(super) fn record_finished_backup(&mut self, manifest: &BackupManifest) {
        if manifest.scope != BackupScope::AllCollections {
            return;
        }
        let incomplete = manifest.collections.iter().filter(|it| !it.has_all_shards);
        // Such a collection takes no writes, and its restore has an alarm of its own.
        let incomplete = incomplete.filter(|it| !was_being_replaced(it));
        let mut again = incomplete
            .clone()
            .filter(|it| self.last_incomplete.contains(&it.name));
        self.alarm = again.next().map(|first| {
            let (all, first) = (1 + again.count(), describe_why_incomplete(first));
            format!(
                "backups are incomplete: {all} collection(s) were incomplete in two consecutive backups, including {first}"
            )
        });
        self.last_incomplete = incomplete.map(|it| it.name.clone()).collect();
    }
}

#[cfg(test)]
mod tests {
    use planner::backup::create::beside_restore::BEING_REPLACED;
    use planner::backup::write_log::fold::discard;

    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_backup_that_leaves_a_collection_to_its_restore_has_not_failed() {
        let (mut failures, mut manifest) = (Failures::default(), sample::manifest());
        let alarms = [BEING_REPLACED, BEING_REPLACED, "timed out", "timed out"].map(|why| {
            for collection in &mut manifest.collections {
                discard(collection, why);
            }
            failures.record_finished_backup(&manifest);
            failures.alarm().is_some()
        });
        assert_eq!(alarms, [false, false, false, true]);
    }

    #[test]
    fn alarm_names_a_collection_from_its_second_incomplete_backup_until_it_is_complete() {
        let (mut failures, mut manifest) = (Failures::default(), sample::manifest());
        failures.record_finished_backup(&manifest);
        assert_eq!(failures.alarm(), None);
        failures.record_finished_backup(&manifest);
        let alarm = failures.alarm().unwrap();
        assert!(
            alarm.contains(
                "1 collection(s) were incomplete in two consecutive backups, including collection-0000: "
            ),
            "{alarm}"
        );
        for collection in &mut manifest.collections {
            collection.has_all_shards = true;
        }
        failures.record_finished_backup(&manifest);
        assert_eq!(failures.alarm(), None);
    }
}
