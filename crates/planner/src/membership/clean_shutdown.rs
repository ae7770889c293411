//! Restarts a task whose own generation has shut down cleanly.
//!
//! A clean-shutdown record states that the generation's only voter has stopped permanently and that its final backup
//! holds every acknowledged write. The next generation can therefore start without waiting for the loss timeout. All
//! other preconditions of a claim still apply: probes, DNS and heartbeats must show no live member.

use std::collections::{BTreeMap, BTreeSet};

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::membership::evidence::our_store;
use crate::membership::fence::fence;
use crate::membership::memory::MembershipState;
use crate::membership::quorum_recovery::may_claim::abandon_expired_claim;
use crate::membership::{duties, may_bootstrap};
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Decides the next action of a task that restarts on a disk whose generation has shut down cleanly. Another task may
/// restore the final backup at any moment, so this data must never run in the old generation. It is carried into the
/// next generation if this task is the first to claim it.
pub(crate) fn restart_after_clean_shutdown(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let backup = label.final_backup?;
    let reason = Reason::GenerationShutDownCleanly(backup);
    let mut decision = if matches!(observation.qdrant_process, QdrantProcess::Running(_)) {
        Decision::act(Phase::Waiting, Action::KillQdrant, reason)
    } else {
        claims(settings, memory, observation, label)
            .unwrap_or_else(|why| Decision::wait(Phase::Waiting, why.unwrap_or(reason)))
    };
    // Report `HoldsData` while waiting, so that no other task treats this one as empty and starts a restore.
    decision
        .alarms
        .extend(duties::store_alarm(settings, observation, label));
    Some(decision.with_state(NodeState::HoldsData))
}

/// Claims the next generation, or returns the reason to wait. `Err(None)` means that there is no reason more specific
/// than the clean shutdown.
fn claims(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Result<Decision, Option<Reason>> {
    if let Observed::Unknown(why) = &observation.store {
        return Err(Some(Reason::StoreUnreadable(why.clone())));
    }
    let store = our_store(settings, observation, label).ok_or(None)?;
    if may_bootstrap::foreign_store_alarm(settings, store).is_some() {
        return Err(None);
    }
    if !duties::is_current_generation_in_store(store, label) {
        // The store was wiped in the meantime. Recreate the old generation first, because a claim needs a predecessor.
        let formed = label.formed_cluster_identity(&settings.service, false);
        let formed = formed.filter(|_| !duties::is_generation_number_taken(store, label));
        let action = Action::RecreateStoreRecords(formed.ok_or(None)?);
        return Ok(Decision::act(
            Phase::Waiting,
            action,
            Reason::GenerationRecordsLost,
        ));
    }
    if let Some((number, open)) = store.open_claim() {
        let task = open.claim.task.clone();
        return abandon_expired_claim(settings, memory, observation, label)
            .ok_or(Some(Reason::BootstrapInProgress(task, number)));
    }
    let Some(us) = observation.disk.peer_id else {
        let what =
            "this disk belongs to a generation that was shut down, but has no peer id".to_owned();
        return Ok(fence(observation, Alarm::DiskGenerationNotAncestor(what)));
    };
    let action = Action::ClaimQuorumRecovery {
        number: store.next_generation_number(),
        previous: label.generation.clone(),
        survivors: BTreeMap::from([(us, settings.task.clone())]),
        missing: BTreeSet::new(),
        commit: observation.disk.commit_index.unwrap_or_default(),
        behind: BTreeSet::new(),
    };
    let reason = label.final_backup.map_or(
        Reason::MayClaimQuorumRecovery,
        Reason::GenerationShutDownCleanly,
    );
    Ok(Decision::act(Phase::RecoveringQuorum, action, reason))
}
