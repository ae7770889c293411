//! Answers a read that names a `consistency` with the whole answer of one replica: the one that is closest to the others.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use futures::future::BoxFuture;
use segment::data_types::facets::FacetResponse;
use segment::types::{Payload, ScoredPoint};
use shard::retrieve::record_internal::RecordInternal;

use crate::operations::consistency_params::{ReadConsistency, ReadConsistencyType};
use crate::operations::routing::RoutingToken;
use crate::operations::types::{CollectionResult, CountResult};
use crate::shards::replica_set::ShardReplicaSet;
use crate::shards::shard::PeerId;
use crate::shards::shard_trait::ShardOperation;

/// A replica can be gone before this node has applied the Raft entry that says so. A failed read waits this long for it.
const LAG: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
const ATTEMPTS: usize = 3;

/// Takes the place of Qdrant's trait in the bounds of a read.
pub trait Resolve: crate::shards::resolve::Resolve + Answer {}

impl<T: crate::shards::resolve::Resolve + Answer> Resolve for T {}

/// What one replica has answered.
pub trait Answer {
    fn hits(&self) -> usize;

    /// How many of its hits `other` does not have alike. Neither their order nor their scores count.
    fn hits_not_in(&self, other: &Self) -> usize;
}

impl ShardReplicaSet {
    /// Returns `None` if one replica is enough, or if there is no other that could answer.
    pub(super) async fn read_from_several<Res, F>(
        &self,
        read: &F,
        level: ReadConsistency,
        token: Option<RoutingToken>,
    ) -> Option<CollectionResult<Res>>
    where
        F: Fn(&(dyn ShardOperation + Send + Sync)) -> BoxFuture<'_, CollectionResult<Res>>,
        Res: Answer,
    {
        if level == ReadConsistency::default() {
            return None;
        }
        let mut attempt = 1;
        loop {
            let replicas = self.sorted_readable_peers();
            if required(level, replicas.len()) < 2 {
                return None;
            }
            let answer = self.ask_several(read, level, token, replicas.len()).await;
            let may_pass = attempt < ATTEMPTS && answer.as_ref().is_err_and(|error| error.is_transient());
            if !may_pass || !self.readable_peers_change_from(&replicas).await {
                return Some(answer);
            }
            attempt += 1;
        }
    }

    async fn ask_several<Res, F>(&self, read: &F, level: ReadConsistency, token: Option<RoutingToken>, replicas: usize) -> CollectionResult<Res>
    where
        F: Fn(&(dyn ShardOperation + Send + Sync)) -> BoxFuture<'_, CollectionResult<Res>>,
        Res: Answer,
    {
        let mut answers = self.execute_cluster_read_operation(read, required(level, replicas), token, None).await?;
        // Answers that agree are a majority, whatever the other replicas would say.
        let is_open = level == ReadConsistency::Type(ReadConsistencyType::Majority)
            && answers.len() < replicas
            && distance_to_all(&answers[0], &answers) > 0;
        if is_open {
            match self.execute_cluster_read_operation(read, replicas, token, None).await {
                Ok(of_all) => answers = of_all,
                Err(error) => log::debug!("A read is decided by the majority that has answered: {error}"),
            }
        }
        Ok(closest_to_all(answers))
    }

    fn sorted_readable_peers(&self) -> Vec<PeerId> {
        let mut peers = self.readable_shards();
        peers.sort_unstable();
        peers
    }

