//! The layout that each node reports: collections, replicas, aliases, indexes and named vectors.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::objects::Objects;
use crate::ecs::task::Task;
use crate::histories::wire::client::{Client, Error};
use crate::observe::copies::{self, Collection};
use crate::verdict::Failure;

pub(crate) const SAME: &str = "every node reports the same layout";
pub(crate) const REPLICATED: &str = "every shard has its Active replicas";
pub(crate) const APPLIED: &str = "every node applies the Raft log";
/// The replication factor of every collection, if there are as many tasks.
pub(crate) const REPLICAS: usize = 3;

#[derive(Debug, Clone, Default)]
pub(crate) struct Layout {
    pub(crate) node: String,
    pub(crate) peer: u64,
    commit: u64,
    pending: u64,
    pub(crate) collections: BTreeMap<String, Collection>,
    pub(crate) objects: Objects,
}

impl Layout {
    /// Reads the collections that `include` selects.
    pub(crate) async fn read(
        client: &Client,
        task: &Task,
        include: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Self, Error> {
        let invalid =
            |answer: &Value| Error::Failed(task.name(), format!("invalid answer {answer}"));
        let cluster = client.get(task, "/cluster").await?;
        let number = |path| {
            cluster
                .pointer(path)
                .and_then(Value::as_u64)
                .ok_or_else(|| invalid(&cluster))
        };
        let mut layout = Self {
            node: task.name(),
            peer: number("/peer_id")?,
            commit: number("/raft_info/commit")?,
            pending: number("/raft_info/pending_operations")?,
            ..Self::default()
        };
        let list = client.get(task, "/collections").await?;
        let names = rows(&list, "collections").filter_map(|row| row.get("name")?.as_str());
        let names: Vec<&str> = names.filter(|name| include(name)).collect();
        for name in names {
            let shards = client
                .get(task, &format!("/collections/{name}/cluster"))
                .await?;
            let shards = copies::collection(&shards).ok_or_else(|| invalid(&shards))?;
            let info = client.get(task, &format!("/collections/{name}")).await?;
            layout.objects.add_collection(name, &info, &shards);
            layout.collections.insert(name.into(), shards);
        }
        let aliases = client.get(task, "/aliases").await?;
        for row in rows(&aliases, "aliases") {
            let text = |field| {
                row.get(field)
                    .and_then(Value::as_str)
                    .ok_or_else(|| invalid(row))
            };
            let (alias, collection) = (text("alias_name")?, text("collection_name")?);
            if include(alias) {
                layout.objects.add_alias(alias, collection);
            }
        }
        Ok(layout)
    }

    /// The parts of the layout that all nodes must agree on.
    fn facts(&self, nodes: &BTreeMap<u64, &str>) -> BTreeMap<String, String> {
        let mut facts = self.objects.texts();
        for (name, collection) in &self.collections {
            for shard in collection.shards.keys() {
                facts.insert(
                    format!("shard {name}/{shard}"),
                    describe(collection, *shard, nodes),
                );
            }
        }
        facts
    }
}

fn rows<'a>(answer: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    answer
        .get(list)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

fn describe(collection: &Collection, shard: u32, nodes: &BTreeMap<u64, &str>) -> String {
    let node = |peer: &u64| {
        nodes
            .get(peer)
            .map_or_else(|| format!("peer {peer}"), |node| (*node).into())
    };
    let key = collection.keys.get(&shard).map(|key| format!("key {key}"));
    let replicas = collection.shards.get(&shard).into_iter().flatten();
    let replicas = replicas.map(|(peer, replica)| format!("{} {}", node(peer), replica.state));
    let transfers = collection
        .transfers
        .iter()
        .filter(|transfer| transfer.shard == shard);
    let transfers =
        transfers.map(|transfer| format!("{} → {}", node(&transfer.from), node(&transfer.to)));
    let parts: Vec<String> = key.into_iter().chain(replicas).chain(transfers).collect();
    parts.join(", ")
}

/// Checks that all nodes of a repaired cluster report the same healthy layout.
pub(crate) fn judge(layouts: &[Layout]) -> Result<(), Failure> {
    let nodes: BTreeMap<u64, &str> = layouts
        .iter()
        .map(|layout| (layout.peer, layout.node.as_str()))
        .collect();
    let commit = layouts.first().map(|layout| layout.commit);
    if layouts
        .iter()
        .any(|layout| layout.pending > 0 || Some(layout.commit) != commit)
    {
        let progress = layouts.iter().map(|layout| {
            format!(
                "\n  {}: commit {}, {} pending",
                layout.node, layout.commit, layout.pending
            )
        });
        return Err(Failure::new(APPLIED, progress.collect::<String>()));
    }
    let facts: Vec<_> = layouts.iter().map(|layout| layout.facts(&nodes)).collect();
    for subject in facts.iter().flat_map(BTreeMap::keys) {
        let values: BTreeSet<_> = facts.iter().map(|facts| facts.get(subject)).collect();
        if values.len() > 1 {
            let views = layouts.iter().zip(&facts).map(|(layout, facts)| {
                let value = facts.get(subject).map_or("absent", String::as_str);
                format!("\n  {} reports: {value}", layout.node)
            });
            return Err(Failure::new(
                SAME,
                format!("{subject}{}", views.collect::<String>()),
            ));
        }
    }
    for (name, collection) in layouts
        .iter()
        .take(1)
        .flat_map(|layout| &layout.collections)
    {
        for (shard, replicas) in &collection.shards {
            let healthy = replicas
                .iter()
                .all(|(peer, replica)| replica.active() && nodes.contains_key(peer));
            let moving = collection
                .transfers
                .iter()
                .any(|transfer| transfer.shard == *shard);
            if !healthy || moving || replicas.len() < REPLICAS.min(layouts.len()) {
                let detail = format!("{name}/{shard}: {}", describe(collection, *shard, &nodes));
                return Err(Failure::new(REPLICATED, detail));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::observe::copies::Copy;

    /// Builds a single-shard collection whose replicas on peers 1, 2, … have these states.
    pub(crate) fn collection(states: &[&str]) -> Collection {
        let replica = |state: &&str| Copy {
            state: (*state).into(),
            points: None,
        };
        Collection {
            shards: [(0, (1..).zip(states.iter().map(replica)).collect())].into(),
            ..Collection::default()
        }
    }

    fn objects(info: &Value) -> Objects {
        let mut objects = Objects::default();
        objects.add_collection("c", info, &Collection::default());
        objects
    }

    fn cluster(states: &[&str]) -> Vec<Layout> {
        let layout = |peer| Layout {
            node: format!("t{peer}"),
            peer,
            collections: [("c".into(), collection(states))].into(),
            objects: objects(&json!({})),
            ..Layout::default()
        };
        (1..=3).map(layout).collect()
    }

    fn violation(change: impl Fn(&mut Layout)) -> Failure {
        let mut layouts = cluster(&["Active"; 3]);
        assert_eq!(judge(&layouts), Ok(()));
        change(&mut layouts[2]);
        judge(&layouts).unwrap_err()
    }

    #[test]
    fn a_node_with_another_view_is_named() {
        let dead = violation(|layout| {
            layout
                .collections
                .insert("c".into(), collection(&["Active", "Dead", "Active"]));
        });
        assert_eq!(dead.invariant, SAME);
        assert!(
            dead.detail.contains("t3 reports: t1 Active, t2 Dead"),
            "{dead}"
        );
        assert_eq!(
            violation(|layout| layout.collections.clear()).invariant,
            SAME
        );
        for info in [
            json!({"payload_schema": {"extra": {"data_type": "integer"}}}),
            json!({"config": {"params": {"vectors": {"extra": {"size": 4}}}}}),
        ] {
            let schema = violation(|layout| layout.objects = objects(&info));
            assert!(
                schema.detail.contains("extra of c\n  t1 reports: absent"),
                "{schema}"
            );
        }
    }

    #[test]
    fn a_node_behind_the_log_is_a_violation() {
        assert_eq!(violation(|layout| layout.commit = 1).invariant, APPLIED);
        assert_eq!(violation(|layout| layout.pending = 1).invariant, APPLIED);
    }

    #[test]
    fn agreement_on_a_degraded_shard_is_a_violation() {
        // Too few replicas, an inactive replica, and a fourth replica on a peer that is not running must each fail.
        for states in [
            &["Active"; 2][..],
            &["Active", "Active", "Partial"],
            &["Active"; 4],
        ] {
            assert_eq!(judge(&cluster(states)).unwrap_err().invariant, REPLICATED);
        }
    }
}
