"""Optional parameters, such as existing secrets, keys and buckets, reach the resources that use them."""

import ast
import json
import re
from fnmatch import fnmatchcase
from typing import Any

import boto3
import pytest
from conftest import DEPLOY, Create, Stack

from build import read

KEYS = "arn:aws:kms:eu-central-1:111122223333:key"
SECRETS = {
    "ApiKeySecretArn": "QDRANT__SERVICE__API_KEY",
    "AltApiKeySecretArn": "QDRANT__SERVICE__ALT_API_KEY",
    "ReadOnlyKeySecretArn": "QDRANT__SERVICE__READ_ONLY_API_KEY",
    "BackupPasswordSecretArn": "ENTRYPOINT_BACKUP_PASSWORD",
    "PreviousBackupPasswordSecretArn": "ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS",
    "RestorePasswordSecretArn": "ENTRYPOINT_RESTORE_PASSWORD",
}


def _container(stack: Stack) -> dict[str, Any]:
    described = boto3.client("ecs").describe_task_definition(taskDefinition=stack.physical("TaskDefinition"))
    return described["taskDefinition"]["containerDefinitions"][0]


def _variables(stack: Stack) -> dict[str, str]:
    """Returns the environment that a newly started task would get, including secrets."""
    container, secrets = _container(stack), boto3.client("secretsmanager")
    variables = {one["name"]: one["value"] for one in container["environment"]}
    for one in container["secrets"]:
        variables[one["name"]] = secrets.get_secret_value(SecretId=one["valueFrom"])["SecretString"]
    return variables


def _ecs_may_read(stack: Stack, secret: str) -> bool:
    policy = boto3.client("iam").get_role_policy(RoleName=stack.physical("ExecutionRole"), PolicyName="start-tasks")
    # moto returns a stack's policies as Python literals, not JSON.
    statements = ast.literal_eval(str(policy["PolicyDocument"]))["Statement"]
    (patterns,) = (one["Resource"] for one in statements if one["Action"] == "secretsmanager:GetSecretValue")
    return any(fnmatchcase(secret, pattern) for pattern in patterns)


@pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])
def test_ecs_may_read_the_copy_of_the_api_key_but_not_the_original(create: Create, template: str) -> None:
    stack = create(template)
    assert _ecs_may_read(stack, stack.physical("ActiveApiKey"))
    assert not _ecs_may_read(stack, stack.outputs["ApiKeySecret"])


@pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])
def test_own_secrets_reach_the_task(create: Create, template: str) -> None:
    client = boto3.client("secretsmanager")
    given = {name: client.create_secret(Name=name, SecretString=name)["ARN"] for name in SECRETS}
    stack = create(template, **given)
    variables = _variables(stack)
    assert {variables[variable]: variable for variable in SECRETS.values()} == SECRETS
    assert stack.outputs["ApiKeySecret"] == given["ApiKeySecretArn"]
    assert [one["name"] for one in _container(stack)["secrets"] if not _ecs_may_read(stack, one["valueFrom"])] == []


@pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])
@pytest.mark.parametrize("changing", [False, True])
def test_the_previous_backup_password_is_readable_only_during_a_change(
    create: Create, template: str, *, changing: bool
) -> None:
    secrets = boto3.client("secretsmanager")
    old, new = (secrets.create_secret(Name=name, SecretString=name)["ARN"] for name in ("old", "new"))
    stack = create(template, BackupPasswordSecretArn=new, PreviousBackupPasswordSecretArn=old if changing else "")
    variables = _variables(stack)
    assert variables["ENTRYPOINT_BACKUP_PASSWORD"] == "new"  # noqa: S105
    assert variables.get("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS") == ("old" if changing else None)
    assert _ecs_may_read(stack, new)
    assert _ecs_may_read(stack, old) == changing
    # Tasks read a copy, so a rollback still starts after the parameter is cleared.
    assert old not in {one["valueFrom"] for one in _container(stack)["secrets"]}


def test_a_changed_secret_does_not_reach_new_tasks(create: Create) -> None:
    stack, client = create("cluster-full.yaml", Tasks="12"), boto3.client("secretsmanager")
    key = client.get_secret_value(SecretId=stack.outputs["ApiKeySecret"])["SecretString"]
    client.put_secret_value(SecretId=stack.outputs["ApiKeySecret"], SecretString="another")
    variables = _variables(stack)
    assert (variables["QDRANT__SERVICE__API_KEY"], variables["ENTRYPOINT_CLUSTER_SIZE"]) == (key, "12")


def test_extra_variables_are_passed_without_a_shell(create: Create) -> None:
    stack = create("cluster-full.yaml", Variables="QDRANT__LOG_LEVEL=DEBUG ENTRYPOINT_STACK=$(a);b")
    expected = ["/usr/bin/env", "QDRANT__LOG_LEVEL=DEBUG", "ENTRYPOINT_STACK=$(a);b", "/qdrant/entrypoint"]
    assert _container(stack)["entryPoint"] == expected


