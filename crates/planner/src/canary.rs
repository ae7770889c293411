//! Decides when the canary may run, and which collections it may delete.
//!
//! The canary is a small collection that the controller's task creates, writes, reads and deletes to test the cluster
//! as a client would. Deleting the wrong collection would lose data, so a canary must be identified in three ways: by
//! its name, by the record written before its creation, and by its small point count.

use derive_more::Display;

const PREFIX: &str = "entrypoint-canary-";
/// The number of hexadecimal digits that follow the prefix in a canary's name.
const TOKEN: usize = 16;
pub const POINTS_PER_RUN: u64 = 8;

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
    pub free_collection_slots: Option<usize>,
}

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum CanarySkipReason {
    /// Another task is the leader.
    #[display("only the leader runs the canary")]
    NotController,
    /// The last Raft write failed, or its result is unknown.
    #[display("cannot confirm that Raft is committing entries")]
    RaftNotCommitting,
    /// A backup is being restored.
    #[display("a backup is being restored")]
    Restoring,
    #[display("repairs and backups are paused (run `entrypoint resume` to continue)")]
    ControllerPaused,
    #[display("this node is being stopped")]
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
pub fn may_begin(input: &CanaryInput) -> Result<(), CanarySkipReason> {
    match input {
        CanaryInput {
            is_leader: false, ..
        } => Err(CanarySkipReason::NotController),
        CanaryInput {
            is_stopping: true, ..
        } => Err(CanarySkipReason::Stopping),
        CanaryInput { paused: true, .. } => Err(CanarySkipReason::ControllerPaused),
        CanaryInput {
            restoring: true, ..
        } => Err(CanarySkipReason::Restoring),
        CanaryInput { can_commit, .. } if *can_commit != Some(true) => {
            Err(CanarySkipReason::RaftNotCommitting)
        }
        CanaryInput {
            unreachable_nodes, ..
        } if *unreachable_nodes != Some(0) => Err(CanarySkipReason::NodesUnreachable),
        CanaryInput {
            free_collection_slots: Some(0 | 1),
            ..
        } => Err(CanarySkipReason::CollectionLimit),
        _ => Ok(()),
    }
}

/// The state of a suspected canary collection, read just before it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SuspectedCanary<'a> {
    pub name: &'a str,
    /// The recent canaries recorded in the cluster metadata; empty if it cannot be read.
    pub recorded_canaries: &'a [String],
    /// The collection's point count; `None` if counting failed.
    pub point_count: Option<u64>,
    /// Whether an alias points to the collection; `None` if unknown.
    pub has_alias: Option<bool>,
}

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum KeepCollectionReason {
    #[display("its name does not match the naming pattern of canary collections")]
    NotACanaryName,
    /// The cluster metadata does not list the collection as a canary.
    #[display("the cluster metadata does not list it as a canary collection")]
    NotRecordedAsCanary,
    /// The collection has more points than a canary writes, or the count is unknown.
    #[display("it may hold points that the canary did not write")]
    MayHaveTooManyPoints,
    /// An alias points to the collection, or the aliases are unknown.
    #[display("an alias may point to it")]
    MayHaveAlias,
}

/// Checks that a collection is a canary and may be deleted. If any fact is unknown, the collection is kept.
///
/// # Errors
/// Returns the reason to keep the collection.
pub fn may_delete(leftover: &SuspectedCanary<'_>) -> Result<CanaryName, KeepCollectionReason> {
    let name = CanaryName::parse(leftover.name).ok_or(KeepCollectionReason::NotACanaryName)?;
    if !leftover
        .recorded_canaries
        .iter()
        .any(|name| name == leftover.name)
    {
        return Err(KeepCollectionReason::NotRecordedAsCanary);
    }
    if leftover
        .point_count
        .is_none_or(|points| points > POINTS_PER_RUN)
    {
        return Err(KeepCollectionReason::MayHaveTooManyPoints);
    }
    if leftover.has_alias != Some(false) {
        return Err(KeepCollectionReason::MayHaveAlias);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "entrypoint-canary-00000000000000ff";

    fn left(recorded_canaries: &[String]) -> SuspectedCanary<'_> {
        SuspectedCanary {
            name: NAME,
            recorded_canaries,
            point_count: Some(POINTS_PER_RUN),
            has_alias: Some(false),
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
        let recorded_canaries = [before, NAME, "docs"].map(str::to_owned);
        let left = left(&recorded_canaries);
        assert_eq!(may_delete(&left).unwrap().as_str(), NAME);
        let kept = |leftover: SuspectedCanary<'_>| may_delete(&leftover).unwrap_err();
        let name = "docs";
        assert_eq!(
            kept(SuspectedCanary { name, ..left }),
            KeepCollectionReason::NotACanaryName
        );
        for recorded_canaries in [&recorded_canaries[..0], &recorded_canaries[..1]] {
            assert_eq!(
                kept(SuspectedCanary {
                    recorded_canaries,
                    ..left
                }),
                KeepCollectionReason::NotRecordedAsCanary
            );
        }
        for point_count in [None, Some(POINTS_PER_RUN + 1)] {
            assert_eq!(
                kept(SuspectedCanary {
                    point_count,
                    ..left
                }),
                KeepCollectionReason::MayHaveTooManyPoints
            );
        }
        for has_alias in [None, Some(true)] {
            assert_eq!(
                kept(SuspectedCanary { has_alias, ..left }),
                KeepCollectionReason::MayHaveAlias
            );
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
            free_collection_slots: Some(free),
            ..healthy
        };
        assert_eq!(
            [0, 1].map(free).map(no),
            [CanarySkipReason::CollectionLimit; 2]
        );
        assert_eq!(may_begin(&free(2)), Ok(()));
        assert_eq!(
            no(CanaryInput {
                is_leader,
                ..healthy
            }),
            CanarySkipReason::NotController
        );
        assert_eq!(
            no(CanaryInput {
                is_stopping: yes,
                ..healthy
            }),
            CanarySkipReason::Stopping
        );
        assert_eq!(
            no(CanaryInput {
                paused: yes,
                ..healthy
            }),
            CanarySkipReason::ControllerPaused
        );
        assert_eq!(
            no(CanaryInput {
                restoring: yes,
                ..healthy
            }),
            CanarySkipReason::Restoring
        );
        for can_commit in [None, Some(false)] {
            assert_eq!(
                no(CanaryInput {
                    can_commit,
                    ..healthy
                }),
                CanarySkipReason::RaftNotCommitting
            );
        }
        for unreachable_nodes in [None, Some(1)] {
            assert_eq!(
                no(CanaryInput {
                    unreachable_nodes,
                    ..healthy
                }),
                CanarySkipReason::NodesUnreachable
            );
        }
    }
}
