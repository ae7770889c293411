//! Generated histories of writes, idle periods, backups, restores, deletions of backups and a lost shard, which end in a
//! total loss. The recovery must return at least the last state that the write log or a complete backup has had.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::backup::folder::RecordRead;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::millis;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Shipping;
use crate::clock;
use crate::qdrant::standins::{REST, directory};
use crate::sweep::case::COPY;
use crate::sweep::cluster::Cluster;
use crate::sweep::data::{NOTES, OTHER};
use crate::sweep::network::CONTROL;
use crate::sweep::reconcile::INTERVAL;
use crate::sweep::script::Script;

const HISTORIES: u64 = 24;
const STEPS: usize = 7;
const TENANTS: &str = "tenants";
/// The shard keys of [`TENANTS`]. That of shard 2 can be lost.
const KEYS: [(u32, &str); 2] = [(1, "kept"), (2, "losable")];

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Idle,
    Backup,
    /// The tasks cannot read [`NOTES`] meanwhile.
    IncompleteBackup,
    /// Replaces [`NOTES`] from the oldest backup.
    Replace,
    /// Restores it under another name.
    Copy,
    DeleteBackups,
    LoseShard,
    /// From now on the store takes backups, but no log.
    RefuseLog,
}

const WEIGHTED: [(Step, usize); 9] = [
    (Step::Write, 5),
    (Step::Idle, 1),
    (Step::Backup, 2),
    (Step::IncompleteBackup, 2),
    (Step::Replace, 2),
    (Step::Copy, 1),
    (Step::DeleteBackups, 3),
    (Step::LoseShard, 1),
    (Step::RefuseLog, 1),
];

/// The ids in each shard of each collection.
type State = BTreeMap<(&'static str, u32), BTreeSet<u64>>;

struct History<'a> {
    cluster: &'a Cluster,
    root: &'a Path,
    shipping: Option<Shipping>,
    state: State,
    /// The states from the last one that the store has had.
    acceptable: Vec<State>,
    /// What [`NOTES`] has in each backup that no one has asked to delete.
    backups: BTreeMap<BackupId, BTreeSet<u64>>,
    has_lost_shard: bool,
    last_id: u64,
}

impl<'a> History<'a> {
    async fn begin(cluster: &'a Cluster, root: &'a Path) -> Result<Self> {
        let shipping = Some(cluster.ship_log(root));
        let mut state = State::new();
        for (name, method) in [(NOTES, "auto"), (OTHER, "auto"), (TENANTS, "custom")] {
            let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": method, "shard_number": 1, "replication_factor": 3});
            let path = format!("/collections/{name}");
            cluster.qdrant(1, Method::PUT, &path, config).await?;
        }
        state.extend([NOTES, OTHER].map(|name| ((name, 0), BTreeSet::new())));
        for (shard, key) in KEYS {
            let path = format!("/collections/{TENANTS}/shards");
            let key = json!({"shard_key": key});
            cluster.qdrant(1, Method::PUT, &path, key).await?;
            state.insert((TENANTS, shard), BTreeSet::new());
        }
        sleep(INTERVAL).await;
        Ok(Self {
            cluster,
            root,
            shipping,
            state,
            acceptable: Vec::new(),
            backups: BTreeMap::new(),
            has_lost_shard: false,
            last_id: 0,
        })
    }

    async fn play(&mut self, step: Step) -> Result<()> {
        let script = &self.cluster.network.script;
        match step {
            Step::Write => self.write().await?,
            Step::Idle => sleep(Duration::from_secs(45)).await,
            Step::Backup => self.back_up(true).await?,
            Step::IncompleteBackup => {
                script.refuse(Some(format!("/collections/{NOTES}/shards/0/snapshot")));
                self.back_up(false).await?;
                script.refuse(None);
            }
            Step::Replace => {
                let how = json!({"replace": true, "keep_name": true});
                self.restore(NOTES, how).await?;
            }
            Step::Copy if self.state.contains_key(&(COPY, 0)) => {}
            Step::Copy => self.restore(COPY, json!({"as": COPY})).await?,
            Step::DeleteBackups => self.delete_backups().await?,
            Step::LoseShard if self.has_lost_shard => {}
            Step::LoseShard => {
                self.cluster.lose_shards(self.root, &[(TENANTS, 2)]).await?;
                self.has_lost_shard = true;
            }
            Step::RefuseLog => self.shipping = None,
        }
        // The tasks poll and ship meanwhile.
        sleep(2 * INTERVAL).await;
        if self.shipping.is_some() {
            self.acceptable.clear();
        }
        self.acceptable.push(self.state.clone());
        Ok(())
    }

    async fn write(&mut self) -> Result<()> {
        self.last_id += 1;
        for ((name, shard), ids) in &mut self.state {
            if self.has_lost_shard && *shard == 2 {
                continue;
            }
            let key = KEYS.iter().find(|(id, _)| id == shard).map(|(_, key)| key);
            let points =
                json!({"points": [{"id": self.last_id, "vector": [1.0]}], "shard_key": key});
            let path = format!("/collections/{name}/points?wait=true");
            self.cluster.qdrant(1, Method::PUT, &path, points).await?;
            ids.insert(self.last_id);
        }
        Ok(())
    }

    async fn ask(&self, method: Method, path: &str, body: Value) -> Result<()> {
        let (code, answer) = self.cluster.request((1, CONTROL), method, path, body).await;
        ensure!(code < 300, "{path} gets {code} {answer}");
        self.cluster.settle().await
    }

