"""An example app: a VPC, the cluster, and a host to reach it from. Its settings are in cdk.json."""

import aws_cdk as cdk
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_ecr as ecr
from aws_cdk import aws_route53 as route53
from qdrant_cluster import QdrantCluster

app = cdk.App()
stack = cdk.Stack(app, "qdrant")

vpc = ec2.Vpc(
    stack,
    "Vpc",
    availability_zones=[cdk.Fn.select(index, cdk.Fn.get_azs()) for index in range(3)],
    # Without this endpoint, the NAT gateways bill every image pull and, with Store=s3, every backup.
    gateway_endpoints={"S3": ec2.GatewayVpcEndpointOptions(service=ec2.GatewayVpcEndpointAwsService.S3)},
    # Restricting it takes a custom resource, and nothing here uses that group.
    restrict_default_security_group=False,
)

cluster = QdrantCluster(
    stack,
    "Cluster",
    vpc=vpc,
    repository=ecr.Repository.from_repository_name(stack, "Repository", app.node.get_context("repository")),
    image_digest=app.node.get_context("imageDigest"),
    architecture=app.node.get_context("architecture"),
    domain_name=app.node.get_context("domainName"),
    hosted_zone=route53.HostedZone.from_hosted_zone_id(stack, "Zone", app.node.get_context("hostedZoneId")),
    tasks=int(app.node.get_context("tasks")),
    size=app.node.get_context("size"),
    parameters={"AlarmEmail": app.node.get_context("alarmEmail")},
)

# Stands for your application. Session Manager opens a shell on it.
client = ec2.BastionHostLinux(stack, "Client", vpc=vpc, machine_image=ec2.MachineImage.latest_amazon_linux2023())
cluster.connections.allow_default_port_from(client)
cluster.grant_read_api_key(client)

cdk.CfnOutput(stack, "Url", value=cluster.url)
cdk.CfnOutput(stack, "ApiKeySecret", value=cluster.api_key.secret_arn)
cdk.CfnOutput(stack, "ClusterStack", value=cluster.stack_name)
cdk.CfnOutput(stack, "ClientInstance", value=client.instance_id)

app.synth()
