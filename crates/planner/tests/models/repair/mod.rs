//! Tests the repair planner against a simulated Qdrant cluster.
//!
//! `UPDATE_GOLDEN=1` rewrites the golden files `repair/scripts/*.out`. `MODEL_LONG=1` and `MODEL_DEEP=1` run more
//! random schedules ([`depth`]), and `HEAL_SEED=n` runs a single one.

mod at_size;
mod backups;
mod concerns;
mod content;
mod draining;
mod ecs;
mod extra_replicas;
mod fresh;
mod guards;
mod large;
mod lineage;
mod liveness;
mod load_rounds;
mod lost_shards;
mod marked_drains;
mod memories;
mod missing_writes;
mod observing;
mod older;
mod operator;
mod promises;
mod properties;
mod qdrant;
mod quarantine;
mod rejoining;
mod room;
mod schedules;
mod script;
mod show;
mod sim;
mod speed;
mod stopping_tasks;
mod stories;
mod traffic;
mod unhealthy_replicas;
mod unready;
mod witnesses;
