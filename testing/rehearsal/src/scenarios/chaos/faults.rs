//! The faults of the chaos scenario: how they are chosen, injected and cleared.
//!
//! At most two tasks are faulted before the cluster is repaired, because more could lose the last writes.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::clients::Clients;
use super::damage::{Damage, Then};
use crate::efs;
use crate::lock;
use crate::scenarios::prelude::*;
use crate::scenarios::rolling::good;
use crate::scenarios::victims::Victims;
use crate::world::absence::Away;
use cloud_map::Mode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL; the tasks lose their disks.
    Kill(Victims),
    /// ECS stops the tasks.
    Stop(Victims),
    /// SIGKILL to Qdrant only; the entrypoint and the disk survive.
    Crash(Victims),
    /// The tasks are frozen or partitioned, and later return.
    Away(Victims, Away),
    Deploy,
    RollBack,
    ScaleOut,
    StoreHangs,
    StoreSlow,
    DnsEmpty,
    DnsStale,
    /// One replica is damaged silently. No other fault is drawn with it, so that an intact replica survives.
    Damage(Then),
}

/// What the faults left for the run to follow up.
pub(super) struct Caused {
    /// The tasks that came back from a freeze or partition.
    pub(super) returned: Vec<Arc<Task>>,
    pub(super) damage: Option<Damage>,
}

/// Every fault with its weight. Rolling updates are rare because they take much longer than other faults.
const ALL: [(Fault, usize); 28] = [
    (Fault::Kill(Victims::Follower), 6),
    (Fault::Kill(Victims::Leader), 6),
    (Fault::Kill(Victims::Zone), 4),
    (Fault::Stop(Victims::Follower), 6),
    (Fault::Stop(Victims::Leader), 6),
    (Fault::Crash(Victims::Follower), 8),
    (Fault::Crash(Victims::Leader), 8),
    (Fault::Away(Victims::Follower, Away::Frozen), 8),
    (Fault::Away(Victims::Leader, Away::Frozen), 8),
    (Fault::Away(Victims::Zone, Away::Frozen), 4),
    (Fault::Away(Victims::Follower, Away::CutOff), 6),
    (Fault::Away(Victims::Leader, Away::CutOff), 6),
    (Fault::Away(Victims::Zone, Away::CutOff), 4),
    (Fault::Away(Victims::Follower, Away::CutOffFromStore), 4),
    (Fault::Away(Victims::Zone, Away::CutOffFromStore), 2),
    (Fault::Deploy, 1),
    (Fault::RollBack, 1),
    (Fault::ScaleOut, 3),
    (Fault::StoreHangs, 3),
    (Fault::StoreSlow, 3),
    (Fault::DnsEmpty, 3),
    (Fault::DnsStale, 3),
    (Fault::Damage(Then::Nothing), 8),
    (Fault::Damage(Then::Kill), 16),
    (Fault::Damage(Then::Stop), 6),
    (Fault::Damage(Then::Deploy), 2),
    (Fault::Damage(Then::KillAndDeploy), 2),
    (Fault::Damage(Then::StoreHangs), 2),
];

/// Durations of persistent faults, in milliseconds. Most are close to the write timeouts, the election timeout or the
/// dead-peer timeout; the longest lets the replicas be rebuilt elsewhere.
const DURATIONS_MS: [u64; 8] = [500, 1000, 1500, 2500, 3000, 4000, 5000, 12_000];

impl Fault {
    /// Whether this machine supports injecting the fault.
    fn possible(self, setup: &Setup) -> bool {
        match self {
            Self::Away(_, Away::CutOff) => setup.breakable_network,
            Self::Away(_, Away::CutOffFromStore) => {
                setup.breakable_network && setup.breakable_store
            }
            Self::StoreHangs | Self::StoreSlow | Self::Damage(Then::StoreHangs) => {
                setup.breakable_store
            }
            _ => true,
        }
    }

    /// Whether the fault persists until it is explicitly ended.
    fn lasts(self) -> bool {
        !matches!(
            self,
            Self::Kill(_)
                | Self::Stop(_)
                | Self::Crash(_)
                | Self::Deploy
                | Self::RollBack
                | Self::Damage(_)
        )
    }

    fn damages(self) -> bool {
        matches!(self, Self::Damage(_))
    }

