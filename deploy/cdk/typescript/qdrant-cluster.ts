// A CDK construct that deploys cluster-full.yaml as a nested stack. ../python/qdrant_cluster.py is its twin.

import * as cdk from 'aws-cdk-lib';
import type * as acm from 'aws-cdk-lib/aws-certificatemanager';
import * as cloudwatch from 'aws-cdk-lib/aws-cloudwatch';
import * as ec2 from 'aws-cdk-lib/aws-ec2';
import type * as ecr from 'aws-cdk-lib/aws-ecr';
import * as ecs from 'aws-cdk-lib/aws-ecs';
import * as elbv2 from 'aws-cdk-lib/aws-elasticloadbalancingv2';
import * as iam from 'aws-cdk-lib/aws-iam';
import * as kms from 'aws-cdk-lib/aws-kms';
import type * as route53 from 'aws-cdk-lib/aws-route53';
import { Asset } from 'aws-cdk-lib/aws-s3-assets';
import * as secretsmanager from 'aws-cdk-lib/aws-secretsmanager';
import { CfnInclude } from 'aws-cdk-lib/cloudformation-include';
import { Construct } from 'constructs';

declare const __dirname: string;
declare function require(path: string): unknown;

/** The package's dist/ has the same layout as deploy/ in a checkout. */
const TEMPLATE = `${__dirname}/../../cluster-full.yaml`;
const VARIABLES = require('../../variables.json') as { names: string[]; sections: string[] };
/** An unlisted name of the form QDRANT_X may be valid, unless at most this many edits give a listed one. */
const MAX_TYPOS = 2;
/** The template requires a client range. No client has this address. */
const NO_CLIENTS = '255.255.255.255/32';
/** The nested stack's name, PARENT-LOGICALID-SUFFIX, becomes a DNS label of at most 63 characters. */
const MAX_NAME_LENGTH = 63 - '--'.length - 13;

export interface QdrantClusterProps {
  /** A VPC with DNS hostnames enabled. */
  readonly vpc: ec2.IVpc;
  /** The tasks' subnets: three, in three Availability Zones. Default: the private subnets. */
  readonly vpcSubnets?: ec2.SubnetSelection;
  /** Subnets for an internet-facing load balancer, in the tasks' zones. Only at creation. Default: internal. */
  readonly publicSubnets?: ec2.SubnetSelection;
  /** An address range that can reach the load balancer. Default: only what `connections` allows. */
  readonly clientCidr?: string;
  /** The repository that holds the image. */
  readonly repository: ecr.IRepository;
  /** The image's digest, `sha256:…`. */
  readonly imageDigest: string;
  /** The architecture that the image is built for. Default: X86_64. */
  readonly architecture?: 'X86_64' | 'ARM64';
  /** The DNS name that clients use. */
  readonly domainName: string;
  /** A certificate for `domainName`. Default: one is created and validated in `hostedZone`, which must be public. */
  readonly certificate?: acm.ICertificate;
  /** The zone that gets the record for `domainName`. Default: you create the record. */
  readonly hostedZone?: route53.IHostedZone;
  /** The number of tasks. Default: 6. */
  readonly tasks?: number;
  /** vCPUs x GB of memory per task. Default: 2x16. */
  readonly size?: string;
  /** A single-Region key for disks, store, secrets, logs and topic. Only at creation. Default: AWS's keys. */
  readonly kmsKey?: kms.IKey;
  /** The API key, as plain text. Default: one is generated. */
  readonly apiKey?: secretsmanager.ISecret;
  /** A second API key, during a rotation. */
  readonly altApiKey?: secretsmanager.ISecret;
  /** A read-only API key. */
  readonly readOnlyApiKey?: secretsmanager.ISecret;
  /** The password that encrypts the backups. */
  readonly backupPassword?: secretsmanager.ISecret;
  /** The previous backup password, during a password change. */
  readonly previousBackupPassword?: secretsmanager.ISecret;
  /** The backup password of another cluster to restore from. */
  readonly restorePassword?: secretsmanager.ISecret;
  /** The template's other parameters, such as `{ Store: 's3' }`. Values can be tokens. */
  readonly parameters?: Readonly<Record<string, string>>;
  /** Makes the template's resources constructs, which aspects and cdk-nag see. Changing this replaces nothing. */
  readonly includeResources?: boolean;
}

