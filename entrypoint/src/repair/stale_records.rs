//! Stops unreachable tasks and removes their records from the store, when
//! `planner::membership::stale_records` permits it.
//!
//! This job runs separately from the controller, because the store may be slow. It runs only on the leader, and
//! collects its own evidence for everything that it acts on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use planner::ids::{PeerId, TaskId};
use planner::membership::stale_records::{
    DeadTaskEvidence, HeartbeatAgeTracker, RETENTION_IN_LOSS_TIMEOUTS, may_remove_record,
    may_stop_task,
};
use planner::observed::Observed;
use planner::operations::Work;
use planner::records::HeartbeatRecord;
use qdrant_api::{Client, Cluster};

use crate::config::RepairMode;
use crate::events;
use crate::log::{error_chain, unknown_on_error};
use crate::platform::aws::service_api::EcsApi;
use crate::platform::discovery::{
    AddressTrust, Prober, ip_of_peer_uri, planner_probe_without_identity,
};
use crate::qdrant::{metadata, probe_commit};
use crate::runtime::leader::{LeaderJob, NextStep};
use crate::runtime::operations;
use crate::store::records::StoreRecords;

/// The maximum number of stale records handled in one sweep.
const MAX_PER_SWEEP: usize = 4;

/// The leader job that stops unreachable tasks and removes stale member records.
pub(crate) struct StaleRecordRemover {
    client: Client,
    store_records: StoreRecords,
    prober: Prober,
    ecs: Option<EcsApi>,
    /// The tasks for which `StopTask` has succeeded.
    stopped: BTreeSet<TaskId>,
    mode: RepairMode,
    loss_timeout: Duration,
    heartbeats: HeartbeatAgeTracker,
    last: Option<Instant>,
    /// The reasons that were last logged for keeping each task or its record.
    kept: BTreeMap<TaskId, Vec<String>>,
}

impl StaleRecordRemover {
    /// `client` connects to the local Qdrant.
    pub(crate) fn new(
        client: Client,
        store_records: StoreRecords,
        prober: Prober,
        ecs: Option<EcsApi>,
        mode: RepairMode,
        loss_timeout: Duration,
    ) -> Self {
        Self {
            client,
            store_records,
            prober,
            ecs,
            stopped: BTreeSet::new(),
            mode,
            loss_timeout,
            heartbeats: HeartbeatAgeTracker::default(),
            last: None,
            kept: BTreeMap::new(),
        }
    }

    /// The interval between checks for stale member records. It is long enough for a live task to write many
    /// heartbeats.
    fn every(&self) -> Duration {
        self.loss_timeout / 2
    }

    async fn sweep(&mut self) {
        let now = Instant::now();
        let step = self.last.map(|last| now - last);
        self.last = Some(now);
        // A gap caused by a freeze or a slow read must not count as time without heartbeats.
        let step = step.filter(|step| *step <= self.every() * 2);
        let (store, own) = self.store_records.read_all().await;
        self.heartbeats.observe(step, &store, own);
        let mut stale = self
            .heartbeats
            .oldest_unchanged_records(self.loss_timeout, usize::MAX);
        let is_stale = |task: &TaskId| stale.iter().any(|(at, ..)| at == task);
        self.kept.retain(|task, _| is_stale(task));
        self.stopped.retain(is_stale);
        let expired = self.loss_timeout * RETENTION_IN_LOSS_TIMEOUTS;
        stale.retain(|(task, _, stale_for)| *stale_for >= expired || self.ecs_for(task).is_some());
        stale.truncate(MAX_PER_SWEEP);
        let admission = operations::admit(&self.client, Work::ForgetTasks, Some(self.mode));
        if stale.is_empty() || admission.await.is_err() {
            return;
        }
        let commits = unknown_on_error(probe_commit(&self.client).await.map(|()| true));
        for (task, record, stale_for) in stale {
            let reasons = self.consider(&task, &record, stale_for, &commits).await;
            self.log_kept(task, reasons);
        }
    }

    /// Returns the ECS API, unless `task` has already been stopped.
    fn ecs_for(&self, task: &TaskId) -> Option<&EcsApi> {
        self.ecs.as_ref().filter(|_| !self.stopped.contains(task))
    }

