// Synthesizes the example and other valid uses, and prints the error of each invalid one as JSON. Twin of cases.py.

import * as cdk from 'aws-cdk-lib';
import * as acm from 'aws-cdk-lib/aws-certificatemanager';
import * as cloudwatch from 'aws-cdk-lib/aws-cloudwatch';
import * as ec2 from 'aws-cdk-lib/aws-ec2';
import * as ecr from 'aws-cdk-lib/aws-ecr';
import * as iam from 'aws-cdk-lib/aws-iam';
import * as kms from 'aws-cdk-lib/aws-kms';
import * as route53 from 'aws-cdk-lib/aws-route53';
import { Secret } from 'aws-cdk-lib/aws-secretsmanager';
import { Construct } from 'constructs';
// In this process, because the CDK's validation takes ten seconds to load.
import '../typescript/app';
import { QdrantCluster, type QdrantClusterProps } from '../typescript/qdrant-cluster';

declare const console: { log(line: string): void };

const env = { account: '111122223333', region: 'eu-central-1' };
const keyPrefix = 'arn:aws:kms:eu-central-1:111122223333:key/';
const keyId = '00000000-0000-0000-0000-000000000000';
const policyPrefix = 'arn:aws:iam::111122223333:policy/';

/** An imported VPC with one subnet in each of these zones, given by their letters. */
function vpcIn(stack: Construct, zones: string, id = 'Vpc'): ec2.IVpc {
  return ec2.Vpc.fromVpcAttributes(stack, id, {
    vpcId: 'vpc-0123456789abcdef0',
    availabilityZones: [...zones].map((zone) => `eu-central-1${zone}`),
    privateSubnetIds: [...zones].map((_, index) => `subnet-0123456789abcdef${index}`),
    privateSubnetRouteTableIds: [...zones].map(() => 'rtb-0123456789abcdef0'),
  });
}

function cluster(stack: Construct, props: Partial<QdrantClusterProps> = {}): QdrantCluster {
  return new QdrantCluster(stack, 'Cluster', {
    vpc: props.vpc ?? vpcIn(stack, 'abc'),
    repository: ecr.Repository.fromRepositoryName(stack, 'ImportedRepository', 'qdrant-ecs'),
    imageDigest: `sha256:${'0'.repeat(64)}`,
    domainName: 'qdrant.example.com',
    hostedZone: route53.HostedZone.fromHostedZoneId(stack, 'ImportedZone', 'Z0000000000000'),
    ...props,
  });
}

function withVariables(stack: Construct, ...variables: string[]): QdrantCluster {
  return cluster(stack, { parameters: { Variables: variables.join(' ') } });
}

function newVpc(stack: cdk.Stack): ec2.Vpc {
  const availabilityZones = [0, 1, 2].map((index) => cdk.Fn.select(index, cdk.Fn.getAzs()));
  return new ec2.Vpc(stack, 'Vpc', { availabilityZones, restrictDefaultSecurityGroup: false });
}

function everyProperty(stack: cdk.Stack): void {
  const vpc = newVpc(stack);
  const hostedZone = new route53.PublicHostedZone(stack, 'Zone', { zoneName: 'example.com' });
  const kmsKey = new kms.Key(stack, 'Key');
  const secret = (id: string) =>
    new Secret(stack, id, { encryptionKey: kmsKey, removalPolicy: cdk.RemovalPolicy.RETAIN });
  cluster(stack, {
    vpc,
    vpcSubnets: { subnetGroupName: 'Private' },
    publicSubnets: { subnetType: ec2.SubnetType.PUBLIC },
    clientCidr: vpc.vpcCidrBlock,
    repository: new ecr.Repository(stack, 'Repository'),
    imageDigest: new cdk.CfnParameter(stack, 'Digest').valueAsString,
    architecture: 'ARM64',
    certificate: new acm.Certificate(stack, 'Certificate', {
      domainName: 'qdrant.example.com',
      validation: acm.CertificateValidation.fromDns(hostedZone),
    }),
    hostedZone,
    tasks: 3,
    size: '1x8',
    kmsKey,
    apiKey: secret('Api'),
    altApiKey: secret('Alt'),
    readOnlyApiKey: secret('ReadOnly'),
    backupPassword: secret('Password'),
    previousBackupPassword: secret('Previous'),
    restorePassword: secret('Restore'),
    parameters: { Store: 's3', Disk: '200', LogDays: '7' },
  });
  // Added after the cluster, which must still wait for it.
  vpc.addGatewayEndpoint('S3', { service: ec2.GatewayVpcEndpointAwsService.S3 });
}