/** A self-managing Qdrant cluster on ECS Fargate. Renaming or moving it replaces the cluster with an empty one. */
export class QdrantCluster extends Construct implements ec2.IConnectable {
  /** The load balancer's security group. The default port is 443. */
  readonly connections: ec2.Connections;
  /** The HTTPS endpoint. */
  readonly url: string;
  /** The secret that holds the API key. */
  readonly apiKey: secretsmanager.ISecret;
  /** The nested stack's name, for commands that take a stack name. */
  readonly stackName: string;
  /** The ECS service, and through it the ECS cluster. */
  readonly service: ecs.IBaseService;
  /** The load balancer, with its `metrics`. */
  readonly loadBalancer: elbv2.IApplicationLoadBalancer;

  private readonly template: CfnInclude;
  private readonly resource: cdk.CfnStack;

  constructor(scope: Construct, id: string, props: QdrantClusterProps) {
    super(scope, id);
    // Only read, in an app that is never synthesized. Included in the real stack, the template would get references
    // to resources in its Conditions and Rules, which CloudFormation rejects.
    this.template = new CfnInclude(new cdk.Stack(new cdk.App({ autoSynth: false })), 'Template', {
      templateFile: TEMPLATE,
    });
    const subnets = props.vpc.selectSubnets(props.vpcSubnets);
    const parameters = this.parameters(props, subnets);
    this.resource = props.includeResources ? this.includedStack(parameters) : this.assetStack(parameters);
    // Tasks need the VPC's routes, NAT gateways and endpoints from before they start until after their final backup.
    this.resource.node.addDependency(props.vpc, subnets.internetConnectivityEstablished);
    if (props.kmsKey) this.allowServices(props.kmsKey);
    // Checked at synthesis, because an app can set a logical ID or a removal policy after this constructor.
    this.node.addValidation({ validate: () => [...this.nameErrors(), ...retentionErrors(props.backupPassword)] });

    this.url = this.output('Url');
    this.stackName = cdk.Fn.select(1, cdk.Fn.split('/', this.resource.ref));
    this.apiKey =
      props.apiKey ??
      secretsmanager.Secret.fromSecretAttributes(this, 'ApiKey', {
        secretCompleteArn: this.output('ApiKeySecret'),
        encryptionKey: props.kmsKey,
      });
    const group = ec2.SecurityGroup.fromSecurityGroupId(this, 'LoadBalancer', this.output('LoadBalancerSecurityGroup'));
    this.connections = new ec2.Connections({ securityGroups: [group], defaultPort: ec2.Port.tcp(443) });
    this.loadBalancer = elbv2.ApplicationLoadBalancer.fromApplicationLoadBalancerAttributes(this, 'Balancer', {
      loadBalancerArn: this.output('LoadBalancerArn'),
      loadBalancerDnsName: this.output('LoadBalancerDnsName'),
      loadBalancerCanonicalHostedZoneId: this.output('LoadBalancerZoneId'),
      securityGroupId: group.securityGroupId,
      vpc: props.vpc,
    });
    const serviceArn = cdk.Stack.of(this).formatArn({
      service: 'ecs',
      resource: 'service',
      resourceName: `${this.output('ClusterName')}/${this.output('ServiceName')}`,
    });
    this.service = ecs.BaseService.fromServiceArnWithCluster(this, 'Service', serviceArn);
  }

  /** Returns an output of the template, such as `BackupStore` or `AlarmTopic`. */
  output(name: string): string {
    try {
      this.template.getOutput(name);
    } catch {
      this.fail(`cluster-full.yaml has no output ${name}; see its Outputs section`);
    }
    return this.resource.getAtt(`Outputs.${name}`).toString();
  }

