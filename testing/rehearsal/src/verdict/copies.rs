//! Invariants that the entrypoint's actions on replicas must preserve, checked on every observation.

use std::collections::{BTreeMap, BTreeSet};

use super::Failure;
use crate::observe::copies::{Collection, Holder, Look, Transfer};

/// One task's view of one shard: the reporting task, the collection and the shard id.
type ShardView = (usize, String, u32);

/// How many seconds may pass between the removal of a moved shard's source replica and the target becoming Active. A
/// node applies the end of a move in several steps, and the intermediate states are visible.
const APPLYING: f64 = 5.0;

/// Checks successive observations of the replicas.
///
/// Each task's view is tracked separately: a single view only moves forward along the Raft log, but the views of two
/// tasks may differ at any moment.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// The latest peer id of each task that has ever had one.
    peers: BTreeMap<usize, u64>,
    /// Peer ids of the currently faulted tasks, including the ids they had before rejoining.
    harmed: BTreeSet<u64>,
    /// The peer ids that each currently faulted task has had, by task number.
    hurt: BTreeMap<usize, BTreeSet<u64>>,
    /// Tasks that were voters in the last observation. A joining task replays the whole log and shows old states.
    voting: BTreeSet<usize>,
    /// For each task's view of a shard, the peers with an Active replica.
    active: BTreeMap<ShardView, BTreeSet<u64>>,
    /// For each task's view of a shard, the peers with a replica in any state.
    listed: BTreeMap<ShardView, BTreeSet<u64>>,
    /// The replica count of each shard when it was first observed, which is the count it was created with.
    first: BTreeMap<(String, u32), usize>,
    /// Running or recently finished shard moves, and when each was last seen.
    moves: BTreeMap<ShardView, BTreeMap<Transfer, f64>>,
    /// Moves whose source replica is gone but whose target is not Active yet. Maps the shard and target peer to the
    /// source peer and the time it disappeared.
    owed: BTreeMap<(ShardView, u64), (u64, f64)>,
    /// The transfers that the entrypoint started, as each task last reported them.
    ours: BTreeMap<usize, BTreeSet<(String, Transfer)>>,
    /// When any task last showed a replica as Dead, by collection, shard and peer.
    dead: BTreeMap<(String, u32, u64), f64>,
    /// When each task last showed its replicas.
    shown: BTreeMap<usize, f64>,
    /// Number of replicas on live tasks that Qdrant itself marked Dead after a failed write.
    pub deactivated: usize,
}

impl Watch {
    /// Checks one observation. `harmed` holds the tasks that the scenario has killed or frozen and that are not yet
    /// repaired.
    pub(crate) fn look(&mut self, look: &Look, harmed: &BTreeSet<usize>) -> Vec<Failure> {
        let peer_of = |holder: &Holder| Some((holder.task, holder.peer().or(holder.stored_peer)?));
        self.hurt.retain(|task, _| harmed.contains(task));
        self.note_hurt(harmed);
        self.peers.extend(look.holders.iter().filter_map(peer_of));
        self.note_hurt(harmed);
        self.harmed = self.hurt.values().flatten().copied().collect();
        let voting: BTreeSet<usize> = look.live().filter(|h| h.votes()).map(|h| h.task).collect();
        let before = std::mem::replace(&mut self.voting, voting);
        self.note_dead(look);
        let mut failures = Vec::new();
        for holder in look.live().filter(|holder| before.contains(&holder.task)) {
            let Some(collections) = &holder.collections else {
                continue;
            };
            failures.extend(self.one_of_a_shard(holder, collections));
            for (name, collection) in collections {
                failures.extend(self.never_fewer(look.at, holder.task, name, collection));
            }
            self.shown.insert(holder.task, look.at);
        }
        failures
    }

    fn note_dead(&mut self, look: &Look) {
        let voters = look.live().filter(|holder| holder.votes());
        for (name, collection) in voters.flat_map(|it| it.collections.iter().flatten()) {
            for (shard, copies) in &collection.shards {
                let dead = copies.iter().filter(|(_, copy)| copy.state == "Dead");
                self.dead
                    .extend(dead.map(|(peer, _)| ((name.clone(), *shard, *peer), look.at)));
            }
        }
    }

