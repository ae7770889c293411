//! Decides when the canary may run, and which collections it may delete.
//!
//! The canary is a small collection that the controller's task creates, writes, reads and deletes to test the cluster
//! as a client would. Deleting the wrong collection would lose data, so a canary must be identified in three ways: by
//! its name, by the record written before its creation, and by its small point count.

use derive_more::Display;

const PREFIX: &str = "entrypoint-canary-";
/// The number of hexadecimal digits that follow the prefix in a canary's name.
const TOKEN: usize = 16;
/// The number of points that a canary writes.
pub const POINTS: u64 = 8;

/// A collection name in the format that canaries use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanaryName(String);

impl CanaryName {
    /// Builds the name from a token, formatted as 16 hexadecimal digits.
    pub fn new(token: u64) -> Self {
        Self(format!("{PREFIX}{token:016x}"))
    }

    /// Returns `None` unless `name` has the format of a canary's name.
    pub fn parse(name: &str) -> Option<Self> {
        let token = name.strip_prefix(PREFIX)?;
        let hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        (token.len() == TOKEN && token.bytes().all(hex)).then(|| Self(name.to_owned()))
    }

    /// Returns the collection name to use with Qdrant.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The state of the cluster just before a canary run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CanaryInput {
    /// This task's Qdrant is the Raft leader, and its data is confirmed to belong to the current cluster.
    pub is_leader: bool,
    /// Whether the last Raft write committed; `None` if unknown.
    pub can_commit: Option<bool>,
    /// Disaster recovery is in progress.
    pub restoring: bool,
    /// An operator has paused the controller.
    pub paused: bool,
    /// This task is shutting down, or the service's desired count is zero.
    pub is_stopping: bool,
    /// The number of unreachable nodes; `None` if unknown.
    pub unreachable_nodes: Option<usize>,
    /// How many more collections `storage.max_collections` allows; `None` without a limit.
    pub free_collections: Option<usize>,
}

/// Why the canary does not run.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum CanaryPause {
    /// Another task is the leader.
    #[display("only the leader runs the canary")]
    NotController,
    /// The last Raft write failed, or its result is unknown.
    #[display("cannot confirm that Raft is committing entries")]
    NoCommits,
    /// A backup is being restored.
    #[display("a backup is being restored")]
    Restoring,
    /// An operator has paused the controller.
    #[display("the controller is paused (run `entrypoint resume` to continue)")]
    Paused,
    /// This task is shutting down.
    #[display("this task is being stopped")]
    Stopping,
    /// A node is unreachable, and creating a collection would block on it.
    #[display("not all nodes are reachable")]
    NodesUnreachable,
    /// The collection limit is reached, or the canary would use the last free slot.
    #[display("storage.max_collections leaves no room for the canary collection")]
    CollectionLimit,
}

/// Checks whether the canary may run.
///
/// # Errors
/// Returns the first condition that prevents it.
pub fn may_begin(input: &CanaryInput) -> Result<(), CanaryPause> {
    match input {
        CanaryInput {
            is_leader: false, ..
        } => Err(CanaryPause::NotController),
        CanaryInput {
            is_stopping: true, ..
        } => Err(CanaryPause::Stopping),
        CanaryInput { paused: true, .. } => Err(CanaryPause::Paused),
        CanaryInput {
            restoring: true, ..
        } => Err(CanaryPause::Restoring),
        CanaryInput { can_commit, .. } if *can_commit != Some(true) => Err(CanaryPause::NoCommits),
        CanaryInput {
            unreachable_nodes, ..
        } if *unreachable_nodes != Some(0) => Err(CanaryPause::NodesUnreachable),
        CanaryInput {
            free_collections: Some(0 | 1),
            ..
        } => Err(CanaryPause::CollectionLimit),
        _ => Ok(()),
    }
}

/// The state of a suspected canary collection, read just before it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover<'a> {
    /// The collection's name.
    pub name: &'a str,
    /// The recent canaries recorded in the cluster metadata; empty if it cannot be read.
    pub recorded: &'a [String],
    /// The collection's point count; `None` if counting failed.
    pub points: Option<u64>,
    /// Whether an alias points to the collection; `None` if unknown.
    pub aliased: Option<bool>,
}

