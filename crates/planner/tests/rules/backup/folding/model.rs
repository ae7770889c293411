//! One shard whose replicas take writes, die, are cut off and are copied, and the log that their tasks would ship.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ManifestSnapshotEntry;
use planner::records::write_log::{
    Block, Clock, Event, FORMAT, Millis, ObjectHeader, Origin, Poll, Ticks, second,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::backup::sample;

pub const START: Millis = 1_800_000_000_000;
const STEP: Millis = 100;
const CHECKPOINT: Millis = 60_000;
const POINTS: usize = 12;

/// The number of the write that last changed each point.
pub type Points = [u64; POINTS];

#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub number: u64,
    pub point: usize,
    clock: Clock,
    tick: u64,
    pub sent: Millis,
    pub acknowledged: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    pub loses_objects: bool,
    /// How far the clock of the first task is ahead.
    pub skew: i64,
}

#[derive(Default)]
struct Replica {
    points: Points,
    has: BTreeSet<u64>,
    clocks: Ticks,
    is_dead: bool,
    is_cut_off: bool,
    /// Its view of the Active peers, with the Raft index.
    view: (u64, BTreeSet<PeerId>),
    unshipped: Vec<Write>,
    shipped: Ticks,
    shipped_view: BTreeSet<PeerId>,
    origin: Option<Origin>,
    polls: Vec<Poll>,
    previous: Millis,
    checkpoint: Option<Millis>,
    objects: u64,
}

pub struct Run {
    random: StdRng,
    faults: Faults,
    pub now: Millis,
    replicas: Vec<Replica>,
    view: (u64, BTreeSet<PeerId>),
    /// The clock of each coordinator, its tick, and the index of its write in flight.
    clocks: [(Clock, u64, Option<usize>); 3],
    /// When fewer than three replicas served.
    short_at: Vec<Millis>,
    pub writes: Vec<Write>,
    /// By session and number.
    pub objects: BTreeMap<(String, u64), ObjectHeader>,
    pub blocks: Vec<Vec<Write>>,
    /// Each with its points; the file's size is its index here.
    pub backups: Vec<(ManifestSnapshotEntry, Points)>,
}

fn peer(replica: usize) -> PeerId {
    PeerId(replica as u64)
}

impl Run {
    pub fn new(seed: u64, faults: Faults) -> Self {
        let view = (1, (0..3).map(peer).collect::<BTreeSet<_>>());
        let replica = |_| Replica {
            view: view.clone(),
            origin: Some(Origin::Empty),
            ..Replica::default()
        };
        let mut run = Self {
            random: StdRng::seed_from_u64(seed),
            faults,
            now: START,
            replicas: (0..3).map(replica).collect(),
            view,
            clocks: [0, 1, 2].map(|coordinator| ((coordinator, 0), 0, None)),
            short_at: Vec::new(),
            writes: Vec::new(),
            objects: BTreeMap::new(),
            blocks: Vec::new(),
            backups: Vec::new(),
        };
        let (steps, rate) = (
            run.random.random_range(200..4000),
            run.random.random_range(1..20),
        );
        for _ in 0..steps {
            run.now += STEP;
            run.write(rate);
            run.fault();
            (0..run.replicas.len()).for_each(|at| run.ship(at));
        }
        run
    }

    /// Whether three replicas served from a little before `time` until a little after.
    pub fn had_three_replicas_around(&self, time: Millis) -> bool {
        let is_near = |at: &Millis| at.abs_diff(time) < 5000;
        !self.short_at.iter().any(is_near)
    }

    fn serving(&self) -> Vec<usize> {
        let all = self.replicas.iter().enumerate();
        let up = all
            .filter(|(at, it)| !it.is_dead && !it.is_cut_off && self.view.1.contains(&peer(*at)));
        up.map(|(at, _)| at).collect()
    }

    fn clock_of(&self, replica: usize) -> Millis {
        self.now
            .saturating_add_signed(if replica == 0 { self.faults.skew } else { 0 })
    }

    fn set_view(&mut self, change: impl FnOnce(&mut BTreeSet<PeerId>)) {
        self.view.0 += 1;
        change(&mut self.view.1);
        for replica in self.replicas.iter_mut().filter(|it| !it.is_cut_off) {
            replica.view = self.view.clone();
        }
    }