    fn note_hurt(&mut self, harmed: &BTreeSet<usize>) {
        for task in harmed {
            let peer = self.peers.get(task).copied();
            self.hurt.entry(*task).or_default().extend(peer);
        }
    }

    /// Checks that every shard has at least `least` Active replicas on live tasks during a rolling update or scaling,
    /// allowing one fewer for each faulted task. Uses the most recent view.
    pub(crate) fn fewer(
        &self,
        look: &Look,
        least: usize,
        harmed: &BTreeSet<usize>,
    ) -> Option<Failure> {
        let newest = look.newest()?;
        // A task that is slow to respond still counts as live.
        let peer = |holder: &Holder| holder.peer().or(self.peers.get(&holder.task).copied());
        let living = look.live().filter(|holder| !harmed.contains(&holder.task));
        let living: BTreeSet<u64> = living.filter_map(peer).collect();
        for (name, collection) in newest.collections.as_ref()? {
            for (shard, copies) in &collection.shards {
                let active = copies.iter().filter(|(_, copy)| copy.active());
                let available = active.filter(|(peer, _)| living.contains(*peer)).count();
                if available + harmed.len() < least {
                    let states: Vec<String> = copies
                        .iter()
                        .map(|(peer, copy)| {
                            let task = self.peers.iter().find(|(_, known)| *known == peer);
                            let task = task.map_or("?".into(), |(task, _)| format!("t{task}"));
                            let gone = if living.contains(peer) { "" } else { ", gone" };
                            format!("{task} {}{gone}", copy.state)
                        })
                        .collect();
                    let detail = format!(
                        "{name}/{shard} has {available} replicas on live tasks, but needs at least {least}: {}",
                        states.join(", ")
                    );
                    return Some(Failure::new("at most one replica is missing", detail));
                }
            }
        }
        None
    }

    /// Checks that no Active replica on a healthy task is overwritten or dropped, unless it was moved or is surplus. A
    /// replica that becomes Dead was deactivated by Qdrant; this is counted but is not a violation.
    fn never_fewer(&mut self, at: f64, task: usize, name: &str, now: &Collection) -> Vec<Failure> {
        let mut failures = Vec::new();
        for (shard, copies) in &now.shards {
            let place = (task, name.to_owned(), *shard);
            let active: BTreeSet<u64> = copies
                .iter()
                .filter_map(|(peer, copy)| copy.active().then_some(*peer))
                .collect();
            let before = self.active.insert(place.clone(), active.clone());
            let before = before.unwrap_or_default();
            let first = *self
                .first
                .entry((name.to_owned(), *shard))
                .or_insert(copies.len());
            let mine = now.transfers.iter().filter(|t| t.shard == *shard);
            let moving = mine.filter(|t| !t.keeps).map(|t| (t.clone(), at));
            let moves = self.moves.entry(place.clone()).or_default();
            moves.extend(moving);
            moves.retain(|_, seen| at - *seen <= APPLYING);
            let taken = |peer: &u64, became: &str| {
                let detail = format!(
                    "the replica of {name}/{shard} on peer {peer} was Active and is {became}; \
                     t{task} reports that the Active peers changed from {before:?} to {active:?}"
                );
                Failure::new("the entrypoint never removes a needed replica", detail)
            };
            for peer in &before {
                if active.contains(peer) || self.harmed.contains(peer) {
                    continue;
                }
                let revives = |t: &Transfer| t.revives && (t.shard, t.to) == (*shard, *peer);
                let dead = self.dead.get(&(name.to_owned(), *shard, *peer));
                let was_dead = dead.is_some_and(|dead| Some(dead) >= self.shown.get(&task));
                match copies.get(peer).map(|copy| copy.state.as_str()) {
                    Some("Dead") => self.deactivated += 1,
                    // Qdrant is recovering the replica, so it must have been Dead between two observations.
                    Some(_) if now.transfers.iter().any(revives) => self.deactivated += 1,
                    // That recovery may have fallen back to a snapshot before this task responded again.
                    Some(_) if was_dead => self.deactivated += 1,
                    Some(state) => failures.push(taken(peer, state)),
                    // A shard move started and finished between two observations, so its target is now Active.
                    None if active.iter().any(|other| !before.contains(other)) => {}
                    // A surplus replica was dropped after an absent peer returned.
                    None if before.len() > first && active.len() >= first => {}
                    None => {
                        let moved = moves.keys().find(|moved| moved.from == *peer);
                        // Qdrant reads its local replica's state first, so that state may predate a finished move.
                        let own = self.peers.get(&task).copied();
                        let arrives = |own: &u64| {
                            let state = copies.get(own).map(|copy| copy.state.as_str());
                            matches!(state, Some("Partial" | "Recovery"))
                        };
                        match moved.map(|moved| moved.to).or(own.filter(arrives)) {
                            Some(to) => drop(self.owed.insert((place.clone(), to), (*peer, at))),
                            None => failures.push(taken(peer, "dropped")),
                        }
                    }
                }
            }
            self.owed.retain(|(view, to), (from, since)| {
                let open = *view != place || !(active.contains(to) || self.harmed.contains(to));
                if open && *view == place && at - *since > APPLYING {
                    failures.push(taken(
                        from,
                        "dropped, and the target of its move is not Active",
                    ));
                    return false;
                }
                open
            });
        }
        failures
    }

