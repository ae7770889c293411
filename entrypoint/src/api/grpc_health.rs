//! Encodes the result of `/readyz` as a `grpc.health.v1` response, because load balancers check gRPC targets with a
//! gRPC call.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::Frame;

/// The path of the standard gRPC health check.
pub(crate) const ROUTE: &str = "/grpc.health.v1.Health/Check";

/// A gRPC message frame: uncompressed, two bytes long, with field 1 set to 1 (`SERVING`).
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// Builds the health check response.
///
/// Load balancers check only the gRPC status code and ignore the message. An unready task therefore fails the call
/// with `UNAVAILABLE` (14) instead of returning `NOT_SERVING`.
pub(crate) fn health_check_response(ready: bool) -> Response {
    let kind = [(CONTENT_TYPE, "application/grpc")];
    if !ready {
        return (kind, [("grpc-status", "14")]).into_response();
    }
    let code = (
        HeaderName::from_static("grpc-status"),
        HeaderValue::from_static("0"),
    );
    let frames = [
        Frame::data(Bytes::from_static(SERVING)),
        Frame::trailers(HeaderMap::from_iter([code])),
    ];
    (kind, Body::new(Frames(frames.into_iter()))).into_response()
}

/// A response body of one message, followed by trailers with the gRPC status.
struct Frames(std::array::IntoIter<Frame<Bytes>, 2>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.0.next().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Body as _;

    #[tokio::test]
    async fn a_ready_task_returns_serving_and_status_ok() {
        let answer = health_check_response(true);
        assert_eq!(answer.headers()[CONTENT_TYPE], "application/grpc");
        let mut body = answer.into_body();
        let mut frames = Vec::new();
        while let Some(frame) =
            std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
        {
            frames.push(frame.unwrap());
        }
        let [message, code] = frames.as_slice() else {
            panic!("{frames:?}");
        };
        assert_eq!(message.data_ref().unwrap(), SERVING);
        assert_eq!(code.trailers_ref().unwrap()["grpc-status"], "0");
    }

    #[test]
    fn an_unready_task_fails_the_call_without_a_message() {
        let answer = health_check_response(false);
        assert_eq!(answer.headers()["grpc-status"], "14");
        assert!(answer.body().is_end_stream());
    }
}
