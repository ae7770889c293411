//! Decides whether this task may bootstrap a cluster, or start the next generation with a restore (R3, R7). Checked
//! before the claim is made and again before it is formed.

use crate::decision::{Alarm, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence;
use crate::membership::memory::MembershipState;
use crate::membership::unreachable_timer::OWN_HEARTBEAT_UNSEEN;
use crate::observation::{Observation, Store};
use crate::records::ClaimMode;
use crate::settings::Settings;

pub(crate) enum ClaimRefusal {
    /// The claim is not allowed now, but may be in a later iteration.
    NotYet(Reason, Option<Box<Alarm>>),
    /// The claim can never be formed and must be abandoned.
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

/// A claim to the next generation that this task is allowed to make.
pub(crate) struct AllowedClaim {
    /// Whether the new cluster starts empty (`Found`) or from the backups (`Restore`).
    pub(crate) mode: ClaimMode,
    pub(crate) reason: Reason,
    /// Set if the claim declares the previous cluster lost.
    pub(crate) alarm: Option<Alarm>,
}

/// Decides whether a new cluster starts empty or from the store. Backups and the write log are restored, unless the
/// cluster adopts another stack's store.
fn desired_mode(settings: &Settings, store: &Store) -> Result<ClaimMode, ClaimRefusal> {
    match store.has_backups {
        None => {
            let why = "the store has not been checked for backups yet".to_owned();
            Err(ClaimRefusal::not_yet(Reason::StoreInconclusive(why)))
        }
        Some(true) if !adopts_store(settings, store) => Ok(ClaimMode::Restore),
        Some(false) if store.has_bare_repository => Err(restore_needed(None, BARE_REPOSITORY)),
        Some(false) if store.has_only_write_log && !adopts_store(settings, store) => {
            Ok(ClaimMode::Restore)
        }
        Some(_) => Ok(ClaimMode::Bootstrap),
    }
}

/// Checks that the claim's mode is still correct. If backups have appeared or disappeared since, the claim is
/// abandoned and made again in the other mode.
pub(crate) fn is_claim_still_justified(
    settings: &Settings,
    store: &Store,
    mode: ClaimMode,
) -> Result<(), ClaimRefusal> {
    if foreign_store_alarm(settings, store).is_some() {
        // The backups in a foreign store are irrelevant, and `may_bootstrap` raises the alarm.
        return Ok(());
    }
    match (mode, desired_mode(settings, store)?) {
        (ClaimMode::Bootstrap, ClaimMode::Restore) => Err(ClaimRefusal::Never(
            "the claim is for an empty cluster, but backups exist".to_owned(),
        )),
        (ClaimMode::Restore, ClaimMode::Bootstrap) => Err(ClaimRefusal::Never(
            "the backups to restore no longer exist".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Checks whether a claim that follows `previous` may be made or formed now, and in which mode.
pub(crate) fn may_bootstrap(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    store: &Store,
    previous: Option<&GenerationId>,
) -> Result<AllowedClaim, ClaimRefusal> {
    if let Some(alarm) = foreign_store_alarm(settings, store) {
        return Err(ClaimRefusal::alarm(alarm));
    }
    if observation.disk.has_quarantined_data {
        // The operator may want to recover the quarantined data, so do not start a new cluster without it.
        return Err(ClaimRefusal::alarm(Alarm::QuarantineBlocksBootstrap));
    }
    let formed = store
        .current_cluster_identity()
        .map(|formed| &formed.generation);
    if formed != previous {
        let now = formed.map_or_else(|| "none".to_owned(), ToString::to_string);
        return Err(ClaimRefusal::Never(format!(
            "the highest formed generation is {now}"
        )));
    }
    // R2: a live member of a formed generation takes precedence over the store.
    let confirmed = evidence::confirmed_members(settings, observation);
    let outranks = |other: &GenerationId| {
        previous.is_none_or(|previous| other.number >= previous.number && other != previous)
    };
    if let Some((address, (_, other))) = confirmed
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
        .settled_addresses(settings, &observation.dns)
        .map_err(|why| ClaimRefusal::not_yet(Reason::DnsNotSettled(why.into())))?;
    match previous {
        None => {
            if !store.own_heartbeat_seen {
                let why = OWN_HEARTBEAT_UNSEEN.to_owned();
                return Err(ClaimRefusal::not_yet(Reason::StoreInconclusive(why)));
            }
            evidence::all_permit_claim(settings, observation, store, &addresses, None).map_err(
                |(address, why)| ClaimRefusal::not_yet(Reason::OtherTaskMayHoldData(address, why)),
            )?;
            if memory.total_loss_timer.awaits_loss_timeout(settings) {
                let why = memory
                    .total_loss_timer
                    .reset_reason()
                    .unwrap_or("waiting for the loss timeout")
                    .to_owned();
                return Err(ClaimRefusal::not_yet(Reason::StoreInconclusive(format!(
                    "it lists cluster members but no formed generation: {why}"
                ))));
            }
            // A member that cannot commit Raft entries proves that a cluster existed, and the other members may still
            // be alive.
            if let Some(address) = evidence::member_that_cannot_commit(observation)
                && !memory.total_loss_timer.has_reached_loss_timeout(settings)
            {
                let why = format!(
                    "its cluster cannot commit Raft entries, and the other members have been unreachable for {:.0} s",
                    memory.total_loss_timer.unreachable_for().as_secs_f64()
                );
                return Err(ClaimRefusal::not_yet(Reason::OtherTaskMayHoldData(
                    address, why,
                )));
            }
            match desired_mode(settings, store)? {
                ClaimMode::Restore => may_restore_unrecorded(settings, memory, store),
                mode => Ok(AllowedClaim {
                    mode,
                    reason: Reason::MayBootstrap,
                    alarm: None,
                }),
            }
        }
        Some(lost) => {
            let last = evidence::valid_clean_shutdown(settings, observation, store, lost);
            if !memory.total_loss_timer.has_reached_loss_timeout(settings) && last.is_none() {
                return Err(ClaimRefusal::not_yet(Reason::NoMemberReachable {
                    generation: lost.clone(),
                    unreachable: memory.total_loss_timer.unreachable_for(),
                    hindrance: memory.total_loss_timer.reset_reason().map(str::to_owned),
                }));
            }
            evidence::all_permit_claim(settings, observation, store, &addresses, Some(lost))
                .map_err(|(address, why)| {
                    ClaimRefusal::not_yet(Reason::OtherTaskMayHoldData(address, why))
                })?;
            let mode = desired_mode(settings, store)?;
            if let (ClaimMode::Restore, true, Some(last)) = (mode, settings.auto_restore, last) {
                // A clean shutdown loses no data, so no alarm is needed.
                return Ok(AllowedClaim {
                    mode,
                    reason: Reason::MayRestoreFinalBackup(lost.clone(), last.final_backup),
                    alarm: None,
                });
            }
            // A clean shutdown only waives the loss timeout if its final backup is going to be restored.
            if !memory.total_loss_timer.has_reached_loss_timeout(settings)
                && mode != ClaimMode::Restore
            {
                return Err(ClaimRefusal::not_yet(Reason::NoMemberReachable {
                    generation: lost.clone(),
                    unreachable: memory.total_loss_timer.unreachable_for(),
                    hindrance: memory.total_loss_timer.reset_reason().map(str::to_owned),
                }));
            }
            let reason = match mode {
                ClaimMode::Restore if awaits_choice(settings, store) => {
                    return Err(restore_needed(Some(lost), MANUAL_RESTORE));
                }
                ClaimMode::Restore => Reason::MayRestore(Some(lost.clone())),
                _ => Reason::MayBootstrapAfterTotalLoss(lost.clone()),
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

const BARE_REPOSITORY: &str = "the store has only a restic repository: copy identity.json, sets/, log/ and restic/ from the original store";
const MANUAL_RESTORE: &str = "ENTRYPOINT_RESTORE=wait requires an operator to choose a backup";

/// Whether an operator has yet to choose a backup. The write log alone leaves nothing to choose.
fn awaits_choice(settings: &Settings, store: &Store) -> bool {
    !settings.auto_restore && !store.has_restore_choice && !store.has_only_write_log
}

fn restore_needed(lost: Option<&GenerationId>, why: &'static str) -> ClaimRefusal {
    let lost = lost.cloned();
    ClaimRefusal::alarm(Alarm::RestoreNeedsOperator { lost, why })
}

/// Checks whether this task may restore from a store that has backups but no generation. The backups prove that a
/// cluster existed, and without its records nothing would fence any remaining members. So the full loss timeout applies
/// even if the store lists no members. A live member would recreate its records long before that expires (R2).
///
/// A store that has also lost its identity is not restored from: it would get a new id, which none of its backups has.
fn may_restore_unrecorded(
    settings: &Settings,
    memory: &MembershipState,
    store: &Store,
) -> Result<AllowedClaim, ClaimRefusal> {
    if awaits_choice(settings, store) {
        return Err(restore_needed(None, MANUAL_RESTORE));
    }
    if store.identity.is_none() {
        let why = "the store has lost its identity.json, so the owner of the backups is unknown";
        return Err(restore_needed(None, why));
    }
    if !memory.total_loss_timer.has_reached_loss_timeout(settings) {
        let why = memory
            .total_loss_timer
            .reset_reason()
            .unwrap_or("waiting for the loss timeout");
        return Err(ClaimRefusal::not_yet(Reason::StoreInconclusive(format!(
            "it holds backups but no formed generation: {why}"
        ))));
    }
    let mode = ClaimMode::Restore;
    Ok(AllowedClaim {
        mode,
        reason: Reason::MayRestore(None),
        alarm: Some(Alarm::ClusterLost { lost: None, mode }),
    })
}

/// Returns an alarm if the store belongs to another service, or to another stack and adoption is not enabled.
pub(crate) fn foreign_store_alarm(settings: &Settings, store: &Store) -> Option<Alarm> {
    let identity = store.identity.as_ref()?;
    if identity.service != settings.service {
        return Some(Alarm::StoreOfOtherCluster(format!(
            "the store was created by service {:?}, but this service is {:?}",
            identity.service, settings.service
        )));
    }
    let (its, ours) = other_stack(settings, store)?;
    (!settings.take_over_foreign_store).then(|| {
        Alarm::StoreOfOtherCluster(format!(
            "the store belongs to stack {its:?}, but this stack is {ours:?}; ENTRYPOINT_ADOPT_STORE=fresh takes over \
             the store and abandons its data"
        ))
    })
}

/// Returns the store's stack and this task's stack, if both are set and differ.
fn other_stack<'a>(settings: &'a Settings, store: &'a Store) -> Option<(&'a str, &'a str)> {
    let (its, ours) = (store.owning_stack()?, settings.stack.as_deref()?);
    (its != ours).then_some((its, ours))
}

/// Whether this task is configured to abandon another stack's cluster in this store. The setting has no effect on a
/// cluster of its own stack, so it is safe to leave enabled.
fn adopts_store(settings: &Settings, store: &Store) -> bool {
    settings.take_over_foreign_store && other_stack(settings, store).is_some()
}
