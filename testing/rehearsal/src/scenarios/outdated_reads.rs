//! Checks the reads of a node that Raft cannot confirm: they end if the others go on, and otherwise do not.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use planner::alarms::AlarmName;
use serde_json::{Value, json};
use tokio::process::Command;

use super::prelude::*;
use super::repairing::followers;
use crate::direct::{Direct, Weight};
use crate::ecs::cut::Cut;
use crate::ecs::task::Pause;
use crate::world::API_KEY;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "outdated-reads",
    about: "a node without a quorum serves reads only while no other node has gone on",
    cases: &[
        case!("follower-cut-off", setup, cut_off, false),
        case!("leader-cut-off", setup, cut_off, true),
        case!("others-frozen", with_breakable_store, others_frozen),
    ],
};

const NAME: &str = "notes";
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};
/// How outdated a read may be.
const BOUND: Duration = Duration::from_secs(10);

/// No task counts as dead or lost meanwhile, so that only the reads are under test.
fn setup(setup: &mut Setup) {
    (setup.size, setup.real) = (3, true);
    setup.patch = Some("fresh-reads");
    setup.programs = &["curl"];
    setup.breakable_network = true;
    // With any shorter one, a task must stay ready to keep its disk.
    setup.policy.grace = Duration::from_secs(i32::MAX.unsigned_abs().into());
    for timeout in ["ENTRYPOINT_DEAD_TIMEOUT", "ENTRYPOINT_LOSS_TIMEOUT"] {
        setup.env.push((timeout, "2m".to_owned()));
    }
    setup.allowed.alarms.push(AlarmName::CopiesMissing);
}

fn with_breakable_store(breakable: &mut Setup) {
    setup(breakable);
    breakable.breakable_store = true;
    breakable.allowed.events.push("store.lost");
    breakable.allowed.alarms.push(AlarmName::StoreFails);
}

/// Creates a collection with one point, and a replica on each task.
async fn begin(world: &World) -> Result<Direct, Failure> {
    form(world).await?;
    let direct = Direct::new()?;
    let host = world.leader()?.address.to_string();
    direct.create(&host, NAME, WEIGHT, 1, 3).await?;
    direct.write(&host, NAME, 0, WEIGHT).await?;
    world.rest(world.size()).await?;
    Ok(direct)
}

/// Sends a GET as a client on the task's side of a partition, and returns the status and the body.
async fn get_beside(task: &Task, port: u16, path: &str) -> anyhow::Result<(String, String)> {
    let output = Command::new("curl")
        .gid(task.group())
        .args(["--silent", "--noproxy", "*", "--max-time", "30"])
        .args(["--write-out", "\n%{http_code}", "--header"])
        .arg(format!("api-key: {API_KEY}"))
        .arg(format!("http://{}:{port}{path}", task.address))
        .output();
    let output = String::from_utf8(output.await.context("run curl")?.stdout)?;
    let (body, status) = output.rsplit_once('\n').context("curl prints no status")?;
    Ok((status.to_owned(), body.to_owned()))
}

async fn cut_off(world: &World, is_leader: bool) -> Result<(), Failure> {
    let direct = begin(world).await?;
    let leader = world.leader()?;
    let follower = world.any(&followers(world, &[])?)?;
    let (alone, other) = if is_leader {
        (leader, follower)
    } else {
        (follower, leader)
    };
    let partition = Cut::off(std::slice::from_ref(&alone), &world.network)?;
    world.fault(
        &[&alone],
        "partitioned from all other tasks, but not from the store",
    );
    let host = other.address.to_string();
    let write = async || direct.write(&host, NAME, 1, WEIGHT).await;
    world
        .eventually("the majority takes a write", write)
        .await?;

    let written_at = Instant::now();
    let path = format!("/collections/{NAME}/points/1");
    while written_at.elapsed() < BOUND * 2 {
        let outdated_by = written_at.elapsed();
        let (status, body) = get_beside(&alone, 6333, &path).await?;
        if outdated_by > BOUND && status != "503" {
            let detail = format!("{outdated_by:?} after the write: {status} {body}");
            return Err(Failure::new(
                "no read is outdated by more than 10 s",
                detail,
            ));
        }
        tokio::time::sleep(timing::ASK).await;
    }

    drop(partition);
    world.fault(&[&alone], "the partition heals");
    let has_caught_up = async || {
        let (status, body) = get_beside(&alone, 6333, &path).await?;
        Ok(match status.as_str() {
            "200" => Ok(()),
            "404" => Err(Failure::new(
                "a node that returns serves no outdated read",
                body,
            )),
            _ => anyhow::bail!("{status} {body}"),
        })
    };
    world
        .eventually("the node serves again", has_caught_up)
        .await??;
    world.rest(world.size()).await.map(drop)
}

/// The survivor of a quorum loss serves for longer than a confirmation by Raft lasts, but only with the store.
async fn others_frozen(world: &World) -> Result<(), Failure> {
    let direct = begin(world).await?;
    let survivor = world.any(&followers(world, &[])?)?;
    let mut others = world.ecs.running();
    others.retain(|task| task.number != survivor.number);
    others.iter().for_each(|task| task.pause(Pause::Whole));
    world.fault(&Vec::from_iter(&others), "frozen");

    let host = survivor.address.to_string();
    let path = format!("/collections/{NAME}/points/count");
    let count = async || direct.post(&host, &path, &json!({"exact": true})).await;
    let frozen_at = Instant::now();
    while frozen_at.elapsed() < BOUND * 2 {
        let count: anyhow::Result<Value> = count().await;
        if !count
            .as_ref()
            .is_ok_and(|count| *count == json!({"count": 1}))
        {
            let detail = format!("after {:?}: {count:?}", frozen_at.elapsed());
            return Err(Failure::new("a survivor serves reads", detail));
        }
        tokio::time::sleep(timing::ASK).await;
    }

    world.cut_off_from_store(&survivor, true)?;
    world.fault(&[&survivor], "lacks the store");
    let is_closed = async || {
        let refusal = count().await.err().context("it serves reads")?;
        ensure!(refusal.to_string().starts_with("503"), refusal);
        let (status, _) = get_beside(&survivor, 6336, "/readyz").await?;
        ensure!(status == "503", "it is ready");
        Ok(())
    };
    world
        .eventually("the survivor refuses clients", is_closed)
        .await?;

    world.cut_off_from_store(&survivor, false)?;
    others.iter().for_each(|task| task.resume());
    world.rest(world.size()).await.map(drop)
}
