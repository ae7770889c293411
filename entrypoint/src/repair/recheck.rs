//! Executes planned changes: reads the cluster again, rechecks each precondition, and records the results.

use std::time::{Duration, Instant};

use futures::future::join_all;
use planner::cluster::view::ClusterView;
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use planner::repair::{PlannedAction, guard};

use super::Controller;
use super::act;
use crate::events;
use crate::log::error_chain;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::leader::{LeaderContext, Leadership};

/// The maximum number of changes that are sent to Qdrant concurrently.
const BATCH_SIZE: usize = 16;

impl Controller {
    /// Reads the cluster again, then executes the changes whose preconditions still hold.
    pub(super) async fn recheck_and_execute(
        &mut self,
        changes: &[PlannedAction],
        leadership: &Leadership,
    ) {
        let destructive = changes
            .iter()
            .any(|planned| planned.action.is_irreversible());
        // Record the copies first, because another task may be the leader by the time a transfer finishes.
        let transfers = changes
            .iter()
            .filter_map(|it| it.action.transfer_to_start());
        let transfers: Vec<_> = transfers.collect();
        if let Some(lineage) = &mut self.lineage
            && !transfers.is_empty()
        {
            for (shard, from, to) in transfers {
                lineage.record_transfer(shard, from, to);
                self.findings.request_urgent_comparison(shard);
            }
            if let Err(error) = lineage.write(&self.client).await {
                let what = "Skipping transfers, because their sources cannot be recorded";
                tracing::warn!(
                    event = events::REPAIR_FAILED,
                    "{what}: {}",
                    error_chain(&error)
                );
                return;
            }
        }
        let Some(context) = self.newest(destructive, leadership).await else {
            return;
        };
        let fresh = self.read_cluster(&context, Duration::ZERO, true).await;
        let mut view = match fresh {
            Ok((view, _)) => view,
            Err(error) => {
                let why = error_chain(&error);
                for PlannedAction { action, .. } in changes {
                    tracing::info!(
                        event = events::REPAIR_REFUSED,
                        "Skipping repair action \"{action}\": {why}"
                    );
                }
                return;
            }
        };
        self.add_signals(&mut view);
        if changes
            .iter()
            .any(|planned| !planned.action.is_admission_or_drain())
        {
            self.recoveries.annotate_view(&mut view);
        }
        if let Some(incomplete) = &self.incomplete {
            incomplete.annotate_view(&mut view);
        }
        if let Some(lineage) = &self.lineage {
            lineage.annotate_view(&mut view);
        }
        if let Some(extra) = &mut self.extra {
            if self.focus.collections_to_read().is_some() {
                // An extra replica may be dropped only after a full read.
                extra.forget_equal_replicas();
            }
            extra.annotate_view(&mut view);
        }
        self.sizes.annotate_view(&mut view);
        // A test write has committed: in this iteration, or within a heartbeat if the changes only add replicas.
        view.can_commit = Observed::Known(true);
        self.carry_out(changes, view, destructive, leadership).await;
    }

    /// Executes the permitted changes in batches, and stops once `view` is stale. The first destructive change is sent
    /// alone, because Qdrant may still apply a request that has timed out.
    async fn carry_out(
        &mut self,
        mut left: &[PlannedAction],
        mut view: ClusterView,
        destructive: bool,
        leadership: &Leadership,
    ) {
        let began = Instant::now();
        let mut first = true;
        // Each change is checked as if the preceding changes were already in progress.
        let mut after = view.clone();
        // Reading the cluster and running a batch take time, so refresh the peer information before every batch.
        while !left.is_empty()
            && let Some(context) = self.newest(destructive, leadership).await
            && began.elapsed()
                <= if first {
                    context.fresh_for
                } else {
                    self.settings.max_peer_status_age
                }
        {
            observe_cluster::add_peers(&mut view, &context);
            observe_cluster::add_peers(&mut after, &context);
            self.sizes.apply_measured_free_space(&mut after);
            self.mark_backup(&mut after);
            let batch_size = if destructive && first { 1 } else { BATCH_SIZE };
            let mut permitted = Vec::new();
            while permitted.len() < batch_size
                && let Some(planned) = left.split_off_first()
            {
                let action = &planned.action;
                match guard::may_act(&self.settings, &after, action) {
                    Ok(()) => {
                        after.apply_planned(action);
                        permitted.push(planned.clone());
                    }
                    Err(why) => tracing::info!(
                        event = events::REPAIR_REFUSED,
                        "Skipping repair action \"{action}\": {why}"
                    ),
                }
            }
            let (client, view) = (&self.client, &view);
            let requested = permitted.into_iter().map(|planned| async move {
                let done = act::carry_out(client, &planned.action, view).await;
                (planned, done)
            });
            let requested = join_all(requested).await;
            let refused = requested.iter().any(|(_, done)| done.is_err());
            for (planned, done) in requested {
                self.record_result(&planned, done, view);
            }
            if destructive && refused {
                return;
            }
            first = false;
        }
    }

