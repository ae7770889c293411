"""Adds the CloudFormation resource types that moto does not implement.

moto does implement the underlying services, so each resource is created through its service's API. That makes the
stack complete, and botocore rejects any property that the service does not know.
"""

import json
import re
from collections.abc import Callable
from typing import Any

import boto3
from moto.cloudformation import parsing
from moto.core.common_models import CloudFormationModel
from moto.ec2.models.security_groups import SecurityGroupIngress
from moto.elbv2.models import FakeLoadBalancer, FakeTargetGroup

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


TYPES: dict[str, Callable[[str, Properties], Attributes]] = {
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
        return cleaned | {name: int(cleaned[name]) for name in ("DesiredCount", "Threshold") if name in cleaned}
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

# moto creates both resource types, but lacks these attributes.
FakeTargetGroup.get_cfn_attribute = _of_target_group
_KNOWN = FakeLoadBalancer.get_cfn_attribute
FakeLoadBalancer.get_cfn_attribute = _of_load_balancer
