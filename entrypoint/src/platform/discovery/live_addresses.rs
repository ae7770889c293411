//! Tracks the addresses at which one of this service's tasks was recently alive.
//!
//! A record in the store outlives its task, and a copy of the store may be used in another network. A record alone
//! therefore does not prove that its address still belongs to this service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use planner::ids::TaskId;
use planner::records::{HeartbeatRecord, NodeState};

type Members = BTreeMap<TaskId, HeartbeatRecord>;

#[derive(Debug)]
pub(crate) struct LiveAddresses {
    /// How long an address stays confirmed after a task was last seen alive at it.
    ttl: Duration,
    last_read: Option<(Instant, Members)>,
    last_alive: BTreeMap<IpAddr, Instant>,
}

impl LiveAddresses {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            last_read: None,
            last_alive: BTreeMap::new(),
        }
    }

    /// Confirms the addresses of the tasks whose heartbeat records have changed since the previous read of the store.
    pub(crate) fn observe_heartbeats(&mut self, members: &Members, now: Instant) {
        let Some((read_at, previous)) = self.last_read.replace((now, members.clone())) else {
            return;
        };
        for (task, member) in members {
            let written = match previous.get(task) {
                Some(earlier) => earlier != member,
                // Confirm the address of a new task with an empty disk immediately, because probing it without the API
                // key would return 401 and restart the loss timeout. A new record in any other state is no proof of a
                // live task: it may come from a copy of the store that is still in progress.
                None => member.state == NodeState::Empty,
            };
            if written {
                // The heartbeat may have been written just after the previous read, so use the time of that read.
                self.confirm(member.address, read_at);
            }
        }
    }

    /// Records that one of this service's tasks was alive at `address`.
    pub(crate) fn confirm(&mut self, address: IpAddr, at: Instant) {
        self.last_alive
            .retain(|_, alive| at.saturating_duration_since(*alive) < self.ttl);
        let alive = self.last_alive.entry(address).or_insert(at);
        *alive = at.max(*alive);
    }

    pub(crate) fn all(&self, now: Instant) -> impl Iterator<Item = IpAddr> {
        let addresses = self.last_alive.keys().copied();
        addresses.filter(move |address| self.contains(*address, now))
    }

    pub(crate) fn contains(&self, address: IpAddr, now: Instant) -> bool {
        let alive = self.last_alive.get(&address);
        alive.is_some_and(|alive| now.saturating_duration_since(*alive) < self.ttl)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use planner::records::FORMAT;

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));
    const TTL: Duration = Duration::from_secs(240);
    const STEP: Duration = Duration::from_secs(2);

    fn members(state: NodeState, counter: u64) -> Members {
        let member = HeartbeatRecord {
            format: FORMAT,
            counter,
            state,
            address: ADDRESS,
            generation: None,
            has_quarantined_data: false,
            peer_id: None,
            voters: Default::default(),
            applied_index: None,
            zone: None,
            revision: None,
        };
        [("task".into(), member)].into()
    }

    /// Whether two reads of the store, `gap` apart, confirm the address.
    fn confirms(first: &Members, second: &Members, gap: Duration) -> bool {
        let (mut live, start) = (LiveAddresses::new(TTL), Instant::now());
        live.observe_heartbeats(first, start);
        assert!(!live.contains(ADDRESS, start));
        live.observe_heartbeats(second, start + gap);
        live.contains(ADDRESS, start + gap)
    }

    #[test]
    fn only_a_recent_change_of_the_heartbeat_confirms_an_address() {
        let member = |heartbeat| members(NodeState::Member, heartbeat);
        assert!(!confirms(&member(7), &member(7), STEP));
        assert!(confirms(&member(7), &member(8), STEP));
        assert!(confirms(&member(7), &member(1), STEP), "a restart");
        assert!(!confirms(&member(7), &member(8), TTL));
    }

    #[test]
    fn a_new_record_confirms_its_address_only_for_an_empty_task() {
        let (none, empty) = (Members::new(), members(NodeState::Empty, 1));
        assert!(confirms(&none, &empty, STEP));
        assert!(!confirms(&empty, &empty, STEP));
        assert!(!confirms(&none, &members(NodeState::Member, 7), STEP));
    }

    #[test]
    fn a_confirmation_expires_after_the_latest_sign_of_life() {
        let (mut live, start) = (LiveAddresses::new(TTL), Instant::now());
        live.confirm(ADDRESS, start + STEP);
        live.confirm(ADDRESS, start);
        assert!(live.contains(ADDRESS, start + TTL));
        assert!(!live.contains(ADDRESS, start + TTL + STEP));
    }
}
