//! Answers `DescribeTasks`.
//! <https://docs.aws.amazon.com/AmazonECS/latest/APIReference/API_DescribeTasks.html>

use std::collections::HashMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::api::deployment_id;
use super::metadata;
use crate::timing;

/// The most that one request may name.
pub(super) const MAX_TASKS: usize = 100;
/// ECS promises to describe a stopped task for this long.
const REMEMBERED: Duration = Duration::from_secs(3600);

pub(super) struct LaunchedTask {
    pub deployment: u32,
    pub exited: Option<Instant>,
}

impl LaunchedTask {
    fn describe(&self, arn: &str) -> Option<Value> {
        let status = match self.exited.map(|at| at.elapsed()) {
            None => "RUNNING",
            Some(time) if time < timing::DEPROVISION => "DEPROVISIONING",
            Some(time) if time < REMEMBERED => "STOPPED",
            Some(_) => return None,
        };
        Some(json!({
            "taskArn": arn,
            "startedBy": deployment_id(self.deployment),
            "launchType": "FARGATE",
            "lastStatus": status,
        }))
    }
}

/// `launched` is by ARN, and each of the `names` is an id or an ARN.
pub(super) fn answer(
    launched: &HashMap<String, LaunchedTask>,
    is_own_cluster: bool,
    names: &[String],
) -> Value {
    let (mut tasks, mut failures) = (Vec::new(), Vec::new());
    for name in names {
        let arn = match name.starts_with("arn:") {
            true => name.clone(),
            false => metadata::task_arn(name),
        };
        match launched
            .get(&arn)
            .filter(|_| is_own_cluster)
            .and_then(|it| it.describe(&arn))
        {
            Some(task) => tasks.push(task),
            None => failures.push(json!({"arn": arn, "reason": "MISSING"})),
        }
    }
    json!({"tasks": tasks, "failures": failures})
}
