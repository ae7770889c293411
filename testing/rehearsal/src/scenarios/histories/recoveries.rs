//! Restores to a point in time, and recoveries from the end of all tasks. Each result must be a state of the model that
//! is no older than the cluster says.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{ManifestCollection, Pin, layout};
use planner::time::Utc;

use super::partial_loss::kill_some;
use super::player::Tally;
use crate::efs::Fault;
use crate::histories::application::Application;
use crate::histories::check::{self, unserved};
use crate::histories::model::Model;
use crate::histories::model::request::Request;
use crate::histories::step::{Ending, Via};
use crate::histories::timeline::{PastState, Timeline};
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::write_log;
use crate::world::backups;

const EXISTED: &str = "a recovery gives a state that existed";
const AT_THAT_TIME: &str = "a restore gives what a client saw at that time";
/// The name of every restored collection.
const COPY: &str = "restored";
/// What a recovery may lose without counting as short.
const USUAL_LOSS: SignedDuration = SignedDuration::from_secs(5);

#[derive(Default)]
pub(super) struct Recoveries {
    pub(super) timeline: Timeline,
    /// The times about which the log need not know anything, because the store or the cluster was away.
    blind: Vec<RangeInclusive<Timestamp>>,
    store_outage: Option<RangeInclusive<Timestamp>>,
}

/// From when the alarm says that writes are missing.
struct ReportedLoss {
    text: String,
    in_general: Timestamp,
    by_collection: BTreeMap<String, Timestamp>,
    /// The times of the backup of each collection to which the log has added nothing.
    unchanged: BTreeMap<String, RangeInclusive<Timestamp>>,
}

impl Recoveries {
    pub(super) fn break_store(&mut self, world: &World, fault: Fault, time: Duration) {
        self.mend_store(world);
        world.fault(
            &[],
            format!("the store has the fault {fault:?} for {time:?}"),
        );
        world.efs.set(fault);
        self.store_outage = Some(Timestamp::now()..=Timestamp::now() + time);
    }

    pub(super) fn is_outage_over(&self) -> bool {
        (self.store_outage.as_ref()).is_some_and(|it| *it.end() < Timestamp::now())
    }

    pub(super) fn mend_store(&mut self, world: &World) {
        if let Some(outage) = self.store_outage.take() {
            world.efs.set(Fault::None);
            self.blind
                .push(*outage.start()..=Timestamp::now() + USUAL_LOSS);
        }
    }

    pub(super) async fn restore(
        &self,
        application: &Application<'_>,
        name: &str,
        seconds_ago: u32,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let world = application.world;
        let until = Timestamp::from_second(Timestamp::now().as_second() - i64::from(seconds_ago))
            .context("compute the time")?;
        if self.blind.iter().any(|times| times.contains(&until)) {
            return Ok(());
        }
        world.step(format!("Restoring {name} to {until}"));
        let time = until.to_string();
        let arguments = [
            "restore",
            "--collection",
            name,
            "--until",
            &time,
            "--as",
            COPY,
            "--wait",
        ];
        let meanings = |since| {
            let states = self.timeline.states(since, until, None);
            let meaning =
                |state: &PastState| state.model.schema.collection_named(name).map(str::to_owned);
            states.iter().map(meaning).collect::<BTreeSet<_>>()
        };
        let bases = kept_backups(world)?;
        let said = match command(&*world.leader()?, &arguments)
            .await
            .map_err(|why| why.to_string())
        {
            Ok(said) => said,
            Err(why)
                if why.contains("no backup and log lead")
                    || (why.contains("no longer reaches")
                        && !bases.is_subset(&kept_backups(world)?)) =>
            {
                tally.short += 1;
                return Ok(());
            }
            Err(why)
                if (why.contains("no collection") || why.contains("goes back to"))
                    && meanings(until - USUAL_LOSS).contains(&None) =>
            {
                return Ok(());
            }
            Err(why) => return Err(Failure::new(AT_THAT_TIME, why)),
        };
        let reached = said
            .lines()
            .filter_map(|line| time_after(line, " reaches "))
            .min();
        let reached = reached.unwrap_or(until - USUAL_LOSS);
        let found = check::read_settled(world, &application.client, &|it| it == COPY).await?;
        let mut differences = Vec::new();
        // A name that meant nothing then stands for its present collection.
        let present = crate::lock(&application.history)
            .model()
            .schema
            .resolve(name)
            .to_owned();
        for original in meanings(reached) {
            let original = original.as_ref().unwrap_or(&present);
            let states = match unchanged_backup(world, original, reached)? {
                Some(times) => self.timeline.states_during(&times, reached, original),
                None => self.timeline.states(reached, until, Some(original)),
            };
            let Err(why) = found.find_among(COPY, original, &states) else {
                tally.restores += 1;
                tally.short += usize::from(self.has_changed(reached, until - USUAL_LOSS));
                return delete_copy(application).await;
            };
            differences.push(format!("against {original}: {why}"));
        }
        Err(Failure::new(
            AT_THAT_TIME,
            format!("{name} at {until}, {}\n{said}", differences.join("\n")),
        ))
    }

