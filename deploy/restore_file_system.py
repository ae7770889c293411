"""Restores a recovery point of AWS Backup into a new file system, and prints its ID for the parameter FileSystemId.

AWS Backup restores into a directory whose name no API reports, so a one-off Fargate task moves the store to /qdrant.
The task uses the stack's image, network and log group. The stack can be stopped, and its own store is not touched.
Needs the AWS CLI with an administrator's credentials.
"""

import argparse
import json
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

Value = Any
POLL_SECONDS = 10
JOB_MINUTES, TASK_MINUTES, EFS_MINUTES = 24 * 60, 2 * 60, 15
# The time that a new mount target's DNS record needs to propagate.
DNS_SECONDS = 90
NO_STORE = 3
# Runs in the file system's root, and can be repeated. $1 and $2 are the access point's user and group.
MOVE = f"""
[ -d qdrant ] && store=qdrant || store=$(echo aws-backup-restore_*/qdrant)
[ -f "$store/.cluster/restic/config" ] || exit {NO_STORE}
[ "$store" = qdrant ] || mv "$store" qdrant
find qdrant ! -user "$1" -exec chown -h "$1:$2" {{}} +
chmod 750 qdrant
"""
# As in the templates. Any policy disables anonymous mounts.
POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Deny",
            "Principal": {"AWS": "*"},
            "Action": "*",
            "Condition": {"Bool": {"aws:SecureTransport": "false"}},
        }
    ],
}


