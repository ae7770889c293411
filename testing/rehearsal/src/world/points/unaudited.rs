//! Looks for lost writes after a scenario has ended before its own audit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::ledger::Ledger;
use super::workers::Shared;
use crate::http::RestError;
use crate::lock;
use crate::verdict::Failure;

/// The workloads that have started, and have not passed their audit.
#[derive(Default)]
pub(in crate::world) struct Unaudited(Mutex<Vec<Arc<Shared>>>);

impl Unaudited {
    pub(super) fn add(&self, workload: &Arc<Shared>) {
        lock(&self.0).push(workload.clone());
    }

    pub(super) fn remove(&self, workload: &Arc<Shared>) {
        lock(&self.0).retain(|other| !Arc::ptr_eq(other, workload));
    }

    /// Checks that every task that serves clients has all acknowledged writes.
    pub(in crate::world) async fn audit(&self) -> Result<(), Failure> {
        let workloads = lock(&self.0).clone();
        for workload in workloads {
            for task in workload.serving() {
                let found = workload.all(&task).await;
                if let Some(loss) = loss(&lock(&workload.ledger), found) {
                    let detail = format!("{} on {}: {loss}", workload.target, task.name());
                    return Err(Failure::new("no acknowledged point is lost", detail));
                }
            }
        }
        Ok(())
    }
}

/// Describes the loss that a read shows. The cluster is not stable, so a read that fails shows none.
fn loss(ledger: &Ledger, found: Result<BTreeMap<u64, u64>, RestError>) -> Option<String> {
    let found = match found {
        Ok(found) => found,
        Err(RestError::Refused(404, _)) => BTreeMap::new(),
        Err(_) => return None,
    };
    let difference = ledger.compare(&found);
    (!difference.is_none()).then(|| difference.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_point_or_collection_is_a_loss_and_an_outage_is_not() {
        let mut ledger = Ledger::default();
        let write = ledger.begin();
        ledger.acknowledge(write, true);
        let in_flight = ledger.begin();
        let refused = |code| Err(RestError::Refused(code, String::new()));
        let only = |id| Ok([(id, 1)].into());
        assert_eq!(loss(&ledger, only(write.id)), None);
        assert_eq!(loss(&ledger, refused(503)), None);
        assert!(loss(&ledger, only(in_flight.id)).is_some());
        assert!(loss(&ledger, refused(404)).is_some());
    }
}
