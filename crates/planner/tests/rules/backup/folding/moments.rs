//! A collection is folded up to one moment, with the shard keys and aliases that it had then.

use planner::backup::write_log::fold::{Folded, Sources, discard};
use planner::backup::write_log::history::History;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::{BackupTrigger, RESTIC_BACKUP_RECORD_FORMAT, ShardKey};
use planner::records::write_log::{Event, Origin, second};
use planner::restore::disaster_recovery::initial_progress;
use planner::restore::fold::fold_order;

use super::log::{EMPTY, Log, RESTARTED, start};
use crate::backup::sample::{self, generation, name};

/// Each collection with its aliases, and the second of each shard's last write. The backup has `articles` as `live`.
fn folded(history: &History) -> Vec<String> {
    let mut backup = sample::manifest();
    backup.format = RESTIC_BACKUP_RECORD_FORMAT;
    backup.collections.retain(|it| it.name.0 == "articles");
    backup.collections[0].description.as_mut().unwrap().aliases = ["live".to_owned()].into();
    let sources = Sources {
        reference: Some(backup.backup),
        backups: vec![backup],
        ..Sources::default()
    };
    let describe = |(name, folded): (_, Folded<'_>)| match folded {
        Folded::Unchanged(entry) => {
            format!("{name} {:?} backup", entry.description.unwrap().aliases)
        }
        Folded::FromLog(listed, chains) => {
            let ends = chains
                .values()
                .map(|it| (it.sections.last().unwrap().ended - start()) / 1000);
            format!("{name} {:?} {:?}", listed.aliases, Vec::from_iter(ends))
        }
    };
    let collections = sources.plan(history).unwrap().collections.into_iter();
    collections
        .map(describe)
        .map(|it| it.replace('"', ""))
        .collect()
}

/// `articles` gets a second key at second 10.
fn with_a_new_key(old: Option<Origin>, new: Option<Origin>) -> Log {
    let mut log = Log::default();
    log.list(0, "articles", 1, &[]);
    log.write(1, ("articles", 0), old, [0, 30]);
    log.list(10, "articles", 2, &[]);
    log.write(1, ("articles", 1), new, [10, 30]);
    log
}

#[test]
fn no_shard_key_is_left_out() {
    for (old, new, expected) in [
        (EMPTY, EMPTY, "articles {} [30, 30]"),
        (EMPTY, None, "articles {} [9]"),
        (None, EMPTY, "articles {live} backup"),
    ] {
        assert_eq!(folded(&with_a_new_key(old, new).history()), [expected]);
    }
}

#[test]
fn a_corrupt_description_costs_only_the_time_since_it_changed() {
    let mut history = with_a_new_key(EMPTY, EMPTY).history();
    let copy = history.copies_of("articles", (0, 2)).unwrap()[0].clone();
    history.discard(&copy);
    assert_eq!(folded(&history), ["articles {} [9]"]);
}

#[test]
fn a_shard_that_ends_early_ends_the_others_only_in_a_restore_to_a_time() {
    for (has_gap, last, expected) in [
        (true, 12, 12),
        (true, 30, 10),
        (false, 70, 70),
        (false, 80, 10),
    ] {
        let mut log = Log::default();
        log.list(0, "articles", 2, &[]);
        log.write(1, ("articles", 0), EMPTY, [0, last]);
        let gap = log.write(2, ("articles", 1), EMPTY, [0, 10]);
        if has_gap {
            log.add(2, 11, gap);
        }
        for (until, end) in [(Some(last), expected), (None, last)] {
            assert_eq!(
                folded(&log.history_until(until)),
                [format!("articles {{}} [{end}, 10]")]
            );
        }
    }
}

#[test]
fn a_lost_shard_costs_neither_a_later_shard_key_nor_a_new_alias() {
    let mut log = Log::default();
    log.list(0, "articles", 1, &[]);
    log.write(2, ("articles", 0), EMPTY, [0, 10]);
    log.list(90, "articles", 2, &["new"]);
    log.write(1, ("articles", 1), EMPTY, [90, 100]);
    assert_eq!(folded(&log.history()), ["articles {new} [10, 100]"]);
}

