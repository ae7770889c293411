//! The behavior of a transfer's source and target.
//!
//! It follows `shards/transfer/{driver,stream_records,snapshot,wal_delta}.rs`: the source sends the data, then the
//! updates queued in the meantime, then forwards updates until it applies the finish entry. Qdrant waits only ten
//! seconds for all nodes to learn of the transfer, so the model does not assume that they have.

use crate::writes::raft::{Method, Replica};
use crate::writes::rules::{Rule, Setting};
use crate::writes::world::{Answer, Driver, Sender, SentCopy, Stage, World};

/// The maximum number of transfer payloads in flight at once.
const COPIES: usize = 2;

/// The node's transfer driver, if it is at this stage.
fn driver_at(world: &World, node: usize, stage: Stage) -> Option<Driver> {
    world.nodes[node]
        .driver
        .filter(|driver| driver.stage == stage)
}

pub fn send_copy(world: &mut World, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Begun)?;
    let transfer = driver.running.transfer;
    // The source waits until the target has applied the Raft entry that starts the transfer.
    if world.nodes[transfer.to].applied < driver.running.start || world.copies.len() == COPIES {
        return None;
    }
    world.copies.push(SentCopy {
        from: node,
        to: transfer.to,
        method: transfer.method,
        has_write: world.nodes[node].has_write,
        sender: world.nodes[node].applied,
        start: driver.running.start,
        given_up: false,
        overtaken: false,
    });
    world.copies.sort_unstable();
    world.nodes[node].driver = Some(Driver {
        stage: Stage::Copying,
        ..driver
    });
    Some(())
}

pub fn give_up_copy(world: &mut World, setting: &Setting, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Copying).filter(|_| setting.late)?;
    for copy in world.copies.iter_mut().filter(|copy| copy.from == node) {
        copy.given_up = true;
    }
    world.copies.sort_unstable();
    world.nodes[node].driver = Some(Driver {
        stage: Stage::Begun,
        queued: false,
        ..driver
    });
    Some(())
}

pub fn receive_copy(world: &mut World, setting: &Setting, copy: usize) {
    let copy = world.copies.remove(copy);
    let target = world.known(copy.to);
    let replica = target.replicas[copy.to];
    let open = match copy.method {
        // A snapshot is accepted in any replica state, and clears the existing data first.
        Method::Snapshot => replica != Replica::Absent,
        Method::StreamRecords => target.updatable().has(copy.to),
        Method::WalDelta => target.updatable().has(copy.to) || replica == Replica::Recovery,
    };
    let sender = match setting.old_holders.has(copy.from) {
        true => Sender::Old,
        false => Sender::Applied(copy.sender),
    };
    let fenced = setting.keeps(Rule::CopiesAreFenced) && world.refuses(setting, copy.to, sender);
    let late = setting.keeps(Rule::OvertakenCopiesAreRefused) && copy.overtaken;
    let taken = open && !fenced && !late;
    // If two payloads both timed out, either may be the newer one, so neither is marked as superseded.
    for other in &mut world.copies {
        let same = (other.from, other.start) == (copy.from, copy.start);
        other.overtaken |= same && other.given_up && !copy.given_up;
    }
    world.copies.sort_unstable();
    if taken {
        let keeps = copy.method == Method::WalDelta && world.nodes[copy.to].has_write;
        world.nodes[copy.to].has_write = copy.has_write || keeps;
    }
    // The source may have timed out, or started another transfer.
    let waiting = driver_at(world, copy.from, Stage::Copying)
        .filter(|driver| driver.running.start == copy.start && !copy.given_up);
    let Some(driver) = waiting else {
        return;
    };
    let stage = match (taken, copy.method) {
        (false, _) => Stage::Begun,
        (true, Method::StreamRecords) => Stage::Forwarding,
        (true, Method::Snapshot | Method::WalDelta) => Stage::Copied,
    };
    world.nodes[copy.from].driver = Some(Driver {
        stage,
        queued: driver.queued && taken,
        ..driver
    });
    match stage {
        Stage::Forwarding => world.finished = world.finished.with(copy.start),
        Stage::Copied => world.recovered = world.recovered.with(copy.start),
        Stage::Begun | Stage::Copying | Stage::Orphaned => {}
    }
}

/// Sends the queued updates once the target is Partial. Later updates are forwarded directly.
pub fn send_queue(world: &mut World, setting: &Setting, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Copied)?;
    let target = driver.running.transfer.to;
    if world.known(target).replicas[target] != Replica::Partial {
        return None;
    }
    let sender = match world.sender_for(setting, node) {
        Sender::Applied(applied) | Sender::Queue(applied) => Sender::Queue(applied),
        Sender::Old => Sender::Old,
    };
    if driver.queued {
        if world.update(setting, target, sender, true) != Answer::Taken {
            return None;
        }
    } else if !world.nodes[node].has_write {
        // The queue may hold an older write to the same point, which overwrites one that the target received directly.
        if world.refuses(setting, target, sender) {
            return None;
        }
        world.nodes[target].has_write = false;
    }
    world.nodes[node].driver = Some(Driver {
        stage: Stage::Forwarding,
        queued: false,
        ..driver
    });
    Some(())
}

/// Reports the transfer as finished. The source itself must have seen the target become Partial.
pub fn report_finished(world: &mut World, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Forwarding)?;
    let start = driver.running.start;
    let target = driver.running.transfer.to;
    if world.finished.has(start) || world.known(node).replicas[target] != Replica::Partial {
        return None;
    }
    world.finished = world.finished.with(start);
    Some(())
}
