//! Generates the steps of a history from a seed.
//!
//! The generator keeps a model of its own, in which every request was answered, so the steps do not depend on timing.
//! Each history has its own mix of requests, because a fault often shows only if some kinds are rare.

mod dice;
pub(crate) mod fields;
mod reads;
mod schema;
mod writes;

use self::dice::Dice;
pub(crate) use self::schema::COLLECTIONS;
use self::schema::{SHARD_KEYS, VECTORS};
use self::writes::Writer;
use super::model::request::{Change, Request, Writes};
use super::model::{Model, Points};
use super::step::{Ending, Protocol, Replica, Step, Via};

/// How the client of one history behaves.
#[derive(Debug, Clone, Copy)]
struct Habits {
    /// The number of different point ids.
    ids: u64,
    /// The share of writes with `wait=true`, in percent.
    waiting: u32,
    /// The share of requests that disregard the schema, in percent.
    careless: u32,
    repeats_ids: bool,
    writes_nulls: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Everything,
    /// Also restores, outages of the store, and the end of all tasks.
    Recoveries,
    /// Single requests, for a scenario that has its own faults and checks.
    Requests,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Upsert,
    ConditionalUpsert,
    UpdateVectors,
    DeleteVectors,
    SetPayload,
    OverwritePayload,
    DeletePayload,
    ClearPayload,
    DeletePoints,
    /// A deletion that selects points only where the writes of its burst are missing.
    OutdatedDeletion,
    Batch,
    Settings,
    CreateIndex,
    DeleteIndex,
    CreateVector,
    DeleteVector,
    CreateKey,
    DeleteKey,
    Aliases,
    CreateCollection,
    DeleteCollection,
    Promote,
    Read,
    Check,
    Backup,
    PutBack,
    Upload,
    Stream,
    Transfer,
    /// A transfer whose source queues the writes, with a burst of them.
    QueuingTransfer,
    DropReplica,
    Crash,
    Restore,
    /// A restore of the collection that an upload has just replaced.
    RestoreAfterUpload,
    StoreOutage,
    DeleteBackup,
    Idle,
    End,
    /// Followed by writes to its collection, and by `EndInUpload`.
    Snapshot,
    EndInUpload,
    EndOfHolders,
    /// Followed by writes, and by `EndOfOthers`.
    Partition,
    EndOfOthers,
}

/// Each kind with its usual weight.
const WRITES: [(Kind, usize); 9] = [
    (Kind::Upsert, 300),
    (Kind::ConditionalUpsert, 60),
    (Kind::UpdateVectors, 80),
    (Kind::DeleteVectors, 50),
    (Kind::SetPayload, 100),
    (Kind::OverwritePayload, 40),
    (Kind::DeletePayload, 50),
    (Kind::ClearPayload, 20),
    (Kind::DeletePoints, 80),
];
const OTHER_REQUESTS: [(Kind, usize); 11] = [
    (Kind::Batch, 60),
    (Kind::Settings, 14),
    (Kind::CreateIndex, 16),
    (Kind::DeleteIndex, 8),
    (Kind::CreateVector, 12),
    (Kind::DeleteVector, 6),
    (Kind::CreateKey, 6),
    (Kind::DeleteKey, 3),
    (Kind::Aliases, 6),
    (Kind::CreateCollection, 4),
    (Kind::DeleteCollection, 2),
];
const OTHER_STEPS: [(Kind, usize); 11] = [
    (Kind::Promote, 3),
    (Kind::Read, 1500),
    (Kind::Check, 14),
    (Kind::Backup, 2),
    (Kind::PutBack, 3),
    (Kind::Upload, 2),
    (Kind::Stream, 6),
    (Kind::Transfer, 2),
    (Kind::QueuingTransfer, 2),
    (Kind::DropReplica, 1),
    (Kind::Crash, 3),
];
const RECOVERIES: [(Kind, usize); 7] = [
    (Kind::DeleteBackup, 3),
    (Kind::Idle, 1),
    (Kind::Restore, 10),
    (Kind::StoreOutage, 1),
    (Kind::End, 4),
    (Kind::Snapshot, 1),
    (Kind::Partition, 1),
];
/// How often the holders of a new shard are lost within its first writes, in percent.
const LOSSES_OF_NEW_SHARDS: u32 = 30;
/// The requests to a collection while one of its replicas is behind. Changes of the schema reach that replica through
/// Raft and writes through a transfer, so it sees them in another order.
const BESIDE_A_TRANSFER: [(Kind, usize); 9] = [
    (Kind::Upsert, 8),
    (Kind::UpdateVectors, 2),
    (Kind::DeleteVectors, 1),
    (Kind::Batch, 2),
    (Kind::CreateVector, 3),
    (Kind::DeleteVector, 4),
    (Kind::CreateIndex, 1),
    (Kind::DeleteIndex, 1),
    (Kind::Settings, 1),
];
const REQUESTS_BESIDE_A_TRANSFER: u64 = 10;
/// Writes whose results depend on their order. A transfer's target gets the earlier ones from the source's queue, and
/// the later ones directly. None of them creates a point, which would hide its loss.
const BEHIND_A_QUEUE: [(Kind, usize); 3] = [
    (Kind::SetPayload, 1),
    (Kind::OverwritePayload, 1),
    (Kind::OutdatedDeletion, 4),
];
/// Enough to last until the target has become Partial.
const REQUESTS_BEHIND_A_QUEUE: u64 = 80;