#[test]
fn an_alias_does_not_move_to_a_collection_that_ends_before_the_switch() {
    for (covered, is_deleted, expected) in [
        (10, false, &["articles {live} [30]", "new {} [10]"][..]),
        (10, true, &["articles {live} [30]", "new {} [10]"]),
        (22, true, &["new {live} [22]"]),
    ] {
        let mut log = Log::default();
        log.list(0, "articles", 1, &["live"]);
        log.list(0, "new", 1, &[]);
        log.write(1, ("articles", 0), EMPTY, [0, 30]);
        let gap = log.write(1, ("new", 0), EMPTY, [0, covered]);
        log.add(1, covered + 1, gap);
        log.list(20, "articles", 1, &[]);
        log.list(20, "new", 1, &["live"]);
        if is_deleted {
            log.add(
                1,
                30,
                Event::Deleted {
                    uuid: "articles".to_owned(),
                },
            );
        }
        assert_eq!(folded(&log.history()), expected);
    }
}

#[test]
fn the_only_collection_is_gone_only_if_the_log_has_its_deletion() {
    for (deleted, expected) in [
        ("articles", &[][..]),
        ("other", &["articles {live} backup"]),
    ] {
        let mut log = Log::default();
        log.list(0, deleted, 1, &[]);
        log.add(
            1,
            5,
            Event::Deleted {
                uuid: deleted.to_owned(),
            },
        );
        assert_eq!(folded(&log.history()), expected);
    }
}

#[test]
fn a_final_backup_needs_a_fold_only_if_a_cluster_has_served_after_it() {
    let history = with_a_new_key(EMPTY, EMPTY).history();
    for (id, made_by, is_needed, is_false_end) in [
        ("20260228T091711Z", 1, false, false),
        ("20260228T091700Z", 1, true, true),
        ("20260228T091711Z", 0, true, false),
    ] {
        let mut backup = super::restic(id);
        let contents = sample::contents(&mut backup);
        (contents.trigger, contents.generation) = (BackupTrigger::Final, generation(made_by));
        let order = fold_order(
            &[backup],
            &initial_progress(generation(2)),
            Some(&generation(1)),
        );
        let order = order.unwrap();
        assert_eq!(order.is_needed(&history), is_needed, "{id} {made_by}");
        assert_eq!(
            order.is_false_end(&history, Some(&generation(1))),
            is_false_end,
            "{id} {made_by}"
        );
    }
}

#[test]
fn an_ordered_stop_is_not_the_end_if_any_object_is_newer() {
    let is_the_end = |log: &Log| {
        let (history, sources) = (log.history(), Sources::default());
        let is_final = sources.plan(&history).unwrap().is_final;
        [is_final, !history.has_changed_after(start() + 10_000)]
    };
    let mut log = Log {
        stop: Some(10),
        without_checkpoint: Some(1 + RESTARTED),
        ..Log::default()
    };
    log.list(0, "articles", 1, &[]);
    log.write(1, ("articles", 0), EMPTY, [0, 10]);
    let (shard, peers) = (("articles".to_owned(), ShardId(0)), [PeerId(1)].into());
    log.add(1, 0, Event::Active { shard, peers });
    assert_eq!(is_the_end(&log), [true; 2]);
    log.write(1 + RESTARTED, ("articles", 0), None, [13, 30]);
    assert_eq!(is_the_end(&log), [false; 2]);
}

#[test]
fn a_task_that_starts_again_right_after_a_backup_continues_it() {
    let mut log = Log::default();
    log.list(0, "articles", 1, &[]);
    log.write(1, ("articles", 0), None, [0, 10]);
    log.write(1 + RESTARTED, ("articles", 0), None, [13, 30]);
    let mut backup = sample::manifest();
    backup.format = RESTIC_BACKUP_RECORD_FORMAT;
    let entry = &mut backup.collections[0];
    entry.description.as_mut().unwrap().shard_keys = [(ShardId(0), ShardKey::Number(0))].into();
    let (file, last_second) = (&mut entry.files[0], second(start() + 10_000));
    (file.source_task, file.started, file.ended) = (sample::task(101), last_second, last_second);
    let sources = Sources {
        backups: vec![backup],
        ..Sources::default()
    };
    assert_eq!(
        sources.plan(&log.history()).unwrap().reached,
        start() + 30_000
    );
}

