//! Unary calls to Qdrant's internal gRPC port.

mod json;
pub(crate) mod messages;

use http::Method;
use prost::Message;

use crate::request::Request;
use crate::{Client, Error, ErrorKind};

impl Client {
    /// Calls `[service, method]`. `read` returns `None` for a response that lacks what the caller needs.
    pub(crate) async fn call<R: Message + Default, T>(
        &self,
        method: [&str; 2],
        request: &impl Message,
        read: impl FnOnce(R) -> Option<T>,
    ) -> Result<T, Error> {
        let request = Request::new(Method::POST, &method).grpc(&request.encode_to_vec());
        let response = self.send(request).await?;
        let result = decode(&response.body).and_then(read);
        result.ok_or_else(|| response.asked.failed(ErrorKind::NotTheMessage))
    }
}

/// The message in the body of a response.
pub(crate) fn decode<R: Message + Default>(body: &[u8]) -> Option<R> {
    // We ask for no compression, so the first byte is zero; the length follows.
    let (head, message) = body.split_at_checked(5)?;
    let length = u32::from_be_bytes(head.strip_prefix(&[0])?.try_into().ok()?);
    R::decode(message.get(..usize::try_from(length).ok()?)?).ok()
}
