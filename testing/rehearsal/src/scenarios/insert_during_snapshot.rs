//! Checks that a backup taken during inserts holds an exact prefix of the acknowledged writes.
//!
//! A single writer inserts consecutive ids, each after the previous one was acknowledged, so any gap in the restored
//! ids is a lost write.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::prelude::*;
use crate::direct::{Direct, Weight};
use crate::world::backups::{self, Backup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "insert-during-snapshot",
    about: "a backup taken during inserts has no gaps",
    cases: &[
        case!("backup", setup, backup_holds_a_prefix, false),
        case!("increment", setup, backup_holds_a_prefix, true),
    ],
};

/// The collection that is written to, and the one that its snapshot is restored into.
const COUNTED: &str = "counted";
const RESTORED: &str = "restored";
/// First id of the filler points that make a snapshot slow. The writer's ids start at 1.
const BALLAST: u64 = 1 << 40;
/// Qdrant's `flush_interval_sec` in this scenario.
const FLUSH: Duration = Duration::from_secs(1);
/// Number of writes before a snapshot, and again after it.
const AROUND: u64 = 300;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

fn setup(setup: &mut Setup) {
    setup.size = 1;
    setup.longest = Duration::from_secs(900);
    setup.env = vec![
        // The long interval makes a scheduled backup during the test unlikely.
        ("ENTRYPOINT_BACKUP_INTERVAL", "12h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "12h".to_owned()),
        (
            "QDRANT__STORAGE__OPTIMIZERS__FLUSH_INTERVAL_SEC",
            FLUSH.as_secs().to_string(),
        ),
    ];
    setup.usual_stop_timeout();
    // Writing gigabytes to the disk can make store operations time out.
    setup.allowed.events = vec!["set.missed", "store.lost"];
    setup.allowed.events.extend(super::uploads::EVENTS);
}

/// A single Qdrant and the client that inserts into it.
struct Workload {
    task: Arc<Task>,
    host: String,
    direct: Direct,
    weight: Weight,
    ballast: u64,
    acknowledged: Arc<AtomicU64>,
    stop: CancellationToken,
    writer: AbortOnDropHandle<Result<()>>,
}

async fn begin(world: &World) -> Result<Workload, Failure> {
    form(world).await?;
    let task = world.leader()?;
    let (host, direct) = (task.address.to_string(), Direct::new()?);
    // Write about 1.2 GB on a real Qdrant, so that the snapshot takes long enough to span several flushes.
    let (ballast, payload) = match world.standin {
        true => (500, 100),
        false => (60_000, 20_000),
    };
    let weight = Weight {
        dimensions: 4,
        payload,
    };
    direct.create(&host, COUNTED, weight, 1, 1).await?;
    let hosts = [host.clone()];
    let ids = BALLAST..BALLAST + ballast;
    direct.fill(&hosts, COUNTED, ids, weight).await?;
    world.step(format!("wrote {ballast} points of {payload} bytes"));
    let acknowledged = Arc::new(AtomicU64::new(0));
    let stop = CancellationToken::new();
    let small = Weight {
        payload: 0,
        ..weight
    };
    let (of, until, through) = (acknowledged.clone(), stop.clone(), direct.clone());
    let at = host.clone();
    let writer = tokio::spawn(async move {
        while !until.is_cancelled() {
            let next = of.load(Ordering::Acquire) + 1;
            through.write(&at, COUNTED, next, small).await?;
            of.store(next, Ordering::Release);
        }
        Ok(())
    });
    let workload = Workload {
        task,
        host,
        direct,
        weight,
        ballast,
        acknowledged,
        stop,
        writer: AbortOnDropHandle::new(writer),
    };
    workload.more(world).await?;
    Ok(workload)
}

impl Workload {
    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// Waits until [`AROUND`] more writes are acknowledged.
    async fn more(&self, world: &World) -> Result<(), Failure> {
        let enough = self.acknowledged() + AROUND;
        let done = || (self.acknowledged() >= enough || self.writer.is_finished()).then_some(());
        world
            .aim("more acknowledged writes", SNAPSHOT_TIMEOUT, done)
            .await
    }

    /// Stops the writer.
    async fn halt(self) -> Result<Self, Failure> {
        self.stop.cancel();
        let Self { writer, .. } = self;
        writer.await.context("wait for the writer")??;
        let idle = tokio::spawn(async { Ok(()) });
        Ok(Self {
            writer: AbortOnDropHandle::new(idle),
            ..self
        })
    }

    /// Waits until the restored collection has all filler points, then returns the writer's ids in it.
    async fn found(&self, world: &World) -> Result<BTreeSet<u64>, Failure> {
        let limit = Instant::now() + timing::REST;
        loop {
            let mut found = self.direct.ids(&self.host, RESTORED).await?;
            let ballast = found.split_off(&BALLAST).len() as u64;
            if ballast == self.ballast {
                return Ok(found);
            }
            if Instant::now() > limit {
                let detail = format!("{ballast} of {} points", self.ballast);
                return Err(Failure::new(
                    "the points written before the snapshot are restored",
                    detail,
                ));
            }
            world.check()?;
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
    }
}

async fn backup_holds_a_prefix(world: &World, increment: bool) -> Result<(), Failure> {
    let workload = begin(world).await?;
    if increment {
        made(world, &backups::ask(&workload.task, Some(COUNTED)).await?).await?;
        workload.more(world).await?;
    }
    let before = workload.acknowledged();
    let begun = Instant::now();
    let token = backups::ask(&workload.task, Some(COUNTED)).await?;
    let backup = made(world, &token).await?;
    let after = workload.acknowledged();
    let took = match increment {
        true => begun.elapsed().as_secs_f64(),
        false => backup_seconds(world, &backup)?,
    };
    workload.more(world).await?;
    let workload = workload.halt().await?;
    let (host, direct) = (&workload.host, &workload.direct);
    direct
        .create(host, RESTORED, workload.weight, 1, 1)
        .await
        .context("create the collection to restore into")?;
    for (path, sha256) in backup.files()? {
        let location = format!("http://{host}:6336/v1/backups/{}/{path}", backup.id);
        let recovered = direct.recover(host, RESTORED, 0, &location, sha256.as_deref());
        recovered.await.context("restore the backup")?;
    }
    let found = workload.found(world).await?;
    let held = is_prefix(&found, before, after + 1);
    let held =
        held.map_err(|why| Failure::new("a backup holds an exact prefix", format!("{why:#}")))?;
    world.step(format!(
        "the backup took {took:.1} s; {before} writes were acknowledged before, {after} at its end, \
         {} until now; the restored collection holds exactly the first {held}",
        workload.acknowledged()
    ));
    Ok(())
}

/// Returns the backup's duration in seconds. On a real Qdrant it must span two flushes.
fn backup_seconds(world: &World, backup: &Backup) -> Result<f64, Failure> {
    let took = backup.lasted()?;
    if !world.standin && took < 2 * FLUSH {
        let detail = format!(
            "it took {:.1} s; the flush interval is {} s",
            took.as_secs_f64(),
            1
        );
        return Err(Failure::new("the backup spans two flushes", detail));
    }
    Ok(took.as_secs_f64())
}

/// Waits until the backup with this request token has finished.
async fn made(world: &World, token: &str) -> Result<Backup, Failure> {
    let of = |backup: &Backup| backup.answers(token);
    let finished = || {
        let all = backups::all(world).ok()?;
        all.into_iter()
            .find(|backup| of(backup) && (backup.manifest.is_some() || backup.tombstone))
    };
    world
        .aim("an on-demand backup", SNAPSHOT_TIMEOUT, finished)
        .await
}

/// Returns the highest id, and the lower ids that are missing.
fn gaps(found: &BTreeSet<u64>) -> (u64, Vec<u64>) {
    let last = found.last().copied().unwrap_or(0);
    let missing = (1..=last).filter(|number| !found.contains(number));
    (last, missing.collect())
}

/// Checks that `found` is exactly `1..=n` for some `n` in `least..=most`, and returns `n`.
fn is_prefix(found: &BTreeSet<u64>, least: u64, most: u64) -> Result<u64> {
    let (last, missing) = gaps(found);
    if let (Some(first), Some(end)) = (missing.first(), missing.last()) {
        bail!(
            "of {last} ids, {} are missing, from {first} to {end}",
            missing.len()
        );
    }
    match (least..=most).contains(&last) {
        true => Ok(last),
        false => bail!("the highest id is {last}, which is not between {least} and {most}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_no_hole_and_the_right_length() {
        let first = |last: u64| (1..=last).collect::<BTreeSet<u64>>();
        assert_eq!(is_prefix(&first(7), 5, 9).unwrap(), 7);
        assert!(is_prefix(&first(4), 5, 9).is_err());
        assert!(is_prefix(&first(10), 5, 9).is_err());
        let mut holed = first(8);
        holed.remove(&3);
        let why = is_prefix(&holed, 5, 9).unwrap_err().to_string();
        assert!(why.contains("1 are missing, from 3 to 3"), "{why}");
        assert_eq!(gaps(&holed), (8, vec![3]));
        assert_eq!(is_prefix(&BTreeSet::new(), 0, 9).unwrap(), 0);
    }
}