function clientInAnotherStack(stack: cdk.Stack, other: cdk.Stack): void {
  const qdrant = cluster(stack, { kmsKey: new kms.Key(stack, 'Key') });
  const group = new ec2.SecurityGroup(other, 'Group', { vpc: vpcIn(other, 'abc'), allowAllOutbound: false });
  group.connections.allowToDefaultPort(qdrant);
  const assumedBy = new iam.ServicePrincipal('ecs-tasks.amazonaws.com');
  qdrant.grantReadApiKey(new iam.Role(other, 'Role', { assumedBy }));
}

function pendingLookups(stack: cdk.Stack): void {
  cluster(stack, {
    vpc: ec2.Vpc.fromLookup(stack, 'Vpc', { vpcName: 'main' }),
    publicSubnets: { subnetType: ec2.SubnetType.PUBLIC },
    hostedZone: route53.HostedZone.fromLookup(stack, 'Zone', { domainName: 'example.com' }),
    imageDigest: 'dummy-value-for-/qdrant/digest',
  });
}

function members(stack: cdk.Stack): void {
  const qdrant = withVariables(
    stack,
    'ENTRYPOINT_BACKUP_VERIFY=4m',
    'ENTRYPOINT_BACKUP_KEEP_DAILY=7',
    'QDRANT__log_level=INFO',
    'QDRANT__AUDIT__ENABLED=true',
    'QDRANT_FRESH_READS=true',
    'QDRANT_NUM_CPUS=2',
  );
  const metrics = {
    ReadyTasks: qdrant.metricReadyTasks(),
    Cpu: qdrant.metricCpuUtilization(),
    Memory: qdrant.metricMemoryUtilization(),
    FreeDisk: qdrant.metricFreeDisk(),
    UnderReplicated: qdrant.metricUnderReplicatedShards(),
    Unavailable: qdrant.metricUnavailableShards(),
    BackupAge: qdrant.metricBackupAge(),
    Canary: qdrant.metric('entrypoint_canary_duration_seconds'),
    Requests: qdrant.loadBalancer.metrics.requestCount({ period: cdk.Duration.minutes(1) }),
    Changed: qdrant.metricFreeDisk({ statistic: 'Average', period: cdk.Duration.hours(1) }),
  };
  for (const [name, metric] of Object.entries(metrics)) {
    new cloudwatch.Alarm(stack, name, { metric, threshold: 1, evaluationPeriods: 1 }).node.addDependency(qdrant);
  }
  new cdk.CfnOutput(stack, 'ServiceArn', { value: qdrant.service.serviceArn });
  new cdk.CfnOutput(stack, 'ServiceName', { value: qdrant.service.serviceName });
  new cdk.CfnOutput(stack, 'ClusterName', { value: qdrant.service.cluster.clusterName });
  new cdk.CfnOutput(stack, 'DnsName', { value: qdrant.loadBalancer.loadBalancerDnsName });
}

function boundaries(app: cdk.App): void {
  const permissionsBoundary = cdk.PermissionsBoundary.fromName('${Qualifier}');
  const stack = new cdk.Stack(app, 'boundary', { env, permissionsBoundary });
  cluster(stack);
  cluster(new Construct(stack, 'Own'), { parameters: { PermissionsBoundary: `${policyPrefix}own` } });
  iam.PermissionsBoundary.of(cluster(new Construct(stack, 'Cleared'))).clear();
  const applied = new Construct(stack, 'Applied');
  cluster(applied);
  const policy = iam.ManagedPolicy.fromManagedPolicyArn(stack, 'Policy', `${policyPrefix}applied`);
  iam.PermissionsBoundary.of(applied).apply(policy);
}

/** The same app, with the boundary as a context key and a tag. */
function switched(name: string, includeResources: boolean): void {
  const context = { '@aws-cdk/core:permissionsBoundary': { arn: `${policyPrefix}context` } };
  const app = new cdk.App({ outdir: `out/${name}`, context });
  cdk.Tags.of(app).add('team', 'search');
  const stack = new cdk.Stack(app, name, { stackName: 'search', env });
  const vpc = newVpc(stack);
  const qdrant = cluster(new Construct(stack, 'Deep'), { vpc, includeResources });
  qdrant.connections.allowDefaultPortFrom(ec2.Peer.ipv4('10.0.0.0/8'));
  const client = new cdk.Stack(app, `${name}-client`, { env });
  qdrant.grantReadApiKey(new iam.Role(client, 'Role', { assumedBy: new iam.AccountRootPrincipal() }));
  app.synth();
}

