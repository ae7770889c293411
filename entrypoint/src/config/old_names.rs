//! Variable names of earlier releases, which remain valid as aliases.

use planner::release::OLD_VARIABLE_NAMES;

/// The old name of `ENTRYPOINT_BACKUP_INTERVAL`.
pub(super) const OLD_BACKUP_INTERVAL_NAME: &str = "ENTRYPOINT_SETS";

pub(super) fn current_name(name: &'static str) -> &'static str {
    let renamed = OLD_VARIABLE_NAMES.iter().find(|(old, _)| *old == name);
    renamed.map_or(name, |(_, new)| new)
}