    async fn readable_peers_change_from(&self, before: &[PeerId]) -> bool {
        let changed = async {
            while self.sorted_readable_peers() == before {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(LAG, changed).await.is_ok()
    }
}

/// Only readable replicas count. Each has every acknowledged write, and one that is being built has no say yet.
fn required(level: ReadConsistency, readable: usize) -> usize {
    match level {
        ReadConsistency::Type(ReadConsistencyType::All) => readable,
        ReadConsistency::Type(ReadConsistencyType::Majority | ReadConsistencyType::Quorum) => readable / 2 + 1,
        ReadConsistency::Factor(factor) => factor.min(readable),
    }
}

fn distance_to_all<A: Answer>(answer: &A, all: &[A]) -> usize {
    let others = all.iter().filter(|other| !std::ptr::eq(*other, answer));
    others.map(|other| answer.hits_not_in(other) + other.hits_not_in(answer)).sum()
}

/// In a draw, a point that only some replicas have is from a write that has not been acknowledged.
fn closest_to_all<A: Answer>(mut answers: Vec<A>) -> A {
    let best = (0..answers.len()).min_by_key(|at| (distance_to_all(&answers[*at], &answers), answers[*at].hits()));
    answers.swap_remove(best.unwrap_or_default())
}

fn not_in<'a, T, K: Eq + Hash>(hits: &'a [T], others: &'a [T], key: impl Fn(&'a T) -> K, is_alike: impl Fn(&T, &T) -> bool) -> usize {
    let others: HashMap<K, &T> = others.iter().map(|hit| (key(hit), hit)).collect();
    hits.iter().filter(|hit| !others.get(&key(hit)).is_some_and(|other| is_alike(hit, other))).count()
}

/// An empty payload that has crossed the network is none.
fn fields(payload: &Option<Payload>) -> Option<&Payload> {
    payload.as_ref().filter(|it| !it.is_empty())
}

impl Answer for CountResult {
    fn hits(&self) -> usize {
        self.count
    }

    fn hits_not_in(&self, other: &Self) -> usize {
        self.count.saturating_sub(other.count)
    }
}

impl Answer for FacetResponse {
    fn hits(&self) -> usize {
        self.hits.len()
    }

    fn hits_not_in(&self, other: &Self) -> usize {
        not_in(&self.hits, &other.hits, |hit| &hit.value, |a, b| a.count == b.count)
    }
}

impl Answer for Vec<RecordInternal> {
    fn hits(&self) -> usize {
        self.len()
    }

    fn hits_not_in(&self, other: &Self) -> usize {
        not_in(self, other, |hit| hit.id, |a, b| a.vector == b.vector && fields(&a.payload) == fields(&b.payload))
    }
}

impl Answer for Vec<ScoredPoint> {
    fn hits(&self) -> usize {
        self.len()
    }

    fn hits_not_in(&self, other: &Self) -> usize {
        not_in(self, other, |hit| hit.id, |a, b| a.vector == b.vector && fields(&a.payload) == fields(&b.payload))
    }
}

/// A batch, or the prefetches of one query.
impl<A: Answer> Answer for Vec<A> {
    fn hits(&self) -> usize {
        self.iter().map(A::hits).sum()
    }

    fn hits_not_in(&self, other: &Self) -> usize {
        self.iter().zip(other).map(|(own, other)| own.hits_not_in(other)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(ids: &[u64], score: f32) -> Vec<ScoredPoint> {
        let hit = |id: &u64| ScoredPoint {
            id: (*id).into(),
            version: 0,
            score,
            payload: None,
            vector: None,
            shard_key: None,
            order_value: None,
        };
        ids.iter().map(hit).collect()
    }

    #[test]
    fn the_answer_is_the_whole_of_the_one_that_is_closest_to_the_others() {
        let cases: [(&[&[u64]], usize); 5] = [
            (&[&[1, 2], &[2, 1], &[1, 2]], 0),
            (&[&[1, 2], &[1, 3], &[1, 4]], 0),
            (&[&[1], &[1, 2], &[1, 2]], 1),
            (&[&[1, 2], &[1], &[1]], 1),
            (&[&[1, 2], &[1]], 1),
        ];
        for (answers, best) in cases {
            let scored = answers.iter().enumerate().map(|(at, ids)| answer(ids, at as f32));
            let chosen = closest_to_all(scored.collect());
            assert_eq!((chosen.len(), chosen[0].score), (answers[best].len(), best as f32), "{answers:?}");
        }
    }

    #[test]
    fn a_count_is_the_median() {
        let counts = [9, 1, 4].map(|count| CountResult { count });
        assert_eq!(closest_to_all(counts.into()).count, 4);
    }
}
