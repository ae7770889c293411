"""The runbook's way to change files in an EFS store. moto runs no task, so its process runs on a local directory."""

import subprocess
import time
from pathlib import Path

import boto3
import pytest
from conftest import DEPLOY, Create
from resolved import resources

import restore_file_system
import run_in_store
from build import TEMPLATES, Value, read

FILES = {"identity.json": "{}", "generations/1/claim.json": "{}", "members/a.json": '{"address":"10.0.1.5"}'}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """The access point's root."""
    for name, text in FILES.items():
        (tmp_path / ".cluster" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / ".cluster" / name).write_text(text)
    return tmp_path


def _files(folder: Path) -> dict[str, str]:
    return {str(one.relative_to(folder)): one.read_text() for one in folder.rglob("*") if one.is_file()}


def _process(root: Path, command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=root, check=False, text=True, capture_output=True)  # noqa: S603


def _shell(root: Path, command: str) -> subprocess.CompletedProcess[str]:
    return _process(root, ["/bin/sh", "-ec", run_in_store.SHELL, "edit", command])


@pytest.fixture
def definition(root: Path, monkeypatch: pytest.MonkeyPatch) -> Value:
    """Sends the scripts' calls to moto. Returns the task definition that they have registered last."""
    registered: Value = {}
    task: Value = {"taskArn": "arn:task/cluster/1", "lastStatus": "STOPPED"}

    def aws(service: str, operation: str, **request: Value) -> Value:
        if operation == "register-task-definition":
            registered.update(request)
        if operation == "run-task":
            (container,) = registered["containerDefinitions"]
            done = _process(root, container["entryPoint"] + container["command"])
            task["containers"] = [{"exitCode": done.returncode}]
            options, logs = container["logConfiguration"]["options"], boto3.client("logs")
            name = f"{options['awslogs-stream-prefix']}/{container['name']}/1"
            stream = {"logGroupName": options["awslogs-group"], "logStreamName": name}
            logs.create_log_stream(**stream)
            event = {"timestamp": int(time.time() * 1000), "message": done.stdout + done.stderr}
            logs.put_log_events(**stream, logEvents=[event])
        if operation in {"run-task", "describe-tasks"}:
            return {"tasks": [task]}
        return getattr(boto3.client(service), operation.replace("-", "_"))(**request)

    monkeypatch.setattr(restore_file_system, "aws", aws)
    monkeypatch.setattr(run_in_store, "aws", aws)
    return registered


@pytest.mark.parametrize("template", TEMPLATES)
def test_a_default_stack_is_enough(
    create: Create, definition: Value, root: Path, template: str, capsys: pytest.CaptureFixture[str]
) -> None:
    stack = create(template)
    run_in_store.run(restore_file_system.Stack("search"), "move_out generations")
    assert "Moved generations to ../.moved/" in capsys.readouterr().out
    assert set(_files(root / ".cluster")) == {"identity.json", "members/a.json"}
    assert definition["volumes"][0]["efsVolumeConfiguration"] == {
        "fileSystemId": stack.physical("FileSystem"),
        "transitEncryption": "ENABLED",
        "authorizationConfig": {"accessPointId": stack.physical("AccessPoint"), "iam": "ENABLED"},
    }
    assert definition["taskRoleArn"].endswith(stack.physical("TaskRole"))
    assert "file:///qdrant/snapshots/.cluster" in str(resources(read(DEPLOY / template), {})["TaskDefinition"])


@pytest.mark.usefixtures("definition")
@pytest.mark.parametrize(("store", "error"), [("efs", "^1$"), ("s3", "Use `aws s3`")])
def test_a_failure_fails_the_script(create: Create, store: str, error: str) -> None:
    create("cluster-full.yaml", Store=store)
    with pytest.raises(SystemExit, match=error):
        run_in_store.run(restore_file_system.Stack("search"), "move_out typo")


def test_a_move_can_be_undone_but_overwrites_nothing(root: Path) -> None:
    moved = _shell(root, "move_out identity.json generations/ $(grep -lwF 10.0.1.5 members/*)").stdout.split()[-1]
    assert (_files(root / ".cluster"), _files(root / ".cluster" / moved)) == ({}, FILES)
    (root / ".cluster/identity.json").write_text("newer")
    assert "already exists" in _shell(root, f"move_back {moved} identity.json").stderr
    assert _shell(root, f"move_back {moved} generations members/a.json").returncode == 0
    assert _files(root / ".cluster") == FILES | {"identity.json": "newer"}


@pytest.mark.parametrize("paths", ["", "''", ".", "/members", "../.cluster", "generations typo"])
def test_a_wrong_path_moves_nothing(root: Path, paths: str) -> None:
    done = _shell(root, f"move_out {paths}")
    assert done.returncode == 1
    assert "Nothing was moved" in done.stderr
    assert _files(root / ".cluster") == FILES
