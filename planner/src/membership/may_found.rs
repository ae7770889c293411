//! Decides whether this task may found a cluster, or begin the next generation with a restore (R3,
//! R7). Asked before the claim and again before it is formed.

use crate::decision::{Alarm, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence;
use crate::membership::memory::TaskMemory;
use crate::observation::{Observation, Store};
use crate::records::ClaimMode;
use crate::settings::Settings;

/// Why a claim is not allowed.
pub(crate) enum ClaimRefusal {
    /// Not in this round; a later one may see more.
    NotYet(Reason, Option<Box<Alarm>>),
    /// Something speaks against it that a claimant must yield to.
    Never(String),
}

impl ClaimRefusal {
    fn not_yet(reason: Reason) -> Self {
        Self::NotYet(reason, None)
    }

    fn alarm(alarm: Alarm) -> Self {
        Self::NotYet(Reason::SeeAlarm, Some(Box::new(alarm)))
    }
}

/// What a claim may begin.
pub(crate) struct AllowedClaim {
    /// *Found*, or *restore*.
    pub(crate) mode: ClaimMode,
    /// Why; for the log.
    pub(crate) reason: Reason,
    /// When a cluster is given up for it.
    pub(crate) alarm: Option<Alarm>,
}

/// What a claim would have to be, whoever may make it: where backups exist an empty cluster is
/// never founded beside them.
fn wanted_mode(settings: &Settings, store: &Store) -> Result<ClaimMode, ClaimRefusal> {
    match store.backups {
        None => {
            let why = "whether it holds backups was not read".to_owned();
            Err(ClaimRefusal::not_yet(Reason::StoreUnclear(why)))
        }
        Some(true) if !adopts_store(settings, store) => Ok(ClaimMode::Restore),
        Some(_) => Ok(ClaimMode::Found),
    }
}

/// Backups may have come or dead since the claim was made: then it is given up, whatever else is
/// allowed, and made anew.
pub(crate) fn still_wanted(
    settings: &Settings,
    store: &Store,
    mode: ClaimMode,
) -> Result<(), ClaimRefusal> {
    if foreign_store(settings, store).is_some() {
        // Its backups are not ours, and it is an alarm.
        return Ok(());
    }
    match (mode, wanted_mode(settings, store)?) {
        (ClaimMode::Found, ClaimMode::Restore) => Err(ClaimRefusal::Never(
            "backups exist, and the claim is to begin empty".to_owned(),
        )),
        (ClaimMode::Restore, ClaimMode::Found) => Err(ClaimRefusal::Never(
            "the backups that it was to restore are gone".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// May a claim that follows `previous` be made, or be formed, now, and which?
pub(crate) fn may_found(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    store: &Store,
    previous: Option<&GenerationId>,
) -> Result<AllowedClaim, ClaimRefusal> {
    if let Some(alarm) = foreign_store(settings, store) {
        return Err(ClaimRefusal::alarm(alarm));
    }
    if seen.disk.quarantined {
        // Whoever kept it may want it back: a restore comes before a new, empty cluster.
        return Err(ClaimRefusal::alarm(Alarm::QuarantinedDataBlocks));
    }
    let formed = store.formed().map(|formed| &formed.generation);
    if formed != previous {
        let now = formed.map_or_else(|| "nothing".to_owned(), ToString::to_string);
        return Err(ClaimRefusal::Never(format!(
            "the highest formed generation is {now}"
        )));
    }
    // R2: a live formed peer outranks whatever the store says.
    let believed = evidence::believed_peers(settings, seen);
    let outranks = |other: &GenerationId| {
        previous.is_none_or(|previous| other.number >= previous.number && other != previous)
    };
    if let Some((address, (_, other))) = believed
        .iter()
        .find(|(_, (_, other))| outranks(&other.generation))
    {
        return Err(ClaimRefusal::Never(format!(
            "{address} belongs to generation {}",
            other.generation
        )));
    }
    let addresses = memory
        .dns
        .settled(settings, &seen.dns)
        .map_err(|why| ClaimRefusal::not_yet(Reason::DnsNotSettled(why.into())))?;
    match previous {
        None => {
            if !store.own_heartbeat_seen {
                let why = "our own heartbeat has not been read back".to_owned();
                return Err(ClaimRefusal::not_yet(Reason::StoreUnclear(why)));
            }
            evidence::all_yield(settings, seen, store, &addresses, None)
                .map_err(|(address, why)| ClaimRefusal::not_yet(Reason::NotEmpty(address, why)))?;
            if memory.silence.pending(settings) {
                let why = memory
                    .silence
                    .hindrance()
                    .unwrap_or("its members are silent")
                    .to_owned();
                return Err(ClaimRefusal::not_yet(Reason::StoreUnclear(format!(
                    "it lists members of a cluster and no formed generation: {why}"
                ))));
            }
            // There was a cluster: its other members may live where we do not look.
            if let Some(address) = evidence::stuck_member(seen)
                && !memory.silence.complete(settings)
            {
                let why = format!(
                    "its generation is stuck; the others have been silent for {:.0} s",
                    memory.silence.lasted().as_secs_f64()
                );
                return Err(ClaimRefusal::not_yet(Reason::NotEmpty(address, why)));
            }
            match wanted_mode(settings, store)? {
                ClaimMode::Restore => may_restore_unrecorded(settings, memory, store),
                mode => Ok(AllowedClaim {
                    mode,
                    reason: Reason::MayFound,
                    alarm: None,
                }),
            }
        }
        Some(lost) => {
            let last = evidence::valid_clean_shutdown(settings, seen, store, lost);
            if !memory.silence.complete(settings) && last.is_none() {
                return Err(ClaimRefusal::not_yet(Reason::NobodyAnswers {
                    generation: lost.clone(),
                    silent: memory.silence.lasted(),
                    hindrance: memory.silence.hindrance().map(str::to_owned),
                }));
            }
            evidence::all_yield(settings, seen, store, &addresses, Some(lost))
                .map_err(|(address, why)| ClaimRefusal::not_yet(Reason::NotEmpty(address, why)))?;
            let mode = wanted_mode(settings, store)?;
            if let (ClaimMode::Restore, true, Some(last)) = (mode, settings.restore, last) {
                // Nothing is lost, so there is nothing to call a person for.
                return Ok(AllowedClaim {
                    mode,
                    reason: Reason::MayRestoreFinal(lost.clone(), last.backup),
                    alarm: None,
                });
            }
            // To go by the clean-shutdown record is to restore its backup; of all else silence
            // decides.
            if !memory.silence.complete(settings) && mode != ClaimMode::Restore {
                return Err(ClaimRefusal::not_yet(Reason::NobodyAnswers {
                    generation: lost.clone(),
                    silent: memory.silence.lasted(),
                    hindrance: memory.silence.hindrance().map(str::to_owned),
                }));
            }
            let reason = match mode {
                ClaimMode::Restore if !settings.restore => {
                    return Err(restore_needed(Some(lost), ASKED_FOR));
                }
                ClaimMode::Restore => Reason::MayRestore(Some(lost.clone())),
                _ => Reason::MayFoundAgain(lost.clone()),
            };
            let lost = Some(lost.clone());
            Ok(AllowedClaim {
                mode,
                reason,
                alarm: Some(Alarm::ClusterLost { lost, mode }),
            })
        }
    }
}

const ASKED_FOR: &str = "ENTRYPOINT_RESTORE=wait asks for a person";

fn restore_needed(lost: Option<&GenerationId>, why: &'static str) -> ClaimRefusal {
    let lost = lost.cloned();
    ClaimRefusal::alarm(Alarm::RestoreNeeded { lost, why })
}

/// Backups exist and no generation is on record. Backups do not make themselves, so there was a
/// cluster, and no chain of tokens would fence what may be left of it: it is waited for as for one
/// that is lost, also where the store lists no member at all. Whoever lives writes its records
/// again long before (R2).
///
/// A store that lost its name as well gets another one, by which none of its backups would be its
/// own.
fn may_restore_unrecorded(
    settings: &Settings,
    memory: &TaskMemory,
    store: &Store,
) -> Result<AllowedClaim, ClaimRefusal> {
    if !settings.restore {
        return Err(restore_needed(None, ASKED_FOR));
    }
    if store.identity.is_none() {
        let why = "the store has lost its identity.json, so whose backups they are is not known";
        return Err(restore_needed(None, why));
    }
    if !memory.silence.complete(settings) {
        let why = memory
            .silence
            .hindrance()
            .unwrap_or("whoever made them is silent");
        return Err(ClaimRefusal::not_yet(Reason::StoreUnclear(format!(
            "it holds backups and no formed generation: {why}"
        ))));
    }
    let mode = ClaimMode::Restore;
    Ok(AllowedClaim {
        mode,
        reason: Reason::MayRestore(None),
        alarm: Some(Alarm::ClusterLost { lost: None, mode }),
    })
}

/// The store belongs to another service, or to another stack and nobody told us to take it over.
pub(crate) fn foreign_store(settings: &Settings, store: &Store) -> Option<Alarm> {
    let identity = store.identity.as_ref()?;
    if identity.service != settings.service {
        return Some(Alarm::ForeignStore(format!(
            "it was made by service {:?}, we are {:?}",
            identity.service, settings.service
        )));
    }
    let (its, ours) = other_stack(settings, store)?;
    (!settings.adopt_fresh).then(|| {
        Alarm::ForeignStore(format!(
            "its cluster is of stack {its:?}, we are {ours:?}; ENTRYPOINT_ADOPT_STORE=fresh takes it over and gives up what it held"
        ))
    })
}

/// The stack whose cluster the store holds, and ours, when both are named and differ.
fn other_stack<'a>(settings: &'a Settings, store: &'a Store) -> Option<(&'a str, &'a str)> {
    let (its, ours) = (store.stack()?, settings.stack.as_deref()?);
    (its != ours).then_some((its, ours))
}

/// We were told to give up what another stack left here. Says nothing about a cluster of our own
/// stack, so the setting may stay for ever.
fn adopts_store(settings: &Settings, store: &Store) -> bool {
    settings.adopt_fresh && other_stack(settings, store).is_some()
}