/// Why a collection is not deleted.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum KeepCollection {
    /// The name does not have the canary format.
    #[display("its name does not match the naming pattern of canary collections")]
    NotACanaryName,
    /// The cluster metadata does not list the collection as a canary.
    #[display("the cluster metadata does not list it as a canary collection")]
    Record,
    /// The collection has more points than a canary writes, or the count is unknown.
    #[display("it may hold points that the canary did not write")]
    Points,
    /// An alias points to the collection, or the aliases are unknown.
    #[display("an alias may point to it")]
    Alias,
}

/// Checks that a collection is a canary and may be deleted. If any fact is unknown, the collection is kept.
///
/// # Errors
/// Returns the reason to keep the collection.
pub fn may_delete(leftover: &Leftover<'_>) -> Result<CanaryName, KeepCollection> {
    let name = CanaryName::parse(leftover.name).ok_or(KeepCollection::NotACanaryName)?;
    if !leftover.recorded.iter().any(|name| name == leftover.name) {
        return Err(KeepCollection::Record);
    }
    if leftover.points.is_none_or(|points| points > POINTS) {
        return Err(KeepCollection::Points);
    }
    if leftover.aliased != Some(false) {
        return Err(KeepCollection::Alias);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "entrypoint-canary-00000000000000ff";

    fn left(recorded: &[String]) -> Leftover<'_> {
        Leftover {
            name: NAME,
            recorded,
            points: Some(POINTS),
            aliased: Some(false),
        }
    }

    #[test]
    fn only_well_formed_canary_names_parse() {
        assert_eq!(CanaryName::new(255).as_str(), NAME);
        assert_eq!(CanaryName::parse(NAME).unwrap().as_str(), NAME);
        for name in [
            "",
            "entrypoint-canary-",
            "entrypoint-canary-00000000000000FF",
            "entrypoint-canary-00000000000000ff0",
            "entrypoint-canary-mine",
            "my-entrypoint-canary-00000000000000ff",
        ] {
            assert_eq!(CanaryName::parse(name), None, "{name}");
        }
    }

    #[test]
    fn a_collection_is_kept_unless_every_check_passes() {
        let before = "entrypoint-canary-0000000000000001";
        let recorded = [before, NAME, "docs"].map(str::to_owned);
        let left = left(&recorded);
        assert_eq!(may_delete(&left).unwrap().as_str(), NAME);
        let kept = |leftover: Leftover<'_>| may_delete(&leftover).unwrap_err();
        let name = "docs";
        assert_eq!(
            kept(Leftover { name, ..left }),
            KeepCollection::NotACanaryName
        );
        for recorded in [&recorded[..0], &recorded[..1]] {
            assert_eq!(kept(Leftover { recorded, ..left }), KeepCollection::Record);
        }
        for points in [None, Some(POINTS + 1)] {
            assert_eq!(kept(Leftover { points, ..left }), KeepCollection::Points);
        }
        for aliased in [None, Some(true)] {
            assert_eq!(kept(Leftover { aliased, ..left }), KeepCollection::Alias);
        }
    }

    #[test]
    fn the_canary_pauses_while_anything_is_wrong_or_unknown() {
        let healthy = CanaryInput {
            is_leader: true,
            can_commit: Some(true),
            unreachable_nodes: Some(0),
            ..CanaryInput::default()
        };
        assert_eq!(may_begin(&healthy), Ok(()));
        let no = |input: CanaryInput| may_begin(&input).unwrap_err();
        let (is_leader, yes) = (false, true);
        let free = |free| CanaryInput {
            free_collections: Some(free),
            ..healthy
        };
        assert_eq!([0, 1].map(free).map(no), [CanaryPause::CollectionLimit; 2]);
        assert_eq!(may_begin(&free(2)), Ok(()));
        assert_eq!(
            no(CanaryInput {
                is_leader,
                ..healthy
            }),
            CanaryPause::NotController
        );
        assert_eq!(
            no(CanaryInput {
                is_stopping: yes,
                ..healthy
            }),
            CanaryPause::Stopping
        );
        assert_eq!(
            no(CanaryInput {
                paused: yes,
                ..healthy
            }),
            CanaryPause::Paused
        );
        assert_eq!(
            no(CanaryInput {
                restoring: yes,
                ..healthy
            }),
            CanaryPause::Restoring
        );
        for can_commit in [None, Some(false)] {
            assert_eq!(
                no(CanaryInput {
                    can_commit,
                    ..healthy
                }),
                CanaryPause::NoCommits
            );
        }
        for unreachable_nodes in [None, Some(1)] {
            assert_eq!(
                no(CanaryInput {
                    unreachable_nodes,
                    ..healthy
                }),
                CanaryPause::NodesUnreachable
            );
        }
    }
}