@pytest.mark.parametrize("public", [False, True])
def test_the_load_balancer_is_internal_unless_it_gets_public_subnets(create: Create, *, public: bool) -> None:
    subnets = [one["SubnetId"] for one in boto3.client("ec2").describe_subnets()["Subnets"]][:3]
    create("cluster-full.yaml", ClientCidr="203.0.113.0/24", PublicSubnets=",".join(subnets) if public else "")
    balancer = boto3.client("elbv2").describe_load_balancers()["LoadBalancers"][0]
    assert balancer["Scheme"] == ("internet-facing" if public else "internal")
    assert ({zone["SubnetId"] for zone in balancer["AvailabilityZones"]} == set(subnets)) == public


@pytest.mark.parametrize(
    ("parameter", "accepted", "refused"),
    [
        # The load balancer does not use the tasks in a zone where it has no subnet.
        ("PublicSubnets", "subnet-a,subnet-b,subnet-c", "subnet-a,subnet-b"),
        # Fargate does not support multi-Region keys.
        ("KmsKeyArn", f"{KEYS}/1234abcd-12ab-34cd-56ef-1234567890ab", f"{KEYS}/mrk-1234abcd12ab34cd56ef1234567890ab"),
    ],
)
def test_values_that_cannot_give_a_working_stack_are_refused(parameter: str, accepted: str, refused: str) -> None:
    pattern = read(DEPLOY / "cluster-full.yaml")["Parameters"][parameter]["AllowedPattern"]
    assert re.fullmatch(pattern, accepted)
    assert not re.fullmatch(pattern, refused)


def test_the_key_policy_admits_the_services_that_use_the_key_without_a_role() -> None:
    resources = read(DEPLOY / "cluster-full.yaml")["Resources"]
    policy = (DEPLOY / "key-policy.json").read_text()
    publishers = resources["AlarmsPolicy"]["Properties"]["PolicyDocument"]["Statement"]
    statements = json.loads(policy)["Statement"]
    (topic,) = (one for one in statements if "events.amazonaws.com" in str(one["Principal"]))
    assert topic["Principal"]["Service"] == [one["Principal"]["Service"] for one in publishers]
    # EventBridge cannot publish to an encrypted topic if the key policy has a condition on the source.
    assert "Condition" not in topic
    # CloudFormation generates these names from the stack's name and the logical ID.
    for logical, name in (("Cluster", "ClusterName"), ("Logs", "LogGroupName")):
        assert name not in resources[logical]["Properties"]
        assert f"STACK-{logical}-*" in policy


def test_every_option_at_once(create: Create) -> None:
    ec2, discovery = boto3.client("ec2"), boto3.client("servicediscovery")
    vpc = ec2.describe_vpcs()["Vpcs"][0]["VpcId"]
    operation = discovery.create_private_dns_namespace(Name="corp.internal", Vpc=vpc)["OperationId"]
    visibility = {"SampledRequestsEnabled": False, "CloudWatchMetricsEnabled": False, "MetricName": "acl"}
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
    given = {
        "AccessLogBucket": "logs",
        "AlarmTopicArn": boto3.client("sns").create_topic(Name="pager")["TopicArn"],
        "BucketName": "store",
        "ClientPrefixList": ec2.describe_managed_prefix_lists()["PrefixLists"][0]["PrefixListId"],
        "DeletionProtection": "true",
        "DirectSecurityGroup": ec2.create_security_group(GroupName="a", Description="a", VpcId=vpc)["GroupId"],
        "IdleTimeout": "300",
        "KmsKeyArn": boto3.client("kms").create_key()["KeyMetadata"]["Arn"],
        "NamespaceId": discovery.get_operation(OperationId=operation)["Operation"]["Targets"]["NAMESPACE"],
        "NamespaceName": "corp.internal",
        "PermissionsBoundary": boto3.client("iam").create_policy(PolicyName="a", PolicyDocument=json.dumps(policy))[
            "Policy"
        ]["Arn"],
        "Store": "s3",
        "VolumeSize": "1000",
        "WebAclArn": boto3.client("wafv2").create_web_acl(
            Name="acl", Scope="REGIONAL", DefaultAction={"Allow": {}}, VisibilityConfig=visibility
        )["Summary"]["ARN"],
    }
    stack = create("cluster-full.yaml", **given)
    assert {"DirectClients", "DirectMetrics", "Firewall", "PrefixListClients", "VolumeRole"} <= stack.resources.keys()
    assert not {"Bucket", "Namespace"} & stack.resources.keys()
    variables = _variables(stack)
    assert variables["ENTRYPOINT_STORE"] == "s3://store/cluster"
    assert variables["ENTRYPOINT_DNS_NAME"] == "search.corp.internal"
    assert int(variables["QDRANT__SERVICE__HTTP_KEEP_ALIVE_TIMEOUT_SEC"]) > 300
    alarms = boto3.client("cloudwatch").describe_alarms(MaxRecords=100)["MetricAlarms"]
    assert {action for alarm in alarms for action in alarm["AlarmActions"]} == {given["AlarmTopicArn"]}
    secret = boto3.client("secretsmanager").describe_secret(SecretId=stack.physical("ActiveApiKey"))
    assert secret["KmsKeyId"] == given["KmsKeyArn"]