/// How many reads are drawn after each request of a burst, at most.
const READS_IN_A_BURST: usize = 12;

/// The next steps, which all go to one collection.
struct Burst {
    collection: String,
    /// In reverse order.
    kinds: Vec<Kind>,
    /// The state when it began.
    before: Model,
}

pub(crate) struct Generator {
    dice: Dice,
    scope: Scope,
    model: Model,
    /// The start of every name of a collection or alias.
    prefix: String,
    weights: Vec<(Kind, usize)>,
    habits: Habits,
    promotions: u64,
    burst: Option<Burst>,
}

impl Generator {
    pub(crate) fn new(seed: u64, prefix: &str, scope: Scope) -> Self {
        let mut dice = Dice::new(seed);
        let others = OTHER_STEPS
            .into_iter()
            .filter(|_| scope != Scope::Requests)
            .chain(
                RECOVERIES
                    .into_iter()
                    .filter(|_| scope == Scope::Recoveries),
            );
        let kinds = WRITES.into_iter().chain(OTHER_REQUESTS).chain(others);
        let weights = kinds.map(|(kind, weight)| match kind {
            Kind::Upsert | Kind::CreateCollection | Kind::Check | Kind::Read => (kind, 4 * weight),
            _ => (kind, dice.one([1, 4, 4, 8]) * weight),
        });
        Self {
            weights: weights.collect(),
            scope,
            model: Model::default(),
            prefix: prefix.into(),
            habits: Habits {
                ids: dice.one([20, 100, 300]),
                waiting: dice.one([30, 70, 100]),
                careless: dice.one([0, 5, 15]),
                repeats_ids: dice.percent(50),
                writes_nulls: dice.percent(60),
            },
            promotions: 0,
            burst: None,
            dice,
        }
    }

    /// A read of the current state, unless the model cannot tell the answer of the one that was drawn.
    pub(crate) fn read(&mut self) -> Option<Step> {
        let dice = &mut self.dice;
        let of_burst = self.burst.as_ref().map(|it| &it.collection);
        let name = of_burst.or(dice.any(self.model.schema.collections.keys()))?;
        let via = Via {
            node: dice.below(6),
            protocol: dice.one([Protocol::Rest, Protocol::Grpc]),
            ordering: None,
        };
        Some(Step::Read(
            reads::read(dice, &self.model, name, self.habits)?,
            via,
        ))
    }

