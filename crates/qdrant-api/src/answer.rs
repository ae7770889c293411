//! Parses a response body into a value or an error.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::ErrorKind;
use crate::lenient::shorten;

/// How many leading bytes of a body are considered for an error message.
const MESSAGE_BYTES: usize = 4096;

/// Qdrant's envelope around a result. `result` is required even if it is `null`, so that an empty object from an
/// unrelated server is not mistaken for "not found".
#[derive(Deserialize)]
struct Envelope<T: DeserializeOwned> {
    #[serde(deserialize_with = "T::deserialize")]
    result: T,
}

/// Qdrant's envelope around an error.
#[derive(Deserialize)]
struct ErrorEnvelope {
    status: ErrorStatus,
}

#[derive(Deserialize)]
struct ErrorStatus {
    error: String,
}

/// Extracts `result` from a successful response.
pub(crate) fn parse<T: DeserializeOwned>(code: u16, body: &[u8]) -> Result<T, ErrorKind> {
    serde_json::from_slice::<Envelope<T>>(body)
        .map(|envelope| envelope.result)
        .map_err(|source| ErrorKind::Malformed {
            code,
            start: start_of(body),
            source,
        })
}

/// Classifies an unsuccessful response.
pub(crate) fn refusal(code: u16, body: &[u8]) -> ErrorKind {
    let message = message(body);
    match code {
        401 => ErrorKind::Unauthorized { message },
        403 => ErrorKind::Forbidden { message },
        _ => ErrorKind::Status { code, message },
    }
}

/// Returns Qdrant's error message (src/actix/helpers.rs), or else the start of the body. Authentication errors are
/// plain text (src/actix/auth.rs:169).
fn message(body: &[u8]) -> String {
    match serde_json::from_slice::<ErrorEnvelope>(body) {
        Ok(envelope) => shorten(&envelope.status.error),
        Err(_) if body.is_empty() => "(no message)".to_owned(),
        Err(_) => start_of(body),
    }
}

/// The start of a body as text.
fn start_of(body: &[u8]) -> String {
    let start = body.get(..MESSAGE_BYTES).unwrap_or(body);
    shorten(&String::from_utf8_lossy(start))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_missing_result_is_not_a_null_result() {
        let parse = |body: &str| parse::<Option<u64>>(200, body.as_bytes());
        assert_eq!(
            parse(r#"{"result":null,"status":"ok","time":0.1}"#).unwrap(),
            None
        );
        assert_eq!(
            parse(r#"{"result":7,"status":"ok","time":0.1}"#).unwrap(),
            Some(7)
        );
        for body in ["{}", r#"{"status":"ok"}"#, "", "null", "[]"] {
            let kind = parse(body).unwrap_err();
            assert!(
                matches!(kind, ErrorKind::Malformed { .. }),
                "{body}: {kind:?}"
            );
        }
    }

    #[test]
    fn messages_come_from_the_error_or_from_the_text() {
        assert_eq!(
            message(br#"{"status":{"error":"no such thing"},"time":0.0}"#),
            "no such thing"
        );
        assert_eq!(message(b"Invalid API key or JWT"), "Invalid API key or JWT");
        assert_eq!(message(b""), "(no message)");
        assert_eq!(message(&[0xff, b'a']), "\u{fffd}a");
    }

    #[test]
    fn codes_become_kinds() {
        assert_matches!(refusal(401, b""), ErrorKind::Unauthorized { .. });
        assert_matches!(refusal(403, b""), ErrorKind::Forbidden { .. });
        assert_matches!(refusal(405, b""), ErrorKind::Status { code: 405, .. });
    }
}
