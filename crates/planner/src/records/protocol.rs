//! The protocol number in a node report, and all that the report carries only for tasks of release 0.5.0.

use serde::{Deserialize, Serialize};

/// What a task expects of the others. A release raises it when they have to treat its tasks differently.
const CURRENT: u32 = 2;
/// The protocol of [`OLDEST_SUPPORTED_RELEASE`].
const OLDEST_SUPPORTED: u32 = 1;
/// The release from which a rolling update works, and to which its rollback does.
pub const OLDEST_SUPPORTED_RELEASE: &str = "0.5.0";

/// What a task's image can do. The default is this release with its patched Qdrant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
pub struct Image {
    pub protocol: u32,
    /// Its Qdrant is known to be built with this project's patches.
    pub is_qdrant_patched: bool,
}

impl Default for Image {
    fn default() -> Self {
        Self {
            protocol: CURRENT,
            is_qdrant_patched: true,
        }
    }
}

impl Image {
    /// Whether its tasks and this one can be in one cluster. A later release decides that for itself.
    pub fn is_supported(self) -> bool {
        self.protocol >= OLDEST_SUPPORTED
    }
}

#[derive(Serialize, Deserialize)]
struct Fields {
    protocol: Option<u32>,
    patched: Option<bool>,
    #[serde(flatten)]
    flags: FlagsOf050,
}

/// Only for the rolling update from 0.5.0 and its rollback. That release has no protocol number, and takes a task that
/// omits one of these for one that lacks the feature.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct FlagsOf050 {
    repository: bool,
    other_stores: bool,
    compares: bool,
    closes_names: bool,
    write_fence: bool,
    restores_shards: bool,
    restores_whole_losses: bool,
    /// No release before it sends this one.
    puts_points_back: bool,
}

impl From<Fields> for Image {
    fn from(
        Fields {
            protocol,
            patched,
            flags,
        }: Fields,
    ) -> Self {
        let unnumbered = if flags.puts_points_back { 1 } else { 0 };
        Self {
            protocol: protocol.unwrap_or(unnumbered),
            is_qdrant_patched: patched.unwrap_or(flags.closes_names),
        }
    }
}

impl From<Image> for Fields {
    fn from(image: Image) -> Self {
        Self {
            protocol: Some(image.protocol),
            patched: Some(image.is_qdrant_patched),
            flags: FlagsOf050 {
                repository: true,
                other_stores: true,
                compares: true,
                closes_names: image.is_qdrant_patched,
                write_fence: image.is_qdrant_patched,
                restores_shards: true,
                restores_whole_losses: true,
                puts_points_back: true,
            },
        }
    }
}