#[test]
fn a_task_that_has_started_again_is_not_idle_in_its_former_stream() {
    let mut log = Log::default();
    log.list(0, "articles", 2, &[]);
    log.write(1, ("articles", 0), EMPTY, [0, 30]);
    log.write(2, ("articles", 1), EMPTY, [0, 10]);
    let (shard, start) = (
        ("articles".to_owned(), ShardId(1)),
        vec![((1, 1), 99)].into(),
    );
    log.add(
        2 + RESTARTED,
        20,
        Event::Stream {
            id: 0,
            shard,
            began: 0,
            start,
            origin: None,
        },
    );
    let history = log.history_until(Some(30));
    assert_eq!(folded(&history), ["articles {} [10, 10]"]);
}

#[test]
fn only_a_recovery_brings_back_a_collection_whose_successor_may_be_lost() {
    let mut log = Log::default();
    log.list(0, "articles", 1, &[]);
    log.list(0, "new", 1, &[]);
    let uuid = "articles".to_owned();
    log.add(1, 5, Event::Deleted { uuid });
    assert_eq!(folded(&log.history()), ["articles {live} backup"]);
    assert_eq!(folded(&log.history_until(Some(6))), [""; 0]);
}

#[test]
fn a_collection_without_shard_keys_does_not_show_that_the_tasks_stopped_in_order() {
    let mut log = Log::default();
    log.list(0, "articles", 0, &[]);
    assert!(!Sources::default().plan(&log.history()).unwrap().is_final);
}

#[test]
fn a_collection_does_not_go_back_to_before_its_first_shard_key_unannounced() {
    let mut keyless = sample::manifest();
    keyless.format = RESTIC_BACKUP_RECORD_FORMAT;
    keyless.collections.retain(|it| it.name.0 == "articles");
    keyless.collections[0].files.clear();
    let backed_up = Sources {
        reference: Some(keyless.backup),
        backups: vec![keyless],
        ..Sources::default()
    };
    let mut log = Log::default();
    log.list(0, "articles", 0, &[]);
    log.list(10, "articles", 1, &[]);
    log.write(1, ("articles", 0), None, [10, 30]);
    let history = log.history();
    for sources in [Sources::default(), backed_up] {
        let fold = sources.plan(&history).unwrap();
        assert_eq!(fold.lost, [&name("articles")].into());
        assert!(fold.collections.is_empty());
    }
}

#[test]
fn a_running_restore_brings_back_only_what_it_may_have_deleted() {
    for (begins, expected) in [
        (4, &["articles {live} [5]", "other {} [10]"][..]),
        (6, &["other {} [10]"]),
    ] {
        let mut log = Log {
            restore_begins: Some(begins),
            ..Log::default()
        };
        log.list(0, "articles", 1, &["live"]);
        log.list(0, "other", 1, &[]);
        let end = log.write(1, ("articles", 0), EMPTY, [0, 5]);
        log.add(1, 5, end);
        log.write(1, ("other", 0), EMPTY, [0, 10]);
        let uuid = "articles".to_owned();
        log.add(1, 5, Event::Deleted { uuid });
        assert_eq!(folded(&log.history()), expected);
    }
}

/// The log does not cover what comes from another cluster, and the backup since then lacks it too.
#[test]
fn a_replaced_collection_comes_back_while_no_backup_has_its_successor() {
    let mut log = Log {
        restore_begins: Some(4),
        restore_ends: Some(8),
        ..Log::default()
    };
    log.list(0, "old", 1, &["live"]);
    let end = log.write(1, ("old", 0), EMPTY, [0, 5]);
    log.add(1, 5, end);
    let uuid = "old".to_owned();
    log.add(1, 5, Event::Deleted { uuid });
    log.list(5, "articles", 1, &["live"]);
    log.write(1, ("articles", 0), None, [5, 30]);
    let mut backup = sample::manifest();
    (backup.format, backup.started) = (RESTIC_BACKUP_RECORD_FORMAT, second(start() + 20_000));
    backup.collections.truncate(1);
    discard(&mut backup.collections[0], "it is being changed");
    let sources = Sources {
        reference: Some(backup.backup),
        backups: vec![backup],
        ..Sources::default()
    };
    let history = log.history();
    let fold = sources.plan(&history).unwrap();
    assert!(matches!(
        fold.collections.get(&name("old")),
        Some(Folded::FromLog(listed, _)) if listed.aliases.contains("live")
    ));
}
