//! Logs what each iteration of the reconcile loop observed, what it decided, and why.

use std::collections::BTreeMap;

use planner::alarms::{ActiveAlarm, Severity};
use planner::decision::{Action, Decision, NotReady, Reason};
use planner::observation::{Dns, Observation, Probe, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::ClaimOutcome;
use serde_json::{Value, json};

use crate::events;

/// Returns the decision record: one iteration's decision and observations as a JSON object.
pub(crate) fn decision_as_json(observation: &Observation, decision: &Decision) -> Value {
    json!({
        "phase": decision.phase.to_string(),
        "action": action(&decision.action),
        "reason": reason(observation, decision),
        "alarms": decision.alarms.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "ready": decision.ready.as_ref().err().map(NotReady::to_string),
        "observed": observed(observation),
    })
}

/// Returns the reason for the decision. While Qdrant is starting, appends the error from the last request to Qdrant.
fn reason(observation: &Observation, decision: &Decision) -> String {
    match (&decision.reason, &observation.qdrant_process) {
        (Reason::QdrantStarting, QdrantProcess::Running(Observed::Unknown(why))) => {
            format!("{}: {why}", decision.reason)
        }
        (reason, _) => reason.to_string(),
    }
}

fn action(action: &Action) -> String {
    match action {
        Action::Wait => "wait".to_owned(),
        Action::ClaimBootstrap { number, .. } => format!("claim generation {number}"),
        Action::RetryClaimWrite => "repeat the claim".to_owned(),
        Action::AbandonClaim { number, .. } => format!("abandon the claim to generation {number}"),
        Action::RecordGenerationFormed => "form the generation".to_owned(),
        Action::RecordMembership(formed) => {
            format!("become a member of generation {}", formed.generation.number)
        }
        Action::StartBootstrap => "start Qdrant to bootstrap the cluster".to_owned(),
        Action::StartJoiner { via, .. } => format!("start Qdrant to join through {via}"),
        Action::StartMember => "start Qdrant with its existing data".to_owned(),
        Action::ClaimQuorumRecovery { number, .. } => {
            format!("claim generation {number} for quorum recovery")
        }
        Action::ReinitAsSoleVoter => "reinitialize Raft with the local data".to_owned(),
        Action::ClearFailedRecoveryClaim => "resume the previous generation".to_owned(),
        Action::StartRejoin { via, .. } => {
            format!("reinitialize Raft and rejoin through {via} with the local data")
        }
        Action::FinishRejoin { formed, .. } => {
            format!("finish rejoining generation {}", formed.generation.number)
        }
        Action::PublishClusterIdentity(formed) => {
            format!("publish generation {}", formed.generation.number)
        }
        Action::RecreateStoreRecords(formed) => {
            format!(
                "re-create the records of generation {}",
                formed.generation.number
            )
        }
        Action::ClearRestoreFlag => "record that the restore has finished".to_owned(),
        Action::RequestRaftSnapshot => "request a Raft snapshot".to_owned(),
        Action::KillQdrant => "kill Qdrant".to_owned(),
        Action::DeleteLocalData(_) => "delete Qdrant's local files".to_owned(),
        Action::StopForQuorumRecovery(held) => format!(
            "stop Qdrant while node {} claims generation {}",
            held.claimant, held.claimed_generation.number
        ),
        Action::Quarantine(why) => format!("quarantine the local data, because {why}"),
    }
}

fn observed(observation: &Observation) -> Value {
    let disk = &observation.disk;
    json!({
        "disk": {
            "stage": disk.label.as_ref().map(|label| format!("{:?}", label.membership_stage).to_lowercase()),
            "generation": disk.label.as_ref().map(|label| label.generation.number),
            "collections": disk.has_collections,
            "aside": disk.has_quarantined_data,
        },
        "store": match &observation.store {
            Observed::Known(store) => stored(store),
            Observed::Unknown(why) => json!({ "unknown": why }),
        },
        "dns": match &observation.dns {
            Dns::NotConfigured => json!("not configured"),
            Dns::Resolved(addresses) => json!(addresses),
            Dns::Failed(why) => json!({ "failed": why }),
        },
        "peers": observation
            .probes
            .iter()
            .map(|(address, probe)| (address.to_string(), peer(probe)))
            .collect::<BTreeMap<_, _>>(),
        "qdrant": match &observation.qdrant_process {
            QdrantProcess::Stopped => json!("stopped"),
            QdrantProcess::Backoff(why) => json!({ "resting": why }),
            QdrantProcess::Running(Observed::Unknown(why)) => json!({ "starting": why }),
            QdrantProcess::Running(Observed::Known(qdrant)) => json!({
                "peer_id": qdrant.peer_id,
                "leads": qdrant.is_leader,
                "has_leader": qdrant.has_leader,
                "is_voter": qdrant.is_voter,
                "peers": qdrant.peers.len(),
                "ready": qdrant.ready,
                "commits": qdrant.can_commit,
            }),
        },
    })
}

fn stored(store: &Store) -> Value {
    let top = store
        .generations
        .last_key_value()
        .map(|(number, generation)| {
            let outcome = match &generation.outcome {
                None => "undecided",
                Some(ClaimOutcome::GenerationFormed(_)) => "formed",
                Some(ClaimOutcome::Abandoned { .. }) => "abandoned",
            };
            json!({ "number": number, "claimant": generation.claim.task, "outcome": outcome })
        });
    json!({
        "formed": store.current_cluster_identity().map(|formed| formed.generation.number),
        "highest_claim": top,
        "members": store.heartbeat_records.len(),
        "own_beat_seen": store.own_heartbeat_seen,
        "sets": store.has_backups,
    })
}

fn peer(probe: &Probe) -> Value {
    match probe {
        Probe::Unreachable => json!("silent"),
        Probe::Inconclusive(what) | Probe::Frozen(what) => json!({ "alive": what }),
        Probe::FailedLocally(why) => json!({ "not_asked": why }),
        Probe::Reported {
            report,
            cluster_identity,
            ..
        } => json!({
            "task": report.task,
            "state": report.state,
            "generation": report.generation.as_ref().map(|generation| generation.number),
            "proof": cluster_identity.as_ref().map(|formed| formed.generation.number),
        }),
    }
}

fn without_digits(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_digit()).collect()
}

