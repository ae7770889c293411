//! Variable names of earlier releases, which remain valid as aliases.

/// The old name of `ENTRYPOINT_BACKUP_INTERVAL`.
pub(super) const OLD_BACKUP_INTERVAL_NAME: &str = "ENTRYPOINT_SETS";

/// Pairs of an old variable name and its current name.
pub const OLD_NAMES: &[(&str, &str)] = &[
    (OLD_BACKUP_INTERVAL_NAME, "ENTRYPOINT_BACKUP_INTERVAL"),
    ("ENTRYPOINT_KEEP_ALL", "ENTRYPOINT_BACKUP_KEEP_ALL"),
    ("ENTRYPOINT_KEEP_HOURLY", "ENTRYPOINT_BACKUP_KEEP_HOURLY"),
    ("ENTRYPOINT_KEEP_DAILY", "ENTRYPOINT_BACKUP_KEEP_DAILY"),
    ("ENTRYPOINT_KEEP_MONTHLY", "ENTRYPOINT_BACKUP_KEEP_MONTHLY"),
    ("ENTRYPOINT_PROOF", "ENTRYPOINT_BACKUP_VERIFY"),
    ("ENTRYPOINT_BEAT", "ENTRYPOINT_HEARTBEAT"),
    ("ENTRYPOINT_HEAL", "ENTRYPOINT_REPAIR"),
    ("ENTRYPOINT_REQUORUM", "ENTRYPOINT_QUORUM_RECOVERY"),
    ("ENTRYPOINT_GONE_TIMEOUT", "ENTRYPOINT_DEAD_TIMEOUT"),
    ("ENTRYPOINT_COPIES", "ENTRYPOINT_REPLICATION_FACTOR"),
];

pub(super) fn current_name(name: &'static str) -> &'static str {
    let renamed = OLD_NAMES.iter().find(|(old, _)| *old == name);
    renamed.map_or(name, |(_, new)| new)
}
