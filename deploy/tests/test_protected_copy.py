"""The stack keeps a copy of its backups. test_rights.py keeps the tasks from it, and test_guide.py restores it."""

import json
import os
import re
import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import boto3
import pytest
from conftest import DEPLOY, REGION, Create
from guide_servers import Application, Aws, serving
from missing import SELECTIONS
from moto.core import DEFAULT_ACCOUNT_ID
from moto.events.models import EventPattern
from moto.s3.models import s3_backends
from resolved import resources
from werkzeug import Request

from build import Value, read
from restore_file_system import JOB_MINUTES, MOVE, NO_STORE, wait_for_job


def _resources(template: str, **parameters: str) -> Value:
    return resources(read(DEPLOY / template), parameters)


@pytest.mark.parametrize(
    ("template", "parameters", "days"),
    [("cluster-full.yaml", {}, 14), ("single.yaml", {"ProtectedCopyDays": "35"}, 35)],
)
def test_aws_backup_copies_the_file_system_daily(
    create: Create, template: str, parameters: dict[str, str], days: int
) -> None:
    stack = create(template, **parameters)
    plan = stack.physical("CopyPlan")
    (rule,) = boto3.client("backup").get_backup_plan(BackupPlanId=plan)["BackupPlan"]["Rules"]
    assert rule["TargetBackupVaultName"] == stack.outputs["CopyVault"]
    assert re.fullmatch(r"[\w-]{2,50}", stack.outputs["CopyVault"], re.ASCII)
    assert (rule["ScheduleExpression"], rule["Lifecycle"]["DeleteAfterDays"]) == ("cron(0 5 * * ? *)", days)
    (resource,) = SELECTIONS[plan]["Resources"]
    assert resource.endswith(f":file-system/{stack.outputs['BackupStore']}")
    assert SELECTIONS[plan]["IamRoleArn"] == stack.outputs["CopyRoleArn"]
    assert _resources(template)["CopyVault"]["DeletionPolicy"] == "RetainExceptOnCreate"


@pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])
def test_a_failed_job_for_the_store_reaches_the_alarm_topic(create: Create, template: str) -> None:
    stack, events = create(template), boto3.client("events")
    rule = stack.physical("FailedCopyJobs")
    pattern = EventPattern.load(events.describe_rule(Name=rule)["EventPattern"])
    (store,) = SELECTIONS[stack.physical("CopyPlan")]["Resources"]

    def is_sent(job: str, state: str, resource: str = store) -> bool:
        detail = {"state": state, "resourceArn": resource}
        return pattern.matches_event({"source": "aws.backup", "detail-type": f"{job} State Change", "detail": detail})

    model = boto3.client("backup").meta.service_model
    harmless = {"CREATED", "PENDING", "RUNNING", "ABORTING", "COMPLETED"}
    for job in ("Backup Job", "Copy Job"):
        states = set(model.shape_for(f"{job.replace(' ', '')}State").enum)
        assert {state for state in states if is_sent(job, state)} == states - harmless
        assert not is_sent(job, "FAILED", store.replace(stack.outputs["BackupStore"], "fs-01234567"))
    (target,) = _resources(template)["FailedCopyJobs"]["Properties"]["Targets"]
    assert target["Arn"] == _resources(template)["AlarmsPolicy"]["Properties"]["Topics"][0]


def test_an_existing_file_system_is_copied_too() -> None:
    assert "fs-01234567" in str(_resources("cluster-full.yaml", FileSystemId="fs-01234567")["CopySelection"])


@pytest.mark.parametrize(
    ("key", "days"),
    [
        ("identity.json", 14),
        ("sets/20261227T051939Z/manifest.json", 14),
        ("restic/data/00/00", 14),
        ("members/a", 1),
        ("log/20261227T051500Z/a-1", 1),
    ],
)
def test_the_bucket_keeps_old_versions_of_backups_but_not_of_heartbeats_or_the_log(key: str, days: int) -> None:
    bucket = _resources("cluster-full.yaml", Store="s3")["Bucket"]["Properties"]
    assert bucket["VersioningConfiguration"] == {"Status": "Enabled"}
    rules = [
        one for one in bucket["LifecycleConfiguration"]["Rules"] if f"cluster/{key}".startswith(one.get("Prefix", ""))
    ]
    assert min(int(one["NoncurrentVersionExpiration"]["NoncurrentDays"]) for one in rules) == days
    shipped = json.loads((DEPLOY / "bucket-lifecycle.json").read_text())["Rules"]
    rules = [one for one in shipped if f"cluster/{key}".startswith(one["Filter"]["Prefix"])]
    assert min(one["NoncurrentVersionExpiration"]["NoncurrentDays"] for one in rules) == days


