"""Adds the CloudFormation resource types and features that moto does not implement.

moto does implement the underlying services, so each resource is created through its service's API. That makes the
stack complete, and botocore rejects any property that the service does not know.
"""

import json
import re
from collections.abc import Callable
from typing import Any

import boto3
import yaml
from botocore.validate import validate_parameters
from moto.cloudformation import parsing
from moto.cloudformation.models import ChangeSet, Stack
from moto.cloudformation.responses import CloudFormationResponse
from moto.cloudformation.utils import yaml_tag_constructor
from moto.core.common_models import CloudFormationModel
from moto.core.responses import ActionResult
from moto.ec2.models.security_groups import SecurityGroupIngress
from moto.efs.models import AccessPoint
from moto.elbv2.models import FakeLoadBalancer, FakeTargetGroup
from moto.s3.models import FakeBucket

Properties = dict[str, Any]
Attributes = dict[str, str]


def _certificate(_: str, properties: Properties) -> Attributes:
    wanted = {key: properties[key] for key in ("DomainName", "ValidationMethod")}
    return {"Ref": boto3.client("acm").request_certificate(**wanted)["CertificateArn"]}


def _alarm(name: str, properties: Properties) -> Attributes:
    boto3.client("cloudwatch").put_metric_alarm(AlarmName=name, **properties)
    return {"Ref": name}


def _metric_filter(name: str, properties: Properties) -> Attributes:
    def lower(value: object) -> object:
        if isinstance(value, list):
            return [lower(one) for one in value]
        if isinstance(value, dict):
            return {key[0].lower() + key[1:]: lower(one) for key, one in value.items()}
        return value

    boto3.client("logs").put_metric_filter(filterName=name, **lower(properties))
    return {"Ref": name}


def _bucket_policy(_: str, properties: Properties) -> Attributes:
    policy = json.dumps(properties["PolicyDocument"])
    boto3.client("s3").put_bucket_policy(Bucket=properties["Bucket"], Policy=policy)
    return {"Ref": properties["Bucket"]}


def _subscription(_: str, properties: Properties) -> Attributes:
    return {"Ref": boto3.client("sns").subscribe(**properties)["SubscriptionArn"]}


def _topic_policy(name: str, properties: Properties) -> Attributes:
    policy = json.dumps(properties["PolicyDocument"])
    for topic in properties["Topics"]:
        boto3.client("sns").set_topic_attributes(TopicArn=topic, AttributeName="Policy", AttributeValue=policy)
    return {"Ref": name}


def _schedule(name: str, properties: Properties) -> Attributes:
    boto3.client("scheduler").create_schedule(Name=name, **properties)
    return {"Ref": name}


def _secret(name: str, properties: Properties) -> Attributes:
    client = boto3.client("secretsmanager")
    if "GenerateSecretString" in properties:
        password = client.get_random_password(**properties.pop("GenerateSecretString"))
        properties["SecretString"] = password["RandomPassword"]
    if reference := re.fullmatch(r"\{\{resolve:secretsmanager:(.+)\}\}", properties["SecretString"]):
        properties["SecretString"] = client.get_secret_value(SecretId=reference[1])["SecretString"]
    if "ReplicaRegions" in properties:
        properties["AddReplicaRegions"] = properties.pop("ReplicaRegions")
    return {"Ref": client.create_secret(**{"Name": name} | properties)["ARN"]}


def _schedule_group(name: str, _: Properties) -> Attributes:
    boto3.client("scheduler").create_schedule_group(Name=name)
    return {"Ref": name}


def _web_acl_association(name: str, properties: Properties) -> Attributes:
    boto3.client("wafv2").associate_web_acl(**properties)
    return {"Ref": name}


def _namespace(_: str, properties: Properties) -> Attributes:
    client = boto3.client("servicediscovery")
    operation = client.create_private_dns_namespace(**properties)["OperationId"]
    return {"Ref": client.get_operation(OperationId=operation)["Operation"]["Targets"]["NAMESPACE"]}


