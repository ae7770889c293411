//! Checks that accepted uploads end as they would one after the other, in that order, whatever clients do meanwhile.
//!
//! `SWEEP=` plays many more generated sequences, and `SWEEP='seed 7.'` one of them.

mod model;
mod play;

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::Step::*;
use self::model::Change::{self, *};
use self::model::Priority::{self, *};
use self::model::{File, SPARE, TENANTS};
use super::script::Script;

const SAMPLED_SEEDS: u64 = 4;
const ALL_SEEDS: u64 = 300;

/// The first key of each has the same shard id.
const A: &File = &File {
    name: "file_a",
    keys: &["a"],
    held: &["a"],
};
const B: &File = &File {
    name: "file_b",
    keys: &["b"],
    held: &["b"],
};
const WIDE: &File = &File {
    name: "file_wide",
    keys: &["a", "c"],
    held: &["a", "c"],
};
const PARTIAL: &File = &File {
    name: "file_partial",
    keys: &["b", "c"],
    held: &["c"],
};
const FILES: [&File; 4] = [A, B, WIDE, PARTIAL];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// With `wait=false`.
    Upload(&'static File, Priority),
    /// The client is to wait, but leaves once the file is accepted.
    UploadAndLeave(&'static File, Priority),
    UploadToAlias(&'static File, Priority),
    Client(Change),
    /// Creates the collection as `--replace --alias` leaves it.
    CreateBehindAlias,
    Cancel,
    UntilBegun,
    UntilClosed,
    UntilEnded,
    ChangeLeader,
    /// Only as the last step.
    StopAll,
    /// Likewise, once all uploads have ended and the tasks have shipped their log.
    LoseAll,
}

#[rustfmt::skip]
const EXAMPLES: [(&str, &[Step]); 13] = [
    ("a new tenant and new settings", &[
        Client(Create), Upload(A, Snapshot), UntilBegun, Client(AddKey("b")), Client(Write("b")), Client(Configure), Client(Index),
    ]),
    ("several files for a new collection", &[Upload(A, Snapshot), Upload(B, Snapshot), Upload(PARTIAL, Snapshot)]),
    ("the priority replica for a new collection", &[Upload(A, Replica), Upload(WIDE, Replica), Upload(A, Replica)]),
    ("the priority replica after a file without its key", &[Client(Create), Client(AddKey("b")), Upload(A, Unset), Upload(B, Replica)]),
    ("a collection that is deleted", &[Client(Create), Client(AddKey("b")), Upload(A, Snapshot), Client(Delete)]),
    ("a collection that is recreated", &[Client(Create), Upload(A, Unset), UntilBegun, Client(Delete), Client(Create)]),
    ("a file again after another", &[UploadAndLeave(A, Unset), Upload(B, Unset), Upload(A, Unset)]),
    ("a file again after its cancellation", &[Client(Create), Upload(A, Unset), UntilClosed, Cancel, Upload(A, Unset)]),
    ("a file again after writes", &[Upload(A, Unset), UntilEnded, Client(Write("a")), Upload(A, Unset)]),
    ("a file again after its alias has moved", &[
        Client(Create), Client(PointAliasTo(TENANTS)), UploadToAlias(A, Unset), Client(PointAliasTo(SPARE)), UploadToAlias(A, Unset),
    ]),
    ("a name that is an alias since a restore", &[CreateBehindAlias, Upload(A, Unset), Upload(B, Unset)]),
    ("a stop after a cancellation", &[Client(Create), Upload(A, Unset), UntilClosed, Cancel, StopAll]),
    ("a loss after the shards have got other ids", &[
        Client(Create), Upload(WIDE, Snapshot), Client(AddKey("b")), Client(Write("b")), UntilEnded, Client(Write("c")), LoseAll,
    ]),
];

fn generate(seed: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut steps = Vec::new();
    if random.random_bool(0.7) {
        steps.extend([Create, AddKey("b"), Write("b"), PointAliasTo(TENANTS)].map(Client));
    }
    // With few files and priorities, a sequence has repeats.
    let uploads = [(); 3].map(|()| {
        let priority = [Unset, Snapshot, Replica].choose(&mut random).unwrap();
        (*FILES.choose(&mut random).unwrap(), *priority)
    });
    for _ in 0..12 {
        let (file, priority) = *uploads.choose(&mut random).unwrap();
        let key = *["a", "b", "c", "d"].choose(&mut random).unwrap();
        let target = *[TENANTS, SPARE].choose(&mut random).unwrap();
        let choices: [(u32, &[Step]); 15] = [
            (6, &[Upload(file, priority)]),
            (2, &[UploadAndLeave(file, priority)]),
            (2, &[UploadToAlias(file, priority)]),
            (3, &[Client(AddKey(key)), Client(Write(key))]),
            (1, &[Client(DeleteKey(key))]),
            (1, &[Client(Configure)]),
            (1, &[Client(Index)]),
            (1, &[Client(Delete)]),
            (1, &[Client(Delete), Client(Create)]),
            (1, &[Client(PointAliasTo(target))]),
            (1, &[Cancel]),
            (2, &[UntilBegun]),
            (2, &[UntilClosed]),
            (1, &[UntilEnded]),
            (1, &[ChangeLeader]),
        ];
        let choice = choices.choose_weighted(&mut random, |(weight, _)| *weight);
        steps.extend(choice.unwrap().1);
    }
    steps.extend(
        [None, None, Some(StopAll), Some(LoseAll)]
            .choose(&mut random)
            .unwrap(),
    );
    steps
}

fn check(sequences: impl Iterator<Item = (String, Vec<Step>)>) {
    let filter = std::env::var("SWEEP").unwrap_or_default();
    let mut failures = 0;
    for (name, steps) in sequences.filter(|(name, _)| name.contains(&filter)) {
        let script = Arc::<Script>::default();
        if let Err(why) = play::play(&steps, &script) {
            println!("SWEEP='{name}': {why:#}");
            failures += 1;
            if failures <= super::SHOWN {
                print!("{}", script.trace());
            }
        }
    }
    assert_eq!(failures, 0, "see above");
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn examples() {
    check((EXAMPLES.into_iter()).map(|(name, steps)| (name.to_owned(), steps.to_vec())));
}

#[test]
fn generated_sequences() {
    let seeds = std::env::var_os("SWEEP").map_or(SAMPLED_SEEDS, |_| ALL_SEEDS);
    check((0..seeds).map(|seed| (format!("seed {seed}."), generate(seed))));
}
