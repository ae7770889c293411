//! Sends the model's requests to Qdrant, over REST or gRPC.

pub(crate) mod client;
pub(crate) mod grpc;
pub(crate) mod proto;
mod proto_answers;
pub(crate) mod reads;
pub(crate) mod rest;

use std::time::Duration;

use serde_json::Value;

use self::client::{Client, Error};
use super::model::request::{Change, Request};
use super::step::{Protocol, Via};
use crate::ecs::task::Task;

impl Client {
    /// Sends a request, and succeeds if it is acknowledged.
    pub(crate) async fn send(
        &self,
        task: &Task,
        request: &Request,
        via: &Via,
        timeout: Duration,
    ) -> Result<(), Error> {
        let invalid = |error: anyhow::Error| Error::Failed(task.name(), format!("{error:#}"));
        let result = if via.protocol == Protocol::Grpc {
            let (method, message) = proto::encode(request, via).map_err(invalid)?;
            let mut response = self.call(task, method, &message, timeout).await?;
            response
                .get_mut("result")
                .map(Value::take)
                .unwrap_or_default()
        } else {
            let call = rest::encode(request, via).map_err(invalid)?;
            let request = self.request(task, call.method, &call.path);
            client::result(request.json(&call.body).timeout(timeout)).await?
        };
        let Request::Change(_, Change::Points(points)) = request else {
            return Ok(());
        };
        // A batch has a result for each of its writes.
        let results = (result.as_array()).map_or(std::slice::from_ref(&result), Vec::as_slice);
        let is_acknowledged = |result: &Value| {
            let status = result.get("status").and_then(Value::as_str);
            let status = status.unwrap_or_default().to_lowercase();
            status == "completed" || (status == "acknowledged" && !points.wait)
        };
        match results.len() == points.writes.len() && results.iter().all(is_acknowledged) {
            true => Ok(()),
            false => Err(Error::Failed(task.name(), result.to_string())),
        }
    }
}
