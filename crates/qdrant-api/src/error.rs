//! The error type for calls to Qdrant.

use std::error::Error as StdError;
use std::{fmt, io};

use crate::BaseUrl;
use crate::wire::Broken;

/// A failed call: the request, the node that it was sent to, and what went wrong.
#[derive(Debug)]
pub struct Error {
    method: &'static str,
    path: String,
    /// Boxed, because every result is as large as its error.
    base: Box<BaseUrl>,
    kind: ErrorKind,
}

/// The ways in which a call can fail.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No HTTP response arrived: the connection was refused, timed out or was reset, or the server does not speak HTTP.
    #[error("no response")]
    Unreachable {
        /// The transport error.
        #[source]
        source: Broken,
    },
    /// The response headers did not arrive in time.
    #[error("no response within {} ms", limit.as_millis())]
    Late {
        /// The timeout that expired.
        limit: std::time::Duration,
    },
    /// HTTP 401: the API key is missing or wrong. The server is alive.
    #[error("unauthorized (401): {message}")]
    Unauthorized {
        /// The server's message, truncated.
        message: String,
    },
    /// HTTP 403: the API key lacks the permission, or the node is locked against this operation.
    #[error("forbidden (403): {message}")]
    Forbidden {
        /// The server's message, truncated.
        message: String,
    },
    /// Any other unsuccessful response.
    #[error("status {code}: {message}")]
    Status {
        /// The HTTP status code.
        code: u16,
        /// `status.error` of the body, or else the start of the body.
        message: String,
    },
    /// A successful status with a body that is not Qdrant's response to this call.
    #[error("status {code} with an unexpected body: {start:?}")]
    Malformed {
        /// The HTTP status code.
        code: u16,
        /// The start of the response body.
        start: String,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// A gRPC response that does not contain the expected message.
    #[error("the gRPC response does not contain the expected message")]
    NotTheMessage,
    /// A successful status with `"result": false`, for a call that must return `true`.
    #[error("status {code}, but the result is false")]
    NotDone {
        /// The HTTP status code.
        code: u16,
    },
    /// The body exceeded the client's size limit.
    #[error("status {code}, but the body is longer than {limit} bytes")]
    TooLarge {
        /// The HTTP status code.
        code: u16,
        /// The client's size limit for a response body, in bytes.
        limit: usize,
    },
    /// The connection failed or timed out while the body was being read.
    #[error("status {code}, but reading the body failed")]
    Interrupted {
        /// The HTTP status code.
        code: u16,
        /// The transport error.
        #[source]
        source: Broken,
    },
    /// A name is not usable as a URL path segment; nothing was sent.
    #[error("{name:?} cannot be part of a URL: a name must not be empty, \".\" or \"..\"")]
    BadName {
        /// The rejected name.
        name: String,
    },
    /// The request body could not be encoded as JSON; nothing was sent.
    #[error("cannot encode the request body as JSON")]
    Encode {
        /// The serialization error.
        #[source]
        source: serde_json::Error,
    },
}

impl Error {
    pub(crate) fn new(method: &'static str, path: String, base: BaseUrl, kind: ErrorKind) -> Self {
        Self {
            method,
            path,
            base: Box::new(base),
            kind,
        }
    }

    /// What went wrong.
    #[must_use]
    pub fn kind(&self) -> &ErrorKind {
        &self.kind
    }

    /// The HTTP method of the call, such as `GET`.
    #[must_use]
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// The path and query of the call, percent-encoded.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The node that the request was sent to.
    #[must_use]
    pub fn base(&self) -> &BaseUrl {
        &self.base
    }

    /// The HTTP status code, if a response arrived.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        match self.kind {
            ErrorKind::Unauthorized { .. } => Some(401),
            ErrorKind::Forbidden { .. } => Some(403),
            ErrorKind::Status { code, .. }
            | ErrorKind::Malformed { code, .. }
            | ErrorKind::NotDone { code }
            | ErrorKind::TooLarge { code, .. }
            | ErrorKind::Interrupted { code, .. } => Some(code),
            ErrorKind::NotTheMessage => Some(200),
            ErrorKind::Unreachable { .. }
            | ErrorKind::Late { .. }
            | ErrorKind::BadName { .. }
            | ErrorKind::Encode { .. } => None,
        }
    }

    /// Whether any HTTP response arrived, even an error or an invalid one, which shows that the address is in use.
    ///
    /// False only means that this request got no response, not that the address is unused.
    #[must_use]
    pub fn is_somebody_alive(&self) -> bool {
        self.code().is_some()
    }

    /// Whether the connection was refused, which means that nothing listens on the port.
    #[must_use]
    pub fn is_connect_refused(&self) -> bool {
        matches!(&self.kind, ErrorKind::Unreachable { source } if source.is_io(io::ErrorKind::ConnectionRefused))
    }

    /// Whether the call timed out while connecting, waiting for the response, or reading its body.
    ///
    /// A request that timed out may still have been executed.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        match &self.kind {
            ErrorKind::Unreachable { source } | ErrorKind::Interrupted { source, .. } => {
                source.is_timeout()
            }
            ErrorKind::Late { .. } => true,
            _ => false,
        }
    }

    /// Whether the status was 404: the collection does not exist, or this Qdrant version lacks the endpoint.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} at {}: {}",
            self.method, self.path, self.base, self.kind
        )
    }
}

impl StdError for Error {
    /// Returns the source of the [`ErrorKind`], because the kind itself is already part of `Display`.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.kind.source()
    }
}
