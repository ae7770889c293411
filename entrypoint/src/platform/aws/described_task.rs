//! A task in a response of `DescribeTasks`. One that ECS does not find is listed under `failures` instead.
//! <https://docs.aws.amazon.com/AmazonECS/latest/developerguide/task-lifecycle-explanation.html>

use planner::ids::TaskId;
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DescribedTask {
    task_arn: String,
    last_status: String,
    launch_type: String,
    /// For a task of a service, the id of its deployment.
    pub started_by: Option<String>,
}

impl DescribedTask {
    /// Its id, if it can never run again and is of the same account, region and cluster as the task `own_arn`.
    ///
    /// On EC2, the forced deregistration of an instance marks its tasks as stopped while they run on.
    pub(super) fn id_if_stopped_beside(&self, own_arn: &str) -> Option<TaskId> {
        let (cluster, id) = self.task_arn.rsplit_once('/')?;
        let is_beside = own_arn.rsplit_once('/')?.0 == cluster;
        (is_beside && self.last_status == "STOPPED" && self.launch_type == "FARGATE")
            .then(|| id.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_stopped_fargate_task_of_this_cluster_counts() {
        let with = |field: &str, value: &str| {
            let mut task = json!({
                "taskArn": "arn:aws:ecs:eu-west-1:1:task/search/b", "launchType": "FARGATE",
                "lastStatus": "STOPPED", "desiredStatus": "STOPPED",
            });
            task[field] = value.into();
            let task: DescribedTask = serde_json::from_value(task).unwrap();
            task.id_if_stopped_beside("arn:aws:ecs:eu-west-1:1:task/search/a")
        };
        assert_eq!(
            with("capacityProviderName", "FARGATE_SPOT"),
            Some("b".into())
        );
        for status in [
            "RUNNING",
            "DEACTIVATING",
            "STOPPING",
            "DEPROVISIONING",
            "DELETED",
            "",
        ] {
            assert_eq!(with("lastStatus", status), None, "{status}");
        }
        for launch_type in ["EC2", "EXTERNAL", ""] {
            assert_eq!(with("launchType", launch_type), None, "{launch_type}");
        }
        for arn in [
            "arn:aws:ecs:eu-west-1:1:task/other/b",
            "arn:aws:ecs:eu-west-2:1:task/search/b",
            "b",
        ] {
            assert_eq!(with("taskArn", arn), None, "{arn}");
        }
    }
}
