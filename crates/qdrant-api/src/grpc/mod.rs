//! Unary calls to Qdrant's internal gRPC port.

mod json;
pub(crate) mod messages;

use http::Method;
use prost::Message;

use crate::request::Request;
use crate::{Client, Error, ErrorKind};

/// A call of `[service, method]`.
pub(crate) fn request(method: [&str; 2], message: &impl Message) -> Request {
    Request::new(Method::POST, &method).grpc(&message.encode_to_vec())
}

impl Client {
    /// Sends a gRPC request. `read` returns `None` if the response is missing a required field.
    pub(crate) async fn call<R: Message + Default, T>(
        &self,
        request: Request,
        read: impl FnOnce(R) -> Option<T>,
    ) -> Result<T, Error> {
        let response = self.send(request).await?;
        let result = decode(&response.body).and_then(read);
        result.ok_or_else(|| response.asked.failed(ErrorKind::NotTheMessage))
    }
}

/// Decodes the length-prefixed message in a response body.
pub(crate) fn decode<R: Message + Default>(body: &[u8]) -> Option<R> {
    // Compression is never requested, so the flag byte is zero. The message length follows it.
    let (head, message) = body.split_at_checked(5)?;
    let length = u32::from_be_bytes(head.strip_prefix(&[0])?.try_into().ok()?);
    R::decode(message.get(..usize::try_from(length).ok()?)?).ok()
}