    fn has_changed(&self, from: Timestamp, to: Timestamp) -> bool {
        self.timeline
            .states(from, to, None)
            .iter()
            .any(|state| state.from > from)
    }

    /// Ends all tasks, and continues the history from what comes back.
    pub(super) async fn end_all(
        &mut self,
        application: &Application<'_>,
        ending: Ending,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let (world, ended) = (application.world, Timestamp::now());
        self.end_and_start(world, ending).await?;
        let loss = ReportedLoss::acknowledge(world, ended).await?;
        world.step(format!("Ended at {ended:.1}; {}", loss.text));
        delete_copy(application).await?;
        let failure = |why| {
            Failure::new(
                EXISTED,
                format!("{why}\n  the tasks ended at {ended}; {}", loss.text),
            )
        };
        let (layout, mut model) = (application.settled_layout().await?, Model::default());
        for name in layout.collections.keys() {
            let found = check::read_settled(world, &application.client, &|it| it == name).await?;
            let states = match loss.unchanged.get(name) {
                Some(backup) => self.timeline.states_during(backup, loss.since(name), name),
                None => self.timeline.states(loss.since(name), ended, Some(name)),
            };
            let collection = found
                .find_among(name, name, &states)
                .map_err(|why| failure(format!("{name}: {why}")))?;
            model.schema.collections.insert(name.clone(), collection);
            for replica in found.replicas {
                model
                    .points
                    .entry(replica.target)
                    .or_default()
                    .extend(replica.points);
            }
        }
        model.schema.aliases = layout.objects.aliases();
        let oldest = (loss.by_collection.values().copied()).fold(loss.in_general, Timestamp::min);
        let states = self.timeline.states(oldest, ended, None);
        let schemas = || states.iter().map(|state| &state.model.schema);
        let names = schemas()
            .chain([&model.schema])
            .flat_map(|it| it.collections.keys().chain(it.aliases.keys()));
        for name in BTreeSet::from_iter(names) {
            let meaning = model.schema.collection_named(name);
            let is_left_out = |it: &str| loss.text.contains(&format!("{it} is left out"));
            let mut earlier = schemas().map(|schema| schema.collection_named(name));
            if !earlier.any(|it| it == meaning || it.is_some_and(is_left_out)) {
                return Err(failure(format!("{name} means {meaning:?}")));
            }
        }
        tally.recoveries += 1;
        tally.short += usize::from(self.has_changed(oldest, ended - USUAL_LOSS));
        self.blind
            .push(loss.in_general..=Timestamp::now() + USUAL_LOSS / 2);
        self.timeline.found(model.clone(), ended);
        application.settle(model);
        Ok(())
    }

    async fn end_and_start(&mut self, world: &World, ending: Ending) -> Result<(), Failure> {
        if let Ending::SomeKilled(first, second) = ending {
            self.mend_store(world);
            return kill_some(world, [first, second]).await;
        }
        let tasks = world.ecs.running();
        world.fault(
            &Vec::from_iter(&tasks),
            format!("all tasks end: {ending:?}"),
        );
        let keeps_disks = matches!(ending, Ending::Restarted | Ending::RestartedTwice(_));
        if keeps_disks || ending == Ending::Stopped {
            self.mend_store(world);
        }
        if keeps_disks {
            write_log::stop_and_start(world).await?;
            if let Ending::RestartedTwice(millis) = ending {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                write_log::stop_and_start(world).await?;
            }
            return settled(world).await;
        }
        world.ecs.shut_all_zones();
        match ending {
            Ending::Stopped => world.ecs.scale(0),
            _ => world.kill_all(&tasks, "total loss").await?,
        }
        self.mend_store(world);
        let exited = || tasks.iter().all(|it| it.ended().is_some()).then_some(());
        world.aim("the tasks' exit", RESTORED, exited).await?;
        world.ecs.scale(world.size());
        match ending {
            Ending::KilledWithLag(objects) => remove_newest_objects(world, objects)?,
            Ending::KilledWithDamage(age) => {
                if let Some(object) = newest_objects(world)?.get(age) {
                    write_log::corrupt(object)?;
                }
            }
            Ending::KilledTwice => {
                let formed = world.efs.all_formed().len();
                world.ecs.open_all_zones();
                let has_formed = || (world.efs.all_formed().len() > formed).then_some(());
                world.aim("a new cluster", RESTORED, has_formed).await?;
                tokio::time::sleep(Duration::from_millis(world.draw(3000) as u64)).await;
                return Box::pin(self.end_and_start(world, Ending::Killed)).await;
            }
            _ => {}
        }
        write_log::recover(world).await
    }
}

