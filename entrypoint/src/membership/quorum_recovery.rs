//! Carries out quorum recovery (R8): claims the next generation, begins Raft anew, and drops copies
//! that others have newer.
//!
//! Every step looks again first and asks `planner::destruction`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use planner::destruction;
use planner::ids::{GenerationId, PeerId, Token};
use planner::observation::Observation;
use planner::records::{ClaimMark, ClusterIdentity, DataLabel, HoldMark, RejoinMark, Stage};
use qdrant_api::{CollectionCluster, ReplicaState};

use crate::events;
use crate::membership::act::{ActError, ActionRunner, Succession, proven};
use crate::qdrant::Start;

/// How long Qdrant waits until a dropped copy is applied, and we for its answer.
const APPLY_SECS: u64 = 10;
const ANSWER: Duration = Duration::from_secs(12);
/// Copies dropped in one round at most, so that the loop of PID 1 goes on turning.
const DROPS: usize = 32;

impl ActionRunner<'_> {
    /// The mark on our own disk, then the claim: a claim that lands late is still ours.
    pub(crate) async fn claim_recovery(
        &mut self,
        label: Option<&DataLabel>,
        wanted: Succession<'_>,
    ) -> Result<(), ActError> {
        let label = label.ok_or(ActError::Gone("the data label is gone"))?;
        let begun = label.recovery_claim.as_ref().is_some_and(|mark| mark.begun);
        let mark = ClaimMark {
            claim: GenerationId {
                number: wanted.number,
                token: Token(uuid::Uuid::new_v4().simple().to_string()),
            },
            previous: wanted.previous.clone(),
            survivors: wanted.survivors.clone(),
            missing: wanted.missing.clone(),
            commit: wanted.commit,
            behind: wanted.behind.clone(),
            begun,
        };
        tracing::warn!(
            event = events::RECOVERY_CLAIMED,
            generation = wanted.number,
            token = mark.claim.token.0,
            survivors = ?mark.survivors.values().map(|task| &task.0).collect::<Vec<_>>(),
            missing = ?mark.missing.iter().map(|peer| peer.0).collect::<Vec<_>>(),
            commit = mark.commit,
        );
        self.write_claim(DataLabel {
            recovery_claim: Some(mark),
            ..label.clone()
        })
        .await
    }

    /// The mark that this peer has left its old generation, then Qdrant.
    pub(crate) async fn start_reinit(&mut self) -> Result<(), ActError> {
        let (disk, runs, store) = self.look_again().await?;
        destruction::may_reinit(&disk, runs, &store).map_err(ActError::Refused)?;
        let mut label = disk.label.ok_or(ActError::Gone("the data label is gone"))?;
        let mark = label
            .recovery_claim
            .as_mut()
            .ok_or(ActError::Gone("the mark is gone"))?;
        let first_term = mark.claim.first_term();
        if !mark.begun {
            mark.begun = true;
            self.disk.write_label(&label)?;
        }
        self.disk.raise_term(first_term)?;
        Ok(self.qdrant.start(Start::Reinit).await?)
    }

    /// The mark that Qdrant is stopped for the claim of another, then its end: a process that is
    /// started again finds it.
    pub(crate) async fn stop_for_claim(&mut self, held: &HoldMark) -> Result<(), ActError> {
        let mut label = self.disk.look()?.label;
        let label = label
            .as_mut()
            .ok_or(ActError::Gone("the data label is gone"))?;
        if label.held.as_ref() != Some(held) {
            label.held = Some(held.clone());
            self.disk.write_label(label)?;
            tracing::warn!(
                event = events::RECOVERY_RESTS,
                generation = held.claim.number,
                claimant = held.task.0
            );
        }
        if self.qdrant.running().is_some() {
            self.qdrant.kill().await;
        }
        Ok(())
    }

    /// Takes that mark off, where there is one, before Qdrant is started again.
    pub(crate) async fn let_go(&mut self, seen: &Observation) -> Result<(), ActError> {
        if seen.disk.label.as_ref().is_none_or(|s| s.held.is_none()) {
            return Ok(());
        }
        let (disk, _, store) = self.look_again().await?;
        let label = disk.label.ok_or(ActError::Gone("the data label is gone"))?;
        destruction::may_restart_after_claim(&label, &store).map_err(ActError::Refused)?;
        Ok(self.disk.write_label(&DataLabel {
            held: None,
            ..label
        })?)
    }

    pub(crate) async fn resume(&mut self) -> Result<(), ActError> {
        let (disk, _, store) = self.look_again().await?;
        destruction::may_resume(&disk, &store).map_err(ActError::Refused)?;
        let label = disk.label.ok_or(ActError::Gone("the data label is gone"))?;
        let generation = label.generation.number;
        self.disk.write_label(&DataLabel {
            recovery_claim: None,
            ..label
        })?;
        tracing::info!(event = events::RECOVERY_RESUMED, generation);
        Ok(())
    }

    pub(crate) async fn start_rejoin(
        &mut self,
        formed: &ClusterIdentity,
        via: IpAddr,
        uri: &str,
        seen: &Observation,
    ) -> Result<(), ActError> {
        let (disk, runs, store) = self.look_again().await?;
        let proven = proven(&store, seen, self.service);
        destruction::may_rejoin(formed, &disk, runs, proven).map_err(ActError::Refused)?;
        let label = disk
            .label
            .as_ref()
            .ok_or(ActError::Gone("the data label is gone"))?;
        let earlier = label.rejoin.as_ref();
        if earlier.is_none() || label.generation != formed.generation {
            let left = disk.voters.difference(&formed.survivors).copied();
            let recovery_claim = label.recovery_claim.as_ref().map(|mark| mark.commit);
            let mark = RejoinMark {
                left: left.collect(),
                // What an earlier try has begun anew says nothing of the data any more.
                commit: recovery_claim.or_else(|| earlier.map_or(disk.commit, |mark| mark.commit)),
            };
            self.disk.write_label(&DataLabel {
                rejoin: Some(mark),
                // Who forms may not have seen yet that the restore was finished; we have.
                restore: formed.restore && label.restore,
                ..DataLabel::of(formed, Stage::Joining)
            })?;
        }
        tracing::info!(
            event = events::RECOVERY_REJOINS,
            generation = formed.generation.number,
            via = via.to_string()
        );
        Ok(self.qdrant.start(Start::Rejoin { uri }).await?)
    }

    /// Drops our copies that a settled member holds as well, and then belongs to the generation.
    /// Qdrant calls them Active when it comes in with them, whatever they have missed.
    pub(crate) async fn rejoined(
        &mut self,
        formed: &ClusterIdentity,
        settled: &BTreeSet<PeerId>,
    ) -> Result<(), ActError> {
        let rest = |error| ActError::Rest(Box::new(error));
        let client = self.qdrant.client().with_timeout(ANSWER);
        let mut drops = 0;
        for collection in client.collections().await.map_err(rest)? {
            let copies = client.collection_cluster(&collection).await.map_err(rest)?;
            for shard in sheds(&copies, settled) {
                if drops == DROPS {
                    return Ok(());
                }
                client
                    .drop_replica(&collection, shard, copies.peer_id, APPLY_SECS)
                    .await
                    .map_err(rest)?;
                drops += 1;
                tracing::info!(event = events::RECOVERY_SHED, collection, shard);
            }
        }
        tracing::info!(
            event = events::RECOVERY_REJOINED,
            generation = formed.generation.number
        );
        self.settle(formed)
    }
}