    /// A step of this kind, unless the model has nothing to apply it to.
    fn step(&mut self, kind: Kind) -> Option<Step> {
        let dice = &mut self.dice;
        let (node, millis) = (dice.below(6), dice.one([0, 5, 20, 100, 500]));
        let mut replica = || {
            let collection = dice.any(self.model.schema.collections.keys())?.clone();
            Some(Replica {
                collection,
                shard: dice.below(6),
                node,
            })
        };
        Some(match kind {
            Kind::Check => Step::Check,
            Kind::Read if self.scope != Scope::Everything => return None,
            Kind::Read => self.read()?,
            Kind::Backup => Step::Backup,
            Kind::PutBack if self.scope != Scope::Everything => return None,
            Kind::PutBack => Step::PutBack(replica()?.collection),
            Kind::Restore => {
                let schema = &self.model.schema;
                Step::Restore {
                    name: dice
                        .any(schema.collections.keys().chain(schema.aliases.keys()))?
                        .clone(),
                    seconds_ago: dice.one([0, 1, 2, 3, 5, 8, 13, 21, 34]),
                }
            }
            Kind::RestoreAfterUpload => Step::Restore {
                name: self.burst.as_ref()?.collection.clone(),
                seconds_ago: dice.one([0, 0, 1]),
            },
            Kind::DeleteBackup => Step::DeleteBackup(node / 2),
            Kind::Idle => Step::Idle(dice.one([3, 8, 20])),
            Kind::StoreOutage => Step::StoreOutage {
                is_full: dice.percent(50),
                millis: 1000 + 6 * millis,
            },
            Kind::End if millis.is_multiple_of(3) => {
                let (first, second) = (
                    dice.below(256) as u8 | 1 << (node % 3),
                    dice.below(256) as u8,
                );
                Step::End(Ending::SomeKilled(first, dice.one([0, second])))
            }
            Kind::End => Step::End(dice.one([
                Ending::Killed,
                Ending::Killed,
                Ending::KilledTwice,
                Ending::KilledWithLag(1 + node),
                Ending::KilledWithDamage(node),
                Ending::Stopped,
                Ending::Restarted,
                Ending::RestartedTwice(300 * node as u64 + millis),
            ])),
            Kind::Snapshot => Step::Snapshot(replica()?.collection),
            Kind::EndInUpload => Step::End(Ending::KilledInUpload(dice.below(6000) as u64)),
            Kind::EndOfHolders => Step::End(Ending::HoldersKilled {
                collection: self.burst.as_ref()?.collection.clone(),
                storeless_millis: dice.one([0, 0, 15_000]),
            }),
            Kind::Partition => Step::Partition(replica()?.node),
            Kind::EndOfOthers => Step::End(Ending::OthersKilled),
            Kind::Upload => Step::Upload {
                replica: replica()?,
                is_whole: node != 0,
            },
            Kind::Stream => Step::Stream {
                replica: replica()?,
                millis: 200 + 4 * millis,
            },
            Kind::Transfer => Step::Transfer {
                replica: replica()?,
                method: dice.one(["stream_records", "snapshot", "wal_delta"]).into(),
            },
            Kind::QueuingTransfer => Step::Transfer {
                replica: replica()?,
                method: dice.one(["snapshot", "snapshot", "wal_delta"]).into(),
            },
            Kind::DropReplica => Step::DropReplica(replica()?),
            Kind::Crash => Step::Crash {
                node: dice.percent(85).then_some(node),
                millis,
            },
            _ => {
                let ordering = dice
                    .percent(15)
                    .then(|| dice.one(["weak", "medium", "strong"]).into());
                let protocol = dice.one([Protocol::Rest, Protocol::RestColumns, Protocol::Grpc]);
                let request = self.request(kind)?;
                self.model.apply(&request);
                Step::Send(
                    request,
                    Via {
                        node,
                        protocol,
                        ordering,
                    },
                )
            }
        })
    }

    fn request(&mut self, kind: Kind) -> Option<Request> {
        let (dice, schema) = (&mut self.dice, &self.model.schema);
        let careless = dice.percent(self.habits.careless);
        let any = format!("{}{}", self.prefix, dice.one(COLLECTIONS));
        if kind == Kind::CreateCollection || schema.collections.is_empty() {
            let is_free = !schema.collections.contains_key(&any);
            return (is_free || careless)
                .then(|| Request::CreateCollection(any, schema::collection(dice)));
        }
        match kind {
            Kind::DeleteCollection => Some(Request::DeleteCollection(any)),
            Kind::Aliases => Some(Request::Aliases(schema::aliases(
                dice,
                schema,
                &self.prefix,
                careless,
            ))),
            _ => {
                let collection = match &self.burst {
                    Some(burst) => burst.collection.clone(),
                    None => dice.any(schema.collections.keys())?.clone(),
                };
                let aliases = schema
                    .aliases
                    .iter()
                    .filter(|(_, target)| **target == collection);
                let name = match dice.any(aliases) {
                    _ if careless && dice.percent(10) => any,
                    Some((alias, _)) if dice.percent(30) => alias.clone(),
                    _ => collection.clone(),
                };
                Some(Request::Change(
                    name,
                    self.change(kind, &collection, careless)?,
                ))
            }
        }
    }