const invalid: Record<string, (stack: cdk.Stack) => unknown> = {
  tag: (stack) => cluster(stack, { imageDigest: 'v1' }),
  'two zones': (stack) => cluster(stack, { vpc: new ec2.Vpc(stack, 'Vpc') }),
  'one zone twice': (stack) => cluster(stack, { vpc: vpcIn(stack, 'aab') }),
  'four zones': (stack) => cluster(stack, { vpc: vpcIn(stack, 'abcd') }),
  'balancer elsewhere': (stack) =>
    cluster(stack, { publicSubnets: { subnets: vpcIn(stack, 'abd', 'Other').privateSubnets } }),
  'public tasks': (stack) =>
    cluster(stack, { vpc: new ec2.Vpc(stack, 'Vpc'), vpcSubnets: { subnetType: ec2.SubnetType.PUBLIC } }),
  'no certificate': (stack) => cluster(stack, { hostedZone: undefined }),
  'four tasks': (stack) => cluster(stack, { tasks: 4 }),
  'domain as URL': (stack) => cluster(stack, { domainName: 'https://qdrant.example.com' }),
  'large disk': (stack) => cluster(stack, { parameters: { Disk: '201' } }),
  'unknown parameter': (stack) => cluster(stack, { parameters: { Disks: '50' } }),
  'typed parameter': (stack) => cluster(stack, { parameters: { KmsKeyArn: `${keyPrefix}${keyId}` } }),
  'misspelled variable': (stack) => withVariables(stack, 'QDRANT__LOG_LEVEL=INFO ENTRYPOINT_BACKUP_VERFY=4m'),
  'misspelled setting': (stack) => withVariables(stack, 'QDRANT__STORAGE__MAX_COLLECTION=9'),
  'setting without separators': (stack) => withVariables(stack, 'QDRANT_LOG_LEVEL=INFO'),
  'misspelled variable with a token': (stack) => withVariables(stack, `ENTRYPOINT_ZOEN=${stack.region}`),
  'unknown output': (stack) => cluster(stack).output('Uri'),
  'secret by name': (stack) => cluster(stack, { apiKey: Secret.fromSecretNameV2(stack, 'Secret', 'key') }),
  'secret with another key': (stack) =>
    cluster(stack, { readOnlyApiKey: new Secret(stack, 'Secret', { encryptionKey: new kms.Key(stack, 'Key') }) }),
  'password not retained': (stack) => cluster(stack, { backupPassword: new Secret(stack, 'Secret') }),
  'key alias': (stack) => cluster(stack, { kmsKey: new kms.Key(stack, 'Key').addAlias('qdrant') }),
  'multi-Region key': (stack) => cluster(stack, { kmsKey: new kms.Key(stack, 'Key', { multiRegion: true }) }),
  'imported multi-Region key': (stack) =>
    cluster(stack, { kmsKey: kms.Key.fromKeyArn(stack, 'Key', `${keyPrefix}mrk-0`) }),
  'long name': (stack) => cluster(new cdk.Stack(cdk.Stage.of(stack), 'long', { stackName: 'x'.repeat(34) })),
  'nested twice': (stack) => cluster(new cdk.NestedStack(stack, 'Inner')),
};

const errors: Record<string, string> = {};
for (const [name, define] of Object.entries(invalid)) {
  const app = new cdk.App({ outdir: 'out/invalid', autoSynth: false });
  try {
    define(new cdk.Stack(app, 'search'));
    app.synth();
  } catch (error) {
    errors[name] = (error as Error).message;
  }
}
console.log(JSON.stringify(errors));

const app = new cdk.App({ outdir: 'out/cases' });
everyProperty(new cdk.Stack(app, 'every-property'));
clientInAnotherStack(new cdk.Stack(app, 'server'), new cdk.Stack(app, 'client'));
pendingLookups(new cdk.Stack(app, 'pending-lookups', { env }));
const imported = new cdk.Stack(app, 'imported-key', { env, stackName: 'x'.repeat(33) });
cluster(imported, { kmsKey: kms.Key.fromKeyArn(imported, 'Key', `${keyPrefix}${keyId}`) });
members(new cdk.Stack(app, 'members'));
boundaries(app);
app.synth();

switched('asset', false);
switched('included', true);
