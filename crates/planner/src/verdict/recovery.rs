//! Tells a recovery as one account, from the loss to its acknowledgement.
//!
//! | What was lost | Steps |
//! |---|---|
//! | every node | wait for them, form a new cluster, restore the collections, acknowledge |
//! | the quorum | wait for the missing nodes, form a new cluster from the others |
//! | every replica of a shard | wait for its nodes, restore it, acknowledge |

use serde::{Deserialize, Serialize};

use super::{Cluster, Situation, Verdict, count_of, sentence};
use crate::alarms::AlarmName;
use crate::backup::scheduler::PinnedLoss;
use crate::records::RecoveryStage;
use crate::records::backup::ids::BackupId;
use crate::records::verdict::State;
use crate::repair::shortage::DisplayBytes;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub of: Loss,
    pub steps: Vec<Step>,
    /// The backup whose unpinning acknowledges the loss, once that is the current step.
    pub acknowledge: Option<BackupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    Cluster,
    Quorum,
    Shards,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub title: String,
    pub state: StepState,
    /// What the current step waits for, or how far it is. Empty for the others.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    Done,
    Current,
    Pending,
}

const WAIT_FOR_ALL: &str = "Wait until the former nodes count as lost";
const WAIT_FOR_SOME: &str = "Wait for the missing nodes to return";
const FORM: &str = "Form a new cluster";
const REGROUP: &str = "Form a new cluster from the surviving nodes";
const RESTORE_ALL: &str = "Restore the collections";
const RESTORE_SHARDS: &str = "Restore the lost shards";
const ACKNOWLEDGE: &str = "Acknowledge what may be missing";

const ALL_ARE_GONE: &str = "all nodes have stopped, and their disks are gone with them. Reads and writes fail until the data is restored from the store";

impl Loss {
    fn steps(self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &[WAIT_FOR_ALL, FORM, RESTORE_ALL, ACKNOWLEDGE],
            Self::Quorum => &[WAIT_FOR_SOME, REGROUP],
            Self::Shards => &[WAIT_FOR_SOME, RESTORE_SHARDS, ACKNOWLEDGE],
        }
    }

    /// Whether the alarm says nothing that the account of this loss does not.
    pub(super) fn causes(self, alarm: AlarmName) -> bool {
        use AlarmName::*;
        match self {
            Self::Cluster => matches!(alarm, ClusterLost | RestoreWaits | NotAMember),
            Self::Quorum => matches!(
                alarm,
                QuorumLost | QuorumRecovery | RepairBlind | CanaryFails
            ),
            Self::Shards => matches!(alarm, ShardLost | ShardUnavailable),
        }
    }
}

impl Verdict {
    /// Adds the steps of the recovery from `loss`, of which `current` is under way.
    fn at_step(mut self, loss: Loss, current: &str, text: &str) -> Self {
        let mut state = StepState::Done;
        let step = |title: &&str| {
            state = match state {
                _ if *title == current => StepState::Current,
                StepState::Done => StepState::Done,
                StepState::Current | StepState::Pending => StepState::Pending,
            };
            Step {
                title: (*title).to_owned(),
                state,
                text: match state {
                    StepState::Current => sentence(text),
                    StepState::Done | StepState::Pending => String::new(),
                },
            }
        };
        self.recovery = Some(Recovery {
            of: loss,
            steps: loss.steps().iter().map(step).collect(),
            acknowledge: None,
        });
        self
    }
}

/// Disaster recovery cannot go on without an operator.
pub(super) fn needs_decision(why: &str) -> Verdict {
    let action = "Choose a backup on the status page, or with `entrypoint restore --backup ID`.";
    let title = AlarmName::RestoreWaits.headline();
    Verdict::new(State::NeedsDecision, title, ALL_ARE_GONE, Some(action)).at_step(
        Loss::Cluster,
        RESTORE_ALL,
        why,
    )
}

/// There is no leader, because members are missing. `wait` says for how long they are waited for.
pub(super) fn without_members(stage: Option<RecoveryStage>, wait: &str) -> Verdict {
    if stage == Some(RecoveryStage::AwaitingLostMembers) {
        let title = "The cluster is not serving: none of its nodes can be reached";
        let detail = "new tasks have started, but the nodes that had the data do not respond. Reads and writes fail";
        let action = "None. Do not stop the new tasks: that starts the wait again.";
        return Verdict::new(State::Unavailable, title, detail, Some(action)).at_step(
            Loss::Cluster,
            WAIT_FOR_ALL,
            wait,
        );
    }
    let current = match stage {
        Some(RecoveryStage::RecoveringQuorum) => REGROUP,
        _ => WAIT_FOR_SOME,
    };
    let detail = "half of the nodes or more are missing. Collections cannot be changed, and nothing is repaired or backed up";
    let action = "None, unless the recovery stays blocked. Do not stop the remaining tasks.";
    let title = AlarmName::QuorumLost.headline();
    Verdict::new(State::Unavailable, title, detail, Some(action)).at_step(
        Loss::Quorum,
        current,
        wait,
    )
}

