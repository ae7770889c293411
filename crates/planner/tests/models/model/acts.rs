//! The effect of each action on the model's disks, store and Raft groups. Mirrors `entrypoint/src/membership/act.rs`.

use planner::decision::{Action, QuarantineReason};
use planner::destruction;
use planner::ids::{GenerationId, PeerId, Token};
use std::collections::BTreeMap;

use planner::observation::Disk;
use planner::records::{
    Claim, ClaimMode, ClaimOutcome, ClusterIdentity, DataLabel, FORMAT, OwnRecoveryClaim,
    RejoinAfterQuorumRecovery, Stage,
};

use crate::model::steps::How;
use crate::model::world::{
    Group, LOSS_TIMEOUT, Restore, SERVICE, STEADY, Sabotage, TICK, World, Write, host,
};

impl World {
    pub fn act(&mut self, i: usize, how: How) {
        let Some(mut intent) = self.tasks[i].intent.take() else {
            return;
        };
        match intent.action.clone() {
            Action::Wait => {}
            Action::ClaimBootstrap {
                number,
                previous,
                mode,
            } => {
                let store_id = self.token('s').as_str().into();
                let claim_token = Token(self.token('t'));
                let generation = GenerationId {
                    number,
                    claim_token,
                };
                let restore = mode == ClaimMode::Restore;
                let label = DataLabel::bootstrapping(store_id, generation, previous, restore);
                self.claim(i, label, how);
            }
            Action::ClaimQuorumRecovery {
                number,
                previous,
                survivors,
                missing,
                commit,
                behind,
            } => {
                let claim_token = Token(self.token('t'));
                if let Some(label) = self.tasks[i].disk.label.clone() {
                    let mark = OwnRecoveryClaim {
                        claimed_generation: GenerationId {
                            number,
                            claim_token,
                        },
                        previous_generation: previous,
                        survivors,
                        unreachable_peers: missing,
                        commit_index_before_reset: commit,
                        outdated_survivors: behind,
                        raft_was_reset: label
                            .recovery_claim
                            .as_ref()
                            .is_some_and(|mark| mark.raft_was_reset),
                    };
                    if self.passed_over(i, &mark) {
                        self.broken =
                            Some("a survivor claimed although another has a higher commit index");
                    }
                    let label = DataLabel {
                        recovery_claim: Some(mark),
                        ..label
                    };
                    self.claim(i, label, how);
                }
            }
            Action::ReinitAsSoleVoter => self.start_reinit(i),
            Action::StopForQuorumRecovery(held) => {
                if let Some(label) = &mut self.tasks[i].disk.label {
                    label.stopped_for_recovery_claim = Some(held);
                }
                self.tasks[i].stop();
            }
            Action::ClearFailedRecoveryClaim => {
                let store = self.store_view(&self.tasks[i]);
                let disk = &mut self.tasks[i].disk;
                if destruction::may_clear_recovery_claim(disk, &store).is_ok()
                    && let Some(label) = &mut disk.label
                {
                    label.recovery_claim = None;
                }
            }
            Action::StartRejoin { formed, via, .. } => {
                self.start_rejoin(i, &formed, host(via), intent.proven.as_ref());
            }
            // The model has no replicas, so it assumes one to drop in favor of any settled member. That needs a commit.
            Action::FinishRejoin { formed, settled } => {
                if settled.is_empty() || self.commits(i) {
                    self.settle(i, &formed);
                }
            }
            Action::RetryClaimWrite => {
                if let Some(label) = self.tasks[i].disk.label.clone() {
                    self.claim(i, label, how);
                }
            }
            Action::AbandonClaim { number, .. } => {
                let outcome = ClaimOutcome::Abandoned {
                    format: FORMAT,
                    by: "somebody".into(),
                    why: String::new(),
                };
                self.write(i, Write::Outcome(number, outcome), how);
            }
            Action::RecordGenerationFormed => self.form(i, how),
            Action::RecordMembership(formed) => self.settle(i, &formed),
            Action::StartBootstrap => self.start(i),
            Action::StartMember => self.start_member(i),
            Action::StartJoiner { formed, via, .. } => self.join(i, &formed, host(via)),
            Action::PublishClusterIdentity(formed) => {
                let group = self.tasks[i].group.filter(|_| self.commits(i));
                if let Some(group) = group {
                    self.groups[group].cluster_identity = Some(formed);
                    self.groups[group].commit += 1;
                }
            }
            Action::RecreateStoreRecords(formed) => {
                // Recreating a generation's records takes two writes, and any other step may happen between them.
                if !intent.half {
                    if self.identify(i, &formed.store_id).as_ref() == Some(&formed.store_id) {
                        let claim = self.claim_of(
                            i,
                            &formed.generation,
                            formed.previous_generation.as_ref(),
                        );
                        let number = formed.generation.number;
                        self.write(i, Write::Claim(number, claim), How::Answered);
                        intent.half = true;
                        self.tasks[i].intent = Some(intent);
                    }
                } else {
                    let number = formed.generation.number;
                    let outcome = ClaimOutcome::GenerationFormed(ClusterIdentity {
                        reached_initial_size: false,
                        ..formed
                    });
                    self.write(i, Write::Outcome(number, outcome), how);
                }
            }
            Action::ClearRestoreFlag => {
                if let Some(label) = &mut self.tasks[i].disk.label {
                    label.has_unfinished_restore = false;
                }
            }
            Action::RequestRaftSnapshot => panic!("only the health check requests one"),
            Action::KillQdrant => self.tasks[i].stop(),
            Action::DeleteLocalData(ground) => {
                let store = self.store_view(&self.tasks[i]);
                let task = &mut self.tasks[i];
                if destruction::may_delete_local_data(&ground, &task.disk, task.up, &store).is_ok()
                {
                    if task.disk.has_collections {
                        self.broken = Some("a disk with collections was wiped");
                    }
                    let task = &mut self.tasks[i];
                    task.disk = Disk {
                        has_quarantined_data: task.disk.has_quarantined_data,
                        ..Disk::EMPTY
                    };
                    task.group = None;
                }
            }
            Action::Quarantine(ground) => self.quarantine(i, &ground, intent.proven.as_ref()),
        }
    }

