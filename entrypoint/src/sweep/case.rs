//! Runs one operation with one fault.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use axum::http::Method;
use futures::FutureExt as _;
use serde_json::{Value, json};

use super::check::{self, Told};
use super::cluster::{Cluster, until};
use super::data::{NOTES, OTHER, OTHER_STORE, Sources};
use super::log::Shipping;
use super::network::CONTROL;
use super::reconcile;
use super::script::{Call, Effect, Script, Stage};
use crate::clock;

/// How long a Qdrant hangs, and how long a pause lasts that no one ends.
pub(super) const OUTAGE: Duration = Duration::from_secs(40);
const DAY: Duration = Duration::from_secs(86_400);
pub(super) const COPY: &str = "copy";
pub(super) const SECOND_COPY: &str = "second";
pub(super) const HANG: &str = "a Qdrant hangs";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Backup,
    FinalBackup,
    DisasterRecovery,
    RestoreAs,
    RestoreDeleted,
    Switch,
    /// `--replace --alias`.
    Replace,
    KeepName,
    /// Of both collections.
    KeepAllNames,
    /// `--replace --alias --until`.
    ReplaceFromLog,
    /// `--put-back --until`.
    PutBack,
    /// `--replace --from`.
    KeepNameFromOtherStore,
    /// `--replace --alias --from`.
    ReplaceFromOtherStore,
    /// Of a snapshot with these shards.
    Upload(&'static [u32]),
    /// Several at once, one of which is repeated.
    Uploads,
    /// On an operator's request.
    LostShard,
    /// Of several collections, one with shard keys, and without a request.
    WholeLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Fail,
    FailRepeatedly,
    LoseAnswer,
    ChangeLeader,
    HangLeader,
    HangFollower,
    /// An operator cancels meanwhile. If that ends the restore, the next one is requested before the leader goes on.
    HangLeaderAndCancel,
    KillLeader,
    KillFollower,
    Cancel,
    Pause,
    PauseAndCancel,
    SecondRestore,
    SecondBackup,
    /// A client writes one of the points that are being put back.
    WriteADeletedPoint,
    StopAll,
    LoseAll,
    /// Of the collection that is being uploaded, before its name closes.
    ChangeASetting,
    /// Likewise.
    Recreate,
    /// A client writes to the collection if its upload has ended.
    WriteAndStopAll,
    CancelAndStopAll,
    CancelAndLoseAll,
    /// The tasks ship their log up to the moment of their loss.
    ShipAndLoseAll,
    /// The store has only backups, as when the write log is off.
    LoseAllWithoutLog,
    /// A backup of all collections, and a total loss as soon as that has ended.
    BackUpAndLoseAll,
}

impl Fault {
    fn effect(self) -> Effect {
        match self {
            Self::Fail => Effect::Fail,
            Self::FailRepeatedly => Effect::FailRepeatedly,
            Self::LoseAnswer => Effect::LoseAnswer,
            Self::ShipAndLoseAll => Effect::HoldAtItsPlace,
            _ => Effect::Hold,
        }
    }
}

pub(super) struct Case<'a> {
    pub operation: Operation,
    pub fault: Option<(Fault, &'a Call)>,
    /// A copy of the prepared disks and store.
    pub root: &'a Path,
    pub sources: Sources,
    pub script: Arc<Script>,
    pub told: Mutex<Told>,
}

/// The operation succeeded without making the call that was to meet the fault, so the case has tested nothing.
#[derive(Debug, thiserror::Error)]
#[error("the call was not made again")]
pub(super) struct FaultMissed;

/// Whether the tasks outlive a case's first generation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tasks {
    Running,
    Gone,
}

