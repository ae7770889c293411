//! Remembers copies that lack something until they are made anew, also in Qdrant's key map for the
//! next controller.

use std::collections::BTreeMap;

use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use planner::repair::cluster_view::{ClusterView, Copy, CopyState};
use planner::repair::missing_writes::{self, ComparedCopies, MissingData};
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::qdrant::metadata::{MetadataError, MetadataKey};

/// Where they are on record, in Qdrant's key map.
const KEY: MetadataKey<Vec<Entry>> = MetadataKey::plain("entrypoint.incomplete");

/// What is known of them.
#[derive(Debug, Default)]
pub(crate) struct Incomplete {
    copies: BTreeMap<ShardRef, missing_writes::IncompleteCopies>,
    recorded: Vec<Entry>,
    /// The copies that we are having made.
    making: Vec<Making>,
}

/// A copy that is being made.
#[derive(Debug)]
struct Making {
    shard: ShardRef,
    to: PeerId,
    /// What its source lacks, and it will.
    lacks: Option<MissingData>,
}

/// One copy, as it is on record.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    shard: ShardRef,
    peer: PeerId,
    lacks: MissingData,
}

impl Incomplete {
    /// What those who led before us have left.
    ///
    /// # Errors
    /// Our Qdrant does not answer, or the record is not ours to read.
    pub(crate) async fn read(client: &Client) -> Result<Self, MetadataError> {
        let recorded: Vec<Entry> = KEY.read_or_default(client).await?;
        let mut copies: BTreeMap<_, missing_writes::IncompleteCopies> = BTreeMap::new();
        for entry in &recorded {
            let copies = copies.entry(entry.shard.clone()).or_default();
            copies.insert(entry.peer, entry.lacks);
        }
        Ok(Self {
            copies,
            recorded,
            making: Vec::new(),
        })
    }

    /// No copy is known to lack anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Takes in what the comparison found, and what has become of the copies.
    pub(crate) fn observe(
        &mut self,
        found: &BTreeMap<ShardRef, ComparedCopies>,
        view: &ClusterView,
    ) {
        for (shard, found) in found {
            let known = self.copies.entry(shard.clone()).or_default();
            *known = missing_writes::remember(known, found);
        }
        // Qdrant brings a Dead copy back from any Active one, without asking us.
        for (shard, copies) in &mut self.copies {
            let there = view.collection(&shard.collection);
            let transfers = there.into_iter().flat_map(|there| &there.transfers);
            for transfer in transfers.filter(|transfer| transfer.shard == shard.shard) {
                inherit(copies, transfer.from, transfer.to);
            }
            // That transfer can pass unseen. Revived from a replica that was being rewritten, it would outvote
            // the one replica that still has a client's write.
            if copies.values().any(|lack| *lack == MissingData::Unclear) {
                let replicas = view.shard(shard).into_iter().flat_map(|it| &it.copies);
                let dead = CopyState::parse("Dead");
                for (peer, _) in replicas.filter(|(_, replica)| replica.state == dead) {
                    copies.entry(*peer).or_insert(MissingData::Unclear);
                }
            }
        }
        for made in self.made(view) {
            let copies = self.copies.entry(made.shard).or_default();
            match made.lacks {
                Some(lack) => copies.insert(made.to, lack),
                None => copies.remove(&made.to),
            };
        }
        self.copies.retain(|shard, copies| {
            let there = match &view.collections {
                Observed::Unknown(_) => return true,
                Observed::Known(all) => all.get(&shard.collection),
            };
            copies.retain(|peer, _| match there {
                None => false,
                Some(Observed::Unknown(_)) => true,
                Some(Observed::Known(_)) => copy(view, shard, *peer).is_some(),
            });
            !copies.is_empty()
        });
    }

