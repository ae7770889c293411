//! Decides on the alarms beside a task's own decision: silent nodes, missing copies, late backups, a failing canary.

use core::time::Duration;

use super::{AlarmName, Raised};
use crate::ids::PeerId;
use crate::repair::cluster_view::Peer;
use crate::repair::liveness::Liveness;

/// One question that is not answered, or a copy that is a moment late, is no news.
const PATIENCE: Duration = Duration::from_secs(5);
/// A backup may take so long beside its interval.
const BACKUP_TAKES: Duration = Duration::from_secs(600);

/// That a node does not answer. One that said that it ends is expected to.
pub fn node_silent(id: PeerId, peer: &Peer) -> Option<Raised> {
    let (what, lasted) = match &peer.liveness {
        Liveness::Alive => return None,
        Liveness::Hung { lasted } => ("its task answers and its Qdrant does not", *lasted),
        Liveness::Unsure { lasted, .. } => ("it does not answer", *lasted),
        Liveness::Dead { .. } => ("it does not answer", Duration::MAX),
    };
    (lasted >= PATIENCE && !peer.details.ending).then(|| {
        let zone = peer.zone.as_ref().map_or("an unknown zone", |zone| &zone.0);
        let text = format!("node {id} in {zone} ({}): {what}", peer.uri);
        Raised::new(AlarmName::NodeSilent, text)
    })
}

/// That copies have been missing for so long.
pub fn copies_missing(lasted: Duration) -> Option<Raised> {
    let text = "shards have fewer copies on nodes that answer than they should: `entrypoint plan` on this task says what is done about it";
    (lasted >= PATIENCE).then(|| Raised::new(AlarmName::CopiesMissing, text))
}

/// That the newest complete backup, of this age, is old, while there has been something to back up for `filled`.
pub fn backup_overdue(
    interval: Duration,
    filled: Duration,
    age: Option<Duration>,
) -> Option<Raised> {
    let limit = interval * 2 + BACKUP_TAKES;
    let text = "no complete backup was made for two intervals: `entrypoint status` on this task says what it waits for";
    (filled >= limit && age.is_none_or(|age| age > limit))
        .then(|| Raised::new(AlarmName::BackupOverdue, text))
}

/// That the canary has failed again, the last time in these steps.
pub fn canary_fails(in_a_row: u32, steps: &[&str]) -> Option<Raised> {
    (in_a_row >= 2).then(|| {
        let steps = steps.join(", ");
        let text = format!("the canary fails to {steps}: `entrypoint canary` says where and why");
        Raised::new(AlarmName::CanaryFails, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_overdue_when_there_was_something_to_back_up() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (filled, age, overdue) in [
            (0, Some(60), false),
            (20, Some(60), true),
            (20, Some(10), false),
            (20, None, true),
        ] {
            let raised = backup_overdue(minutes(1), minutes(filled), age.map(minutes));
            assert_eq!(raised.is_some(), overdue, "{filled} {age:?}");
        }
    }
}
