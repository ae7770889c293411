//! Unary gRPC calls with messages in protobuf's JSON form. The message types come from Qdrant's reflection service.

use std::time::Duration;

use anyhow::{Context, Result};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::client::{Client, Error, HANG};
use crate::ecs::task::Task;

/// The file that imports all public services.
const ROOT_FILE: &str = "qdrant.proto";
const REFLECTION: &str = "grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
/// `INVALID_ARGUMENT`, `NOT_FOUND` and `ALREADY_EXISTS`.
const REFUSALS: [&str; 3] = ["3", "5", "6"];
/// The length of the prefix of each message: a flag for compression, and the message's length.
const PREFIX: usize = 5;

pub(super) struct Grpc {
    http: reqwest::Client,
    types: OnceCell<DescriptorPool>,
}

#[derive(Message)]
struct FileRequest {
    #[prost(string, tag = "3")]
    name: String,
}

#[derive(Message)]
struct FileResponse {
    #[prost(message, optional, tag = "4")]
    found: Option<Files>,
}

#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<FileDescriptorProto>,
}

impl Grpc {
    pub(super) fn new() -> Result<Self> {
        let http = reqwest::Client::builder().no_proxy();
        Ok(Self {
            http: (http.http2_prior_knowledge().build()).context("build a gRPC client")?,
            types: OnceCell::new(),
        })
    }

    async fn exchange(
        &self,
        task: &Task,
        path: &str,
        message: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        let url = format!("http://{}:6334/{path}", task.address);
        let length = (message.len() as u32).to_be_bytes();
        let request = (self.http.post(&url).timeout(timeout))
            .header("content-type", "application/grpc")
            .header("api-key", &task.api_key)
            .body([&[0][..], &length, &message].concat());
        let failed = |error| Error::of_transport(&url, error);
        let response = request.send().await.map_err(failed)?;
        // An error has no message, so its status is in the headers instead of the trailers.
        let header = |name| response.headers().get(name)?.to_str().ok();
        if let Some(status) = header("grpc-status").filter(|status| *status != "0") {
            let text = header("grpc-message").unwrap_or_default();
            let why = format!("status {status} {:.400}", text.replace("%20", " "));
            return Err(match REFUSALS.contains(&status) {
                true => Error::Refused(url, why),
                false => Error::Failed(url, why),
            });
        }
        let body = response.bytes().await.map_err(failed)?;
        let message = body.get(PREFIX..).map(<[u8]>::to_vec);
        message.ok_or_else(|| Error::Failed(url, "the response has no message".into()))
    }

    async fn read_types(&self, task: &Task) -> Result<DescriptorPool> {
        let (mut files, mut wanted) = (Vec::new(), vec![ROOT_FILE.to_owned()]);
        while let Some(name) = wanted.pop() {
            if (files.iter()).any(|file: &FileDescriptorProto| file.name() == name) {
                continue;
            }
            let request = FileRequest { name: name.clone() }.encode_to_vec();
            let response = self.exchange(task, REFLECTION, request, HANG).await?;
            let found = FileResponse::decode(&*response)?.found;
            for file in found.with_context(|| format!("{name} is unknown"))?.files {
                wanted.extend(file.dependency.clone());
                files.push(file);
            }
        }
        let mut types = DescriptorPool::new();
        types.add_file_descriptor_protos(files)?;
        Ok(types)
    }
}

impl Client {
    /// Qdrant's gRPC services and messages.
    pub(crate) async fn grpc_types(&self, task: &Task) -> Result<&DescriptorPool> {
        let types = (self.grpc.types).get_or_try_init(|| self.grpc.read_types(task));
        types.await.context("read the gRPC types by reflection")
    }

    /// Calls a method such as `Points/Upsert`.
    pub(super) async fn call(
        &self,
        task: &Task,
        method: &str,
        message: &Value,
        timeout: Duration,
    ) -> Result<Value, Error> {
        let invalid = |error: anyhow::Error| Error::Failed(method.into(), format!("{error:#}"));
        let encoded = async {
            let (service, name) = method.split_once('/').context("no service")?;
            let types = self.grpc_types(task).await?;
            let service = types.get_service_by_name(&format!("qdrant.{service}"));
            let method = service.and_then(|service| service.methods().find(|it| it.name() == name));
            let method = method.context("Qdrant has no such method")?;
            let request = DynamicMessage::deserialize(method.input(), message)
                .with_context(|| format!("encode {message}"))?;
            Ok((request.encode_to_vec(), method.output()))
        };
        let (request, output) = encoded.await.map_err(invalid)?;
        let path = format!("qdrant.{method}");
        let response = self.grpc.exchange(task, &path, request, timeout).await?;
        let decode = || {
            Ok(serde_json::to_value(DynamicMessage::decode(
                output, &*response,
            )?)?)
        };
        decode().map_err(invalid)
    }
}
