//! Plays one sequence of uploads and changes on a simulated cluster, and compares its end with the model.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use serde_json::{Value, json};

use super::model::{
    ALIAS, Acknowledged, Change, Collection, Fate, File, Priority, SPARE, State, TENANTS, Upload,
    possible_ends,
};
use super::{FILES, Step};
use crate::backup::describe_collection::describe_one;
use crate::clock;
use crate::qdrant::standins::{REST, directory};
use crate::sweep::cluster::{Cluster, until};
use crate::sweep::log::Shipping;
use crate::sweep::network::CONTROL;
use crate::sweep::reconcile;
use crate::sweep::script::Script;

const POLL: Duration = Duration::from_millis(50);

/// What the clients have been told.
#[derive(Default)]
struct History {
    uploads: Vec<Upload>,
    /// For each upload, the token in its receipt, and whether its client has left without the outcome.
    receipts: Vec<(Value, bool)>,
    changes: Vec<Acknowledged>,
    ended: usize,
    alias: Option<&'static str>,
}

struct Player<'a> {
    cluster: &'a Cluster,
    /// What Qdrant would tell its entrypoint about each file.
    files: BTreeMap<&'static str, Value>,
    history: History,
}

pub(super) fn play(steps: &[Step], script: &Arc<Script>) -> Result<()> {
    let root = directory();
    let (ends, found) = clock::simulated::run("2026-03-01T11:00:00Z".parse()?, async {
        let cluster = Cluster::start(root.path(), 1, Arc::clone(script)).await;
        let is_lost = matches!(steps.last(), Some(Step::LoseAll));
        let shipping = is_lost.then(|| cluster.ship_log(root.path()));
        let mut player = Player::prepare(&cluster).await?;
        let start = state_of(&cluster).await?;
        for (nth, step) in steps.iter().enumerate() {
            script.note(format!("{step:?}"));
            player.take(*step, nth).await?;
        }
        let ends = possible_ends(start, &player.history.uploads, &player.history.changes);
        shipping.iter().for_each(Shipping::catch_up);
        if matches!(steps.last(), Some(Step::StopAll | Step::LoseAll)) {
            return anyhow::Ok((ends, None));
        }
        cluster.settle().await?;
        Ok((ends, Some(state_of(&cluster).await?)))
    })?;
    let found = match found {
        Some(found) => found,
        None => clock::simulated::run("2026-03-01T12:00:00Z".parse()?, async {
            let cluster = Cluster::start(root.path(), 2, Arc::clone(script)).await;
            cluster.settle().await?;
            state_of(&cluster).await
        })?,
    };
    ensure!(
        ends.contains(&found),
        "the cluster has {found:?}, and not one of {ends:?}"
    );
    Ok(())
}

type Call = (Method, String, Value);

fn call(name: &str, change: Change, value: &str) -> Call {
    let (method, route, body) = match change {
        Change::Create => {
            let config = json!({
                "vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1,
                "replication_factor": 3, "metadata": {"setting": value},
            });
            (Method::PUT, "", config)
        }
        Change::Delete => (Method::DELETE, "", Value::Null),
        Change::AddKey(key) => (Method::PUT, "/shards", json!({"shard_key": key})),
        Change::DeleteKey(key) => (Method::POST, "/shards/delete", json!({"shard_key": key})),
        Change::Write(key) => {
            let point = json!({"id": 1, "vector": [1.0], "payload": {"value": value}});
            let points = json!({"points": [point], "shard_key": key});
            (Method::PUT, "/points?wait=true", points)
        }
        Change::Configure => (Method::PATCH, "", json!({"metadata": {"setting": value}})),
        Change::Index => {
            let index = json!({"field_name": value, "field_schema": "keyword"});
            (Method::PUT, "/index?wait=true", index)
        }
        Change::PointAliasTo(name) => return alias_call(ALIAS, name),
    };
    (method, format!("/collections/{name}{route}"), body)
}

fn alias_call(alias: &str, name: &str) -> Call {
    let action = json!({"create_alias": {"alias_name": alias, "collection_name": name}});
    let path = "/collections/aliases".to_owned();
    (Method::POST, path, json!({"actions": [action]}))
}

async fn send(cluster: &Cluster, (method, path, body): Call) -> Result<()> {
    cluster.qdrant(2, method, &path, body).await.map(drop)
}

