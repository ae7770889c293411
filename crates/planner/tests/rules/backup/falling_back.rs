//! Tests aliases and alarms when some collections must be restored from an older backup.

use planner::records::RestoreProgress;
use planner::records::backup::{BackupManifest, BackupTrigger};
use planner::restore::disaster_recovery::{
    initial_progress, with_backup_and_fallbacks, with_collection_restored,
};
use planner::restore::fallback::{aliases_to_restore, fallback_warnings, lost_writes_warning};

use crate::backup::sample::{SLOT, backup_id, generation, manifest, name, seen};

const OLDER: &str = "20260228T090000Z";

/// The progress of a restore that took `articles` from the newest backup and `notes` from the previous one.
fn record() -> RestoreProgress {
    let begun = with_backup_and_fallbacks(
        &initial_progress(generation(2)),
        &manifest(),
        [(name("notes"), backup_id(OLDER))].into(),
    );
    with_collection_restored(
        &with_collection_restored(&begun, &name("articles"), "a"),
        &name("notes"),
        "n",
    )
}

fn with_alias_on(id: &str, target: &str) -> BackupManifest {
    let mut manifest = BackupManifest {
        backup: backup_id(id),
        ..manifest()
    };
    for entry in &mut manifest.collections {
        let own = (entry.name.0 == target).then(|| "live".to_owned());
        entry.description.as_mut().unwrap().aliases = own.into_iter().collect();
    }
    manifest
}

#[test]
fn an_alias_does_not_point_to_a_collection_restored_from_before_the_switch() {
    for (then, now, target) in [
        ("articles", "notes", "articles"),
        ("notes", "notes", "notes"),
        ("nothing", "notes", "notes"),
        ("notes", "articles", "articles"),
    ] {
        let manifests = [with_alias_on(SLOT, now), with_alias_on(OLDER, then)];
        assert_eq!(
            aliases_to_restore(&record(), &manifests),
            [("live".to_owned(), name(target))].into(),
            "{then} {now}"
        );
    }
}

#[test]
fn every_collection_that_fell_back_or_is_left_out_is_named() {
    let backups = [
        seen(OLDER, &["articles", "notes", "y"]),
        seen(SLOT, &["articles", "notes", "x", "y"]),
    ];
    let mut record = record();
    record
        .corrupt_collections
        .extend(["x", "y"].map(|bad| (backup_id(SLOT), name(bad))));
    let found = fallback_warnings(&backups, &record, false);
    assert_eq!(
        found[&backup_id(SLOT)],
        [
            format!("notes comes from backup {OLDER}, which is 15 min older"),
            "x is left out".to_owned()
        ]
    );
    assert_eq!(found[&backup_id(OLDER)], ["y is left out"]);
}

#[test]
fn a_skipped_complete_backup_is_reported_unless_an_operator_chose_the_backup() {
    let all = ["articles", "notes"];
    let record = RestoreProgress {
        fallback_backups: Default::default(),
        ..record()
    };
    assert!(fallback_warnings(&[seen(OLDER, &all), seen(SLOT, &all)], &record, false).is_empty());
    let backups = [seen(SLOT, &all), seen("20260228T121500Z", &all)];
    assert_eq!(
        fallback_warnings(&backups, &record, false)
            .values()
            .flatten()
            .filter(|why| why.ends_with("3 h older"))
            .count(),
        2
    );
    assert!(fallback_warnings(&backups, &record, true).is_empty());
}

#[test]
fn only_the_final_backup_of_the_previous_generation_has_every_write() {
    let mut chosen = manifest();
    let earliest = crate::backup::sample::at("2026-02-28T09:00:07Z");
    chosen.collections[0].files.last_mut().unwrap().started = earliest;
    let own = chosen.provenance.generation.clone();
    let (short, others) = (
        &chosen.collections[0].name,
        chosen.collections[1].files[0].started,
    );
    let missing = Some(format!(
        "writes since {earliest} may be missing in {short}; writes since {others} may be missing in the other collections"
    ));
    assert_eq!(lost_writes_warning(&chosen, Some(&own)), missing);
    chosen.trigger = BackupTrigger::Final;
    assert_eq!(lost_writes_warning(&chosen, Some(&own)), None);
    assert_eq!(
        lost_writes_warning(&chosen, Some(&generation(own.number + 1))),
        missing
    );
    assert_eq!(lost_writes_warning(&chosen, None), missing);
    chosen.collections.truncate(1);
    assert_eq!(
        lost_writes_warning(&chosen, None),
        Some(format!("writes since {earliest} may be missing"))
    );
}