    fn change(&mut self, kind: Kind, name: &str, careless: bool) -> Option<Change> {
        let (dice, collection) = (&mut self.dice, self.model.schema.collections.get(name)?);
        // A path cannot name the unnamed vector.
        let vector = dice.any(VECTORS.into_iter().skip(1))?.to_owned();
        let key = dice.one(SHARD_KEYS).to_owned();
        let has_key = collection.shards.contains_key(&Some(key.clone()));
        let is_custom = collection.has_custom_sharding();
        Some(match kind {
            _ if collection.shards.is_empty() && dice.percent(50) => Change::CreateKey(key, 1),
            Kind::Settings => Change::Settings(schema::settings(dice, collection, careless)),
            Kind::CreateIndex => {
                let (key, index) = schema::index(dice);
                Change::CreateIndex(key, index)
            }
            Kind::DeleteIndex if careless => Change::DeleteIndex(dice.one(fields::KEYS).0.into()),
            Kind::DeleteIndex => Change::DeleteIndex(dice.any(collection.indexes.keys())?.clone()),
            Kind::CreateVector => {
                let config = match collection.vectors.get(&vector).filter(|_| !careless) {
                    Some(same) => dice.percent(20).then_some(*same)?,
                    None => schema::vector_config(dice, &vector),
                };
                Change::CreateVector(vector, config)
            }
            Kind::DeleteVector => Change::DeleteVector(vector),
            Kind::CreateKey if careless || (is_custom && !has_key) => {
                Change::CreateKey(key, dice.one([1, 1, 2]))
            }
            Kind::DeleteKey if careless || has_key => Change::DeleteKey(key),
            Kind::Promote if is_custom && !has_key => {
                let single = collection.shards.iter().filter(|(_, shards)| **shards == 1);
                let from = dice.any(single)?.0.clone()?;
                self.promotions += 1;
                let mut writer = Writer {
                    dice,
                    collection,
                    points: &Points::new(),
                    habits: self.habits,
                    careless: false,
                };
                Change::Promote(writer.promotion(from, key, 1000 * self.promotions))
            }
            Kind::CreateKey | Kind::DeleteKey | Kind::Promote => return None,
            _ => Change::Points(self.writes(kind, name, careless)?),
        })
    }

    fn writes(&mut self, kind: Kind, name: &str, careless: bool) -> Option<Writes> {
        let (dice, model, none) = (&mut self.dice, &self.model, Points::new());
        let collection = model.schema.collections.get(name)?;
        let keys = writes::keys(dice, collection, careless);
        let targets = model.schema.route(name, keys.as_ref());
        let points = model.points.get(targets.first()?).unwrap_or(&none);
        let kinds = match kind {
            Kind::Batch => dice.several(2..=5, |dice| dice.weighted(&WRITES)),
            one => vec![Some(one)],
        };
        let wait = dice.percent(self.habits.waiting);
        let mut writer = Writer {
            dice,
            collection,
            points,
            habits: self.habits,
            careless,
        };
        let before = (self.burst.as_ref()).and_then(|it| it.before.points.get(targets.first()?));
        let write = |kind| match kind? {
            Kind::OutdatedDeletion => writer.outdated_deletion(before?),
            kind => writer.write(kind),
        };
        let writes: Vec<_> = kinds.into_iter().filter_map(write).collect();
        (!writes.is_empty()).then_some(Writes { keys, wait, writes })
    }

    /// What follows a step of this kind that puts `replica` behind.
    fn burst_after(&mut self, kind: Kind, replica: &Replica) -> Option<Burst> {
        let (dice, mut kinds) = (&mut self.dice, Vec::new());
        let (mix, count): (&[_], _) = if kind == Kind::QueuingTransfer {
            // Later writes would cover a difference up.
            kinds.push(Kind::Check);
            (&BEHIND_A_QUEUE, REQUESTS_BEHIND_A_QUEUE)
        } else if dice.percent(70) {
            (&BESIDE_A_TRANSFER, REQUESTS_BESIDE_A_TRANSFER)
        } else {
            return None;
        };
        let reads = dice.one([0, 2, READS_IN_A_BURST]);
        for _ in 0..count {
            kinds.extend(std::iter::repeat_n(Kind::Read, reads).chain(dice.weighted(mix)));
        }
        Some(Burst {
            collection: replica.collection.clone(),
            kinds,
            before: self.model.clone(),
        })
    }