/// The shards whose copy here a settled member holds as well.
fn sheds(copies: &CollectionCluster, settled: &BTreeSet<PeerId>) -> Vec<u32> {
    let elsewhere = |shard: u32| -> BTreeSet<PeerId> {
        copies
            .remote_shards
            .iter()
            .filter(|remote| remote.shard_id == shard && remote.state == ReplicaState::Active)
            .map(|remote| PeerId(remote.peer_id))
            .collect()
    };
    copies
        .local_shards
        .iter()
        .filter(|local| local.state == ReplicaState::Active)
        .map(|local| local.shard_id)
        .filter(|shard| destruction::may_drop_own_copy(&elsewhere(*shard), settled).is_ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copies_that_a_settled_member_holds_are_dropped() {
        let copies: CollectionCluster = serde_json::from_value(serde_json::json!({
            "peer_id": 2,
            "shard_count": 4,
            "local_shards": [
                {"shard_id": 0, "points_count": 5, "state": "Active"},
                {"shard_id": 1, "points_count": 5, "state": "Active"},
                {"shard_id": 2, "points_count": 5, "state": "Active"},
                {"shard_id": 3, "points_count": 5, "state": "Partial"},
            ],
            "remote_shards": [
                {"shard_id": 0, "peer_id": 1, "state": "Active"},
                {"shard_id": 1, "peer_id": 1, "state": "Dead"},
                {"shard_id": 1, "peer_id": 3, "state": "Active"},
                {"shard_id": 3, "peer_id": 1, "state": "Active"},
            ],
            "shard_transfers": [],
        }))
        .unwrap();
        assert_eq!(sheds(&copies, &[PeerId(1)].into()), [0]);
        assert_eq!(sheds(&copies, &[PeerId(1), PeerId(3)].into()), [0, 1]);
        assert!(sheds(&copies, &BTreeSet::new()).is_empty());
    }
}
