//! Checks that the task can use the directories and files that the configuration names. Nothing is created.
//!
//! These are not among the `rules`, which every command evaluates: a health check must not fail because of a disk.

use std::io;
use std::path::Path;

use nix::unistd::{AccessFlags, access, getegid, geteuid};

use super::error::{ConfigError, LogSafeText};
use super::{Certificates, Config, vars};

/// The certificate path in Qdrant's default configuration file, which is set whether or not the file exists.
const DEFAULT_CERT_PATH: &str = "./tls/cert.pem";

impl Certificates {
    /// `None` if the task generates its certificate.
    pub(crate) fn user_provided(&self) -> Option<&Self> {
        let cert = self.cert.as_deref()?;
        (cert != Path::new(DEFAULT_CERT_PATH) || cert.exists()).then_some(self)
    }
}

impl Config {
    /// Whether the image's Qdrant is absent, and no other is named. The paths are then not this machine's.
    pub(crate) fn is_outside_image(&self) -> bool {
        self.qdrant_bin == (vars::QDRANT_BIN.default)() && !self.qdrant_bin.exists()
    }

    /// The paths that would keep the task from starting.
    pub(crate) fn unusable_paths(&self) -> Vec<ConfigError> {
        let qdrant = &self.qdrant;
        let mut checks = vec![
            Need::Writable.check(vars::QDRANT_STORAGE_PATH.name, &qdrant.storage_path),
            Need::Present.check(vars::QDRANT_SNAPSHOTS_PATH.name, &qdrant.snapshots_path),
            self.check_temp_path(),
        ];
        let store = self.store.directory();
        checks.extend(store.map(|store| Need::Writable.check(vars::STORE.name, store)));
        if let (true, Some(certificates)) = (self.uses_tls(), qdrant.certificates.user_provided()) {
            for (var, file) in certificates.files() {
                checks.extend(file.iter().map(|file| Need::Readable.check(var.name, file)));
            }
        }
        checks.into_iter().filter_map(Result::err).collect()
    }

    /// The part of [`Self::unusable_paths`] for a starting task. It opens the storage directory and the certificates
    /// anyway, and must not wait for the store or the snapshots directory, whose file server may hang.
    pub(crate) fn check_temp_path(&self) -> Result<(), ConfigError> {
        let path = self.qdrant.temp_path.as_deref();
        path.map_or(Ok(()), |path| {
            Need::Writable.check(vars::QDRANT_TEMP_PATH.name, path)
        })
    }
}

#[derive(Clone, Copy)]
enum Need {
    /// A directory in which files can be created.
    Writable,
    /// A directory that exists or can be created.
    Present,
    /// A file that can be read.
    Readable,
}

impl Need {
    fn check(self, variable: &'static str, path: &Path) -> Result<(), ConfigError> {
        self.probe(path)
            .map_err(|error| self.error(variable, path, &error))
    }

    fn probe(self, path: &Path) -> io::Result<()> {
        match self {
            Self::Readable => Ok(access(path, AccessFlags::R_OK)?),
            Self::Present if path.is_dir() => Ok(()),
            Self::Present | Self::Writable => {
                let path = std::path::absolute(path)?;
                let nearest = path.ancestors().find(|path| path.exists());
                match nearest.filter(|nearest| nearest.is_dir()) {
                    Some(directory) => {
                        Ok(access(directory, AccessFlags::W_OK | AccessFlags::X_OK)?)
                    }
                    None => Err(io::ErrorKind::NotADirectory.into()),
                }
            }
        }
    }

    fn error(self, variable: &'static str, path: &Path, error: &io::Error) -> ConfigError {
        let (action, advice) = match self {
            Self::Writable | Self::Present => (
                "write there",
                "remove the setting, or mount a volume there that belongs to this user",
            ),
            Self::Readable => (
                "read the file",
                "correct the path or the file's permissions",
            ),
        };
        ConfigError::Invalid {
            variable,
            value: LogSafeText::quoted(&path.to_string_lossy()),
            problem: format!("user {}:{} cannot {action} ({error})", geteuid(), getegid()),
            advice: advice.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Nothing can be created below a file, not even by root.
    #[test]
    fn each_path_that_the_task_needs_is_checked() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name).display().to_string();
        std::fs::write(at("file"), "").unwrap();
        let usable = BTreeMap::from([
            ("QDRANT__STORAGE__STORAGE_PATH", at("new/storage")),
            ("QDRANT__STORAGE__TEMP_PATH", at("temp")),
            ("QDRANT__STORAGE__SNAPSHOTS_PATH", at("snapshots")),
            ("ENTRYPOINT_STORE", at("store")),
            ("QDRANT__TLS__CERT", at("file")),
            ("QDRANT__TLS__KEY", at("file")),
            ("QDRANT__TLS__CA_CERT", at("file")),
        ]);
        let rejected = |mut env: BTreeMap<&str, String>| {
            env.insert("QDRANT__SERVICE__ENABLE_TLS", "true".to_owned());
            let errors = Config::from_env(&env).unwrap().unusable_paths();
            Vec::from_iter(errors.iter().map(|error| error.variable().to_owned()))
        };
        assert_eq!(rejected(usable.clone()), [""; 0]);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
        let mut generated = usable.clone();
        generated.insert("QDRANT__TLS__CERT", DEFAULT_CERT_PATH.to_owned());
        assert_eq!(rejected(generated), [""; 0]);
        for name in usable.keys() {
            let mut env = usable.clone();
            env.insert(name, at("file/below"));
            assert_eq!(rejected(env), [*name]);
        }
    }
}
