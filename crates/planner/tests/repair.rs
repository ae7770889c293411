//! Tests the repair planner against a simulated Qdrant cluster.
//!
//! `UPDATE_GOLDEN=1` rewrites the golden files `repair/scripts/*.out`. `MODEL_LONG=1` and `MODEL_DEEP=1` run more
//! random schedules ([`depth`]), and `HEAL_SEED=n` runs a single one.
#![allow(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only the planner itself must be free of side effects"
)]
#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test clusters have a known shape, and a panic only fails the test"
)]

#[path = "repair/backups.rs"]
mod backups;
#[path = "repair/concerns.rs"]
mod concerns;
#[path = "repair/content.rs"]
mod content;
mod depth;
#[path = "repair/draining.rs"]
mod draining;
#[path = "repair/ecs.rs"]
mod ecs;
#[path = "repair/extra_replicas.rs"]
mod extra_replicas;
#[path = "repair/fresh.rs"]
mod fresh;
#[path = "repair/guards.rs"]
mod guards;
#[path = "repair/large.rs"]
mod large;
#[path = "repair/lineage.rs"]
mod lineage;
#[path = "repair/liveness.rs"]
mod liveness;
#[path = "repair/load_rounds.rs"]
mod load_rounds;
#[path = "repair/lost_shards.rs"]
mod lost_shards;
#[path = "repair/marked_drains.rs"]
mod marked_drains;
#[path = "repair/memories.rs"]
mod memories;
#[path = "repair/missing_writes.rs"]
mod missing_writes;
#[path = "repair/observing.rs"]
mod observing;
#[path = "repair/older.rs"]
mod older;
#[path = "repair/operator.rs"]
mod operator;
#[path = "repair/promises.rs"]
mod promises;
#[path = "repair/properties.rs"]
mod properties;
#[path = "repair/qdrant.rs"]
mod qdrant;
#[path = "repair/quarantine.rs"]
mod quarantine;
#[path = "repair/rejoining.rs"]
mod rejoining;
#[path = "repair/room.rs"]
mod room;
#[path = "repair/schedules.rs"]
mod schedules;
#[path = "repair/script.rs"]
mod script;
#[path = "repair/show.rs"]
mod show;
#[path = "repair/sim.rs"]
mod sim;
#[path = "repair/speed.rs"]
mod speed;
#[path = "repair/stopping_tasks.rs"]
mod stopping_tasks;
#[path = "repair/stories.rs"]
mod stories;
#[path = "repair/traffic.rs"]
mod traffic;
#[path = "repair/unhealthy_replicas.rs"]
mod unhealthy_replicas;
#[path = "repair/unready.rs"]
mod unready;
#[path = "repair/witnesses.rs"]
mod witnesses;