impl ReportedLoss {
    /// Reads the pins from which the alarm takes its text, and removes them as an operator does.
    async fn acknowledge(world: &World, ended: Timestamp) -> Result<Self, Failure> {
        let (mut parts, mut unchanged) = (Vec::new(), BTreeMap::new());
        for backup in backups::all(world)? {
            if let Some(Pin { why, .. }) = backup.record(layout::PIN_FILE)? {
                parts.extend(why.split("; ").map(str::to_owned));
                let restored = backup
                    .manifest
                    .iter()
                    .filter(|_| why.contains("writes since"));
                for entry in restored.flat_map(|it| &it.collections) {
                    if let Some(reached) = backed_up_at(entry)?
                        && let Some(times) = unchanged_backup(world, &entry.name.0, reached)?
                    {
                        unchanged.insert(entry.name.0.clone(), times);
                    }
                }
                command(
                    &*world.leader()?,
                    &["backup", "unpin", &backup.id.to_string()],
                )
                .await?;
            }
        }
        let mut loss = Self {
            text: parts.join("; "),
            in_general: ended,
            by_collection: BTreeMap::new(),
            unchanged,
        };
        for part in &parts {
            let (name, time) = match part.split_once(" comes from backup ") {
                Some((name, _)) => (Some(name), time_after(part, " backup ")),
                None => (
                    part.split_once(" are missing in ").map(|it| it.1),
                    time_after(part, "writes since "),
                ),
            };
            let since = match name.filter(|name| !name.contains(' ')) {
                Some(name) => loss.by_collection.entry(name.to_owned()).or_insert(ended),
                None => &mut loss.in_general,
            };
            *since = time.map_or(*since, |time| time.min(*since));
        }
        Ok(loss)
    }

    fn since(&self, collection: &str) -> Timestamp {
        let own = self.by_collection.get(collection);
        own.map_or(self.in_general, |own| self.in_general.min(*own))
    }
}

fn kept_backups(world: &World) -> anyhow::Result<BTreeSet<BackupId>> {
    let kept = backups::all(world)?.into_iter().filter(|it| !it.tombstone);
    Ok(kept.map(|it| it.id).collect())
}

/// The times of the backup to which the log has added nothing, if a restore reaches only its first shard of `collection`.
fn unchanged_backup(
    world: &World,
    collection: &str,
    reached: Timestamp,
) -> anyhow::Result<Option<RangeInclusive<Timestamp>>> {
    let manifests = backups::all(world)?
        .into_iter()
        .filter_map(|it| it.manifest);
    for manifest in manifests {
        let mut entries = manifest.collections.iter();
        let entry = entries.find(|it| it.name.0 == collection);
        if entry.map(backed_up_at).transpose()?.flatten() == Some(reached) {
            let ended = timestamp(manifest.ended)? + SignedDuration::from_secs(1);
            return Ok(Some(timestamp(manifest.started)?..=ended));
        }
    }
    Ok(None)
}

/// When a backup has begun to read the collection's first shard, unless the log has added to it.
fn backed_up_at(entry: &ManifestCollection) -> anyhow::Result<Option<Timestamp>> {
    let files = entry.files.iter().filter(|it| !it.is_folded());
    files.map(|it| it.started).min().map(timestamp).transpose()
}

fn timestamp(time: Utc) -> anyhow::Result<Timestamp> {
    Ok(time.to_string().parse()?)
}

fn time_after(text: &str, words: &str) -> Option<Timestamp> {
    text.split_once(words)?
        .1
        .split([' ', ',', ';'])
        .next()?
        .parse()
        .ok()
}

async fn delete_copy(application: &Application<'_>) -> Result<(), Failure> {
    let request = Request::DeleteCollection(COPY.to_owned());
    application
        .deliver(&request, &Via::default())
        .await?
        .1
        .map_err(unserved)
}

/// The objects of the log, newest first.
fn newest_objects(world: &World) -> anyhow::Result<Vec<PathBuf>> {
    let mut objects = Vec::new();
    for path in write_log::sessions(world)?.concat() {
        objects.push((fs::metadata(&path)?.modified()?, path));
    }
    objects.sort();
    Ok(objects.into_iter().rev().map(|(_, path)| path).collect())
}

/// Objects arrive in a replica in any order, so these are a random half of the newest ones.
fn remove_newest_objects(world: &World, count: usize) -> anyhow::Result<()> {
    let newest = newest_objects(world)?.into_iter().take(2 * count);
    for path in newest.filter(|_| world.draw(2) == 0) {
        fs::remove_file(path)?;
    }
    Ok(())
}
