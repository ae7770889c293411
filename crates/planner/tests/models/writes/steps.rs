//! The model's state transitions.

use crate::writes::few::Few;
use crate::writes::raft::{Entry, Replica, Transfer};
use crate::writes::rules::{Rule, Setting};
use crate::writes::transfers;
use crate::writes::world::{Answer, Sender, Stage, World, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Apply(usize),
    /// An entry is committed and this node applies it first. An entry that no node has applied has no effect.
    Commit(usize, Entry),
    InstallRaftSnapshot(usize),
    Restart(usize),
    SendCopy(usize),
    /// The source times out waiting for a response and restarts the data transfer.
    GiveUpCopy(usize),
    ReceiveCopy(usize),
    SendQueue(usize),
    ReportFinished(usize),
    /// The coordinator reads its replica list at this applied index and sends the write.
    Send {
        applied: usize,
        left_out: Few,
    },
    ReceiveWrite(usize),
    /// The replica accepts the write, but forwarding it to the transfer's target fails.
    ReceiveWriteWithoutForward(usize),
    /// The coordinator rechecks the replica set at this applied index and acknowledges the write.
    Acknowledge {
        applied: usize,
    },
}

impl World {
    pub fn steps(&self, setting: &Setting, steps: &mut Vec<Step>) {
        let committed = self.history.len();
        for node in 0..setting.nodes {
            if self.nodes[node].applied < committed {
                steps.extend([Step::Apply(node), Step::InstallRaftSnapshot(node)]);
            } else if committed < setting.entries {
                let entries = self.entries(setting);
                steps.extend(entries.into_iter().map(|entry| Step::Commit(node, entry)));
            }
            steps.extend([
                Step::Restart(node),
                Step::SendCopy(node),
                Step::GiveUpCopy(node),
                Step::SendQueue(node),
                Step::ReportFinished(node),
                Step::ReceiveWrite(node),
                Step::ReceiveWriteWithoutForward(node),
            ]);
        }
        steps.extend((0..self.copies.len()).map(Step::ReceiveCopy));
        for applied in 0..=committed {
            let left_out = Few::NONE;
            steps.extend([
                Step::Send { applied, left_out },
                Step::Acknowledge { applied },
            ]);
            if setting.disabled {
                steps.extend((0..setting.nodes).map(|node| Step::Send {
                    applied,
                    left_out: Few::of([node]),
                }));
            }
        }
    }

    /// The Raft entries that can be proposed now.
    fn entries(&self, setting: &Setting) -> Vec<Entry> {
        let newest = self.history.newest();
        let mut entries = Vec::new();
        for from in (0..setting.nodes).filter(|from| newest.active().has(*from)) {
            for to in (0..setting.nodes).filter(|to| *to != from) {
                for method in setting.methods {
                    let copied = Transfer {
                        from,
                        to,
                        method: *method,
                        keeps_source: true,
                    };
                    entries.push(Entry::Start(copied));
                    if setting.moves {
                        entries.push(Entry::Start(Transfer {
                            keeps_source: false,
                            ..copied
                        }));
                    }
                }
            }
        }
        for running in newest.running() {
            let Transfer { from, to, .. } = running.transfer;
            // A `ToPartial` proposal may come from an earlier transfer between the same nodes, which is harmless.
            if self.is_offered(self.recovered, running.start) {
                entries.push(Entry::ToPartial { from, to });
            }
            let finished = match setting.keeps(Rule::FinishNamesItsStart) {
                true => self.finished.has(running.start),
                false => self.is_offered(self.finished, running.start),
            };
            if finished {
                entries.push(Entry::Finish { from, to });
            }
            if setting.losses {
                entries.push(Entry::Abort { from, to });
            }
        }
        if setting.losses {
            entries
                .extend((0..setting.nodes).flat_map(|node| [Entry::Dead(node), Entry::Drop(node)]));
        }
        entries
    }

    /// Whether `offered` holds the transfer that began at index `start`, or an earlier one between the same nodes.
    /// Qdrant identifies a transfer only by its source and target.
    fn is_offered(&self, offered: Few, start: usize) -> bool {
        let ends = |start: usize| match self.history.entries().get(start - 1) {
            Some(Entry::Start(transfer)) => Some((transfer.from, transfer.to)),
            _ => None,
        };
        (1..=start).any(|earlier| offered.has(earlier) && ends(earlier) == ends(start))
    }

    /// The state after a step; `None` if the step is not enabled.
    pub fn after(&self, setting: &Setting, step: Step) -> Option<Self> {
        let mut next = self.clone();
        next.take(setting, step)?;
        next.skip_idle_nodes();
        Some(next)
    }

