//! Decides whether the survivors of a lost majority may go on, and which of them claims the next
//! generation (R8). Asked before the claim, before Raft begins anew, and before the generation is
//! formed.
//!
//! Roles and leaders prove nothing here: an isolated leader keeps both for ever (docs/qdrant.md). What
//! counts is a write that does not commit, on every peer that answers, and the silence of all others.

use std::collections::BTreeMap;

use crate::decision::{Action, Alarm, Decision, Phase, Reason};
use crate::ids::{GenerationId, PeerId, TaskId, Token};
use crate::membership::evidence::our_store;
use crate::membership::may_found;
use crate::membership::memory::TaskMemory;
use crate::membership::quorum_recovery::survivors::{
    SurvivorView, generation_to_rejoin, reports_by_address,
};
use crate::observation::{Child, Dns, Observation, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{ClaimMode, DataLabel, NodeReport, NodeState, RecoveryClaim, Stage};
use crate::settings::Settings;

/// Our generation has lost its quorum, as far as it can be told from here.
pub(crate) fn is_quorum_lost(settings: &Settings, memory: &TaskMemory, seen: &Observation) -> bool {
    let lost = |label: &DataLabel| match label.stage {
        Stage::Founding => false,
        Stage::Joining => label.rejoin.is_none() && memory.no_commit >= settings.loss_timeout,
        Stage::Member if generation_to_rejoin(settings, seen, label).is_some() => {
            memory.majority.complete(settings)
        }
        Stage::Member => {
            label.recovery_claim.is_some() || memory.no_commit >= settings.loss_timeout
        }
    };
    seen.disk.collections && seen.disk.label.as_ref().is_some_and(lost)
}

/// The last entry that is known here to be committed in the generation that our data is of.
pub(crate) fn last_known_commit(seen: &Observation) -> Option<u64> {
    let label = seen.disk.label.as_ref();
    if let Some(mark) = label.and_then(|label| label.recovery_claim.as_ref()) {
        return Some(mark.commit);
    }
    if let Some(mark) = label.and_then(|label| label.rejoin.as_ref()) {
        return mark.commit;
    }
    match &seen.child {
        Child::Running(Observed::Known(qdrant)) => Some(qdrant.commit),
        // What it would come up with again.
        Child::Running(Observed::Unknown(_)) | Child::Stopped | Child::Resting(_) => {
            seen.disk.commit
        }
    }
}

/// Why we could not claim were it our turn, for a reason of our own that may last. That others show
/// life is none: they would be alive for everybody.
pub(crate) fn why_we_cannot_claim(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<String> {
    if let Observed::Unknown(why) = &seen.store {
        return Some(format!("the store cannot be read: {why}"));
    }
    if let Dns::Failed(why) = &seen.dns {
        return Some(format!("DNS: {why}"));
    }
    if let Some(gave_up) = &memory.gave_up {
        return Some(format!("a claim of ours came to nothing: {}", gave_up.why));
    }
    if label.stage != Stage::Member {
        return Some("this peer is not in the generation".to_owned());
    }
    SurvivorView::of(settings, seen).err().map(String::from)
}

/// May we claim the next generation for the survivors? The claim, or what is in the way.
pub(crate) fn may_claim(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Result<Action, Obstacle> {
    if !settings.quorum_recovery {
        let what = "ENTRYPOINT_QUORUM_RECOVERY=wait leaves it to a person: bring the missing tasks back, set it to auto, or restore";
        return Err(what.into());
    }
    if !is_quorum_lost(settings, memory, seen) {
        return Err("it has not been in doubt for long enough".into());
    }
    let store = decided_store(settings, seen, label)?;
    if let Some((number, open)) = store.undecided() {
        let task = &open.claim.task;
        return Err(format!("task {task} has claimed generation {number}").into());
    }
    // Others have their turn first, who wait as long for us (`most_advanced`).
    if let Some(gave_up) = &memory.gave_up
        && gave_up.since < settings.loss_timeout + settings.claim_timeout
    {
        return Err(format!("a claim of ours came to nothing: {}", gave_up.why).into());
    }
    let standing = SurvivorView::of(settings, seen)?;
    let survivors = standing.survivors(settings, seen);
    nobody_commits(&standing, &survivors)?;
    let (voices, voters) = (standing.voices(&survivors), standing.voters.len());
    if voices * 2 > voters {
        return Err(format!(
            "{voices} of {voters} voters are a majority and do not commit: look at their network and disks"
        ).into());
    }
    most_advanced(settings, memory, &standing, &survivors)?;
    missing_are_silent(settings, memory)?;
    // One answer may be partial or empty (rule R3).
    memory.dns.settled(settings, &seen.dns)?;
    let missing = standing.missing(&survivors);
    let behind = standing.behind(&survivors);
    let others = survivors
        .iter()
        .map(|(peer, report)| (*peer, report.task.clone()));
    Ok(Action::ClaimRecovery {
        number: store.next_number(),
        previous: standing.generation.clone(),
        survivors: others
            .chain([(standing.peer, settings.task.clone())])
            .collect(),
        missing,
        commit: standing.commit,
        behind,
    })
}

/// Why our own claim may not go on.
pub(crate) enum ClaimHindered {
    /// Not in this round.
    NotYet(Obstacle),
    /// It must be given up.
    Never(Obstacle),
}

/// R8 once more, for our own open claim: nothing that was silent has shown life since, and nobody of
/// the others commits.
pub(crate) fn still_allowed(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Result<(), ClaimHindered> {
    let store = decided_store(settings, seen, label).map_err(ClaimHindered::Never)?;
    if let Some((claim, _)) = label.claims()
        && store.next_number() > claim.number.saturating_add(1)
    {
        return Err(ClaimHindered::Never("a higher number is claimed".into()));
    }
    if label.ended.is_some() {
        // We were the only voter, so nobody is missing.
        return Ok(());
    }
    let standing = SurvivorView::of(settings, seen).map_err(ClaimHindered::NotYet)?;
    let survivors = standing.survivors(settings, seen);
    nobody_commits(&standing, &survivors).map_err(ClaimHindered::NotYet)?;
    missing_are_silent(settings, memory).map_err(ClaimHindered::NotYet)
}

/// The named survivors that answer and do not say that their Qdrant is stopped for this claim.
pub(crate) fn still_running(
    settings: &Settings,
    seen: &Observation,
    claim: &GenerationId,
) -> Vec<TaskId> {
    let Ok(standing) = SurvivorView::of(settings, seen) else {
        return Vec::new();
    };
    let survivors = standing.survivors(settings, seen);
    survivors
        .values()
        .filter(|report| !is_stopped_for(report, &claim.token))
        .map(|report| report.task.clone())
        .collect()
}

/// Its Qdrant is stopped, and it says that it stays so.
pub(crate) fn is_stopped(report: &NodeReport) -> bool {
    report.state == NodeState::HoldsData && !report.serves
}

/// The same, for this claim.
pub(crate) fn is_stopped_for(report: &NodeReport, claim: &Token) -> bool {
    is_stopped(report) && report.details.recovery.rests_for.as_ref() == Some(claim)
}

/// An open claim by another survivor that names us, and its claimant: as the store says, or, where it
/// says nothing, as the claimant itself does.
pub(crate) fn claim_for_us(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
) -> Option<(TaskId, RecoveryClaim)> {
    let peer = seen.disk.peer_id?;
    let upon = generation_to_rejoin(settings, seen, label)
        .map_or(&label.generation, |formed| &formed.generation);
    let ours = label.recovery_claim.as_ref().map(|mark| &mark.claim.token);
    let names_us = |succession: &RecoveryClaim| {
        succession.previous == *upon
            && succession.survivors.get(&peer) == Some(&settings.task)
            && Some(&succession.claim.token) != ours
    };
    if seen.store.known().is_some() {
        let (number, open) = our_store(settings, seen, label)?.undecided()?;
        if open.claim.mode != ClaimMode::QuorumRecovery {
            return None;
        }
        let succession = RecoveryClaim {
            claim: GenerationId {
                number,
                token: open.claim.token.clone(),
            },
            previous: open.claim.previous.clone()?,
            survivors: open.claim.survivors.clone(),
        };
        return names_us(&succession).then(|| (open.claim.task.clone(), succession));
    }
    reports_by_address(seen)
        .filter(|(_, report)| report.service == settings.service)
        .find_map(|(_, report)| {
            let succession = report.details.recovery.claims.as_ref()?;
            names_us(succession).then(|| (report.task.clone(), succession.clone()))
        })
}

/// The alarm of everybody who takes part.
pub(crate) fn recovery_alarm<'a>(
    lost: &GenerationId,
    survivors: impl IntoIterator<Item = &'a TaskId>,
    missing: usize,
) -> Alarm {
    Alarm::QuorumRecovery {
        lost: lost.clone(),
        survivors: survivors.into_iter().cloned().collect(),
        missing,
    }
}

/// The store, when it says that our generation is the highest formed one.
fn decided_store<'a>(
    settings: &Settings,
    seen: &'a Observation,
    label: &DataLabel,
) -> Result<&'a Store, Obstacle> {
    let store = match &seen.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return Err(format!("the store cannot be read: {why}").into()),
    };
    let named = store
        .identity
        .as_ref()
        .is_some_and(|identity| identity.store_id == label.store_id);
    if !named || may_found::foreign_store(settings, store).is_some() {
        return Err("the store is not that of our generation".into());
    }
    let upon = label
        .recovery_claim
        .as_ref()
        .map_or(&label.generation, |mark| &mark.previous);
    match store.formed().map(|formed| &formed.generation) {
        Some(formed) if formed == upon || generation_to_rejoin(settings, seen, label).is_some() => {
            Ok(store)
        }
        Some(formed) => Err(format!("the highest formed generation is {formed}").into()),
        None => Err("the store has no record of our generation".into()),
    }
}