  /** Lets `grantee` read the API key. Changes only the grantee's policy, so the grantee can be in any stack. */
  grantReadApiKey(grantee: iam.IGrantable): iam.Grant {
    const grant = iam.Grant.addToPrincipal({
      grantee,
      actions: ['secretsmanager:DescribeSecret', 'secretsmanager:GetSecretValue'],
      resourceArns: [this.apiKey.secretArn],
    });
    if (!this.apiKey.encryptionKey) return grant;
    return grant.combine(
      iam.Grant.addToPrincipal({
        grantee,
        actions: ['kms:Decrypt'],
        resourceArns: [this.apiKey.encryptionKey.keyArn],
        conditions: { StringEquals: { 'kms:ViaService': `secretsmanager.${cdk.Stack.of(this).region}.amazonaws.com` } },
      }),
    );
  }

  /** A metric that the tasks send to CloudWatch (docs/metrics.md). Default: the maximum per minute. */
  metric(name: string, options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return metric(this.stackName, name, 'Maximum').with(options);
  }

  /** The number of tasks that the load balancer considers ready. */
  metricReadyTasks(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return metric('AWS/ApplicationELB', 'HealthyHostCount', 'Minimum', {
      LoadBalancer: cdk.Fn.select(1, cdk.Fn.split(':loadbalancer/', this.output('LoadBalancerArn'))),
      TargetGroup: this.output('LoadBalancerTargetGroup'),
    }).with(options);
  }

  /** The busiest task's CPU utilization, in percent. */
  metricCpuUtilization(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.serviceMetric('CPUUtilization').with(options);
  }

  /** The fullest task's memory utilization, in percent. */
  metricMemoryUtilization(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.serviceMetric('MemoryUtilization').with(options);
  }

  /** The available bytes on the fullest data disk. */
  metricFreeDisk(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.metric('kubelet_volume_stats_available_bytes', { statistic: 'Minimum' }).with(options);
  }

  /** The number of under-replicated shards. */
  metricUnderReplicatedShards(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.metric('entrypoint_shards_incomplete', options);
  }

  /** The number of shards with no Active replica on a reachable node. */
  metricUnavailableShards(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.metric('entrypoint_shards_unavailable', options);
  }

  /** The seconds since the start of the latest complete backup. */
  metricBackupAge(options: cloudwatch.MetricOptions = {}): cloudwatch.Metric {
    return this.metric('entrypoint_set_age_seconds', options);
  }

  private serviceMetric(name: string): cloudwatch.Metric {
    const dimensions = { ClusterName: this.output('ClusterName'), ServiceName: this.output('ServiceName') };
    return metric('AWS/ECS', name, 'Maximum', dimensions);
  }

  private assetStack(parameters: Record<string, string>): cdk.CfnStack {
    const templateUrl = new Asset(this, 'Template', { path: TEMPLATE }).httpUrl;
    const resource = new cdk.CfnStack(this, 'Resource', { templateUrl, parameters });
    if (!('PermissionsBoundary' in parameters)) new BoundaryRelay(this, 'Roles', resource);
    return resource;
  }

  private includedStack(parameters: Record<string, string>): cdk.CfnStack {
    // The logical ID must be the one that assetStack gets. Another one would replace the cluster.
    const { logicalId } = new cdk.CfnStack(this, 'Resource');
    this.node.tryRemoveChild('Resource');
    const nested = new cdk.NestedStack(this, 'Nested', { parameters });
    new CfnInclude(nested, 'Template', { templateFile: TEMPLATE });
    const resource = nested.nestedStackResource as cdk.CfnStack;
    resource.overrideLogicalId(logicalId);
    this.node.defaultChild = resource;
    return resource;
  }

