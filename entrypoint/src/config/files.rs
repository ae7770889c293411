//! Loads and merges Qdrant's configuration files with the same library, file names and order as Qdrant (1.19,
//! `src/settings.rs`, `Settings::new`).

use std::collections::BTreeMap;
use std::path::Path;

use ::config::{Config, File, FileFormat, Value, ValueKind};

use super::error::{ConfigError, LogSafeText};

/// The merged contents of Qdrant's configuration files.
#[derive(Debug, Default)]
pub(super) struct QdrantConfigFiles(Option<Value>);

/// A setting found in Qdrant's configuration files.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileSetting {
    /// The value as it would be written in an environment variable.
    pub(super) text: String,
    /// The last configuration file that contains the setting.
    pub(super) file: String,
}

impl QdrantConfigFiles {
    /// Reads the files in `config/` under Qdrant's working directory, and then the file of `--config-path`. `mode` is
    /// the value of `RUN_MODE`.
    pub(super) fn read(
        directory: &Path,
        mode: &str,
        config_path: Option<&Path>,
    ) -> Result<Self, ConfigError> {
        let folder = directory.join("config");
        let optional = |name| File::from(folder.join(name)).required(false);
        let mut all = Config::builder()
            .add_source(optional("config"))
            // Qdrant's stock file turns telemetry on, so only a later file shows that the user wants it.
            .add_source(File::from_str("telemetry_disabled: true", FileFormat::Yaml))
            .add_source(optional(mode))
            .add_source(optional("local"));
        // Qdrant would start without a missing file, and so perhaps without its API key.
        if let Some(path) = config_path {
            all = all.add_source(File::from(directory.join(path)));
        }
        let (file, problem) = match all.build() {
            Ok(all) => return Ok(Self(Some(all.cache))),
            Err(::config::ConfigError::FileParse {
                uri: Some(file),
                cause,
            }) => (file, cause.to_string()),
            Err(error) => {
                let place = config_path.unwrap_or(&folder);
                (place.display().to_string(), error.to_string())
            }
        };
        Err(ConfigError::UnreadableQdrantConfig {
            file: LogSafeText::new(&file),
            problem: LogSafeText::new(&problem),
        })
    }

    /// Looks up a setting such as `SECTION__NAME`. A null value counts as unset.
    pub(super) fn get(&self, setting: &str) -> Option<FileSetting> {
        let mut value = self.0.as_ref()?;
        for part in setting.split("__") {
            let ValueKind::Table(table) = &value.kind else {
                return None;
            };
            value = table.get(&part.to_ascii_lowercase())?;
        }
        let file = value.origin().unwrap_or("config").to_owned();
        let text = value.clone().into_string().ok()?;
        Some(FileSetting { text, file })
    }

    /// The path of each setting that has a value, such as `service.api_key`, with its file. Sorted by path.
    pub(super) fn paths(&self) -> BTreeMap<String, String> {
        let mut paths = BTreeMap::new();
        let mut open: Vec<(Vec<&str>, &Value)> =
            Vec::from_iter(self.0.iter().map(|root| (Vec::new(), root)));
        while let Some((path, value)) = open.pop() {
            match &value.kind {
                ValueKind::Nil => {}
                ValueKind::Table(table) => open.extend(
                    table
                        .iter()
                        .map(|(key, value)| ([path.as_slice(), &[key.as_str()]].concat(), value)),
                ),
                _ => {
                    let file = value.origin().unwrap_or("config");
                    paths.insert(path.join("."), file.to_owned());
                }
            }
        }
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_file_wins_and_null_counts_as_unset() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::create_dir_all(dir.path().join("config")).unwrap();
            std::fs::write(dir.path().join("config").join(name), text).unwrap();
        };
        let read = |mode: &str| QdrantConfigFiles::read(dir.path(), mode, None);
        assert_eq!(read("production").unwrap().get("SERVICE__API_KEY"), None);
        write(
            "config.yaml",
            "service:\n  http_port: 7333\n  api_key: first\n",
        );
        write(
            "production.yaml",
            "service:\n  api_key: 12345\n  host: null\n",
        );
        write("local.yaml", "cluster:\n  p2p:\n    port: \"7335\"\n");
        let files = read("production").unwrap();
        let text = |name: &str| files.get(name).map(|found| found.text);
        assert_eq!(text("SERVICE__API_KEY").as_deref(), Some("12345"));
        assert_eq!(text("SERVICE__HTTP_PORT").as_deref(), Some("7333"));
        assert_eq!(text("CLUSTER__P2P__PORT").as_deref(), Some("7335"));
        assert_eq!(text("SERVICE__HOST"), None);
        assert_eq!(text("SERVICE"), None);
        let found = files.get("SERVICE__API_KEY").unwrap();
        assert!(found.file.ends_with("config/production.yaml"), "{found:?}");
        let other = read("development").unwrap();
        assert_eq!(other.get("SERVICE__API_KEY").unwrap().text, "first");
        write("local.yaml", "service: [");
        let why = read("production").unwrap_err().to_string();
        assert!(why.contains("local.yaml"), "{why}");
        assert_eq!(why.lines().count(), 1, "{why}");
    }
}
