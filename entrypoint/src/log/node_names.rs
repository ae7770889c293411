//! Replaces Raft peer IDs in a message with the names that the status page and the commands use.
//!
//! Messages are worded with `peer ID`, because the planner often knows no more, and because Qdrant's own log has only
//! that ID. They get their names where they are shown: in alarms, plans, progress and recent events.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

use planner::ids::{PeerId, TaskId};

/// Messages also mention nodes that have left, so a name is kept until this many newer ones are known.
const MAX_NAMES: usize = 1024;

static NAMES: Mutex<NodeNames> = Mutex::new(NodeNames(VecDeque::new()));

/// Ignores lock poisoning, because a panic cannot leave the list inconsistent.
fn names() -> MutexGuard<'static, NodeNames> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn remember(peer: PeerId, task: &TaskId) {
    names().remember(peer, task);
}

/// A peer whose task this process has never known keeps its ID.
pub(crate) fn with_node_names(message: impl Display) -> String {
    let message = message.to_string();
    names().apply(&message)
}

struct NodeNames(VecDeque<(PeerId, TaskId)>);

impl NodeNames {
    fn remember(&mut self, peer: PeerId, task: &TaskId) {
        self.0.retain(|(known, _)| *known != peer);
        self.0.push_front((peer, task.clone()));
        self.0.truncate(MAX_NAMES);
    }

    fn apply(&self, message: &str) -> String {
        let message = self.replace(message, "peer ", "node ");
        let message = self.replace(&message, "Peer ", "Node ");
        let message = self.replace(&message, " peer=", " node=");
        // As in `from peer 1 to 2`. IDs are random 53-bit numbers, so no count is mistaken for one.
        self.replace(&message, " to ", " to ")
    }

    fn replace(&self, message: &str, before_id: &str, before_name: &str) -> String {
        let mut parts = message.split(before_id);
        let mut named = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_alphanumeric());
            let (word, rest) = part.split_at(end.unwrap_or(part.len()));
            let id = word.parse().map(PeerId);
            match self.0.iter().find(|(peer, _)| id == Ok(*peer)) {
                Some((_, task)) => named.extend([before_name, task.0.as_str(), rest]),
                None => named.extend([before_id, part]),
            }
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_peers_get_their_names_and_nothing_else_changes() {
        let mut names = NodeNames(VecDeque::new());
        for (peer, task) in [(71, "replaced"), (71, "one"), (72, "two")] {
            names.remember(PeerId(peer), &task.into());
        }
        for (message, named) in [
            (
                "move c/71 from peer 71 to 72",
                "move c/71 from node one to two",
            ),
            ("Peer 72: dead peer=72", "Node two: dead node=two"),
            ("peer 712, peer 71a, peer é", "peer 712, peer 71a, peer é"),
        ] {
            assert_eq!(names.apply(message), named);
        }
    }

    #[test]
    fn the_oldest_name_is_forgotten() {
        let mut names = NodeNames(VecDeque::new());
        for peer in (0..).take(MAX_NAMES + 1) {
            names.remember(PeerId(peer), &"a".into());
        }
        assert_eq!(names.apply("peer 0, peer 1"), "peer 0, node a");
    }
}