  private parameters(props: QdrantClusterProps, subnets: ec2.SelectedSubnets): Record<string, string> {
    if (isKnown(props.imageDigest) && !/^sha256:[0-9a-f]{64}$/.test(props.imageDigest)) {
      this.fail(`the image digest is '${props.imageDigest}'; pass sha256: and 64 hex digits, not a tag or a URI`);
    }
    if (!props.certificate && !props.hostedZone) {
      this.fail('the load balancer has no certificate; pass one, or a public hosted zone to validate a new one in');
    }
    if (subnets.hasPublic && props.parameters?.['PublicAddresses'] !== 'ENABLED') {
      this.fail("the tasks' subnets are public; select private ones, or set the parameter PublicAddresses to ENABLED");
    }
    const [subnetA, subnetB, subnetC] = this.threeSubnets(subnets);
    const typed: Record<string, string | undefined> = {
      Image: props.repository.repositoryUriForDigest(props.imageDigest),
      Architecture: props.architecture,
      Tasks: props.tasks === undefined ? undefined : cdk.Tokenization.stringifyNumber(props.tasks),
      Size: props.size,
      Vpc: props.vpc.vpcId,
      SubnetA: subnetA,
      SubnetB: subnetB,
      SubnetC: subnetC,
      PublicSubnets: props.publicSubnets && this.balancerSubnets(props.vpc.selectSubnets(props.publicSubnets), subnets),
      ClientCidr: props.clientCidr ?? NO_CLIENTS,
      DomainName: props.domainName,
      CertificateArn: props.certificate?.certificateArn,
      HostedZoneId: props.hostedZone?.hostedZoneId,
      KmsKeyArn: props.kmsKey && this.keyArn(props.kmsKey),
      ApiKeySecretArn: this.secretArn(props.apiKey),
      AltApiKeySecretArn: this.secretArn(props.altApiKey),
      ReadOnlyKeySecretArn: this.secretArn(props.readOnlyApiKey),
      BackupPasswordSecretArn: this.secretArn(props.backupPassword),
      PreviousBackupPasswordSecretArn: this.secretArn(props.previousBackupPassword),
      RestorePasswordSecretArn: this.secretArn(props.restorePassword),
    };
    // The tasks read these two secrets themselves. CloudFormation copies the others, whatever their key.
    for (const secret of [props.readOnlyApiKey, props.backupPassword]) {
      if (secret?.encryptionKey && secret.encryptionKey.keyArn !== typed['KmsKeyArn']) {
        this.fail(`tasks cannot decrypt the secret ${secret.node.path}; use the cluster's KMS key or the default one`);
      }
    }
    for (const name of Object.keys(props.parameters ?? {})) {
      if (name in typed) this.fail(`the parameter ${name} has a property of its own; set that instead`);
    }
    const parameters: Record<string, string> = {};
    for (const [name, value] of Object.entries({ ...typed, ...props.parameters })) {
      if (value === undefined) continue;
      this.checkParameter(name, value);
      parameters[name] = value;
    }
    // The names are known even if a value is a token.
    for (const [, name] of (parameters['Variables'] ?? '').matchAll(/(?:^| )(\w+)=/g)) {
      const meant = correction(name);
      if (meant) this.fail(`the parameter Variables sets ${name}, which does not exist; did you mean ${meant}?`);
    }
    return parameters;
  }

  /** Applies the template's own constraints now. CloudFormation applies them only once the VPC exists. */
  private checkParameter(name: string, value: string): void {
    let parameter: cdk.CfnParameter;
    try {
      parameter = this.template.getParameter(name);
    } catch {
      this.fail(`cluster-full.yaml has no parameter ${name}; see its Parameters section`);
    }
    if (!isKnown(value)) return;
    const { allowedValues, allowedPattern, minValue: low, maxValue: high } = parameter;
    const invalid = `the parameter ${name} is '${value}'; it`;
    if (allowedValues && !allowedValues.map(String).includes(value)) {
      this.fail(`${invalid} must be one of ${allowedValues.join(', ')}`);
    }
    if (allowedPattern && !new RegExp(`^(?:${allowedPattern})$`).test(value)) {
      this.fail(`${invalid} ${parameter.constraintDescription ?? `must match ${allowedPattern}`}`);
    }
    if (low !== undefined && high !== undefined && !(/^[0-9]+$/.test(value) && low <= +value && +value <= high)) {
      this.fail(`${invalid} must be a whole number from ${low} to ${high}`);
    }
  }

