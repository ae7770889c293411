//! Executes the action that an iteration of the reconcile loop decided on. Every action is idempotent. Before a
//! destructive action, the disk and the store are read again and checked with `planner::destruction`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use planner::decision::{Action, DiscardReason, QuarantineReason};
use planner::destruction::{self, Refused};
use planner::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use planner::observation::{Observation, Probe, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::{Claim, ClaimMode, ClusterIdentity, DataLabel, FORMAT, Stage};

use crate::events;
use crate::platform::disk::{Disk, DiskError};
use crate::qdrant::metadata::{self, MetadataError};
use crate::qdrant::{Qdrant, QdrantError, StartMode};
use crate::store::records::{ReadScope, StoreRecordError, StoreRecords};

/// The contents of a quorum recovery claim.
pub(crate) struct RecoveryClaim<'a> {
    /// The generation number to claim.
    pub(crate) generation_number: u64,
    /// The generation that has lost its quorum.
    pub(crate) previous_generation: &'a GenerationId,
    /// The peers that continue in the new generation.
    pub(crate) survivors: &'a BTreeMap<PeerId, TaskId>,
    /// The unreachable peers.
    pub(crate) unreachable_peers: &'a BTreeSet<PeerId>,
    /// The local commit index.
    pub(crate) commit_index: u64,
    /// The peers whose data is outdated, because other peers kept accepting writes without them.
    pub(crate) outdated_survivors: &'a BTreeSet<PeerId>,
}

