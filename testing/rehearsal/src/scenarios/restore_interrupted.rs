//! Checks that a new controller continues a restore, and loads no replica twice.

use planner::restore::request::RestoreRequest;

use super::lose_everything::{self, RESTORED};
use super::prelude::*;
use super::repairing::followers;
use super::restore_beside::{at_work, finished};
use crate::direct::{Direct, Weight};
use crate::efs::Fault;
use crate::observe::logs::Tails;
use crate::observe::sample::View;
use crate::world::backups::made;
use crate::world::restores;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-interrupted",
    about: "the controller dies during a restore, and the next one loads no replica twice",
    cases: &[
        Case {
            name: "resumed",
            tier: Tier::Full,
            setup: slow_store,
            run: |world| Box::pin(resumed(world, false)),
        },
        Case {
            name: "resumed-manual",
            tier: Tier::Full,
            setup: |replacing| {
                slow_store(replacing);
                replacing.allowed.events.push("restore.replaced");
            },
            run: |world| Box::pin(resumed(world, true)),
        },
    ],
};

/// Time limit for a restore from a slow store.
const LONGEST: Duration = Duration::from_secs(240);

fn slow_store(setup: &mut Setup) {
    lose_everything::quiet_setup(setup);
    (setup.size, setup.real, setup.breakable_store) = (3, false, true);
    setup.longest = LONGEST;
    setup
        .env
        .push(("ENTRYPOINT_BACKUP_VERIFY", "off".to_owned()));
    setup
        .allowed
        .events
        .extend(["restore.done", "peer.gone", "heal.failed", "set.not_lent"]);
}

/// The controller dies while replicas are being restored. The surviving tasks must not restore any replica twice.
async fn resumed(world: &World, manual: bool) -> Result<(), Failure> {
    const SHARDS: usize = 12;
    const POINTS: u64 = 240;
    let weight = Weight {
        dimensions: 4,
        payload: 0,
    };
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, "docs", weight, SHARDS, 3).await?;
    direct
        .upsert(&host, "docs", 0..POINTS, weight, "wait=true")
        .await?;
    made(world).await?;
    let ask = RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        collection: Some("docs".into()),
        replace_existing: true,
        keep_name: Some(false),
        ..RestoreRequest::default()
    };
    let job = match manual {
        true => Some(restores::ask(&*world.leader()?, &ask).await?),
        false => {
            world.kill_all(&world.ecs.running(), "total loss").await?;
            None
        }
    };
    at_work(world, &["Creating", "Placing", "Loading"]).await?;
    world.efs.set(Fault::Latency(Duration::from_millis(100)));
    let controller = at_work(world, &["Loading"]).await?;
    let survivors = followers(world, &[&controller])?;
    let count = |task: &Task, event: &str| {
        let lines = Tails::default().read(task.number, &task.log);
        lines.iter().filter(|line| line.event == event).count()
    };
    let begun = || {
        survivors
            .iter()
            .any(|task| count(task, "set.lent") > 0)
            .then_some(())
    };
    world
        .aim("the first replica is loaded", RESTORED, begun)
        .await?;
    world.kill(&controller, "replicas are being loaded").await?;
    world.efs.set(Fault::None);
    if count(&controller, "restore.collection") > 0 {
        return Err(Failure::new(
            "the controller dies during the restore",
            "it had finished",
        ));
    }
    match job {
        Some(job) => finished(world, &job).await?,
        None => {
            let ready = || {
                world
                    .observer
                    .latest()
                    .running()
                    .any(View::ready)
                    .then_some(())
            };
            world.aim("the restore", LONGEST, ready).await?;
        }
    }
    world.rest(3).await?;
    for task in &survivors {
        let found = (count(task, "set.lent"), count(task, "restore.cleared"));
        if found != (SHARDS, 0) {
            let found = format!(
                "task {} loaded {} of {SHARDS} replicas and deleted {} collections",
                task.number, found.0, found.1
            );
            return Err(Failure::new("each replica is loaded once", found));
        }
    }
    for task in world.ecs.running() {
        let found = direct.ids(&task.address.to_string(), "docs").await?;
        if found != (0..POINTS).collect() {
            return Err(Failure::new(
                "all points are restored",
                format!("{found:?}"),
            ));
        }
    }
    Ok(())
}