  private threeSubnets(selected: ec2.SelectedSubnets): string[] {
    // The CDK synthesizes again after it has looked the VPC up.
    if (selected.isPendingLookup) return ['subnet-0', 'subnet-1', 'subnet-2'];
    const [count, zones] = [selected.subnetIds.length, new Set(selected.availabilityZones).size];
    if (count !== 3 || zones !== 3) {
      this.fail(
        `the selection has ${count} subnets in ${zones} zones; select three in three zones ` +
          '(a new VPC has only two zones unless you list them, or its stack has an account and a region)',
      );
    }
    return selected.subnetIds;
  }

  private balancerSubnets(selected: ec2.SelectedSubnets, tasks: ec2.SelectedSubnets): string {
    const ids = this.threeSubnets(selected);
    const zones = selected.availabilityZones;
    if (zones.every(isKnown) && tasks.availabilityZones.some((zone) => isKnown(zone) && !zones.includes(zone))) {
      this.fail(`the public subnets are in ${zones.join(', ')}; select them in the tasks' zones`);
    }
    return ids.join(',');
  }

  private secretArn(secret?: secretsmanager.ISecret): string | undefined {
    if (secret && !secret.secretFullArn) {
      this.fail(`the secret ${secret.node.path} has no complete ARN; import it by its complete ARN, not by name`);
    }
    return secret?.secretFullArn;
  }

  private keyArn(key: kms.IKey): string {
    const resource = key.node.defaultChild;
    const multiRegion = resource instanceof kms.CfnKey && resource.multiRegion === true;
    if (multiRegion || resource instanceof kms.CfnAlias || /:alias\/|:key\/mrk-/.test(key.keyArn)) {
      this.fail(`the KMS key ${key.node.path} is an alias or multi-Region; Fargate needs a single-Region key itself`);
    }
    return key.keyArn;
  }

  /** As key-policy.json, but for the account: the key must exist before the nested stack has a name. */
  private allowServices(key: kms.IKey): void {
    const { account, partition, region, stackName } = cdk.Stack.of(this);
    const allow = (service: string, actions: string[], conditions?: iam.Conditions): boolean => {
      const principals = [new iam.ServicePrincipal(service)];
      const statement = new iam.PolicyStatement({ principals, actions, resources: ['*'], conditions });
      return key.addToResourcePolicy(statement).statementAdded;
    };
    const ownClusters = { StringEquals: { 'kms:EncryptionContext:aws:ecs:clusterAccount': account } };
    const added = [
      allow('fargate.amazonaws.com', ['kms:GenerateDataKeyWithoutPlaintext'], ownClusters),
      allow('fargate.amazonaws.com', ['kms:CreateGrant'], {
        ...ownClusters,
        'ForAllValues:StringEquals': { 'kms:GrantOperations': ['Decrypt'] },
      }),
      allow(
        `logs.${region}.amazonaws.com`,
        ['kms:Decrypt', 'kms:Describe*', 'kms:Encrypt', 'kms:GenerateDataKey*', 'kms:ReEncrypt*'],
        { ArnLike: { 'kms:EncryptionContext:aws:logs:arn': `arn:${partition}:logs:${region}:${account}:log-group:*` } },
      ),
      allow('cloudwatch.amazonaws.com', ['kms:Decrypt', 'kms:GenerateDataKey*']),
      allow('events.amazonaws.com', ['kms:Decrypt', 'kms:GenerateDataKey*']),
    ];
    if (!added.every(Boolean)) {
      cdk.Annotations.of(this).addWarningV2(
        'qdrant:importedKey',
        `The KMS key is imported; give it the policy in key-policy.json, with ${stackName}-* for STACK`,
      );
    }
  }

