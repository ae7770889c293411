"""Every variant of the templates creates a complete stack."""

import json
import re
import warnings
from typing import Any

import boto3
import pytest
import yaml
from conftest import DEPLOY, Create, Stack

from build import TEMPLATES, build, read

FORMS = [
    ("cluster-full.yaml", {}),
    ("cluster-full.yaml", {"Store": "s3"}),
    ("cluster-full.yaml", {"State": "stopped", "Tasks": "30"}),
    ("cluster-full.yaml", {"Grpc": "on", "Shell": "on", "ReplicaRegion": "eu-west-1", "AlarmEmail": "a@example.com"}),
    ("cluster-full.yaml", {"ProtectedCopyDays": "0"}),
    ("cluster-full.yaml", {"Store": "s3", "ReplicaRegion": "eu-west-1", "ReplicaBucket": "replica"}),
    ("single.yaml", {}),
    ("single.yaml", {"AlarmEmail": "a@example.com"}),
]


def _read(template: str) -> dict[str, Any]:
    return read(DEPLOY / template)


def _environment(stack: Stack) -> dict[str, str]:
    """Returns the container's environment variables."""
    arn = stack.physical("TaskDefinition")
    definition = boto3.client("ecs").describe_task_definition(taskDefinition=arn)["taskDefinition"]
    variables = definition["containerDefinitions"][0]["environment"]
    return {one["name"]: one["value"] for one in variables}


# These depend on the user's account, so they have no default.
REQUIRED = {"Image", "Vpc", "SubnetA", "SubnetB", "SubnetC"}


@pytest.mark.parametrize("template", TEMPLATES)
def test_every_parameter_is_explained_and_limited_and_has_a_default(template: str) -> None:
    for name, parameter in _read(template)["Parameters"].items():
        assert ("Default" in parameter) != (name in REQUIRED), name
        assert parameter["Description"], name
        # CloudFormation validates VPC and subnet IDs itself.
        limited = {"AllowedValues", "AllowedPattern", "MaxValue"} & parameter.keys()
        assert limited or str(parameter["Type"]).startswith("AWS::"), name


@pytest.mark.parametrize(("template", "parameters"), FORMS)
def test_everything_is_created(create: Create, template: str, parameters: dict[str, str]) -> None:
    with warnings.catch_warnings():
        # moto emits this warning when it skips a resource.
        warnings.filterwarnings("error", message="Tried to parse")
        stack = create(template, **parameters)
    always = {name for name, resource in _read(template)["Resources"].items() if "Condition" not in resource}
    assert always <= stack.resources.keys()
    for name in ("Url", "DashboardUrl", "ApiKeySecret", "BackupStore"):
        assert stack.outputs[name], name


@pytest.mark.parametrize("template", TEMPLATES)
def test_it_has_every_alarm_of_the_list_and_no_other(create: Create, template: str) -> None:
    rules = yaml.safe_load((DEPLOY / "alarms" / "prometheus.yaml").read_text())["groups"][0]["rules"]
    alerts = [rule["alert"] for rule in rules]
    # The rest of the list shares one alarm.
    wanted = {*alerts[: alerts.index("QdrantJobStalled")], "OtherAlarm"}
    if template == "single.yaml":
        # These would fire on every scheduled stop or start.
        wanted -= {"QdrantNoTaskAnswers", "QdrantNoTaskReady", "QdrantNoTaskWanted"}
    stack = create(template)
    found = {name for name, (kind, _) in stack.resources.items() if kind == "AWS::CloudWatch::Alarm"}
    assert {name for name in found if name.startswith(("Qdrant", "OtherAlarm"))} == wanted

    environment = _environment(stack)
    assert environment["ENTRYPOINT_CLOUDWATCH"] == "1m"
    names = [stack.physical(name) for name in wanted]
    for alarm in boto3.client("cloudwatch").describe_alarms(AlarmNames=names, MaxRecords=100)["MetricAlarms"]:
        names.remove(alarm["AlarmName"])
        assert alarm["Namespace"] == environment["ENTRYPOINT_CLOUDWATCH_NAMESPACE"]
        assert alarm["AlarmActions"] == alarm["OKActions"] == [stack.physical("Alarms")]
        assert alarm["AlarmDescription"]
    assert not names