/// Takes the snapshot of a collection that exists only for that.
async fn prepare_file(cluster: &Cluster, file: &File) -> Result<Value> {
    let name = file.name;
    let tenants = (file.keys.iter()).flat_map(|key| [Change::AddKey(key), Change::Write(key)]);
    for change in [Change::Create, Change::Index].into_iter().chain(tenants) {
        send(cluster, call(name, change, name)).await?;
    }
    let described = describe_one(&cluster.client_of(2), &name.into(), &[]).await?;
    let mut shards = Vec::new();
    for (shard, key) in &described.shard_keys {
        if file.held.iter().any(|held| json!(key) == *held) {
            cluster.keep_for_upload(name, name, shard.0).await?;
            shards.push(shard.0);
        }
    }
    send(cluster, call(name, Change::Delete, name)).await?;
    Ok(json!({
        "id": name, "fingerprint": name, "shards": shards, "age_ms": 0,
        "settings": {"config": described.config, "indexes": described.payload_indexes, "shard_keys": described.shard_keys},
        "caller": {"address": "192.0.2.1:1", "headers": []},
    }))
}

async fn state_of(cluster: &Cluster) -> Result<State> {
    let client = cluster.client_of(2);
    let mut state = State::default();
    for name in client.collections().await? {
        let described = describe_one(&client, &name.as_str().into(), &[]).await?;
        let mut tenants = BTreeMap::new();
        for (shard, key) in &described.shard_keys {
            let points = cluster.points_of(2, &name, shard.0).await?;
            for task in cluster.living() {
                let own = cluster.points_of(task.number, &name, shard.0).await?;
                ensure!(own == points, "the replicas of {key:?} in {name} differ");
            }
            let value = points.first().map(|point| text(&point["payload"]["value"]));
            tenants.insert(text(&json!(key))?, value.transpose()?);
        }
        let collection = Collection {
            tenants,
            setting: text(&described.config["metadata"]["setting"])?,
            indexes: described.payload_indexes.into_keys().collect(),
        };
        state.collections.insert(name, collection);
    }
    let mut aliases = client.aliases().await?.into_iter();
    let alias = aliases.find(|alias| alias.alias_name == ALIAS);
    state.alias = alias.map(|alias| alias.collection_name);
    Ok(state)
}

fn text(value: &Value) -> Result<String> {
    Ok(value.as_str().context("a value is missing")?.to_owned())
}

impl<'a> Player<'a> {
    async fn prepare(cluster: &'a Cluster) -> Result<Self> {
        let mut files = BTreeMap::new();
        for file in FILES {
            files.insert(file.name, prepare_file(cluster, file).await?);
        }
        for change in [Change::Create, Change::AddKey("z"), Change::Write("z")] {
            send(cluster, call(SPARE, change, SPARE)).await?;
        }
        Ok(Self {
            cluster,
            files,
            history: History::default(),
        })
    }

