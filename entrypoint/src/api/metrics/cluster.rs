//! Cluster metrics: each member's view of its peers, and the leader's view of shards, backups and the canary.

use jiff::Timestamp;
use planner::cluster::liveness::Liveness;
use planner::records::backup::{BackupTrigger, VerificationLevel};
use planner::time::Utc;

use super::list as m;
use super::samples::MetricSamples;
use crate::runtime::status::Backup;
use crate::runtime::status::Status;

/// Adds the Raft and peer metrics that every member exports.
pub(super) fn add_member_metrics(samples: &mut MetricSamples, status: &Status) {
    let generation = status.generation.as_ref();
    samples.put(
        &m::GENERATION,
        generation.map(|generation| generation.number),
    );
    if let Some(raft) = &status.observations.raft {
        samples.put(
            &m::LEADS,
            Some(status.raft_role == Some(qdrant_api::Role::Leader)),
        );
        samples.put(&m::LEADER_KNOWN, Some(raft.leader.is_some()));
        samples.put(&m::COMMIT_AGE, Some(raft.commit_index_changed_at.elapsed()));
        samples.put(&m::FAILING_NODES, Some(raft.peers_with_send_failures));
    }
    let Some(peers) = &status.observations.peers else {
        return;
    };
    // `peers` excludes the local node, which counts as alive because its Qdrant returned the peer list.
    let (mut alive, mut hung, mut unsure, mut dead) = (1_usize, 0_usize, 0_usize, 0_usize);
    for peer in peers.values() {
        let kind = match peer.liveness {
            Liveness::Alive => &mut alive,
            Liveness::Hung { .. } => &mut hung,
            Liveness::SuspectedDead { .. } => &mut unsure,
            Liveness::Dead { .. } => &mut dead,
        };
        *kind += 1;
    }
    for (state, count) in [
        ("alive", alive),
        ("hung", hung),
        ("unsure", unsure),
        ("dead", dead),
    ] {
        samples.put_labeled(&m::NODES, &[("state", state)], Some(count));
    }
    samples.put(&m::NODES_SILENT, Some(hung + unsure + dead));
    let others = peers.values().filter(|peer| peer.voter).count();
    let own_vote = usize::from(status.is_voter == Some(true));
    samples.put(&m::VOTERS, Some(others + own_vote));
}

/// Adds the shard and replica metrics from the controller's latest view of the cluster.
pub(super) fn add_controller_metrics(samples: &mut MetricSamples, status: &Status) {
    let Some(seen) = &status.controller.cluster else {
        return;
    };
    let (view, report) = (&seen.view, &seen.report);
    samples.put(&m::PAUSED, Some(view.paused.is_some()));
    samples.put(&m::RESTORING, Some(!status.restore.activity.is_empty()));
    if let Some((done, all)) = status
        .restore
        .restored_and_total_collections
        .filter(|_| !status.restore.activity.is_empty())
    {
        samples.put_labeled(&m::RESTORE_COLLECTIONS, &[("state", "done")], Some(done));
        samples.put_labeled(
            &m::RESTORE_COLLECTIONS,
            &[("state", "left")],
            all.checked_sub(done),
        );
    }
    if !report.is_collection_list_known {
        return;
    }
    samples.put(&m::SHARDS, Some(report.shards));
    let replicas = &seen.replica_counts;
    let complete = report.shards.saturating_sub(replicas.under_replicated);
    samples.put(&m::SHARDS_COMPLETE, Some(complete));
    samples.put(&m::SHARDS_INCOMPLETE, Some(replicas.under_replicated));
    samples.put(&m::SHARDS_ONE_COPY, Some(report.single_replica_shards));
    samples.put(&m::SHARDS_ZONE_SHORT, Some(report.zone_imbalanced_shards));
    samples.put(
        &m::SHARDS_UNAVAILABLE,
        Some(report.unavailable_shards.len()),
    );
    samples.put(&m::SHARDS_LOST, Some(report.lost_shards.len()));
    samples.put(
        &m::SHARDS_DIVERGED,
        Some(status.comparison.confirmed_diverged_shards.len()),
    );
    for (shard, at) in &status.comparison.last_compared_at {
        let id = shard.shard.0.to_string();
        let labels = [("collection", shard.collection.0.as_str()), ("shard", &id)];
        samples.put_labeled(&m::COMPARISON_AGE, &labels, Some(at.elapsed()));
    }
    samples.put(&m::COMPARED_POINTS, Some(status.comparison.compared_points));
    samples.put(&m::COPIES_WANTED, Some(replicas.desired));
    samples.put(&m::COPIES_ACTIVE, Some(replicas.active));
    let transfers = view
        .readable_collections()
        .map(|(_, collection)| collection.transfers.len());
    samples.put(&m::TRANSFERS, Some(transfers.sum::<usize>()));
    let repair = &status.controller.under_replication;
    let running = repair.since.map(|since| since.elapsed());
    samples.put(&m::REPAIR_AGE, Some(running.unwrap_or_default()));
    samples.put(&m::REPAIR_LAST, repair.previous_duration);
}

