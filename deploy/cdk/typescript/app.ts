// An example app: a VPC, the cluster, and a host to reach it from. Its settings are in cdk.json.

import * as cdk from 'aws-cdk-lib';
import * as ec2 from 'aws-cdk-lib/aws-ec2';
import * as ecr from 'aws-cdk-lib/aws-ecr';
import * as route53 from 'aws-cdk-lib/aws-route53';
import { QdrantCluster } from './qdrant-cluster';

const app = new cdk.App();
const stack = new cdk.Stack(app, 'qdrant');

const vpc = new ec2.Vpc(stack, 'Vpc', {
  availabilityZones: [0, 1, 2].map((index) => cdk.Fn.select(index, cdk.Fn.getAzs())),
  // Without this endpoint, the NAT gateways bill every image pull and, with Store=s3, every backup.
  gatewayEndpoints: { S3: { service: ec2.GatewayVpcEndpointAwsService.S3 } },
  // Restricting it takes a custom resource, and nothing here uses that group.
  restrictDefaultSecurityGroup: false,
});

const cluster = new QdrantCluster(stack, 'Cluster', {
  vpc,
  repository: ecr.Repository.fromRepositoryName(stack, 'Repository', app.node.getContext('repository')),
  imageDigest: app.node.getContext('imageDigest'),
  architecture: app.node.getContext('architecture'),
  domainName: app.node.getContext('domainName'),
  hostedZone: route53.HostedZone.fromHostedZoneId(stack, 'Zone', app.node.getContext('hostedZoneId')),
  tasks: Number(app.node.getContext('tasks')),
  size: app.node.getContext('size'),
  parameters: { AlarmEmail: app.node.getContext('alarmEmail') },
});

// Stands for your application. Session Manager opens a shell on it.
const client = new ec2.BastionHostLinux(stack, 'Client', {
  vpc,
  machineImage: ec2.MachineImage.latestAmazonLinux2023(),
});
cluster.connections.allowDefaultPortFrom(client);
cluster.grantReadApiKey(client);

new cdk.CfnOutput(stack, 'Url', { value: cluster.url });
new cdk.CfnOutput(stack, 'ApiKeySecret', { value: cluster.apiKey.secretArn });
new cdk.CfnOutput(stack, 'ClusterStack', { value: cluster.stackName });
new cdk.CfnOutput(stack, 'ClientInstance', { value: client.instanceId });

app.synth();
