//! Configuration errors, each rendered as one actionable line. An error never contains the value of a secret.

use std::fmt;

/// Names and values in error messages are truncated to this many characters.
const SHOWN: usize = 120;

/// A configuration error. Its message names the variable, the problem and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// An `ENTRYPOINT_…` variable that resembles no known one.
    #[error(
        "{variable}: no such variable; look for its new name in the changelog, and otherwise remove it"
    )]
    UnknownVariable {
        /// The name as it was given.
        variable: LogSafeText,
    },
    /// A misspelled `ENTRYPOINT_…` variable, or a misspelled Qdrant variable that Qdrant would ignore.
    #[error("{variable}: no such variable; did you mean {nearest}? Correct the name or remove it")]
    MisspelledVariable {
        /// The name as it was given.
        variable: LogSafeText,
        /// The known name with the most similar spelling.
        nearest: &'static str,
    },
    /// A Qdrant setting is set twice, under names that differ only in case. Qdrant ignores case.
    #[error(
        "{variable} is set twice, in upper and lower case, to different values; Qdrant may use either, so remove one"
    )]
    SetTwice {
        /// The name in upper case.
        variable: LogSafeText,
    },
    /// One of Qdrant's configuration files cannot be read or parsed.
    #[error("{file}: invalid Qdrant configuration file ({problem}); correct or remove it")]
    UnreadableQdrantConfig {
        /// The path of the file.
        file: LogSafeText,
        /// The parser's error message.
        problem: LogSafeText,
    },
    #[error("{variable}: the value is not valid UTF-8")]
    NotUtf8 {
        /// The name of the variable.
        variable: LogSafeText,
    },
    /// The value is malformed, or conflicts with another variable.
    #[error("{variable}={value}: {problem}; {advice}")]
    Invalid {
        /// The name of the variable.
        variable: &'static str,
        /// The given or derived value. Secrets are hidden.
        value: LogSafeText,
        /// Why the value is rejected.
        problem: String,
        /// How to fix it.
        advice: String,
    },
    /// A required variable is not set.
    #[error("{variable} is not set: {problem}; {advice}")]
    Missing {
        /// The name of the variable.
        variable: &'static str,
        /// Why the variable is required.
        problem: String,
        /// How to fix it.
        advice: String,
    },
}

impl ConfigError {
    /// The name of the variable that the user must change.
    pub fn variable(&self) -> &str {
        match self {
            Self::UnknownVariable { variable }
            | Self::MisspelledVariable { variable, .. }
            | Self::SetTwice { variable }
            | Self::NotUtf8 { variable } => variable.as_str(),
            Self::UnreadableQdrantConfig { .. } => "RUN_MODE",
            Self::Invalid { variable, .. } | Self::Missing { variable, .. } => variable,
        }
    }
}

/// Untrusted text made safe for a log line: control characters are escaped and the length is limited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSafeText(String);

impl LogSafeText {
    /// Escapes and truncates `text`.
    pub(crate) fn new(text: &str) -> Self {
        let mut shown: String = text.chars().take(SHOWN).flat_map(escape).collect();
        if text.chars().nth(SHOWN).is_some() {
            shown.push('…');
        }
        Self(shown)
    }

    /// Like [`Self::new`], but wraps the text in quotes.
    pub(super) fn quoted(text: &str) -> Self {
        Self(format!("\"{}\"", Self::new(text).0))
    }

    pub(super) fn secret_placeholder() -> Self {
        Self("(hidden)".to_owned())
    }

    /// The escaped text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for LogSafeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Escapes only characters that could break or forge a log line, so that quotes and letters stay readable.
fn escape(c: char) -> Vec<char> {
    // U+2028 and U+2029 break lines in some viewers although they are not control characters.
    if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
        c.escape_default().collect()
    } else {
        vec![c]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_escaped_and_truncated() {
        assert_eq!(
            LogSafeText::new("a\nb\u{1b}[31m\u{2028}").as_str(),
            "a\\nb\\u{1b}[31m\\u{2028}"
        );
        let long = LogSafeText::new(&"x".repeat(10_000));
        assert_eq!(long.as_str().chars().count(), SHOWN + 1);
        assert!(long.as_str().ends_with('…'));
    }
}
