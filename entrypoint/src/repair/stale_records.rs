//! Stops unreachable tasks and removes their records from the store, when
//! `planner::membership::stale_records` permits it.
//!
//! A loop of its own beside the controller's, for the store may be slow. It works only while our
//! Qdrant leads, and looks for itself at everything that it acts upon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use planner::ids::{PeerId, TaskId};
use planner::membership::stale_records::{
    HeartbeatWatch, PATIENCE, RemovalEvidence, may_remove_record, may_stop_task,
};
use planner::observed::Observed;
use planner::records::MemberRecord;
use qdrant_api::{Client, Cluster};

use crate::config::RepairMode;
use crate::events;
use crate::log::{chain, observed};
use crate::platform::aws::service_api::Api;
use crate::platform::discovery::{Prober, Trust, host_of, without_cluster_identity};
use crate::qdrant::{metadata, probe_commit};
use crate::runtime::leader::{LeaderJob, Next};
use crate::runtime::pause;
use crate::store::records::StoreRecords;

/// At most so many records go in one sweep.
const FEW: usize = 4;

/// The sweeper of one term.
pub(crate) struct StaleRecordRemover {
    client: Client,
    ledger: StoreRecords,
    prober: Prober,
    ecs: Option<Api>,
    /// The tasks that ECS was told to stop.
    stopped: BTreeSet<TaskId>,
    mode: RepairMode,
    loss_timeout: Duration,
    heartbeats: HeartbeatWatch,
    last: Option<Instant>,
    kept: BTreeMap<TaskId, String>,
}

impl StaleRecordRemover {
    /// A sweeper that has counted nothing yet. `client` asks our own Qdrant.
    pub(crate) fn new(
        client: Client,
        ledger: StoreRecords,
        prober: Prober,
        ecs: Option<Api>,
        mode: RepairMode,
        loss_timeout: Duration,
    ) -> Self {
        Self {
            client,
            ledger,
            prober,
            ecs,
            stopped: BTreeSet::new(),
            mode,
            loss_timeout,
            heartbeats: HeartbeatWatch::default(),
            last: None,
            kept: BTreeMap::new(),
        }
    }

    /// Half a loss time-out between two sweeps: whoever lives writes many heartbeats between them.
    fn every(&self) -> Duration {
        self.loss_timeout / 2
    }

    async fn sweep(&mut self) {
        let now = Instant::now();
        let step = self.last.map(|last| now - last);
        self.last = Some(now);
        // After a pause of our own, or a read that took as long, nobody's silence is known.
        let step = step.filter(|step| *step <= self.every() * 2);
        let (store, own) = self.ledger.census().await;
        self.heartbeats.observe(step, &store, own);
        let mut still = self.heartbeats.still_for(self.loss_timeout, usize::MAX);
        let is_still = |task: &TaskId| still.iter().any(|(at, ..)| at == task);
        self.kept.retain(|task, _| is_still(task));
        self.stopped.retain(is_still);
        let expired = self.loss_timeout * PATIENCE;
        still.retain(|(task, _, for_)| *for_ >= expired || self.ecs_for(task).is_some());
        still.truncate(FEW);
        if still.is_empty() || self.mode != RepairMode::Act || pause::may_hold(&self.client).await {
            return;
        }
        let commits = observed(probe_commit(&self.client).await.map(|()| true));
        for (task, record, for_) in still {
            self.consider(&task, &record, for_, &commits).await;
        }
    }

    /// The API, unless this task was stopped already.
    fn ecs_for(&self, task: &TaskId) -> Option<&Api> {
        self.ecs.as_ref().filter(|_| !self.stopped.contains(task))
    }

    /// Looks at one of them once more, asks the precondition, and removes its record.
    async fn consider(
        &mut self,
        task: &TaskId,
        record: &MemberRecord,
        still: Duration,
        commits: &Observed<bool>,
    ) {
        let trust = trust_in(&self.client, record.address).await;
        let there = without_cluster_identity(self.prober.probe(record.address, trust).await);
        let listed = listed(&self.client).await;
        let cluster_identity = observed(metadata::CLUSTER_IDENTITY.read(&self.client).await);
        let losses = metadata::LOSSES.read_or_default(&self.client).await;
        let losses = observed(losses.map(BTreeSet::from_iter));
        let (store, _) = self.ledger.census().await;
        let evidence = RemovalEvidence {
            record,
            still,
            store: &store,
            cluster_identity: &cluster_identity,
            listed: &listed,
            commits,
            there: &there,
        };
        if let Some(ecs) = self.ecs_for(task) {
            let stopped = match may_stop_task(self.loss_timeout, task, evidence, &losses) {
                Ok(()) => stop(ecs.clone(), task.clone(), still).await,
                Err(refused) => Err(anyhow::anyhow!("{refused}")),
            };
            match stopped {
                Ok(()) => _ = self.stopped.insert(task.clone()),
                Err(why) => self.keep(task, format!("The task is not stopped: {why:#}")),
            }
            if still < self.loss_timeout * PATIENCE {
                return;
            }
        }
        if let Err(why) = may_remove_record(self.loss_timeout, task, evidence) {
            self.keep(task, why.to_string());
            return;
        }
        match self.ledger.forget(task).await {
            Ok(()) => tracing::info!(
                event = events::MEMBER_FORGOTTEN,
                task = task.to_string(),
                address = %record.address,
                "silent for {} s and no peer",
                still.as_secs()
            ),
            Err(error) => self.keep(task, chain(&error)),
        }
    }

    /// Says why a record stays, once for each reason.
    fn keep(&mut self, task: &TaskId, why: String) {
        if self.kept.get(task) != Some(&why) {
            let name = task.to_string();
            tracing::info!(event = events::MEMBER_KEPT, task = name, "{why}");
            self.kept.insert(task.clone(), why);
        }
    }
}

impl LeaderJob for StaleRecordRemover {
    fn begin(&mut self) -> Next {
        Next::After(self.every())
    }

    async fn step(&mut self) -> Next {
        self.sweep().await;
        Next::After(self.every())
    }
}

async fn stop(ecs: Api, task: TaskId, still: Duration) -> anyhow::Result<()> {
    let reason = format!(
        "Unreachable for {} s and removed from the Qdrant cluster",
        still.as_secs()
    );
    // In a task of its own, so that a stop is logged even if this term ends meanwhile.
    tokio::spawn(async move {
        ecs.stop_task(&task, &reason).await?;
        tracing::info!(
            event = events::MEMBER_STOPPED,
            task = task.to_string(),
            "{reason}"
        );
        Ok(())
    })
    .await?
}

/// The address of a stale record gets the API key only if a Raft peer has it now. That task's node
/// report then shows that the record's task is gone.
async fn trust_in(client: &Client, address: IpAddr) -> Trust {
    let Ok(Cluster::Enabled(info)) = client.cluster().await else {
        return Trust::RecordOnly;
    };
    let mut hosts = info
        .peers
        .values()
        .filter_map(|uri| host_of(uri.address()?));
    match hosts.any(|host| host == address) {
        true => Trust::Confirmed,
        false => Trust::RecordOnly,
    }
}

/// The peers that our Qdrant lists, while it leads.
async fn listed(client: &Client) -> Observed<BTreeSet<PeerId>> {
    match client.cluster().await {
        Ok(Cluster::Enabled(info)) if info.leads_itself() => {
            Observed::Known(info.peers.keys().copied().map(PeerId).collect())
        }
        Ok(_) => Observed::Unknown("our Qdrant does not lead".to_owned()),
        Err(error) => Observed::Unknown(chain(&error)),
    }
}
