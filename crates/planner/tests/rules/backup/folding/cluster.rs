//! Collections whose shards have one replica each, with the backups and the log that their tasks would store.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, BackupScope, BackupTrigger, RESTIC_BACKUP_RECORD_FORMAT,
};
use planner::records::write_log::{
    Block, Event, FORMAT, IDLE, Millis, ObjectHeader, Origin, Poll, second,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::model::START;
use crate::backup::sample;

const TICK: Millis = 10_000;
pub const QUARTER: Millis = 900_000;
const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Write,
    Idle,
    /// Each collection whose bit is set lacks a shard.
    Backup(u8),
    BackUpOne(usize),
    /// Three hours with such a backup in each.
    Hours(u8),
    /// Creates the collection, or else deletes it.
    Toggle(usize),
    /// The task is lost with its shards, which nothing restores.
    Lose(usize),
    /// An empty task joins, and has come furthest in Raft's log.
    Join,
    /// From now on the store takes backups, but no log.
    RefuseLog,
}

#[derive(Default)]
pub struct Shard {
    holder: usize,
    /// When each write was acknowledged. A state of the shard is a number of writes.
    pub writes: Vec<Millis>,
    /// How many of them the log has, once it has a stream.
    pub logged: Option<usize>,
}

pub struct Collection {
    pub uuid: String,
    pub created: Millis,
    pub shards: [Shard; 2],
}

#[derive(Default)]
struct Task {
    is_lost: bool,
    listed: BTreeSet<String>,
    last_recorded: Option<Millis>,
    objects: u64,
}

pub struct Cluster {
    random: StdRng,
    pub now: Millis,
    raft: u64,
    tasks: Vec<Task>,
    pub is_log_refused: bool,
    pub collections: BTreeMap<CollectionName, Collection>,
    /// In the order of their writing, each with its session and number. A block leads from the state in its checksum to
    /// that in its offset.
    pub objects: Vec<(String, u64, ObjectHeader)>,
    /// Oldest first. A file's point count is its state, and its size the time at which its collection was created.
    pub backups: Vec<BackupManifest>,
}

impl Cluster {
    pub fn new(seed: u64) -> Self {
        let mut cluster = Self {
            random: StdRng::seed_from_u64(seed),
            now: START + 900,
            raft: 1,
            tasks: (0..3).map(|_| Task::default()).collect(),
            is_log_refused: false,
            collections: BTreeMap::new(),
            objects: Vec::new(),
            backups: Vec::new(),
        };
        cluster.play(Step::Toggle(0));
        cluster
    }

    pub fn draw(&mut self) -> Step {
        let (index, bits) = (
            self.random.random_range(0..3),
            self.random.random_range(0..8),
        );
        match self.random.random_range(0..40) {
            0..10 => Step::Write,
            10..16 => Step::Idle,
            16..20 => Step::Backup(0),
            20..26 => Step::Backup(bits),
            26..28 => Step::BackUpOne(index),
            28..30 => Step::Hours(bits),
            30..35 => Step::Toggle(index),
            35..37 => Step::Lose(1 + index % 2),
            37..39 => Step::Join,
            _ => Step::RefuseLog,
        }
    }

    pub fn play(&mut self, step: Step) {
        match step {
            Step::Write => (0..self.random.random_range(1..12)).for_each(|_| self.write()),
            Step::Idle => (0..self.random.random_range(1..20)).for_each(|_| self.tick()),
            Step::Backup(incomplete) => self.back_up(BackupScope::AllCollections, incomplete),
            Step::BackUpOne(index) => {
                self.back_up(BackupScope::OneCollection(sample::name(NAMES[index])), 0);
            }
            Step::Hours(incomplete) => {
                for _ in 0..3 {
                    self.write();
                    (0..4 * QUARTER / TICK).for_each(|_| self.tick());
                    self.back_up(BackupScope::AllCollections, incomplete);
                }
            }
            Step::Toggle(index) => self.toggle(sample::name(NAMES[index])),
            Step::Lose(task) => self.tasks[task].is_lost = true,
            Step::Join => {
                self.raft += 1;
                self.tasks.push(Task::default());
            }
            Step::RefuseLog => self.is_log_refused = true,
        }
        self.tick();
    }

    fn toggle(&mut self, name: CollectionName) {
        self.raft += 1;
        if self.collections.remove(&name).is_some() {
            return;
        }
        let living = Vec::from_iter((0..3).filter(|task| !self.tasks[*task].is_lost));
        let collection = Collection {
            uuid: format!("{name}{}", self.now),
            created: self.now,
            shards: [(); 2].map(|()| Shard {
                holder: living[self.random.random_range(0..living.len())],
                ..Shard::default()
            }),
        };
        self.collections.insert(name, collection);
    }

