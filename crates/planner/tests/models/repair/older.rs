//! In a cluster with two Qdrant versions, transfers to the older one use `stream_records`.

use std::time::Duration;

use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::repair::action::RepairAction;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;
use planner::repair::transfer_method::{TransferMethod, transfer_method};

use crate::repair::guards::{
    FOUR, ONE, TWO, check, collection, good, may, resharding, shard, transfer,
};

fn run(view: &mut ClusterView, peer: PeerId, release: Option<&str>) {
    view.peers.get_mut(&peer).unwrap().details.qdrant_version = release.map(str::to_owned);
}

#[test]
fn snapshots_are_sent_only_to_a_version_known_to_be_at_least_as_new() {
    for (from, to, expected) in [
        (
            Some("1.18.3"),
            Some("1.19.0"),
            TransferMethod::ConfiguredInQdrant,
        ),
        (
            Some("1.19.0"),
            Some("1.19.0"),
            TransferMethod::ConfiguredInQdrant,
        ),
        (
            Some("1.19.0"),
            Some("1.18.3"),
            TransferMethod::StreamRecords,
        ),
        (
            Some("1.19.1"),
            Some("1.19.0"),
            TransferMethod::StreamRecords,
        ),
        (
            Some("1.19.0"),
            Some("1.19.0-dev"),
            TransferMethod::StreamRecords,
        ),
        (
            Some("1.9.0"),
            Some("1.10.0"),
            TransferMethod::ConfiguredInQdrant,
        ),
        // A task may fail to determine its Qdrant's version.
        (None, Some("1.19.0"), TransferMethod::StreamRecords),
        (Some("1.18.3"), None, TransferMethod::StreamRecords),
        (None, None, TransferMethod::StreamRecords),
        (Some("1.18.3"), Some("mine"), TransferMethod::StreamRecords),
    ] {
        let mut view = good();
        run(&mut view, ONE, from);
        run(&mut view, FOUR, to);
        assert_eq!(
            transfer_method(&view, ONE, FOUR),
            expected,
            "{from:?} to {to:?}"
        );
    }
    assert_eq!(
        transfer_method(&good(), ONE, PeerId(99)),
        TransferMethod::StreamRecords
    );
}

/// Qdrant is recovering the Dead replica on peer 2 by itself, with a snapshot transfer from peer 1.
fn recovering() -> ClusterView {
    let mut view = good();
    let mut files = transfer(1, ONE, TWO, Duration::ZERO);
    files.is_snapshot = true;
    collection(&mut view).transfers.push(files);
    run(&mut view, ONE, Some("1.19.0"));
    run(&mut view, TWO, Some("1.18.3"));
    view
}

fn restart() -> RepairAction {
    RepairAction::RestartTransferAsStream {
        shard: shard(1),
        from: ONE,
        to: TWO,
    }
}

#[test]
fn a_snapshot_transfer_to_an_older_version_restarts_with_stream_records() {
    let planned = |view: &ClusterView| {
        plan_repairs(
            &ControllerSettings::default(),
            &ControllerMemory::default(),
            view,
        )
        .actions
    };
    let actions = planned(&recovering());
    assert_eq!(
        actions.first().map(|planned| &planned.action),
        Some(&restart())
    );
    let mut by_points = recovering();
    collection(&mut by_points).transfers[0].is_snapshot = false;
    let is_restart =
        |action: &RepairAction| matches!(action, RepairAction::RestartTransferAsStream { .. });
    assert!(
        !planned(&by_points)
            .iter()
            .any(|planned| is_restart(&planned.action))
    );
}

#[test]
fn no_other_transfer_is_restarted() {
    check(
        &recovering(),
        |view| may(view, restart()),
        vec![
            (|v| collection(v).transfers.clear(), Refusal::NotFound),
            (
                |v| collection(v).transfers[0].is_snapshot = false,
                Refusal::TransferHealthy,
            ),
            (|v| run(v, TWO, Some("1.19.0")), Refusal::TransferHealthy),
            (|v| run(v, ONE, Some("1.18.3")), Refusal::TransferHealthy),
            // If either Qdrant version is unknown, the target may be new enough for the snapshot.
            (|v| run(v, TWO, None), Refusal::TransferHealthy),
            (|v| run(v, ONE, None), Refusal::TransferHealthy),
            (resharding, Refusal::CollectionBusy("c".into())),
        ],
    );
}
