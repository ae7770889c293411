//! Loses the quorum a second time, while a survivor of the first loss is a learner.

use serde_json::Value;

use super::begin;
use super::loss::{Loss, until_served, until_whole};
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;

/// The learner gets its vote within a fraction of a second, so the second loss can come too late.
const ATTEMPTS: usize = 4;

/// Three survivors rejoin one at a time, without replacements. The leader dies when the last one is a learner.
pub(super) async fn during_rejoin(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    for _ in 0..ATTEMPTS {
        let generations = world.efs.all_formed().len();
        let mut lost = world.ecs.running();
        let survivors = lost.split_off(lost.len() - 3);
        world.ecs.shut_all_zones();
        let mut loss = Loss::cause(world, &ledger, &lost).await?;
        let find = || leader_beside_a_learner(&survivors);
        let leader = world.aim("a survivor is a learner", RESTORED, find).await?;
        loss.add(world, &[leader]).await?;
        world.ecs.open_all_zones();
        until_served(world, &ledger).await?;
        until_whole(world).await?;
        loss.check(world, &ledger).await?;
        if world.efs.all_formed().len() > generations + 1 {
            return Ok(());
        }
    }
    let detail = format!("it was a voter already in all {ATTEMPTS} attempts");
    Err(Failure::late("the leader dies beside a learner", detail))
}

/// The claimant, once both voters list one learner. It reads their disks, because the observer is too slow.
fn leader_beside_a_learner(survivors: &[Arc<Task>]) -> Option<Arc<Task>> {
    let as_voter = |task: &Arc<Task>| {
        let file = std::fs::read(task.disk.join("storage/raft_state.json")).ok()?;
        let raft: Value = serde_json::from_slice(&file).ok()?;
        let (members, own) = (
            raft.pointer("/state/conf_state")?,
            raft.get("this_peer_id")?,
        );
        let voters = members.get("voters")?.as_array()?;
        let has_learner = members.get("learners")?.as_array()?.len() == 1;
        (voters.len() == 2 && voters.contains(own) && has_learner)
            .then(|| (Arc::clone(task), raft.get("first_voter") == Some(own)))
    };
    let voters: Vec<_> = survivors.iter().filter_map(as_voter).collect();
    let mut voters = (voters.len() == 2).then_some(voters)?.into_iter();
    voters.find_map(|(task, is_first)| is_first.then_some(task))
}