    fn write(&mut self) {
        for shard in self
            .collections
            .values_mut()
            .flat_map(|own| &mut own.shards)
        {
            if !self.tasks[shard.holder].is_lost && self.random.random_ratio(2, 3) {
                shard.writes.push(self.now + TICK / 2);
            }
        }
        self.tick();
    }

    fn back_up(&mut self, scope: BackupScope, incomplete: u8) {
        let (mut manifest, time) = (sample::manifest(), second(self.now + 2000));
        let template = manifest.collections[0].clone();
        manifest.collections.clear();
        for (bit, name) in NAMES.map(sample::name).into_iter().enumerate() {
            let is_wanted = [
                BackupScope::AllCollections,
                BackupScope::OneCollection(name.clone()),
            ]
            .contains(&scope);
            let Some(collection) = self.collections.get(&name).filter(|_| is_wanted) else {
                let id = BackupId::from_time(time);
                manifest.deleted_collections.insert(name, id);
                continue;
            };
            let mut entry = template.clone();
            entry.name = name;
            entry.description = Some(sample::description(2, &[]));
            for (file, shard) in entry.files.iter_mut().zip(&collection.shards) {
                file.source_task = sample::task(shard.holder as u64);
                (file.started, file.ended) = (time, time);
                file.points_after_snapshot.points = shard.writes.len() as u64;
                file.bytes = collection.created;
            }
            entry.files.retain(|file| {
                let holder = collection.shards[file.shard.0 as usize].holder;
                !self.tasks[holder].is_lost && (file.shard.0 == 0 || incomplete >> bit & 1 == 0)
            });
            entry.has_all_shards = entry.files.len() == collection.shards.len();
            manifest.collections.push(entry);
        }
        if scope != BackupScope::AllCollections {
            manifest.trigger = BackupTrigger::Manual;
        }
        if !manifest.collections.is_empty() {
            self.backups.push(BackupManifest {
                format: RESTIC_BACKUP_RECORD_FORMAT,
                backup: BackupId::from_time(time),
                scope,
                started: time,
                ended: time,
                ..manifest
            });
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        for task in 0..self.tasks.len() {
            if !self.tasks[task].is_lost && !self.is_log_refused {
                self.poll(task);
            }
        }
    }

    fn poll(&mut self, index: usize) {
        let (now, task) = (self.now, &mut self.tasks[index]);
        let is_checkpoint = task
            .last_recorded
            .is_none_or(|last| last / QUARTER != now / QUARTER);
        let present = BTreeSet::from_iter(self.collections.values().map(|own| own.uuid.clone()));
        let deleted = task.listed.difference(&present).cloned();
        let mut events = Vec::from_iter(deleted.map(|uuid| Event::Deleted { uuid }));
        for (name, collection) in &mut self.collections {
            let is_announced = is_checkpoint || !task.listed.contains(&collection.uuid);
            events.extend(is_announced.then(|| Event::Listed {
                uuid: collection.uuid.clone(),
                name: name.clone(),
                aliases: BTreeSet::new(),
                shards: vec![(ShardId(0), None), (ShardId(1), None)],
                block: Block::default(),
            }));
            for (id, shard) in (0..).zip(&mut collection.shards) {
                if shard.holder != index {
                    continue;
                }
                let stream = collection.created + u64::from(id);
                let ticks = |writes: usize| vec![((1, 1), writes as u64)].into();
                let logged = shard.logged.replace(shard.writes.len()).unwrap_or(0);
                events.extend(is_announced.then(|| Event::Stream {
                    id: stream,
                    shard: (collection.uuid.clone(), ShardId(id)),
                    began: collection.created + TICK,
                    start: ticks(logged),
                    origin: (logged == 0).then_some(Origin::Empty),
                }));
                events.extend((logged < shard.writes.len()).then(|| Event::Entries {
                    stream,
                    ticks: ticks(shard.writes.len()),
                    block: Block {
                        offset: shard.writes.len() as u32,
                        sum: logged as u32,
                        ..Block::default()
                    },
                }));
            }
        }
        task.listed = present;
        let is_due = task.last_recorded.is_none_or(|last| now >= last + IDLE);
        if events.is_empty() && !is_due && !is_checkpoint {
            return;
        }
        let header = ObjectHeader {
            format: FORMAT,
            path: String::new(),
            task: sample::task(index as u64),
            peer: PeerId(index as u64),
            generation: sample::generation(1),
            qdrant: "1.19.0".to_owned(),
            polls: vec![Poll {
                previous: task.last_recorded.map_or(now, |_| now - TICK),
                began: now,
                ended: now,
                raft: (self.raft, self.raft),
                is_checkpoint,
                events,
                ..Poll::default()
            }],
        };
        self.objects.push((index.to_string(), task.objects, header));
        task.objects += 1;
        task.last_recorded = Some(now);
    }
}