    /// Resets Raft with this peer as the only voter. The cluster metadata is kept.
    fn start_reinit(&mut self, i: usize) {
        let store = self.store_view(&self.tasks[i]);
        let task = &mut self.tasks[i];
        if destruction::may_reinit_as_sole_voter(&task.disk, task.up, &store).is_err() {
            return;
        }
        if let Some(mark) = task
            .disk
            .label
            .as_mut()
            .and_then(|s| s.recovery_claim.as_mut())
        {
            mark.raft_was_reset = self.sabotage != Sabotage::Unmarked;
        }
        let (Some(old), Some(peer)) = (task.group, task.disk.peer_id) else {
            return;
        };
        let alone: BTreeMap<PeerId, u8> = [(peer, task.address)].into();
        if self.groups[old].voters != alone {
            self.groups.push(Group {
                voters: alone,
                cluster_identity: self.groups[old].cluster_identity.clone(),
                data: self.groups[old].data,
                restore: self.groups[old].restore.clone(),
                leader: None,
                // The new group commits two initial entries of its own.
                commit: self.tasks[i].commit + 2,
            });
            self.tasks[i].group = Some(self.groups.len() - 1);
        }
        self.tasks[i].reset_steady();
        self.tasks[i].up = true;
    }

    /// Resets Raft and joins through `via`. If the join fails, the old Raft state is still gone.
    fn start_rejoin(
        &mut self,
        i: usize,
        formed: &ClusterIdentity,
        via: u8,
        proven: Option<&GenerationId>,
    ) {
        let store = self.store_view(&self.tasks[i]);
        let in_store = store.known().and_then(|s| s.current_cluster_identity());
        let proven = in_store
            .map(|f| &f.generation)
            .into_iter()
            .chain(proven)
            .max_by_key(|id| id.number);
        let disk = self.observe(i).disk;
        if destruction::may_rejoin(formed, &disk, self.tasks[i].up, proven).is_err() {
            return;
        }
        let task = &mut self.tasks[i];
        let again = disk
            .label
            .as_ref()
            .is_some_and(|s| s.pending_rejoin.is_some() && s.generation == formed.generation);
        if !again {
            task.disk.label = Some(DataLabel {
                pending_rejoin: Some(RejoinAfterQuorumRecovery {
                    departed_voters: disk
                        .voters
                        .difference(&formed.quorum_loss_survivors)
                        .copied()
                        .collect(),
                    old_generation_commit_index: disk.commit_index,
                }),
                has_unfinished_restore: formed.has_unfinished_restore
                    && disk
                        .label
                        .as_ref()
                        .is_some_and(|s| s.has_unfinished_restore),
                ..DataLabel::for_generation(formed, Stage::Joining)
            });
        }
        task.group = None;
        task.disk.has_joined_raft = false;
        if let (Some(group), Some(peer)) = (self.join_group(i, via), self.tasks[i].disk.peer_id) {
            let task = &mut self.tasks[i];
            task.learner_in = self.holds_learners.then_some(group);
            if !self.holds_learners {
                self.groups[group].voters.insert(peer, task.address);
            }
            task.group = Some(group);
            task.up = true;
            task.disk.has_joined_raft = true;
        }
    }

