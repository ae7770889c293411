//! Implements the official script's `QDRANT_ALLOW_RECOVERY_MODE`. A Qdrant that was killed during initialization is
//! restarted once in recovery mode, in which collections are not loaded and can be deleted. This module only makes the
//! decision.
//!
//! Qdrant deletes its init file at startup and recreates it once its servers are running (startup.rs:11-61 of v1.19.0),
//! so a missing file means that it was killed while loading.

use super::exit::Exit;
use crate::platform::oom::OomKilled;
use std::{
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
};

/// The variable that enables Qdrant's recovery mode. Its value is the error message that Qdrant returns to requests.
pub const RECOVERY_MODE_VARIABLE: &str = "QDRANT__STORAGE__RECOVERY_MODE";
const ALLOW: &str = "QDRANT_ALLOW_RECOVERY_MODE";
const INIT_FILE: &str = "QDRANT_INIT_FILE_PATH";
const DEFAULT_INIT_FILE: &str = ".qdrant-initialized";

/// The user's recovery mode settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryModeSettings {
    /// Whether `QDRANT_ALLOW_RECOVERY_MODE` is exactly `true`, as the official script requires.
    pub allowed: bool,
    /// `QDRANT_INIT_FILE_PATH`, default `.qdrant-initialized`; relative to Qdrant's working directory.
    pub init_file: PathBuf,
}

/// The state of Qdrant's init file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitFile {
    /// The file exists, so Qdrant had finished initializing.
    Present,
    /// The file does not exist, or is not a regular file.
    Missing,
    /// The file's metadata could not be read.
    Unknown,
}

/// Whether to start recovery mode after an exit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Do not start recovery mode, for the given reason.
    NoRecoveryMode(&'static str),
    /// Start Qdrant once more, with [`RECOVERY_MODE_VARIABLE`] set to this message.
    RestartInRecoveryMode(String),
}

impl RecoveryModeSettings {
    /// Reads the two variables of the official script.
    #[must_use]
    pub fn from_env(env_get: impl Fn(&str) -> Option<OsString>) -> Self {
        Self {
            allowed: env_get(ALLOW).is_some_and(|v| v == OsStr::new("true")),
            // The script's `:-` expansion also uses the default for an empty value.
            init_file: env_get(INIT_FILE)
                .filter(|v| !v.is_empty())
                .map_or_else(|| DEFAULT_INIT_FILE.into(), PathBuf::from),
        }
    }

    /// Checks for the init file. `cwd` is Qdrant's working directory.
    #[must_use]
    pub fn check_init_file(&self, cwd: &Path) -> InitFile {
        match std::fs::metadata(cwd.join(&self.init_file)) {
            Ok(file) if file.is_file() => InitFile::Present,
            Ok(_) => InitFile::Missing,
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                InitFile::Missing
            }
            Err(_) => InitFile::Unknown,
        }
    }

    /// Decides whether to restart in recovery mode. `stopping` means that a shutdown was requested (the official script
    /// restarts even then). `rerun` means that Qdrant was already in recovery mode.
    #[must_use]
    pub fn decide(
        &self,
        exit: &Exit,
        init_file: InitFile,
        stopping: bool,
        rerun: bool,
    ) -> Decision {
        if !self.allowed {
            return Decision::NoRecoveryMode("QDRANT_ALLOW_RECOVERY_MODE is not true");
        }
        if !exit.was_killed() {
            return Decision::NoRecoveryMode("Qdrant was not killed");
        }
        if stopping || exit.killed_by_us {
            return Decision::NoRecoveryMode("the entrypoint is stopping Qdrant");
        }
        if rerun {
            return Decision::NoRecoveryMode("Qdrant was already in recovery mode");
        }
        match init_file {
            InitFile::Present => Decision::NoRecoveryMode("Qdrant had initialised"),
            InitFile::Unknown => {
                Decision::NoRecoveryMode("Qdrant's init file could not be checked")
            }
            InitFile::Missing => Decision::RestartInRecoveryMode(message(exit.oom)),
        }
    }
}

