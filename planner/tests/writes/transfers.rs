//! What the source of a transfer does, and what the target does with it.
//!
//! It follows `shards/transfer/{driver,stream_records,snapshot,wal_delta}.rs`: first the copy, then what came
//! in meanwhile, then updates are forwarded until the finish is applied. That all nodes know of the transfer
//! by then is only hoped for after ten seconds, so the model does not count on it.

use crate::raft::{Method, Replica};
use crate::rules::{Rule, Setting};
use crate::world::{Answer, Driver, Sender, SentCopy, Stage, World};

/// More copies than this are never on their way at once.
const COPIES: usize = 2;

/// The driver of a node, if it is at this stage.
fn driver_at(world: &World, node: usize, stage: Stage) -> Option<Driver> {
    world.nodes[node]
        .driver
        .filter(|driver| driver.stage == stage)
}

pub fn send_copy(world: &mut World, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Begun)?;
    let transfer = driver.running.transfer;
    // The source waits until the target knows of the transfer.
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
        // Whatever the state of the replica is: its data is cleared first.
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
    // Of two that were given up either may be the later one, so neither counts on being refused.
    for other in &mut world.copies {
        let same = (other.from, other.start) == (copy.from, copy.start);
        other.overtaken |= same && other.given_up && !copy.given_up;
    }
    world.copies.sort_unstable();
    if taken {
        let keeps = copy.method == Method::WalDelta && world.nodes[copy.to].has_write;
        world.nodes[copy.to].has_write = copy.has_write || keeps;
    }
    // The source may have given up, or have begun another transfer.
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

/// Once the target is Partial it gets what was queued; from then on updates are forwarded.
pub fn send_queue(world: &mut World, setting: &Setting, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Copied)?;
    let target = driver.running.transfer.to;
    if world.known(target).replicas[target] != Replica::Partial {
        return None;
    }
    let sender = match world.says(setting, node) {
        Sender::Applied(applied) | Sender::Queue(applied) => Sender::Queue(applied),
        Sender::Old => Sender::Old,
    };
    if driver.queued {
        if world.update(setting, target, sender, true) != Answer::Taken {
            return None;
        }
    } else if !world.nodes[node].has_write {
        // An older write to the same point may be in the queue, and overwrites what the target was sent directly.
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

/// The source itself has to know that the target is Partial.
pub fn say_finished(world: &mut World, node: usize) -> Option<()> {
    let driver = driver_at(world, node, Stage::Forwarding)?;
    let start = driver.running.start;
    let target = driver.running.transfer.to;
    if world.finished.has(start) || world.known(node).replicas[target] != Replica::Partial {
        return None;
    }
    world.finished = world.finished.with(start);
    Some(())
}
