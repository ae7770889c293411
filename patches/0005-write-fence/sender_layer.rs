//! Makes the sender's fencing headers available to the handlers of internal gRPC requests.

use std::task::{Context, Poll};

use api::grpc::raft_position::{DISPATCH_HEADER, Dispatch, HEADER, NUMBER_HEADER, ORDER_HEADER, Order, Sender, answer};
use tokio::task::futures::TaskLocalFuture;
use tower::Service;
use tower_layer::Layer;

/// Wraps every service of the internal port.
#[derive(Clone, Copy)]
pub struct SenderLayer;

#[derive(Clone)]
pub struct SenderService<S>(S);

impl<S> Layer<S> for SenderLayer {
    type Service = SenderService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        SenderService(inner)
    }
}

impl<S, Body> Service<http::Request<Body>> for SenderService<S>
where
    S: Service<http::Request<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = TaskLocalFuture<Sender, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let header = |name| request.headers().get(name)?.to_str().ok();
        let sender = Sender {
            order: header(ORDER_HEADER).and_then(Order::read),
            dispatch: header(DISPATCH_HEADER).and_then(Dispatch::read),
            ..Sender::read(header(HEADER), header(NUMBER_HEADER))
        };
        answer(sender, self.0.call(request))
    }
}
