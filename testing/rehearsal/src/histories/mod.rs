//! Generated requests, a model of what they should do, and a checker that compares every replica with that model.
//!
//! `generate` draws the steps of a history, `wire` sends its requests, `history` records their answers and derives the
//! states that `model` allows, and `check` reads the cluster. The scenarios `histories` and `chaos` add the faults.
//!
//! * Requests, over REST and gRPC: dense, sparse and multi-vectors; every write by id and by filter, with conditions
//!   and in batches; settings; vectors, indexes, shard keys, aliases and collections that are deleted and created
//!   again; tenant promotion under writes; mistakes that must be refused.
//! * Reads, over both protocols and at every `consistency`: points by id, pages, orders, counts, facets, groups, exact
//!   searches by a vector, by a point or by a lookup in another collection, and fusions. `check::reads` has the
//!   tolerances.
//! * Meanwhile: constant optimization, backups, stalled snapshot streams, transfers, dropped replicas, and `kill -9` of
//!   one Qdrant or of all. Most transfers meet a burst of schema changes, or of writes whose results depend on their
//!   order.
//! * Each answer: a valid request is accepted, and an invalid one is refused. Only a crash excuses a missing answer.
//! * Each check: the schema on every node; every replica by scroll, by counts through each index, and by exact search
//!   on each vector.
//!
//! A refused request changes nothing in the model, except one that names a missing point. A request without an answer
//! may take effect until the next check, on any of the replicas.
//!
//! A failing history is shrunk for two minutes, or for the time in `--for`, and saved to a file. Copy it to
//! `testing/rehearsal/histories/` to make it a regression test: `histories/regressions-one` and `histories/regressions-three`
//! play each file there `--times` times, and `--fault TEXT` selects files by name.
//!
//! A run fails if Qdrant has a gRPC method that is neither generated nor listed with a reason in `routes`. A unit test
//! does the same for the REST routes, if `QDRANT_OPENAPI` names Qdrant's API description.
//!
//! In `histories/four`, each node lacks some shards. `histories/rolling-update` only reads while six tasks are replaced.
//!
//! `histories/recoveries-one`, `-three` and `-four` add the write log. They restore with `--until` to random moments,
//! fall idle, delete manual backups, let the store hang or fill up, kill any of the tasks, also twice in a row, and kill
//! the holders of a shard that was just created while another task lacks the store. They end all tasks: by a kill, also
//! during the recovery, during the upload of an older snapshot and with the newest objects missing or corrupt, by a stop,
//! and by one or two restarts on the same disks. With an even seed they begin without a backup.
//!
//! Each result must be a past state of the model, no older than the command or the alarm says. After a loss, each shard
//! may have a state of its own. It must be no older than the latest restore point that was shown, and have all that the
//! surviving replicas and the store hold, which the run derives from its own faults. If a result comes from a backup
//! alone, its shards may be from different moments of that backup, and its settings from the start of it.
//! These cases need FUSE, and their saved files do not run as regression tests.
//!
//! The histories leave out `prevent_unoptimized`, strict mode, resharding, crashes during a promotion, and reads through
//! a node that has crashed since the last check.

pub(crate) mod application;
pub(crate) mod check;
pub(crate) mod generate;
pub(crate) mod history;
mod interleavings;
pub(crate) mod model;
mod promotion;
pub(crate) mod routes;
pub(crate) mod shrink;
pub(crate) mod step;
pub(crate) mod timeline;
pub(crate) mod wire;
