//! What follows from a clean-shutdown record: who may begin the next generation at once, and what
//! becomes of the disk on which the old one ended.
//!
//! The record says that the only voter of the generation is stopped for good and that its final
//! backup holds all that was acknowledged: there is nobody whose silence would have to be waited
//! for. Everything else that hinders a claim does so as before: who answers, who is listed, whose
//! heartbeat moves.

use std::collections::{BTreeMap, BTreeSet};

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::membership::evidence::our_store;
use crate::membership::fence::fence;
use crate::membership::memory::TaskMemory;
use crate::membership::quorum_recovery::may_claim::abandon_expired;
use crate::membership::{duties, may_found};
use crate::observation::{Child, Observation};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// This disk has said the clean-shutdown record of its generation, and its task runs again: at any
/// moment another one may begin the next generation with the final backup, so what is here never
/// runs in the old one. It goes on as the next one, when its own claim to that is first.
pub(crate) fn restart_after_clean_shutdown(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let backup = label.ended?;
    let reason = Reason::CleanShutdown(backup);
    let mut decision = if matches!(seen.child, Child::Running(_)) {
        Decision::act(Phase::Waiting, Action::Kill, reason)
    } else {
        claims(settings, memory, seen, label)
            .unwrap_or_else(|why| Decision::wait(Phase::Waiting, why.unwrap_or(reason)))
    };
    // While it waits nobody may take it for empty, and nobody restores beside it.
    decision
        .alarms
        .extend(duties::store_alarm(settings, seen, label));
    Some(decision.state(NodeState::HoldsData))
}

/// The claim to the next generation, or why not yet; `None`: because the old one has ended.
fn claims(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Result<Decision, Option<Reason>> {
    if let Observed::Unknown(why) = &seen.store {
        return Err(Some(Reason::StoreUnknown(why.clone())));
    }
    let store = our_store(settings, seen, label).ok_or(None)?;
    if may_found::foreign_store(settings, store).is_some() {
        return Err(None);
    }
    if !duties::is_recorded(store, label) {
        // A store that was emptied meanwhile: what is claimed must follow something.
        let formed = label.formed(&settings.service, false);
        let formed = formed.filter(|_| !duties::place_taken(store, label));
        let action = Action::Recreate(formed.ok_or(None)?);
        return Ok(Decision::act(
            Phase::Waiting,
            action,
            Reason::RecordsMissing,
        ));
    }
    if let Some((number, open)) = store.undecided() {
        let task = open.claim.task.clone();
        return abandon_expired(settings, memory, seen, label)
            .ok_or(Some(Reason::FounderAtWork(task, number)));
    }
    let Some(us) = seen.disk.peer_id else {
        let what = "the disk of an ended generation has no peer".to_owned();
        return Ok(fence(seen, Alarm::BrokenChain(what)));
    };
    let action = Action::ClaimRecovery {
        number: store.next_number(),
        previous: label.generation.clone(),
        survivors: BTreeMap::from([(us, settings.task.clone())]),
        missing: BTreeSet::new(),
        commit: seen.disk.commit.unwrap_or_default(),
        behind: BTreeSet::new(),
    };
    let reason = label
        .ended
        .map_or(Reason::MayClaimRecovery, Reason::CleanShutdown);
    Ok(Decision::act(Phase::RecoveringQuorum, action, reason))
}
