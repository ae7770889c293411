//! The list of all scenarios, in the order of `--list`. Small related scenarios share a file.

mod ageing;
mod backups_store;
mod balancer;
mod bootstrap;
mod chaos;
mod collections_uneven;
mod corrupt_backup;
mod daily_shutdown;
mod delete_under_writers;
mod deployments;
mod disks;
mod diverged;
mod dns_faults;
mod drains;
mod early_clients;
mod grow;
mod histories;
mod increments;
mod insert_during_snapshot;
mod interface;
mod key_rotated;
mod kills;
mod lose_everything;
mod losses;
mod low_factor;
mod node_orders;
mod outdated_reads;
mod partition;
mod qdrant_faults;
mod quorum_loss;
mod random_collections;
mod rebalance_zones;
mod recorded;
mod records_swept;
mod recoveries;
mod released;
mod released_operations;
mod repairing;
mod rescue;
mod restore_beside;
mod restore_in_use;
mod restore_interrupted;
mod restore_many;
mod restore_resize;
mod returns;
mod rolling;
mod rollouts;
mod s3;
mod scale_6_9_6;
mod scale_to_zero;
mod scheduled_backups;
mod shard_default;
mod shard_keys;
mod shared_snapshots;
mod slow_peer;
mod smoke_test;
mod stops;
mod store_faults;
mod tenants;
mod test_restore_in_parts;
mod thousand;
mod tls;
mod two_versions;
mod unhealthy;
mod uploads;
mod user_operations;
mod victims;
mod watched;
mod write_log;

use crate::scenario::Scenario;

/// Imports and helpers that most scenarios use.
mod prelude {
    pub(super) use std::sync::Arc;
    pub(super) use std::time::Duration;

    pub(super) use crate::ecs::task::Task;
    pub(super) use crate::scenario::{Case, Scenario, Setup, Tier};
    pub(super) use crate::timing;
    pub(super) use crate::verdict::Failure;
    pub(super) use crate::world::World;

    /// Builds a [`Case`] from a name, a setup function, an async test function and any extra arguments for it.
    /// It is in the last tier, unless [`Case::in_the_gate`] follows.
    macro_rules! case {
        ($name:literal, $setup:expr, $run:ident $(, $argument:expr)*) => {
            Case {
                name: $name,
                tier: Tier::Full,
                setup: $setup,
                run: |world| Box::pin($run(world $(, $argument)*)),
            }
        };
    }
    pub(super) use case;

    /// Chooses the task that a fault hits.
    pub(super) type Choose = fn(&World) -> Result<Arc<Task>, Failure>;

    /// Requires three tasks, so that a quorum survives the loss of one.
    pub(super) fn three_tasks(setup: &mut Setup) {
        setup.at_least = 3;
    }

    /// The second replacement becomes ready only once the leader has found one of the two killed tasks dead.
    pub(super) fn two_kills(setup: &mut Setup) {
        three_tasks(setup);
        setup.allowed.events.push("peer.gone");
    }

    /// Starts all tasks and waits until they form one stable cluster.
    pub(super) async fn form(world: &World) -> Result<(), Failure> {
        world.ecs.scale(world.size());
        settled(world).await
    }

    /// Waits until all tasks are ready members of one cluster.
    pub(super) async fn settled(world: &World) -> Result<(), Failure> {
        world.rest(world.size()).await.map(drop)
    }

    /// Kills a task and waits until its replacement has joined and is ready.
    pub(super) async fn replace(world: &World, victim: Choose, why: &str) -> Result<(), Failure> {
        world.kill(&victim(world)?, why).await?;
        settled(world).await
    }

    /// Picks a running task that is neither the bootstrap node nor the leader, or the last task if there is none.
    pub(super) fn ordinary(world: &World) -> Result<Arc<Task>, Failure> {
        let (founder, leader) = (world.founder()?.number, world.leader()?.number);
        let running = world.ecs.running();
        let found = running
            .iter()
            .rev()
            .find(|task| ![founder, leader].contains(&task.number));
        found
            .or(running.last())
            .cloned()
            .ok_or_else(|| Failure::new("a task is running", "no task is running"))
    }

    /// Checks for [`timing::WATCH`] that the store records no more than `known` generations.
    pub(super) async fn no_task_bootstraps(world: &World, known: usize) -> Result<(), Failure> {
        let formed = |_: &_| {
            let formed = world.efs.all_formed();
            (formed.len() > known).then(|| format!("generations {formed:?} have formed"))
        };
        world
            .never("no new generation is bootstrapped", timing::WATCH, formed)
            .await
    }
}