/// A new generation is being formed and restored, and no task is ready.
pub(super) fn restoring_all(situation: &Situation<'_>) -> Verdict {
    let title = "The cluster is not serving: disaster recovery is in progress";
    let action = "Wait. The nodes become ready when every collection is restored.";
    let verdict = Verdict::new(State::Recovering, title, ALL_ARE_GONE, Some(action));
    let (joined, size) = situation.joined_and_configured_tasks;
    let (step, text) = match situation.restore {
        _ if situation.stage != Some(RecoveryStage::Restoring) && situation.is_ending_recovery => (
            RESTORE_ALL,
            "the restore has ended, and the nodes are getting ready".to_owned(),
        ),
        Some((done, all)) if all > 0 => {
            let all = count_of(all, "collection", "collections");
            (
                RESTORE_ALL,
                format!("restored so far: {done} of {all}{}", loaded(situation)),
            )
        }
        Some(_) if joined >= size => (
            RESTORE_ALL,
            "the leader reads the backups and the write log".to_owned(),
        ),
        _ => (
            FORM,
            format!(
                "joined so far: {joined} of {}",
                count_of(size.max(joined), "node", "nodes")
            ),
        ),
    };
    verdict.at_step(Loss::Cluster, step, &text)
}

fn loaded(situation: &Situation<'_>) -> String {
    let bytes = situation.restored_bytes.filter(|(_, total)| *total > 0);
    bytes.map_or_else(String::new, |(done, total)| {
        format!(
            ". {} of about {} are loaded",
            DisplayBytes(done),
            DisplayBytes(total)
        )
    })
}

/// The loss that a recovery has made up for, and the sentence that says so.
fn restored(is_of_shards: bool) -> (Loss, &'static str) {
    match is_of_shards {
        true => (
            Loss::Shards,
            "all replicas of a shard were lost, and it has been restored from the store",
        ),
        false => (
            Loss::Cluster,
            "all nodes were lost, and the data has been restored from the store",
        ),
    }
}

/// What was restored serves, and the leader has yet to read what was lost.
pub(super) fn checking_the_loss(is_of_shards: bool) -> Verdict {
    let title = "The cluster serves again: disaster recovery is ending";
    let (of, detail) = restored(is_of_shards);
    Verdict::new(State::Recovering, title, detail, None).at_step(
        of,
        ACKNOWLEDGE,
        "the leader checks whether anything is missing",
    )
}

/// Adds the steps to a verdict about unavailable shards.
pub(super) fn of_shards(
    mut verdict: Verdict,
    situation: &Situation<'_>,
    cluster: &Cluster<'_>,
) -> Verdict {
    let report = cluster.report;
    let names = report.unavailable_shards.iter().map(ToString::to_string);
    let mut named = Vec::from_iter(names.take(3)).join(", ");
    if let Some(more @ 1..) = report.unavailable_shards.len().checked_sub(3) {
        named += &format!(" and {more} more");
    }
    verdict.detail = format!(
        "No reachable node has an Active replica of {named}. Requests that need this data fail."
    );
    if situation.restore.is_some() && situation.restores_lost_shards {
        verdict.action = Some("Wait. Each shard serves as soon as it is restored.".to_owned());
        let text = format!(
            "the leader restores them from the store{}",
            loaded(situation)
        );
        return verdict.at_step(Loss::Shards, RESTORE_SHARDS, &text);
    }
    if !report.lost_shards.is_empty() {
        return verdict.at_step(Loss::Shards, RESTORE_SHARDS, "the restore has not begun");
    }
    let text = match cluster.shards_count_as_lost_in {
        Some(left) => format!(
            "if they do not return, their replicas count as lost in {} s",
            left.as_secs()
        ),
        None => "it is not certain yet that they are dead".to_owned(),
    };
    verdict.at_step(Loss::Shards, WAIT_FOR_SOME, &text)
}

/// Everything serves again, and only the acknowledgement is left.
pub(super) fn unacknowledged(loss: &PinnedLoss) -> Verdict {
    let (of, detail) = restored(loss.is_of_shards);
    let action = format!(
        "Write or restore what you need. Then acknowledge the loss on the status page, or with `entrypoint backup unpin {}`.",
        loss.backup
    );
    // The cluster cannot know whether anything was written in its last seconds.
    let title = "Disaster recovery may have lost data";
    let mut verdict = Verdict::new(State::Alarm, title, detail, Some(&action)).at_step(
        of,
        ACKNOWLEDGE,
        &loss.what,
    );
    if let Some(recovery) = &mut verdict.recovery {
        recovery.acknowledge = Some(loss.backup);
    }
    verdict
}