@pytest.mark.parametrize("template", TEMPLATES)
def test_every_alarm_links_to_a_runbook_section(template: str) -> None:
    runbook = (DEPLOY.parent / "docs" / "runbook.md").read_text()
    sections = {heading.lower() for heading in re.findall(r"^## (\w+)$", runbook, re.MULTILINE)}
    for name, resource in _read(template)["Resources"].items():
        if resource["Type"] == "AWS::CloudWatch::Alarm":
            assert resource["Properties"]["AlarmDescription"].partition(" docs/runbook.md#")[2] in sections, name


def test_the_dashboard_shows_what_the_tasks_send(create: Create) -> None:
    sent = set(re.findall(r"`(\w+)` ☁", (DEPLOY.parent / "docs" / "metrics.md").read_text()))
    name = create("cluster-full.yaml").physical("Dashboard")
    body = json.loads(boto3.client("cloudwatch").get_dashboard(DashboardName=name)["DashboardBody"])
    shown = {metric[1] for widget in body["widgets"] for metric in widget["properties"].get("metrics", [])}
    ours = {metric for metric in shown if "_" in metric and not metric.startswith("HTTPCode")}
    assert ours
    assert ours <= sent


@pytest.mark.parametrize(("tls", "protocol"), [("off", "HTTP"), ("on", "HTTPS")])
def test_the_load_balancer_uses_the_protocol_of_the_tasks(create: Create, tls: str, protocol: str) -> None:
    stack = create("cluster-full.yaml", Tls=tls, Grpc="on")
    groups = boto3.client("elbv2").describe_target_groups()["TargetGroups"]
    assert [(group["Protocol"], group["HealthCheckProtocol"]) for group in groups] == [(protocol, protocol)] * 3
    switches = {"QDRANT__SERVICE__ENABLE_TLS", "QDRANT__CLUSTER__P2P__ENABLE_TLS"}
    assert _environment(stack).keys() & switches == (switches if tls == "on" else set())


@pytest.mark.parametrize("template", TEMPLATES)
def test_the_container_has_the_memory_limit_of_its_task(template: str) -> None:
    task = _read(template)["Resources"]["TaskDefinition"]["Properties"]
    # A sidecar would need a share.
    (container,) = task["ContainerDefinitions"]
    assert container.get("Memory") == task["Memory"]


def test_the_single_task_deploys_without_a_template_bucket() -> None:
    assert (DEPLOY / "single.yaml").stat().st_size <= 51_200


def test_the_cluster_template_is_readable() -> None:
    assert max(map(len, (DEPLOY / "cluster-full.yaml").read_text().splitlines())) <= 180


def test_the_templates_are_built_from_their_sources() -> None:
    assert {template: (DEPLOY / template).read_text() for template in TEMPLATES} == build(), "run deploy/build.py"


@pytest.mark.parametrize("template", TEMPLATES)
def test_what_the_final_backup_needs_is_deleted_after_the_last_task(template: str) -> None:
    resources = _read(template)["Resources"]
    needed = {name for name in resources if name.startswith("AmongTasks")}
    needed |= {name for name, one in resources.items() if one["Type"] == "AWS::Logs::MetricFilter"}
    assert len(needed) > 1
    assert needed <= set(resources["DeletionGate"]["DependsOn"])
    for conditional in {"AlarmsByEmail", "ReplicationRights", "VolumeRole"} & set(resources):
        assert repr({"Ref": conditional}) in repr(resources["DeletionGate"]["Metadata"])
    network = resources["Service"]["Properties"]["NetworkConfiguration"]["AwsvpcConfiguration"]
    assert {"Ref": "DeletionGate"} in network["SecurityGroups"]
    assert resources["Logs"]["DeletionPolicy"] == "Retain"
    assert resources["ApiKey"]["DeletionPolicy"] == "RetainExceptOnCreate"


