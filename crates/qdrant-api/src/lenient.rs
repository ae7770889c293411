//! Keeps values that newer Qdrant versions may introduce, such as unknown enum variants, as bounded text.

use serde_json::Value;

/// The maximum length, in characters, to which [`shorten`] truncates text.
const MAX_CHARS: usize = 300;

/// Returns an unrecognized value as text: a string as it is, anything else as JSON.
pub(crate) fn unknown(value: &Value) -> String {
    match value {
        Value::String(text) => shorten(text),
        other => shorten(&other.to_string()),
    }
}

/// Truncates `text` to 300 characters, appending an ellipsis if it was longer.
pub(crate) fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(shorten("short"), "short");
        let cut = shorten(&"ü".repeat(5000));
        assert_eq!(cut.chars().count(), MAX_CHARS + 1);
        assert!(cut.ends_with("ü…"), "{cut}");
    }
}
