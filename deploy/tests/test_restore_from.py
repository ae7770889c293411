"""A stack can read another stack's backups, and cannot change them."""

import ast
from fnmatch import fnmatchcase
from typing import Any

import boto3
import pytest
from conftest import DEPLOY, Create, Stack

from build import read

pytestmark = pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])


def _statements(stack: Stack) -> dict[str, Any]:
    """Returns the task role's statements for restores, by action."""
    iam, role = boto3.client("iam"), stack.physical("TaskRole")
    names = [name for name in iam.list_role_policies(RoleName=role)["PolicyNames"] if "restore" in name.lower()]
    documents = [iam.get_role_policy(RoleName=role, PolicyName=name)["PolicyDocument"] for name in names]
    # moto returns a stack's policies as Python literals, not JSON.
    return {one["Action"]: one for document in documents for one in ast.literal_eval(str(document))["Statement"]}


def _definition(stack: Stack) -> dict[str, Any]:
    described = boto3.client("ecs").describe_task_definition(taskDefinition=stack.physical("TaskDefinition"))
    return described["taskDefinition"]


def test_there_is_no_access_by_default(create: Create, template: str) -> None:
    stack = create(template)
    assert not _statements(stack)
    assert "restore" not in str(_definition(stack)).lower()


def test_only_the_backups_in_the_bucket_are_readable(create: Create, template: str) -> None:
    statements = _statements(create(template, RestoreBucket="production"))
    bucket = "arn:aws:s3:::production"
    assert statements.keys() == {"s3:ListBucket", "s3:GetObject", "kms:Decrypt"}
    assert statements["s3:ListBucket"]["Resource"] == bucket
    backups = {"identity.json", "sets/20261227T051939Z/manifest.json", "restic/config"}
    readable = {
        key
        for key in backups | {"authority.secret", "peers.json", "generations/000001/claim.json"}
        for pattern in statements["s3:GetObject"]["Resource"]
        if fnmatchcase(f"{bucket}/cluster/{key}", pattern)
    }
    assert readable == backups
    contexts = statements["kms:Decrypt"]["Condition"]["StringLike"]["kms:EncryptionContext:aws:s3:arn"]
    assert contexts == [bucket, f"{bucket}/cluster/*"]


def test_the_file_system_is_mounted_read_only(create: Create, template: str) -> None:
    stack = create(template, RestoreFileSystemId="fs-01234567")
    statements, definition = _statements(stack), _definition(stack)
    assert statements.keys() == {"elasticfilesystem:ClientMount"}
    assert statements["elasticfilesystem:ClientMount"]["Resource"].endswith(":file-system/fs-01234567")
    mount = {"sourceVolume": "restore", "containerPath": "/mnt/restore", "readOnly": True}
    assert mount in definition["containerDefinitions"][0]["mountPoints"]
    # moto drops a volume's configuration, so it is read from the template.
    volumes = read(DEPLOY / template)["Resources"]["TaskDefinition"]["Properties"]["Volumes"]
    # The other stack's file system policy admits only IAM principals that use TLS.
    assert volumes[-1]["Fn::If"][1]["EFSVolumeConfiguration"] == {
        "FilesystemId": {"Ref": "RestoreFileSystemId"},
        "TransitEncryption": "ENABLED",
        "AuthorizationConfig": {"IAM": "ENABLED"},
    }


def test_tasks_start_after_they_may_mount_the_file_system(template: str) -> None:
    service = read(DEPLOY / template)["Resources"]["Service"]
    assert repr({"Ref": "RestoreFileSystemRights"}) in repr(service["Metadata"])


def test_the_guide_names_the_path_of_the_mounted_store(template: str) -> None:
    resources = read(DEPLOY / template)["Resources"]
    root = resources["AccessPoint"]["Properties"]["RootDirectory"]["Path"]
    assert "file:///qdrant/snapshots/.cluster" in repr(resources["TaskDefinition"])
    assert f"`/mnt/restore{root}/.cluster`" in (DEPLOY.parent / "docs" / "backups.md").read_text()
