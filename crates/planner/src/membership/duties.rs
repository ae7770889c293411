//! The duties of a running member: publishing the cluster identity, and recreating records that the store has lost
//! (R2).

use crate::decision::{Action, Alarm, Decision, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence::{members_of, our_store};
use crate::membership::{may_bootstrap, readiness};
use crate::observation::{Observation, Qdrant};
use crate::observed::Observed;
use crate::records::{ClaimMode, DataLabel};
use crate::settings::Settings;

/// Sets a running member's most urgent pending action, its alarms and its readiness in `decision`.
pub(crate) fn decide_for_running_member(
    settings: &Settings,
    early: bool,
    observation: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
    decision: &mut Decision,
) {
    let members = 1 + live_members(settings, observation, &label.generation);
    let complete = members >= settings.initial_cluster_size;
    if let Some(action) = publish(settings, label, qdrant, complete) {
        decision.action = action;
        decision.reason = Reason::MustPublishClusterIdentity;
    } else if label.has_unfinished_restore && readiness::restore_is_finished(qdrant) {
        decision.action = Action::ClearRestoreFlag;
        decision.reason = Reason::RestoreFinished;
    } else if let Some((action, reason)) = repair_store(settings, observation, label, qdrant) {
        decision.action = action;
        decision.reason = reason;
    }
    decision
        .alarms
        .extend(store_alarm(settings, observation, label));
    decision.ready = readiness::check_member_readiness(settings, early, label, qdrant, members);
}

/// Writes the cluster identity to the cluster metadata when the generation is new, when it reaches its initial size,
/// and when its restore finishes. Only the leader writes, so that one write is enough.
fn publish(
    settings: &Settings,
    label: &DataLabel,
    qdrant: &Qdrant,
    complete: bool,
) -> Option<Action> {
    let Observed::Known(cluster_identity) = &qdrant.cluster_identity else {
        return None;
    };
    let recovered = !label.quorum_loss_survivors.is_empty();
    let desired = match cluster_identity {
        Some(cluster_identity) if label.has_recovered_from(cluster_identity) => true,
        Some(cluster_identity) if !cluster_identity.reached_initial_size && complete => true,
        Some(cluster_identity) => {
            cluster_identity.has_unfinished_restore && !label.has_unfinished_restore
        }
        None => true,
    };
    // Once set, `complete` is never cleared. It is also set after a quorum recovery, so that new tasks are admitted one
    // at a time.
    let was_complete = cluster_identity
        .as_ref()
        .is_some_and(|cluster_identity| cluster_identity.reached_initial_size);
    let complete = complete || recovered || was_complete;
    // Without a quorum the write would be retried forever, and a quorum recovery begins only if no action is pending.
    (desired && qdrant.is_leader && consensus_works(qdrant))
        .then(|| {
            label
                .formed_cluster_identity(&settings.service, complete)
                .map(Action::PublishClusterIdentity)
        })
        .flatten()
}

/// Whether Raft appears able to commit entries: there is a leader, and the last probe write did not fail.
fn consensus_works(qdrant: &Qdrant) -> bool {
    qdrant.has_leader && qdrant.can_commit != Some(false)
}

/// Recreates this member's generation records if the store has lost them, and abandons competing claims (R2).
fn repair_store(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
) -> Option<(Action, Reason)> {
    let store = our_store(settings, observation, label)?;
    if may_bootstrap::foreign_store_alarm(settings, store).is_some() {
        return None;
    }
    if !consensus_works(qdrant) {
        // Without a quorum, this member cannot confirm that its generation is still alive.
        return None;
    }
    if let Some((number, undecided)) = store.open_claim()
        && undecided.claim.token != label.generation.claim_token
        // An isolated leader still considers itself the leader, so only a committed write overrules a recovery claim.
        && (undecided.claim.mode != ClaimMode::QuorumRecovery || qdrant.can_commit == Some(true))
    {
        let why = format!("generation {} is still running", label.generation);
        let reason = Reason::OwnGenerationRunning(undecided.claim.task.clone(), number);
        return Some((Action::AbandonClaim { number, why }, reason));
    }
    if is_current_generation_in_store(store, label) || is_generation_number_taken(store, label) {
        return None;
    }
    let formed = label.formed_cluster_identity(&settings.service, false)?;
    Some((
        Action::RecreateStoreRecords(formed),
        Reason::GenerationRecordsLost,
    ))
}

/// Whether the store records this disk's generation as the highest formed one.
pub(crate) fn is_current_generation_in_store(
    store: &crate::observation::Store,
    label: &DataLabel,
) -> bool {
    store
        .current_cluster_identity()
        .is_some_and(|formed| formed.generation == label.generation)
}

/// Whether another claim or any outcome is stored under this generation's number. The generation's own claim without an
/// outcome does not count: it means that its records are only partly recreated.
pub(crate) fn is_generation_number_taken(
    store: &crate::observation::Store,
    label: &DataLabel,
) -> bool {
    store
        .generations
        .get(&label.generation.number)
        .is_some_and(|stored| {
            stored.claim.token != label.generation.claim_token || stored.outcome.is_some()
        })
}

/// Raises an alarm if the store belongs to another cluster or can never hold this generation's records.
pub(crate) fn store_alarm(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Alarm> {
    let store = observation.store.known()?;
    if let Some(identity) = &store.identity
        && identity.store_id != label.store_id
    {
        return Some(Alarm::StoreOfOtherCluster(format!(
            "the store's ID is {}, but this cluster expects {}",
            identity.store_id, label.store_id
        )));
    }
    our_store(settings, observation, label)?;
    let is_intact = store.identity_of(&label.generation).is_some();
    (!is_intact && is_generation_number_taken(store, label))
        .then(|| Alarm::GenerationRecordsLost(label.generation.clone()))
}

fn live_members(
    settings: &Settings,
    observation: &Observation,
    generation: &GenerationId,
) -> usize {
    members_of(settings, observation, Some(generation)).count()
}