    fn take(&mut self, setting: &Setting, step: Step) -> Option<()> {
        match step {
            Step::Apply(node) => self.apply(node, self.nodes[node].applied + 1),
            Step::Commit(node, entry) => {
                self.commit(setting, entry)?;
                self.apply(node, self.history.len());
            }
            Step::InstallRaftSnapshot(node) => {
                let news = self.history.len() - self.nodes[node].applied;
                if !setting.raft_snapshots || news < 2 {
                    return None;
                }
                self.apply(node, self.history.len());
            }
            Step::Restart(node) => self.restart(setting, node)?,
            Step::SendCopy(node) => transfers::send_copy(self, node)?,
            Step::GiveUpCopy(node) => transfers::give_up_copy(self, setting, node)?,
            Step::ReceiveCopy(copy) => transfers::receive_copy(self, setting, copy),
            Step::SendQueue(node) => transfers::send_queue(self, setting, node)?,
            Step::ReportFinished(node) => transfers::report_finished(self, node)?,
            Step::Send { applied, left_out } => self.send(applied, left_out)?,
            Step::ReceiveWrite(node) => self.receive_write(setting, node, true)?,
            Step::ReceiveWriteWithoutForward(node) => self.receive_write(setting, node, false)?,
            Step::Acknowledge { applied } => self.acknowledge(setting, applied)?,
        }
        Some(())
    }

    fn restart(&mut self, setting: &Setting, node: usize) -> Option<()> {
        if self.restarts == setting.restarts {
            return None;
        }
        self.restarts += 1;
        let restarted = &mut self.nodes[node];
        restarted.fence_at_start = restarted.applied;
        match &mut restarted.driver {
            Some(driver) if setting.keeps(Rule::RestartedSourceRefuses) => {
                driver.stage = Stage::Orphaned;
                driver.queued = false;
            }
            driver => *driver = None,
        }
        Some(())
    }

    fn send(&mut self, applied: usize, left_out: Few) -> Option<()> {
        let holders = self.history.after(applied);
        let possible = match self.write {
            Write::None => true,
            Write::Sent { applied: last, .. } => applied > last,
            Write::Acknowledged => false,
        };
        // The last Active replica is never disabled.
        let disabled = left_out.minus(holders.active()).is_empty()
            && !holders.active().minus(left_out).is_empty();
        if !possible || !disabled {
            return None;
        }
        self.write = Write::Sent {
            applied,
            left_out,
            confirmed: Few::NONE,
        };
        Some(())
    }

    fn receive_write(
        &mut self,
        setting: &Setting,
        node: usize,
        forward_arrives: bool,
    ) -> Option<()> {
        let Write::Sent {
            applied,
            left_out,
            confirmed,
        } = self.write
        else {
            return None;
        };
        let receivers = self.history.after(applied).updatable();
        if !receivers.minus(left_out).minus(confirmed).has(node) {
            return None;
        }
        let sender = match setting.old_coordinator {
            true => Sender::Old,
            false => Sender::Applied(applied),
        };
        match (
            self.update(setting, node, sender, forward_arrives),
            forward_arrives,
        ) {
            (Answer::Taken, true) => {
                self.write = Write::Sent {
                    applied,
                    left_out,
                    confirmed: confirmed.with(node),
                };
            }
            (Answer::NotForwarded, _) => {}
            (Answer::Refused, true) if !setting.keeps(Rule::RefusalIsNoFailure) => {
                self.blamed = self.blamed.with(node);
            }
            _ => return None,
        }
        Some(())
    }

    fn acknowledge(&mut self, setting: &Setting, now: usize) -> Option<()> {
        let Write::Sent {
            applied,
            left_out,
            confirmed,
        } = self.write
        else {
            return None;
        };
        if now < applied {
            return None;
        }
        let known = self.history.after(now);
        let sent = self.history.after(applied).updatable().minus(left_out);
        // Qdrant's own rule: one Active replica has the write, and every replica that failed has been marked Dead.
        let enough = !confirmed.both(known.active()).is_empty()
            && sent.both(known.active()).minus(confirmed).is_empty();
        let all = !setting.keeps(Rule::DisabledHoldersCount)
            || known.active().minus(confirmed).is_empty();
        let current = !setting.keeps(Rule::CoordinatorIsFenced) || applied >= setting.fence(known);
        let sure = setting.old_coordinator || all && current;
        if !enough || !sure {
            return None;
        }
        self.write = Write::Acknowledged;
        Some(())
    }

    /// Once all nodes have applied the whole log, a write must be acknowledged without any new Raft entry. Writes
    /// therefore succeed even without a quorum and during transfers.
    pub fn acknowledges_when_caught_up(&self, setting: &Setting) -> bool {
        let mut caught_up = self.clone();
        while !caught_up.copies.is_empty() {
            transfers::receive_copy(&mut caught_up, setting, 0);
        }
        for node in 0..setting.nodes {
            while caught_up.nodes[node].applied < caught_up.history.len() {
                caught_up.apply(node, caught_up.nodes[node].applied + 1);
            }
            // The one case that needs Raft: the transfer of a restarted source must be aborted first.
            let orphaned = caught_up.nodes[node]
                .driver
                .filter(|driver| driver.stage == Stage::Orphaned);
            if orphaned.is_some() {
                return true;
            }
        }
        caught_up.write = Write::None;
        let applied = caught_up.history.len();
        if caught_up.send(applied, Few::NONE).is_none() {
            return false;
        }
        for node in 0..setting.nodes {
            let replica = caught_up.history.newest().replicas[node];
            let taken = caught_up.receive_write(setting, node, true).is_some();
            if replica == Replica::Active && !taken {
                return false;
            }
        }
        caught_up.acknowledge(setting, applied).is_some()
    }
}