    fn quarantine(&mut self, i: usize, ground: &QuarantineReason, proven: Option<&GenerationId>) {
        let store = self.store_view(&self.tasks[i]);
        let in_store = store
            .known()
            .and_then(|s| s.current_cluster_identity())
            .map(|f| &f.generation);
        let proven = in_store
            .into_iter()
            .chain(proven)
            .max_by_key(|id| id.number);
        let seen = self.observe(i);
        let task = &self.tasks[i];
        let label = task.disk.label.as_ref();
        let word = label.and_then(|label| {
            destruction::leader_permitting_quarantine(ground, SERVICE, &task.id(), &seen, label)
        });
        if destruction::may_quarantine(ground, &task.disk, task.up, proven, word).is_err() {
            return;
        }
        let own = label.map(|label| &label.generation);
        let needless = match ground {
            QuarantineReason::GenerationSuperseded { newer } => {
                self.history.iter().any(|f| f.generation == *newer)
                    && own.is_some_and(|own| own.number < newer.number)
            }
            QuarantineReason::PeerRemoved { .. }
            | QuarantineReason::PermittedByController { .. } => self
                .served()
                .is_some_and(|group| !self.is_voter_of(i, group)),
        };
        if !needless {
            self.broken = Some("data that is needed was quarantined");
        }
        let task = &mut self.tasks[i];
        task.disk = Disk {
            has_quarantined_data: true,
            ..Disk::EMPTY
        };
        task.group = None;
    }

    /// Creates the store's identity if it has none, and returns it. Returns `None` if the store cannot be written.
    fn identify(
        &mut self,
        i: usize,
        store_id: &planner::ids::StoreId,
    ) -> Option<planner::ids::StoreId> {
        if !self.may_write(i) {
            return None;
        }
        let identity = self
            .store
            .identity
            .get_or_insert_with(|| World::identity(store_id.clone()));
        Some(identity.store_id.clone())
    }

    fn claim_of(&self, i: usize, id: &GenerationId, previous: Option<&GenerationId>) -> Claim {
        let label = self.tasks[i].disk.label.as_ref();
        let mark = label
            .and_then(|label| label.recovery_claim.as_ref())
            .filter(|mark| mark.claimed_generation == *id);
        let survivors = mark.map(|m| m.survivors.clone()).unwrap_or_default();
        Claim {
            format: FORMAT,
            token: id.claim_token.clone(),
            mode: label.map_or(ClaimMode::Bootstrap, DataLabel::claim_mode),
            task: self.tasks[i].id(),
            claimant_peer_uri: self.tasks[i].uri(),
            previous_generation: previous.cloned(),
            deployment_stack: None,
            survivors,
            unreachable_peers: mark
                .map(|m| m.unreachable_peers.clone())
                .unwrap_or_default(),
            outdated_survivors: mark
                .map(|m| m.outdated_survivors.clone())
                .unwrap_or_default(),
        }
    }

    fn claim(&mut self, i: usize, mut label: DataLabel, how: How) {
        let Some(store_id) = self.identify(i, &label.store_id) else {
            return;
        };
        if label.recovery_claim.is_some() && label.store_id != store_id {
            return;
        }
        label.store_id = store_id;
        self.tasks[i].disk.label = Some(label.clone());
        if let Some((id, previous)) = label.claimed_generation() {
            let claim = self.claim_of(i, id, previous);
            self.write(i, Write::Claim(id.number, claim), how);
        }
    }

    fn form(&mut self, i: usize, how: How) {
        let task = &self.tasks[i];
        let (Some(label), Some(peer_id), true) = (&task.disk.label, task.disk.peer_id, task.up)
        else {
            return;
        };
        let store = self.store_view(task);
        if destruction::may_form_generation(label, &store).is_err() {
            return;
        }
        let Some(formed) = label.claimed_cluster_identity(SERVICE, peer_id) else {
            return;
        };
        let number = formed.generation.number;
        let outcome = ClaimOutcome::GenerationFormed(formed.clone());
        self.write(i, Write::Outcome(number, outcome.clone()), how);
        let ours = self.store.outcomes.get(&number) == Some(&outcome);
        if how == How::Answered && self.may_write(i) && ours {
            self.settle(i, &formed);
        }
    }

