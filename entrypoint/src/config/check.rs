//! Formats the output of `check-config`. Secrets are already hidden in its input.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::{Config, ValueSource, vars::ALL};

/// Renders each variable with its effective value and source, followed by the overrides for Qdrant and the warnings.
pub fn render_effective_config(config: &Config) -> String {
    let width = ALL
        .iter()
        .map(|var| var.name().len())
        .max()
        .unwrap_or_default();
    let mut text = String::new();
    // Writing to a String cannot fail, so the results are ignored.
    for effective in &config.effective {
        let derived = || {
            ALL.iter()
                .find(|var| var.name() == effective.name)?
                .derived()
        };
        let (value, source) = match (&effective.value, effective.source) {
            (Some(value), ValueSource::Environment) => (value.clone(), "set".to_owned()),
            (Some(value), ValueSource::QdrantConfigFile) => (
                value.clone(),
                effective.qdrant_config_file.clone().unwrap_or_default(),
            ),
            (Some(value), ValueSource::Default) => (value.clone(), "default".to_owned()),
            (None, _) => match derived() {
                Some(how) => ("-".to_owned(), format!("default: {how}")),
                None => ("-".to_owned(), "not set".to_owned()),
            },
        };
        let _ = writeln!(text, "{:width$}  {value}  ({source})", effective.name);
    }
    for (name, value) in config.qdrant_env_overrides() {
        let _ = writeln!(text, "for Qdrant: {name}={value}");
    }
    for warning in &config.warnings {
        let _ = writeln!(text, "warning: {warning}");
    }
    text
}

/// The JSON form of [`render_effective_config`].
pub(crate) fn effective_config_json(config: &Config) -> serde_json::Value {
    serde_json::json!({
        "variables": config.effective,
        "for_qdrant": BTreeMap::from_iter(config.qdrant_env_overrides().iter().cloned()),
        "warnings": config.warnings,
    })
}