    /// A write reaches the replicas one by one, and is acknowledged once all Active ones have it.
    fn write(&mut self, rate: u32) {
        for at in 0..self.clocks.len() {
            let (clock, tick, flying) = self.clocks[at];
            let Some(index) = flying else {
                let point = self.random.random_range(0..POINTS);
                let is_locked = self
                    .clocks
                    .iter()
                    .any(|it| it.2.is_some_and(|it| self.writes[it].point == point));
                if !is_locked && self.random.random_ratio(1, rate) {
                    // A write that is retried skips a tick.
                    let tick = tick + self.random.random_range(1..=2);
                    self.clocks[at] = (clock, tick, Some(self.writes.len()));
                    let (number, sent, acknowledged) =
                        (self.writes.len() as u64 + 1, self.now, None);
                    self.writes.push(Write {
                        number,
                        point,
                        clock,
                        tick,
                        sent,
                        acknowledged,
                    });
                }
                continue;
            };
            let write = self.writes[index];
            for target in self.serving() {
                let replica = &mut self.replicas[target];
                if self.random.random_ratio(2, 3) && replica.has.insert(write.number) {
                    replica.points[write.point] = write.number;
                    replica.clocks.advance(write.clock, write.tick);
                    replica.unshipped.push(write);
                }
            }
            let has_it = |it: &PeerId| self.replicas[it.0 as usize].has.contains(&write.number);
            if self.view.1.iter().all(has_it) {
                (self.writes[index].acknowledged, self.clocks[at].2) = (Some(self.now), None);
            }
        }
    }

    fn fault(&mut self) {
        let serving = self.serving();
        self.short_at
            .extend((serving.len() < 3).then_some(self.now));
        let one = serving[self.random.random_range(0..serving.len())];
        match self.random.random_range(0..1000) {
            0..2 if serving.len() > 1 => self.replicas[one].is_dead = true,
            2..4 if serving.len() > 1 => self.replicas[one].is_cut_off = true,
            // A coordinator dies, and its write stays on the replicas that it has reached.
            4..6 => {
                let (clock, ..) = self.clocks[one % 3];
                self.clocks[one % 3] = ((clock.0 + 3, 0), 0, None);
            }
            6..9 => {
                let mut file = sample::manifest().collections[0].files[0].clone();
                (file.shard, file.source_task) = (ShardId(0), sample::task(one as u64));
                file.started = second(self.clock_of(one) - self.random.random_range(0..3000));
                file.ended = second(self.clock_of(one) + self.random.random_range(0..3000));
                file.bytes = self.backups.len() as u64;
                self.backups.push((file, self.replicas[one].points));
            }
            9..60 if serving.len() < self.view.1.len() => {
                self.set_view(|it| it.retain(|peer| serving.contains(&(peer.0 as usize))));
            }
            60..80 if self.view.1.len() < 3 => {
                let Replica {
                    points,
                    has,
                    clocks,
                    ..
                } = &self.replicas[one];
                self.replicas.push(Replica {
                    points: *points,
                    has: has.clone(),
                    clocks: clocks.clone(),
                    shipped: clocks.clone(),
                    ..Replica::default()
                });
                let new = peer(self.replicas.len() - 1);
                self.set_view(|it| it.extend([new]));
            }
            _ => {}
        }
    }

    fn ship(&mut self, at: usize) {
        let (now, shard) = (self.clock_of(at), ("uuid".to_owned(), ShardId(0)));
        let replica = &mut self.replicas[at];
        if replica.is_dead || now % 1000 != 900 {
            return;
        }
        let is_checkpoint = replica.checkpoint != Some(now / CHECKPOINT);
        let mut events = Vec::new();
        if is_checkpoint {
            events.push(Event::Listed {
                uuid: shard.0.clone(),
                name: sample::name("notes"),
                aliases: BTreeSet::new(),
                shards: vec![(shard.1, None)],
                block: Block::default(),
            });
            let (start, origin, began) = (replica.shipped.clone(), replica.origin, now);
            events.push(Event::Stream {
                id: 0,
                shard: shard.clone(),
                began,
                start,
                origin,
            });
        }
        if !replica.unshipped.is_empty() {
            let mut ticks = Ticks::default();
            replica
                .unshipped
                .iter()
                .for_each(|it| ticks.advance(it.clock, it.tick));
            replica.shipped.merge(&ticks);
            replica.origin = None;
            let block = Block {
                offset: self.blocks.len() as u32,
                ..Block::default()
            };
            self.blocks.push(core::mem::take(&mut replica.unshipped));
            events.push(Event::Entries {
                stream: 0,
                ticks,
                block,
            });
        }
        if is_checkpoint || replica.shipped_view != replica.view.1 {
            replica.shipped_view = replica.view.1.clone();
            events.push(Event::Active {
                shard,
                peers: replica.view.1.clone(),
            });
        }
        replica.polls.push(Poll {
            previous: if replica.checkpoint.is_none() {
                now
            } else {
                replica.previous
            },
            began: now,
            ended: now,
            raft: (replica.view.0, replica.view.0),
            is_checkpoint,
            events,
            ..Poll::default()
        });
        (replica.previous, replica.checkpoint) = (now, Some(now / CHECKPOINT));
        if now / 1000 % 2 == 1 {
            let header = ObjectHeader {
                format: FORMAT,
                path: String::new(),
                task: sample::task(at as u64),
                peer: peer(at),
                generation: sample::generation(1),
                qdrant: "1.19.0".to_owned(),
                polls: core::mem::take(&mut replica.polls),
            };
            replica.objects += 1;
            if !(self.faults.loses_objects && self.random.random_ratio(1, 30)) {
                self.objects
                    .insert((at.to_string(), replica.objects), header);
            }
        }
    }
}
