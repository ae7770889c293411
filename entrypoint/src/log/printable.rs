//! Makes the text of a user or a client safe to log and to print.

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Keeps an event of the text log on one line, so that an owner or a reason cannot forge another event.
pub(super) struct OneLineFieldFormatter;

impl<'writer> FormatFields<'writer> for OneLineFieldFormatter {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(&text))
    }
}

/// Makes text safe for a terminal or a log, and joins its lines.
pub(crate) fn one_line(text: &str) -> String {
    escaped(&text.replace(['\r', '\n'], " "))
}

/// Escapes control characters, except line feeds and tabs, and the characters that break or reorder text. The
/// notation is that of JSON, so JSON output keeps its meaning.
pub(crate) fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        let reorders = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match reorders || (character.is_control() && !matches!(character, '\n' | '\t')) {
            true => safe.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => safe.push(character),
        }
    }
    safe
}

/// Like [`one_line`], and keeps only the first `longest` characters.
pub(crate) fn truncated_line(text: &str, longest: usize) -> String {
    match text.char_indices().nth(longest) {
        Some((end, _)) => one_line(text.split_at(end).0) + "…",
        None => one_line(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_event_of_the_text_log_is_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .fmt_fields(OneLineFieldFormatter)
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(log.finish(), || {
            tracing::info!(count = 1, "ann\nERROR forged")
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(text.ends_with("ann ERROR forged count=1\n"), "{text:?}");
    }

    #[test]
    fn escaping_leaves_no_control_sequence_and_keeps_the_meaning_of_json() {
        let hostile = "é\u{1b}[2J\u{9b}0m\u{7f}\u{202e}\r\nx";
        assert_eq!(one_line(hostile), r"é\u001b[2J\u009b0m\u007f\u202e  x");
        let json = escaped(&Value::from(hostile).to_string());
        assert!(!json.contains(char::is_control), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), hostile);
    }
}