def _discovery(_: str, properties: Properties) -> Attributes:
    made = boto3.client("servicediscovery").create_service(**properties)["Service"]
    return {"Ref": made["Id"], "Arn": made["Arn"]}


def _vault(_: str, properties: Properties) -> Attributes:
    return {"Ref": boto3.client("backup").create_backup_vault(**properties)["BackupVaultName"]}


def _plan(_: str, properties: Properties) -> Attributes:
    plan = properties["BackupPlan"]
    rules = [rule | {"TargetBackupVaultName": rule["TargetBackupVault"]} for rule in plan.pop("BackupPlanRule")]
    for rule in rules:
        del rule["TargetBackupVault"]
    return {"Ref": boto3.client("backup").create_backup_plan(BackupPlan=plan | {"Rules": rules})["BackupPlanId"]}


# moto has no backup selections at all. They are validated, and kept here by the ID of their plan.
SELECTIONS: dict[str, Properties] = {}


def _selection(name: str, properties: Properties) -> Attributes:
    operation = boto3.client("backup").meta.service_model.operation_model("CreateBackupSelection")
    validate_parameters(properties, operation.input_shape)
    SELECTIONS[properties["BackupPlanId"]] = properties["BackupSelection"]
    return {"Ref": name}


TYPES: dict[str, Callable[[str, Properties], Attributes]] = {
    "AWS::Backup::BackupPlan": _plan,
    "AWS::Backup::BackupSelection": _selection,
    "AWS::Backup::BackupVault": _vault,
    "AWS::CertificateManager::Certificate": _certificate,
    "AWS::CloudWatch::Alarm": _alarm,
    "AWS::Logs::MetricFilter": _metric_filter,
    "AWS::S3::BucketPolicy": _bucket_policy,
    "AWS::SNS::Subscription": _subscription,
    "AWS::SNS::TopicPolicy": _topic_policy,
    "AWS::Scheduler::Schedule": _schedule,
    "AWS::Scheduler::ScheduleGroup": _schedule_group,
    "AWS::SecretsManager::Secret": _secret,
    "AWS::ServiceDiscovery::PrivateDnsNamespace": _namespace,
    "AWS::ServiceDiscovery::Service": _discovery,
    "AWS::WAFv2::WebACLAssociation": _web_acl_association,
}


def _model(kind: str, create: Callable[[str, Properties], Attributes]) -> type[CloudFormationModel]:
    class Made(CloudFormationModel):
        # moto groups its models by the second component of the module name.
        __module__ = "moto.missing"

        def __init__(self, attributes: Attributes) -> None:
            self.attributes = attributes

        @property
        def physical_resource_id(self) -> str:
            return self.attributes["Ref"]

        @staticmethod
        def cloudformation_name_type() -> str:
            return ""

        @staticmethod
        def cloudformation_type() -> str:
            return kind

        @classmethod
        def has_cfn_attr(cls, attr: str) -> bool:
            return attr == "Arn"

        def get_cfn_attribute(self, attribute_name: str) -> str:
            return self.attributes[attribute_name]

        @classmethod
        def create_from_cloudformation_json(
            cls, resource_name: str, cloudformation_json: Properties, *_: object, **__: object
        ) -> "Made":
            return cls(create(resource_name, cloudformation_json.get("Properties", {})))

    return Made


# moto discovers models through `__subclasses__`, so these references must be kept alive.
MODELS = [_model(kind, create) for kind, create in TYPES.items()]


def _of_target_group(group: FakeTargetGroup, attribute: str) -> str:
    return {"TargetGroupFullName": group.arn.rsplit(":", 1)[1]}[attribute]


def _of_load_balancer(balancer: FakeLoadBalancer, attribute: str) -> str:
    if attribute == "LoadBalancerFullName":
        return balancer.arn.split(":loadbalancer/")[1]
    return _KNOWN(balancer, attribute)