impl Case<'_> {
    /// Returns the calls of the operation.
    pub(super) fn run(&self) -> Result<Vec<Call>> {
        let generation = if self.operation == Operation::DisasterRecovery {
            2
        } else {
            1
        };
        let (tasks, calls) = clock::simulated::run("2026-03-01T11:00:00Z".parse()?, async {
            let cluster = Cluster::start(self.root, generation, Arc::clone(&self.script)).await;
            let tasks = match self.operation {
                Operation::LostShard => self.play_with_lost_shard(&cluster).await?,
                Operation::WholeLoss => {
                    cluster.prepare_whole_loss(self.root).await?;
                    self.play(&cluster).await?
                }
                _ => self.play(&cluster).await?,
            };
            let calls = self.script.end();
            if tasks == Tasks::Running {
                check::serving_cluster(&cluster, self).await?;
            }
            anyhow::Ok((tasks, calls))
        })?;
        if !self.has_log() {
            std::fs::remove_dir_all(self.root.join("store/log"))?;
        }
        if tasks == Tasks::Gone {
            clock::simulated::run("2026-03-01T12:00:00Z".parse()?, async {
                let cluster =
                    Cluster::start(self.root, generation + 1, Arc::clone(&self.script)).await;
                cluster.settle_with_early_client().await?;
                check::recovered_cluster(&cluster, self).await
            })?;
        }
        Ok(calls)
    }

    pub(super) fn has_log(&self) -> bool {
        !matches!(self.fault, Some((Fault::LoseAllWithoutLog, _)))
    }

    pub(super) fn ships_log(&self) -> bool {
        matches!(self.fault, Some((Fault::ShipAndLoseAll, _)))
    }

    async fn play_with_lost_shard(&self, cluster: &Cluster) -> Result<Tasks> {
        cluster.lose_shards(self.root, &[(NOTES, 0)]).await?;
        let mut play = self.play(cluster).boxed_local();
        tokio::select! {
            biased;
            tasks = &mut play => return tasks,
            () = cluster.mark_shard() => self.told.lock().unwrap().is_marked = true,
        }
        play.await
    }

    async fn play(&self, cluster: &Cluster) -> Result<Tasks> {
        let shipping = self.ships_log().then(|| cluster.ship_log(self.root));
        if self.operation == Operation::RestoreDeleted {
            cluster
                .qdrant(
                    1,
                    Method::DELETE,
                    &format!("/collections/{NOTES}"),
                    Value::Null,
                )
                .await?;
        }
        if self.operation == Operation::PutBack {
            cluster.delete_points().await?;
        }
        let upload = match self.operation {
            Operation::Upload(shards) => cluster.prepare_upload(shards).await?,
            Operation::Uploads => cluster.prepare_upload(&[0, 1]).await?,
            _ => Value::Null,
        };
        if shipping.is_some() {
            // A deletion in the same poll as the restore's beginning would pass for that restore's.
            tokio::time::sleep(reconcile::INTERVAL).await;
        }
        self.script.begin(
            self.fault
                .map(|(fault, call)| (call.clone(), fault.effect())),
        );
        let mut operation = self.operate(cluster, upload).boxed_local();
        let Some((fault, _)) = self.fault else {
            return operation.await;
        };
        let mut stage = self.script.stage.subscribe();
        tokio::select! {
            biased;
            _ = stage.wait_for(|stage| *stage == Stage::Reached) => {}
            ended = &mut operation => {
                if *self.script.stage.borrow() != Stage::Reached {
                    return ended.and(Err(FaultMissed.into()));
                }
                operation = self.after_end(cluster).boxed_local();
            }
        }
        match fault {
            Fault::LoseAll | Fault::ShipAndLoseAll | Fault::LoseAllWithoutLog => {
                shipping.iter().for_each(Shipping::catch_up);
                return Ok(Tasks::Gone);
            }
            Fault::StopAll => return Ok(self.stop(cluster).await),
            Fault::WriteAndStopAll => {
                cluster.write_after_the_upload().await;
                return Ok(self.stop(cluster).await);
            }
            Fault::CancelAndStopAll => {
                self.cancel(cluster).await;
                return Ok(self.stop(cluster).await);
            }
            Fault::CancelAndLoseAll => {
                self.cancel(cluster).await;
                return Ok(Tasks::Gone);
            }
            Fault::BackUpAndLoseAll => {
                self.back_up(cluster, 3).await;
                self.script.stage.send_replace(Stage::Released);
                until("the backup", reconcile::INTERVAL / 2, || {
                    !cluster.is_backing_up()
                })
                .await?;
                return Ok(Tasks::Gone);
            }
            _ => {}
        }
        let (tasks, ()) = tokio::join!(biased; operation, self.disturb(cluster, fault));
        if tasks? == Tasks::Gone {
            return Ok(Tasks::Gone);
        }
        cluster.settle().await.map(|()| Tasks::Running)
    }

    /// Stands for an operation that has ended with the chosen call.
    async fn after_end(&self, cluster: &Cluster) -> Result<Tasks> {
        match self.operation {
            Operation::FinalBackup => Ok(Tasks::Gone),
            _ => cluster.settle().await.map(|()| Tasks::Running),
        }
    }

    /// Requests the operation through a follower, and waits for its end.
    async fn operate(&self, cluster: &Cluster, upload: Value) -> Result<Tasks> {
        let restore = match self.operation {
            Operation::FinalBackup => return Ok(self.stop(cluster).await),
            Operation::DisasterRecovery => None,
            Operation::WholeLoss => {
                let is_cancelled = || self.told.lock().unwrap().is_cancelled;
                cluster.until_shards_are_back(is_cancelled).await?;
                None
            }
            Operation::Upload(_) => {
                self.upload(cluster, &upload).await?;
                None
            }
            Operation::Uploads => {
                self.upload_several(cluster, &upload).await?;
                None
            }
            Operation::Backup => {
                self.back_up(cluster, 2).await;
                None
            }
            Operation::RestoreAs => Some(json!({"collection": NOTES, "as": COPY})),
            Operation::LostShard => Some(json!({"collection": NOTES, "set": null})),
            Operation::RestoreDeleted => Some(json!({"collection": NOTES})),
            Operation::Switch => Some(json!({"collection": NOTES, "as": COPY, "switch": true})),
            Operation::Replace => {
                Some(json!({"collection": NOTES, "replace": true, "keep_name": false}))
            }
            Operation::KeepName => Some(json!({"collection": NOTES, "replace": true})),
            Operation::KeepAllNames => Some(json!({"replace": true, "keep_name": true})),
            Operation::ReplaceFromLog => Some(
                json!({"collection": NOTES, "replace": true, "keep_name": false, "until": self.sources.time}),
            ),
            Operation::PutBack => {
                Some(json!({"collection": NOTES, "put_back": true, "until": self.sources.time}))
            }
            Operation::KeepNameFromOtherStore | Operation::ReplaceFromOtherStore => {
                let from = self.root.join(OTHER_STORE);
                let keep_name = self.operation == Operation::KeepNameFromOtherStore;
                Some(
                    json!({"collection": NOTES, "replace": true, "keep_name": keep_name, "from": from}),
                )
            }
        };
        if let Some(request) = restore {
            self.restore(cluster, 2, request).await;
        }
        cluster.settle().await.map(|()| Tasks::Running)
    }

    async fn stop(&self, cluster: &Cluster) -> Tasks {
        let is_made = cluster.stop().await;
        self.told.lock().unwrap().has_final_backup = is_made;
        Tasks::Gone
    }

    /// Lets the event happen. Operators reach the other follower.
    async fn disturb(&self, cluster: &Cluster, fault: Fault) {
        let release = || self.script.stage.send_replace(Stage::Released);
        match fault {
            Fault::Fail
            | Fault::FailRepeatedly
            | Fault::LoseAnswer
            | Fault::StopAll
            | Fault::WriteAndStopAll
            | Fault::CancelAndStopAll
            | Fault::CancelAndLoseAll
            | Fault::LoseAll
            | Fault::ShipAndLoseAll
            | Fault::LoseAllWithoutLog
            | Fault::BackUpAndLoseAll => {}
            Fault::ChangeLeader => {
                cluster.tasks[2].qdrant.campaign();
                // The held call goes on in the new term.
                return;
            }
            Fault::KillLeader => cluster.kill(1),
            Fault::KillFollower => cluster.kill(3),
            Fault::HangLeader | Fault::HangFollower | Fault::HangLeaderAndCancel => {
                self.script.note(HANG.to_owned());
                cluster
                    .network
                    .hung
                    .send_replace(Some(if fault == Fault::HangFollower { 3 } else { 1 }));
                release();
                tokio::time::sleep(OUTAGE / 2).await;
                if fault == Fault::HangLeaderAndCancel {
                    self.cancel(cluster).await;
                }
                tokio::time::sleep(OUTAGE / 2).await;
                let has_ended = Cluster::job(&cluster.tasks[2]).is_some_and(|job| job.has_ended());
                if fault == Fault::HangLeaderAndCancel && has_ended {
                    self.restore(cluster, 3, json!({"collection": OTHER, "as": SECOND_COPY}))
                        .await;
                }
                cluster.network.hung.send_replace(None);
                // The leader finds a late write with its next poll.
                tokio::time::sleep(2 * reconcile::INTERVAL).await;
            }
            Fault::Cancel => drop(self.cancel(cluster).await),
            Fault::Pause => self.pause(cluster, OUTAGE).await,
            Fault::PauseAndCancel => {
                self.pause(cluster, DAY).await;
                if !self.cancel(cluster).await || self.operation == Operation::Uploads {
                    self.ask(cluster, 3, Method::DELETE, "/v1/pause", Value::Null)
                        .await;
                }
            }
            Fault::SecondRestore => {
                self.restore(cluster, 3, json!({"collection": OTHER, "as": SECOND_COPY}))
                    .await
            }
            Fault::SecondBackup => self.back_up(cluster, 3).await,
            Fault::ChangeASetting => cluster.change_a_setting().await,
            Fault::Recreate => cluster.recreate_halves().await,
            Fault::WriteADeletedPoint => cluster.write_a_deleted_point().await,
        }
        release();
    }

    /// Returns the answer if the request is accepted.
    async fn ask(
        &self,
        cluster: &Cluster,
        task: u8,
        method: Method,
        path: &str,
        body: Value,
    ) -> Option<Value> {
        let (code, answer) = cluster
            .request((task, CONTROL), method.clone(), path, body)
            .await;
        let reason = answer.as_str().unwrap_or_default();
        self.script.note(format!(
            "an operator's {method} {path} gets {code} {reason}"
        ));
        (code < 300).then_some(answer)
    }

    async fn restore(&self, cluster: &Cluster, task: u8, mut request: Value) {
        request["owner"] = "ann".into();
        if request.get("until").is_none() && request.get("set").is_none() {
            request["set"] = json!(self.sources.backup);
        }
        let answer = self
            .ask(cluster, task, Method::POST, "/v1/restores", request)
            .await;
        let job = answer.map(|mut it| serde_json::from_value(it["job"].take()).unwrap());
        self.told.lock().unwrap().restores.extend(job);
    }

    async fn back_up(&self, cluster: &Cluster, task: u8) {
        let answer = self
            .ask(
                cluster,
                task,
                Method::POST,
                "/v1/backups",
                json!({"owner": "ann"}),
            )
            .await;
        let request = answer.map(|it| serde_json::from_value(it).unwrap());
        self.told.lock().unwrap().backups.extend(request);
    }

    async fn cancel(&self, cluster: &Cluster) -> bool {
        let answer = self
            .ask(
                cluster,
                3,
                Method::DELETE,
                "/v1/restores",
                json!({"owner": "bob"}),
            )
            .await;
        self.told.lock().unwrap().is_cancelled = answer.is_some();
        answer.is_some()
    }

    async fn pause(&self, cluster: &Cluster, time: Duration) {
        let pause = json!({"owner": "bob", "reason": "a sweep", "seconds": time.as_secs()});
        let answer = self.ask(cluster, 3, Method::POST, "/v1/pause", pause).await;
        assert!(answer.is_some(), "the pause is refused");
    }
}
