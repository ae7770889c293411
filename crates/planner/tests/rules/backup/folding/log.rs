//! A write log that a test writes second by second.

use std::collections::BTreeMap;

use planner::backup::write_log::history::History;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ShardKey;
use planner::records::write_log::{
    Block, Event, FORMAT, Millis, ObjectHeader, Origin, Poll, millis,
};

use crate::backup::sample::{self, at, generation, name};

/// When the first poll begins: 100 s after the sample's backup has begun.
pub fn start() -> Millis {
    millis(at("2026-02-28T09:16:40Z")) + 900
}

#[derive(Default)]
pub struct Log {
    /// The polls of each task, by second.
    pub polls: BTreeMap<u64, BTreeMap<u64, Vec<Event>>>,
    pub streams: u64,
    pub restore_begins: Option<u64>,
    pub restore_ends: Option<u64>,
    /// The second in which the first task stops in order.
    pub stop: Option<u64>,
    /// A task whose first object is missing.
    pub without_checkpoint: Option<u64>,
    /// The generation and Raft's index of the tasks that have come further than the first.
    pub ahead: BTreeMap<u64, (u64, u64)>,
}

impl Log {
    pub fn add(&mut self, task: u64, second: u64, event: Event) {
        self.polls
            .entry(task)
            .or_default()
            .entry(second)
            .or_default()
            .push(event);
    }

    pub fn list(&mut self, second: u64, collection: &str, shards: u32, aliases: &[&str]) {
        self.list_on(1, second, collection, shards, aliases);
    }

    pub fn list_on(
        &mut self,
        task: u64,
        second: u64,
        collection: &str,
        shards: u32,
        aliases: &[&str],
    ) {
        let listed = Event::Listed {
            uuid: collection.to_owned(),
            name: name(collection),
            aliases: aliases.iter().map(ToString::to_string).collect(),
            shards: (0..shards)
                .map(|it| (ShardId(it), Some(ShardKey::Number(it.into()))))
                .collect(),
            block: Block {
                sum: shards,
                offset: u32::MAX - shards,
                ..Block::default()
            },
        };
        self.add(task, second, listed);
    }

    /// A replica that logs a write in each of these seconds. Returns the event that ends its stream.
    pub fn write(
        &mut self,
        task: u64,
        (collection, shard): (&str, u32),
        origin: Option<Origin>,
        [first, last]: [u64; 2],
    ) -> Event {
        self.streams += 1;
        let (id, shard, began) = (
            self.streams,
            (collection.to_owned(), ShardId(shard)),
            start() + first * 1000,
        );
        self.add(
            task,
            first,
            Event::Stream {
                id,
                shard,
                began,
                start: Default::default(),
                origin,
            },
        );
        for second in first..=last {
            let (ticks, block) = (vec![((1, 1), second + 1)].into(), Block::default());
            self.add(
                task,
                second,
                Event::Entries {
                    stream: id,
                    ticks,
                    block,
                },
            );
        }
        Event::Ended { stream: id }
    }

    pub fn history(&self) -> History {
        self.history_until(None)
    }

    pub fn history_until(&self, second: Option<u64>) -> History {
        let mut history = History::new(second.map(|it| start() + it * 1000));
        for (task, polls) in &self.polls {
            // Otherwise the first task lists the collections.
            let usual = (1, u64::from(*task == 1));
            let (number, index) = self.ahead.get(task).copied().unwrap_or(usual);
            let poll = |(second, events): (&u64, &Vec<Event>)| Poll {
                previous: start() + second.saturating_sub(1) * 1000,
                began: start() + second * 1000,
                ended: start() + second * 1000,
                raft: (index, index.max(1)),
                is_checkpoint: Some(second) == polls.keys().next()
                    && self.without_checkpoint != Some(*task),
                is_last: *task == 1 && self.stop == Some(*second),
                is_restoring: self.restore_begins.is_some_and(|it| it <= *second)
                    && self.restore_ends.is_none_or(|end| *second < end),
                events: events.clone(),
                ..Poll::default()
            };
            let header = ObjectHeader {
                format: FORMAT,
                path: String::new(),
                task: sample::task(100 + task),
                peer: PeerId(task % RESTARTED),
                generation: generation(number),
                qdrant: "1.19.0".to_owned(),
                polls: polls.iter().map(poll).collect(),
            };
            history.add(&task.to_string(), 0, 0, header);
        }
        history
    }
}

/// Added to the number of a task for its second session.
pub const RESTARTED: u64 = 10;
pub const EMPTY: Option<Origin> = Some(Origin::Empty);
