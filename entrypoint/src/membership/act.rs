//! Carries out the action of one round. Every action can be repeated. Before a destructive one disk
//! and store are read again and `planner::destruction` is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use planner::decision::{Action, DiscardReason, QuarantineReason};
use planner::destruction::{self, Refused};
use planner::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use planner::observation::{Child as ChildView, Observation, Probe, Store};
use planner::observed::Observed;
use planner::records::{Claim, ClaimMode, ClusterIdentity, DataLabel, FORMAT, Stage};

use crate::events;
use crate::platform::disk::{Disk, DiskError};
use crate::qdrant::metadata::{self, MetadataError};
use crate::qdrant::{Qdrant, QdrantError, Start};
use crate::store::records::{Depth, StoreRecordError, StoreRecords};

/// What the planner asks a claimant to write down.
pub(crate) struct Succession<'a> {
    /// The number to claim.
    pub(crate) number: u64,
    /// The generation whose majority is lost.
    pub(crate) previous: &'a GenerationId,
    /// Who goes on.
    pub(crate) survivors: &'a BTreeMap<PeerId, TaskId>,
    /// Who is silent.
    pub(crate) missing: &'a BTreeSet<PeerId>,
    /// The last entry that is known here to be committed.
    pub(crate) commit: u64,
    /// Whose data has not changed while others went on.
    pub(crate) behind: &'a BTreeSet<PeerId>,
}

