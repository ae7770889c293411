//! `/readyz` as gRPC asks it (`grpc.health.v1`): a load balancer checks its gRPC targets with a gRPC call.
//! Owns: how the answer looks on the wire. Must not: decide whether this task is ready.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::Frame;

/// Where the call arrives.
pub(crate) const ROUTE: &str = "/grpc.health.v1.Health/Check";

/// Not compressed, two bytes long, and its field 1 is 1: `SERVING`.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// The answer of a task that is ready, or is not.
///
/// A load balancer looks at the code of a call and not at its message. So one that is not ready fails the call with
/// `UNAVAILABLE` (14), where gRPC would also allow to answer `NOT_SERVING`.
pub(crate) fn answer(ready: bool) -> Response {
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

/// A message, and after it the code of the call.
struct Frames(std::array::IntoIter<Frame<Bytes>, 2>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Body as _;

    #[tokio::test]
    async fn a_ready_task_says_so_and_then_that_the_call_went_well() {
        let answer = answer(true);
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
    fn one_that_is_not_ready_fails_the_call_without_a_message() {
        let answer = answer(false);
        assert_eq!(answer.headers()["grpc-status"], "14");
        assert!(answer.body().is_end_stream());
    }
}
