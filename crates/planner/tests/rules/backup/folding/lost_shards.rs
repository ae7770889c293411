//! A lost shard comes back in the newest state that the store has of that very shard.

use std::collections::BTreeSet;

use planner::backup::write_log::chain::Chain;
use planner::backup::write_log::fold::Sources;
use planner::backup::write_log::lost_shards::ShardState;
use planner::names::ShardId;
use planner::records::LostShards;
use planner::records::backup::{BackupManifest, RESTIC_BACKUP_RECORD_FORMAT, Sharding};
use planner::records::write_log::{Event, Millis, millis, second};

use super::log::{EMPTY, Log, RESTARTED, start};
use crate::backup::sample::{self, name};

/// Each shard that a restore of lost shards would load, with the seconds of its writes.
fn shard_by_shard(log: &Log) -> Vec<(u32, Vec<u64>)> {
    let (history, sources) = (log.history(), Sources::default());
    let listed = &history.listing().unwrap().0.collections["articles"];
    let chains = sources.shard_by_shard(&history, listed).into_iter();
    let seconds = |chain: Chain<'_>| {
        Vec::from_iter(chain.sections.iter().map(|it| (it.ended - start()) / 1000))
    };
    chains
        .map(|(shard, chain)| (shard.0, seconds(chain)))
        .collect()
}

#[test]
fn a_lost_shard_never_gets_the_points_of_a_deleted_key_with_its_id() {
    let first = (0, vec![0]);
    for (shipped, restore_begins, expected) in [
        (None, None, vec![first.clone(), (1, vec![])]),
        (Some(EMPTY), None, vec![first.clone(), (1, vec![10, 11])]),
        // It was filled before it served, by a promotion or a restore.
        (Some(None), None, vec![first.clone()]),
        (None, Some(9), vec![first.clone()]),
    ] {
        let mut log = Log {
            restore_begins,
            ..Log::default()
        };
        log.list(0, "articles", 2, &[]);
        log.write(1, ("articles", 0), EMPTY, [0, 0]);
        let end = log.write(2, ("articles", 1), EMPTY, [0, 3]);
        log.add(2, 5, end);
        log.list(5, "articles", 1, &[]);
        let (shard, after) = (("articles".to_owned(), ShardId(1)), start() + 4000);
        log.add(
            1,
            5,
            Event::Replaced {
                shard,
                after,
                may_be_transfer: false,
            },
        );
        log.list(10, "articles", 2, &[]);
        if let Some(origin) = shipped {
            log.write(3, ("articles", 1), origin, [10, 11]);
        }
        assert_eq!(
            shard_by_shard(&log),
            expected,
            "{shipped:?} {restore_begins:?}"
        );
    }
}

/// Which session lists `articles` first, at second 20. Task 1 has polled without it at second 10.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Witness {
    SameSession,
    NewTask,
    AfterQuorumRecovery,
    AfterDisasterRecovery,
    /// Task 1 has shipped nothing, because there was no collection.
    FirstOfAll,
}

impl Witness {
    const ALL: [Self; 5] = [
        Self::SameSession,
        Self::NewTask,
        Self::AfterQuorumRecovery,
        Self::AfterDisasterRecovery,
        Self::FirstOfAll,
    ];

    fn list(self, log: &mut Log, shards: u32) {
        let (task, position) = match self {
            Self::SameSession | Self::FirstOfAll => (1, (1, 1)),
            Self::NewTask => (4, (1, 9)),
            Self::AfterQuorumRecovery => (1 + RESTARTED, (2, 1)),
            Self::AfterDisasterRecovery => (4, (2, 1)),
        };
        log.ahead.insert(task, position);
        log.list_on(task, 20, "articles", shards, &[]);
    }
}

/// A backup that began at this second, and has a collection of this name.
fn backup(second_of_log: i64, collection: &str) -> BackupManifest {
    let mut backup = sample::manifest();
    backup.format = RESTIC_BACKUP_RECORD_FORMAT;
    backup.started = second(start().saturating_add_signed(second_of_log * 1000));
    backup.collections.retain(|it| it.name.0 == "articles");
    backup.collections[0].name = name(collection);
    backup
}