@pytest.mark.parametrize("store", ["efs", "s3"])
def test_the_copy_can_be_turned_off(store: str) -> None:
    stack = _resources("cluster-full.yaml", Store=store, ProtectedCopyDays="0")
    assert not re.search("AWS::Backup::|VersioningConfiguration", str(stack))


def test_a_replicated_bucket_stays_versioned_without_a_copy() -> None:
    stack = _resources("cluster-full.yaml", Store="s3", ReplicaBucket="replica", ProtectedCopyDays="0")
    assert stack["Bucket"]["Properties"]["VersioningConfiguration"] == {"Status": "Enabled"}


@pytest.mark.skipif(shutil.which("rclone") is None, reason="the way back from S3 versions needs rclone")
@pytest.mark.usefixtures("create")
def test_s3_copies_the_old_versions_without_a_download(tmp_path: Path) -> None:
    s3, aws = boto3.client("s3"), Aws()
    for bucket in ("store", "copy"):
        s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": REGION})
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    keys = [f"cluster/{key}" for key in ("identity.json", "log/1/a-1", "restic/config", "sets/1/manifest.json")]
    for key in keys:
        s3.put_object(Bucket="store", Key=key, Body=key)
        stored = s3_backends[DEFAULT_ACCOUNT_ID]["aws"].get_object("store", key)
        stored.last_modified -= timedelta(hours=2)
        # With a KMS key, the ETag is not the object's MD5.
        stored._etag = "0" * 32  # noqa: SLF001
    s3.put_object(Bucket="store", Key=keys[0], Body="overwritten")
    s3.delete_object(Bucket="store", Key=keys[1])
    downloads: list[str] = []

    @Request.application
    def recording(request: Request) -> Application:
        if request.method == "GET" and request.path.startswith("/store/cluster/"):
            downloads.append(request.path)
        return aws

    page = (DEPLOY.parent / "docs/disaster-recovery.md").read_text()
    (recipe,) = re.findall(r"^S3=.*?(?=^```)", page, re.MULTILINE | re.DOTALL)
    # For the provider AWS, rclone puts the bucket into the host name, which a server on loopback cannot have.
    script = "output() { echo store; }\n" + recipe.replace("provider=AWS", "provider=Other")
    with serving(recording) as port:
        variables = {
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_SECRET_ACCESS_KEY": "test",
            "BEFORE": (datetime.now(UTC) - timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "COPY": "copy",
            "HOME": str(tmp_path),
            "PATH": os.environ["PATH"],
            "RCLONE_LOW_LEVEL_RETRIES": "1",
            "RCLONE_RETRIES": "1",
            "RCLONE_S3_ENDPOINT": f"http://127.0.0.1:{port}",
            "REGION": REGION,
        }
        done = subprocess.run(["/bin/bash", "-euc", script], env=variables, check=False, timeout=300)  # noqa: S603
    assert (downloads, done.returncode) == ([], 0)
    assert [s3.get_object(Bucket="copy", Key=key)["Body"].read().decode() for key in keys] == keys


def _move(root: Path) -> int:
    command = ["/bin/sh", "-ec", MOVE, "move", str(os.getuid()), str(os.getgid())]
    return subprocess.run(command, cwd=root, check=False).returncode  # noqa: S603


def test_a_restored_store_moves_to_the_access_point(tmp_path: Path) -> None:
    restored = tmp_path / "aws-backup-restore_2026-12-30T08-20-46-704373367Z"
    # The recovery point also holds the directory of an earlier restore.
    for folder in (restored, restored / "aws-backup-restore_earlier"):
        (folder / "qdrant/.cluster/restic").mkdir(parents=True)
        (folder / "qdrant/.cluster/restic/config").write_text(folder.name)
    assert [_move(tmp_path), _move(tmp_path)] == [0, 0]
    root = _resources("cluster-full.yaml")["AccessPoint"]["Properties"]["RootDirectory"]
    moved = tmp_path / root["Path"].lstrip("/")
    assert (moved / ".cluster/restic/config").read_text() == restored.name
    assert moved.stat().st_mode & 0o777 == int(root["CreationInfo"]["Permissions"], 8)


def test_a_recovery_point_without_backups_is_refused(tmp_path: Path) -> None:
    assert _move(tmp_path) == NO_STORE
    (tmp_path / "aws-backup-restore_1/qdrant/.cluster").mkdir(parents=True)
    assert _move(tmp_path) == NO_STORE


def test_the_wait_for_a_restore_job_has_a_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    monkeypatch.setattr("restore_file_system.time", SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept)))
    monkeypatch.setattr("restore_file_system.aws", lambda *_, **__: {"Status": "RUNNING"})
    with pytest.raises(SystemExit, match="minutes for restore job stuck"):
        wait_for_job("stuck")
    assert sum(slept) == JOB_MINUTES * 60