/// All scenarios. The first one is the default.
pub(crate) const ALL: &[&Scenario] = &[
    &bootstrap::FIRST_LIGHT,
    &bootstrap::COLD_START,
    &bootstrap::STAGGER,
    &bootstrap::FOUNDER_DIES,
    &bootstrap::FOUNDER_SLEEPS,
    &kills::REPLACE_TWO,
    &kills::ADDRESS_REUSE,
    &dns_faults::DNS_LAG,
    &dns_faults::DNS_STALE,
    &dns_faults::DNS_EMPTY,
    &store_faults::STORE_SLOW,
    &store_faults::STORE_HANGS,
    &store_faults::STORE_READ_ONLY,
    &store_faults::STORE_EMPTIED,
    &store_faults::STORE_OF_ANOTHER_SERVICE,
    &key_rotated::SCENARIO,
    &tls::SCENARIO,
    &stops::ALL_RESTART,
    &stops::STOP_ALL,
    &stops::STOP_ONE,
    &bootstrap::ONE,
    &kills::KILL_FIRST,
    &kills::KILL_LEADER,
    &kills::KILL_ANY,
    &kills::KILL_TWO,
    &kills::ZONE_LOSS,
    &kills::CONTROLLER_DIES_MID_PLAN,
    &kills::DEAD_DURING_TRANSFER,
    &slow_peer::SCENARIO,
    &watched::SCENARIO,
    &scale_6_9_6::SCENARIO,
    &grow::SCENARIO,
    &shard_default::SCENARIO,
    &rebalance_zones::SCENARIO,
    &rollouts::ROLLOUT,
    &balancer::SCENARIO,
    &rollouts::ROLLOUT_WITHOUT_PROTECTION,
    &rollouts::ROLLOUT_BAD_IMAGE,
    &rollouts::ROLLBACK,
    &drains::SCENARIO,
    &deployments::SCENARIO,
    &smoke_test::SCENARIO,
    &two_versions::SCENARIO,
    &released::SCENARIO,
    &released_operations::SCENARIO,
    &recorded::SCENARIO,
    &interface::SCENARIO,
    &scale_to_zero::SCENARIO,
    &thousand::SCENARIO,
    &collections_uneven::SCENARIO,
    &disks::TIGHT_DISKS,
    &disks::SMALLER_TASKS,
    &disks::UNEVEN_SIZES,
    &shard_keys::SCENARIO,
    &records_swept::SCENARIO,
    &scheduled_backups::SCENARIO,
    &backups_store::SCENARIO,
    &lose_everything::SCENARIO,
    &restore_interrupted::SCENARIO,
    &restore_many::SCENARIO,
    &restore_resize::SCENARIO,
    &restore_beside::SCENARIO,
    &restore_in_use::SCENARIO,
    &write_log::SCENARIO,
    &losses::SCENARIO,
    &insert_during_snapshot::SCENARIO,
    &early_clients::SCENARIO,
    &tenants::SCENARIO,
    &ageing::SCENARIO,
    &increments::SCENARIO,
    &test_restore_in_parts::SCENARIO,
    &recoveries::SCENARIO,
    &random_collections::SCENARIO,
    &shared_snapshots::SCENARIO,
    &s3::SCENARIO,
    &corrupt_backup::SCENARIO,
    &daily_shutdown::SCENARIO,
    &diverged::SCENARIO,
    &low_factor::SCENARIO,
    &partition::SCENARIO,
    &outdated_reads::SCENARIO,
    &dns_faults::DNS_AND_STORE_OUT,
    &qdrant_faults::CRASH_LOOP_EVERYWHERE,
    &qdrant_faults::CRASH_LOOP_ONE,
    &qdrant_faults::BUSY_EVERYWHERE,
    &qdrant_faults::QDRANT_HANGS,
    &unhealthy::SCENARIO,
    &uploads::SCENARIO,
    &rescue::SCENARIO,
    &node_orders::SCENARIO,
    &user_operations::SCENARIO,
    &delete_under_writers::SCENARIO,
    &quorum_loss::ADDRESSES_CHANGE,
    &quorum_loss::HALF_LOST,
    &quorum_loss::TWO_ZONE_LOSS,
    &quorum_loss::MAJORITY_RETURNS,
    &returns::SCENARIO,
    &histories::SCENARIO,
    &chaos::SCENARIO,
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn names_are_single_words_for_the_command_line() {
        for scenario in super::ALL {
            let cases = scenario.cases.iter().map(|case| case.name);
            for name in cases.chain([scenario.name]) {
                let allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
                assert!(name.chars().all(allowed), "{name}");
            }
        }
    }

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<_> = super::ALL.iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), super::ALL.len());
        for scenario in super::ALL {
            let cases: BTreeSet<_> = scenario.cases.iter().map(|case| case.name).collect();
            assert_eq!(cases.len(), scenario.cases.len(), "{}", scenario.name);
        }
    }
}