    /// A restore to about the time of an upload, sometimes after a crash.
    fn restore_after(&mut self, uploaded: &Replica) -> Burst {
        let crash = self.dice.percent(50).then_some(Kind::Crash);
        Burst {
            collection: uploaded.collection.clone(),
            kinds: [Kind::RestoreAfterUpload]
                .into_iter()
                .chain(crash)
                .collect(),
            before: self.model.clone(),
        }
    }

    /// The writes and the loss that follow a snapshot, and sometimes the creation of a shard.
    fn loss_after(&mut self, step: &Step) -> Option<Burst> {
        let dice = &mut self.dice;
        let (name, ending, writes) = match step {
            Step::Snapshot(name) => (name, Kind::EndInUpload, 20),
            Step::Partition(_) => {
                let name = dice.any(self.model.schema.collections.keys())?;
                (name, Kind::EndOfOthers, 20)
            }
            Step::Send(
                Request::CreateCollection(name, _) | Request::Change(name, Change::CreateKey(..)),
                _,
            ) if dice.percent(LOSSES_OF_NEW_SHARDS) => (name, Kind::EndOfHolders, dice.below(10)),
            _ => return None,
        };
        let writes = (0..writes).filter_map(|_| dice.weighted(&WRITES));
        Some(Burst {
            collection: self.model.schema.collection_named(name)?.to_owned(),
            kinds: [ending].into_iter().chain(writes).collect(),
            before: self.model.clone(),
        })
    }
}

impl Iterator for Generator {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        // An upsert is possible in every state, so this ends.
        loop {
            let kind = match self.burst.as_mut().and_then(|burst| burst.kinds.pop()) {
                Some(kind) => kind,
                None => {
                    self.burst = None;
                    self.dice.weighted(&self.weights)?
                }
            };
            let step = self.step(kind);
            if let Some(Step::Transfer { replica, .. } | Step::DropReplica(replica)) = &step {
                self.burst = self.burst_after(kind, replica);
            } else if self.scope == Scope::Recoveries && self.burst.is_none() {
                self.burst = step.as_ref().and_then(|step| match step {
                    Step::Upload { replica, .. } => Some(self.restore_after(replica)),
                    _ => self.loss_after(step),
                });
            }
            if step.is_some() {
                return step;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::model::Expected;
    use crate::histories::step;

    fn steps(seed: u64) -> Vec<Step> {
        Generator::new(seed, "", Scope::Everything)
            .take(1000)
            .collect()
    }

    #[test]
    fn a_seed_determines_a_history_that_survives_its_file() {
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
        assert_eq!(
            step::parse(&step::format(&steps(1)).unwrap()).unwrap(),
            steps(1)
        );
    }

    #[test]
    fn a_few_histories_have_every_loss_that_follows_another_step() {
        let histories = (0..5).map(|seed| Generator::new(seed, "", Scope::Recoveries).take(1000));
        let endings = histories.flatten().filter_map(|step| match step {
            Step::End(ending) => Some(ending),
            _ => None,
        });
        let endings = Vec::from_iter(endings);
        let has = |wanted: fn(&Ending) -> bool| endings.iter().any(wanted);
        assert!(has(|it| matches!(it, Ending::HoldersKilled { .. })));
        assert!(has(|it| matches!(it, Ending::KilledInUpload(_))));
        assert!(has(|it| matches!(it, Ending::OthersKilled)));
    }

    #[test]
    fn most_requests_are_valid_and_some_are_mistakes() {
        let mut answers = Vec::new();
        for seed in 0..40 {
            let mut model = Model::default();
            for step in steps(seed) {
                if let Step::Send(request, _) = step {
                    answers.push(model.apply(&request));
                }
            }
        }
        let percent =
            |wanted| 100 * answers.iter().filter(|it| **it == wanted).count() / answers.len();
        assert!(percent(Expected::Accepted) > 80);
        assert!(percent(Expected::Refused) > 1);
        assert!(answers.contains(&Expected::MissingPoint));
    }
}
