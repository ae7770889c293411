"""Deploys deploy/cluster.yaml as a CDK stack with its own VPC.

cdk deploy --app "python3 app.py" --context image=…@sha256:… --context certificate=arn:…
"""

from pathlib import Path

import aws_cdk as cdk
from aws_cdk import aws_ec2 as ec2
from aws_cdk.cloudformation_include import CfnInclude

TEMPLATE = Path(__file__).resolve().parent.parent / "cluster.yaml"


class Search(cdk.Stack):
    """A VPC with private subnets in three Availability Zones, and the cluster in them."""

    def __init__(self, app: cdk.App) -> None:
        super().__init__(app, "search")
        zones = [cdk.Fn.select(number, cdk.Fn.get_azs()) for number in range(3)]
        vpc = ec2.Vpc(self, "Vpc", availability_zones=zones, nat_gateways=3)
        # Without this endpoint, the NAT gateways bill every image pull and, with Store=s3, every backup.
        vpc.add_gateway_endpoint("S3", service=ec2.GatewayVpcEndpointAwsService.S3)
        first, second, third = vpc.private_subnets
        self.qdrant = CfnInclude(
            self,
            "Qdrant",
            template_file=str(TEMPLATE),
            parameters={
                "Image": app.node.get_context("image"),
                "CertificateArn": app.node.get_context("certificate"),
                "Vpc": vpc.vpc_id,
                "SubnetA": first.subnet_id,
                "SubnetB": second.subnet_id,
                "SubnetC": third.subnet_id,
                "ClientCidr": vpc.vpc_cidr_block,
            },
        )
        # Tasks need outbound access from before they start until after they stop.
        self.qdrant.get_resource("Service").node.add_dependency(vpc.internet_connectivity_established)


APP = cdk.App()
Search(APP)
APP.synth()
