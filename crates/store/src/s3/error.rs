//! Maps S3 client errors to store errors.

use std::error::Error as _;
use std::io;

use object_store::Error;
use object_store::client::{HttpError, HttpErrorKind};

use crate::{Op, StoreError};

/// Where ECS serves the credentials of a task role (ECS Developer Guide, "Task IAM role").
const CREDENTIALS_HOST: &str = "//169.254.170.2/";
/// Reasons are truncated to this length, because a server's error message can be arbitrarily long.
const MAX_REASON_CHARS: usize = 400;
/// The error codes that S3 returns for a bucket in another region (S3 API reference, "Error responses"), and the
/// client's own text for a HEAD response, which has no error code.
const WRONG_REGION: &[&str] = &[
    "<Code>AuthorizationHeaderMalformed</Code>",
    "<Code>PermanentRedirect</Code>",
    "<Code>IllegalLocationConstraintException</Code>",
    "incorrectly configured region",
];

/// Whether the object does not exist, as opposed to the whole bucket.
pub(super) fn is_absent(error: &Error) -> bool {
    // Both cases return 404 and differ only in the error code (S3 API reference, "Error responses"). A HEAD response
    // has no code, so callers that need the distinction must use GET.
    matches!(error, Error::NotFound { .. }) && !is_missing_bucket(error)
}

/// Whether the requested range starts beyond the end of the object.
pub(super) fn is_range_past_end(error: &Error) -> bool {
    chain(error).contains("<Code>InvalidRange</Code>")
}

/// Whether the connection broke or timed out after the request was sent.
pub(super) fn is_unanswered(error: &Error) -> bool {
    std::iter::successors(error.source(), |cause| (*cause).source())
        .filter_map(|cause| cause.downcast_ref::<HttpError>())
        .any(|cause| {
            matches!(
                cause.kind(),
                HttpErrorKind::Interrupted | HttpErrorKind::Timeout
            )
        })
}

fn is_missing_bucket(error: &Error) -> bool {
    // For list requests, the client reports a missing bucket as a generic error.
    matches!(error, Error::NotFound { .. } | Error::Generic { .. })
        && chain(error).contains("<Code>NoSuchBucket</Code>")
}

/// Maps a client error from `op` on `path` to the matching store error.
pub(super) fn to_store_error(op: Op, path: String, error: Error) -> StoreError {
    let text = chain(&error);
    let reason = Reason::of(&text, &error);
    match error {
        error if is_missing_bucket(&error) => StoreError::NoBucket { path },
        _ if WRONG_REGION.iter().any(|word| text.contains(word)) => {
            StoreError::BucketInOtherRegion {
                path,
                source: Box::new(reason),
            }
        }
        _ if text.contains(CREDENTIALS_HOST) => StoreError::NoCredentials {
            path,
            source: Box::new(reason),
        },
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => StoreError::Permission {
            op,
            path,
            source: io::Error::other(reason),
        },
        _ => StoreError::S3RequestFailed {
            op,
            path,
            source: Box::new(reason),
        },
    }
}

/// A one-line cause: the server's error code and message if present, otherwise the root cause. The client's own text
/// repeats every nested cause and can contain pages of XML.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Reason(String);

impl Reason {
    fn of(text: &str, error: &Error) -> Self {
        let reason = match (tag(text, "Code"), tag(text, "Message")) {
            (Some(code), Some(message)) => format!("S3 returned {code}: {message}"),
            (Some(code), None) => format!("S3 returned {code}"),
            (None, _) => root_cause(error),
        };
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        Self(
            reason
                .chars()
                .map(printable)
                .take(MAX_REASON_CHARS)
                .collect(),
        )
    }
}

/// The text between the first `<name>` and the following `</name>`.
fn tag<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

fn root_cause(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

/// The concatenated text of the error and all its sources.
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn translated(text: &str) -> StoreError {
        let source = Box::new(io::Error::other(text.to_owned()));
        let error = Error::Generic {
            store: "S3",
            source,
        };
        to_store_error(Op::Read, "s3://bucket/a".to_owned(), error)
    }

    #[test]
    fn an_error_response_becomes_one_line_with_code_and_message() {
        let answer = "400: <?xml?>\n<Error>\n<Code>ExpiredToken</Code>\n<Message>The token has\
                      \nexpired.</Message><X>y</X></Error>";
        let line = format!("{:#}", anyhow::Error::new(translated(answer)));
        assert!(
            line.ends_with(": S3 returned ExpiredToken: The token has expired."),
            "{line}"
        );
    }

    #[test]
    fn a_wrong_region_and_missing_credentials_are_recognized() {
        let answer = "<Code>AuthorizationHeaderMalformed</Code><Message>expecting eu</Message>";
        for text in [
            answer,
            "normally indicates an incorrectly configured region",
        ] {
            let error = translated(text);
            assert_matches!(error, StoreError::BucketInOtherRegion { .. });
        }
        let error = translated("Error performing GET http://169.254.170.2/v2/x: timeout");
        assert_matches!(error, StoreError::NoCredentials { .. });
        let error = translated("timeout");
        assert_matches!(error, StoreError::S3RequestFailed { .. });
    }
}