    /// The copies that we had made, once, when they have arrived.
    fn made(&mut self, view: &ClusterView) -> Vec<Making> {
        let under_way = |Making { shard, to, .. }: &mut Making| {
            view.collection(&shard.collection).is_none_or(|there| {
                let mut transfers = there.transfers.iter();
                transfers.any(|transfer| transfer.shard == shard.shard && transfer.to == *to)
            })
        };
        let over = self.making.extract_if(.., |making| !under_way(making));
        let arrived = |made: &Making| copy(view, &made.shard, made.to).is_some_and(Copy::is_active);
        over.filter(arrived).collect()
    }

    /// Qdrant was asked for this, whatever it answered. A copy lacks what its source lacks from now on, and not
    /// only when it has arrived: another controller may lead by then.
    pub(crate) fn asked(&mut self, action: &RepairAction) {
        if let Some((shard, from, to)) = action.transfer()
            && let Some(copies) = self.copies.get_mut(shard)
        {
            inherit(copies, from, to);
        }
    }

    /// Qdrant has agreed to this.
    pub(crate) fn begun(&mut self, action: &RepairAction) {
        if let Some((shard, from, to)) = action.transfer() {
            let copies = self.copies.get(shard);
            self.making.push(Making {
                shard: shard.clone(),
                to,
                lacks: copies.and_then(|copies| copies.get(&from)).copied(),
            });
        }
    }

    /// Shows them to whoever plans.
    pub(crate) fn mark(&self, view: &mut ClusterView) {
        let Observed::Known(all) = &mut view.collections else {
            return;
        };
        for (shard, copies) in &self.copies {
            let Some(Observed::Known(there)) = all.get_mut(&shard.collection) else {
                continue;
            };
            if let Some(there) = there.shards.get_mut(&shard.shard) {
                for (peer, copy) in &mut there.copies {
                    copy.lacks = copies.get(peer).copied();
                }
            }
        }
    }

    /// Leaves them to whoever leads next, when something has changed.
    ///
    /// # Errors
    /// Our Qdrant did not write it, or not in time.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), MetadataError> {
        let all = self.copies.iter().flat_map(|(shard, copies)| {
            copies.iter().map(move |(peer, lacks)| Entry {
                shard: shard.clone(),
                peer: *peer,
                lacks: *lacks,
            })
        });
        KEY.update(client, &mut self.recorded, all.collect()).await
    }
}

fn inherit(copies: &mut missing_writes::IncompleteCopies, from: PeerId, to: PeerId) {
    if let Some(lacks) = copies.get(&from).copied() {
        copies.entry(to).or_insert(lacks);
    }
}

fn copy<'a>(view: &'a ClusterView, shard: &ShardRef, peer: PeerId) -> Option<&'a Copy> {
    view.shard(shard)?.copies.get(&peer)
}

#[cfg(test)]
mod tests {
    use planner::names::{CollectionName, ShardId};

    use super::super::observe_cluster::tests::{surveyed, view};
    use super::*;
    use crate::api::control_port::tests::qdrant;

    type Found = BTreeMap<ShardRef, ComparedCopies>;

    fn shard() -> ShardRef {
        ShardRef {
            collection: CollectionName::from("c"),
            shard: ShardId(0),
        }
    }

