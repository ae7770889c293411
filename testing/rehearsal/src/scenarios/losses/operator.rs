//! Plays the operator in the one state after a loss that the cluster does not leave by itself.

use super::loss::until_served;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::scenarios::write_log::NAME;
use crate::world::points::timed::TimedLedger;

/// Waits until all shards serve. If only rejoining survivors have data, and all raise their alarm, it stops them as
/// `docs/runbook.md` says. No other state gets that help.
pub(super) async fn until_served_with_operator(
    world: &World,
    ledger: &TimedLedger,
) -> Result<(), Failure> {
    let stranded = || {
        let sample = world.observer.latest();
        let has_alarm = |task: &Arc<Task>| {
            let status = sample
                .running()
                .find(|it| it.id == task.id)
                .and_then(|it| it.status.as_ref());
            let mut alarms = status.into_iter().flat_map(|it| &it.alarms);
            alarms.any(|it| it.contains("runbook.md#quorum_recovery_stuck"))
        };
        let mut holders = world.ecs.running();
        holders.retain(|it| it.disk.join("storage/collections").join(NAME).exists());
        let is_stranded = |task: &Arc<Task>| task.is_rejoining() && has_alarm(task);
        let are_stranded = !holders.is_empty() && holders.iter().all(is_stranded);
        are_stranded.then_some(holders)
    };
    let mut served = std::pin::pin!(until_served(world, ledger));
    let holders = tokio::select! {
        ended = &mut served => return ended,
        Ok(holders) = world.aim("the survivors are stranded", RESTORED, stranded) => holders,
    };
    world.kill_all(&holders, "an operator stops it").await?;
    served.await
}
