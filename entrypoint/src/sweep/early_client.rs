//! A client that reaches every task during a disaster recovery, as one does while the load balancer has no ready target.

use anyhow::{Result, ensure};
use axum::http::Method;
use serde_json::json;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::data::NOTES;
use super::reconcile::INTERVAL;
use crate::qdrant::standins::REST;

impl Cluster {
    /// Waits for the end of all operations. Until the recovery has ended, the client must get only 503.
    pub(super) async fn settle_with_early_client(&self) -> Result<()> {
        let count = format!("/collections/{NOTES}/points/count");
        let requests = [(Method::GET, "/collections"), (Method::POST, &count)];
        let asking = async {
            while self.living().any(|task| self.is_recovering(task)) {
                for task in self.living() {
                    for (method, path) in requests.clone() {
                        let to = (task.number, REST);
                        let (code, answer) = self.request(to, method, path, json!({})).await;
                        ensure!(
                            code == 503 || !self.is_recovering(task),
                            "{path} gets {code} {answer} during the recovery"
                        );
                    }
                }
                sleep(INTERVAL).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            refused = asking => refused,
            settled = self.settle() => settled,
        }
    }
}
