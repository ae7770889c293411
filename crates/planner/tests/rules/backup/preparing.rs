//! Tests which nodes download a collection before its name is closed.

use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{ShardId, Zone};
use planner::records::backup::CollectionDescription;
use planner::restore::disaster_recovery::ReplicaHolders;
use planner::restore::preparation::{choose_holders, present_holders};

use crate::backup::sample::{cluster, description, name};

/// Peers 1 and 2 are in one zone, 3 and 4 in the next, and 5 and 6 in the third.
fn six_peers() -> ClusterView {
    let mut view = cluster();
    let any = view.peers[&PeerId(1)].clone();
    for id in 1..=6_u64 {
        let peer = view.peers.entry(PeerId(id)).or_insert_with(|| any.clone());
        peer.zone = Some(Zone(id.div_ceil(2).to_string()));
    }
    view
}

fn chosen(view: &ClusterView, preferred: &ReplicaHolders) -> Option<Vec<Vec<u64>>> {
    let two_by_three = CollectionDescription {
        replication_factor: 3,
        ..description(2, &[])
    };
    let holders = choose_holders(view, &two_by_three, preferred)?;
    assert!(holders.keys().eq(&[ShardId(0), ShardId(1)]));
    let ids = holders
        .values()
        .map(|peers| peers.iter().map(|it| it.0).collect());
    Some(ids.collect())
}

#[test]
fn a_new_collection_is_spread_over_zones_and_peers() {
    let holders = chosen(&six_peers(), &ReplicaHolders::new());
    assert_eq!(holders.unwrap(), [[1, 3, 5], [2, 4, 6]]);
}

#[test]
fn replicas_stay_on_the_peers_that_can_keep_them() {
    let mut view = six_peers();
    let present = present_holders(&view, &name("articles"));
    assert_eq!(chosen(&view, &present).unwrap(), [[1, 2, 3], [1, 2, 3]]);
    view.peers.get_mut(&PeerId(2)).unwrap().draining = true;
    assert_eq!(chosen(&view, &present).unwrap(), [[1, 3, 5], [1, 3, 6]]);
    view.peers.values_mut().for_each(|it| it.draining = true);
    assert_eq!(chosen(&view, &present), None);
}
