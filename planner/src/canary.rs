//! Decides when the canary may begin, and which collections it may delete.
//!
//! The canary is a small collection that the controller's task creates, writes, reads and deletes, to see
//! what a client would. Deleting is what can do harm, so three things have to say that a collection is one
//! of ours: its name, the record that was written before it was created, and how little is in it.

use derive_more::Display;

/// How the names of all canaries begin.
const PREFIX: &str = "entrypoint-canary-";
/// The rest of the name: so many hexadecimal digits.
const TOKEN: usize = 16;
/// So many points a canary holds.
pub const POINTS: u64 = 8;

/// The name of a canary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanaryName(String);

impl CanaryName {
    /// For a token of 16 hexadecimal digits.
    pub fn new(token: u64) -> Self {
        Self(format!("{PREFIX}{token:016x}"))
    }

    /// The name, when it is one of a canary.
    pub fn parse(name: &str) -> Option<Self> {
        let token = name.strip_prefix(PREFIX)?;
        let hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        (token.len() == TOKEN && token.bytes().all(hex)).then(|| Self(name.to_owned()))
    }

    /// As Qdrant knows it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What was seen of the cluster just before a canary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CanaryInput {
    /// This task's Qdrant leads, and belongs to a verified generation.
    pub leads: bool,
    /// The last write through consensus committed; `None` when that is not known.
    pub commits: Option<bool>,
    /// The cluster restores a backup of everything.
    pub restoring: bool,
    /// Somebody has asked for no changes.
    pub paused: bool,
    /// A signal has asked this task to stop, or nobody of the service is wanted.
    pub ending: bool,
    /// Nodes that do not answer; `None` when that is not known.
    pub silent: Option<usize>,
    /// How many more collections the owner's limit allows; `None` without a limit.
    pub free_collections: Option<usize>,
}

/// Why no canary begins.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum CanaryPause {
    /// Another task does it.
    #[display("the task whose Qdrant leads does it")]
    NotController,
    /// Consensus does not commit, or that is not known.
    #[display("consensus is not known to commit")]
    NoCommits,
    /// A backup is being restored.
    #[display("a backup is being restored")]
    Restoring,
    /// Somebody has asked for no changes.
    #[display("somebody has asked for no changes (`entrypoint resume` ends that)")]
    Paused,
    /// This task ends.
    #[display("this task is being stopped")]
    Ending,
    /// A node does not answer, and creating a collection would wait for it.
    #[display("not every node answers")]
    NodesSilent,
    /// The limit on collections is reached, or the canary would take a user's last one.
    #[display("storage.max_collections leaves no room for it")]
    CollectionLimit,
}

/// Whether a canary may begin.
///
/// # Errors
/// Why not.
pub fn may_begin(sight: &CanaryInput) -> Result<(), CanaryPause> {
    match sight {
        CanaryInput { leads: false, .. } => Err(CanaryPause::NotController),
        CanaryInput { ending: true, .. } => Err(CanaryPause::Ending),
        CanaryInput { paused: true, .. } => Err(CanaryPause::Paused),
        CanaryInput {
            restoring: true, ..
        } => Err(CanaryPause::Restoring),
        CanaryInput { commits, .. } if *commits != Some(true) => Err(CanaryPause::NoCommits),
        CanaryInput { silent, .. } if *silent != Some(0) => Err(CanaryPause::NodesSilent),
        CanaryInput {
            free_collections: Some(0 | 1),
            ..
        } => Err(CanaryPause::CollectionLimit),
        _ => Ok(()),
    }
}

/// What was read of a collection just before it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover<'a> {
    /// Its name.
    pub name: &'a str,
    /// The latest canaries on record in Qdrant's key map; none when that cannot be read.
    pub recorded: &'a [String],
    /// The points in it; `None` when they could not be counted.
    pub points: Option<u64>,
    /// An alias leads to it; `None` when that is not known.
    pub aliased: Option<bool>,
}

/// Why a collection is not deleted.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum KeepCollection {
    /// Its name is no canary's.
    #[display("its name is not that of a canary")]
    Name,
    /// No record says that a canary made it.
    #[display("no record says that a canary made it")]
    Record,
    /// It holds more than a canary writes, or nobody knows how much.
    #[display("it is not known to hold only what a canary writes")]
    Points,
    /// An alias leads to it, or that is not known.
    #[display("it is not known that no alias leads to it")]
    Alias,
}

/// Whether this collection is a canary's and may be deleted. Every unknown keeps it.
///
/// # Errors
/// Why it is kept.
pub fn may_delete(there: &Leftover<'_>) -> Result<CanaryName, KeepCollection> {
    let name = CanaryName::parse(there.name).ok_or(KeepCollection::Name)?;
    if !there.recorded.iter().any(|name| name == there.name) {
        return Err(KeepCollection::Record);
    }
    if there.points.is_none_or(|points| points > POINTS) {
        return Err(KeepCollection::Points);
    }
    if there.aliased != Some(false) {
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
    fn only_names_of_canaries_are_names_of_canaries() {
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
    fn whatever_is_not_known_keeps_a_collection() {
        let before = "entrypoint-canary-0000000000000001";
        let recorded = [before, NAME, "docs"].map(str::to_owned);
        let left = left(&recorded);
        assert_eq!(may_delete(&left).unwrap().as_str(), NAME);
        let kept = |there: Leftover<'_>| may_delete(&there).unwrap_err();
        let name = "docs";
        assert_eq!(kept(Leftover { name, ..left }), KeepCollection::Name);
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
    fn a_canary_rests_while_anything_is_wrong_or_unknown() {
        let well = CanaryInput {
            leads: true,
            commits: Some(true),
            silent: Some(0),
            ..CanaryInput::default()
        };
        assert_eq!(may_begin(&well), Ok(()));
        let no = |sight: CanaryInput| may_begin(&sight).unwrap_err();
        let (leads, yes) = (false, true);
        let free = |free| CanaryInput {
            free_collections: Some(free),
            ..well
        };
        assert_eq!([0, 1].map(free).map(no), [CanaryPause::CollectionLimit; 2]);
        assert_eq!(may_begin(&free(2)), Ok(()));
        assert_eq!(
            no(CanaryInput { leads, ..well }),
            CanaryPause::NotController
        );
        assert_eq!(
            no(CanaryInput {
                ending: yes,
                ..well
            }),
            CanaryPause::Ending
        );
        assert_eq!(
            no(CanaryInput {
                paused: yes,
                ..well
            }),
            CanaryPause::Paused
        );
        assert_eq!(
            no(CanaryInput {
                restoring: yes,
                ..well
            }),
            CanaryPause::Restoring
        );
        for commits in [None, Some(false)] {
            assert_eq!(no(CanaryInput { commits, ..well }), CanaryPause::NoCommits);
        }
        for silent in [None, Some(1)] {
            assert_eq!(no(CanaryInput { silent, ..well }), CanaryPause::NodesSilent);
        }
    }
}