/// Logs changes between iterations, so that a persistent state is logged only once.
#[derive(Debug, Default)]
pub(crate) struct DecisionLog {
    last_logged: Option<(String, String, String)>,
    alarms: Vec<ActiveAlarm>,
    ready: bool,
    failure: Option<String>,
    store: BTreeMap<&'static str, String>,
}

impl DecisionLog {
    /// Logs the decision, alarms and readiness if they changed, and returns whether the decision changed. `record` is
    /// the result of [`decision_as_json`]; `alarms` includes those of the background jobs.
    pub(crate) fn log_decision(
        &mut self,
        observation: &Observation,
        decided: &Decision,
        record: &Value,
        alarms: Vec<ActiveAlarm>,
    ) -> bool {
        let kind = std::mem::discriminant(&decided.reason);
        // Compare reasons by variant, because some contain a counter that changes in every iteration.
        let now = (
            decided.phase.to_string(),
            action(&decided.action),
            format!("{kind:?}"),
        );
        let changed = self.last_logged.as_ref() != Some(&now);
        if changed {
            let (reason, is_routine) = (reason(observation, decided), decided.alarms.is_empty());
            let with_record = !is_routine || tracing::enabled!(tracing::Level::DEBUG);
            tracing::info!(
                event = events::DECISION,
                phase = now.0,
                action = now.1,
                reason,
                record = with_record.then(|| record.to_string()),
            );
            self.last_logged = Some(now);
        }
        for alarm in alarms.iter().filter(|alarm| !self.alarms.contains(alarm)) {
            let (name, text) = (alarm.name, &alarm.message);
            // Operators alert on ERROR and WARN lines.
            match name.entry().severity {
                Severity::Critical => tracing::error!(event = events::ALARM, %name, "{text}"),
                Severity::Warning if name.is_routine_warning() => {
                    tracing::info!(event = events::ALARM_WARNING, %name, "{text}")
                }
                Severity::Warning => tracing::warn!(event = events::ALARM_WARNING, %name, "{text}"),
            }
        }
        for cleared in self.alarms.iter().filter(|alarm| !alarms.contains(alarm)) {
            tracing::info!(event = events::ALARM_OVER, name = %cleared.name, "Alarm cleared: {}", cleared.message);
        }
        self.alarms = alarms;
        if decided.ready.is_ok() && !self.ready {
            tracing::info!(event = events::READY, "Node is ready for traffic");
            self.ready = true;
        }
        if let Observed::Known(_) = observation.store {
            self.record_store_result("read the store", None);
        } else if let Observed::Unknown(why) = &observation.store {
            self.record_store_result("read the store", Some(why.clone()));
        }
        changed
    }

    /// Records a successful action, so that the next failure is logged again.
    pub(crate) fn record_action_success(&mut self) {
        self.failure = None;
    }

    /// Logs a failed action. Repeated failures that differ only in numbers, such as durations, are logged once.
    pub(crate) fn log_failure(&mut self, what: &Action, why: &str) {
        let what = action(what);
        let same = format!("{what}: {}", without_digits(why));
        if self.failure.as_ref() != Some(&same) {
            tracing::warn!(event = events::ACTION_FAILED, "Failed to {what}: {why}");
            self.failure = Some(same);
        }
    }

    /// Returns one alarm text for each store operation that is currently failing.
    pub(crate) fn store_failure_alarms(&self) -> impl Iterator<Item = String> {
        self.store
            .iter()
            .map(|(what, why)| format!("failed to {what}: {why}"))
    }

    /// Records the result of a store operation, and logs when it starts failing or recovers.
    pub(crate) fn record_store_result(&mut self, what: &'static str, error: Option<String>) {
        match error {
            Some(why) => {
                if self.store.insert(what, why.clone()).is_none() {
                    tracing::warn!(event = events::STORE_LOST, "Failed to {what}: {why}");
                }
            }
            None => {
                if self.store.remove(what).is_some() {
                    tracing::info!(event = events::STORE_BACK, "This node can {what} again");
                }
            }
        }
    }
}
