"""Synthesizes the example and other valid uses, and prints the error of each invalid one as JSON. Twin of cases.ts."""

import json
import runpy
import sys
from collections.abc import Callable
from typing import Any

import aws_cdk as cdk
from aws_cdk import aws_certificatemanager as acm
from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_ecr as ecr
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from aws_cdk import aws_route53 as route53
from aws_cdk.aws_secretsmanager import Secret
from constructs import Construct
from qdrant_cluster import QdrantCluster

ENV = cdk.Environment(account="111122223333", region="eu-central-1")
KEY_PREFIX = "arn:aws:kms:eu-central-1:111122223333:key/"
KEY_ID = "00000000-0000-0000-0000-000000000000"
POLICY_PREFIX = "arn:aws:iam::111122223333:policy/"
PUBLIC = ec2.SubnetSelection(subnet_type=ec2.SubnetType.PUBLIC)


def vpc_in(stack: Construct, zones: str, construct_id: str = "Vpc") -> ec2.IVpc:
    """An imported VPC with one subnet in each of these zones, given by their letters."""
    return ec2.Vpc.from_vpc_attributes(
        stack,
        construct_id,
        vpc_id="vpc-0123456789abcdef0",
        availability_zones=[f"eu-central-1{zone}" for zone in zones],
        private_subnet_ids=[f"subnet-0123456789abcdef{index}" for index in range(len(zones))],
        private_subnet_route_table_ids=["rtb-0123456789abcdef0" for _ in zones],
    )


def cluster(stack: Construct, **props: Any) -> QdrantCluster:  # noqa: ANN401
    defaults: dict[str, Any] = {
        "vpc": props.get("vpc") or vpc_in(stack, "abc"),
        "repository": ecr.Repository.from_repository_name(stack, "ImportedRepository", "qdrant-ecs"),
        "image_digest": f"sha256:{'0' * 64}",
        "domain_name": "qdrant.example.com",
        "hosted_zone": route53.HostedZone.from_hosted_zone_id(stack, "ImportedZone", "Z0000000000000"),
    }
    return QdrantCluster(stack, "Cluster", **(defaults | props))


def with_variables(stack: Construct, *variables: str) -> QdrantCluster:
    return cluster(stack, parameters={"Variables": " ".join(variables)})


def new_vpc(stack: cdk.Stack) -> ec2.Vpc:
    zones = [cdk.Fn.select(index, cdk.Fn.get_azs()) for index in range(3)]
    return ec2.Vpc(stack, "Vpc", availability_zones=zones, restrict_default_security_group=False)


def every_property(stack: cdk.Stack) -> None:
    vpc = new_vpc(stack)
    hosted_zone = route53.PublicHostedZone(stack, "Zone", zone_name="example.com")
    kms_key = kms.Key(stack, "Key")

    def secret(construct_id: str) -> Secret:
        return Secret(stack, construct_id, encryption_key=kms_key, removal_policy=cdk.RemovalPolicy.RETAIN)

    cluster(
        stack,
        vpc=vpc,
        vpc_subnets=ec2.SubnetSelection(subnet_group_name="Private"),
        public_subnets=PUBLIC,
        client_cidr=vpc.vpc_cidr_block,
        repository=ecr.Repository(stack, "Repository"),
        image_digest=cdk.CfnParameter(stack, "Digest").value_as_string,
        architecture="ARM64",
        certificate=acm.Certificate(
            stack,
            "Certificate",
            domain_name="qdrant.example.com",
            validation=acm.CertificateValidation.from_dns(hosted_zone),
        ),
        hosted_zone=hosted_zone,
        tasks=3,
        size="1x8",
        kms_key=kms_key,
        api_key=secret("Api"),
        alt_api_key=secret("Alt"),
        read_only_api_key=secret("ReadOnly"),
        backup_password=secret("Password"),
        previous_backup_password=secret("Previous"),
        restore_password=secret("Restore"),
        parameters={"Store": "s3", "Disk": "200", "LogDays": "7"},
    )
    # Added after the cluster, which must still wait for it.
    vpc.add_gateway_endpoint("S3", service=ec2.GatewayVpcEndpointAwsService.S3)


