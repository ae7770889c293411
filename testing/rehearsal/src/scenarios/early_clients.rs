//! Checks what clients get during disaster recovery, when a load balancer with no ready target sends requests to all
//! tasks. Fails on a Qdrant without `patches/0012-closed-for-restore`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use serde_json::{Value, json};

use super::lose_everything::{quiet_setup, replace_all};
use super::prelude::*;
use crate::direct::{Direct, Weight};
use crate::http::refusal;
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "early-clients",
    about: "a client reaches every task during disaster recovery: it loses no write, and gets no wrong answer",
    cases: &[
        case!("writes", quiet_setup, writes),
        case!("reads", quiet_setup, reads),
    ],
};

const NAME: &str = "early";
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

async fn writes(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, first) = (Direct::new()?, world.leader()?);
    direct
        .create(&first.address.to_string(), NAME, WEIGHT, 1, 1)
        .await?;
    made(world).await?;
    let (mut acknowledged, mut refused) = (BTreeSet::new(), 0);
    let writes = async {
        for id in 0..u64::MAX {
            for task in world
                .ecs
                .running()
                .iter()
                .filter(|task| task.number != first.number)
            {
                match direct
                    .write(&task.address.to_string(), NAME, id, WEIGHT)
                    .await
                {
                    Ok(()) => _ = acknowledged.insert(id),
                    Err(why) => refused += usize::from(refusal(&why) == Some(503)),
                }
            }
            tokio::time::sleep(timing::AIM).await;
        }
    };
    tokio::select! {
        replaced = replace_all(world) => replaced?,
        () = writes => {}
    }
    let stored = direct
        .ids(&world.leader()?.address.to_string(), NAME)
        .await?;
    let lost = acknowledged.difference(&stored).count();
    let detail = format!(
        "{refused} writes were refused, {} acknowledged, {lost} of them lost",
        acknowledged.len()
    );
    world.step(&detail);
    match lost == 0 && refused > 0 && !acknowledged.is_empty() {
        true => Ok(()),
        false => Err(Failure::new("writes wait for the restore", detail)),
    }
}

async fn reads(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let direct = Direct::new()?;
    let host = world.leader()?.address.to_string();
    direct.create(&host, NAME, WEIGHT, 2, 1).await?;
    direct.fill(&[host], NAME, 0..1000, WEIGHT).await?;
    world.alias(NAME, "live").await?;
    made(world).await?;
    with_early_reads(world, replace_all(world)).await
}

const RULE: &str = "a client gets 503 or the right answer during a recovery";

/// The number of points under each name of a collection or an alias.
type Answer = BTreeMap<String, Value>;

/// Runs `recovery`, which must end with a cluster that serves, while a client asks every task. Each answer must be 503,
/// or the one that it gets afterwards. So no other client may write meanwhile.
pub(super) async fn with_early_reads(
    world: &World,
    recovery: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let direct = Direct::new()?;
    let mut answers = Vec::new();
    let asking = async {
        loop {
            for task in world.ecs.running() {
                match ask(&direct, &task).await {
                    Ok(answer) if !answers.contains(&answer) => answers.push(answer),
                    Err(why) if refusal(&why) == Some(404) => return why,
                    // The task has no Qdrant yet, or refuses the request.
                    _ => {}
                }
            }
            tokio::time::sleep(timing::LOOK).await;
        }
    };
    tokio::select! {
        recovered = recovery => recovered?,
        why = asking => return Err(Failure::new(RULE, format!("{why:#}"))),
    }
    let right = ask(&direct, &*world.leader()?).await?;
    match answers.iter().find(|answer| **answer != right) {
        Some(wrong) => Err(Failure::new(RULE, format!("{wrong:?}, and then {right:?}"))),
        None => Ok(()),
    }
}

async fn ask(direct: &Direct, task: &Task) -> anyhow::Result<Answer> {
    let host = task.address.to_string();
    let mut answer = Answer::new();
    for (list, field) in [("collections", "name"), ("aliases", "alias_name")] {
        let listed = direct.get(&host, &format!("/{list}")).await?;
        let entries = listed.get(list).and_then(Value::as_array);
        let entries = entries.with_context(|| format!("the response has no {list}"))?;
        let names = entries
            .iter()
            .filter_map(|entry| entry.get(field)?.as_str());
        for name in names.filter(|name| !qdrant_api::is_canary(name)) {
            let path = format!("/collections/{name}/points/count");
            let count = direct.post(&host, &path, &json!({"exact": true})).await?;
            answer.insert(name.to_owned(), count);
        }
    }
    Ok(answer)
}
