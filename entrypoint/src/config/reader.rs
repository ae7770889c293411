//! Reads variables from an environment and from Qdrant's configuration files, collecting values and errors. Also
//! rejects unknown, misspelled, duplicate and non-UTF-8 variables.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
};

use super::{
    EffectiveVariable, URL_VARIABLE, ValueSource,
    declaration::{DocsSection, ENTRYPOINT_PREFIX, ErasedVar, QDRANT_PREFIX, Var},
    env::Env,
    error::{ConfigError, LogSafeText},
    files::{FileSetting, QdrantConfigFiles},
    known::{self, QdrantVariableClass},
    nearest::most_similar_name,
    parse::{VariableType, parse_leniently, unquoted},
    qdrant::QDRANT_DEFAULTS,
};

/// Reads configuration variables from a copy of the environment that is taken once.
pub(super) struct Reader {
    /// The environment variables. Names of Qdrant settings are upper-cased, because Qdrant ignores their case (crate
    /// `config` 0.15, env.rs:269).
    entries: BTreeMap<OsString, OsString>,
    files: QdrantConfigFiles,
    declared: &'static [&'static dyn ErasedVar],
    /// The effective value of each variable read so far.
    pub(super) effective_variables: Vec<EffectiveVariable>,
    pub(super) errors: Vec<ConfigError>,
    pub(super) warnings: Vec<String>,
    /// Variables that failed to parse. Rules that use them are skipped, to avoid follow-on errors.
    pub(super) invalid_variables: BTreeSet<&'static str>,
    /// Normalized values to pass to Qdrant instead of the originals, so that it reads the same values as we do.
    pub(super) normalized_for_qdrant: Vec<(&'static str, String)>,
}

