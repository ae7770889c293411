//! Qdrant's command line flags that only choose settings, and so can be combined with the cluster.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

const CONFIG_PATH: &str = "--config-path";
const DISABLE_TELEMETRY: &str = "--disable-telemetry";

/// The flags with which the entrypoint starts Qdrant, besides its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QdrantFlags {
    /// A configuration file that overrides those in `config/`.
    pub config_path: Option<PathBuf>,
    pub disable_telemetry: bool,
}

impl QdrantFlags {
    /// Returns `None` if there is any other argument, or if Qdrant would reject these.
    pub fn parse(args: &[OsString]) -> Option<Self> {
        let mut flags = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            if arg == DISABLE_TELEMETRY && !flags.disable_telemetry {
                flags.disable_telemetry = true;
                continue;
            }
            let path = match arg.as_bytes().strip_prefix(CONFIG_PATH.as_bytes())? {
                [] => args
                    .next()
                    .filter(|next| !next.as_bytes().starts_with(b"-"))?,
                [b'=', path @ ..] => OsStr::from_bytes(path),
                _ => return None,
            };
            if flags.config_path.replace(path.into()).is_some() {
                return None;
            }
        }
        Some(flags)
    }

    /// Picks `--config-path` out of a command line that may have any other flags of Qdrant.
    pub(crate) fn with_config_path_of(args: &[OsString]) -> Self {
        let mut candidates = args.chunks(1).chain(args.windows(2));
        Self {
            config_path: candidates.find_map(|flag| Self::parse(flag)?.config_path),
            ..Self::default()
        }
    }

    /// The arguments for Qdrant.
    pub fn to_args(&self) -> Vec<OsString> {
        let config_path = self.config_path.iter().map(|path| {
            let mut arg = OsString::from(format!("{CONFIG_PATH}="));
            arg.push(path);
            arg
        });
        let telemetry = self.disable_telemetry.then(|| DISABLE_TELEMETRY.into());
        config_path.chain(telemetry).collect()
    }
}