/// Why an action was not carried out. The next round decides anew.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ActError {
    /// The local disk.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The store.
    #[error(transparent)]
    Ledger(#[from] StoreRecordError),
    /// Our Qdrant.
    #[error(transparent)]
    Qdrant(#[from] QdrantError),
    /// Qdrant's REST interface.
    #[error("ask Qdrant")]
    Rest(#[source] Box<qdrant_api::Error>),
    /// The cluster identity was not written.
    #[error("write into Qdrant's key map")]
    Metadata(#[from] MetadataError),
    /// Qdrant did not take the request for a Raft snapshot.
    #[error("request a Raft snapshot")]
    RaftSnapshot(#[source] Box<qdrant_api::Error>),
    /// What an action needs was not there any more.
    #[error("{0}")]
    Gone(&'static str),
    /// What cannot be undone was refused when it looked again.
    #[error("not done: {0}")]
    Refused(Refused),
    /// The store is another service's.
    #[error("the store was just taken by service {0:?}")]
    Taken(String),
}

/// What actions work on.
pub(crate) struct ActionRunner<'a> {
    /// Our disk.
    pub disk: &'a Disk,
    /// The store.
    pub ledger: &'a mut StoreRecords,
    /// Our Qdrant.
    pub qdrant: &'a mut Qdrant,
    /// Our service.
    pub service: &'a str,
    /// Our stack.
    pub stack: Option<&'a str>,
}

impl ActionRunner<'_> {
    /// Carries out `action`, decided upon `seen`.
    pub(crate) async fn act(
        &mut self,
        action: &Action,
        seen: &Observation,
    ) -> Result<(), ActError> {
        let label = seen.disk.label.as_ref();
        self.qdrant
            .expect_restore(label.is_some_and(|label| label.restore));
        self.qdrant.expect_peers(seen);
        match action {
            Action::Wait => Ok(()),
            Action::Claim {
                number,
                previous,
                mode,
            } => self.claim(*number, previous.as_ref(), *mode).await,
            Action::ClaimRecovery {
                number,
                previous,
                survivors,
                missing,
                commit,
                behind,
            } => {
                let wanted = Succession {
                    number: *number,
                    previous,
                    survivors,
                    missing,
                    commit: *commit,
                    behind,
                };
                self.claim_recovery(label, wanted).await
            }
            Action::RepeatClaim => {
                let label = label.ok_or(ActError::Gone("the data label is gone"))?;
                self.write_claim(label.clone()).await
            }
            Action::Abandon { number, why } => {
                if self.ledger.abandon(*number, why).await?.is_none() {
                    tracing::info!(event = events::ABANDONED, generation = number, why);
                }
                Ok(())
            }
            Action::Form => self.form(label, seen).await,
            Action::Settle(formed) => self.settle(formed),
            Action::StartFounder => Ok(self.qdrant.start(Start::Found).await?),
            Action::StartMember => {
                self.let_go(seen).await?;
                match self.disk.follow_address(self.qdrant.uri()) {
                    Err(DiskError::Mixed { .. }) if self.qdrant.may_differ_in_tls() => {}
                    followed => followed?,
                }
                Ok(self.qdrant.start(Start::Own).await?)
            }
            Action::StopForClaim(held) => self.stop_for_claim(held).await,
            Action::StartReinit => self.start_reinit().await,
            Action::Resume => self.resume().await,
            Action::StartRejoin { formed, via, uri } => {
                self.start_rejoin(formed, *via, uri, seen).await
            }
            Action::FinishRejoin { formed, settled } => self.rejoined(formed, settled).await,
            Action::StartJoiner { formed, via, uri } => self.join(label, formed, *via, uri).await,
            Action::Publish(formed) => {
                metadata::CLUSTER_IDENTITY
                    .write_in_time(self.qdrant.client(), formed)
                    .await?;
                self.qdrant.published();
                tracing::info!(
                    event = events::PUBLISHED,
                    generation = formed.generation.number,
                    complete = formed.complete
                );
                Ok(())
            }
            Action::FinishRestore => self.restored(),
            Action::Recreate(formed) => self.recreate(formed).await,
            Action::Kill => {
                self.qdrant.kill().await;
                Ok(())
            }
            Action::RequestRaftSnapshot => {
                let requested = self.qdrant.client().recover().await;
                requested.map_err(|error| ActError::RaftSnapshot(Box::new(error)))
            }
            Action::Discard(ground) => self.discard(ground).await,
            Action::Quarantine(ground) => self.quarantine(ground, seen).await,
        }
    }

    /// Identity first, then our own data label, then the claim: whatever is lost in between is
    /// found again from the data label, and a claim that lands late is still ours.
    async fn claim(
        &mut self,
        number: u64,
        previous: Option<&GenerationId>,
        mode: ClaimMode,
    ) -> Result<(), ActError> {
        let word = || uuid::Uuid::new_v4().simple().to_string();
        let generation = GenerationId {
            number,
            token: Token(word()),
        };
        let restore = mode == ClaimMode::Restore;
        let label = DataLabel::founding(StoreId(word()), generation, previous.cloned(), restore);
        self.write_claim(label).await
    }

    /// Writes the claim of this data label, the data label first.
    pub(crate) async fn write_claim(&mut self, mut label: DataLabel) -> Result<(), ActError> {
        let identity = self
            .ledger
            .identify(self.service, self.stack, label.store_id.clone())
            .await?;
        if identity.service != self.service {
            return Err(ActError::Taken(identity.service));
        }
        if label.stage != Stage::Founding && identity.store_id != label.store_id {
            return Err(ActError::Gone("the store is another cluster's"));
        }
        label.store_id = identity.store_id;
        self.disk.write_label(&label)?;
        let (generation, previous) = label
            .claims()
            .ok_or(ActError::Gone("this disk claims nothing"))?;
        let mut claim = self.claim_of(generation, previous, label.mode());
        if let Some(mark) = &label.recovery_claim {
            claim.survivors = mark.survivors.clone();
            claim.missing = mark.missing.clone();
            claim.behind = mark.behind.clone();
        }
        let other = self.ledger.claim(generation.number, &claim).await?;
        if other.is_none() {
            tracing::info!(
                event = events::CLAIMED,
                generation = generation.number,
                token = generation.token.0,
                mode = ?claim.mode
            );
        }
        Ok(())
    }

    /// Our claim to this generation, without what only a quorum recovery says.
    fn claim_of(
        &self,
        generation: &GenerationId,
        previous: Option<&GenerationId>,
        mode: ClaimMode,
    ) -> Claim {
        Claim {
            format: FORMAT,
            token: generation.token.clone(),
            mode,
            task: self.ledger.task().clone(),
            uri: self.qdrant.uri().to_owned(),
            previous: previous.cloned(),
            stack: self.stack.map(str::to_owned),
            survivors: BTreeMap::new(),
            missing: BTreeSet::new(),
            behind: BTreeSet::new(),
        }
    }

    async fn form(
        &mut self,
        label: Option<&DataLabel>,
        seen: &Observation,
    ) -> Result<(), ActError> {
        let label = label.ok_or(ActError::Gone("the data label is gone"))?;
        let store = self.ledger.look(Depth::Generations).await;
        destruction::may_form(label, &store).map_err(ActError::Refused)?;
        let ChildView::Running(Observed::Known(qdrant)) = &seen.child else {
            return Err(ActError::Gone("Qdrant does not answer any more"));
        };
        let formed = label
            .claimed(self.service, qdrant.peer_id)
            .ok_or(ActError::Gone("this disk claims nothing"))?;
        match self.ledger.form(&formed).await? {
            None => {
                tracing::info!(
                    event = events::FORMED,
                    generation = formed.generation.number,
                    token = formed.generation.token.0,
                    founder = formed.founder.0
                );
                if !formed.survivors.is_empty() {
                    tracing::warn!(
                        event = events::RECOVERY_FORMED,
                        generation = formed.generation.number,
                        survivors = formed.survivors.len(),
                        "what was changed last in collections and aliases may be lost"
                    );
                }
                // Read back: the rest of this round is spared.
                self.settle(&formed)
            }
            Some(_) => Err(ActError::Gone("the claim was decided by somebody else")),
        }
    }

    pub(crate) fn settle(&mut self, formed: &ClusterIdentity) -> Result<(), ActError> {
        self.disk
            .write_label(&DataLabel::of(formed, Stage::Member))?;
        self.qdrant.joined();
        tracing::info!(
            event = events::JOINED,
            generation = formed.generation.number
        );
        Ok(())
    }

    /// Only for good: the record in the key map is never taken back.
    fn restored(&self) -> Result<(), ActError> {
        let label = self.disk.look()?.label;
        let label = label.ok_or(ActError::Gone("the data label is gone"))?;
        Ok(self.disk.write_label(&DataLabel {
            restore: false,
            ..label
        })?)
    }

    async fn join(
        &mut self,
        label: Option<&DataLabel>,
        formed: &ClusterIdentity,
        via: IpAddr,
        uri: &str,
    ) -> Result<(), ActError> {
        let wanted = DataLabel::of(formed, Stage::Joining);
        // The data label before Qdrant, so that data is never without one.
        if label != Some(&wanted) {
            self.disk.write_label(&wanted)?;
        }
        tracing::debug!("joining through {via}");
        self.qdrant.expect_restore(wanted.restore);
        Ok(self.qdrant.start(Start::Join { uri }).await?)
    }

    async fn recreate(&mut self, formed: &ClusterIdentity) -> Result<(), ActError> {
        let identity = self
            .ledger
            .identify(self.service, self.stack, formed.store_id.clone())
            .await?;
        if identity.store_id != formed.store_id {
            return Err(ActError::Taken(identity.service));
        }
        self.ledger.renew_authority().await?;
        let mode = DataLabel::of(formed, Stage::Member).mode();
        let claim = self.claim_of(&formed.generation, formed.previous.as_ref(), mode);
        let number = formed.generation.number;
        let other = self.ledger.claim(number, &claim).await?;
        if other.is_some_and(|other| other.token != formed.generation.token) {
            return Err(ActError::Gone(
                "another claim stands in our generation's place",
            ));
        }
        if self.ledger.form(formed).await?.is_none() {
            tracing::warn!(
                event = events::RECREATED,
                generation = formed.generation.number
            );
        }
        Ok(())
    }

    async fn discard(&mut self, ground: &DiscardReason) -> Result<(), ActError> {
        let (disk, runs, store) = self.look_again().await?;
        destruction::may_discard(ground, &disk, runs, &store).map_err(ActError::Refused)?;
        self.disk.discard()?;
        self.qdrant.reset();
        tracing::info!(event = events::DISCARDED, ground = ?ground);
        Ok(())
    }

    async fn quarantine(
        &mut self,
        ground: &QuarantineReason,
        seen: &Observation,
    ) -> Result<(), ActError> {
        let (disk, runs, store) = self.look_again().await?;
        let proven = proven(&store, seen, self.service);
        let label = disk
            .label
            .as_ref()
            .ok_or(ActError::Gone("the data label is gone"))?;
        let task = self.ledger.task();
        let word = destruction::member_that_permits(ground, self.service, task, seen, label);
        destruction::may_quarantine(ground, &disk, runs, proven, word)
            .map_err(ActError::Refused)?;
        let old = &label.generation;
        self.disk
            .quarantine(&format!("{:06}-{}", old.number, old.token))?;
        self.qdrant.reset();
        tracing::warn!(
            event = events::QUARANTINED,
            generation = old.number,
            ?ground
        );
        Ok(())
    }

    pub(crate) async fn look_again(
        &mut self,
    ) -> Result<(planner::observation::Disk, bool, Observed<Store>), ActError> {
        let store = self.ledger.look(Depth::Generations).await;
        Ok((self.disk.look()?, self.qdrant.running().is_some(), store))
    }
}

/// The highest generation that the store, read just now, or a believed peer proves.
pub(crate) fn proven<'a>(
    store: &'a Observed<Store>,
    seen: &'a Observation,
    service: &str,
) -> Option<&'a GenerationId> {
    let in_store = store.known().into_iter().filter_map(Store::formed);
    let by_peers = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task {
            cluster_identity: Some(formed),
            ..
        } if formed.service == service => Some(formed),
        _ => None,
    });
    in_store
        .chain(by_peers)
        .map(|formed| &formed.generation)
        .max_by_key(|id| id.number)
}

#[cfg(test)]
#[path = "act_tests.rs"]
mod tests;
