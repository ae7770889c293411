//! Abstracts the environment, so that tests can pass a map. Only this module reads the process environment.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::PathBuf,
};

use super::QdrantFlags;

/// A set of environment variables, read once.
pub trait Env {
    /// Returns all variables. Names and values are not necessarily UTF-8.
    fn entries(&self) -> BTreeMap<OsString, OsString>;

    /// Qdrant's working directory, which contains `config/`. With `None`, no configuration files are read.
    fn directory(&self) -> Option<PathBuf> {
        None
    }

    /// The flags that the container's command has for Qdrant.
    fn qdrant_flags(&self) -> QdrantFlags {
        QdrantFlags::default()
    }

    /// The mount table in the format of `/proc/mounts`, or an empty string if it is unavailable.
    fn mounts(&self) -> String {
        String::new()
    }
}

/// The environment of this process.
#[derive(Debug)]
pub struct ProcessEnv(pub QdrantFlags);

impl Env for ProcessEnv {
    fn entries(&self) -> BTreeMap<OsString, OsString> {
        std::env::vars_os().collect()
    }

    fn directory(&self) -> Option<PathBuf> {
        std::env::current_dir().ok()
    }

    fn qdrant_flags(&self) -> QdrantFlags {
        self.0.clone()
    }

    fn mounts(&self) -> String {
        String::from_utf8_lossy(&std::fs::read("/proc/self/mounts").unwrap_or_default())
            .into_owned()
    }
}

impl<K: AsRef<OsStr>, V: AsRef<OsStr>> Env for BTreeMap<K, V> {
    fn entries(&self) -> BTreeMap<OsString, OsString> {
        self.iter()
            .map(|(name, value)| (name.as_ref().into(), value.as_ref().into()))
            .collect()
    }
}
