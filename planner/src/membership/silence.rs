//! Counts for how long everybody who could still hold a generation has been silent (R7, R8).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence;
use crate::observation::Observation;
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::settings::Settings;

/// Adds `step` to a count and stops at `limit`, so that equal situations stay equal.
pub(crate) fn count(sum: Duration, step: Duration, limit: Duration) -> Duration {
    (sum + step).min(limit)
}

/// How long everyone who could still hold a generation has been silent.
///
/// One count for the two rules that call something lost: R7, where nobody with data may show life,
/// and R8, where nobody but the survivors may.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Silence {
    subject: SilenceSubject,
    heartbeats: BTreeMap<TaskId, u64>,
    lasted: Duration,
    hindrance: Option<String>,
}

/// Whose silence is counted; another subject starts the count anew.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SilenceSubject {
    /// The generation that they could hold.
    pub(crate) generation: Option<GenerationId>,
    /// R8: the peers that are missing.
    pub(crate) missing: BTreeSet<PeerId>,
}

/// What one round says about their silence.
pub(crate) struct SilenceEvidence {
    /// Who is watched.
    pub(crate) subject: SilenceSubject,
    /// The heartbeats in the store that may not move.
    pub(crate) heartbeats: BTreeMap<TaskId, u64>,
    /// Our own heartbeat was read back.
    pub(crate) own_heartbeat_seen: bool,
    /// Who shows life otherwise.
    pub(crate) somebody: Option<String>,
}

impl SilenceEvidence {
    /// R7: everybody in the store and in DNS who does not yield.
    pub(crate) fn of_total_loss(settings: &Settings, seen: &Observation) -> Result<Self, Obstacle> {
        let Observed::Known(store) = &seen.store else {
            return Err("the store cannot be read".into());
        };
        let generation = store.formed().map(|formed| formed.generation.clone());
        let heartbeats = store
            .members
            .iter()
            .filter(|(_, member)| !evidence::member_yields(member, generation.as_ref()))
            .map(|(task, member)| (task.clone(), member.heartbeat))
            .collect();
        Ok(Self {
            heartbeats,
            own_heartbeat_seen: store.own_heartbeat_seen,
            somebody: evidence::somebody_holds(settings, seen, generation.as_ref()),
            subject: SilenceSubject {
                generation,
                missing: BTreeSet::new(),
            },
        })
    }
}

impl Silence {
    pub(crate) fn observe(
        &mut self,
        settings: &Settings,
        step: Option<Duration>,
        watched: Result<SilenceEvidence, Obstacle>,
    ) {
        let watched = match watched {
            Ok(watched) => watched,
            Err(why) => {
                self.reset(&String::from(why));
                return;
            }
        };
        let moved = watched
            .heartbeats
            .iter()
            .find(|(task, heartbeat)| self.heartbeats.get(*task) != Some(*heartbeat));
        let hindrance = match (step, moved) {
            (None, _) => Some("this task has slept".to_owned()),
            _ if watched.subject != self.subject => Some("just begun".to_owned()),
            (_, Some((task, _))) => Some(format!("task {task} heartbeats in the store")),
            _ if !watched.own_heartbeat_seen => {
                Some("our own heartbeat was not read back".to_owned())
            }
            _ => watched.somebody,
        };
        self.subject = watched.subject;
        self.heartbeats = watched.heartbeats;
        match (hindrance, step) {
            (None, Some(step)) => {
                self.lasted = count(self.lasted, step, settings.loss_timeout);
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

    /// For how long all have been silent.
    pub fn lasted(&self) -> Duration {
        self.lasted
    }

    /// What broke the count in this round.
    pub fn hindrance(&self) -> Option<&str> {
        self.hindrance.as_deref()
    }

    /// Long enough to call the generation lost.
    pub fn complete(&self, settings: &Settings) -> bool {
        self.lasted >= settings.loss_timeout
    }

    /// Somebody in the store's member list could hold a cluster and has not been silent long
    /// enough.
    pub fn pending(&self, settings: &Settings) -> bool {
        !self.heartbeats.is_empty() && !self.complete(settings)
    }
}