  private nameErrors(): string[] {
    const stack = cdk.Stack.of(this);
    if (stack.nested) return ['the name of a stack nested twice is too long for DNS; use a top-level stack'];
    const logicalId: string = stack.resolve(this.resource.logicalId);
    const excess = stack.stackName.length + logicalId.length - MAX_NAME_LENGTH;
    if (excess <= 0) return [];
    const name = `${stack.stackName}-${logicalId}`;
    return [`${name} is too long for DNS; shorten the stack name or the construct ID by ${excess}`];
  }

  private fail(message: string): never {
    throw new Error(`${this.node.path}: ${message}`);
  }
}

/**
 * Stands for the template's roles, and is never synthesized.
 *
 * The CDK applies every kind of permissions boundary with an aspect that visits roles. This one passes it on.
 */
class BoundaryRelay extends iam.CfnRole {
  private readonly target: cdk.CfnStack;

  constructor(scope: Construct, id: string, target: cdk.CfnStack) {
    super(scope, id, { assumeRolePolicyDocument: { Statement: [] } });
    this.target = target;
  }

  override addPropertyOverride(propertyPath: string, value: unknown): void {
    super.addPropertyOverride(propertyPath, value);
    if (propertyPath === 'PermissionsBoundary') {
      this.target.addPropertyOverride('Parameters.PermissionsBoundary', value);
    }
  }

  protected override shouldSynthesize(): boolean {
    return false;
  }
}

function metric(
  namespace: string,
  metricName: string,
  statistic: string,
  dimensionsMap?: Record<string, string>,
): cloudwatch.Metric {
  return new cloudwatch.Metric({ namespace, metricName, statistic, dimensionsMap, period: cdk.Duration.minutes(1) });
}

/** The nearest valid name, if a variable is misspelled. Tasks would refuse to start, or Qdrant would ignore it. */
function correction(name: string): string | undefined {
  const { names, sections } = VARIABLES;
  // Qdrant ignores the case of its settings.
  const spelled = name.startsWith('QDRANT__') ? name.toUpperCase() : name;
  if (names.includes(spelled) || sections.some((section) => spelled.startsWith(section))) return undefined;
  const letters = name.toUpperCase().replaceAll('_', '');
  const distances = names.map((one) => editDistance(letters, one.replaceAll('_', '')));
  const edits = Math.min(...distances);
  return /^(ENTRYPOINT_|QDRANT__)/.test(name) || edits <= MAX_TYPOS ? names[distances.indexOf(edits)] : undefined;
}

function editDistance(one: string, other: string): number {
  let row = Array.from({ length: other.length + 1 }, (_, index) => index);
  for (const letter of one) {
    const above = row;
    row = [above[0] + 1];
    for (const [index, wanted] of [...other].entries()) {
      row.push(Math.min(row[index] + 1, above[index + 1] + 1, above[index] + Number(letter !== wanted)));
    }
  }
  return row[other.length];
}

/** False for a token, and for the placeholders that the CDK returns before it has done a lookup. */
function isKnown(value: string): boolean {
  return !cdk.Token.isUnresolved(value) && value !== 'DUMMY' && !value.includes('dummy-value-for-');
}

/** The store outlives the stack, and is useless without its password. */
function retentionErrors(password?: secretsmanager.ISecret): string[] {
  const resource = password?.node.defaultChild;
  if (!(resource instanceof secretsmanager.CfnSecret)) return [];
  if ((resource.cfnOptions.deletionPolicy ?? cdk.CfnDeletionPolicy.DELETE) !== cdk.CfnDeletionPolicy.DELETE) return [];
  return ['the backups outlive the stack, but their password would not; set its removal policy to RETAIN'];
}
