"""The IAM roles have exactly the permissions that are used.

The entrypoint's calls are read from its source. The calls that ECS makes are derived from the task definition.
"""

import ast
import re
from pathlib import Path

import boto3
import pytest
from conftest import DEPLOY, Create, Stack

ENTRYPOINT = DEPLOY.parent / "entrypoint" / "src"
STORE = DEPLOY.parent / "crates" / "store" / "src"

# Methods of the S3 client, and the IAM actions they need (Service Authorization Reference, "Amazon S3").
S3 = {
    "abort_multipart": "s3:AbortMultipartUpload",
    "complete_multipart": "s3:PutObject",
    "create_multipart_opts": "s3:PutObject",
    "delete": "s3:DeleteObject",
    "get": "s3:GetObject",
    "get_opts": "s3:GetObject",
    "get_range": "s3:GetObject",
    "head": "s3:GetObject",
    "list": "s3:ListBucket",
    "list_paginated": "s3:ListBucket",
    "put": "s3:PutObject",
    "put_opts": "s3:PutObject",
    "put_part": "s3:PutObject",
}
# HTTP methods of the ECS agent's task protection endpoint, and the IAM actions they need.
PROTECTION = {"get": "ecs:GetTaskProtection", "put": "ecs:UpdateTaskProtection"}


def _source(path: Path) -> str:
    files = sorted(path.rglob("*.rs")) if path.is_dir() else [path]
    return "\n".join(file.read_text() for file in files if "tests" not in file.name)


def _ecs_actions() -> set[str]:
    calls = re.findall(r"AmazonEC2ContainerServiceV\d+\.(\w+)", _source(ENTRYPOINT / "platform" / "aws"))
    methods = re.findall(r"Request::(\w+)\(&self\.url\)", _source(ENTRYPOINT / "platform" / "aws" / "protection.rs"))
    assert calls, "the entrypoint calls the API of ECS"
    assert methods, "the entrypoint asks for task protection"
    return {f"ecs:{call}" for call in calls} | {PROTECTION[method] for method in methods}


def _s3_actions() -> set[str]:
    methods = re.findall(r"\bs3\s*\.(\w+)\(", _source(STORE / "s3"))
    assert methods, "the store calls S3"
    # Cloning the client sends no request.
    return {S3[method] for method in methods if method != "clone"}


def _execution_actions(stack: Stack) -> set[str]:
    """Returns the actions that ECS needs in the execution role."""
    arn = stack.physical("TaskDefinition")
    definition = boto3.client("ecs").describe_task_definition(taskDefinition=arn)["taskDefinition"]
    container = definition["containerDefinitions"][0]
    rights = set()
    if ".dkr.ecr." in container["image"]:
        rights |= {"ecr:GetAuthorizationToken", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"}
    if container["logConfiguration"]["logDriver"] == "awslogs":
        rights |= {"logs:CreateLogStream", "logs:PutLogEvents"}
    if container["secrets"]:
        rights.add("secretsmanager:GetSecretValue")
    return rights


def _allowed(stack: Stack, role: str) -> set[str]:
    client = boto3.client("iam")
    name = stack.physical(role)
    found: set[str] = set()
    for policy in client.list_role_policies(RoleName=name)["PolicyNames"]:
        document = client.get_role_policy(RoleName=name, PolicyName=policy)["PolicyDocument"]
        # moto returns a stack's policies as Python literals, not JSON.
        for statement in ast.literal_eval(str(document))["Statement"]:
            actions = statement["Action"]
            found |= {actions} if isinstance(actions, str) else set(actions)
    return found


@pytest.mark.parametrize(
    ("template", "parameters"), [("cluster-full.yaml", {}), ("cluster-full.yaml", {"Store": "s3"}), ("single.yaml", {})]
)
def test_roles_have_exactly_the_permissions_that_are_used(
    create: Create, template: str, parameters: dict[str, str]
) -> None:
    stack = create(template, **parameters)
    wanted = _ecs_actions()
    if "Bucket" in stack.resources:
        wanted |= _s3_actions()
    else:
        # The volume is mounted with the task role, and written to.
        wanted |= {"elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"}
    # This also keeps the protected copy out of reach: no s3:DeleteObjectVersion, and nothing of AWS Backup.
    assert _allowed(stack, "TaskRole") == wanted
    assert _allowed(stack, "ExecutionRole") == _execution_actions(stack)


def test_the_schedule_role_allows_exactly_its_target_action(create: Create) -> None:
    stack = create("single.yaml")
    target = boto3.client("scheduler").get_schedule(
        Name=stack.physical("StopSchedule"), GroupName=stack.physical("Schedules")
    )["Target"]["Arn"]
    assert {right.lower() for right in _allowed(stack, "ScheduleRole")} == {target.split("aws-sdk:")[1].lower()}


def test_a_shell_adds_the_channels_of_ecs_exec_and_nothing_else(create: Create) -> None:
    allowed = _allowed(create("cluster-full.yaml", Store="s3", Shell="on"), "TaskRole")
    channels = {f"ssmmessages:{verb}{kind}Channel" for verb in ("Create", "Open") for kind in ("Control", "Data")}
    assert allowed == _ecs_actions() | _s3_actions() | channels


def test_ecs_may_encrypt_volumes_with_a_given_key(create: Create) -> None:
    key = boto3.client("kms").create_key()["KeyMetadata"]["Arn"]
    stack = create("cluster-full.yaml", VolumeSize="1000", KmsKeyArn=key)
    assert _allowed(stack, "VolumeRole") == {"kms:CreateGrant", "kms:DescribeKey", "kms:GenerateDataKey*"}
