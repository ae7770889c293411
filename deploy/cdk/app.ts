// Deploys deploy/cluster.yaml as a CDK stack with its own VPC.
//
// cdk deploy --app "npx ts-node app.ts" --context image=…@sha256:… --context certificate=arn:…

import * as path from 'node:path';
import * as cdk from 'aws-cdk-lib';
import * as ec2 from 'aws-cdk-lib/aws-ec2';
import { CfnInclude } from 'aws-cdk-lib/cloudformation-include';

/** A VPC with private subnets in three Availability Zones, and the cluster in them. */
class Search extends cdk.Stack {
  constructor(app: cdk.App) {
    super(app, 'search');
    const availabilityZones = [0, 1, 2].map((number) => cdk.Fn.select(number, cdk.Fn.getAzs()));
    const vpc = new ec2.Vpc(this, 'Vpc', { availabilityZones, natGateways: 3 });
    // Without this endpoint, the NAT gateways bill every image pull and, with Store=s3, every backup.
    vpc.addGatewayEndpoint('S3', { service: ec2.GatewayVpcEndpointAwsService.S3 });
    const [first, second, third] = vpc.privateSubnets;
    const qdrant = new CfnInclude(this, 'Qdrant', {
      templateFile: path.join(__dirname, '..', 'cluster.yaml'),
      parameters: {
        Image: app.node.getContext('image'),
        CertificateArn: app.node.getContext('certificate'),
        Vpc: vpc.vpcId,
        SubnetA: first.subnetId,
        SubnetB: second.subnetId,
        SubnetC: third.subnetId,
        ClientCidr: vpc.vpcCidrBlock,
      },
    });
    // Tasks need outbound access from before they start until after they stop.
    qdrant.getResource('Service').node.addDependency(vpc.internetConnectivityEstablished);
  }
}

new Search(new cdk.App());