@pytest.mark.parametrize("template", TEMPLATES)
def test_no_alarm_fires_while_the_service_is_created(template: str) -> None:
    for name, resource in _read(template)["Resources"].items():
        if resource.get("Properties", {}).get("TreatMissingData") == "breaching":
            assert resource["DependsOn"] == "Service", name


def test_the_stack_policy_fits_every_template() -> None:
    statements = json.loads((DEPLOY / "stack-policy.json").read_text())["Statement"]
    # CloudFormation rejects a policy that names a logical ID which the stack lacks.
    assert {statement["Resource"] for statement in statements} == {"*"}
    denied = {
        (kind, action)
        for statement in statements[1:]
        for kind in statement["Condition"]["StringEquals"]["ResourceType"]
        for action in re.findall(r"Update:(\w+)", str(statement["Action"]))
    }
    resources = _read("cluster-full.yaml")["Resources"]
    for name in ("FileSystem", "Bucket", "Service", "Balancer", "RestTargets"):
        assert (resources[name]["Type"], "Replace") in denied, name
    # Otherwise gRPC could not be turned off.
    assert (resources["GrpcTargets"]["Type"], "Delete") not in denied


def test_scaling_keeps_the_task_definition() -> None:
    assert "Tasks" not in json.dumps(_read("cluster-full.yaml")["Resources"]["TaskDefinition"])


def test_a_hosted_zone_gives_the_certificate_and_the_name(create: Create) -> None:
    zone = boto3.client("route53").create_hosted_zone(Name="example.com", CallerReference="a")["HostedZone"]["Id"]
    stack = create("cluster-full.yaml", HostedZoneId=zone.rsplit("/", 1)[1], DomainName="qdrant.example.com")
    assert stack.outputs["Url"] == "https://qdrant.example.com"
    listener = boto3.client("elbv2").describe_listeners(ListenerArns=[stack.physical("Listener")])["Listeners"][0]
    assert listener["Certificates"][0]["CertificateArn"] == stack.physical("Certificate")


def test_the_schedule_stops_and_starts_the_one_task(create: Create) -> None:
    stack = create("single.yaml")
    service, cluster = stack.physical("Service"), stack.physical("Cluster")
    counts = []
    for name in ("StopSchedule", "StartSchedule"):
        schedule = boto3.client("scheduler").get_schedule(
            Name=stack.physical(name), GroupName=stack.physical("Schedules")
        )
        assert schedule["Target"]["Arn"] == "arn:aws:scheduler:::aws-sdk:ecs:updateService"
        # The scheduler's input uses the API's parameter names, capitalized.
        asked = {key[0].lower() + key[1:]: value for key, value in json.loads(schedule["Target"]["Input"]).items()}
        boto3.client("ecs").update_service(**asked)
        described = boto3.client("ecs").describe_services(cluster=cluster, services=[service])
        counts.append(described["services"][0]["desiredCount"])
    assert counts == [0, 1]


@pytest.mark.parametrize("template", TEMPLATES)
def test_topic_policy_statements_have_unique_ids(template: str) -> None:
    # SNS rejects the policy otherwise, and neither moto nor the linters check this.
    statements = _read(template)["Resources"]["AlarmsPolicy"]["Properties"]["PolicyDocument"]["Statement"]
    assert len({statement["Sid"] for statement in statements}) == len(statements)


@pytest.mark.parametrize("template", TEMPLATES)
def test_security_group_descriptions_use_only_characters_that_ec2_accepts(template: str) -> None:
    # EC2 rejects an apostrophe, for example, and neither moto nor the linters check this.
    groups = [one for one in _read(template)["Resources"].values() if one["Type"].startswith("AWS::EC2::SecurityGroup")]
    descriptions = re.findall(r'"(?:Group)?Description": "([^"]*)"', json.dumps(groups))
    assert descriptions
    assert [text for text in descriptions if not re.fullmatch(r"[\w .:/()#,@\[\]+=&;{}!$*-]+", text, re.ASCII)] == []


def test_an_existing_file_system_becomes_the_store(create: Create) -> None:
    given = boto3.client("efs").create_file_system(CreationToken="replica")["FileSystemId"]
    assert given in create("cluster-full.yaml", FileSystemId=given).outputs["BackupStore"]