def client_in_another_stack(stack: cdk.Stack, other: cdk.Stack) -> None:
    qdrant = cluster(stack, kms_key=kms.Key(stack, "Key"))
    group = ec2.SecurityGroup(other, "Group", vpc=vpc_in(other, "abc"), allow_all_outbound=False)
    group.connections.allow_to_default_port(qdrant)
    qdrant.grant_read_api_key(iam.Role(other, "Role", assumed_by=iam.ServicePrincipal("ecs-tasks.amazonaws.com")))


def pending_lookups(stack: cdk.Stack) -> None:
    cluster(
        stack,
        vpc=ec2.Vpc.from_lookup(stack, "Vpc", vpc_name="main"),
        public_subnets=PUBLIC,
        hosted_zone=route53.HostedZone.from_lookup(stack, "Zone", domain_name="example.com"),
        image_digest="dummy-value-for-/qdrant/digest",
    )


def members(stack: cdk.Stack) -> None:
    qdrant = with_variables(
        stack,
        "ENTRYPOINT_BACKUP_VERIFY=4m",
        "ENTRYPOINT_BACKUP_KEEP_DAILY=7",
        "QDRANT__log_level=INFO",
        "QDRANT__AUDIT__ENABLED=true",
        "QDRANT_FRESH_READS=true",
        "QDRANT_NUM_CPUS=2",
    )
    metrics = {
        "ReadyTasks": qdrant.metric_ready_tasks(),
        "Cpu": qdrant.metric_cpu_utilization(),
        "Memory": qdrant.metric_memory_utilization(),
        "FreeDisk": qdrant.metric_free_disk(),
        "UnderReplicated": qdrant.metric_under_replicated_shards(),
        "Unavailable": qdrant.metric_unavailable_shards(),
        "BackupAge": qdrant.metric_backup_age(),
        "Canary": qdrant.metric("entrypoint_canary_duration_seconds"),
        "Requests": qdrant.load_balancer.metrics.request_count(period=cdk.Duration.minutes(1)),
        "Changed": qdrant.metric_free_disk(statistic="Average", period=cdk.Duration.hours(1)),
    }
    for name, metric in metrics.items():
        cloudwatch.Alarm(stack, name, metric=metric, threshold=1, evaluation_periods=1).node.add_dependency(qdrant)
    cdk.CfnOutput(stack, "ServiceArn", value=qdrant.service.service_arn)
    cdk.CfnOutput(stack, "ServiceName", value=qdrant.service.service_name)
    cdk.CfnOutput(stack, "ClusterName", value=qdrant.service.cluster.cluster_name)
    cdk.CfnOutput(stack, "DnsName", value=qdrant.load_balancer.load_balancer_dns_name)


def boundaries(app: cdk.App) -> None:
    stack = cdk.Stack(app, "boundary", env=ENV, permissions_boundary=cdk.PermissionsBoundary.from_name("${Qualifier}"))
    cluster(stack)
    cluster(Construct(stack, "Own"), parameters={"PermissionsBoundary": f"{POLICY_PREFIX}own"})
    iam.PermissionsBoundary.of(cluster(Construct(stack, "Cleared"))).clear()
    applied = Construct(stack, "Applied")
    cluster(applied)
    policy = iam.ManagedPolicy.from_managed_policy_arn(stack, "Policy", f"{POLICY_PREFIX}applied")
    iam.PermissionsBoundary.of(applied).apply(policy)


def switched(name: str, *, include_resources: bool) -> None:
    """The same app, with the boundary as a context key and a tag."""
    context = {"@aws-cdk/core:permissionsBoundary": {"arn": f"{POLICY_PREFIX}context"}}
    app = cdk.App(outdir=f"out/{name}", context=context)
    cdk.Tags.of(app).add("team", "search")
    stack = cdk.Stack(app, name, stack_name="search", env=ENV)
    vpc = new_vpc(stack)
    qdrant = cluster(Construct(stack, "Deep"), vpc=vpc, include_resources=include_resources)
    qdrant.connections.allow_default_port_from(ec2.Peer.ipv4("10.0.0.0/8"))
    client = cdk.Stack(app, f"{name}-client", env=ENV)
    qdrant.grant_read_api_key(iam.Role(client, "Role", assumed_by=iam.AccountRootPrincipal()))
    app.synth()


