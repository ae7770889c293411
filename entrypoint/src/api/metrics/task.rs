//! The metrics that every task exports about itself.

use planner::alarms::AlarmName;

use super::figures::Figures;
use super::list as m;
use super::qdrant::Asked;
use crate::events;
use crate::log::recent_events;
use crate::platform::vitals::{Place, Vitals};
use crate::runtime::status::BackupBytes;
use crate::runtime::status::Status;

pub(super) fn general(figures: &mut Figures, status: &Status) {
    figures.put(&m::READY, Some(status.ready));
    figures.put(&m::ALARMS, Some(status.alarms.len()));
    for alarm in AlarmName::ALL {
        if status.raised.iter().any(|raised| raised.name == *alarm) {
            figures.with(&m::ALARM, &[("name", alarm.entry().name)], Some(1_u64));
        }
    }
    let qdrant = status.details.qdrant.as_deref();
    let info = [
        ("version", status.version.as_str()),
        ("qdrant", qdrant.unwrap_or_default()),
        ("zone", status.zone.as_deref().unwrap_or_default()),
    ];
    figures.with(&m::INFO, &info, Some(1_u64));
    figures.put(&m::LOST_LOG_LINES, Some(status.lost_log_lines));
    let counts = recent_events::counts();
    for (event, count) in &counts {
        figures.with(&m::EVENTS, &[("event", event.as_str())], Some(*count));
    }
    let count = |event: &str| counts.get(event).copied().unwrap_or(0);
    figures.put(&m::JOINED, Some(count(events::JOINED)));
    if status.controller.cluster.is_some() {
        figures.put(&m::DEAD, Some(count(events::PEER_GONE)));
        figures.put(&m::REMOVED, Some(count(events::PEER_REMOVED)));
    }
    let restarts = status
        .child
        .get("restarts")
        .and_then(|count| count.as_u64());
    figures.put(&m::QDRANT_RESTARTS, restarts);
    figures.put(&m::POD_RESTARTS, restarts);
    for (condition, holds) in [("true", status.ready), ("false", !status.ready)] {
        figures.with(&m::POD_READY, &[("condition", condition)], Some(holds));
    }
    figures.put(&m::STORE_WRITE, status.seen.store_write);
    if let Some(dns) = &status.seen.dns {
        figures.put(&m::DNS_ADDRESSES, dns.known().copied());
        figures.put(&m::DNS_FAILS, Some(dns.known().is_none()));
    }
    if let Some(BackupBytes { read, added }) = status.seen.backup_bytes {
        figures.put(&m::BACKUP_READ, Some(read));
        figures.put(&m::BACKUP_ADDED, Some(added));
    }
    figures.put(&m::CLUSTER_ENABLED, Some(true));
    if let Some(version) = qdrant {
        let labels = [("name", "qdrant"), ("version", version)];
        figures.with(&m::APP_INFO, &labels, Some(1_u64));
    }
}

pub(super) fn vitals(figures: &mut Figures, vitals: &Vitals) {
    figures.put(&m::OOM_KILLS, vitals.oom_kills);
    if let Some(memory) = &vitals.memory {
        figures.put(&m::MEMORY_LIMIT, memory.limit);
        let labels = [("resource", "memory"), ("unit", "byte")];
        figures.with(&m::LIMITS, &labels, memory.limit);
        figures.put(&m::MEMORY_CACHE, memory.cache);
        figures.put(&m::MEMORY_MAPPED, memory.mapped);
        figures.put(&m::MEMORY_RSS, memory.anonymous);
        figures.put(&m::MEMORY_WORKING_SET, memory.working_set());
    }
    if let Some(cpu) = &vitals.cpu {
        figures.put(&m::CPU, Some(cpu.used));
        figures.put(&m::CPU_PERIODS, cpu.periods);
        figures.put(&m::CPU_THROTTLED, cpu.throttled);
        figures.put(&m::CPU_HELD_BACK, cpu.held_back);
    }
    for (place, disk) in &vitals.disks {
        let labels = [("place", place.name())];
        figures.with(&m::DISK_SIZE, &labels, Some(disk.size));
        figures.with(&m::DISK_FREE, &labels, Some(disk.free));
    }
    if let Some(disk) = vitals.disks.get(&Place::Storage) {
        figures.put(&m::VOLUME_SIZE, Some(disk.size));
        figures.put(&m::VOLUME_USED, Some(disk.level().used));
        figures.put(&m::VOLUME_FREE, Some(disk.free));
        // Some file systems do not report inode counts.
        let counted = (disk.inodes > 0).then_some(disk);
        figures.put(&m::VOLUME_INODES, counted.map(|disk| disk.inodes));
        let used =
            |disk: &crate::platform::vitals::Disk| disk.inodes.saturating_sub(disk.inodes_free);
        figures.put(&m::VOLUME_INODES_USED, counted.map(used));
    }
    if let Some(qdrant) = &vitals.qdrant {
        figures.put(&m::DESCRIPTORS, qdrant.descriptors);
        figures.put(&m::DESCRIPTORS_LIMIT, qdrant.descriptors_limit);
        figures.put(&m::RSS_ANON, qdrant.anonymous);
    }
    if let Some(network) = &vitals.network {
        figures.put(&m::RECEIVED, Some(network.received));
        figures.put(&m::SENT, Some(network.sent));
    }
}

/// Adds the values from Qdrant's own `/metrics` and `/cluster`.
pub(super) fn qdrant(figures: &mut Figures, status: &Status, asked: Option<Asked>) {
    if let Some(asked) = asked {
        figures.put(&m::COLLECTIONS, asked.collections);
        figures.put(&m::VECTORS, asked.vectors);
        figures.put(&m::RECOVERY_MODE, asked.recovery_mode);
    }
    let Some(raft) = &status.seen.raft else {
        return;
    };
    figures.put(&m::CLUSTER_PEERS, Some(status.peers.len()));
    figures.put(&m::CLUSTER_PENDING, Some(raft.pending));
    figures.put(&m::CLUSTER_TERM, Some(raft.term));
    figures.put(&m::CLUSTER_COMMIT, Some(raft.commit));
    figures.put(&m::CLUSTER_VOTER, status.is_voter);
}