    /// Probes a stale task again, then stops it and removes its record if the respective preconditions hold.
    /// Returns why either is kept.
    async fn consider(
        &mut self,
        task: &TaskId,
        record: &HeartbeatRecord,
        still: Duration,
        can_commit: &Observed<bool>,
    ) -> Vec<String> {
        let trust = trust_in(&self.client, record.address).await;
        let there = planner_probe_without_identity(self.prober.probe(record.address, trust).await);
        let listed = listed(&self.client).await;
        let cluster_identity =
            unknown_on_error(metadata::CLUSTER_IDENTITY.read(&self.client).await);
        let losses = metadata::LOST_SHARDS.read_or_default(&self.client).await;
        let losses = unknown_on_error(losses.map(BTreeSet::from_iter));
        let (store, _) = self.store_records.read_all().await;
        let evidence = DeadTaskEvidence {
            heartbeat_record: record,
            unchanged_for: still,
            store: &store,
            cluster_identity: &cluster_identity,
            raft_peers: &listed,
            can_commit,
            probe: &there,
        };
        let mut reasons = Vec::new();
        if let Some(ecs) = self.ecs_for(task) {
            let stopped = match may_stop_task(self.loss_timeout, task, evidence, &losses) {
                Ok(()) => stop(ecs.clone(), task.clone(), still).await,
                Err(refused) => Err(anyhow::anyhow!("{refused}")),
            };
            match stopped {
                Ok(()) => _ = self.stopped.insert(task.clone()),
                Err(why) => reasons.push(format!("Not stopping unreachable task {task}: {why:#}")),
            }
            if still < self.loss_timeout * RETENTION_IN_LOSS_TIMEOUTS {
                return reasons;
            }
        }
        if let Err(why) = may_remove_record(self.loss_timeout, task, evidence) {
            reasons.push(format!("Keeping the member record of node {task}: {why}"));
            return reasons;
        }
        match self.store_records.remove_member_record(task).await {
            Ok(()) => tracing::info!(
                event = events::MEMBER_FORGOTTEN,
                task = task.to_string(),
                address = %record.address,
                "Removed the member record of node {task}: no heartbeat for {} s, and not a Raft peer",
                still.as_secs()
            ),
            Err(error) => reasons.push(format!(
                "Failed to remove the member record of node {task}: {}",
                error_chain(&error)
            )),
        }
        reasons
    }

    /// Logs why a task or its record is kept, once for each reason.
    fn log_kept(&mut self, task: TaskId, reasons: Vec<String>) {
        let name = task.to_string();
        let logged = self.kept.entry(task).or_default();
        for why in reasons.iter().filter(|why| !logged.contains(why)) {
            tracing::info!(event = events::MEMBER_KEPT, task = name, "{why}");
        }
        *logged = reasons;
    }
}

impl LeaderJob for StaleRecordRemover {
    fn begin(&mut self) -> NextStep {
        NextStep::AfterDelay(self.every())
    }

    async fn step(&mut self) -> NextStep {
        self.sweep().await;
        NextStep::AfterDelay(self.every())
    }
}

async fn stop(ecs: EcsApi, task: TaskId, stale_for: Duration) -> anyhow::Result<()> {
    let reason = format!(
        "Unreachable for {} s and removed from the Qdrant cluster",
        stale_for.as_secs()
    );
    // Run the request in its own tokio task, so that the stop is logged even if the leader's term ends in the meantime.
    tokio::spawn(async move {
        ecs.stop_task(&task, &reason).await?;
        tracing::info!(
            event = events::MEMBER_STOPPED,
            task = task.to_string(),
            "Stopped task {task}: {reason}"
        );
        Ok(())
    })
    .await?
}

/// Decides whether the API key may be sent when probing the address in a stale member record. It may only if a Raft
/// peer now has that address; the peer's response then proves that the task in the record is gone.
async fn trust_in(client: &Client, address: IpAddr) -> AddressTrust {
    let Ok(Cluster::Enabled(info)) = client.cluster().await else {
        return AddressTrust::StoreRecordOnly;
    };
    let mut hosts = info
        .peers
        .values()
        .filter_map(|uri| ip_of_peer_uri(uri.address()?));
    match hosts.any(|host| host == address) {
        true => AddressTrust::Confirmed,
        false => AddressTrust::StoreRecordOnly,
    }
}

/// Returns the Raft peers, provided that the local Qdrant is the leader.
async fn listed(client: &Client) -> Observed<BTreeSet<PeerId>> {
    match client.cluster().await {
        Ok(Cluster::Enabled(info)) if info.leads_itself() => {
            Observed::Known(info.peers.keys().copied().map(PeerId).collect())
        }
        Ok(_) => Observed::Unknown("the local Qdrant is not the Raft leader".to_owned()),
        Err(error) => Observed::Unknown(error_chain(&error)),
    }
}
