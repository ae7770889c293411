//! Measures how long all possible members of a generation have shown no sign of life (R7, R8).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::{evidence, stopped_members};
use crate::observation::Observation;
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::settings::Settings;

/// Why this task's view of the store may be stale.
pub(crate) const OWN_HEARTBEAT_UNSEEN: &str =
    "the store does not show this node's latest heartbeat yet";

/// Adds `step` to a timer, capped at `limit` so that equivalent states compare equal in the model checker.
pub(crate) fn advance_capped(sum: Duration, step: Duration, limit: Duration) -> Duration {
    (sum + step).min(limit)
}

/// How long all possible members of a generation have shown no sign of life.
///
/// Both loss rules use this timer. For a total loss (R7) it watches every task with data, and for a quorum loss (R8)
/// every task with data except the survivors. It runs out after the dead timeout if ECS reports them as stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UnreachableTimer {
    watched: WatchedNodes,
    heartbeats: BTreeMap<TaskId, u64>,
    lasted: Duration,
    hindrance: Option<String>,
}

/// The generation and peers whose inactivity the loss timer measures. A change restarts the timer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WatchedNodes {
    pub(crate) generation: Option<GenerationId>,
    /// The missing peers, for a quorum loss (R8).
    pub(crate) missing_peers: BTreeSet<PeerId>,
}

/// The signs of life observed in one iteration.
pub(crate) struct LivenessEvidence {
    pub(crate) watched: WatchedNodes,
    /// Each watched task's heartbeat counter. Any change is a sign of life and restarts the loss timer.
    pub(crate) heartbeat_counters: BTreeMap<TaskId, u64>,
    /// Whether this task's own heartbeat was read back, which shows that the view of the store is current.
    pub(crate) own_heartbeat_seen: bool,
    /// A description of any other sign of life, from DNS or a probe.
    pub(crate) other_sign_of_life: Option<String>,
    /// ECS reports all of the watched tasks as stopped.
    pub(crate) have_stopped: bool,
}

impl LivenessEvidence {
    /// Collects the signs of life for the total-loss rule (R7), from every task in the store or DNS that may hold data.
    pub(crate) fn of_total_loss(
        settings: &Settings,
        observation: &Observation,
    ) -> Result<Self, Obstacle> {
        let Observed::Known(store) = &observation.store else {
            return Err("the store cannot be read".into());
        };
        let generation = store
            .current_cluster_identity()
            .map(|formed| formed.generation.clone());
        let heartbeat_counters = store
            .heartbeat_records
            .iter()
            .filter(|(_, member)| !evidence::heartbeat_permits_claim(member, generation.as_ref()))
            .map(|(task, member)| (task.clone(), member.counter))
            .collect();
        Ok(Self {
            heartbeat_counters,
            own_heartbeat_seen: store.own_heartbeat_seen,
            have_stopped: generation
                .as_ref()
                .is_some_and(|it| stopped_members::has_generation_stopped(observation, it)),
            other_sign_of_life: evidence::possible_live_member(
                settings,
                observation,
                generation.as_ref(),
            ),
            watched: WatchedNodes {
                generation,
                missing_peers: BTreeSet::new(),
            },
        })
    }
}

impl UnreachableTimer {
    pub(crate) fn observe(
        &mut self,
        settings: &Settings,
        step: Option<Duration>,
        watched: Result<LivenessEvidence, Obstacle>,
    ) {
        let watched = match watched {
            Ok(watched) => watched,
            Err(why) => {
                self.reset(&String::from(why));
                return;
            }
        };
        let moved = watched
            .heartbeat_counters
            .iter()
            .find(|(task, heartbeat)| self.heartbeats.get(*task) != Some(*heartbeat));
        let hindrance = match (step, moved) {
            (None, _) => Some("this node was paused".to_owned()),
            _ if watched.watched != self.watched => {
                Some("the loss timeout has just started".to_owned())
            }
            (_, Some((task, _))) => Some(format!("node {task} is still writing heartbeats")),
            _ if !watched.own_heartbeat_seen => Some(OWN_HEARTBEAT_UNSEEN.to_owned()),
            _ => watched.other_sign_of_life,
        };
        self.watched = watched.watched;
        self.heartbeats = watched.heartbeat_counters;
        match (hindrance, step) {
            (None, Some(step)) => {
                self.lasted = advance_capped(self.lasted, step, settings.generation_loss_timeout);
                if watched.have_stopped && self.lasted >= settings.dead_timeout {
                    self.lasted = settings.generation_loss_timeout;
                }
                self.hindrance = None;
            }
            (why, _) => {
                self.lasted = Duration::ZERO;
                self.hindrance = why;
            }
        }
    }

    fn reset(&mut self, why: &str) {
        *self = Self {
            hindrance: Some(why.to_owned()),
            ..Self::default()
        };
    }

    /// How long there has been no sign of life.
    pub fn unreachable_for(&self) -> Duration {
        self.lasted
    }

    /// Says when the recovery that waits for this timer begins.
    pub(crate) fn describe_wait(&self, settings: &Settings, recovery: &str) -> String {
        let left = settings
            .generation_loss_timeout
            .saturating_sub(self.lasted)
            .as_secs();
        match &self.hindrance {
            Some(why) => format!("{recovery} begins {left} s after the last sign of life ({why})"),
            None => format!(
                "{recovery} begins in {left} s, or as soon as ECS reports the missing tasks as stopped"
            ),
        }
    }

    /// What reset the timer in this iteration, if anything.
    pub fn reset_reason(&self) -> Option<&str> {
        self.hindrance.as_deref()
    }

    /// Whether the loss timeout has elapsed, so that the generation counts as lost.
    pub fn has_reached_loss_timeout(&self, settings: &Settings) -> bool {
        self.lasted >= settings.generation_loss_timeout
    }

    /// Whether the store lists a task that may hold data and the loss timeout has not elapsed yet.
    pub fn awaits_loss_timeout(&self, settings: &Settings) -> bool {
        !self.heartbeats.is_empty() && !self.has_reached_loss_timeout(settings)
    }
}