    fn victims(self) -> Option<Victims> {
        match self {
            Self::Kill(who) | Self::Stop(who) | Self::Crash(who) | Self::Away(who, _) => Some(who),
            _ => None,
        }
    }

    /// The number of tasks that the fault affects.
    fn hits(self) -> usize {
        match self.victims() {
            Some(Victims::Zone) => 2,
            Some(Victims::Follower | Victims::Leader) => 1,
            None => 0,
        }
    }
}

/// Picks one fault, or two simultaneous ones, from the seed.
pub(super) fn draw(world: &World) -> Result<Vec<Fault>, Failure> {
    let filter = world.fault_filter.as_deref().unwrap_or_default();
    let mut deck: Vec<Fault> = ALL
        .into_iter()
        .filter(|(fault, _)| fault.possible(&world.setup) && format!("{fault:?}").contains(filter))
        .flat_map(|(fault, weight)| std::iter::repeat_n(fault, weight))
        .collect();
    let draw = |deck: &[Fault]| deck.get(world.draw(deck.len())).copied();
    let first = draw(&deck).ok_or_else(|| {
        anyhow::anyhow!("no fault that this machine can cause has `{filter}` in its name")
    })?;
    if first.damages() {
        return Ok(vec![first]);
    }
    deck.retain(|fault| !fault.damages());
    let second = draw(&deck).filter(|second| *second != first && first.hits() + second.hits() <= 2);
    let second = second.filter(|_| world.draw(3) == 0);
    Ok([first].into_iter().chain(second).collect())
}

/// Injects the faults, then clears the persistent ones. Adds each victim to `touched` before its fault is injected.
pub(super) async fn cause(
    clients: &Clients<'_>,
    faults: &[Fault],
    touched: &Mutex<BTreeSet<usize>>,
) -> Result<Caused, Failure> {
    let (world, mut damage) = (clients.world, None);
    let (mut hit, mut absences, mut returned) = (Vec::new(), Vec::new(), Vec::new());
    for fault in faults {
        let tasks = match fault.victims() {
            Some(who) => who.choose(world, &hit)?,
            None => Vec::new(),
        };
        lock(touched).extend(tasks.iter().map(|task| task.number));
        match *fault {
            Fault::Kill(_) => world.kill_all(&tasks, "a fault").await?,
            Fault::Stop(_) => tasks.iter().for_each(|task| world.stop(task, "a fault")),
            Fault::Crash(_) => tasks.iter().for_each(|task| crash(world, task)),
            Fault::Away(_, how) => {
                absences.push(world.send_away(&tasks, how)?);
                returned.extend(tasks.clone());
            }
            Fault::Deploy => drop(world.ecs.deploy(good())),
            Fault::RollBack => world.ecs.roll_out(1),
            Fault::ScaleOut => world.ecs.scale(world.size() + 2),
            Fault::StoreHangs => set_store(world, efs::Fault::Hang),
            Fault::StoreSlow => set_store(world, efs::Fault::Slow(timing::CHECK)),
            Fault::DnsEmpty => set_dns(world, Mode::Empty),
            Fault::DnsStale => set_dns(world, Mode::Stale),
            Fault::Damage(then) => damage = Some(Damage::cause(clients, then, touched).await?),
        }
        hit.extend(tasks);
    }
    if faults.iter().any(|fault| fault.lasts()) {
        let duration = DURATIONS_MS.get(world.draw(DURATIONS_MS.len()));
        tokio::time::sleep(Duration::from_millis(duration.copied().unwrap_or_default())).await;
    }
    if faults
        .iter()
        .any(|fault| fault.lasts() && fault.hits() == 0)
    {
        set_store(world, efs::Fault::None);
        set_dns(world, Mode::Normal);
        world.ecs.scale(world.size());
    }
    for absence in absences {
        world.bring_back(absence);
    }
    Ok(Caused { returned, damage })
}

fn crash(world: &World, task: &Arc<Task>) {
    world.repairing.harm(task);
    world.fault(&[task], "kill -9 of its Qdrant only");
    task.crash();
}

pub(super) fn set_store(world: &World, fault: efs::Fault) {
    if world.setup.breakable_store {
        world.efs.set(fault);
        world.fault(&[], format!("store: {fault:?}"));
    }
}

fn set_dns(world: &World, mode: Mode) {
    world.dns.change(|behaviour| behaviour.mode = mode);
    world.fault(&[], format!("DNS: {mode:?}"));
}