impl Reader {
    /// Captures the environment and records an error for each unknown variable name.
    pub(super) fn new(env: &impl Env, declared: &'static [&'static dyn ErasedVar]) -> Self {
        let mut reader = Self {
            entries: BTreeMap::new(),
            files: QdrantConfigFiles::default(),
            declared,
            effective_variables: Vec::new(),
            errors: Vec::new(),
            warnings: Vec::new(),
            invalid_variables: BTreeSet::new(),
            normalized_for_qdrant: Vec::new(),
        };
        for (name, value) in env.entries() {
            let name = uppercase_if_qdrant_setting(name);
            if reader
                .entries
                .get(&name)
                .is_some_and(|other| *other != value)
            {
                reader.errors.push(ConfigError::SetTwice {
                    variable: LogSafeText::new(&name.to_string_lossy()),
                });
            }
            reader.entries.insert(name, value);
        }
        if let Some(directory) = env.directory() {
            let mode = reader.entries.get(OsStr::new("RUN_MODE"));
            let mode = mode.and_then(|mode| mode.to_str());
            let mode = mode.unwrap_or("development");
            let config_path = env.qdrant_flags().config_path;
            match QdrantConfigFiles::read(&directory, mode, config_path.as_deref()) {
                Ok(files) => reader.files = files,
                Err(error) => reader.errors.push(error),
            }
        }
        reader.check_names();
        reader.check_names_in_files();
        reader
    }

    /// Whether the variable is set, to any value, in the environment or in Qdrant's configuration files.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.entries.contains_key(OsStr::new(name)) || self.in_files(name).is_some()
    }

    /// Whether the variable is set to an empty string in the environment.
    pub(super) fn is_set_to_empty(&self, name: &str) -> bool {
        self.entries
            .get(OsStr::new(name))
            .is_some_and(|value| value.is_empty())
    }

    /// Returns the variable's value, or its default if it is unset or invalid. An invalid value records an error.
    pub(super) fn read<T: VariableType>(&mut self, var: &'static Var<T>) -> T {
        let (value, file) = match self.parse(var) {
            Ok(Some((value, file))) => (value, file),
            other => {
                if let Err(error) = other {
                    self.errors.push(error);
                    self.invalid_variables.insert(var.name);
                }
                let value = (var.default)();
                self.note(var.name, value.show(), ValueSource::Default, None);
                return value;
            }
        };
        let source = match file {
            Some(_) => ValueSource::QdrantConfigFile,
            None => ValueSource::Environment,
        };
        self.note(var.name, value.show(), source, file);
        value
    }

    /// Applies a default that is derived from other variables, unless `var` is set.
    pub(super) fn apply_derived_default<T: VariableType>(
        &mut self,
        var: &Var<T>,
        field: &mut T,
        value: T,
    ) {
        if !self.is_set(var.name) {
            self.set_effective(var.name, &value);
            *field = value;
        }
    }

    /// Updates the reported effective value of a variable whose default depends on other variables.
    pub(super) fn set_effective(&mut self, name: &str, value: &impl VariableType) {
        let noted = self
            .effective_variables
            .iter_mut()
            .find(|noted| noted.name == name);
        if let Some(noted) = noted {
            noted.value = value.show();
        }
    }

    /// Strips env-file quotes from the Qdrant settings that the entrypoint does not parse itself. Keys and tokens are
    /// left alone, because quotes may be part of them.
    pub(super) fn unquote_unparsed_settings(&mut self) {
        for (name, value) in &self.entries {
            let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else {
                continue;
            };
            let secret = name.ends_with("_KEY") || name.ends_with("TOKEN");
            let ours = self.declared.iter().any(|var| var.name() == name);
            if let (false, false, Some(known)) = (secret, ours, known::known_scalar_setting(name))
                && unquoted(value) != value
            {
                self.normalized_for_qdrant
                    .push((known, unquoted(value).to_owned()));
            }
        }
    }

    /// Returns the parsed value and, if it comes from a Qdrant configuration file, that file's name.
    fn parse<T: VariableType>(
        &mut self,
        var: &Var<T>,
    ) -> Result<Option<(T, Option<String>)>, ConfigError> {
        let name = var.name;
        let (text, file) = match self.entries.get(OsStr::new(name)) {
            Some(raw) => {
                let text = raw.to_str().ok_or_else(|| ConfigError::NotUtf8 {
                    variable: LogSafeText::new(name),
                })?;
                (text.to_owned(), None)
            }
            None => match self.in_files(var.name) {
                Some(found) if !found.text.is_empty() => (found.text, Some(found.file)),
                _ => return Ok(None),
            },
        };
        if text.is_empty() && var.empty_is_unset {
            return Ok(None);
        }
        // Values issued by AWS never contain quotes, so any quotes come from an env file.
        let plain = match var.docs_section {
            DocsSection::Ecs => unquoted(&text),
            _ => &text,
        };
        let parsed = match text.is_empty() {
            true => Err(anyhow::anyhow!("the value is empty")),
            false => parse_leniently::<T>(plain),
        };
        let value = parsed.map_err(|problem| ConfigError::Invalid {
            variable: name,
            value: match T::SECRET {
                true => LogSafeText::secret_placeholder(),
                false => LogSafeText::quoted(&text),
            },
            problem: match &file {
                Some(file) => format!("{problem} (in {file})"),
                None => problem.to_string(),
            },
            advice: format!("expected {}", T::FORM),
        })?;
        if let (DocsSection::Qdrant, false, Some(shown)) =
            (var.docs_section, T::SECRET, value.show())
            && shown != text
        {
            self.normalized_for_qdrant.push((var.name, shown));
        }
        Ok(Some((value, file)))
    }

    /// Looks a setting up in Qdrant's configuration files. For settings that the entrypoint overrides, Qdrant's stock
    /// value is ignored, because the user did not choose it.
    fn in_files(&self, name: &str) -> Option<FileSetting> {
        let found = self.files.get(name.strip_prefix(QDRANT_PREFIX)?)?;
        match QDRANT_DEFAULTS.iter().find(|setting| setting.name == name) {
            Some(setting) => setting.yields_to_file_value(&found.text).then_some(found),
            None => Some(found),
        }
    }

    fn note(
        &mut self,
        name: &'static str,
        value: Option<String>,
        source: ValueSource,
        qdrant_config_file: Option<String>,
    ) {
        self.effective_variables.push(EffectiveVariable {
            name,
            value,
            source,
            qdrant_config_file,
        });
    }

    /// Warns of the settings in Qdrant's files that it ignores. They are no errors, because a file
    /// may be shared with a newer Qdrant.
    fn check_names_in_files(&mut self) {
        for (path, file) in self.files.paths() {
            let name = format!(
                "{QDRANT_PREFIX}{}",
                path.replace('.', "__").to_ascii_uppercase()
            );
            let advice = match known::classify(&name, true) {
                QdrantVariableClass::Misspelt(meant)
                | QdrantVariableClass::Unknown(Some(meant)) => {
                    let meant = meant.trim_start_matches(QDRANT_PREFIX).replace("__", ".");
                    format!("did you mean {}?", meant.to_ascii_lowercase())
                }
                QdrantVariableClass::Unknown(None) => "check its name and section".to_owned(),
                _ => continue,
            };
            self.warnings.push(format!(
                "{} in {}: Qdrant 1.19.0 has no such setting, so it is ignored unless a newer release defines it; {advice}",
                LogSafeText::new(&path),
                LogSafeText::new(&file)
            ));
        }
    }

    /// Rejects unknown `ENTRYPOINT_` variables, and misspelled Qdrant variables that Qdrant would silently ignore.
    fn check_names(&mut self) {
        let keys = ["QDRANT__SERVICE__API_KEY", "QDRANT__SERVICE__ALT_API_KEY"];
        let has_key = keys
            .iter()
            .any(|key| self.is_set(key) && !self.is_set_to_empty(key));
        for name in self.entries.keys().filter(|name| *name != URL_VARIABLE) {
            let name = name.to_string_lossy();
            let upper = name.to_ascii_uppercase();
            let meant = if upper.starts_with(ENTRYPOINT_PREFIX) {
                let ours = self.declared.iter().map(|var| var.name());
                let ours = ours.filter(|known| known.starts_with(ENTRYPOINT_PREFIX));
                if ours.clone().any(|known| known == name) {
                    continue;
                }
                let similar = most_similar_name(&name, ours);
                let similar = similar.filter(|known| known::resembles(&upper, known));
                if similar.is_none() {
                    let variable = LogSafeText::new(&name);
                    self.errors.push(ConfigError::UnknownVariable { variable });
                }
                similar
            } else if upper.starts_with("QDRANT_") {
                match known::classify(&upper, has_key) {
                    QdrantVariableClass::Valid => None,
                    QdrantVariableClass::Misspelt(meant) => Some(meant),
                    QdrantVariableClass::SetByEntrypoint => {
                        self.warnings.push(format!(
                            "{upper}: only the entrypoint sets this variable, so it is ignored; remove it"
                        ));
                        None
                    }
                    QdrantVariableClass::AddedInNewerQdrant => {
                        self.warnings.push(format!(
                            "{}: this setting requires a Qdrant newer than 1.19.0; older releases ignore it",
                            LogSafeText::new(&name)
                        ));
                        None
                    }
                    QdrantVariableClass::Unknown(similar) => {
                        let advice = match similar {
                            Some(similar) => format!("did you mean {similar}?"),
                            None => "check the name".to_owned(),
                        };
                        self.warnings.push(format!(
                            "{}: Qdrant 1.19.0 has no such setting, so it is ignored unless a newer \
                             release defines it; {advice}",
                            LogSafeText::new(&name)
                        ));
                        None
                    }
                }
            } else {
                None
            };
            self.errors
                .extend(meant.map(|nearest| ConfigError::MisspelledVariable {
                    variable: LogSafeText::new(&name),
                    nearest,
                }));
        }
    }
}

/// Upper-cases the name if it is a Qdrant setting.
pub(crate) fn uppercase_if_qdrant_setting(name: OsString) -> OsString {
    match name.to_str() {
        Some(text) if text.to_ascii_uppercase().starts_with(QDRANT_PREFIX) => {
            text.to_ascii_uppercase().into()
        }
        _ => name,
    }
}