/// The error message that Qdrant returns in recovery mode.
fn message(oom: OomKilled) -> String {
    let cause = match oom {
        OomKilled::Yes => "The kernel killed Qdrant while it was loading: out of memory.",
        OomKilled::No => {
            "Qdrant was killed while it was loading, but not by this container's memory limit."
        }
        OomKilled::Unknown => {
            "Qdrant was killed while it was loading, probably for lack of memory."
        }
    };
    format!(
        "{cause} It now runs in recovery mode: collections are not loaded and can only be deleted. \
         Give the container more memory or delete collections, then restart it."
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use std::{os::unix::process::ExitStatusExt, process::ExitStatus, time::Duration};

    fn exit(raw: i32) -> Exit {
        Exit::from_status(
            Some(ExitStatus::from_raw(raw)),
            false,
            (Some(0), Some(1)),
            Duration::ZERO,
        )
    }

    fn allowed() -> RecoveryModeSettings {
        RecoveryModeSettings::from_env(|k| (k == ALLOW).then(|| "true".into()))
    }

    #[test]
    fn only_a_kill_while_loading_leads_to_recovery_mode_once() {
        let r = allowed();
        let Decision::RestartInRecoveryMode(text) =
            r.decide(&exit(9), InitFile::Missing, false, false)
        else {
            panic!("not rerun");
        };
        assert!(
            text.contains("out of memory") && !text.contains('\n'),
            "{text}"
        );
        assert_matches!(
            r.decide(&exit(137 << 8), InitFile::Missing, false, false),
            Decision::RestartInRecoveryMode(_)
        );

        let left = |r: &RecoveryModeSettings, raw, file, stopping, rerun| {
            matches!(
                r.decide(&exit(raw), file, stopping, rerun),
                Decision::NoRecoveryMode(_)
            )
        };
        assert!(left(&r, 9, InitFile::Present, false, false));
        assert!(left(&r, 9, InitFile::Unknown, false, false));
        assert!(left(&r, 9, InitFile::Missing, true, false));
        assert!(left(&r, 9, InitFile::Missing, false, true));
        assert!(left(&r, 15, InitFile::Missing, false, false));
        assert!(left(&r, 101 << 8, InitFile::Missing, false, false));
        let not_allowed = RecoveryModeSettings {
            allowed: false,
            ..r.clone()
        };
        assert!(left(&not_allowed, 9, InitFile::Missing, false, false));
        let mut ours = exit(9);
        ours.killed_by_us = true;
        assert_matches!(
            r.decide(&ours, InitFile::Missing, false, false),
            Decision::NoRecoveryMode("the entrypoint is stopping Qdrant")
        );
    }

    #[test]
    fn the_variables_are_parsed_like_the_official_script_does() {
        assert_eq!(allowed().init_file, PathBuf::from(".qdrant-initialized"));
        assert!(!RecoveryModeSettings::from_env(|k| (k == ALLOW).then(|| "1".into())).allowed);
        assert!(!RecoveryModeSettings::from_env(|_| None).allowed);
        let with = |path: &'static str| {
            RecoveryModeSettings::from_env(move |k| (k == INIT_FILE).then(|| path.into())).init_file
        };
        assert_eq!(with("/data/ready"), PathBuf::from("/data/ready"));
        assert_eq!(with(""), PathBuf::from(".qdrant-initialized"));
    }

    #[test]
    fn the_init_file_is_a_regular_file_below_qdrants_directory() {
        let dir = tempfile::tempdir().unwrap();
        let r = allowed();
        assert_eq!(r.check_init_file(dir.path()), InitFile::Missing);
        std::fs::create_dir(dir.path().join(DEFAULT_INIT_FILE)).unwrap();
        assert_eq!(r.check_init_file(dir.path()), InitFile::Missing);
        let file = RecoveryModeSettings {
            init_file: "ready".into(),
            ..r
        };
        std::fs::write(dir.path().join("ready"), "").unwrap();
        assert_eq!(file.check_init_file(dir.path()), InitFile::Present);
        let below_a_file = RecoveryModeSettings {
            init_file: "ready/x".into(),
            ..file.clone()
        };
        assert_eq!(below_a_file.check_init_file(dir.path()), InitFile::Missing);
        let endless = RecoveryModeSettings {
            init_file: "x".repeat(5000).into(),
            ..file
        };
        assert_eq!(endless.check_init_file(dir.path()), InitFile::Unknown);
    }
}