def aws(service: str, operation: str, **request: Value) -> Value:
    command = ["aws", service, operation, "--cli-input-json", json.dumps(request), "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
    if done.returncode:
        sys.exit(f"aws {service} {operation} failed: {done.stderr.strip()}")
    return json.loads(done.stdout.strip() or "{}")


def log(message: str) -> None:
    sys.stderr.write(f"{message}\n")


def wait_until(what: str, minutes: int, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + minutes * 60
    while not is_done():
        if time.monotonic() >= deadline:
            sys.exit(f"Waited {minutes} minutes for {what}. Check it in the AWS console before you try again.")
        time.sleep(POLL_SECONDS)


class Stack:
    """A stack of one of the templates."""

    def __init__(self, name: str) -> None:
        (stack,) = aws("cloudformation", "describe-stacks", StackName=name)["Stacks"]
        self.name, self.region = stack["StackName"], stack["StackId"].split(":")[3]
        self.parameters = {one["ParameterKey"]: one["ParameterValue"] for one in stack.get("Parameters", [])}
        self.outputs = {one["OutputKey"]: one["OutputValue"] for one in stack.get("Outputs", [])}

    def resource(self, logical_id: str) -> str:
        """Returns a resource's physical ID."""
        found = aws("cloudformation", "describe-stack-resource", StackName=self.name, LogicalResourceId=logical_id)
        return str(found["StackResourceDetail"]["PhysicalResourceId"])

    def role(self, logical_id: str) -> str:
        """Returns a role's ARN."""
        return str(aws("iam", "get-role", RoleName=self.resource(logical_id))["Role"]["Arn"])


def start_job(stack: Stack, point: str) -> str:
    key = stack.parameters["KmsKeyArn"] or "alias/aws/elasticfilesystem"
    metadata = {
        "file-system-id": stack.outputs["BackupStore"],
        "newFileSystem": "true",
        "CreationToken": str(uuid.uuid4()),
        "Encrypted": "true",
        "KmsKeyId": aws("kms", "describe-key", KeyId=key)["KeyMetadata"]["Arn"],
        "PerformanceMode": "generalPurpose",
    }
    request = {"RecoveryPointArn": point, "IamRoleArn": stack.outputs["CopyRoleArn"], "Metadata": metadata}
    return str(aws("backup", "start-restore-job", ResourceType="EFS", **request)["RestoreJobId"])


def wait_for_job(job_id: str) -> str:
    """Returns the ID of the new file system."""

    def described() -> Value:
        return aws("backup", "describe-restore-job", RestoreJobId=job_id)

    wait_until(f"restore job {job_id}", JOB_MINUTES, lambda: described()["Status"] not in {"PENDING", "RUNNING"})
    job = described()
    if job["Status"] != "COMPLETED":
        sys.exit(f"Restore job {job_id} is {job['Status']}: {job.get('StatusMessage', 'no reason given')}")
    return str(job["CreatedResourceArn"]).split("/")[-1]


@contextmanager
def mount_target(stack: Stack, file_system: str) -> Iterator[None]:
    """A zone can have only one mount target, so this one must be gone before a stack creates its own."""

    def targets() -> list[Value]:
        found = aws("efs", "describe-mount-targets", FileSystemId=file_system)["MountTargets"]
        return [one for one in found if one["LifeCycleState"] != "deleted"]

    def wait_while(field: str, value: str) -> None:
        what = f"the mount target of {file_system}"
        wait_until(what, EFS_MINUTES, lambda: all(one[field] != value for one in targets()))

    subnet = stack.parameters["SubnetA"]
    # An interrupted run can have left one.
    wait_while("LifeCycleState", "deleting")
    target = next((one for one in targets() if one["SubnetId"] == subnet), None)
    if not target:
        groups = [stack.resource("FileSystemGroup")]
        target = aws("efs", "create-mount-target", FileSystemId=file_system, SubnetId=subnet, SecurityGroups=groups)
    try:
        wait_while("LifeCycleState", "creating")
        time.sleep(DNS_SECONDS)
        yield
    finally:
        aws("efs", "delete-mount-target", MountTargetId=target["MountTargetId"])
        wait_while("MountTargetId", target["MountTargetId"])


@contextmanager
def task_definition(stack: Stack, name: str, process: Value, volume: Value, **more: Value) -> Iterator[str]:
    """Defines a one-off task that runs `process` in the EFS `volume`, and logs to the streams `name`/."""
    logs = {"awslogs-group": stack.outputs["LogGroup"], "awslogs-region": stack.region, "awslogs-stream-prefix": name}
    container = {
        "name": name,
        "image": stack.parameters["Image"],
        "workingDirectory": "/mnt",
        "mountPoints": [{"sourceVolume": "store", "containerPath": "/mnt"}],
        "logConfiguration": {"logDriver": "awslogs", "options": logs},
        **process,
    }
    arn = aws(
        "ecs",
        "register-task-definition",
        family=f"{stack.name}-{name}-store",
        requiresCompatibilities=["FARGATE"],
        networkMode="awsvpc",
        runtimePlatform={"operatingSystemFamily": "LINUX", "cpuArchitecture": stack.parameters["Architecture"]},
        cpu="256",
        memory="512",
        executionRoleArn=stack.role("ExecutionRole"),
        volumes=[{"name": "store", "efsVolumeConfiguration": {"transitEncryption": "ENABLED", **volume}}],
        containerDefinitions=[container],
        **more,
    )["taskDefinition"]["taskDefinitionArn"]
    try:
        yield arn
    finally:
        aws("ecs", "deregister-task-definition", taskDefinition=arn)


def run_task(stack: Stack, definition: str) -> Value:
    """Returns the task once it has stopped."""
    cluster = stack.outputs["ClusterName"]
    network = {
        "subnets": [stack.parameters["SubnetA"]],
        "securityGroups": [stack.outputs["TaskSecurityGroup"]],
        "assignPublicIp": stack.parameters["PublicAddresses"],
    }
    request = {"taskDefinition": definition, "networkConfiguration": {"awsvpcConfiguration": network}}
    started = aws("ecs", "run-task", cluster=cluster, launchType="FARGATE", **request)
    if not started["tasks"]:
        sys.exit(f"ECS did not start the task: {started['failures']}")
    (task,) = started["tasks"]

    def has_stopped() -> bool:
        # ECS can omit a task that it has just started.
        for found in aws("ecs", "describe-tasks", cluster=cluster, tasks=[task["taskArn"]])["tasks"]:
            task.update(found)
        return str(task["lastStatus"]) == "STOPPED"

    wait_until(f"task {task['taskArn']} to stop", TASK_MINUTES, has_stopped)
    return task


def prepare(stack: Stack, file_system: str) -> None:
    """Gives the file system the layout, the throughput mode and the policy of one that a stack creates."""
    if aws("efs", "describe-access-points", FileSystemId=file_system)["AccessPoints"]:
        sys.exit(f"File system {file_system} is already in use. Pass a recovery point's ARN to restore a new one.")
    log(f"Moving the store into place on {file_system}. This takes a few minutes.")
    process = {"user": "0", "entryPoint": ["/bin/sh", "-ec", MOVE, "move"], "command": ["1000", "1000"]}
    volume = {"fileSystemId": file_system}
    with mount_target(stack, file_system), task_definition(stack, "move", process, volume) as definition:
        task = run_task(stack, definition)
    code = task["containers"][0].get("exitCode")
    if code == NO_STORE:
        sys.exit(f"The recovery point has no backups. Delete {file_system}, and choose an earlier one.")
    if code != 0:
        sys.exit(f"Moving the store failed: {task.get('stoppedReason')}. See move/ in {stack.outputs['LogGroup']}.")

    def described() -> Value:
        return aws("efs", "describe-file-systems", FileSystemId=file_system)["FileSystems"][0]

    if described()["ThroughputMode"] != "elastic":
        aws("efs", "update-file-system", FileSystemId=file_system, ThroughputMode="elastic")
    wait_until(f"the update of {file_system}", EFS_MINUTES, lambda: described()["LifeCycleState"] != "updating")
    aws("efs", "tag-resource", ResourceId=file_system, Tags=[{"Key": "Name", "Value": f"{stack.name}-qdrant-restored"}])
    # Last, because it would lock the task out.
    aws("efs", "put-file-system-policy", FileSystemId=file_system, Policy=json.dumps(POLICY))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stack", help="the stack's name")
    parser.add_argument("point", help="a recovery point's ARN, or a restore job's ID to resume an interrupted run")
    arguments = parser.parse_args()
    stack = Stack(arguments.stack)
    if "CopyRoleArn" not in stack.outputs:
        sys.exit(f"Stack {stack.name} has no output CopyRoleArn. Name a stack with an EFS store and a protected copy.")
    job = start_job(stack, arguments.point) if arguments.point.startswith("arn:") else arguments.point
    log(f"Waiting for restore job {job}. To resume an interrupted run, pass this ID instead of the recovery point.")
    file_system = wait_for_job(job)
    prepare(stack, file_system)
    sys.stdout.write(f"{file_system}\n")


if __name__ == "__main__":
    main()