INVALID: dict[str, Callable[[cdk.Stack], object]] = {
    "tag": lambda stack: cluster(stack, image_digest="v1"),
    "two zones": lambda stack: cluster(stack, vpc=ec2.Vpc(stack, "Vpc")),
    "one zone twice": lambda stack: cluster(stack, vpc=vpc_in(stack, "aab")),
    "four zones": lambda stack: cluster(stack, vpc=vpc_in(stack, "abcd")),
    "balancer elsewhere": lambda stack: cluster(
        stack, public_subnets=ec2.SubnetSelection(subnets=vpc_in(stack, "abd", "Other").private_subnets)
    ),
    "public tasks": lambda stack: cluster(stack, vpc=ec2.Vpc(stack, "Vpc"), vpc_subnets=PUBLIC),
    "no certificate": lambda stack: cluster(stack, hosted_zone=None),
    "four tasks": lambda stack: cluster(stack, tasks=4),
    "domain as URL": lambda stack: cluster(stack, domain_name="https://qdrant.example.com"),
    "large disk": lambda stack: cluster(stack, parameters={"Disk": "201"}),
    "unknown parameter": lambda stack: cluster(stack, parameters={"Disks": "50"}),
    "typed parameter": lambda stack: cluster(stack, parameters={"KmsKeyArn": f"{KEY_PREFIX}{KEY_ID}"}),
    "misspelled variable": lambda stack: with_variables(stack, "QDRANT__LOG_LEVEL=INFO ENTRYPOINT_BACKUP_VERFY=4m"),
    "misspelled setting": lambda stack: with_variables(stack, "QDRANT__STORAGE__MAX_COLLECTION=9"),
    "setting without separators": lambda stack: with_variables(stack, "QDRANT_LOG_LEVEL=INFO"),
    "misspelled variable with a token": lambda stack: with_variables(stack, f"ENTRYPOINT_ZOEN={stack.region}"),
    "unknown output": lambda stack: cluster(stack).output("Uri"),
    "secret by name": lambda stack: cluster(stack, api_key=Secret.from_secret_name_v2(stack, "Secret", "key")),
    "secret with another key": lambda stack: cluster(
        stack, read_only_api_key=Secret(stack, "Secret", encryption_key=kms.Key(stack, "Key"))
    ),
    "password not retained": lambda stack: cluster(stack, backup_password=Secret(stack, "Secret")),
    "key alias": lambda stack: cluster(stack, kms_key=kms.Key(stack, "Key").add_alias("qdrant")),
    "multi-Region key": lambda stack: cluster(stack, kms_key=kms.Key(stack, "Key", multi_region=True)),
    "imported multi-Region key": lambda stack: cluster(
        stack, kms_key=kms.Key.from_key_arn(stack, "Key", f"{KEY_PREFIX}mrk-0")
    ),
    "long name": lambda stack: cluster(cdk.Stack(cdk.Stage.of(stack), "long", stack_name="x" * 34)),
    "nested twice": lambda stack: cluster(cdk.NestedStack(stack, "Inner")),
}

# In this process, because the CDK's validation takes ten seconds to load.
runpy.run_path("app.py")

errors = {}
for name, define in INVALID.items():
    app = cdk.App(outdir="out/invalid", auto_synth=False)
    try:
        define(cdk.Stack(app, "search"))
        app.synth()
    except (RuntimeError, ValueError) as error:
        errors[name] = str(error)
json.dump(errors, sys.stdout)

app = cdk.App(outdir="out/cases")
every_property(cdk.Stack(app, "every-property"))
client_in_another_stack(cdk.Stack(app, "server"), cdk.Stack(app, "client"))
pending_lookups(cdk.Stack(app, "pending-lookups", env=ENV))
imported = cdk.Stack(app, "imported-key", env=ENV, stack_name="x" * 33)
cluster(imported, kms_key=kms.Key.from_key_arn(imported, "Key", f"{KEY_PREFIX}{KEY_ID}"))
members(cdk.Stack(app, "members"))
boundaries(app)
app.synth()

switched("asset", include_resources=False)
switched("included", include_resources=True)