    /// Checks that the entrypoint runs at most one transfer per shard. Transfers to replicas that were already listed
    /// are Qdrant's own recoveries and are ignored. An overlap must appear in two consecutive observations, because the
    /// collections are not read atomically.
    fn one_of_a_shard(
        &mut self,
        holder: &Holder,
        collections: &BTreeMap<String, Collection>,
    ) -> Option<Failure> {
        let before = self.ours.get(&holder.task).cloned().unwrap_or_default();
        let mut ours = BTreeSet::new();
        for (name, collection) in collections {
            for transfer in &collection.transfers {
                let key = (name.clone(), transfer.clone());
                let place = (holder.task, name.clone(), transfer.shard);
                let listed = self.listed.get(&place);
                let fresh = listed.is_some_and(|listed| !listed.contains(&transfer.to));
                if fresh || before.contains(&key) {
                    ours.insert(key);
                }
            }
            for (shard, copies) in &collection.shards {
                let place = (holder.task, name.clone(), *shard);
                self.listed.insert(place, copies.keys().copied().collect());
            }
        }
        let both: Vec<_> = ours.intersection(&before).collect();
        // The set is sorted by collection and shard, so transfers of one shard are adjacent.
        let same = |pair: &&[&(String, Transfer)]| match pair {
            [(name, one), (other, two)] => name == other && one.shard == two.shard,
            _ => false,
        };
        let failure = both.windows(2).find(same).map(|pair| {
            let name = |(name, t): &&(String, Transfer)| {
                format!("{name}/{} from {} to {}", t.shard, t.from, t.to)
            };
            let names: Vec<String> = pair.iter().map(name).collect();
            let detail = format!("t{} sees {}", holder.task, names.join(" and "));
            Failure::new("one transfer of a shard at a time", detail)
        });
        self.ours.insert(holder.task, ours);
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::copies::Copy;
    use crate::observe::sample::Raft;

    /// Builds one task's view of shard 0 of collection `c` from its replica states and transfers.
    fn look(copies: &[(u64, &str)], transfers: &[(u64, u64, bool)]) -> Look {
        let copy = |state: &str| Copy {
            state: state.into(),
            points: None,
        };
        let transfer = |(from, to, keeps): &(u64, u64, bool)| Transfer {
            shard: 0,
            from: *from,
            to: *to,
            keeps: *keeps,
            revives: false,
        };
        let copies = copies.iter().map(|(peer, state)| (*peer, copy(state)));
        let collection = Collection {
            shards: [(0, copies.collect())].into(),
            transfers: transfers.iter().map(transfer).collect(),
            ..Collection::default()
        };
        let holder = |task: usize| Holder {
            task,
            raft: Some(Raft {
                peer_id: task as u64,
                is_voter: true,
                ..Raft::default()
            }),
            collections: (task == 1).then(|| [("c".to_owned(), collection.clone())].into()),
            ..Holder::default()
        };
        Look {
            at: 0.0,
            holders: (1..=3).map(holder).collect(),
        }
    }

    fn judge(looks: &[Look], harmed: &[usize]) -> Vec<String> {
        let harmed = harmed.iter().copied().collect();
        let mut watch = watch();
        let failures = looks.iter().flat_map(|look| watch.look(look, &harmed));
        failures.map(|failure| failure.invariant).collect()
    }

    /// Returns a replica checker that has already seen all tasks as voters.
    fn watch() -> Watch {
        Watch {
            voting: (1..=3).collect(),
            ..Watch::default()
        }
    }

    const A: &str = "Active";
    const TAKEN: &str = "the entrypoint never removes a needed replica";

    #[test]
    fn dropping_a_replica_of_a_live_task_is_a_violation() {
        let before = look(&[(1, A), (2, A), (3, A)], &[]);
        let after = look(&[(1, A), (2, A)], &[]);
        assert_eq!(judge(&[before.clone(), after.clone()], &[]), [TAKEN]);
        assert_eq!(judge(&[before.clone(), after], &[3]), [""; 0]);
        let overwritten = look(&[(1, A), (2, A), (3, "Recovery")], &[(1, 3, true)]);
        assert_eq!(judge(&[before.clone(), overwritten.clone()], &[]), [TAKEN]);
        let mut revived = overwritten;
        for collection in revived
            .holders
            .iter_mut()
            .flat_map(|it| it.collections.iter_mut().flatten())
        {
            let transfers = std::mem::take(&mut collection.1.transfers).into_iter();
            collection.1.transfers = transfers
                .map(|it| Transfer {
                    revives: true,
                    ..it
                })
                .collect();
        }
        assert_eq!(judge(&[before, revived], &[]), [""; 0]);
    }

    #[test]
    fn a_replica_may_be_overwritten_if_another_task_has_shown_it_dead_meanwhile() {
        let at = |at, look| Look { at, ..look };
        let whole = look(&[(1, A), (2, A), (3, A)], &[]);
        let mut dead = look(&[(1, A), (2, A), (3, "Dead")], &[]);
        dead.holders[1].collections = dead.holders[0].collections.take();
        let overwritten = at(
            2.0,
            look(&[(1, A), (2, A), (3, "Recovery")], &[(1, 3, true)]),
        );
        let meanwhile = [whole.clone(), at(1.0, dead.clone()), overwritten.clone()];
        assert_eq!(judge(&meanwhile, &[]), [""; 0]);
        assert_eq!(judge(&[dead, at(1.0, whole), overwritten], &[]), [TAKEN]);
    }

    #[test]
    fn only_a_surplus_replica_may_be_dropped() {
        let few = look(&[(1, A), (2, A)], &[]);
        let more = look(&[(1, A), (2, A), (3, A)], &[]);
        let other = look(&[(1, A), (3, A)], &[]);
        assert_eq!(judge(&[few, more.clone(), other], &[]), [""; 0]);
        let two = look(&[(1, A), (2, A)], &[]);
        assert_eq!(judge(&[more, two], &[]), [TAKEN]);
    }

    #[test]
    fn at_most_one_replica_may_be_missing() {
        let mut watch = watch();
        let whole = look(&[(1, A), (2, A), (3, A)], &[]);
        watch.look(&whole, &BTreeSet::new());
        let no_faults = BTreeSet::new();
        assert_eq!(watch.fewer(&whole, 2, &no_faults), None);
        let mut one_gone = whole.clone();
        one_gone.holders.pop();
        assert_eq!(watch.fewer(&one_gone, 2, &no_faults), None);
        // The replacement has no Active replica yet, and a second task is stopped.
        let mut two_gone = look(&[(1, A), (2, A), (3, A), (4, "Recovery")], &[]);
        two_gone.holders.truncate(1);
        let failure = watch.fewer(&two_gone, 2, &no_faults).unwrap();
        assert_eq!(failure.invariant, "at most one replica is missing");
        assert!(failure.detail.contains("t3 Active, gone"), "{failure}");
        // The scenario itself killed one of the two tasks.
        assert_eq!(watch.fewer(&two_gone, 2, &[3].into()), None);
        // A task that is slow to respond still holds its replicas.
        let mut slow = whole;
        slow.holders[1].raft = None;
        slow.holders[2].raft = None;
        assert_eq!(watch.fewer(&slow, 2, &no_faults), None);
    }

    #[test]
    fn a_replica_that_missed_a_write_is_counted_but_is_not_a_violation() {
        let mut watch = watch();
        for state in [A, "Dead", "Recovery", A] {
            let look = look(&[(1, A), (2, state)], &[]);
            assert_eq!(watch.look(&look, &BTreeSet::new()), []);
        }
        assert_eq!(watch.deactivated, 1);
    }

    #[test]
    fn a_stopping_task_that_has_never_responded_may_lose_its_replica() {
        let mut before = look(&[(1, A), (2, A), (3, A)], &[]);
        let mut after = look(&[(1, A), (2, A)], &[]);
        for look in [&mut before, &mut after] {
            (look.holders[2].raft, look.holders[2].stored_peer) = (None, Some(3));
        }
        assert_eq!(judge(&[before.clone(), after.clone()], &[]), [TAKEN]);
        assert_eq!(judge(&[before, after], &[3]), [""; 0]);
    }

    #[test]
    fn a_moved_replica_is_not_a_lost_one() {
        let before = look(&[(1, A), (2, A)], &[]);
        let moving = look(&[(1, A), (2, A), (3, "Recovery")], &[(2, 3, false)]);
        let after = look(&[(1, A), (3, A)], &[]);
        let slow = [before.clone(), moving.clone(), after.clone()];
        assert_eq!(judge(&slow, &[]), [""; 0]);
        assert_eq!(judge(&[before, after.clone()], &[]), [""; 0]);
        // The source replica is gone, so the target must become Active within `APPLYING` seconds.
        let mut early = look(&[(1, A), (3, "Recovery")], &[]);
        let mut late = early.clone();
        (early.at, late.at) = (1.0, 7.0);
        let soon = [moving.clone(), early.clone(), after];
        assert_eq!(judge(&soon, &[]), [""; 0]);
        assert_eq!(
            judge(&[moving.clone(), early.clone(), late.clone()], &[]),
            [TAKEN]
        );
        // The `APPLYING` time limit does not apply if the target's task was killed.
        assert_eq!(judge(&[moving, early, late], &[3]), [""; 0]);
    }

    #[test]
    fn the_target_of_a_move_may_report_its_own_replica_late() {
        let before = look(&[(2, A), (3, A)], &[]);
        let after = look(&[(1, A), (3, A)], &[]);
        for (own, failures) in [("Partial", &[][..]), ("Recovery", &[]), ("Dead", &[TAKEN])] {
            let torn = look(&[(1, own), (3, A)], &[]);
            let looks = [before.clone(), torn, after.clone()];
            assert_eq!(judge(&looks, &[]), failures, "{own}");
        }
        let torn = look(&[(1, "Partial"), (3, A)], &[]);
        let late = Look {
            at: 7.0,
            ..torn.clone()
        };
        assert_eq!(judge(&[before, torn, late], &[]), [TAKEN]);
    }

    #[test]
    fn concurrent_transfers_of_one_shard_are_a_violation() {
        let before = look(&[(1, A)], &[]);
        let copies = [(1, A), (2, "Recovery"), (3, "Recovery")];
        let both = look(&copies, &[(1, 2, true), (1, 3, true)]);
        let all = [before.clone(), both.clone(), both.clone()];
        assert_eq!(judge(&all, &[]), ["one transfer of a shard at a time"]);
        // One observation is not enough: the second transfer may have started after the first ended.
        assert_eq!(judge(&[before, both.clone()], &[]), [""; 0]);
        // Qdrant's own recoveries are ignored.
        let dead = look(&[(1, A), (2, "Dead"), (3, "Dead")], &[]);
        assert_eq!(judge(&[dead, both.clone(), both], &[]), [""; 0]);
    }

    #[test]
    fn states_replayed_by_a_joining_task_are_ignored() {
        let mut then = look(&[(1, A), (2, A), (3, A)], &[]);
        for holder in &mut then.holders {
            holder.raft.as_mut().unwrap().is_voter = false;
        }
        let now = look(&[(1, A), (2, A)], &[]);
        let mut watch = Watch::default();
        for look in [&then, &now, &now] {
            assert_eq!(watch.look(look, &BTreeSet::new()), []);
        }
    }

    #[test]
    fn a_faulted_task_is_exempt_only_until_it_is_repaired() {
        let whole = look(&[(1, A), (2, A), (3, A)], &[]);
        let mut watch = watch();
        let fewer = look(&[(1, A), (2, A)], &[]);
        for (harmed, failures) in [(vec![3], 0), (vec![], 1)] {
            let harmed = harmed.into_iter().collect();
            assert_eq!(watch.look(&whole, &harmed), []);
            assert_eq!(watch.look(&fewer, &harmed).len(), failures);
        }
    }
}
