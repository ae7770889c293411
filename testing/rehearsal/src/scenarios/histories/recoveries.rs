//! Restores to a point in time, and recoveries from the end of all tasks. Each result must be a state of the model that
//! is no older than the cluster says, before the loss or after it, and no older than the store and the survivors allow.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupScope, BackupTrigger, ManifestCollection, Pin, layout};
use planner::time::Utc;

use super::disturbances::Replacement;
use super::endings::{end_and_start, until_back};
use super::held::{Held, USUAL_LOSS, has_write_log};
use super::older_file::OlderFile;
use super::partition::Partition;
use super::player::Tally;
use crate::efs::Fault;
use crate::histories::application::Application;
use crate::histories::check::{self, unserved};
use crate::histories::model::Model;
use crate::histories::model::request::Request;
use crate::histories::step::{Ending, Via};
use crate::histories::timeline::{PastState, Timeline};
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::write_log::times_logged;
use crate::world::{backups, uploads};

const EXISTED: &str = "a recovery gives the newest state that was held";
const AT_THAT_TIME: &str = "a restore gives what a client saw at that time";
/// The name of every restored collection.
const COPY: &str = "restored";

#[derive(Default)]
pub(super) struct Recoveries {
    pub(super) timeline: Timeline,
    /// The times about which the log need not know anything, because the store or the cluster was away.
    blind: Vec<RangeInclusive<Timestamp>>,
    store_outage: Option<RangeInclusive<Timestamp>>,
    /// The past times in which the store has failed, or a recovery has run.
    outages: Vec<RangeInclusive<Timestamp>>,
    pub(super) older_file: Option<OlderFile>,
    pub(super) partition: Option<Partition>,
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
            self.outages.push(*outage.start()..=Timestamp::now());
            self.blind
                .push(*outage.start()..=Timestamp::now() + USUAL_LOSS);
        }
    }

    /// Ends a partition that no loss has followed.
    pub(super) async fn heal(&mut self, world: &World) -> Result<(), Failure> {
        let Some(partition) = self.partition.take() else {
            return Ok(());
        };
        partition.heal(world);
        until_back(world).await
    }

    pub(super) async fn restore(
        &self,
        application: &Application<'_>,
        (name, seconds_ago): (&str, u32),
        replacements: &[Replacement],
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
        let ask = async |mode| {
            let arguments = [
                "restore",
                "--collection",
                name,
                "--until",
                &time,
                "--as",
                COPY,
                mode,
            ];
            let answer = command(&*world.leader()?, &arguments).await;
            Ok::<_, Failure>(answer.map_err(|why| why.to_string()))
        };
        let meanings = |since| {
            let states = self.timeline.states(since, until, None);
            let meaning =
                |state: &PastState| state.model.schema.collection_named(name).map(str::to_owned);
            states.iter().map(meaning).collect::<BTreeSet<_>>()
        };
        let bases = kept_backups(world)?;
        let mut answer = ask("--wait").await?;
        // The log may get a deletion only after the request was accepted. A new plan must then see it too.
        if (answer.as_ref()).is_err_and(|why| why.contains("no longer reaches"))
            && let Err(why) = ask("--dry-run").await?
            && why.contains("no collection")
        {
            world.step("The restore has failed after it was accepted");
            answer = Err(why);
        }
        let said = match answer {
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
            Err(why)
                if why.contains("no collection")
                    && let Some(upload) =
                        upload_around(until, replacements, &meanings(until - USUAL_LOSS)) =>
            {
                // The log may end in the middle of an upload, but it must not stay there.
                world.step(format!("An upload ran during {upload:.3?}: {why}"));
                let later = *upload.end() + USUAL_LOSS + SignedDuration::from_secs(1);
                let wait = later.duration_since(Timestamp::now());
                tokio::time::sleep(wait.max(SignedDuration::ZERO).unsigned_abs()).await;
                return Box::pin(self.restore(application, (name, 0), replacements, tally)).await;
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
            let logged = self.timeline.states(reached, until, Some(original));
            let mut outcome = found.find_among(COPY, original, &logged);
            // A backup of that second is only a candidate: the log may have reached the same second from another one.
            if let Some(times) = unchanged_backup(world, original, reached)? {
                let backed_up = self.timeline.states_during(&times, reached, original);
                outcome = outcome.or_else(|_| found.find_among(COPY, original, &backed_up));
            }
            let Err(why) = outcome else {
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

    /// Starts to upload the older file, and lets that run for `time`.
    async fn begin_upload(
        &mut self,
        application: &Application<'_>,
        time: Duration,
    ) -> Result<Option<impl Sized + use<>>, Failure> {
        let present = crate::lock(&application.history).model().clone();
        let older = self.older_file.take();
        let Some((after, older)) = older.and_then(|it| Some((it.applied_to(&present)?, it))) else {
            return Ok(None);
        };
        self.mend_store(application.world);
        self.timeline.may_become(after);
        let began = Timestamp::now();
        self.blind.push(began..=began + time);
        let upload = older.upload(application.world)?;
        tokio::time::sleep(time).await;
        Ok(Some(upload))
    }

    /// Ends tasks, and continues the history from what comes back. A Qdrant was down during the `crashes`.
    pub(super) async fn end_all(
        &mut self,
        application: &Application<'_>,
        (ending, crashes): (&Ending, &[RangeInclusive<Timestamp>]),
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let upload = match ending {
            Ending::KilledInUpload(millis) => {
                self.begin_upload(application, Duration::from_millis(*millis))
                    .await?
            }
            _ => None,
        };
        if self.partition.is_some() {
            // The store must then have the writes that the returning task lacks.
            tokio::time::sleep(USUAL_LOSS.unsigned_abs()).await;
        }
        let world = application.world;
        let shown = shown_restore_point(world).await?;
        let ended = Timestamp::now();
        let earlier_empty_starts = empty_starts(world);
        let backed_up = match has_write_log(world) {
            true => None,
            false => Some(newest_whole_backup(world)?.unwrap_or(Timestamp::UNIX_EPOCH)),
        };
        let remains = end_and_start(application, ending, self.partition.take()).await?;
        tally.uploads += usize::from(upload.is_some());
        self.mend_store(world);
        // An accepted upload outlasts the cluster.
        for upload in uploads::until_all_have_ended(world).await? {
            if let Some(why) = upload.end.and_then(|it| it.failure) {
                return Err(Failure::new("an accepted upload is restored", why));
            }
        }
        // No cluster can keep its word if the ending has damaged the store.
        let shown = shown.filter(|_| remains.log_cut_at.is_none());
        let mut held = Held::new(ended, remains, &[&self.outages, crashes].concat());
        // Without a write log, the store holds only what its newest backup has.
        held.in_store = backed_up.unwrap_or(held.in_store);
        held.in_store = held.in_store.max(shown.unwrap_or(Timestamp::MIN));
        self.outages.push(ended..=Timestamp::now());
        let mut loss = ReportedLoss::acknowledge(world, ended).await?;
        world.step(format!("Ended at {ended:.1}; {}", loss.text));
        delete_copy(application).await?;
        let (layout, mut model) = (application.settled_layout().await?, Model::default());
        // A cluster that starts empty has no backup to pin. It logs that everything is lost.
        if empty_starts(world) > earlier_empty_starts {
            loss.in_general = loss.in_general.min(held.in_store);
        }
        let failure = |why| Failure::new(EXISTED, format!("{why}\n  {held:?}; {}", loss.text));
        for name in layout.collections.keys() {
            let found = check::read_settled(world, &application.client, &|it| it == name).await?;
            let since = loss.since(name).max(held.of(name));
            let states = match loss.unchanged.get(name).filter(|it| *it.end() >= since) {
                Some(backup) => self.timeline.states_during(backup, since, name),
                // Each shard returns to the end of its own log.
                None => self.timeline.states_during(&(since..=ended), since, name),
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
        let oldest = oldest.max(held.in_store);
        let states = self.timeline.states(oldest, ended, None);
        let schemas = || states.iter().map(|state| &state.model.schema);
        let names = schemas()
            .chain([&model.schema])
            .flat_map(|it| it.collections.keys().chain(it.aliases.keys()));
        for name in BTreeSet::from_iter(names) {
            let meaning = model.schema.collection_named(name);
            if !schemas().any(|schema| schema.collection_named(name) == meaning) {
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
                    part.split_once(" may be missing in ").map(|it| it.1),
                    match part.starts_with("all writes") {
                        true => Some(Timestamp::UNIX_EPOCH),
                        false => time_after(part, "writes since "),
                    },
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

async fn shown_restore_point(world: &World) -> Result<Option<Timestamp>, Failure> {
    let status = command(&*world.leader()?, &["status"]).await?;
    let mut rows = status.lines().map(str::trim);
    let shown = rows.find_map(|row| row.strip_prefix("latest restore point"));
    let shown = shown.map(|time| time.trim().parse()).transpose();
    Ok(shown.context("parse the latest restore point")?)
}

/// Asks to delete the manual backup that is this many from the newest. The cluster may refuse, or do it later.
pub(super) async fn delete_backup(world: &World, age: usize) -> Result<(), Failure> {
    let kept = backups::all(world)?
        .into_iter()
        .filter(|own| !own.tombstone);
    let finished = kept.rev().filter_map(|backup| backup.manifest);
    let mut manual = finished.filter(|manifest| manifest.trigger == BackupTrigger::Manual);
    let Some(backup) = manual.nth(age).map(|manifest| manifest.backup.to_string()) else {
        return Ok(());
    };
    match command(&*world.leader()?, &["backup", "delete", &backup]).await {
        Ok(done) => world.step(done),
        Err(why) if why.to_string().contains("cannot delete backup") => world.step(why.to_string()),
        Err(why) => return Err(why.into()),
    }
    Ok(())
}

/// The times of the last upload to one of `collections` from whose middle the log's state at `time` may be.
fn upload_around<'a>(
    time: Timestamp,
    replacements: &'a [Replacement],
    collections: &BTreeSet<Option<String>>,
) -> Option<&'a RangeInclusive<Timestamp>> {
    let own = (replacements.iter()).filter(|it| collections.contains(&Some(it.collection.clone())));
    own.map(|it| &it.times)
        .rfind(|times| *times.start() <= time && time <= *times.end() + USUAL_LOSS)
}

/// How often the tasks have logged that a cluster without a backup is lost.
fn empty_starts(world: &World) -> usize {
    times_logged(world, "starting an empty cluster")
}

/// When the newest backup began that has all collections whole.
fn newest_whole_backup(world: &World) -> anyhow::Result<Option<Timestamp>> {
    let kept = backups::all(world)?.into_iter().filter(|it| !it.tombstone);
    let whole = kept.filter_map(|it| it.manifest).filter(|it| {
        it.scope == BackupScope::AllCollections && it.collections.iter().all(|it| it.has_all_shards)
    });
    whole.map(|it| it.started).max().map(timestamp).transpose()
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
