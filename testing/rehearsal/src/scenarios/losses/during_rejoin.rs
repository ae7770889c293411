//! Loses the quorum a second time, while a survivor of the first loss is rejoining.

use super::begin;
use super::loss::{Loss, holders_of, until_served, until_whole};
use super::operator::until_served_with_operator;
use crate::ecs::task::Pause;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::scenarios::write_log::{WINDOW, pass};

/// A rejoin is short, so the second loss can come too late.
const ATTEMPTS: usize = 4;

/// How far the survivor has come.
#[derive(Clone, Copy)]
pub(super) enum Rejoiner {
    /// The last of three survivors, without replacements. The leader dies.
    Learner,
    /// The second of two survivors, which has yet to drop its replica of the shard that both hold. Replacements that
    /// have a vote die.
    Voter,
    /// The second of two survivors, which has just begun. All others die, so an operator may be needed.
    Alone,
    /// The same, but it is frozen for as long as the new generation's write log may lag. No operator is needed.
    Overtaken,
}

pub(super) async fn during_rejoin(world: &World, rejoiner: Rejoiner) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    for _ in 0..ATTEMPTS {
        let generations = world.efs.all_formed().len();
        let mut survivors = holders_of(world, 0).await?;
        match rejoiner {
            Rejoiner::Learner => world.ecs.shut_all_zones(),
            _ => survivors.truncate(2),
        }
        let mut loss = Loss::cause(world, &ledger, &all_but(world, &survivors)).await?;
        let find = || match rejoiner {
            Rejoiner::Learner => leader_beside_a_learner(&survivors).map(|it| vec![it]),
            Rejoiner::Voter => is_voter_rejoining(&survivors).then(|| all_but(world, &survivors)),
            Rejoiner::Alone | Rejoiner::Overtaken => {
                let rejoining = survivors.iter().find(|it| it.is_rejoining())?;
                rejoining.pause(Pause::Whole);
                Some(all_but(world, &[Arc::clone(rejoining)]))
            }
        };
        let victims = world.aim("a survivor rejoins", RESTORED, find).await?;
        if matches!(rejoiner, Rejoiner::Overtaken) {
            pass(WINDOW).await;
        }
        loss.add(world, &victims).await?;
        let frozen = survivors.iter().filter(|it| it.paused());
        frozen.for_each(|it| it.resume());
        world.ecs.open_all_zones();
        match rejoiner {
            Rejoiner::Alone => until_served_with_operator(world, &ledger).await?,
            _ => until_served(world, &ledger).await?,
        }
        until_whole(world).await?;
        loss.check(world, &ledger).await?;
        if world.efs.all_formed().len() > generations + 1 {
            return Ok(());
        }
    }
    let detail = format!("the quorum held in all {ATTEMPTS} attempts");
    Err(Failure::late("the quorum is lost during a rejoin", detail))
}

fn all_but(world: &World, survivors: &[Arc<Task>]) -> Vec<Arc<Task>> {
    let mut tasks = world.ecs.running();
    tasks.retain(|task| survivors.iter().all(|it| it.number != task.number));
    tasks
}

/// What a voter's disk says of its cluster. The observer is too slow for a rejoin.
struct Voter {
    voters: usize,
    learners: usize,
    is_claimant: bool,
}

impl Voter {
    fn read(task: &Task) -> Option<Self> {
        let raft = task.stored_raft_state()?;
        let members = |kind| {
            raft.pointer(&format!("/state/conf_state/{kind}"))?
                .as_array()
        };
        let (own, voters) = (raft.get("this_peer_id")?, members("voters")?);
        voters.contains(own).then_some(Self {
            voters: voters.len(),
            learners: members("learners")?.len(),
            is_claimant: raft.get("first_voter") == Some(own),
        })
    }
}

/// The claimant, once both voters list one learner.
fn leader_beside_a_learner(survivors: &[Arc<Task>]) -> Option<Arc<Task>> {
    let voters = survivors
        .iter()
        .filter_map(|it| Some((it, Voter::read(it)?)));
    let voters: Vec<_> = voters
        .filter(|(_, it)| (it.voters, it.learners) == (2, 1))
        .collect();
    let (claimant, _) = voters.iter().find(|(_, it)| it.is_claimant)?;
    (voters.len() == 2).then(|| Arc::clone(claimant))
}

/// Whether one of the two survivors has not finished its rejoin, and they are only half of the voters.
fn is_voter_rejoining(survivors: &[Arc<Task>]) -> bool {
    // The six voters of the lost generation are on the disk until the rejoin has reset it.
    let is_in_half =
        |task: &Arc<Task>| Voter::read(task).is_some_and(|it| (4..6).contains(&it.voters));
    survivors.iter().any(|it| it.is_rejoining()) && survivors.iter().all(is_in_half)
}
