"""A CDK construct that deploys cluster-full.yaml as a nested stack. ../typescript/qdrant-cluster.ts is its twin."""

import json
import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NoReturn, TypedDict, cast

import aws_cdk as cdk
import jsii
import yaml
from aws_cdk import aws_certificatemanager as acm
from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_ecr as ecr
from aws_cdk import aws_ecs as ecs
from aws_cdk import aws_elasticloadbalancingv2 as elbv2
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from aws_cdk import aws_route53 as route53
from aws_cdk import aws_secretsmanager as secretsmanager
from aws_cdk.aws_s3_assets import Asset
from aws_cdk.cloudformation_include import CfnInclude
from constructs import Construct, IValidation

if TYPE_CHECKING:
    from typing import Unpack

_HERE = Path(__file__).resolve().parent
# The package holds the template beside this file, and a checkout holds it in deploy/.
TEMPLATE = _HERE / ("cluster-full.yaml" if (_HERE / "cluster-full.yaml").exists() else "../../cluster-full.yaml")
VARIABLES = TEMPLATE.with_name("variables.json")
# An unlisted name of the form QDRANT_X may be valid, unless at most this many edits give a listed one.
MAX_TYPOS = 2
# The template requires a client range. No client has this address.
NO_CLIENTS = "255.255.255.255/32"
# The nested stack's name, PARENT-LOGICALID-SUFFIX, becomes a DNS label of at most 63 characters.
MAX_NAME_LENGTH = 63 - len("--") - 13


class MetricOptions(TypedDict, total=False):
    """What a `metric…` method can change. `Metric.with_` changes the rest."""

    color: str
    label: str
    period: cdk.Duration
    statistic: str


