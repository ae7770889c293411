//! `--reinit`: restarts a peer outside its old cluster. Without a bootstrap peer it keeps the replicated state and
//! becomes the only voter. With one, it keeps its id and points and takes the state from that peer (upstream
//! consensus/persistent.rs:142-176, consensus.rs:288-330, migrations/single_to_cluster.rs).

use std::collections::BTreeMap;

use serde_json::json;

use super::disk::{ConfState, Disk, HardState, Persistent};
use super::model::{Collection, Effect, Model, Op, ReplicaState};
use super::raft::message::{Entry, Payload};
use super::serve::Fatal;
use super::settings::Settings;

/// Rewrites the on-disk Raft state as `--reinit` does.
pub(crate) fn reinit(
    settings: &Settings,
    disk: &mut Disk,
    state: &mut Persistent,
) -> Result<(), Fatal> {
    let log = disk.load_log().map_err(Fatal::panic)?;
    let held = disk.load_held().map_err(Fatal::panic)?;
    let model = replay(&log, held, state);
    if settings.bootstrap.is_some() {
        join_anew(disk, &log, model, state)?;
    } else {
        alone(settings, disk, &log, model, state)?;
    }
    disk.save(state).map_err(Fatal::panic)
}

/// Rebuilds the state that had been applied when the process exited.
fn replay(log: &[Entry], held: BTreeMap<String, Collection>, state: &Persistent) -> Model {
    let id = state.this_peer_id;
    let mut model = Model {
        peers: state.peer_address_by_id.clone(),
        collections: held,
        ..Model::default()
    };
    for Entry { payload, .. } in log.iter().take(state.applied() as usize) {
        match payload {
            // An entry that was rejected originally is rejected again.
            Payload::Op(op) => drop(model.apply(op, id)),
            Payload::Conf(change) => drop(model.apply_conf(change, id)),
            _ => {}
        }
    }
    model
}

/// Reinitializes the peer as the only voter. Log indices are not reset; committed but unapplied entries are discarded.
fn alone(
    settings: &Settings,
    disk: &mut Disk,
    log: &[Entry],
    mut model: Model,
    state: &mut Persistent,
) -> Result<(), Fatal> {
    let id = state.this_peer_id;
    let uri = settings.uri.as_ref();
    let uri = uri.ok_or_else(|| Fatal::panic("First peer should specify its uri."))?;
    model.peers = BTreeMap::from([(id, uri.to_string())]);
    state.peer_address_by_id.clone_from(&model.peers);
    state.first_voter = Some(id);
    state.state.conf_state = ConfState {
        voters: vec![id],
        ..ConfState::default()
    };
    let applied = state.applied();
    state.state.hard_state.vote = id;
    state.state.hard_state.commit = applied;
    state.apply_progress_queue = json!([applied + 1, applied]);
    // Qdrant compacts its log, so that joining peers get a Raft snapshot. Here the last applied entry becomes that
    // snapshot.
    let mut cut: Vec<Entry> = log.iter().take(applied as usize).cloned().collect();
    for entry in &mut cut {
        entry.payload = Payload::Empty;
    }
    if let Some(last) = cut.last_mut() {
        last.payload = Payload::Op(Op::Restore(Box::new(model)));
    }
    disk.save_log(&cut, 1, log.len().max(1) as u64)
        .map_err(Fatal::panic)
}

fn join_anew(
    disk: &mut Disk,
    log: &[Entry],
    model: Model,
    state: &mut Persistent,
) -> Result<(), Fatal> {
    disk.save_held(&model.collections).map_err(Fatal::panic)?;
    disk.save_log(&[], 1, log.len().max(1) as u64)
        .map_err(Fatal::panic)?;
    *state = Persistent {
        latest_snapshot_meta: json!({"term": 0, "index": 0}),
        this_peer_id: state.this_peer_id,
        ..Persistent::default()
    };
    state.state.hard_state = HardState::default();
    Ok(())
}

impl Model {
    /// Replaces the whole state, as loading a Raft snapshot would. Local points are kept only if the same collection
    /// still lists this peer's replica. A listed replica that is missing locally is reported as Dead (upstream
    /// toc/collection_container.rs:137-292, replica_set/mod.rs:836-933).
    pub(super) fn restore(&mut self, new: &Self, me: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let held = |c: &Collection, shard_id: u32| c.replica(shard_id, me).is_some();
        for (name, old) in &self.collections {
            let same = new.collections.get(name).filter(|c| c.uuid == old.uuid);
            for shard_id in old.shards.keys().filter(|id| held(old, **id)) {
                if !same.is_some_and(|c| held(c, *shard_id)) {
                    let (collection, shard_id) = (name.clone(), *shard_id);
                    effects.push(Effect::DropShard {
                        collection,
                        shard_id,
                    });
                }
            }
        }
        let gone = |name: &&String| !new.collections.contains_key(*name);
        for name in self.collections.keys().filter(gone) {
            let collection = name.clone();
            effects.push(Effect::RemoveFolder { collection });
        }
        for (name, collection) in &new.collections {
            let same = self.collections.get(name);
            let same = same.filter(|c| c.uuid == collection.uuid);
            for (shard_id, replicas) in &collection.shards {
                let empty = !same.is_some_and(|c| held(c, *shard_id));
                if empty && replicas.get(&me) == Some(&ReplicaState::Active) {
                    effects.push(Effect::ReportDead {
                        collection: name.clone(),
                        shard_id: *shard_id,
                    });
                }
            }
        }
        *self = new.clone();
        effects.push(Effect::OpenShards);
        effects
    }
}