/// Everybody who answers says that nothing commits, or that its Qdrant is stopped; and stays for a
/// while. Whoever waits to rejoin has nothing that could commit.
fn nobody_commits(
    standing: &SurvivorView<'_>,
    survivors: &BTreeMap<PeerId, &NodeReport>,
) -> Result<(), Obstacle> {
    for (peer, report) in survivors {
        let task = &report.task;
        if report.details.ending {
            return Err(format!("task {task} is ending").into());
        }
        let waits = report.state == NodeState::HoldsData && !standing.is_inside(*peer, report);
        if !report.details.quorum_lost && !waits && !is_stopped(report) {
            return Err(format!("task {task} does not say that nothing commits").into());
        }
    }
    Ok(())
}

/// Nobody of the survivors is before us; or all who are have said for the whole loss time-out, in every
/// round, that they cannot claim. One that falls silent starts that anew, and the silence with it.
fn most_advanced(
    settings: &Settings,
    memory: &TaskMemory,
    standing: &SurvivorView<'_>,
    survivors: &BTreeMap<PeerId, &NodeReport>,
) -> Result<(), Obstacle> {
    for (peer, report) in survivors {
        if standing.is_inside(*peer, report) && !report.details.quorum_lost {
            return Err(format!("task {} is stopped and does not say why", report.task).into());
        }
    }
    let before = standing.before_us(survivors);
    let Some(first) = before.first() else {
        return Ok(());
    };
    if memory.deferred >= settings.loss_timeout {
        return Ok(());
    }
    let task = &first.task;
    Err(Obstacle::from(
        match (&first.details.recovery.cannot_claim, first.details.commit) {
            (Some(why), _) => format!(
                "task {task} goes first and says that it cannot ({why}); waited for {:.0} s",
                memory.deferred.as_secs_f64()
            ),
            (None, None) => format!("task {task} does not say how far it has come"),
            (None, Some(_)) => format!("task {task} is ahead of us and goes first"),
        },
    ))
}

fn missing_are_silent(settings: &Settings, memory: &TaskMemory) -> Result<(), Obstacle> {
    if memory.majority.complete(settings) {
        return Ok(());
    }
    let lasted = memory.majority.lasted().as_secs_f64();
    Err(Obstacle::from(match memory.majority.hindrance() {
        Some(what) => format!("the missing are not silent: {what}"),
        None => format!("the missing have been silent for {lasted:.0} s"),
    }))
}

/// R5, for those who cannot found: a claim whose lease does not move is given up.
pub(crate) fn abandon_expired(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let store = our_store(settings, seen, label)?;
    let (number, open) = store.undecided()?;
    if !memory.claim.expired(settings) {
        return None;
    }
    let why = format!(
        "its lease has not moved for {} s",
        settings.claim_timeout.as_secs_f64()
    );
    let reason = Reason::FounderSilent(open.claim.task.clone(), number);
    let action = Action::Abandon { number, why };
    Some(Decision::act(Phase::Member, action, reason))
}