/// The time up to which the first shard of `articles` is complete, if it has a state at all.
fn reached(log: &Log, backup: Option<BackupManifest>, is_its_own: bool) -> Option<Millis> {
    let sources = Sources {
        reference: backup.as_ref().map(|it| it.backup),
        backups: Vec::from_iter(backup),
        ..Sources::default()
    };
    let own = BTreeSet::from_iter(sources.reference.filter(|_| is_its_own));
    let lost = LostShards::new("articles".to_owned(), [ShardId(0)].into());
    let history = log.history();
    let stored = sources.lost_shards(&history, (&name("articles"), &lost), &own);
    stored.newest.get(&ShardId(0)).map(ShardState::reached)
}

#[test]
fn a_shard_that_nobody_has_shipped_is_empty_unless_a_backup_may_have_its_points() {
    use Witness::*;
    let at = |second: u64| Some(start() + second * 1000);
    let backed_up = Some(millis(backup(-100, "other").started));
    for (witness, [without_backup, other_name, earlier, later]) in [
        (SameSession, [at(19), at(19), at(19), at(19)]),
        (NewTask, [at(10), at(10), at(10), None]),
        (AfterQuorumRecovery, [at(10), at(10), at(10), None]),
        (AfterDisasterRecovery, [Some(0), backed_up, None, None]),
        (FirstOfAll, [Some(0), backed_up, None, None]),
    ] {
        let mut log = Log::default();
        if witness != FirstOfAll {
            log.list(10, "other", 1, &[]);
        }
        witness.list(&mut log, 1);
        for (backup, expected) in [
            (None, without_backup),
            (Some(backup(-100, "other")), other_name),
            (Some(backup(-100, "articles")), earlier),
            (Some(backup(15, "articles")), later),
        ] {
            let time = backup.as_ref().map(|it| it.started);
            assert_eq!(
                reached(&log, backup, false),
                expected,
                "{witness:?} {time:?}"
            );
        }
        log.restore_begins = Some(5);
        assert_eq!(reached(&log, None, false), None, "{witness:?}");
    }
}

#[test]
fn a_late_witness_never_empties_a_shard_that_a_holder_has_shipped() {
    for witness in Witness::ALL {
        for holder_saw_it_begin in [false, true] {
            let mut log = Log::default();
            if witness != Witness::FirstOfAll {
                log.list(10, "other", 1, &[]);
            }
            if holder_saw_it_begin {
                log.list_on(2, 10, "other", 1, &[]);
            }
            log.list_on(2, 12, "articles", 1, &[]);
            log.write(2, ("articles", 0), EMPTY, [12, 13]);
            // The holder has the creation, which task 1 lacked.
            log.ahead.insert(2, (1, 2));
            witness.list(&mut log, 1);
            let case = format!("{witness:?} {holder_saw_it_begin}");
            assert_eq!(shard_by_shard(&log), [(0, vec![12, 13])], "{case}");
        }
    }
}

#[test]
fn a_key_that_a_later_session_lists_never_gets_the_points_of_a_deleted_one() {
    for witness in [Witness::NewTask, Witness::AfterQuorumRecovery] {
        let mut log = Log::default();
        log.list(0, "articles", 2, &[]);
        log.write(1, ("articles", 0), EMPTY, [0, 0]);
        let end = log.write(1, ("articles", 1), EMPTY, [0, 3]);
        log.add(1, 5, end);
        log.list(5, "articles", 1, &[]);
        witness.list(&mut log, 2);
        let expected = [(0, vec![0]), (1, vec![])];
        assert_eq!(shard_by_shard(&log), expected, "{witness:?}");
    }
}

#[test]
fn a_backup_with_the_same_uuid_counts_without_a_log() {
    let (log, mut own) = (Log::default(), backup(-100, "articles"));
    let entry = &mut own.collections[0];
    entry.description.as_mut().unwrap().sharding = Sharding::Auto;
    entry.files[0].restic_tree_id = entry.files[0].sha256;
    let started = millis(entry.files[0].started);
    assert_eq!(reached(&log, Some(own.clone()), true), Some(started));
    assert_eq!(reached(&log, Some(own.clone()), false), None);
    own.collections[0].description.as_mut().unwrap().sharding = Sharding::Custom;
    assert_eq!(reached(&log, Some(own), true), None);
}

#[test]
fn a_task_that_catches_up_does_not_make_an_old_shard_new() {
    let mut log = Log::default();
    log.list(0, "articles", 1, &[]);
    log.write(2, ("articles", 0), EMPTY, [0, 1]);
    log.list_on(3, 20, "other", 1, &[]);
    log.list_on(3, 21, "articles", 1, &[]);
    assert_eq!(shard_by_shard(&log), [(0, vec![0, 1])]);
}
