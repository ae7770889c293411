//! Builds a request's percent-encoded path, its query and its body.

use std::fmt::Write as _;
use std::time::Duration;

use serde::Serialize;

use crate::error::ErrorKind;

/// The maximum size of a buffered response body, in bytes.
pub(crate) const BODY_LIMIT: usize = 8 * 1024 * 1024;

/// The same for several points. It exceeds the 32 MiB that Qdrant accepts over REST by default, so that one large point
/// does not make the caller read its page again and again in smaller parts.
const POINTS_LIMIT: usize = 40 * 1024 * 1024;

/// A request that is not yet bound to a node.
pub(crate) struct Request {
    pub(crate) method: http::Method,
    /// The percent-encoded path, with its leading slash.
    pub(crate) path: String,
    /// The percent-encoded query string; empty if there is none.
    pub(crate) query: String,
    pub(crate) body: Option<Vec<u8>>,
    /// Added to the client's timeout for this request.
    pub(crate) extra_time: Duration,
    pub(crate) keyless: bool,
    /// The name of a header whose presence selects a behavior of our patches.
    pub(crate) flag: Option<&'static str>,
    /// The maximum size of the response body, in bytes.
    pub(crate) limit: usize,
    /// Send the request as gRPC over HTTP/2.
    pub(crate) grpc: bool,
    /// An error from building the request, which prevents it from being sent.
    invalid: Option<ErrorKind>,
}

impl Request {
    /// A request for the path made of `segments`, each of which is percent-encoded.
    pub(crate) fn new(method: http::Method, segments: &[&str]) -> Self {
        let mut path = String::new();
        let mut invalid = None;
        for segment in segments {
            // A URL parser drops "." and ".." even when encoded: DELETE /collections/.. would
            // become a request for something else.
            if matches!(*segment, "" | "." | "..") {
                invalid = Some(ErrorKind::BadName {
                    name: (*segment).to_owned(),
                });
            }
            path.push('/');
            push_encoded(&mut path, segment);
        }
        let query = String::new();
        Self {
            method,
            path,
            query,
            body: None,
            extra_time: Duration::ZERO,
            keyless: false,
            flag: None,
            limit: BODY_LIMIT,
            grpc: false,
            invalid,
        }
    }

    /// A request for `route` under the path of one shard of a collection.
    pub(crate) fn for_shard(
        method: http::Method,
        collection: &str,
        shard: u32,
        route: &[&str],
    ) -> Self {
        let shard = shard.to_string();
        let prefix = ["collections", collection, "shards", &shard];
        Self::new(method, &[&prefix, route].concat())
    }

    /// Adds `name=value` to the query. Both must be free of characters that need encoding.
    pub(crate) fn query(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        let separator = if self.query.is_empty() { "" } else { "&" };
        // Writing to a String does not fail.
        let _ = write!(self.query, "{separator}{name}={value}");
        self
    }

    /// Sends `body` as JSON.
    pub(crate) fn json(mut self, body: &impl Serialize) -> Self {
        match serde_json::to_vec(body) {
            Ok(bytes) => self.body = Some(bytes),
            Err(source) => self.invalid = Some(ErrorKind::Encode { source }),
        }
        self
    }

    /// Sends this one message as a gRPC call.
    pub(crate) fn grpc(mut self, message: &[u8]) -> Self {
        // gRPC framing: a zero compression flag, the length, and the message.
        let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
        self.body = Some([&[0][..], &length.to_be_bytes(), message].concat());
        self.grpc = true;
        self
    }

    /// Extends the client's timeout for this request by `time`.
    pub(crate) fn extra_time(mut self, time: Duration) -> Self {
        self.extra_time = time;
        self
    }

    /// Sends this header.
    pub(crate) fn flag(mut self, header: &'static str) -> Self {
        self.flag = Some(header);
        self
    }

    /// Declares how many points the response holds at most. A single point may have any size that Qdrant has accepted,
    /// because the caller cannot ask for less.
    pub(crate) fn for_points(mut self, count: usize) -> Self {
        self.limit = if count <= 1 { usize::MAX } else { POINTS_LIMIT };
        self
    }

    /// Sends the request without the API key.
    pub(crate) fn keyless(mut self) -> Self {
        self.keyless = true;
        self
    }

    /// Returns the request, or the error that occurred while building it.
    pub(crate) fn checked(mut self) -> Result<Self, ErrorKind> {
        match self.invalid.take() {
            Some(kind) => Err(kind),
            None => Ok(self),
        }
    }

    /// The HTTP method name, for error messages.
    pub(crate) fn method_name(&self) -> &'static str {
        match self.method {
            http::Method::GET => "GET",
            http::Method::PUT => "PUT",
            http::Method::POST => "POST",
            http::Method::PATCH => "PATCH",
            http::Method::DELETE => "DELETE",
            _ => "request",
        }
    }

    /// The path and query, for error messages.
    pub(crate) fn path_and_query(&self) -> String {
        if self.query.is_empty() {
            return self.path.clone();
        }
        format!("{}?{}", self.path, self.query)
    }
}

/// Percent-encodes everything but the unreserved characters of RFC 3986 section 2.3.
fn push_encoded(path: &mut String, segment: &str) {
    for byte in segment.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            path.push(char::from(byte));
        } else {
            // Writing to a String does not fail.
            let _ = write!(path, "%{byte:02X}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path_of(segments: &[&str]) -> Result<String, ErrorKind> {
        Request::new(http::Method::GET, segments)
            .checked()
            .map(|request| request.path)
    }

    #[test]
    fn names_are_encoded_as_one_segment() {
        assert_eq!(
            path_of(&["collections", "a/b c?d#e%"]).unwrap(),
            "/collections/a%2Fb%20c%3Fd%23e%25"
        );
        assert_eq!(
            path_of(&["collections", "ü"]).unwrap(),
            "/collections/%C3%BC"
        );
    }

    #[test]
    fn names_that_a_url_parser_would_drop_are_refused() {
        for name in ["", ".", ".."] {
            let kind = path_of(&["collections", name]).unwrap_err();
            assert!(
                matches!(kind, ErrorKind::BadName { .. }),
                "{name:?}: {kind:?}"
            );
        }
    }

    #[test]
    fn query_parts_are_joined() {
        let request = Request::new(http::Method::DELETE, &["cluster", "peer", "7"])
            .query("force", true)
            .query("timeout", 3);
        assert_eq!(
            request.path_and_query(),
            "/cluster/peer/7?force=true&timeout=3"
        );
    }
}
