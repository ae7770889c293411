//! What a running member does for the others: it publishes the cluster identity and restores lost
//! records in the store (R2).

use crate::decision::{Action, Alarm, Decision, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence::our_store;
use crate::membership::{may_found, readiness};
use crate::observation::{Observation, Probe, Qdrant};
use crate::observed::Observed;
use crate::records::{ClaimMode, ClusterIdentity, DataLabel, NodeState};
use crate::settings::Settings;

/// Puts the one duty that is due, the alarms and the readiness into `decision`.
pub(crate) fn fulfil_duties(
    settings: &Settings,
    early: bool,
    seen: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
    decision: &mut Decision,
) {
    let members = 1 + live_members(settings, seen, &label.generation);
    let complete = members >= settings.ready_peers;
    if let Some(action) = publish(settings, label, qdrant, complete) {
        decision.action = action;
        decision.reason = Reason::Publish;
    } else if label.restore && readiness::restore_is_finished(qdrant) {
        decision.action = Action::FinishRestore;
        decision.reason = Reason::RestoreFinished;
    } else if let Some((action, reason)) = mend_store(settings, seen, label, qdrant) {
        decision.action = action;
        decision.reason = reason;
    }
    decision.alarms.extend(store_alarm(settings, seen, label));
    decision.ready = readiness::is_ready(settings, early, label, qdrant, members);
}

/// Tells the peers, through consensus, which generation this is, when its first formation is complete, and
/// when nobody who comes need wait for a restore any more. Only the leader writes, so that one write
/// suffices.
fn publish(
    settings: &Settings,
    label: &DataLabel,
    qdrant: &Qdrant,
    complete: bool,
) -> Option<Action> {
    let Observed::Known(cluster_identity) = &qdrant.cluster_identity else {
        return None;
    };
    let regrouped = !label.survivors.is_empty();
    let wanted = match cluster_identity {
        Some(cluster_identity) if is_before_quorum_recovery(label, cluster_identity) => true,
        Some(cluster_identity) if !cluster_identity.complete && complete => true,
        // That can wait for a quorum, and whoever has lost it must not wait for this.
        Some(cluster_identity) => {
            cluster_identity.restore && !label.restore && consensus_works(qdrant)
        }
        None => true,
    };
    // Once complete it stays so; and after a quorum recovery nothing is formed for the first time:
    // newcomers are admitted one by one.
    let was = cluster_identity
        .as_ref()
        .is_some_and(|cluster_identity| cluster_identity.complete);
    let complete = complete || regrouped || was;
    (wanted && qdrant.leads)
        .then(|| {
            label
                .formed(&settings.service, complete)
                .map(Action::Publish)
        })
        .flatten()
}

/// As far as is known here, consensus commits.
fn consensus_works(qdrant: &Qdrant) -> bool {
    qdrant.has_leader && qdrant.commits != Some(false)
}

/// The key map came with the data through a quorum recovery and still names the generation before:
/// the founder publishes anew.
pub(crate) fn is_before_quorum_recovery(
    label: &DataLabel,
    cluster_identity: &ClusterIdentity,
) -> bool {
    !label.survivors.is_empty() && label.previous.as_ref() == Some(&cluster_identity.generation)
}

/// R2: members re-create the records of their generation in a store that lost them, and do not
/// let a claim be formed while they live.
fn mend_store(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
) -> Option<(Action, Reason)> {
    let store = our_store(settings, seen, label)?;
    if may_found::foreign_store(settings, store).is_some() {
        return None;
    }
    if !consensus_works(qdrant) {
        // Whether the cluster goes on is not known here, so nothing is said in its name.
        return None;
    }
    if let Some((number, undecided)) = store.undecided()
        && undecided.claim.token != label.generation.token
        // An isolated leader believes that it leads: only a commit speaks against survivors.
        && (undecided.claim.mode != ClaimMode::QuorumRecovery || qdrant.commits == Some(true))
    {
        let why = format!("generation {} lives", label.generation);
        let reason = Reason::WeLive(undecided.claim.task.clone(), number);
        return Some((Action::Abandon { number, why }, reason));
    }
    if is_recorded(store, label) || place_taken(store, label) {
        return None;
    }
    let formed = label.formed(&settings.service, false)?;
    Some((Action::Recreate(formed), Reason::RecordsMissing))
}

/// The store says that our generation is the cluster.
pub(crate) fn is_recorded(store: &crate::observation::Store, label: &DataLabel) -> bool {
    store
        .formed()
        .is_some_and(|formed| formed.generation == label.generation)
}

/// Another claim, or another end of ours, stands where our records belong. Our own claim without
/// an outcome is a half re-created one, which is finished.
pub(crate) fn place_taken(store: &crate::observation::Store, label: &DataLabel) -> bool {
    store
        .generations
        .get(&label.generation.number)
        .is_some_and(|there| there.claim.token != label.generation.token || there.outcome.is_some())
}

/// The store is another cluster's, or can never hold the records of ours.
pub(crate) fn store_alarm(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Alarm> {
    let store = seen.store.known()?;
    if let Some(identity) = &store.identity
        && identity.store_id != label.store_id
    {
        return Some(Alarm::ForeignStore(format!(
            "it is {}, our cluster's is {}",
            identity.store_id, label.store_id
        )));
    }
    our_store(settings, seen, label)?;
    (!is_recorded(store, label) && place_taken(store, label))
        .then(|| Alarm::Unrecorded(label.generation.clone()))
}

fn live_members(settings: &Settings, seen: &Observation, generation: &GenerationId) -> usize {
    seen.peers
        .values()
        .filter(|probe| {
            matches!(probe, Probe::Task { report, .. }
                if report.service == settings.service
                    && report.state == NodeState::Member
                    && report.generation.as_ref() == Some(generation))
        })
        .count()
}