    fn settle(&mut self, i: usize, formed: &ClusterIdentity) {
        self.tasks[i].disk.label = Some(DataLabel::for_generation(formed, Stage::Member));
    }

    /// Starts Qdrant on its existing data, after clearing any on-disk record that it was stopped for a quorum recovery.
    fn start_member(&mut self, i: usize) {
        let store = self.store_view(&self.tasks[i]);
        let label = self.tasks[i].disk.label.as_mut();
        match label.map(|label| {
            (
                destruction::may_restart_after_failed_claim(label, &store),
                label,
            )
        }) {
            Some((Err(_), _)) => return,
            Some((Ok(()), label)) => label.stopped_for_recovery_claim = None,
            None => {}
        }
        // The other tasks have not yet observed this task serving.
        self.tasks[i].reset_steady();
        self.start(i);
    }

    /// Starts Qdrant without `--bootstrap`: as a new Raft cluster on an empty disk, or else as the existing peer.
    fn start(&mut self, i: usize) {
        if self.tasks[i].group.is_none() {
            let peer = self.new_peer();
            let address = self.tasks[i].address;
            let label = self.tasks[i].disk.label.as_ref();
            self.groups.push(Group {
                voters: [(peer, address)].into(),
                cluster_identity: None,
                data: false,
                restore: match label.filter(|label| label.has_unfinished_restore) {
                    Some(label) => Restore::Due(label.generation.clone()),
                    None => Restore::Nothing,
                },
                leader: None,
                commit: 1,
            });
            let task = &mut self.tasks[i];
            task.group = Some(self.groups.len() - 1);
            task.disk.has_joined_raft = true;
            task.disk.peer_id = Some(peer);
        }
        self.tasks[i].up = true;
    }

    /// Joins whichever cluster the Qdrant at `via` belongs to (conformance.rs), provided that it can commit.
    fn join(&mut self, i: usize, formed: &ClusterIdentity, via: u8) {
        self.tasks[i].disk.label = Some(DataLabel::for_generation(formed, Stage::Joining));
        let Some(group) = self.join_group(i, via) else {
            return;
        };
        let peer = self.new_peer();
        let address = self.tasks[i].address;
        self.groups[group].voters.insert(peer, address);
        let data = self.groups[group].data;
        let task = &mut self.tasks[i];
        task.group = Some(group);
        task.up = true;
        task.disk.has_joined_raft = true;
        task.disk.peer_id = Some(peer);
        task.disk.has_collections = data;
    }

    /// The group that a join through this address would enter, if the join can succeed.
    fn join_group(&self, i: usize, via: u8) -> Option<usize> {
        let join_group = self.tasks.iter().position(|t| t.address == via)?;
        let reachable = join_group != i && !self.tasks[join_group].cut && !self.tasks[i].cut;
        self.tasks[join_group]
            .group
            .filter(|_| reachable && self.commits(join_group))
    }

    fn new_peer(&mut self) -> PeerId {
        self.tokens += 1;
        PeerId(u64::from(self.tokens))
    }

    fn write(&mut self, i: usize, write: Write, how: How) {
        if !self.may_write(i) {
            return;
        }
        match how {
            How::Late => self.store.late.push((self.tasks[i].name, write)),
            How::Answered | How::Unanswered => self.land(write, false),
        }
    }

    /// Applies a write to the store, with exclusive creation.
    pub fn land(&mut self, write: Write, late: bool) {
        match write {
            Write::Claim(number, claim) => {
                self.store.claims.entry(number).or_insert(claim);
            }
            Write::Outcome(number, outcome) => {
                let there = self.store.outcomes.contains_key(&number);
                if there && self.sabotage != Sabotage::Overwrite {
                    return;
                }
                if let ClaimOutcome::GenerationFormed(formed) = &outcome {
                    self.formed(formed, late);
                }
                self.store.outcomes.insert(number, outcome);
            }
            Write::End(end) => {
                self.store.ends.entry(end.generation.number).or_insert(end);
            }
        }
    }

