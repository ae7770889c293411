//! `/quotas`: cluster-wide memory and disk limits, available since Qdrant 1.19.

use http::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::request::Request;
use crate::{Client, Error};

#[derive(Deserialize)]
struct Quotas {
    config: Value,
}

impl Client {
    /// Returns the quotas in effect. The node queries all peers for their usage.
    ///
    /// # Errors
    /// [`Error`]; 404 from an older Qdrant.
    pub async fn quotas(&self) -> Result<Value, Error> {
        let quotas: Quotas = self.ask(Request::new(Method::GET, &["quotas"])).await?;
        Ok(quotas.config)
    }

    /// Sets the quotas. This permanently stops consensus on every older Qdrant in the cluster.
    ///
    /// # Errors
    /// [`Error`]; 500 without a quorum.
    pub async fn set_quotas(&self, quotas: &Value) -> Result<(), Error> {
        let request = Request::new(Method::PUT, &["quotas"]).query("wait", true);
        self.ask_done(request.json(quotas)).await
    }
}
