//! Checks that a user's own operations on shards, shard keys and snapshots leave every node with the same,
//! complete layout. Two of the operations break an unpatched Qdrant, which the stand-in imitates here.

use anyhow::Context;
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::prelude::*;
use super::repairing::{self, COLLECTION, USUAL, Wanted};
use crate::direct::Direct;
use crate::observe::ask;
use crate::observe::copies::Look;
use crate::world::repair::NewCollection;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "user-operations",
    about: "a user drops a replica or creates a shard key during a transfer, or recovers a snapshot",
    cases: &[
        Case {
            name: "drop-in-transfer",
            tier: Tier::Full,
            setup: |dry_run| {
                setup(dry_run);
                // Disable repairs: a replica move could replace the replica whose state the new task misreports, which
                // would hide the bug.
                dry_run
                    .env
                    .push(("ENTRYPOINT_REPAIR", "dry-run".to_owned()));
            },
            run: |world| Box::pin(drop_in_transfer(world)),
        },
        Case {
            name: "key-in-transfer",
            tier: Tier::Full,
            setup: |deadlock| {
                setup(deadlock);
                // Of the three Qdrants, one is frozen while another deadlocks.
                let alarms = [AlarmName::QuorumLost, AlarmName::DataCannotRun];
                deadlock.allowed.alarms.extend(alarms);
            },
            run: |world| Box::pin(key_in_transfer(world)),
        },
        Case {
            name: "recovery",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(recovery(world)),
        },
    ],
};

fn setup(setup: &mut Setup) {
    repairing::setup(setup);
    (setup.size, setup.at_least) = (3, 3);
    setup.env = vec![("STANDIN_UNPATCHED", "true".to_owned())];
    setup
        .allowed
        .events
        .extend(["qdrant.killed", "steward.paused", "heal.failed"]);
}

/// A cluster with a paused controller, in which the user works on [`COLLECTION`].
struct User<'w> {
    world: &'w World,
    direct: Direct,
    leader: Arc<Task>,
    /// The source of the user's transfers. Like `target`, it is a follower.
    source: Arc<Task>,
    target: Arc<Task>,
    since: f64,
}

impl<'w> User<'w> {
    async fn new(world: &'w World) -> Result<Self, Failure> {
        form(world).await?;
        world.repairing.unpromised(COLLECTION);
        let followers = <[_; 2]>::try_from(repairing::followers(world, &[])?);
        let [source, target] = followers.ok().context("find two followers")?;
        let user = Self {
            world,
            direct: Direct::new()?,
            leader: world.leader()?,
            source,
            target,
            since: world.timeline.now(),
        };
        ask::pause(&user.leader, true).await?;
        Ok(user)
    }

    async fn get(&self, task: &Task, path: &str) -> anyhow::Result<Value> {
        self.direct.get(&task.address.to_string(), path).await
    }

    async fn peer(&self, task: &Task) -> anyhow::Result<Value> {
        let cluster = self.get(task, "/cluster").await?;
        cluster.get("peer_id").cloned().context("no peer id")
    }

    async fn change(&self, change: Value) -> anyhow::Result<()> {
        let path = format!("/collections/{COLLECTION}/cluster");
        let host = self.leader.address.to_string();
        self.direct.post(&host, &path, &change).await.map(drop)
    }

    async fn drop_replica(&self, shard: u32, task: &Task) -> anyhow::Result<()> {
        let replica = json!({"shard_id": shard, "peer_id": self.peer(task).await?});
        self.change(json!({"drop_replica": replica})).await
    }

    async fn transfer(&self, shard: u32, from: &Task, to: &Task) -> anyhow::Result<Value> {
        let (from, to) = (self.peer(from).await?, self.peer(to).await?);
        let route = json!({"shard_id": shard, "method": "snapshot", "from_peer_id": from, "to_peer_id": to});
        Ok(json!({"replicate_shard": route}))
    }

    /// Runs `operation` while a transfer of `shard` waits for its frozen target.
    async fn during_transfer(
        &self,
        shard: u32,
        operation: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let transfer = self.transfer(shard, &self.source, &self.target).await?;
        let target = [Arc::clone(&self.target)];
        let world = self.world;
        world.signal_qdrants(&target, Signal::SIGSTOP, "the target of a transfer freezes");
        self.change(transfer).await?;
        operation.await?;
        world.signal_qdrants(&target, Signal::SIGCONT, "it resumes");
        Ok(())
    }

    /// Resumes the controller and waits until all nodes list all replicas as Active.
    async fn finish(&self) -> Result<(), Failure> {
        ask::pause(&self.leader, false).await?;
        let (world, what) = (self.world, "the user's operations");
        world.repaired(what, self.since, world.size()).await
    }
}