/// Adds the metrics about backups and their verification.
pub(super) fn add_backup_metrics(samples: &mut MetricSamples, status: &Status, now: Timestamp) {
    if let Some(kept) = &status.backups.summary {
        samples.put(&m::SETS_MISSED, Some(kept.missed_scheduled_backups));
        samples.put(
            &m::SET_AGE,
            kept.newest_complete.map(|newest| age(newest.time(), now)),
        );
        let until = status.recoverable_until();
        samples.put(&m::RECOVERABLE_AGE, until.map(|until| age(until, now)));
        // Skip manual backups, which may contain only one collection.
        let regular = |one: &&Backup| {
            one.origin
                .is_some_and(|origin| origin != BackupTrigger::Manual)
        };
        let newest = kept.all.iter().rev().find(regular);
        samples.put(&m::SET_BYTES, newest.and_then(|newest| newest.bytes));
        samples.put(
            &m::SET_SECONDS,
            newest.and_then(|newest| newest.duration_seconds),
        );
        samples.put(
            &m::SET_MISSING,
            newest.and_then(|newest| newest.incomplete_collections),
        );
    }
    let Some(verifications) = &status.verification.time_since_verified else {
        return;
    };
    for (level, backup) in &verifications.newest_passed_by_level {
        let labels = [("level", name(*level))];
        samples.put_labeled(&m::PROOF_SET_AGE, &labels, Some(age(backup.time(), now)));
    }
    for (level, time) in &verifications.last_pass_time_by_level {
        samples.put_labeled(
            &m::PROOF_AGE,
            &[("level", name(*level))],
            Some(age(*time, now)),
        );
    }
    samples.put(&m::SETS_BAD, Some(verifications.corrupt_backups.len()));
}

/// Adds the metrics of the last canary run.
pub(super) fn add_canary_metrics(samples: &mut MetricSamples, status: &Status, now: Timestamp) {
    let Some(canary) = status.latest_canary() else {
        return;
    };
    samples.put(&m::CANARY_OK, Some(canary.succeeded()));
    let age = now.duration_since(canary.started_at).as_secs_f64();
    samples.put(&m::CANARY_AGE, Some(age));
    samples.put(&m::CANARY_SECONDS, Some(canary.seconds));
    for step in &canary.steps {
        samples.put_labeled(
            &m::CANARY_STEP,
            &[("step", step.name.as_str())],
            Some(step.slowest_node_seconds),
        );
    }
}

fn name(level: VerificationLevel) -> &'static str {
    match level {
        VerificationLevel::L0 => "l0",
        VerificationLevel::L1 => "l1",
        VerificationLevel::L2 => "l2",
    }
}

/// The seconds since `time`. Negative if the clock that recorded `time` is ahead, which makes clock skew visible.
fn age(time: Utc, now: Timestamp) -> i64 {
    let time = i64::try_from(time.unix_seconds()).unwrap_or(i64::MAX);
    now.as_second().saturating_sub(time)
}
