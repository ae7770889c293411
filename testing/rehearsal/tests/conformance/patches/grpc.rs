//! Sends raw gRPC requests, so that a test can choose their headers, delay them or repeat them.

use std::net::Ipv4Addr;

use axum::body::Bytes;
use reqwest::header::HeaderMap;

pub const PUBLIC: u16 = 6334;
pub const INTERNAL: u16 = 6335;

pub const OK: u64 = 0;
pub const DEADLINE_EXCEEDED: u64 = 4;
pub const PERMISSION_DENIED: u64 = 7;
pub const RESOURCE_EXHAUSTED: u64 = 8;
pub const FAILED_PRECONDITION: u64 = 9;
pub const ABORTED: u64 = 10;
pub const UNAVAILABLE: u64 = 14;

/// The headers of the patches `write-fence` and `ordered-writes`.
pub const APPLIED: &str = "x-raft-applied";
pub const NUMBER: &str = "x-request-number";
pub const ORDER: &str = "x-write-order";
pub const DISPATCH: &str = "x-write-dispatch";
pub const APPLY_FIRST: &str = "x-apply-first";

/// A protobuf message. The field numbers are those of Qdrant's `.proto` files.
#[derive(Clone, Default)]
pub struct Message(Vec<u8>);

impl Message {
    /// The start of a request to the collection `c`.
    pub fn to_collection() -> Self {
        Self::default().bytes(1, "c")
    }

    /// A message whose only field is another message, or bytes.
    pub fn of(field: u64, content: impl AsRef<[u8]>) -> Self {
        Self::default().bytes(field, content)
    }

    pub fn number(self, field: u64, value: u64) -> Self {
        self.varint(field << 3).varint(value)
    }

    pub fn bytes(self, field: u64, content: impl AsRef<[u8]>) -> Self {
        let content = content.as_ref();
        let mut message = self.varint(field << 3 | 2).varint(content.len() as u64);
        message.0.extend(content);
        message
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub fn point_id(id: u64) -> Message {
    Message::default().number(1, id)
}

/// A `Vectors` message with one dense vector of one dimension.
pub fn vectors() -> Message {
    Message::of(1, Message::of(101, Message::of(1, 1_f32.to_le_bytes())))
}

/// An `UpsertPoints` message with one point, which waits until it is applied.
pub fn upsert_points(id: u64) -> Message {
    let point = Message::of(1, point_id(id)).bytes(4, vectors());
    Message::to_collection().number(2, 1).bytes(3, point)
}

/// A unary request.
#[derive(Clone, Debug)]
pub struct Call {
    pub path: String,
    pub headers: HeaderMap,
    /// The message, after gRPC's prefix of five bytes.
    pub body: Bytes,
}

impl Call {
    pub fn new(method: &str, message: &Message) -> Self {
        let length = u32::try_from(message.0.len()).unwrap().to_be_bytes();
        let call = Self {
            path: format!("/qdrant.{method}"),
            headers: HeaderMap::new(),
            body: [&[0][..], &length, &message.0].concat().into(),
        };
        call.with("content-type", "application/grpc")
    }

    /// A peer's write of one point to shard 0.
    pub fn upsert(id: u64) -> Self {
        let message = Message::of(1, upsert_points(id)).number(2, 0);
        Self::new("PointsInternal/Upsert", &message)
    }

    pub fn with(mut self, header: &'static str, value: impl ToString) -> Self {
        let value = value.to_string().parse().unwrap();
        self.headers.insert(header, value);
        self
    }

    pub fn is(&self, method: &str) -> bool {
        self.path.rsplit('/').next() == Some(method)
    }

    /// The numbers in a header, which dashes separate; empty if the header is missing.
    pub fn numbers(&self, header: &str) -> Vec<u64> {
        let value = self.headers.get(header).map(|it| it.to_str().unwrap());
        let numbers = value.into_iter().flat_map(|value| value.split('-'));
        numbers.map(|number| number.parse().unwrap()).collect()
    }

    /// The last Raft entry that the sender has applied.
    pub fn applied(&self) -> u64 {
        *self.numbers(APPLIED).first().expect("no Raft index")
    }

    pub fn contains(&self, bytes: &[u8]) -> bool {
        self.body.windows(bytes.len()).any(|it| it == bytes)
    }

    pub async fn send(&self, ip: Ipv4Addr, port: u16) -> reqwest::Result<Reply> {
        let client = reqwest::Client::builder().no_proxy();
        let request = (client.http2_prior_knowledge().build()?)
            .post(format!("http://{ip}:{port}{}", self.path))
            .headers(self.headers.clone())
            .body(self.body.clone());
        request.send().await.map(Reply)
    }
}

/// The response to a [`Call`].
#[derive(Debug)]
pub struct Reply(pub reqwest::Response);

impl Reply {
    /// The gRPC status code. An error has no body, so its code is in the headers instead of the trailers.
    pub fn code(&self) -> u64 {
        self.number("grpc-status").unwrap_or(OK)
    }

    /// The Raft entry that the sender has to apply before it retries, if the request was refused for that reason.
    pub fn apply_first(&self) -> Option<u64> {
        self.number(APPLY_FIRST)
    }

    fn number(&self, header: &str) -> Option<u64> {
        let value = self.0.headers().get(header)?;
        Some(value.to_str().unwrap().parse().unwrap())
    }
}
