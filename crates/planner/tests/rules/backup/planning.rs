//! Tests how the source replica of each shard is chosen.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use planner::backup::create::plan::{
    BackupPlanInput, NoPlanReason, copy_replica_sizes, plan_backup, shard_uploaders,
};
use planner::cluster::liveness::{DeathEvidence, Liveness};
use planner::cluster::missing_writes::MissingData;
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::{ReplicaState, Shard, Transfer};
use planner::ids::PeerId;
use planner::names::{ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{BackupPlan, BackupScope, BackupTrigger, ShardKey, Sharding};
use planner::shutdown::final_backup::could_retry_include_missing;
use std::time::Duration;

use crate::backup::sample::{
    backup_id, cluster, collection, copy, described, description, name, order, planned, task,
};

/// The source peer of each shard, keyed by `collection/shard`.
fn sources(plan: &BackupPlan) -> BTreeMap<String, u64> {
    let mut sources = BTreeMap::new();
    for entry in &plan.collections {
        for (shard, holder) in &entry.shard_sources {
            assert_eq!(holder.task, task(holder.peer.0));
            sources.insert(format!("{}/{shard}", entry.name), holder.peer.0);
        }
    }
    sources
}

fn shown(plan: &BackupPlan) -> String {
    let pairs: Vec<_> = sources(plan)
        .iter()
        .map(|(of, peer)| format!("{of}={peer}"))
        .collect();
    pairs.join(" ")
}

#[test]
fn work_is_balanced_and_the_leader_is_chosen_last() {
    // The largest shard is assigned to the follower with the lowest peer id, and the smallest to the leader.
    assert_eq!(shown(&planned()), "articles/0=2 articles/1=3 notes/0=1");
    assert_eq!(planned(), planned());
}

#[test]
fn replica_that_missed_writes_is_avoided() {
    assert_eq!(sources(&planned())["articles/0"], 2);
    for lack in [MissingData::MissedWrites, MissingData::OutvotedOnSomePoints] {
        let mut view = cluster();
        let shards = &mut collection(&mut view, "articles").shards;
        let copies = &mut shards.get_mut(&ShardId(0)).unwrap().replicas;
        copies.get_mut(&PeerId(2)).unwrap().missing_data = Some(lack);
        let plan = plan_backup(&order(), &view, &described()).unwrap();
        assert_ne!(sources(&plan)["articles/0"], 2, "{lack:?}");
    }
}

#[test]
fn final_backup_does_not_wait_for_a_shard_without_an_active_replica() {
    let mut view = cluster();
    let missing = MissingShardOrCollection {
        shard: Some(ShardId(0)),
        why: MissingReason::NoEligibleSourceReplica,
    };
    assert!(could_retry_include_missing(
        &view,
        &name("articles"),
        &missing
    ));
    let shards = &mut collection(&mut view, "articles").shards;
    for copy in shards.get_mut(&ShardId(0)).unwrap().replicas.values_mut() {
        copy.state = ReplicaState::Dead;
    }
    assert!(!could_retry_include_missing(
        &view,
        &name("articles"),
        &missing
    ));
    assert!(could_retry_include_missing(
        &view,
        &name("unread"),
        &missing
    ));
}

#[test]
fn many_shards_are_spread_evenly() {
    let mut view = cluster();
    let shards = 30;
    collection(&mut view, "articles").shards = (0..shards)
        .map(|id| {
            let copies = (1..=3)
                .map(|peer| (PeerId(peer), copy(100 + u64::from(id % 3))))
                .collect();
            (
                ShardId(id),
                Shard {
                    key: None,
                    replicas: copies,
                },
            )
        })
        .collect();
    let mut described = described();
    described.insert(name("articles"), Observed::Known(description(shards, &[])));
    let plan = plan_backup(&order(), &view, &described).unwrap();
    let mut load: BTreeMap<u64, u32> = BTreeMap::new();
    for peer in sources(&plan).values() {
        *load.entry(*peer).or_default() += 1;
    }
    assert!(
        load.values().all(|count| (10..=11).contains(count)),
        "{load:?}"
    );
}

#[test]
fn only_active_replicas_on_reachable_running_tasks_are_sources() {
    let all: [&dyn Fn(&mut planner::cluster::view::ClusterView); 5] = [
        &|view| {
            let shards = &mut collection(view, "articles").shards;
            let copies = &mut shards.get_mut(&ShardId(0)).unwrap().replicas;
            copies.get_mut(&PeerId(2)).unwrap().state = ReplicaState::Other("Partial".to_owned());
        },
        &|view| {
            view.peers.get_mut(&PeerId(2)).unwrap().liveness = Liveness::Dead {
                witnesses: BTreeSet::from([DeathEvidence::HeartbeatStopped]),
                lasted: Duration::from_secs(30),
            };
        },
        &|view| view.peers.get_mut(&PeerId(2)).unwrap().details.is_stopping = true,
        &|view| view.peers.get_mut(&PeerId(2)).unwrap().task = None,
        &|view| drop(view.peers.remove(&PeerId(2))),
    ];
    for change in all {
        let mut view = cluster();
        change(&mut view);
        let plan = plan_backup(&order(), &view, &described()).unwrap();
        assert_ne!(sources(&plan)["articles/0"], 2);
    }
}

#[test]
fn failed_draining_or_transferring_replica_is_avoided_if_possible() {
    let of = ShardRef {
        collection: name("articles"),
        shard: ShardId(0),
    };
    let mut failed = order();
    failed.previously_failed_replicas = BTreeSet::from([(of.clone(), PeerId(2))]);
    let plan_ = plan_backup(&failed, &cluster(), &described()).unwrap();
    assert_eq!(sources(&plan_)["articles/0"], 3);

    let mut view = cluster();
    view.peers.get_mut(&PeerId(2)).unwrap().draining = true;
    let plan_ = plan_backup(&order(), &view, &described()).unwrap();
    assert!(!sources(&plan_).values().any(|peer| *peer == 2));

    let mut view = cluster();
    collection(&mut view, "articles").transfers.push(Transfer {
        shard: ShardId(0),
        from: PeerId(2),
        to: PeerId(4),
        keeps_source: true,
        is_snapshot: false,
        stalled_for: Duration::ZERO,
    });
    let plan_ = plan_backup(&order(), &view, &described()).unwrap();
    assert_eq!(sources(&plan_)["articles/0"], 3);

    // A replica on a draining task is still used as the source if it is the only one.
    let mut view = cluster();
    let shards = &mut collection(&mut view, "articles").shards;
    shards
        .get_mut(&ShardId(0))
        .unwrap()
        .replicas
        .retain(|peer, _| *peer == PeerId(2));
    view.peers.get_mut(&PeerId(2)).unwrap().draining = true;
    let plan_ = plan_backup(&failed, &view, &described()).unwrap();
    assert_eq!(sources(&plan_)["articles/0"], 2);
}

#[test]
fn previous_source_is_kept_while_its_files_are_copied_but_not_while_it_is_moved_or_streams_points()
{
    let of = ShardRef {
        collection: name("articles"),
        shard: ShardId(0),
    };
    let mut order = order();
    order.previous_uploaders = BTreeMap::from([(of, (PeerId(2), 100))]);
    for (keeps_source, is_snapshot, source) in [(true, true, 2), (false, true, 3), (true, false, 3)]
    {
        let mut view = cluster();
        collection(&mut view, "articles").transfers.push(Transfer {
            shard: ShardId(0),
            from: PeerId(2),
            to: PeerId(4),
            keeps_source,
            is_snapshot,
            stalled_for: Duration::ZERO,
        });
        let plan = plan_backup(&order, &view, &described()).unwrap();
        assert_eq!(
            sources(&plan)["articles/0"],
            source,
            "sync: {keeps_source}, snapshot: {is_snapshot}"
        );
    }
}

#[test]
fn one_shard_without_a_source_does_not_stop_the_others() {
    let mut view = cluster();
    let shards = &mut collection(&mut view, "articles").shards;
    shards.get_mut(&ShardId(1)).unwrap().replicas.clear();
    let plan = plan_backup(&order(), &view, &described()).unwrap();
    let lack = MissingShardOrCollection {
        shard: Some(ShardId(1)),
        why: MissingReason::NoEligibleSourceReplica,
    };
    assert_eq!(plan.collections[0].missing_data, [lack]);
    assert_eq!(plan.collections[0].shard_sources.len(), 1);
    assert!(plan.collections[1].missing_data.is_empty());
}

#[test]
fn collection_in_an_unknown_state_is_omitted_with_a_reason() {
    let lack = |change: &dyn Fn(
        &mut planner::cluster::view::ClusterView,
        &mut planner::backup::create::plan::CollectionDescriptions,
    )| {
        let (mut view, mut described) = (cluster(), described());
        change(&mut view, &mut described);
        let plan = plan_backup(&order(), &view, &described).unwrap();
        assert!(plan.collections[0].shard_sources.is_empty());
        assert!(plan.collections[1].missing_data.is_empty());
        let [missing] = &plan.collections[0].missing_data[..] else {
            panic!("{:?}", plan.collections[0].missing_data);
        };
        assert_eq!(missing.shard, None);
        missing.why.clone()
    };
    assert_eq!(
        lack(&|view, _| collection(view, "articles").running_operation =
            Some(CollectionOperation::Resharding)),
        MissingReason::Resharding
    );
    let unread = |why: &str| Observed::Unknown(why.to_owned());
    assert_eq!(
        lack(&|_, described| drop(
            described.insert(name("articles"), Observed::Unknown("late".to_owned()))
        )),
        MissingReason::CollectionUnreadable("late".to_owned())
    );
    assert_matches!(
        lack(&|_, described| drop(described.remove(&name("articles")))),
        MissingReason::CollectionUnreadable(_)
    );
    assert_eq!(
        lack(&|view, _| {
            let Observed::Known(all) = &mut view.collections else {
                panic!("known");
            };
            all.insert(name("articles"), unread("no answer"));
        }),
        MissingReason::CollectionUnreadable("no answer".to_owned())
    );
    assert_eq!(
        lack(&|view, _| drop(collection(view, "articles").shards.remove(&ShardId(0)))),
        MissingReason::UnexpectedShards
    );
}

#[test]
fn shard_keys_are_kept() {
    let (view, mut described) = (cluster(), described());
    let mut custom = description(2, &[]);
    custom.sharding = Sharding::Custom;
    custom.shard_keys = BTreeMap::from([
        (ShardId(0), ShardKey::Text("1".to_owned())),
        (ShardId(1), ShardKey::Number(1)),
    ]);
    described.insert(name("articles"), Observed::Known(custom.clone()));
    let plan = plan_backup(&order(), &view, &described).unwrap();
    assert_eq!(plan.collections[0].description, Some(custom.clone()));
    let json = serde_json::to_string(&custom.shard_keys).unwrap();
    assert_eq!(json, r#"{"0":"1","1":1}"#);
    assert_eq!(
        serde_json::from_str::<BTreeMap<ShardId, ShardKey>>(&json).unwrap(),
        custom.shard_keys
    );
}

#[test]
fn no_plan_is_made_if_nothing_can_be_backed_up() {
    let refused = |change: &dyn Fn(&mut planner::cluster::view::ClusterView)| {
        let mut view = cluster();
        change(&mut view);
        plan_backup(&order(), &view, &described()).expect_err("no plan")
    };
    assert_eq!(
        refused(&|view| view.collections = Observed::Known(BTreeMap::new())),
        NoPlanReason::NoCollections
    );
    assert_eq!(
        refused(&|view| view.collections = Observed::Unknown("late".to_owned())),
        NoPlanReason::CollectionsUnreadable("late".to_owned())
    );
    let all_stopping = refused(&|view| {
        view.peers
            .values_mut()
            .for_each(|peer| peer.details.is_stopping = true)
    });
    assert_matches!(all_stopping, NoPlanReason::NoCompleteCollection(all) if all.len() == 2);
}

#[test]
fn manual_backup_of_one_collection() {
    let mut manual = order();
    manual.backup = backup_id("20260228T091733Z");
    manual.trigger = BackupTrigger::Manual;
    manual.scope = BackupScope::OneCollection(name("notes"));
    let plan_ = plan_backup(&manual, &cluster(), &described()).unwrap();
    assert_eq!(plan_.collections.len(), 1);
    assert_eq!(plan_.collections[0].name, name("notes"));
    manual.scope = BackupScope::OneCollection(name("gone"));
    let refused = plan_backup(&manual, &cluster(), &described());
    assert_eq!(refused, Err(NoPlanReason::NoSuchCollection(name("gone"))));
}

fn as_last_time() -> BackupPlanInput {
    let previous_uploaders = crate::backup::sample::manifest()
        .collections
        .iter()
        .flat_map(shard_uploaders)
        .collect();
    BackupPlanInput {
        previous_uploaders,
        ..order()
    }
}

#[test]
fn a_shard_keeps_its_source_when_a_collection_is_added_or_another_node_leads() {
    let (mut view, mut described) = (cluster(), described());
    view.local_peer = PeerId(2);
    let mut large = collection(&mut view, "notes").clone();
    large
        .shards
        .values_mut()
        .flat_map(|shard| shard.replicas.values_mut())
        .for_each(|it| *it = copy(9_000));
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    all.insert(name("a"), Observed::Known(large));
    described.insert(name("a"), Observed::Known(description(1, &[])));
    let without_a = |order| {
        let mut sources = sources(&plan_backup(&order, &view, &described).unwrap());
        sources.remove("a/0");
        sources
    };
    assert_eq!(without_a(as_last_time()), sources(&planned()));
    assert_ne!(without_a(order()), sources(&planned()));
}

#[test]
fn sources_leave_an_overloaded_task_one_at_a_time_and_then_stay() {
    let mut order = as_last_time();
    order
        .previous_uploaders
        .values_mut()
        .for_each(|(peer, _)| *peer = PeerId(1));
    let mut on_the_first = Vec::new();
    for _ in 0..4 {
        let sources = sources(&plan_backup(&order, &cluster(), &described()).unwrap());
        for (of, (peer, _)) in &mut order.previous_uploaders {
            *peer = PeerId(sources[&format!("{}/{}", of.collection, of.shard)]);
        }
        on_the_first.push(sources.values().filter(|peer| **peer == 1).count());
    }
    assert_eq!(on_the_first, [2, 1, 1, 1]);
}

/// The bytes that each peer uploads in consecutive backups of shards with the given previous sources and sizes.
fn uploads(shards: &[(u64, u64)], backups: usize) -> Vec<[u64; 3]> {
    let (mut view, mut described, mut order) = (cluster(), described(), order());
    let template = collection(&mut view, "articles").shards[&ShardId(0)].clone();
    let ids = || (0..).map(ShardId).zip(shards);
    let articles = collection(&mut view, "articles");
    articles.shards = ids().map(|(id, _)| (id, template.clone())).collect();
    // Only the previous backup knows the sizes.
    let replicas = articles.shards.values_mut();
    for replica in replicas.flat_map(|shard| shard.replicas.values_mut()) {
        replica.disk_bytes = None;
    }
    let count = u32::try_from(shards.len()).unwrap();
    described.insert(name("articles"), Observed::Known(description(count, &[])));
    order.scope = BackupScope::OneCollection(name("articles"));
    for (shard, (peer, bytes)) in ids() {
        let collection = name("articles");
        let of = ShardRef { collection, shard };
        order.previous_uploaders.insert(of, (PeerId(*peer), *bytes));
    }
    let backup = |_| {
        let sources = sources(&plan_backup(&order, &view, &described).unwrap());
        let mut uploads = [0; 3];
        for (of, (peer, bytes)) in &mut order.previous_uploaders {
            *peer = PeerId(sources[&format!("articles/{}", of.shard)]);
            uploads[usize::try_from(peer.0).unwrap() - 1] += *bytes;
        }
        uploads
    };
    (0..backups).map(backup).collect()
}

#[test]
fn sources_are_balanced_by_size_and_not_by_count() {
    let two_large_on_one_task = [(1, 900), (1, 800), (2, 1), (2, 1), (3, 5), (3, 5)];
    let balanced = uploads(&two_large_on_one_task, 6);
    assert_eq!(balanced[0], [900, 802, 10]);
    assert_eq!(balanced[2..], [[900, 800, 12]; 4]);

    let equal_bytes = [(1, 9), (1, 9), (1, 9), (1, 9), (2, 36), (3, 36)];
    assert_eq!(uploads(&equal_bytes, 2), [[36, 36, 36]; 2]);
}

#[test]
fn a_shard_keeps_its_source_unless_the_change_is_worth_a_full_upload() {
    let nearly_even = [(1, 100), (1, 50), (2, 100), (3, 80)];
    assert_eq!(uploads(&nearly_even, 2), [[150, 100, 80]; 2]);
    let one_large = [(1, 900), (1, 10), (2, 20), (3, 5)];
    assert_eq!(uploads(&one_large, 3), [[900, 20, 15]; 3]);
}

#[test]
fn the_first_backup_is_shared_out_by_the_sizes_that_the_controller_measured() {
    let mut view = cluster();
    for name in ["articles", "notes"] {
        let shards = collection(&mut view, name).shards.values_mut();
        for replica in shards.flat_map(|shard| shard.replicas.values_mut()) {
            replica.disk_bytes = None;
        }
    }
    let mut measured = cluster();
    let notes = collection(&mut measured, "notes").shards.values_mut();
    for replica in notes.flat_map(|shard| shard.replicas.values_mut()) {
        replica.disk_bytes = Some(9_000);
    }
    // Only two tasks can upload.
    view.peers.remove(&PeerId(1));
    let plan = |view: &_| shown(&plan_backup(&order(), view, &described()).unwrap());
    assert_eq!(plan(&view), "articles/0=2 articles/1=3 notes/0=2");
    copy_replica_sizes(&mut view, &measured);
    assert_eq!(plan(&view), "articles/0=3 articles/1=3 notes/0=2");
}