def _cleaned(value: object, resources: parsing.ResourceMap) -> object:
    cleaned = _CLEAN(value, resources)
    if isinstance(value, dict) and isinstance(cleaned, dict):
        numbers = cleaned.keys() & {"DeleteAfterDays", "DesiredCount", "Threshold"}
        return cleaned | {name: int(cleaned[name]) for name in numbers}
    return [one for one in cleaned if one is not None] if isinstance(value, list) else cleaned


# Unlike moto, CloudFormation removes AWS::NoValue from lists and converts strings to numbers.
_CLEAN = parsing.clean_json
parsing.clean_json = _cleaned


def _ingress(name: str, resource: Properties, *arguments: str, **options: object) -> SecurityGroupIngress:
    rule = resource["Properties"]
    if "SourcePrefixListId" not in rule:
        return _INGRESS(name, resource, *arguments, **options)
    permission = {key: rule[key] for key in ("IpProtocol", "FromPort", "ToPort")}
    permission["PrefixListIds"] = [{"PrefixListId": rule["SourcePrefixListId"]}]
    boto3.client("ec2").authorize_security_group_ingress(GroupId=rule["GroupId"], IpPermissions=[permission])
    return SecurityGroupIngress(None, rule)


# moto's CloudFormation does not support a prefix list as the source of a rule.
_INGRESS = SecurityGroupIngress.create_from_cloudformation_json
SecurityGroupIngress.create_from_cloudformation_json = _ingress


def _bucket(name: str, resource: Properties, *arguments: str, **options: object) -> FakeBucket:
    bucket = _BUCKET(name, resource, *arguments, **options)
    if versioning := resource["Properties"].get("VersioningConfiguration"):
        boto3.client("s3").put_bucket_versioning(Bucket=name, VersioningConfiguration=versioning)
    return bucket


# moto's CloudFormation ignores a bucket's versioning.
_BUCKET = FakeBucket.create_from_cloudformation_json
FakeBucket.create_from_cloudformation_json = _bucket

# moto creates both resource types, but lacks these attributes.
FakeTargetGroup.get_cfn_attribute = _of_target_group
_KNOWN = FakeLoadBalancer.get_cfn_attribute
FakeLoadBalancer.get_cfn_attribute = _of_load_balancer


def _apply(change_set: ChangeSet) -> None:
    assert change_set.change_set_type == "CREATE"
    stack = change_set.stack
    stack.template_dict, stack.parameters = change_set.template_dict, change_set.parameters
    stack.resource_map = stack._create_resource_map()  # noqa: SLF001
    stack.output_map = stack._create_output_map()  # noqa: SLF001
    stack.create_resources()


# A stack that moto creates from a change set, as `aws cloudformation deploy` does, would have no outputs.
ChangeSet.apply = _apply


def _delete(resources: parsing.ResourceMap, resource: CloudFormationModel, definition: Properties) -> None:
    if definition.get("DeletionPolicy") != "RetainExceptOnCreate":
        _DELETE(resources, resource, definition)


# moto knows only the policy `Retain`.
_DELETE = parsing.ResourceMap._delete_resource  # noqa: SLF001
parsing.ResourceMap._delete_resource = _delete  # noqa: SLF001


def _protect(response: CloudFormationResponse) -> ActionResult:
    stack = response.cloudformation_backend.get_stack(response._get_param("StackName"))  # noqa: SLF001
    stack.enable_termination_protection = response._get_param("EnableTerminationProtection")  # noqa: SLF001
    return ActionResult({"StackId": stack.stack_id})


CloudFormationResponse.update_termination_protection = _protect


class _FastLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
    """Reads a template as moto does, but with libyaml."""


_FastLoader.add_multi_constructor("!", lambda loader, _, node: yaml_tag_constructor(loader, node.tag, node))
Stack.parse_template = staticmethod(lambda template: yaml.load(template, _FastLoader))  # noqa: S506

# moto fails to look up a resource by its logical ID if the stack has one whose condition is false.
Stack.stack_resources = property(lambda stack: [one for one in stack.resource_map.values() if one is not None])

# moto reports no physical ID for an access point.
AccessPoint.physical_resource_id = property(lambda point: point.access_point_id)