/// Why a membership action failed. The next iteration of the reconcile loop decides again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ActError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    StoreRecords(#[from] StoreRecordError),
    #[error(transparent)]
    Qdrant(#[from] QdrantError),
    #[error("request to Qdrant failed")]
    QdrantApi(#[source] Box<qdrant_api::Error>),
    #[error("cannot write the cluster metadata")]
    Metadata(#[from] MetadataError),
    #[error("Qdrant did not accept the request for a Raft snapshot")]
    RaftSnapshot(#[source] Box<qdrant_api::Error>),
    /// A precondition of the action no longer holds.
    #[error("{0}")]
    PreconditionFailed(&'static str),
    /// The safety check just before an irreversible step failed.
    #[error("refused by a safety check: {0}")]
    SafetyCheckFailed(Refused),
    #[error("the store was just initialized by service {0:?}; each service needs its own store")]
    StoreOwnedByOtherCluster(String),
}

/// The resources that actions operate on.
pub(crate) struct ActionRunner<'a> {
    pub disk: &'a Disk,
    pub store_records: &'a mut StoreRecords,
    pub qdrant: &'a mut Qdrant,
    pub service: &'a str,
    pub stack: Option<&'a str>,
}

impl ActionRunner<'_> {
    /// Executes `action`. `observation` is the observation that led to this action.
    pub(crate) async fn act(
        &mut self,
        action: &Action,
        observation: &Observation,
    ) -> Result<(), ActError> {
        let label = observation.disk.label.as_ref();
        self.qdrant
            .set_began_with_restore(label.is_some_and(|label| label.has_unfinished_restore));
        self.qdrant.detect_peer_tls_mismatch(observation);
        match action {
            Action::Wait => Ok(()),
            Action::ClaimBootstrap {
                number,
                previous,
                mode,
            } => self.claim(*number, previous.as_ref(), *mode).await,
            Action::ClaimQuorumRecovery {
                number,
                previous,
                survivors,
                missing,
                commit,
                behind,
            } => {
                let desired = RecoveryClaim {
                    generation_number: *number,
                    previous_generation: previous,
                    survivors,
                    unreachable_peers: missing,
                    commit_index: *commit,
                    outdated_survivors: behind,
                };
                self.claim_recovery(label, desired).await
            }
            Action::RetryClaimWrite => {
                let label =
                    label.ok_or(ActError::PreconditionFailed("the data label is missing"))?;
                self.write_claim(label.clone()).await
            }
            Action::AbandonClaim { number, why } => {
                if self
                    .store_records
                    .abandon_claim(*number, why)
                    .await?
                    .is_none()
                {
                    tracing::info!(
                        event = events::ABANDONED,
                        generation = number,
                        why,
                        "Abandoned the claim to generation {number}"
                    );
                }
                Ok(())
            }
            Action::RecordGenerationFormed => self.form(label, observation).await,
            Action::RecordMembership(formed) => self.record_membership(formed),
            Action::StartBootstrap => Ok(self.qdrant.start(StartMode::Bootstrap).await?),
            Action::StartMember => {
                self.clear_stay_stopped_marker(observation).await?;
                match self.disk.update_sole_peer_address(self.qdrant.uri()) {
                    Err(DiskError::TlsMismatch { .. })
                        if self.qdrant.cluster_supports_mixed_tls() => {}
                    followed => followed?,
                }
                Ok(self.qdrant.start(StartMode::Restart).await?)
            }
            Action::StopForQuorumRecovery(held) => self.stop_for_other_claimant(held).await,
            Action::ReinitAsSoleVoter => self.start_reinit().await,
            Action::ClearFailedRecoveryClaim => self.resume_old_generation().await,
            Action::StartRejoin { formed, via, uri } => {
                self.start_rejoin(formed, *via, uri, observation).await
            }
            Action::FinishRejoin { formed, settled } => self.complete_rejoin(formed, settled).await,
            Action::StartJoiner { formed, via, uri } => self.join(label, formed, *via, uri).await,
            Action::PublishClusterIdentity(formed) => {
                metadata::CLUSTER_IDENTITY
                    .write_with_client_timeout(self.qdrant.client(), formed)
                    .await?;
                self.qdrant.invalidate_identity();
                tracing::info!(
                    event = events::PUBLISHED,
                    generation = formed.generation.number,
                    complete = formed.reached_initial_size,
                    "Published the cluster identity in the cluster metadata"
                );
                Ok(())
            }
            Action::ClearRestoreFlag => self.restored(),
            Action::RecreateStoreRecords(formed) => self.recreate(formed).await,
            Action::KillQdrant => {
                self.qdrant.kill().await;
                Ok(())
            }
            Action::RequestRaftSnapshot => {
                let requested = self.qdrant.client().recover().await;
                requested.map_err(|error| ActError::RaftSnapshot(Box::new(error)))
            }
            Action::DeleteLocalData(ground) => self.discard(ground).await,
            Action::Quarantine(ground) => self.quarantine(ground, observation).await,
        }
    }

    /// Claims a generation: writes the store identity, then the data label on the local disk, then the claim in the
    /// store. After a crash, the label lets this task resume and recognize a delayed write of the claim as its own.
    async fn claim(
        &mut self,
        number: u64,
        previous: Option<&GenerationId>,
        mode: ClaimMode,
    ) -> Result<(), ActError> {
        let random_id = || uuid::Uuid::new_v4().simple().to_string();
        let generation = GenerationId {
            number,
            claim_token: Token(random_id()),
        };
        let restore = mode == ClaimMode::Restore;
        let label =
            DataLabel::bootstrapping(StoreId(random_id()), generation, previous.cloned(), restore);
        self.write_claim(label).await
    }

    /// Writes `label` to the disk, then the claim that it describes to the store.
    pub(crate) async fn write_claim(&mut self, mut label: DataLabel) -> Result<(), ActError> {
        let identity = self
            .store_records
            .ensure_identity(self.service, self.stack, label.store_id.clone())
            .await?;
        if identity.service != self.service {
            return Err(ActError::StoreOwnedByOtherCluster(identity.service));
        }
        if label.membership_stage != Stage::Founding && identity.store_id != label.store_id {
            return Err(ActError::PreconditionFailed(
                "the store belongs to another cluster",
            ));
        }
        label.store_id = identity.store_id;
        self.disk.write_label(&label)?;
        let (generation, previous) = label
            .claimed_generation()
            .ok_or(ActError::PreconditionFailed("the data label has no claim"))?;
        let mut claim = self.claim_of(generation, previous, label.claim_mode());
        if let Some(mark) = &label.recovery_claim {
            claim.survivors = mark.survivors.clone();
            claim.unreachable_peers = mark.unreachable_peers.clone();
            claim.outdated_survivors = mark.outdated_survivors.clone();
        }
        let other = self.store_records.claim(generation.number, &claim).await?;
        if other.is_none() {
            tracing::info!(
                event = events::CLAIMED,
                generation = generation.number,
                token = generation.claim_token.0,
                mode = ?claim.mode,
                "Claimed generation {}",
                generation.number
            );
        }
        Ok(())
    }

    /// Builds this task's claim, leaving the quorum recovery fields empty.
    fn claim_of(
        &self,
        generation: &GenerationId,
        previous: Option<&GenerationId>,
        mode: ClaimMode,
    ) -> Claim {
        Claim {
            format: FORMAT,
            token: generation.claim_token.clone(),
            mode,
            task: self.store_records.task().clone(),
            claimant_peer_uri: self.qdrant.uri().to_owned(),
            previous_generation: previous.cloned(),
            deployment_stack: self.stack.map(str::to_owned),
            survivors: BTreeMap::new(),
            unreachable_peers: BTreeSet::new(),
            outdated_survivors: BTreeSet::new(),
        }
    }

    async fn form(
        &mut self,
        label: Option<&DataLabel>,
        observation: &Observation,
    ) -> Result<(), ActError> {
        let label = label.ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let store = self
            .store_records
            .observe(ReadScope::IdentityAndGenerations)
            .await;
        destruction::may_form_generation(label, &store).map_err(ActError::SafetyCheckFailed)?;
        let QdrantProcess::Running(Observed::Known(qdrant)) = &observation.qdrant_process else {
            return Err(ActError::PreconditionFailed(
                "Qdrant is no longer responding",
            ));
        };
        let formed = label
            .claimed_cluster_identity(self.service, qdrant.peer_id)
            .ok_or(ActError::PreconditionFailed("the data label has no claim"))?;
        match self.store_records.record_formed(&formed).await? {
            None => {
                tracing::info!(
                    event = events::FORMED,
                    generation = formed.generation.number,
                    token = formed.generation.claim_token.0,
                    founder = formed.bootstrapper.0,
                    "Formed cluster generation {}",
                    formed.generation.number
                );
                if !formed.quorum_loss_survivors.is_empty() {
                    tracing::warn!(
                        event = events::RECOVERY_FORMED,
                        generation = formed.generation.number,
                        survivors = formed.quorum_loss_survivors.len(),
                        "Quorum recovery formed a new generation; the most recent changes to collections and aliases may be lost"
                    );
                }
                // The store confirms that the generation is formed, so become a member now, not in the next iteration.
                self.record_membership(&formed)
            }
            Some(_) => Err(ActError::PreconditionFailed(
                "another node has already decided the claim's outcome",
            )),
        }
    }

    pub(crate) fn record_membership(&mut self, formed: &ClusterIdentity) -> Result<(), ActError> {
        self.disk
            .write_label(&DataLabel::for_generation(formed, Stage::Member))?;
        self.qdrant.mark_joined();
        tracing::info!(
            event = events::JOINED,
            generation = formed.generation.number,
            "This node is now a member of generation {}",
            formed.generation.number
        );
        Ok(())
    }

    /// Permanently clears the data label's flag that marks a restore as unfinished. This is safe because the cluster
    /// metadata never changes a finished restore back to unfinished.
    fn restored(&self) -> Result<(), ActError> {
        let label = self.disk.observe()?.label;
        let label = label.ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        Ok(self.disk.write_label(&DataLabel {
            has_unfinished_restore: false,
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
        let desired = DataLabel::for_generation(formed, Stage::Joining);
        // Record the generation on disk before starting Qdrant, so that the generation of its data is always known.
        if label != Some(&desired) {
            self.disk.write_label(&desired)?;
        }
        tracing::debug!("Joining the cluster through {via}");
        self.qdrant
            .set_began_with_restore(desired.has_unfinished_restore);
        Ok(self.qdrant.start(StartMode::Join { uri }).await?)
    }

    async fn recreate(&mut self, formed: &ClusterIdentity) -> Result<(), ActError> {
        let identity = self
            .store_records
            .ensure_identity(self.service, self.stack, formed.store_id.clone())
            .await?;
        if identity.store_id != formed.store_id {
            return Err(ActError::StoreOwnedByOtherCluster(identity.service));
        }
        self.store_records.rewrite_ca_if_missing().await?;
        let mode = DataLabel::for_generation(formed, Stage::Member).claim_mode();
        let claim = self.claim_of(
            &formed.generation,
            formed.previous_generation.as_ref(),
            mode,
        );
        let number = formed.generation.number;
        let other = self.store_records.claim(number, &claim).await?;
        if other.is_some_and(|other| other.token != formed.generation.claim_token) {
            return Err(ActError::PreconditionFailed(
                "the store has a different claim for this generation number",
            ));
        }
        if self.store_records.record_formed(formed).await?.is_none() {
            tracing::warn!(
                event = events::RECREATED,
                generation = formed.generation.number,
                "The store had lost this generation's records; re-created them"
            );
        }
        Ok(())
    }

    async fn discard(&mut self, ground: &DiscardReason) -> Result<(), ActError> {
        let (disk, runs, store) = self.reread_disk_and_store().await?;
        destruction::may_delete_local_data(ground, &disk, runs, &store)
            .map_err(ActError::SafetyCheckFailed)?;
        self.disk.discard_qdrant_data()?;
        self.qdrant.reset_for_new_peer();
        tracing::info!(event = events::DISCARDED, %ground, "Deleted Qdrant's local files, which held no collections");
        Ok(())
    }

    async fn quarantine(
        &mut self,
        ground: &QuarantineReason,
        observation: &Observation,
    ) -> Result<(), ActError> {
        let (disk, runs, store) = self.reread_disk_and_store().await?;
        let proven = highest_formed_generation(&store, observation, self.service);
        let label = disk
            .label
            .as_ref()
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let task = self.store_records.task();
        let permission = destruction::leader_permitting_quarantine(
            ground,
            self.service,
            task,
            observation,
            label,
        );
        destruction::may_quarantine(ground, &disk, runs, proven, permission)
            .map_err(ActError::SafetyCheckFailed)?;
        let old = &label.generation;
        self.disk
            .quarantine(&format!("{:06}-{}", old.number, old.claim_token))?;
        self.qdrant.reset_for_new_peer();
        tracing::warn!(
            event = events::QUARANTINED,
            generation = old.number,
            %ground,
            "Quarantined this node's data: it stays on disk but is no longer served"
        );
        Ok(())
    }

    pub(crate) async fn reread_disk_and_store(
        &mut self,
    ) -> Result<(planner::observation::Disk, bool, Observed<Store>), ActError> {
        let store = self
            .store_records
            .observe(ReadScope::IdentityAndGenerations)
            .await;
        Ok((
            self.disk.observe()?,
            self.qdrant.running_process().is_some(),
            store,
        ))
    }
}

/// Returns the highest generation known to have been formed, according to the store or any peer's cluster identity.
pub(crate) fn highest_formed_generation<'a>(
    store: &'a Observed<Store>,
    observation: &'a Observation,
    service: &str,
) -> Option<&'a GenerationId> {
    let in_store = store
        .known()
        .into_iter()
        .filter_map(Store::current_cluster_identity);
    let by_peers = observation.probes.values().filter_map(|probe| match probe {
        Probe::Reported {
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
