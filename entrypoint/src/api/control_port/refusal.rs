//! The reasons for refusing a request before its handler runs, and their responses.

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use super::access::Denial;
use super::limits::{BODY_KIB, BODY_TIMEOUT};

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this route is not served through a load balancer; use a task's control port")]
    Internal,
    #[error("requests from another origin are refused; open the status page at this address")]
    CrossOrigin,
    #[error("{0}: send Qdrant's API key or its read-only key in the api-key header")]
    CannotRead(Denial),
    #[error("{0}: send Qdrant's API key in the api-key header")]
    CannotManage(Denial),
    #[error("this credential has too little access: send Qdrant's API key in the api-key header")]
    TooLittleAccess,
    #[error("a task accepts {per_minute} such requests a minute; retry in {retry_after} s")]
    TooMany { per_minute: u32, retry_after: u64 },
    #[error("the request body must be at most {} KiB", BODY_KIB)]
    TooLarge,
    #[error("the request body must arrive within {} s", BODY_TIMEOUT.as_secs())]
    TooSlow,
    #[error("invalid request: {0}")]
    Unreadable(String),
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (code, header) = match self {
            // Not 404, from which discovery concludes that no entrypoint listens on the port.
            Self::Internal | Self::CrossOrigin => (StatusCode::FORBIDDEN, None),
            Self::CannotRead(_) | Self::CannotManage(_) | Self::TooLittleAccess => (
                StatusCode::UNAUTHORIZED,
                Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            ),
            Self::TooMany { retry_after, .. } => (
                StatusCode::TOO_MANY_REQUESTS,
                Some((RETRY_AFTER, HeaderValue::from(retry_after))),
            ),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, None),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, None),
            Self::Unreadable(_) => (StatusCode::BAD_REQUEST, None),
        };
        let mut response = (code, format!("{self}\n")).into_response();
        response.headers_mut().extend(header);
        response
    }
}
