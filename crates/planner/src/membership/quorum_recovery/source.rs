//! Decides whether the survivors of a quorum loss or the store have the cluster's newest state.
//!
//! A survivor may have been cut off while the others went on, and cannot tell that by itself. But the others acknowledge
//! no write without its replicas until they have committed a Raft entry that deactivates those, and the write log
//! records Raft's index. So a survivor is current unless the log has an index beyond its commit index. While the write
//! log is off, the index at which the last backup began takes its place.
//!
//! If no survivor is current, they report that they hold nothing. Empty tasks then restore the store (R7), and that
//! generation makes the survivors quarantine their data (R9). Until it is formed, a member that returns undoes this.

use super::survivors::SurvivorView;
use crate::decision::{Action, Decision, Reason};
use crate::ids::GenerationId;
use crate::membership::evidence::node_reports;
use crate::membership::memory::MembershipState;
use crate::observation::{LogPosition, Observation};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{DataLabel, NodeReport, NodeState};
use crate::settings::Settings;

impl SurvivorView<'_> {
    /// How far this peer has come in the lost generation.
    fn position(&self) -> LogPosition {
        LogPosition {
            generation: self.generation.clone(),
            index: if self.has_joined {
                self.commit_index
            } else {
                0
            },
        }
    }
}

/// Checks that the write log has nothing that this peer lacks. It was read after the missing peers counted as lost, so
/// they have added nothing since.
pub(super) fn ensure_current(
    view: &SurvivorView<'_>,
    observation: &Observation,
) -> Result<(), Obstacle> {
    let own = view.position();
    match observation.store.known().and_then(|it| it.log_end.as_ref()) {
        Some(Observed::Known(end)) if end.generation == own.generation => match end.index > own.index {
            true => Err(format!(
                "the cluster went on without this node, whose Raft index is {} and that of the store {}",
                own.index, end.index
            )
            .into()),
            false => Ok(()),
        },
        Some(Observed::Unknown(why)) => Err(format!("the store may be newer than this node: {why}").into()),
        Some(Observed::Known(_)) | None => Err("the store is being compared with this node".into()),
    }
}

/// Asks for the end of the write log once the missing peers count as lost, and gives way to the store if that is newer
/// than every survivor.
pub(crate) fn compare_with_store(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    if !decision.quorum_lost || !settings.auto_quorum_recovery {
        return;
    }
    let (own, is_time_to_read) = match (
        SurvivorView::of(settings, observation),
        observation.disk.commit_index,
    ) {
        (Ok(view), _) => {
            let voices = view.reachable_voters(&view.survivors(settings, observation));
            if voices * 2 > view.voters.len() || view.survivors_in_own_claim.is_some() {
                return;
            }
            (
                view.position(),
                memory.quorum_loss_timer.has_reached_loss_timeout(settings),
            )
        }
        // A peer that was removed, or is broken, never claims. But it would keep the empty tasks from claiming.
        (Err(_), Some(index)) if memory.must_not_run_reason.is_some() => {
            let generation = label.generation.clone();
            (LogPosition { generation, index }, true)
        }
        (Err(_), _) => return,
    };
    decision.read_log_after = is_time_to_read.then(|| own.clone());
    give_way_if_outdated(memory, observation, label, &own, decision);
}

/// The same for a survivor that can neither finish its rejoin nor claim. It has nothing of that generation yet.
pub(super) fn compare_rejoin_with_store(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    generation: &GenerationId,
    decision: &mut Decision,
) {
    if settings.auto_quorum_recovery {
        let generation = generation.clone();
        let own = LogPosition {
            generation,
            index: 0,
        };
        give_way_if_outdated(memory, observation, label, &own, decision);
        decision.read_log_after = Some(own);
    }
}

fn give_way_if_outdated(
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    own: &LogPosition,
    decision: &mut Decision,
) {
    // The remembered end only grows, so it stays a proof while the tasks that take over restart the timer.
    let end = (memory.log_end.as_ref()).filter(|it| it.generation == own.generation);
    let Some(end) = end.filter(|it| it.index > own.index) else {
        return;
    };
    let may_be_current = |report: &NodeReport| {
        report.generation.as_ref() == Some(&own.generation)
            && matches!(report.state, NodeState::Member | NodeState::HoldsData)
            && report.details.commit_index.is_none_or(|it| it >= end.index)
    };
    if decision.action == Action::Wait && !node_reports(observation).any(may_be_current) {
        decision.reason = Reason::StoreIsNewer;
        decision.hides_quarantine = observation.disk.has_collections;
        // The others count a stuck task as a voter, which one that only holds data is not.
        decision.recovery_status.cannot_vote = decision.reported_state == NodeState::HoldsData;
        // A task can be stuck only in the generation that its disk names.
        decision.reported_state = match label.generation == own.generation {
            true => NodeState::Stuck,
            false => NodeState::Empty,
        };
    }
}