/// Checks that the task logged the bug that the stand-in simulates. Skipped for a real Qdrant, which may be patched.
fn noticed(world: &World, task: &Task, fault: &str) -> Result<(), Failure> {
    let log = std::fs::read_to_string(&task.log).context("read a task's log")?;
    match !world.qdrant.standin || log.contains(fault) {
        true => Ok(()),
        false => Err(Failure::new("the task notices the fault", fault)),
    }
}

async fn drop_in_transfer(world: &World) -> Result<(), Failure> {
    let user = User::new(world).await?;
    world.create(&user.leader, COLLECTION, USUAL).await?;
    user.drop_replica(0, &user.target).await?;
    let dropped = async { Ok(user.drop_replica(1, &user.source).await?) };
    user.during_transfer(0, dropped).await?;
    let back = user.transfer(1, &user.leader, &user.source).await?;
    user.change(back).await?;
    user.finish().await?;

    let members = world.size() + 1;
    world.ecs.scale(members);
    world.rest(members).await?;
    let newcomer = world.ecs.running().pop().context("find the new task")?;
    let wanted = world.repairing.wanted();
    let same = |look: &Look| crate::verdict::repaired::whole(look, &wanted);
    let what = "the new task lists all replicas as Active";
    world.until_copies(what, timing::REPAIRED, same).await?;
    noticed(world, &newcomer, "replica states differ from")
}

async fn key_in_transfer(world: &World) -> Result<(), Failure> {
    let user = User::new(world).await?;
    world.create_custom(&user.leader, COLLECTION, 3).await?;
    let (host, path) = (
        user.leader.address.to_string(),
        format!("/collections/{COLLECTION}/shards"),
    );
    let placement = [user.peer(&user.source).await?];
    let create = async |key: &str| {
        let key = json!({"shard_key": key, "placement": placement, "shards_number": 1, "replication_factor": 1});
        user.direct.put(&host, &path, &key).await
    };
    create("a").await?;
    let has_both = |look: &Look| {
        let all = look.live().filter_map(|node| node.collections.as_ref());
        let mut views = all.filter_map(|all| all.get(COLLECTION));
        let both = views.any(|collection| collection.shards.len() == 2);
        both.then_some(()).context("no node has both shard keys")
    };
    // The request can hang on the frozen node or on a deadlocked one, so poll for the shard key instead of awaiting the
    // response.
    let created = async {
        tokio::select! {
            Err(error) = create("b") => Err(error.into()),
            look = world.until_copies("a node has the second key", timing::REST, has_both) => look.map(drop),
        }
    };
    user.during_transfer(1, created).await?;
    let wanted = Wanted { shards: 2, ..USUAL };
    world.repairing.want(COLLECTION, wanted);
    user.finish().await?;
    noticed(world, &user.source, "stopped applying Raft entries")
}

/// The controller raises the replication factor only after a snapshot recovery has ended. In this case the recovery
/// ends with a failed download.
async fn recovery(world: &World) -> Result<(), Failure> {
    let user = User::new(world).await?;
    let single = NewCollection {
        asked: Some(Wanted { copies: 1, ..USUAL }),
        wanted: USUAL,
    };
    world.create(&user.leader, COLLECTION, single).await?;
    let server = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let address = server.local_addr().context("listen")?;
    let snapshot = json!({"location": format!("http://{address}/points.snapshot")});
    let host = user.source.address.to_string();
    let path = format!("/collections/{COLLECTION}/snapshots/recover");
    let recovered = user.direct.put(&host, &path, &snapshot);
    let hanging_download = async move {
        let _download = server.accept().await.context("accept the download")?;
        user_is_left_alone(world).await
    };
    let (recovered, left_alone) = tokio::join!(recovered, hanging_download);
    left_alone?;
    if let Ok(answer) = recovered {
        return Err(Failure::new("a download can fail", answer.to_string()));
    }
    user.finish().await
}

async fn user_is_left_alone(world: &World) -> Result<(), Failure> {
    let leader = world.leader()?;
    ask::pause(&leader, false).await?;
    if world.qdrant.has_patch("cluster-snapshots") {
        // The download touches no collection, so nothing waits for it.
        let since = world.timeline.now();
        return world
            .repaired("a download hangs", since, world.size())
            .await
            .map(drop);
    }
    let waits = || {
        let log = std::fs::read_to_string(&leader.log).ok()?;
        log.contains("is left alone").then_some(())
    };
    world
        .aim("the controller waits", timing::REST, waits)
        .await?;
    let path = format!("/collections/{COLLECTION}");
    let host = leader.address.to_string();
    let info = Direct::new()?.get(&host, &path).await?;
    match info.pointer("/config/params/replication_factor") {
        Some(factor) if factor == 1 => Ok(()),
        factor => Err(Failure::new(
            "the controller does not change a collection during a snapshot recovery",
            format!("its replication factor is {factor:?}"),
        )),
    }
}