    /// `c/0` has copies on the peers 1 and 2, the second in this state.
    fn seen(second: &str, transfers: &str) -> ClusterView {
        let there = surveyed(&format!(
            r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],
            "local_shards":[{{"shard_id":0,"points_count":1,"state":"Active"}}],
            "remote_shards":[{{"shard_id":0,"peer_id":2,"state":"{second}"}}]}}"#
        ));
        let there = (CollectionName::from("c"), Observed::Known(there));
        view(Observed::Known([there].into()))
    }

    fn lacks(known: &Incomplete) -> Option<MissingData> {
        let mut view = seen("Active", "");
        known.mark(&mut view);
        copy(&view, &shard(), PeerId(2))?.lacks
    }

    fn found() -> Found {
        [(shard(), [(PeerId(2), Some(MissingData::Writes))].into())].into()
    }

    fn made() -> RepairAction {
        let (shard, from, to) = (shard(), PeerId(1), PeerId(2));
        RepairAction::Replicate { shard, from, to }
    }

    #[test]
    fn a_copy_of_an_incomplete_one_is_marked_before_it_arrives() {
        let mut known = Incomplete::default();
        let source = [(shard(), [(PeerId(1), Some(MissingData::Writes))].into())];
        known.observe(&source.into(), &seen("Dead", ""));
        known.asked(&made());
        known.observe(&Found::new(), &seen("Partial", ""));
        assert_eq!(lacks(&known), Some(MissingData::Writes));
    }

    #[test]
    fn so_is_one_that_qdrant_makes_by_itself() {
        let mut known = Incomplete::default();
        let source = [(shard(), [(PeerId(1), Some(MissingData::Writes))].into())];
        known.observe(&source.into(), &seen("Dead", ""));
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        known.observe(&Found::new(), &seen("Recovery", transfer));
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::Writes));
    }

    #[test]
    fn a_replica_that_is_revived_unseen_beside_a_rewrite_does_not_vote() {
        let mut known = Incomplete::default();
        let rewritten = [(shard(), [(PeerId(1), Some(MissingData::Unclear))].into())];
        known.observe(&rewritten.into(), &seen("Dead", ""));
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::Unclear));
    }

    #[test]
    fn a_copy_is_incomplete_until_it_was_made_anew() {
        let mut known = Incomplete::default();
        known.observe(&found(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::Writes));
        // Later writes hide what is missing.
        known.observe(
            &[(shard(), ComparedCopies::new())].into(),
            &seen("Active", ""),
        );
        assert_eq!(lacks(&known), Some(MissingData::Writes));
        known.begun(&made());
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        known.observe(&Found::new(), &seen("Recovery", transfer));
        assert_eq!(lacks(&known), Some(MissingData::Writes));
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), None);
    }

    #[test]
    fn a_copy_lacks_what_its_source_lacks() {
        let mut known = Incomplete::default();
        let first = [(shard(), [(PeerId(1), Some(MissingData::Points))].into())].into();
        known.observe(&first, &seen("Active", ""));
        known.begun(&made());
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::Points));
    }

    #[test]
    fn a_transfer_that_failed_has_mended_nothing() {
        let mut known = Incomplete::default();
        known.observe(&found(), &seen("Active", ""));
        known.begun(&made());
        known.observe(&Found::new(), &seen("Dead", ""));
        // Qdrant brings it back by itself, with what it can see to be missing.
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::Writes));
    }

    #[test]
    fn a_copy_that_is_no_more_is_forgotten_and_one_that_was_not_read_is_not() {
        let mut known = Incomplete::default();
        known.observe(&found(), &seen("Active", ""));
        known.observe(
            &Found::new(),
            &view(Observed::Unknown("it hangs".to_owned())),
        );
        assert_eq!(lacks(&known), Some(MissingData::Writes));
        known.observe(&Found::new(), &view(Observed::Known(BTreeMap::new())));
        assert_eq!(lacks(&known), None);
    }

    #[tokio::test]
    async fn the_next_leader_knows_it_too() {
        let (client, keys) = qdrant().await;
        let mut known = Incomplete::read(&client).await.unwrap();
        known.write(&client).await.unwrap();
        assert!(keys.lock().unwrap().is_empty(), "nothing has changed");
        known.observe(&found(), &seen("Active", ""));
        known.write(&client).await.unwrap();
        let next = Incomplete::read(&client).await.unwrap();
        assert_eq!(lacks(&next), Some(MissingData::Writes));
        let record = keys.lock().unwrap().get(KEY.name).cloned().unwrap();
        let entry =
            serde_json::json!({"collection": "c", "shard": 0, "peer": 2, "lacks": "writes"});
        assert_eq!(record, serde_json::json!([entry]));
    }
}
