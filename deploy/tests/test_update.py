"""A stack of the previous release updates to the current templates, and keeps its state and its addresses."""

import re
import subprocess

import pytest
from cfnlint.schema import PROVIDER_SCHEMA_MANAGER
from conftest import DEPLOY, REGION
from resolved import resources

from build import Value, parse, read

# The commit of 0.5.0.
PREVIOUS_RELEASE = "9fa22a44"
# A template of that release, and the template that its stack updates to.
UPDATES = [
    ("cluster.yaml", "cluster-full.yaml"),
    ("cluster-full.yaml", "cluster-full.yaml"),
    ("single.yaml", "single.yaml"),
]
# Each form applies to the templates that have its parameters.
FORMS = [
    {},
    {"Store": "s3"},
    {"FileSystemId": "fs-01234567"},
    {"ReplicaRegion": "eu-west-1"},
    {"AlarmEmail": "a@example.com"},
    {"Grpc": "on", "Shell": "on"},
    {"Grpc": "on", "Tls": "on"},
    {"DomainName": "qdrant.example.com", "HostedZoneId": "Z1"},
    {"KmsKeyArn": "key", "BackupPasswordSecretArn": "password"},
    {"Store": "s3", "KmsKeyArn": "key", "VolumeSize": "500"},
    {"Store": "s3", "BucketName": "store"},
    {"Store": "s3", "ReplicaRegion": "eu-west-1", "ReplicaBucket": "replica"},
]
# These hold neither state nor an address. Every other resource must survive the update.
DISPOSABLE = {"AWS::CloudWatch::Alarm", "AWS::ECS::TaskDefinition", "AWS::Events::Rule", "AWS::Scheduler::Schedule"}
# The schemas allow these changes in place, but the first generates another API key and the second fails.
ALSO_FIXED = {"AWS::SecretsManager::Secret": ["GenerateSecretString"], "AWS::Scheduler::Schedule": ["GroupName"]}


@pytest.fixture(scope="module", params=UPDATES, ids="-".join)
def update(request: pytest.FixtureRequest) -> tuple[Value, Value]:
    """The released template and the current one."""
    old, new = request.param
    source = f"{PREVIOUS_RELEASE}:deploy/{old}"
    shown = subprocess.run(["git", "show", source], cwd=DEPLOY, capture_output=True, check=False)  # noqa: S603, S607
    if shown.returncode:
        pytest.skip(f"{source} is not in this clone: {shown.stderr.decode().strip()}")
    return parse(shown.stdout.decode()), read(DEPLOY / new)


def _at(value: Value, path: list[str]) -> Value:
    """The value at a path of a schema, in which `*` stands for every item of a list."""
    if value is None or not path:
        return value
    return [_at(item, path[1:]) for item in value] if path[0] == "*" else _at(value.get(path[0]), path[1:])


def _fixed_properties(kind: str) -> list[str]:
    schema = {} if kind in DISPOSABLE else PROVIDER_SCHEMA_MANAGER.get_resource_schema(REGION, kind).schema
    pointers = schema.get("createOnlyProperties", []) + schema.get("conditionalCreateOnlyProperties", [])
    return [pointer.removeprefix("/properties/") for pointer in pointers] + ALSO_FIXED.get(kind, [])


def test_parameters_and_outputs_stay(update: tuple[Value, Value]) -> None:
    released, current = update
    assert released["Outputs"].keys() <= current["Outputs"].keys()
    assert released["Parameters"].keys() <= current["Parameters"].keys()
    for name, new in current["Parameters"].items():
        old = released["Parameters"].get(name)
        assert "Default" in new or (old and "Default" not in old), name
        if not old:
            continue
        assert new["Type"] == old["Type"], name
        if "AllowedValues" in new:
            assert set(old["AllowedValues"]) <= set(new["AllowedValues"]), name
        if "AllowedPattern" in new and "Default" in old:
            assert re.fullmatch(new["AllowedPattern"], old["Default"]), name
        if "MaxValue" in new:
            assert new["MinValue"] <= old["MinValue"] <= old["MaxValue"] <= new["MaxValue"], name


def _store(stack: Value) -> Value:
    """Where the tasks look for their store: its URL, and the volume that holds it."""
    task = stack["TaskDefinition"]["Properties"]
    (url,) = (
        one["Value"] for one in task["ContainerDefinitions"][0]["Environment"] if one["Name"] == "ENTRYPOINT_STORE"
    )
    return url, [one for one in task["Volumes"] if one["Name"] == "snapshots"]


def update_problems(released: Value, current: Value, parameters: dict[str, str]) -> list[str]:
    """What an update from one template to the other would delete or replace."""
    # An update keeps the values of the stack, even where the default has changed.
    given = {name: one["Default"] for name, one in released["Parameters"].items() if "Default" in one} | parameters
    before, after = resources(released, given), resources(current, given)
    assert "Service" in before
    problems = [] if _store(before) == _store(after) else [f"the store moves to {_store(after)}"]
    for name, old in before.items():
        new = after.get(name)
        if not new and old["Type"] in DISPOSABLE:
            continue
        if not new or new["Type"] != old["Type"]:
            problems.append(f"{name} is deleted")
            continue
        for path in _fixed_properties(old["Type"]):
            was, now = (_at(one.get("Properties"), path.split("/")) for one in (old, new))
            if was != now:
                problems.append(f"{name}.{path} changes from {was} to {now}")
    return problems


def test_nothing_with_state_or_an_address_is_replaced(update: tuple[Value, Value]) -> None:
    released, current = update
    for form in FORMS:
        if form.keys() <= released["Parameters"].keys():
            assert update_problems(released, current, form) == [], form
