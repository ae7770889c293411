//! Remembers why backups fail, so that the alarm can say which collection is at risk and why.

use std::collections::BTreeSet;

use planner::names::CollectionName;
use planner::records::backup::{BackupManifest, BackupScope};

use crate::backup::run::lack;

/// What the backups of this lead came to.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// What the last backup of everything lacked.
    lacked: BTreeSet<CollectionName>,
    alarm: Option<String>,
}

impl Failures {
    /// What a person must mend.
    pub(super) fn alarm(&self) -> Option<String> {
        self.alarm.clone()
    }

    /// No backup can be made, and that does not pass.
    pub(super) fn refused(&mut self, why: &str) {
        self.alarm = Some(format!("no backup can be made: {why}"));
    }

    /// One backup lacks a collection whenever its source dies, and the next one asks another: so the second counts.
    pub(super) fn made(&mut self, manifest: &BackupManifest) {
        if manifest.scope != BackupScope::All {
            return;
        }
        let lacking = manifest.collections.iter().filter(|it| !it.complete);
        let mut again = lacking.clone().filter(|it| self.lacked.contains(&it.name));
        self.alarm = again.next().map(|first| {
            let (all, first) = (1 + again.count(), lack(first));
            format!("two backups in a row lack the same collections ({all}), first {first}")
        });
        self.lacked = lacking.map(|it| it.name.clone()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn the_second_backup_without_a_collection_names_it_until_one_has_it() {
        let (mut failures, mut manifest) = (Failures::default(), sample::manifest());
        failures.made(&manifest);
        assert_eq!(failures.alarm(), None);
        failures.made(&manifest);
        let alarm = failures.alarm().unwrap();
        assert!(alarm.contains("(1), first collection-0000: "), "{alarm}");
        for there in &mut manifest.collections {
            there.complete = true;
        }
        failures.made(&manifest);
        assert_eq!(failures.alarm(), None);
    }
}