    async fn take(&mut self, step: Step, nth: usize) -> Result<()> {
        let cluster = self.cluster;
        let value = format!("step{nth}");
        match step {
            Step::Upload(file, priority) => {
                self.upload(TENANTS, (file, priority), true, nth).await?
            }
            Step::UploadAndLeave(file, priority) => {
                self.upload(TENANTS, (file, priority), false, nth).await?;
            }
            Step::UploadToAlias(file, priority) => {
                let name = self.history.alias.map_or(TENANTS, |_| ALIAS);
                self.upload(name, (file, priority), true, nth).await?;
            }
            Step::Client(change) => self.change(change, value).await?,
            Step::CreateBehindAlias => {
                let restored = format!("{TENANTS}-20260301T100000Z");
                send(cluster, call(&restored, Change::Create, &value)).await?;
                send(cluster, alias_call(TENANTS, &restored)).await?;
                self.note(Change::Create, value);
            }
            Step::Cancel => self.cancel().await,
            Step::UntilBegun => self.until_job(|_| true).await?,
            Step::UntilClosed => self.until_job(|is_closed| is_closed).await?,
            Step::UntilEnded => {
                cluster.settle().await?;
                self.history.ended = self.history.uploads.len();
            }
            Step::ChangeLeader => {
                let follower = cluster.tasks.iter().find(|task| !cluster.leads(task));
                follower.context("all tasks lead")?.qdrant.campaign();
                tokio::time::sleep(reconcile::INTERVAL).await;
            }
            Step::StopAll => ensure!(cluster.stop().await, "there is no final backup"),
            Step::LoseAll => {
                cluster.settle().await?;
                tokio::time::sleep(reconcile::INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Whether the running restore has closed a name; `None` if none is running.
    fn is_closed(&self) -> Option<bool> {
        let job = self.cluster.leader().and_then(Cluster::job);
        let running = job.filter(|job| !job.has_ended());
        running.map(|job| !job.closed.is_empty())
    }

    /// Also returns once no upload is left.
    async fn until_job(&self, is_far_enough: impl Fn(bool) -> bool) -> Result<()> {
        let have_ended = || (self.cluster.uploads().iter()).all(|upload| upload.end.is_some());
        let is_reached = || self.is_closed().is_some_and(&is_far_enough) || have_ended();
        until("the restore's progress", POLL, is_reached).await
    }

    /// A client that gets 503 for a closed name tries again, so this one waits.
    async fn change(&mut self, change: Change, value: String) -> Result<()> {
        until("the opening", POLL, || self.is_closed() != Some(true)).await?;
        let (method, path, body) = call(TENANTS, change, &value);
        let (code, answer) = self.cluster.request((2, REST), method, &path, body).await;
        if code == 200 && answer["result"] != false {
            self.note(change, value);
        }
        Ok(())
    }

    fn note(&mut self, change: Change, value: String) {
        let history = &mut self.history;
        history.alias = match change {
            Change::PointAliasTo(name) => Some(name),
            Change::Delete => history.alias.filter(|name| *name != TENANTS),
            _ => history.alias,
        };
        history.changes.push(Acknowledged {
            change,
            value,
            ended: history.ended,
            accepted: history.uploads.len(),
        });
    }

    /// The tasks receive the uploads in turn.
    async fn upload(
        &mut self,
        name: &str,
        (file, priority): (&'static File, Priority),
        is_answered: bool,
        nth: usize,
    ) -> Result<()> {
        let mut message = self.files[file.name].clone();
        message["collection"] = name.into();
        message["waits"] = (!is_answered).into();
        message["priority"] = match priority {
            Priority::Unset => Value::Null,
            Priority::Snapshot => "snapshot".into(),
            Priority::Replica => "replica".into(),
        };
        let task = self.cluster.tasks[nth % self.cluster.tasks.len()].number;
        let answer = self.cluster.tell(task, json!({"file": message})).await?;
        let (code, receipt) = answer.context("the receiver has died")?;
        let history = &mut self.history;
        let collection = history.alias.filter(|_| name == ALIAS).unwrap_or(TENANTS);
        let mut earlier = history.uploads.iter().zip(&history.receipts);
        let former = earlier.rfind(|(upload, _)| upload.collection == collection);
        let may_be_retry = former.is_some_and(|(upload, (_, is_unheard))| {
            *is_unheard && upload.file == file && upload.priority == priority
        });
        if code != 200 || receipt["queued"]["end"]["failure"].is_string() {
            let is_invalid = priority == Priority::Unset && file.held != file.keys;
            ensure!(is_invalid || may_be_retry, "the upload gets {code}");
            return Ok(());
        }
        history.uploads.push(Upload {
            collection: collection.to_owned(),
            file,
            priority,
            fate: if may_be_retry {
                Fate::Either
            } else {
                Fate::Restored
            },
        });
        let token = receipt["queued"]["token"].clone();
        history.receipts.push((token, !is_answered));
        Ok(())
    }

    async fn cancel(&mut self) {
        let body = json!({"owner": "bob", "collection": TENANTS});
        let request = (self.cluster).request((3, CONTROL), Method::DELETE, "/v1/restores", body);
        let (code, answer) = request.await;
        let waiting = answer["uploads"].as_array().into_iter().flatten();
        let mut cancelled = Vec::from_iter(waiting.map(|record| &record["id"]));
        cancelled.extend([&answer["token"], &answer["job"]["token"]]);
        let history = &mut self.history;
        let uploads = history.uploads.iter_mut().zip(&history.receipts);
        for (upload, (token, _)) in uploads.skip(history.ended) {
            match code {
                202 if token.is_string() && cancelled.contains(&token) => {
                    upload.fate = Fate::Cancelled;
                }
                202 | 404 => {}
                _ if upload.fate == Fate::Restored => upload.fate = Fate::Either,
                _ => {}
            }
        }
    }
}