    /// Records a newly formed generation, and checks that no detectable member of another generation is alive.
    fn formed(&mut self, formed: &ClusterIdentity, late: bool) {
        let new = self
            .history
            .iter()
            .all(|old| old.generation != formed.generation);
        let claimed = self
            .store
            .claims
            .get(&formed.generation.number)
            .is_some_and(|claim| claim.token == formed.generation.claim_token);
        if !new {
            return;
        }
        self.history.push(formed.clone());
        // Tasks ignore a generation whose claim is not in the store, so only a `claimed` one can violate an invariant.
        let overlooked_member = match formed.quorum_loss_survivors.is_empty() {
            true => self.alive_elsewhere(&formed.generation),
            false => self.left_out(formed, late),
        };
        let empty = formed.quorum_loss_survivors.is_empty() && !formed.has_unfinished_restore;
        if claimed && empty && (self.store.backups || (!late && !self.store.log.is_empty())) {
            self.broken = Some("an empty cluster was bootstrapped although backups exist");
        }
        if claimed && overlooked_member {
            self.broken = Some("a generation was formed while another was alive");
        }
        for task in &mut self.tasks {
            task.reset_steady();
        }
    }

    /// Whether a quorum recovery overlooked a detectable task of the previous generation that can still commit, or that
    /// holds data but is not listed as a survivor. The second case does not apply if the write to the store was
    /// delayed: the recovery was then decided before that task resumed, and the task's data is kept.
    fn left_out(&self, formed: &ClusterIdentity, late: bool) -> bool {
        // If the recovering task was paused between its decision and the write, treat the write as delayed.
        let mut founders = self.tasks.iter();
        let founder = founders.find(|task| task.disk.peer_id == Some(formed.bootstrapper));
        let late = late || founder.is_none_or(|task| task.steady < STEADY);
        self.tasks.iter().enumerate().any(|(i, task)| {
            let label = task.disk.label.as_ref();
            let of_it =
                label.is_some_and(|s| Some(&s.generation) == formed.previous_generation.as_ref());
            let counted = task
                .disk
                .peer_id
                .is_some_and(|peer| formed.quorum_loss_survivors.contains(&peer));
            let regroups = label.is_some_and(|s| s.recovery_claim.is_some());
            let noticed = match task.paused {
                Some(ticks) => ticks < LOSS_TIMEOUT - 1 && task.steady >= STEADY,
                None => task.steady >= STEADY && task.store,
            };
            let commits = task.runs() && self.commits(i) && !regroups;
            let is_needed = task.disk.has_collections && !self.is_behind_store(task);
            of_it && noticed && (commits || (!late && is_needed && !counted))
        })
    }

    /// Whether this task starts a quorum recovery ahead of a survivor with a higher commit index. A survivor is exempt
    /// if it has reported for the whole loss timeout that it cannot start the recovery.
    fn passed_over(&self, i: usize, mark: &OwnRecoveryClaim) -> bool {
        let waited = self.tasks[i].memory.others_cannot_claim_for >= TICK * u32::from(LOSS_TIMEOUT);
        let further = |task: &crate::model::world::Task| {
            let label = task.disk.label.as_ref();
            let of_it = label.is_some_and(|s| s.generation == mark.previous_generation);
            let begun = label
                .and_then(|s| s.recovery_claim.as_ref())
                .map(|mark| mark.commit_index_before_reset);
            let named = task
                .disk
                .peer_id
                .is_some_and(|peer| mark.survivors.contains_key(&peer));
            of_it && named && begun.unwrap_or(task.commit) > mark.commit_index_before_reset
        };
        let mut others = self
            .tasks
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != i);
        !waited && others.any(|(_, task)| further(task))
    }

    /// Whether a task of another generation holds collections or serves, and is detectable: it has run without faults,
    /// or has been paused for less than the loss timeout.
    fn alive_elsewhere(&self, formed: &GenerationId) -> bool {
        let founder = self.tasks.iter().find(|task| {
            let label = task.disk.label.as_ref();
            label.is_some_and(|s| s.generation == *formed) && task.steady >= STEADY
        });
        let reaches = |task: &crate::model::world::Task| {
            founder.is_some_and(|founder| {
                founder.reaches(task)
                    || self.store.members.contains_key(&task.id()) && !founder.cut && !task.cut
            })
        };
        self.tasks.iter().enumerate().any(|(i, task)| {
            let member =
                (task.is_member() || task.disk.has_collections || task.disk.has_quarantined_data)
                    && task
                        .disk
                        .label
                        .as_ref()
                        .is_none_or(|s| s.generation != *formed);
            let noticed = match task.paused {
                Some(ticks) => ticks < LOSS_TIMEOUT - 1 && task.steady >= STEADY,
                None => task.steady >= STEADY && (task.store || reaches(task)),
            };
            let is_outdated = task.disk.has_collections && self.is_behind_store(task);
            let holds = ((task.disk.has_collections || task.disk.has_quarantined_data)
                && !is_outdated)
                || (task.runs() && self.commits(i) && !task.cut);
            member && noticed && holds
        })
    }
}