    async fn back_up(&mut self, has_notes: bool) -> Result<()> {
        self.ask(Method::POST, "/v1/backups", json!({"owner": "ann"}))
            .await?;
        let store = &self.cluster.tasks[0].store;
        let ids = store.list_backup_ids().await?;
        let backup = *ids.last().context("there is no backup")?;
        let RecordRead::Valid(manifest) = store.read_manifest(backup).await else {
            anyhow::bail!("backup {backup} has no manifest");
        };
        let whole = manifest.collections.iter().filter(|own| own.has_all_shards);
        let whole = Vec::from_iter(whole.map(|entry| entry.name.0.as_str()));
        ensure!(
            whole.contains(&NOTES) == has_notes,
            "backup {backup} has {whole:?}"
        );
        if has_notes {
            self.backups.insert(backup, self.state[&(NOTES, 0)].clone());
        }
        if whole.len() == manifest.collections.len() {
            self.acceptable.clear();
        }
        Ok(())
    }

    async fn restore(&mut self, name: &'static str, mut request: Value) -> Result<()> {
        let Some((backup, ids)) = self.backups.first_key_value() else {
            return Ok(());
        };
        request["owner"] = "ann".into();
        request["collection"] = NOTES.into();
        request["set"] = json!(backup);
        self.ask(Method::POST, "/v1/restores", request).await?;
        self.state.insert((name, 0), ids.clone());
        Ok(())
    }

    /// Asks to delete every backup, also the undo backups, the newest first.
    async fn delete_backups(&mut self) -> Result<()> {
        let task = &self.cluster.tasks[0];
        // A task whose log is behind reports that the log is due up to now.
        let now = clock::now_utc().map(millis);
        let due = if self.shipping.is_some() {
            Some(0)
        } else {
            now
        };
        (task.state).send_modify(|state| state.status.details.log_due = due);
        for backup in task.store.list_backup_ids().await?.into_iter().rev() {
            if task.store.deletion_reason(backup).await?.is_none() {
                let path = format!("/v1/catalog/{backup}?owner=ann");
                self.ask(Method::DELETE, &path, Value::Null).await?;
            }
        }
        self.backups.clear();
        Ok(())
    }
}

impl Cluster {
    async fn ids_of(&self, name: &str, shard: u32) -> Result<Option<BTreeSet<u64>>> {
        let path = format!("/collections/{name}");
        let (code, _) = self
            .request((1, REST), Method::GET, &path, Value::Null)
            .await;
        if code == 404 {
            return Ok(None);
        }
        let points = self.points_of(1, name, shard).await?;
        let ids = points.iter().filter_map(|point| point["id"].as_u64());
        Ok(Some(ids.collect()))
    }

    /// Recovers while the store has no room for a backup's data, until an alarm asks for that.
    async fn recover_in_full_store(&self) -> Result<()> {
        let leader = &self.tasks[0];
        let asks_for_room = || {
            let alarm = leader.state.borrow().status.restore.alarm.clone();
            alarm.is_some_and(|text| text.contains("the store has no room"))
        };
        self.until("the recovery or its alarm", || {
            !self.is_recovering(leader) || asks_for_room()
        })
        .await?;
        self.network.script.set_store_full(false);
        Ok(())
    }
}

fn run(steps: &[Step], is_store_full: bool) -> Result<()> {
    let root = directory();
    let acceptable = clock::simulated::run("2026-03-01T10:00:00Z".parse()?, async {
        let cluster = Cluster::start(root.path(), 1, Arc::default()).await;
        let mut history = History::begin(&cluster, root.path()).await?;
        for step in [Step::Write, Step::Backup, Step::Write].iter().chain(steps) {
            history.play(*step).await?;
        }
        anyhow::Ok(history.acceptable)
    })?;
    clock::simulated::run("2026-03-01T12:00:00Z".parse()?, async {
        let script = Arc::new(Script::default());
        script.set_store_full(is_store_full);
        let cluster = Cluster::start(root.path(), 2, script).await;
        cluster.recover_in_full_store().await?;
        cluster.settle().await?;
        for (name, shard) in acceptable.last().into_iter().flat_map(State::keys) {
            let served = cluster.ids_of(name, *shard).await?;
            let own = acceptable.iter().map(|state| state.get(&(*name, *shard)));
            let own = Vec::from_iter(own);
            ensure!(
                own.contains(&served.as_ref()),
                "shard {shard} of {name} has {served:?} instead of one of {own:?}"
            );
        }
        Ok(())
    })
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_total_loss_returns_what_the_store_has_had() {
    let choices = WEIGHTED
        .iter()
        .flat_map(|(step, weight)| vec![*step; *weight]);
    let choices = Vec::from_iter(choices);
    let histories = match std::env::var_os("SWEEP") {
        Some(_) => 10 * HISTORIES,
        None => HISTORIES,
    };
    let failures = (0..histories).filter_map(|seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(1..=STEPS);
        let steps = (0..count).map(|_| choices[random.random_range(0..choices.len())]);
        let steps = Vec::from_iter(steps);
        let is_store_full = random.random_ratio(1, 6);
        let why = run(&steps, is_store_full).err()?;
        Some(format!("{steps:?}, full store {is_store_full}: {why:#}"))
    });
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "{failures:#?}");
}
