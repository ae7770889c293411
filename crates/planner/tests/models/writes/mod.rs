//! Model-checks the write path of Qdrant v1.19.0 with our write fence, which keeps acknowledged writes on every
//! replica. It covers one shard, one write, and every order of Raft entries, shard transfers and failures.
//!
//! `MODEL_LONG=1` runs more of the long random histories, and `MODEL_DEEP=1` also searches larger models; see
//! [`depth`].

mod few;
mod ordering;
mod raft;
mod rules;
mod schedules;
mod search;
mod steps;
mod transfers;
mod world;

use crate::depth;
use crate::depth::deep;
use few::Few;
use raft::Method;
use rules::{Rule, Setting};
use search::{NOTHING_MISSING, REFUSAL_IS_NOT_FAILURE};

#[track_caller]
fn holds(name: &str, setting: Setting) {
    let began = std::time::Instant::now();
    match search::search(setting) {
        Ok(worlds) => println!("{name}: {worlds} states in {:.1?}", began.elapsed()),
        Err(found) => panic!("{name}: {found}"),
    }
}

/// Asserts that the search finds a violation of this property, and prints the shortest counterexample.
#[track_caller]
fn breaks(property: &str, name: &str, setting: Setting) {
    let found = search::search(setting).expect_err(&format!("{name}: no violation was found"));
    assert!(found.to_string().contains(property), "{name}: {found}");
    println!("{name}: {found}");
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn two_replicas() {
    let entries = if deep() { 6 } else { 4 };
    holds(
        "two replicas",
        Setting {
            entries,
            ..Setting::LATE
        },
    );
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn two_replicas_with_one_restart() {
    let setting = Setting {
        restarts: 1,
        raft_snapshots: true,
        entries: if deep() { 5 } else { 4 },
        ..Setting::PAIR
    };
    holds("one restart", setting);
}

#[test]
fn a_third_node_receives_a_replica() {
    for method in [&[Method::StreamRecords], &[Method::Snapshot]] {
        let setting = Setting {
            methods: method,
            entries: if deep() { 4 } else { 3 },
            ..Setting::THREE
        };
        holds("three nodes", setting);
    }
}

#[test]
fn a_replica_is_disabled_by_the_coordinator() {
    let setting = Setting {
        disabled: true,
        ..Setting::PAIR
    };
    holds("one disabled", setting);
}

#[test]
fn long_histories() {
    let count = depth::schedules(10_000);
    match schedules::run(Setting::LONG, 0..count) {
        Ok(acknowledged) => {
            println!("{acknowledged} of {count} histories acknowledged their write");
            assert!(acknowledged * 4 > count, "too few writes were acknowledged");
        }
        Err(found) => panic!("{found}"),
    }
}

/// Tests the model itself: disabling any one rule must lose a write.
#[test]
fn every_rule_is_needed() {
    let disabled = Setting {
        disabled: true,
        ..Setting::PAIR
    };
    let restart = Setting {
        restarts: 1,
        ..Setting::PAIR
    };
    let chain = Setting {
        entries: 4,
        methods: &[Method::StreamRecords],
        losses: false,
        ..Setting::THREE
    };
    for (rule, setting) in [
        (Rule::Fence, Setting::PAIR),
        (Rule::FenceIsTheFinish, Setting::PAIR),
        (Rule::TargetRaisesItsFence, Setting::PAIR),
        (Rule::CopiesAreFenced, Setting::PAIR),
        (Rule::ForwardsAreFenced, chain),
        (Rule::CoordinatorIsFenced, Setting::PAIR),
        (Rule::DisabledHoldersCount, disabled),
        (Rule::RestartedSourceRefuses, restart),
        (Rule::FinishNamesItsStart, Setting::PAIR),
        (Rule::OvertakenCopiesAreRefused, Setting::LATE),
    ] {
        breaks(NOTHING_MISSING, &format!("{rule:?}"), setting.without(rule));
    }
}

/// If a fence rejection counted as a failure, a sender with a stale view could get a healthy replica marked Dead.
#[test]
fn a_refusal_is_not_treated_as_a_failure() {
    let rule = Rule::RefusalIsNoFailure;
    breaks(
        REFUSAL_IS_NOT_FAILURE,
        "blamed",
        Setting::PAIR.without(rule),
    );
}

/// During a rolling update, a single node without the fence is enough to lose a write.
#[test]
fn older_versions_lose_writes() {
    let coordinator = Setting {
        old_coordinator: true,
        ..Setting::PAIR
    };
    breaks(NOTHING_MISSING, "an older coordinator", coordinator);
    let holder = Setting {
        old_holders: Few::of([0]),
        ..Setting::PAIR
    };
    breaks(NOTHING_MISSING, "an older replica", holder);
}

const TIMEOUTS: ordering::Ordering = ordering::Ordering {
    left_out: None,
    timeouts: 2,
    change: None,
    partition: false,
};

const FAILOVER: ordering::Ordering = ordering::Ordering {
    left_out: None,
    timeouts: 0,
    change: Some(ordering::Change::Failover),
    partition: false,
};

const SWITCH: ordering::Ordering = ordering::Ordering {
    change: Some(ordering::Change::Switch),
    ..FAILOVER
};

fn partitioned(setting: ordering::Ordering) -> ordering::Ordering {
    ordering::Ordering {
        partition: true,
        ..setting
    }
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn ordered_writes_leave_all_replicas_equal() {
    for setting in [TIMEOUTS, FAILOVER, SWITCH].map(partitioned) {
        match ordering::search(setting) {
            Ok(worlds) => println!("{setting:?}: {worlds} states"),
            Err(found) => panic!("{setting:?}: {found}"),
        }
    }
}

#[test]
fn every_rule_of_ordered_writes_is_needed() {
    use ordering::Rule;
    for (rule, setting) in [
        (Rule::PointLocks, TIMEOUTS),
        (Rule::TermEndsWithAFailure, TIMEOUTS),
        (Rule::Tickets, TIMEOUTS),
        (Rule::Terms, FAILOVER),
        (Rule::TicketPerFirstReplica, FAILOVER),
        (Rule::ForwardsAreFenced, FAILOVER),
        (Rule::QuorumLossEndsWrites, partitioned(FAILOVER)),
        (Rule::RerouteEndsTheTerm, SWITCH),
    ] {
        let left_out = Some(rule);
        let found = ordering::search(ordering::Ordering {
            left_out,
            ..setting
        });
        let found = found.expect_err(&format!("{rule:?}: no violation was found"));
        let properties = [ordering::REPLICAS_AGREE, ordering::LATER_WRITE_STAYS];
        assert!(
            properties.iter().any(|it| found.to_string().contains(it)),
            "{rule:?}: {found}"
        );
        println!("{rule:?}: {found}");
    }
}