@jsii.implements(ec2.IConnectable)
class QdrantCluster(Construct):
    """A self-managing Qdrant cluster on ECS Fargate. Renaming or moving it replaces the cluster with an empty one."""

    url: str
    """The HTTPS endpoint."""
    api_key: secretsmanager.ISecret
    """The secret that holds the API key."""
    stack_name: str
    """The nested stack's name, for commands that take a stack name."""
    service: ecs.IBaseService
    """The ECS service, and through it the ECS cluster."""
    load_balancer: elbv2.IApplicationLoadBalancer
    """The load balancer, with its `metrics`."""

    def __init__(  # noqa: PLR0913 - constructs take their properties as keyword arguments
        self,
        scope: Construct,
        construct_id: str,
        *,
        vpc: ec2.IVpc,
        vpc_subnets: ec2.SubnetSelection | None = None,
        public_subnets: ec2.SubnetSelection | None = None,
        client_cidr: str | None = None,
        repository: ecr.IRepository,
        image_digest: str,
        architecture: Literal["X86_64", "ARM64"] | None = None,
        domain_name: str,
        certificate: acm.ICertificate | None = None,
        hosted_zone: route53.IHostedZone | None = None,
        tasks: int | None = None,
        size: str | None = None,
        kms_key: kms.IKey | None = None,
        api_key: secretsmanager.ISecret | None = None,
        alt_api_key: secretsmanager.ISecret | None = None,
        read_only_api_key: secretsmanager.ISecret | None = None,
        backup_password: secretsmanager.ISecret | None = None,
        previous_backup_password: secretsmanager.ISecret | None = None,
        restore_password: secretsmanager.ISecret | None = None,
        parameters: Mapping[str, str] | None = None,
        include_resources: bool = False,
    ) -> None:
        """Defines the cluster.

        Args:
            scope: A top-level stack, or a construct in one.
            construct_id: The construct's ID.
            vpc: A VPC with DNS hostnames enabled.
            vpc_subnets: The tasks' subnets: three, in three Availability Zones. Default: the private subnets.
            public_subnets: Subnets for an internet-facing load balancer, in the tasks' zones. Only at creation.
                Default: internal.
            client_cidr: An address range that can reach the load balancer. Default: only what `connections` allows.
            repository: The repository that holds the image.
            image_digest: The image's digest, `sha256:…`.
            architecture: The architecture that the image is built for. Default: X86_64.
            domain_name: The DNS name that clients use.
            certificate: A certificate for `domain_name`. Default: one is created and validated in `hosted_zone`,
                which must be public.
            hosted_zone: The zone that gets the record for `domain_name`. Default: you create the record.
            tasks: The number of tasks. Default: 6.
            size: vCPUs x GB of memory per task. Default: 2x16.
            kms_key: A single-Region key for disks, store, secrets, logs and topic. Only at creation.
                Default: AWS's keys.
            api_key: The API key, as plain text. Default: one is generated.
            alt_api_key: A second API key, during a rotation.
            read_only_api_key: A read-only API key.
            backup_password: The password that encrypts the backups.
            previous_backup_password: The previous backup password, during a password change.
            restore_password: The backup password of another cluster to restore from.
            parameters: The template's other parameters, such as `{"Store": "s3"}`. Values can be tokens.
            include_resources: Makes the template's resources constructs, which aspects and cdk-nag see. Changing this
                replaces nothing.

        """
        super().__init__(scope, construct_id)
        parameters = parameters or {}
        subnets = _select(vpc, vpc_subnets or ec2.SubnetSelection())
        if _is_known(image_digest) and not re.fullmatch("sha256:[0-9a-f]{64}", image_digest):
            self._fail(f"the image digest is '{image_digest}'; pass sha256: and 64 hex digits, not a tag or a URI")
        if not certificate and not hosted_zone:
            self._fail(
                "the load balancer has no certificate; pass one, or a public hosted zone to validate a new one in"
            )
        if subnets.has_public and parameters.get("PublicAddresses") != "ENABLED":
            self._fail(
                "the tasks' subnets are public; select private ones, or set the parameter PublicAddresses to ENABLED"
            )
        subnet_a, subnet_b, subnet_c = self._three_subnets(subnets)
        typed = {
            "Image": repository.repository_uri_for_digest(image_digest),
            "Architecture": architecture,
            "Tasks": None if tasks is None else cdk.Tokenization.stringify_number(tasks),
            "Size": size,
            "Vpc": vpc.vpc_id,
            "SubnetA": subnet_a,
            "SubnetB": subnet_b,
            "SubnetC": subnet_c,
            "PublicSubnets": self._balancer_subnets(_select(vpc, public_subnets), subnets) if public_subnets else None,
            "ClientCidr": NO_CLIENTS if client_cidr is None else client_cidr,
            "DomainName": domain_name,
            "CertificateArn": certificate.certificate_arn if certificate else None,
            "HostedZoneId": hosted_zone.hosted_zone_id if hosted_zone else None,
            "KmsKeyArn": self._key_arn(kms_key) if kms_key else None,
            "ApiKeySecretArn": self._secret_arn(api_key),
            "AltApiKeySecretArn": self._secret_arn(alt_api_key),
            "ReadOnlyKeySecretArn": self._secret_arn(read_only_api_key),
            "BackupPasswordSecretArn": self._secret_arn(backup_password),
            "PreviousBackupPasswordSecretArn": self._secret_arn(previous_backup_password),
            "RestorePasswordSecretArn": self._secret_arn(restore_password),
        }
        # The tasks read these two secrets themselves. CloudFormation copies the others, whatever their key.
        for secret in (read_only_api_key, backup_password):
            if secret and secret.encryption_key and secret.encryption_key.key_arn != typed["KmsKeyArn"]:
                self._fail(
                    f"tasks cannot decrypt the secret {secret.node.path}; use the cluster's KMS key or the default one"
                )

        merged = self._merge(typed, parameters)
        self._resource = self._included_stack(merged) if include_resources else self._asset_stack(merged)
        # Tasks need the VPC's routes, NAT gateways and endpoints from before they start until after their final backup.
        self._resource.node.add_dependency(vpc, subnets.internet_connectivity_established)
        if kms_key:
            self._allow_services(kms_key)
        self.node.add_validation(_LateChecks(self._resource, backup_password))

        self.url = self.output("Url")
        self.stack_name = cdk.Fn.select(1, cdk.Fn.split("/", self._resource.ref))
        self.api_key = api_key or secretsmanager.Secret.from_secret_attributes(
            self, "ApiKey", secret_complete_arn=self.output("ApiKeySecret"), encryption_key=kms_key
        )
        group = ec2.SecurityGroup.from_security_group_id(self, "LoadBalancer", self.output("LoadBalancerSecurityGroup"))
        self._connections = ec2.Connections(security_groups=[group], default_port=ec2.Port.tcp(443))
        self.load_balancer = elbv2.ApplicationLoadBalancer.from_application_load_balancer_attributes(
            self,
            "Balancer",
            load_balancer_arn=self.output("LoadBalancerArn"),
            load_balancer_dns_name=self.output("LoadBalancerDnsName"),
            load_balancer_canonical_hosted_zone_id=self.output("LoadBalancerZoneId"),
            security_group_id=group.security_group_id,
            vpc=vpc,
        )
        service_arn = cdk.Stack.of(self).format_arn(
            service="ecs",
            resource="service",
            resource_name=f"{self.output('ClusterName')}/{self.output('ServiceName')}",
        )
        self.service = ecs.BaseService.from_service_arn_with_cluster(self, "Service", service_arn)

    @property
    def connections(self) -> ec2.Connections:
        """The load balancer's security group. The default port is 443."""
        return self._connections

    def output(self, name: str) -> str:
        """Returns an output of the template, such as `BackupStore` or `AlarmTopic`."""
        if name not in _template()["Outputs"]:
            self._fail(f"cluster-full.yaml has no output {name}; see its Outputs section")
        return self._resource.get_att(f"Outputs.{name}").to_string()

    def grant_read_api_key(self, grantee: iam.IGrantable) -> iam.Grant:
        """Lets `grantee` read the API key. Changes only the grantee's policy, so the grantee can be in any stack."""
        grant = iam.Grant.add_to_principal(
            grantee=grantee,
            actions=["secretsmanager:DescribeSecret", "secretsmanager:GetSecretValue"],
            resource_arns=[self.api_key.secret_arn],
        )
        if not self.api_key.encryption_key:
            return grant
        service = f"secretsmanager.{cdk.Stack.of(self).region}.amazonaws.com"
        return grant.combine(
            iam.Grant.add_to_principal(
                grantee=grantee,
                actions=["kms:Decrypt"],
                resource_arns=[self.api_key.encryption_key.key_arn],
                conditions={"StringEquals": {"kms:ViaService": service}},
            )
        )

    def metric(self, name: str, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """A metric that the tasks send to CloudWatch (docs/metrics.md). Default: the maximum per minute."""
        return _metric(self.stack_name, name, "Maximum").with_(**options)

    def metric_ready_tasks(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The number of tasks that the load balancer considers ready."""
        dimensions = {
            "LoadBalancer": cdk.Fn.select(1, cdk.Fn.split(":loadbalancer/", self.output("LoadBalancerArn"))),
            "TargetGroup": self.output("LoadBalancerTargetGroup"),
        }
        return _metric("AWS/ApplicationELB", "HealthyHostCount", "Minimum", dimensions).with_(**options)

    def metric_cpu_utilization(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The busiest task's CPU utilization, in percent."""
        return self._service_metric("CPUUtilization").with_(**options)

    def metric_memory_utilization(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The fullest task's memory utilization, in percent."""
        return self._service_metric("MemoryUtilization").with_(**options)

    def metric_free_disk(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The available bytes on the fullest data disk."""
        return self.metric("kubelet_volume_stats_available_bytes", statistic="Minimum").with_(**options)

    def metric_under_replicated_shards(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The number of under-replicated shards."""
        return self.metric("entrypoint_shards_incomplete", **options)

    def metric_unavailable_shards(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The number of shards with no Active replica on a reachable node."""
        return self.metric("entrypoint_shards_unavailable", **options)

    def metric_backup_age(self, **options: "Unpack[MetricOptions]") -> cloudwatch.Metric:
        """The seconds since the start of the latest complete backup."""
        return self.metric("entrypoint_set_age_seconds", **options)

    def _service_metric(self, name: str) -> cloudwatch.Metric:
        dimensions = {"ClusterName": self.output("ClusterName"), "ServiceName": self.output("ServiceName")}
        return _metric("AWS/ECS", name, "Maximum", dimensions)

    def _asset_stack(self, parameters: Mapping[str, str]) -> cdk.CfnStack:
        url = Asset(self, "Template", path=str(TEMPLATE)).http_url
        resource = cdk.CfnStack(self, "Resource", template_url=url, parameters=parameters)
        if "PermissionsBoundary" not in parameters:
            _BoundaryRelay(self, "Roles", resource)
        return resource

    def _included_stack(self, parameters: Mapping[str, str]) -> cdk.CfnStack:
        # The logical ID must be the one that _asset_stack gets. Another one would replace the cluster.
        logical_id = cdk.CfnStack(self, "Resource").logical_id
        self.node.try_remove_child("Resource")
        nested = cdk.NestedStack(self, "Nested", parameters=parameters)
        CfnInclude(nested, "Template", template_file=str(TEMPLATE))
        resource = cast("cdk.CfnStack", nested.nested_stack_resource)
        resource.override_logical_id(logical_id)
        self.node.default_child = resource
        return resource

    def _merge(self, typed: Mapping[str, str | None], others: Mapping[str, str]) -> dict[str, str]:
        for name in others:
            if name in typed:
                self._fail(f"the parameter {name} has a property of its own; set that instead")
        parameters = {name: value for name, value in {**typed, **others}.items() if value is not None}
        for name, value in parameters.items():
            self._check_parameter(name, value)
        # The names are known even if a value is a token.
        for name in re.findall(r"(?:^| )(\w+)=", parameters.get("Variables", ""), re.ASCII):
            if meant := _correction(name):
                self._fail(f"the parameter Variables sets {name}, which does not exist; did you mean {meant}?")
        return parameters

    def _check_parameter(self, name: str, value: str) -> None:
        """Applies the template's own constraints now. CloudFormation applies them only once the VPC exists."""
        parameter = _template()["Parameters"].get(name)
        if parameter is None:
            self._fail(f"cluster-full.yaml has no parameter {name}; see its Parameters section")
        if not isinstance(value, str):
            self._fail(f"the parameter {name} is {value!r}; it must be a string")
        if not _is_known(value):
            return
        invalid = f"the parameter {name} is '{value}'; it"
        allowed = parameter.get("AllowedValues")
        if allowed and value not in allowed:
            self._fail(f"{invalid} must be one of {', '.join(allowed)}")
        pattern = parameter.get("AllowedPattern")
        if pattern and not re.fullmatch(pattern, value):
            self._fail(f"{invalid} {parameter.get('ConstraintDescription', f'must match {pattern}')}")
        low, high = parameter.get("MinValue"), parameter.get("MaxValue")
        if low and high and not (re.fullmatch("[0-9]+", value) and int(low) <= int(value) <= int(high)):
            self._fail(f"{invalid} must be a whole number from {low} to {high}")

    def _three_subnets(self, selected: ec2.SelectedSubnets) -> list[str]:
        # The CDK synthesizes again after it has looked the VPC up.
        if selected.is_pending_lookup:
            return ["subnet-0", "subnet-1", "subnet-2"]
        count, zones = len(selected.subnet_ids), len(set(selected.availability_zones))
        if (count, zones) != (3, 3):
            self._fail(
                f"the selection has {count} subnets in {zones} zones; select three in three zones "
                "(a new VPC has only two zones unless you list them, or its stack has an account and a region)"
            )
        return selected.subnet_ids

    def _balancer_subnets(self, selected: ec2.SelectedSubnets, tasks: ec2.SelectedSubnets) -> str:
        ids = self._three_subnets(selected)
        zones = selected.availability_zones
        if all(map(_is_known, zones)) and any(_is_known(one) and one not in zones for one in tasks.availability_zones):
            self._fail(f"the public subnets are in {', '.join(zones)}; select them in the tasks' zones")
        return ",".join(ids)

    def _secret_arn(self, secret: secretsmanager.ISecret | None) -> str | None:
        if secret and not secret.secret_full_arn:
            self._fail(f"the secret {secret.node.path} has no complete ARN; import it by its complete ARN, not by name")
        return secret.secret_full_arn if secret else None

    def _key_arn(self, key: kms.IKey) -> str:
        resource = key.node.default_child
        multi_region = isinstance(resource, kms.CfnKey) and resource.multi_region is True
        if multi_region or isinstance(resource, kms.CfnAlias) or re.search(":alias/|:key/mrk-", key.key_arn):
            self._fail(
                f"the KMS key {key.node.path} is an alias or multi-Region; Fargate needs a single-Region key itself"
            )
        return key.key_arn

    def _allow_services(self, key: kms.IKey) -> None:
        """As key-policy.json, but for the account: the key must exist before the nested stack has a name."""
        stack = cdk.Stack.of(self)

        def allow(service: str, actions: list[str], conditions: Mapping[str, object] | None = None) -> bool:
            statement = iam.PolicyStatement(
                principals=[iam.ServicePrincipal(service)], actions=actions, resources=["*"], conditions=conditions
            )
            return key.add_to_resource_policy(statement).statement_added

        own_clusters = {"StringEquals": {"kms:EncryptionContext:aws:ecs:clusterAccount": stack.account}}
        own_logs = f"arn:{stack.partition}:logs:{stack.region}:{stack.account}:log-group:*"
        added = [
            allow("fargate.amazonaws.com", ["kms:GenerateDataKeyWithoutPlaintext"], own_clusters),
            allow(
                "fargate.amazonaws.com",
                ["kms:CreateGrant"],
                {**own_clusters, "ForAllValues:StringEquals": {"kms:GrantOperations": ["Decrypt"]}},
            ),
            allow(
                f"logs.{stack.region}.amazonaws.com",
                ["kms:Decrypt", "kms:Describe*", "kms:Encrypt", "kms:GenerateDataKey*", "kms:ReEncrypt*"],
                {"ArnLike": {"kms:EncryptionContext:aws:logs:arn": own_logs}},
            ),
            allow("cloudwatch.amazonaws.com", ["kms:Decrypt", "kms:GenerateDataKey*"]),
            allow("events.amazonaws.com", ["kms:Decrypt", "kms:GenerateDataKey*"]),
        ]
        if not all(added):
            cdk.Annotations.of(self).add_warning_v2(
                "qdrant:importedKey",
                f"The KMS key is imported; give it the policy in key-policy.json, with {stack.stack_name}-* for STACK",
            )

    def _fail(self, message: str) -> NoReturn:
        line = f"{self.node.path}: {message}"
        raise ValueError(line)


class _BoundaryRelay(iam.CfnRole):
    """Stands for the template's roles, and is never synthesized.

    The CDK applies every kind of permissions boundary with an aspect that visits roles. This one passes it on.
    """

    def __init__(self, scope: Construct, construct_id: str, target: cdk.CfnStack) -> None:
        super().__init__(scope, construct_id, assume_role_policy_document={"Statement": []})
        self._target = target

    def add_property_override(self, property_path: str, value: object) -> None:
        super().add_property_override(property_path, value)
        if property_path == "PermissionsBoundary":
            self._target.add_property_override("Parameters.PermissionsBoundary", value)

    def _should_synthesize(self) -> bool:
        return False


@jsii.implements(IValidation)
class _LateChecks:
    """Run at synthesis, because an app can set a logical ID or a removal policy after it has defined the cluster."""

    def __init__(self, resource: cdk.CfnStack, backup_password: secretsmanager.ISecret | None) -> None:
        self._resource = resource
        self._backup_password = backup_password

    def validate(self) -> list[str]:
        return self._name_errors() + self._retention_errors()

    def _name_errors(self) -> list[str]:
        stack = cdk.Stack.of(self._resource)
        if stack.nested:
            return ["the name of a stack nested twice is too long for DNS; use a top-level stack"]
        logical_id = stack.resolve(self._resource.logical_id)
        excess = len(stack.stack_name) + len(logical_id) - MAX_NAME_LENGTH
        if excess <= 0:
            return []
        name = f"{stack.stack_name}-{logical_id}"
        return [f"{name} is too long for DNS; shorten the stack name or the construct ID by {excess}"]

    def _retention_errors(self) -> list[str]:
        """The store outlives the stack, and is useless without its password."""
        resource = self._backup_password.node.default_child if self._backup_password else None
        if not isinstance(resource, secretsmanager.CfnSecret):
            return []
        if resource.cfn_options.deletion_policy not in {None, cdk.CfnDeletionPolicy.DELETE}:
            return []
        return ["the backups outlive the stack, but their password would not; set its removal policy to RETAIN"]


@cache
def _template() -> dict[str, Any]:
    """The template, with every scalar as a string and without its tags."""
    return dict(yaml.load(TEMPLATE.read_bytes(), yaml.BaseLoader))  # noqa: S506 - this loader constructs no objects


def _correction(name: str) -> str | None:
    """The nearest valid name, if a variable is misspelled. Tasks would refuse to start, or Qdrant would ignore it."""
    valid = json.loads(VARIABLES.read_text())
    # Qdrant ignores the case of its settings.
    spelled = name.upper() if name.startswith("QDRANT__") else name
    if spelled in valid["names"] or spelled.startswith(tuple(valid["sections"])):
        return None
    letters = name.upper().replace("_", "")
    edits, nearest = min((_edit_distance(letters, one.replace("_", "")), one) for one in valid["names"])
    return nearest if name.startswith(("ENTRYPOINT_", "QDRANT__")) or edits <= MAX_TYPOS else None


def _edit_distance(one: str, other: str) -> int:
    row = list(range(len(other) + 1))
    for letter in one:
        above = row
        row = [above[0] + 1]
        for index, wanted in enumerate(other):
            row.append(min(row[index] + 1, above[index + 1] + 1, above[index] + (letter != wanted)))
    return row[-1]


def _is_known(value: str) -> bool:
    """False for a token, and for the placeholders that the CDK returns before it has done a lookup."""
    return not cdk.Token.is_unresolved(value) and value != "DUMMY" and "dummy-value-for-" not in value


def _metric(namespace: str, name: str, statistic: str, dimensions: dict[str, str] | None = None) -> cloudwatch.Metric:
    period = cdk.Duration.minutes(1)
    return cloudwatch.Metric(
        namespace=namespace, metric_name=name, statistic=statistic, dimensions_map=dimensions, period=period
    )


def _select(vpc: ec2.IVpc, selection: ec2.SubnetSelection) -> ec2.SelectedSubnets:
    return vpc.select_subnets(
        availability_zones=selection.availability_zones,
        one_per_az=selection.one_per_az,
        subnet_filters=selection.subnet_filters,
        subnet_group_name=selection.subnet_group_name,
        subnets=selection.subnets,
        subnet_type=selection.subnet_type,
    )
