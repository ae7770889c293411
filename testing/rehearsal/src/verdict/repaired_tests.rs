//! Tests of [`super::repaired`] on a six-task cluster.

use std::collections::BTreeMap;

use super::Failure;
use super::repaired::{Wanted, elsewhere, spread, voters, whole};
use crate::observe::copies::{Collection, Copy, Holder, Look, Transfer};
use crate::observe::sample::Raft;

type Layout<'a> = &'a [(u32, &'a [u64])];

fn wanted(shards: usize, copies: usize) -> BTreeMap<String, Wanted> {
    [("c".to_owned(), Wanted { shards, copies })].into()
}

/// Builds an observation with one task per letter of `zones`, and collection `c` placed as in `layout`. Task and peer
/// ids start at 1.
fn look(zones: &str, layout: Layout<'_>) -> Look {
    let count = zones.len() as u64;
    let peers: BTreeMap<u64, String> = (1..=count).map(|peer| (peer, String::new())).collect();
    let holder = |(at, zone): (usize, char)| {
        let me = at as u64 + 1;
        let copy = |peer: u64| Copy {
            state: "Active".into(),
            points: (peer == me).then_some(10),
        };
        let shards = layout
            .iter()
            .map(|(shard, on)| (*shard, on.iter().map(|peer| (*peer, copy(*peer))).collect()))
            .collect();
        let collection = Collection {
            shards,
            ..Collection::default()
        };
        Holder {
            task: at + 1,
            address: format!("127.64.16.{me}"),
            zone: zone.to_string(),
            paused: false,
            raft: Some(Raft {
                peer_id: me,
                peers: peers.clone(),
                is_voter: true,
                ..Raft::default()
            }),
            stored_peer: None,
            collections: Some([("c".to_owned(), collection)].into()),
        }
    };
    let holders = zones.chars().enumerate().map(holder).collect();
    Look { at: 0.0, holders }
}

fn error_text(verdict: anyhow::Result<()>) -> String {
    format!("{:#}", verdict.unwrap_err())
}

const SIX: Layout<'_> = &[(0, &[1, 2, 3]), (1, &[4, 5, 6])];

fn collection(look: &mut Look, at: usize) -> &mut Collection {
    let collections = look.holders[at].collections.as_mut().unwrap();
    collections.get_mut("c").unwrap()
}

#[test]
fn six_tasks_in_three_zones_with_one_replica_each_are_repaired() {
    let (six, wanted) = (look("abcabc", SIX), wanted(2, 3));
    voters(&six).unwrap();
    whole(&six, &wanted).unwrap();
    spread(&six, &wanted).unwrap();
}

#[test]
fn a_dead_unresponsive_or_missing_voter_is_detected() {
    let mut six = look("abcabc", SIX);
    let change_peers = |six: &mut Look, change: fn(&mut BTreeMap<u64, String>)| {
        for holder in &mut six.holders {
            change(&mut holder.raft.as_mut().unwrap().peers);
        }
    };
    change_peers(&mut six, |peers| drop(peers.insert(9, String::new())));
    assert!(error_text(voters(&six)).contains("lists peer 9"));
    change_peers(&mut six, |peers| drop((peers.remove(&9), peers.remove(&2))));
    assert!(error_text(voters(&six)).contains("does not list peer 2"));
    change_peers(&mut six, |peers| drop(peers.insert(2, String::new())));
    voters(&six).unwrap();
    six.holders[3].raft.as_mut().unwrap().is_voter = false;
    assert!(error_text(voters(&six)).contains("t4 is not a voter"));
    six.holders[3].raft = None;
    assert!(error_text(voters(&six)).contains("t4 does not respond"));
}

#[test]
fn only_active_replicas_on_live_tasks_count() {
    let wanted = wanted(2, 3);
    let short = look("abcabc", &[(0, &[1, 2]), (1, &[4, 5, 6])]);
    let why = error_text(whole(&short, &wanted));
    assert_eq!(why, "c/0 has 2 of 3 replicas");
    let dead = look("abcabc", &[(0, &[1, 2, 9]), (1, &[4, 5, 6])]);
    assert!(error_text(whole(&dead, &wanted)).contains("dead peer 9"));
    let many = look("abcabc", &[(0, &[1, 2, 3, 4]), (1, &[4, 5, 6])]);
    assert!(error_text(whole(&many, &wanted)).contains("4 of 3 replicas"));
    let lost = look("abcabc", &[(0, &[1, 2, 3])]);
    assert!(error_text(whole(&lost, &wanted)).contains("1 of 2 shards"));
    // A single task with a stale view fails the check.
    let mut late = look("abcabc", SIX);
    let copy = collection(&mut late, 5).shards.get_mut(&0).unwrap();
    copy.get_mut(&1).unwrap().state = "Recovery".into();
    let why = error_text(whole(&late, &wanted));
    assert!(why.contains("peer 1 is Recovery according to t6"), "{why}");
    let mut moving = look("abcabc", SIX);
    let (shard, from, to) = (0, 1, 4);
    collection(&mut moving, 0).transfers.insert(Transfer {
        shard,
        from,
        to,
        keeps: true,
        revives: false,
    });
    assert!(error_text(whole(&moving, &wanted)).contains("is being transferred"));
}

#[test]
fn a_wait_that_ends_without_a_shard_or_collection_is_a_violation() {
    let wanted = wanted(2, 3);
    let short = look("abcabc", &[(0, &[1, 2]), (1, &[4, 5, 6])]);
    let no_shard = look("abcabc", &[(0, &[1, 2, 3])]);
    let mut no_collection = look("abcabc", SIX);
    for holder in &mut no_collection.holders {
        holder.collections.as_mut().unwrap().clear();
    }
    for (look, is_violation) in [(short, false), (no_shard, true), (no_collection, true)] {
        for complaint in [whole(&look, &wanted), elsewhere(&look, &wanted)] {
            let failure = Failure::timed_out(String::new(), &complaint.unwrap_err());
            assert_eq!(failure.is_violation(), is_violation, "{failure}");
        }
    }
}

#[test]
fn the_expected_replica_count_is_capped_by_the_task_count() {
    let two = look("ab", &[(0, &[1, 2])]);
    whole(&two, &wanted(1, 3)).unwrap();
    let one = look("ab", &[(0, &[1])]);
    assert!(whole(&one, &wanted(1, 3)).is_err());
}

#[test]
fn two_replicas_in_one_zone_are_unbalanced_if_another_zone_has_room() {
    let crowded = look("abcabc", &[(0, &[1, 4, 2]), (1, &[3, 5, 6])]);
    let why = error_text(spread(&crowded, &wanted(2, 3)));
    assert!(why.contains("2 replicas in zone a, 0 in c"), "{why}");
    // With two zones and three replicas, 2 + 1 is balanced and 3 + 0 is not.
    spread(&look("aaabbb", &[(0, &[1, 2, 4])]), &wanted(1, 3)).unwrap();
    assert!(spread(&look("aaabbb", &[(0, &[1, 2, 3])]), &wanted(1, 3)).is_err());
    // A zone whose only task already has a replica of the shard cannot take a second replica.
    spread(&look("aaab", &[(0, &[1, 2, 3, 4])]), &wanted(1, 4)).unwrap();
}

#[test]
fn two_replicas_on_one_task_are_unbalanced_if_another_in_its_zone_has_none() {
    let uneven = look("abcabc", &[(0, &[1, 2, 3]), (1, &[1, 5, 6])]);
    let why = error_text(spread(&uneven, &wanted(2, 3)));
    assert_eq!(
        why,
        "c: in zone a one task has 2 replicas and another has 0"
    );
}