    /// Logs and records Qdrant's response to a change that was permitted based on `view`.
    fn record_result(
        &mut self,
        planned: &PlannedAction,
        done: anyhow::Result<()>,
        view: &ClusterView,
    ) {
        let action = &planned.action;
        // Count a failed replica drop too: Qdrant may still apply it, and a second drop would remove too many replicas.
        if let Some(extra) = &mut self.extra
            && (done.is_ok() || action.is_irreversible())
        {
            extra.record_action(view, action);
        }
        if let Some(incomplete) = &mut self.incomplete {
            incomplete.record_action(action);
        }
        match done {
            Ok(()) => {
                tracing::info!(event = event_name(action), "{planned}");
                self.memory.record_requested(&self.settings, action.clone());
            }
            Err(error) => {
                tracing::warn!(
                    event = events::REPAIR_FAILED,
                    "Repair action \"{action}\" failed: {error:#}"
                );
                self.memory.record_failure(&self.settings, action);
                // Qdrant may still apply the change, so the next read must cover all collections.
                self.focus = Default::default();
            }
        }
    }

    /// Returns the latest leader context, or `None` if this task is no longer the leader. For a destructive change,
    /// waits for the reconcile loop to publish a new context if the current one is older than a heartbeat interval.
    async fn newest(&self, destructive: bool, leadership: &Leadership) -> Option<LeaderContext> {
        let mut leadership = leadership.clone();
        let context = leadership.borrow_and_update().clone()?;
        if !destructive || context.observed_at.elapsed() <= self.settings.max_peer_status_age {
            return Some(context);
        }
        leadership.changed().await.ok()?;
        leadership.borrow().clone()
    }
}

/// Returns the log event for an action.
fn event_name(action: &RepairAction) -> &'static str {
    match action {
        RepairAction::Admit(_) => events::GRANT_GIVEN,
        RepairAction::WithdrawAdmission(_) => events::GRANT_WITHDRAWN,
        RepairAction::Drain(_) | RepairAction::ReprotectDrainedTask(_) => events::DRAIN_BEGUN,
        RepairAction::LetEcsStop(_) => events::PEER_RELEASED,
        RepairAction::EndDrain(_) => events::DRAIN_ENDED,
        _ => events::REPAIR_ACTION,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::extract::Request;
    use axum::middleware::map_request;
    use planner::cluster::liveness::{DeathEvidence, Liveness};
    use planner::cluster::view::Peer;
    use planner::ids::PeerId;
    use planner::names::{CollectionName, ShardId, ShardRef};
    use planner::repair::action::RepairReason;
    use planner::repair::settings::ControllerSettings;

    use crate::repair::compare_clocks::tests::leader_context;
    use tokio::sync::watch as channel;

    use super::*;
    use crate::api::control_port::tests::shared_status;
    use crate::config::RepairMode;
    use crate::qdrant::standins::{REST, Standins};
    use crate::runtime::cluster::observe_cluster::tests::{surveyed, view};

    const DEAD: PeerId = PeerId(2);

    /// Plans three drops of a dead peer's replicas, applies `meanwhile` during each request, and returns how many drops
    /// reach Qdrant.
    async fn dropped(meanwhile: fn(&mut LeaderContext)) -> usize {
        let mut context = leader_context();
        let liveness = Liveness::Dead {
            witnesses: [DeathEvidence::NotInDns].into(),
            lasted: Duration::ZERO,
        };
        let dead = Peer {
            liveness,
            ..context.local_peer.clone()
        };
        context.other_peers.insert(DEAD, dead.clone());
        let (sender, leadership) = channel::channel(Some(context));
        let requested = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requested);
        let count = move |request: Request| {
            counted.fetch_add(1, Ordering::Relaxed);
            sender.send_modify(|context| meanwhile(context.as_mut().unwrap()));
            std::future::ready(request)
        };
        let (qdrant, names) = (
            Standins::start(2).await,
            ["a", "b", "c"].map(CollectionName::from),
        );
        for name in &names {
            qdrant.create(&name.0, 1).await;
        }
        qdrant.intercept((1, REST), |routes| routes.layer(map_request(count)));

        let collection = surveyed(
            r#"{"peer_id":1,"shard_count":1,"shard_transfers":[],
            "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"}],
            "remote_shards":[{"shard_id":0,"peer_id":2,"state":"Dead"}]}"#,
        );
        let all = names
            .clone()
            .map(|name| (name, Observed::Known(collection.clone())));
        let mut view = view(Observed::Known(all.into()));
        view.peers.insert(DEAD, dead);
        let drops = names.map(|collection| PlannedAction {
            action: RepairAction::DropReplica {
                shard: ShardRef {
                    collection,
                    shard: ShardId(0),
                },
                peer: DEAD,
            },
            reason: RepairReason::ReplicaOnDeadPeer,
        });
        let max_peer_status_age = Duration::from_secs(60);
        let settings = ControllerSettings {
            max_peer_status_age,
            ..ControllerSettings::default()
        };
        let mut controller = Controller::new(
            qdrant.client,
            super::super::shard_sizes::tests::prober(1),
            settings,
            RepairMode::Execute,
            crate::repair::ComparisonFindings::new(channel::channel(shared_status()).0),
            leadership.clone(),
        );
        controller.carry_out(&drops, view, true, &leadership).await;
        requested.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn each_batch_is_checked_against_the_latest_peer_information() {
        assert_eq!(dropped(|_| {}).await, 3);
        let returns = |context: &mut LeaderContext| {
            context.other_peers.get_mut(&DEAD).unwrap().liveness = Liveness::Alive
        };
        assert_eq!(dropped(returns).await, 1);
        assert_eq!(
            dropped(|context| context.local_peer.details.is_stopping = true).await,
            1
        );
    }
}
