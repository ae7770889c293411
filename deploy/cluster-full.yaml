# After a change, run deploy/build.py: it builds single.yaml from parts of this file.
AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  Self-managing Qdrant cluster on ECS Fargate.
  See deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: Tasks}
        Parameters: [Image, Architecture, State, Tasks, Size, Disk, VolumeSize, Variables]
      - Label: {default: Network}
        Parameters: [Vpc, SubnetA, SubnetB, SubnetC, PublicAddresses, DirectSecurityGroup, NamespaceId, NamespaceName]
      - Label: {default: Load balancer}
        Parameters: [CertificateArn, DomainName, HostedZoneId, ClientCidr, ClientPrefixList, PublicSubnets, WebAclArn, Grpc, Tls, IdleTimeout, AccessLogBucket, DeletionProtection]
      - Label: {default: Backups}
        Parameters: [Store, BackupInterval, ProtectedCopyDays, FileSystemId, BucketName, ReplicaRegion, ReplicaBucket]
      - Label: {default: Operations}
        Parameters: [GracePeriod, Shell, LogDays, AlarmEmail, AlarmTopicArn]
      - Label: {default: Restore from another stack}
        Parameters: [RestoreBucket, RestoreFileSystemId, RestorePasswordSecretArn]
      - Label: {default: Secrets and keys}
        Parameters: [ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn, PreviousBackupPasswordSecretArn, KmsKeyArn, PermissionsBoundary]

Parameters:
  # Tasks

  Image:
    Type: String
    Description: Private ECR image, by digest. Format ACCOUNT.dkr.ecr.REGION.amazonaws.com/NAME@sha256:DIGEST.
    AllowedPattern: '[0-9]{12}\.dkr\.ecr\.[a-z0-9-]+\.amazonaws\.com/[a-z0-9._/-]+@sha256:[0-9a-f]{64}'
    ConstraintDescription: must be a private ECR image with a sha256 digest
  Architecture:
    Type: String
    Description: CPU architecture. The image must be built for it.
    Default: X86_64
    AllowedValues: [X86_64, ARM64]
  State:
    Type: String
    Description: Run or stop the cluster. Stopping makes a final backup, and running again restores it.
    Default: running
    AllowedValues: [running, stopped]
  Tasks:
    Type: String
    Description: Number of tasks. Multiples of three best survive the loss of an Availability Zone.
    Default: '6'
    AllowedValues: ['3', '5', '6', '7', '9', '12', '15', '18', '21', '24', '27', '30']
  Size:
    Type: String
    Description: vCPUs x GB of memory per task. Each shard has three replicas.
    Default: 2x16
    AllowedValues: [1x8, 2x8, 2x16, 4x30, 8x60, 16x120]
  Disk:
    Type: Number
    Description: GiB of disk per task. Must hold its replicas, plus as much again for repairs and backup tests.
    Default: 50
    MinValue: 21
    MaxValue: 200
  VolumeSize:
    Type: Number
    Description: GiB of an EBS volume per task, which holds the replicas instead of Disk. 0 for none.
    Default: 0
    MinValue: 0
    MaxValue: 16384
  Variables:
    Type: String
    Description: Extra environment variables, not for secrets. QDRANT_ and ENTRYPOINT_ variables as NAME=VALUE, separated by spaces.
    Default: ''
    AllowedPattern: '|(QDRANT_|ENTRYPOINT_)\w+=\S+( (QDRANT_|ENTRYPOINT_)\w+=\S+)*'

  # Network

  Vpc:
    Type: AWS::EC2::VPC::Id
    Description: VPC ID. DNS support and DNS hostnames must be enabled.
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 1. Needs a route to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 2.
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 3.
  PublicAddresses:
    Type: String
    Description: Assign public IPs to tasks. Enable only in subnets that route through an internet gateway. The security groups still block outside traffic.
    Default: DISABLED
    AllowedValues: [DISABLED, ENABLED]
  DirectSecurityGroup:
    Type: String
    Description: Security group whose members can reach the tasks directly, such as Prometheus.
    Default: ''
    AllowedPattern: '|sg-[0-9a-f]+'
  NamespaceId:
    Type: String
    Description: Existing private DNS namespace in Cloud Map. Leave empty to create one.
    Default: ''
    AllowedPattern: '|ns-[a-z0-9]+'
  NamespaceName:
    Type: String
    Description: DNS name of the NamespaceId namespace.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'

  # Load balancer

  CertificateArn:
    Type: String
    Description: ACM certificate. Leave empty to have one created for DomainName in HostedZoneId.
    Default: ''
    AllowedPattern: '|arn:aws[a-z-]*:acm:[a-z0-9-]+:[0-9]{12}:certificate/[0-9a-f-]{36}'
    ConstraintDescription: must be empty or the ARN of an ACM certificate
  DomainName:
    Type: String
    Description: DNS name for clients. The certificate must cover it. If empty, clients use the load balancer's own name, which no public certificate covers.
    Default: ''
    AllowedPattern: '|([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]{2,63}'
    ConstraintDescription: must be empty or a lowercase DNS name
  HostedZoneId:
    Type: String
    Description: Public Route 53 zone of DomainName. The stack adds the DNS record and validates the certificate there. Optional.
    Default: ''
    AllowedPattern: '|Z[A-Z0-9]{1,31}'
    ConstraintDescription: must be empty or a hosted zone ID
  ClientCidr:
    Type: String
    Description: Client address range. Only these addresses, such as the VPC's range, can reach the load balancer.
    Default: 10.0.0.0/8
    AllowedPattern: '([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2}'
  ClientPrefixList:
    Type: String
    Description: Managed prefix list with more client addresses.
    Default: ''
    AllowedPattern: '|pl-[0-9a-f]+'
  PublicSubnets:
    Type: String
    Description: Public subnets for the load balancer (immutable). Comma-separated, one in each zone of the tasks. Leave empty for an internal load balancer.
    Default: ''
    AllowedPattern: '|subnet-[0-9a-f]+(,subnet-[0-9a-f]+){2,}'
    ConstraintDescription: must be empty, or a subnet in each zone of SubnetA, SubnetB and SubnetC
  WebAclArn:
    Type: String
    Description: AWS WAF web ACL for the load balancer. Set its rule SizeRestrictions_BODY to Count, or it blocks most vectors.
    Default: ''
    AllowedPattern: '|arn:.+:regional/webacl/.+'
  Grpc:
    Type: String
    Description: Serve gRPC. Uses ports 443 and 6334.
    Default: 'off'
    AllowedValues: ['off', 'on']
  Tls:
    Type: String
    Description: TLS inside the VPC (immutable). Encrypts traffic between tasks, and from the load balancer to the tasks.
    Default: 'off'
    AllowedValues: ['off', 'on']
  IdleTimeout:
    Type: String
    Description: Idle timeout of the load balancer, in seconds. An uploaded snapshot gets its answer only after its restore.
    Default: '3600'
    AllowedValues: ['60', '300', '3600']
  AccessLogBucket:
    Type: String
    Description: S3 bucket for the load balancer's access logs.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  DeletionProtection:
    Type: String
    Description: Enable deletion protection on the load balancer.
    Default: 'false'
    AllowedValues: ['false', 'true']

  # Backups

  Store:
    Type: String
    Description: Backup store (immutable). Also holds the cluster's own records.
    Default: efs
    AllowedValues: [efs, s3]
  BackupInterval:
    Type: String
    Description: Time between backups. The write log holds the writes between them.
    Default: 15m
    AllowedValues: [5m, 10m, 15m, 30m, 1h, 2h, 4h, 6h, 12h, 24h]
  ProtectedCopyDays:
    Type: Number
    Description: Days to keep a copy of the backups that no task can delete (AWS Backup for EFS, versioning for S3). 0 for none.
    Default: 14
    MinValue: 0
    MaxValue: 365
  FileSystemId:
    Type: String
    Description: Existing EFS store (immutable). The stack restores its backups, for example from a cross-region replica. Leave empty to create one.
    Default: ''
    AllowedPattern: '|fs-[0-9a-f]{8,40}'
    ConstraintDescription: must be empty or a file system ID
  BucketName:
    Type: String
    Description: Existing bucket for Store=s3 (immutable), such as a replica. Leave empty to create one.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  ReplicaRegion:
    Type: String
    Description: Disaster recovery region. A newly created store and the generated API key are replicated there. Optional.
    Default: ''
    AllowedPattern: '|[a-z]{2}(-[a-z]+)+-[0-9]'
    ConstraintDescription: must be empty or a region such as eu-west-1
  ReplicaBucket:
    Type: String
    Description: Versioned bucket in ReplicaRegion that the store is replicated to. Requires Store=s3.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'

  # Operations

  GracePeriod:
    Type: Number
    Description: Health check grace in seconds. Unlimited by default, because the cluster replaces failed tasks itself.
    Default: 2147483647
    MinValue: 600
    MaxValue: 2147483647
  Shell:
    Type: String
    Description: Enable ECS Exec. Needed only to inspect a task's disk. Makes the root file system writable.
    Default: 'off'
    AllowedValues: ['off', 'on']
  LogDays:
    Type: Number
    Description: Log retention in days.
    Default: 30
    AllowedValues: [1, 3, 7, 14, 30, 60, 90, 180, 365]
  AlarmEmail:
    Type: String
    Description: Email address for alarms. Without it, they reach only those whom you subscribe to the SNS topic.
    Default: ''
    AllowedPattern: '|[^@ ]+@[^@ ]+\.[^@ ]+'
    ConstraintDescription: must be empty or an email address
  AlarmTopicArn:
    Type: String
    Description: Existing SNS topic for alarms. Leave empty to use the stack's own.
    Default: ''
    AllowedPattern: '|arn:.+:sns:.+'

  # Restore from another stack

  RestoreBucket:
    Type: String
    Description: Another stack's bucket to restore from (docs/backups.md). The tasks can read only its backups.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  RestoreFileSystemId:
    Type: String
    Description: Another stack's file system to restore from, in this VPC. Allow NFS from the tasks first (docs/backups.md).
    Default: ''
    AllowedPattern: '|fs-[0-9a-f]{8,40}'
  RestorePasswordSecretArn:
    Type: String
    Description: Secret with the backup password of the stack to restore from.
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'

  # Secrets and keys

  ApiKeySecretArn:
    Type: String
    Description: Secret with the API key. Leave empty to generate one.
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'
  AltApiKeySecretArn:
    Type: String
    Description: Secret with a second API key. Used for key rotation (docs/security.md).
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'
  ReadOnlyKeySecretArn:
    Type: String
    Description: Secret with a read-only API key.
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'
  BackupPasswordSecretArn:
    Type: String
    Description: Secret with the backup password. To add or change it later, see docs/security.md.
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'
  PreviousBackupPasswordSecretArn:
    Type: String
    Description: Secret with the previous backup password. Set it only during a password change (docs/security.md).
    Default: ''
    AllowedPattern: '|arn:.+:secret:[^:]+'
  KmsKeyArn:
    Type: String
    Description: KMS key for disks, store, secrets, logs and topic (immutable). It needs the policy in deploy/key-policy.json.
    Default: ''
    AllowedPattern: '|arn:.+:key/[0-9a-f-]{36}'
    ConstraintDescription: must be empty or the ARN of a single-Region key, as Fargate requires
  PermissionsBoundary:
    Type: String
    Description: Permissions boundary for all roles.
    Default: ''
    AllowedPattern: '|arn:.+:policy/.+'

Rules:
  Certificate:
    Assertions:
      - Assert: !Or
          - !Not [!Equals [!Ref CertificateArn, '']]
          - !Not [!Equals [!Ref HostedZoneId, '']]
        AssertDescription: Set CertificateArn, or HostedZoneId and DomainName.
  HostedZone:
    RuleCondition: !Not [!Equals [!Ref HostedZoneId, '']]
    Assertions:
      - Assert: !Not [!Equals [!Ref DomainName, '']]
        AssertDescription: HostedZoneId requires DomainName.
  FileSystem:
    RuleCondition: !Not [!Equals [!Ref FileSystemId, '']]
    Assertions:
      - Assert: !And [!Equals [!Ref Store, efs], !Equals [!Ref ReplicaRegion, '']]
        AssertDescription: FileSystemId requires Store=efs and excludes ReplicaRegion.
  Replica:
    RuleCondition: !Equals [!Ref Store, s3]
    Assertions:
      - Assert: !Or [!Equals [!Ref ReplicaRegion, ''], !Not [!Equals [!Ref ReplicaBucket, '']]]
        AssertDescription: With Store=s3, ReplicaRegion requires ReplicaBucket.
  # Replicating KMS-encrypted objects would need a second key in the destination region.
  BucketKey:
    RuleCondition: !Not [!Equals [!Ref ReplicaBucket, '']]
    Assertions:
      - Assert: !And [!Equals [!Ref KmsKeyArn, ''], !Not [!Equals [!Ref ReplicaRegion, '']]]
        AssertDescription: ReplicaBucket requires ReplicaRegion and excludes KmsKeyArn.
  Bucket:
    RuleCondition: !Or [!Not [!Equals [!Ref BucketName, '']], !Not [!Equals [!Ref ReplicaBucket, '']]]
    Assertions:
      - Assert: !And [!Equals [!Ref Store, s3], !Or [!Equals [!Ref BucketName, ''], !Equals [!Ref ReplicaBucket, '']]]
        AssertDescription: BucketName and ReplicaBucket require Store=s3 and exclude each other.
  Namespace:
    RuleCondition: !Not [!Equals [!Ref NamespaceId, '']]
    Assertions:
      - Assert: !Not [!Equals [!Ref NamespaceName, '']]
        AssertDescription: NamespaceId requires NamespaceName.
  PreviousPassword:
    RuleCondition: !Not [!Equals [!Ref PreviousBackupPasswordSecretArn, '']]
    Assertions:
      - Assert: !Not [!Equals [!Ref BackupPasswordSecretArn, '']]
        AssertDescription: PreviousBackupPasswordSecretArn requires BackupPasswordSecretArn.

Mappings:
  Sizes:
    1x8: {Cpu: '1024', Memory: '8192'}
    2x8: {Cpu: '2048', Memory: '8192'}
    2x16: {Cpu: '2048', Memory: '16384'}
    4x30: {Cpu: '4096', Memory: '30720'}
    8x60: {Cpu: '8192', Memory: '61440'}
    16x120: {Cpu: '16384', Memory: '122880'}
  # A volume is as fast as its task can use, and never slower than what gp3 includes.
  VolumeRates:
    1x8: {MiBps: 125}
    2x8: {MiBps: 125}
    2x16: {MiBps: 125}
    4x30: {MiBps: 125}
    8x60: {MiBps: 250}
    16x120: {MiBps: 500}
  # This MaximumPercent allows one extra task, so ECS starts a replacement before it stops an old task.
  Counts:
    '3': {Max: 134}
    '5': {Max: 120}
    '6': {Max: 117}
    '7': {Max: 115}
    '9': {Max: 112}
    '12': {Max: 109}
    '15': {Max: 107}
    '18': {Max: 106}
    '21': {Max: 105}
    '24': {Max: 105}
    '27': {Max: 104}
    '30': {Max: 104}
  # Qdrant's keep-alive must exceed the load balancer's idle timeout, or requests can hit a closing connection.
  Idle:
    '60': {KeepAlive: '75'}
    '300': {KeepAlive: '315'}
    '3600': {KeepAlive: '3615'}

Conditions:
  IsRunning: !Equals [!Ref State, running]
  OnEfs: !Equals [!Ref Store, efs]
  NewBucket: !And [!Equals [!Ref Store, s3], !Equals [!Ref BucketName, '']]
  HasBucket: !Not [!Equals [!Ref BucketName, '']]
  HasDirect: !Not [!Equals [!Ref DirectSecurityGroup, '']]
  HasVolume: !Not [!Equals [!Ref VolumeSize, '0']]
  HasReplicaBucket: !Not [!Equals [!Ref ReplicaBucket, '']]
  IsPublic: !Not [!Equals [!Ref PublicSubnets, '']]
  HasPrefixList: !Not [!Equals [!Ref ClientPrefixList, '']]
  HasWaf: !Not [!Equals [!Ref WebAclArn, '']]
  HasAccessLogs: !Not [!Equals [!Ref AccessLogBucket, '']]
  NewFileSystem: !And [{Condition: OnEfs}, !Equals [!Ref FileSystemId, '']]
  HasReplica: !Not [!Equals [!Ref ReplicaRegion, '']]
  HasDomain: !Not [!Equals [!Ref DomainName, '']]
  HasZone: !Not [!Equals [!Ref HostedZoneId, '']]
  MakesCertificate: !And [{Condition: HasZone}, !Equals [!Ref CertificateArn, '']]
  HasGrpc: !Equals [!Ref Grpc, 'on']
  HasTls: !Equals [!Ref Tls, 'on']
  HasShell: !Equals [!Ref Shell, 'on']
  NewNamespace: !Equals [!Ref NamespaceId, '']
  HasEmail: !Not [!Equals [!Ref AlarmEmail, '']]
  HasVariables: !Not [!Equals [!Ref Variables, '']]
  HasKey: !Not [!Equals [!Ref ApiKeySecretArn, '']]
  HasAltKey: !Not [!Equals [!Ref AltApiKeySecretArn, '']]
  HasReadOnlyKey: !Not [!Equals [!Ref ReadOnlyKeySecretArn, '']]
  HasPassword: !Not [!Equals [!Ref BackupPasswordSecretArn, '']]
  HasPreviousPassword: !Not [!Equals [!Ref PreviousBackupPasswordSecretArn, '']]
  HasRestoreBucket: !Not [!Equals [!Ref RestoreBucket, '']]
  HasRestoreFileSystem: !Not [!Equals [!Ref RestoreFileSystemId, '']]
  HasRestorePassword: !Not [!Equals [!Ref RestorePasswordSecretArn, '']]
  HasKms: !Not [!Equals [!Ref KmsKeyArn, '']]
  HasBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]
  HasTopic: !Not [!Equals [!Ref AlarmTopicArn, '']]
  HasCopy: !Not [!Equals [!Ref ProtectedCopyDays, '0']]
  HasVault: !And [{Condition: OnEfs}, !Not [!Equals [!Ref ProtectedCopyDays, '0']]]
  IsVersioned: !Or [{Condition: HasCopy}, {Condition: HasReplicaBucket}]

Resources:
  # The service

  Cluster:
    Type: AWS::ECS::Cluster
    # checkov:skip=CKV_AWS_65:Container Insights is billed per metric, and no alarm needs it.
    Properties:
      ClusterSettings: [{Name: containerInsights, Value: disabled}]
      Configuration: !If
        - HasKms
        - ManagedStorageConfiguration: {FargateEphemeralStorageKmsKeyId: !Ref KmsKeyArn}
        - !Ref AWS::NoValue

  # Retained so that a failed creation or final backup can be diagnosed. Log events still expire.
  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    # checkov:skip=CKV_AWS_158:CloudWatch encrypts logs with its own key. They contain no collection data and no keys.
    Properties:
      RetentionInDays: !Ref LogDays
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  TaskDefinition:
    Type: AWS::ECS::TaskDefinition
    # checkov:skip=CKV_AWS_336:The root file system is read-only unless Shell is on. ECS Exec needs it to be writable.
    Properties:
      Family: !Sub '${AWS::StackName}-qdrant'
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      Cpu: !FindInMap [Sizes, !Ref Size, Cpu]
      Memory: !FindInMap [Sizes, !Ref Size, Memory]
      EphemeralStorage: {SizeInGiB: !Ref Disk}
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt TaskRole.Arn
      Volumes:
        - {Name: storage, ConfiguredAtLaunch: !If [HasVolume, true, !Ref AWS::NoValue]}
        - Name: storage-proof
        - Name: tmp
        - !If
          - OnEfs
          - Name: snapshots
            EFSVolumeConfiguration:
              FilesystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
              TransitEncryption: ENABLED
              AuthorizationConfig: {AccessPointId: !Ref AccessPoint, IAM: ENABLED}
          - Name: snapshots
        # Mounts the root, because EFS squashes the mounting user, who then cannot enter /qdrant.
        - !If
          - HasRestoreFileSystem
          - Name: restore
            EFSVolumeConfiguration:
              FilesystemId: !Ref RestoreFileSystemId
              TransitEncryption: ENABLED
              AuthorizationConfig: {IAM: ENABLED}
          - !Ref AWS::NoValue
      ContainerDefinitions:
        - Name: qdrant
          Image: !Ref Image
          Essential: true
          # A container cannot see its task's limit. There is no sidecar, so it gets all of the task's memory.
          Memory: !FindInMap [Sizes, !Ref Size, Memory]
          # ECS makes an EBS volume writable for this user.
          User: '1000:1000'
          # `env` execs the entrypoint, so the entrypoint is still PID 1.
          EntryPoint: !If [HasVariables, !Split [' ', !Sub '/usr/bin/env ${Variables} /qdrant/entrypoint'], !Ref AWS::NoValue]
          PortMappings:
            - ContainerPort: 6333
            - ContainerPort: 6334
            - ContainerPort: 6335
            - ContainerPort: 6336
          Environment:
            # Recorded in the store, so a stack that restores these backups must use the same name.
            - {Name: ENTRYPOINT_SERVICE, Value: qdrant}
            - Name: ENTRYPOINT_DNS_NAME
              Value: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
            - Name: ENTRYPOINT_STORE
              Value: !If [OnEfs, 'file:///qdrant/snapshots/.cluster', !Sub ['s3://${Name}/cluster', {Name: !If [HasBucket, !Ref BucketName, !Ref Bucket]}]]
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # Emits the metrics that the alarms and the dashboard use.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # Must equal StopTimeout.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
            # The maximum. ECS does not renew protection while more tasks are protected than desired.
            - {Name: ENTRYPOINT_PROTECTION_MINUTES, Value: '2880'}
            - {Name: QDRANT__SERVICE__HTTP_KEEP_ALIVE_TIMEOUT_SEC, Value: !FindInMap [Idle, !Ref IdleTimeout, KeepAlive]}
            - {Name: QDRANT__SERVICE__HTTP_CLIENT_REQUEST_TIMEOUT_SEC, Value: '75'}
            - !If [HasTls, {Name: QDRANT__SERVICE__ENABLE_TLS, Value: 'true'}, !Ref AWS::NoValue]
            - !If [HasTls, {Name: QDRANT__CLUSTER__P2P__ENABLE_TLS, Value: 'true'}, !Ref AWS::NoValue]
          Secrets:
            - {Name: ENTRYPOINT_CLUSTER_SIZE, ValueFrom: !Ref TaskCount}
            - {Name: QDRANT__SERVICE__API_KEY, ValueFrom: !Ref ActiveApiKey}
            - !If [HasAltKey, {Name: QDRANT__SERVICE__ALT_API_KEY, ValueFrom: !Ref ActiveAltApiKey}, !Ref AWS::NoValue]
            - !If [HasReadOnlyKey, {Name: QDRANT__SERVICE__READ_ONLY_API_KEY, ValueFrom: !Ref ReadOnlyKeySecretArn}, !Ref AWS::NoValue]
            - !If [HasPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD, ValueFrom: !Ref BackupPasswordSecretArn}, !Ref AWS::NoValue]
            - !If [HasPreviousPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS, ValueFrom: !Ref ActivePreviousPassword}, !Ref AWS::NoValue]
            - !If [HasRestorePassword, {Name: ENTRYPOINT_RESTORE_PASSWORD, ValueFrom: !Ref ActiveRestorePassword}, !Ref AWS::NoValue]
          # Checks only that the entrypoint is alive, not quorum or load.
          HealthCheck:
            Command: [CMD, /qdrant/entrypoint, health]
            Interval: 10
            Timeout: 5
            Retries: 3
            StartPeriod: 30
          StopTimeout: 120
          ReadonlyRootFilesystem: !If [HasShell, false, true]
          LinuxParameters: {Capabilities: {Drop: [ALL]}}
          Ulimits: [{Name: nofile, SoftLimit: 1048576, HardLimit: 1048576}]
          MountPoints:
            - {SourceVolume: storage, ContainerPath: /qdrant/storage}
            - {SourceVolume: storage-proof, ContainerPath: /qdrant/storage.proof}
            - {SourceVolume: snapshots, ContainerPath: /qdrant/snapshots}
            - {SourceVolume: tmp, ContainerPath: /tmp}
            - !If [HasRestoreFileSystem, {SourceVolume: restore, ContainerPath: /mnt/restore, ReadOnly: true}, !Ref AWS::NoValue]
          LogConfiguration:
            LogDriver: awslogs
            Options:
              awslogs-group: !Ref Logs
              awslogs-region: !Ref AWS::Region
              awslogs-stream-prefix: task
              # A blocking log driver would stall the task.
              mode: non-blocking
              max-buffer-size: 25m

  # Not confidential. It is a secret because changing a variable in the task definition would replace every task.
  TaskCount:
    Type: AWS::SecretsManager::Secret
    # checkov:skip=CKV_AWS_149:It holds the number of tasks.
    Properties:
      Name: !Sub '${AWS::StackName}/tasks'
      SecretString: !Ref Tasks

  Service:
    Type: AWS::ECS::Service
    # ECS rejects a target group that has no listener.
    DependsOn: [Listener, StatusRule]
    # checkov:skip=CKV_AWS_333:Off unless PublicAddresses is ENABLED. The security groups block outside traffic.
    Metadata:
      # These act as DependsOn for conditional resources.
      After: !If [HasGrpc, !Ref GrpcListener, '']
      AfterRights: !If [HasRestoreFileSystem, !Ref RestoreFileSystemRights, !Ref AWS::NoValue]
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref TaskDefinition
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      DesiredCount: !If [IsRunning, !Ref Tasks, 0]
      AvailabilityZoneRebalancing: ENABLED
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: !FindInMap [Counts, !Ref Tasks, Max]
        # The circuit breaker catches tasks that fail to start. The alarm catches a task that runs but is never ready.
        DeploymentCircuitBreaker:
          Enable: true
          Rollback: true
          ThresholdConfiguration: {Type: COUNT, Value: 5}
        Alarms: {Enable: true, Rollback: true, AlarmNames: [!Ref NewTaskAlarm]}
      HealthCheckGracePeriodSeconds: !Ref GracePeriod
      EnableExecuteCommand: !If [HasShell, true, false]
      EnableECSManagedTags: true
      PropagateTags: SERVICE
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: !Ref PublicAddresses
          SecurityGroups: [!Ref TaskGroup, !Ref DeletionGate]
          Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      VolumeConfigurations: !If
        - HasVolume
        - - Name: storage
            ManagedEBSVolume:
              RoleArn: !GetAtt VolumeRole.Arn
              SizeInGiB: !Ref VolumeSize
              VolumeType: gp3
              Throughput: !FindInMap [VolumeRates, !Ref Size, MiBps]
              Encrypted: true
              KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]
        - !Ref AWS::NoValue
      ServiceRegistries: [{RegistryArn: !GetAtt Discovery.Arn}]
      LoadBalancers:
        - {ContainerName: qdrant, ContainerPort: 6333, TargetGroupArn: !Ref RestTargets}
        - {ContainerName: qdrant, ContainerPort: 6336, TargetGroupArn: !Ref StatusTargets}
        - !If
          - HasGrpc
          - {ContainerName: qdrant, ContainerPort: 6334, TargetGroupArn: !Ref GrpcTargets}
          - !Ref AWS::NoValue

  # CloudFormation considers a service deleted while its tasks are still stopping. This empty group cannot be deleted
  # until the last task is gone, so everything that it depends on outlives the final backup.
  DeletionGate:
    Type: AWS::EC2::SecurityGroup
    # Balancer implies the mount targets, and TaskDefinition implies the task's roles and the access point.
    DependsOn: [Cluster, TaskDefinition, Balancer, AmongTasksRest, AmongTasksPeers, FinalBackups, NoFinalBackup, AlarmsPolicy]
    Metadata:
      After:
        - !If [HasEmail, !Ref AlarmsByEmail, '']
        - !If [HasReplicaBucket, !Ref ReplicationRights, '']
        # ECS deletes a task's volume with this role, after the task has stopped.
        - !If [HasVolume, !Ref VolumeRole, !Ref AWS::NoValue]
    Properties:
      GroupDescription: Outlasts the tasks
      VpcId: !Ref Vpc

  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Condition: NewNamespace
    Properties:
      Name: !Sub '${AWS::StackName}.internal'
      Vpc: !Ref Vpc
      # The TTL of negative DNS responses.
      Properties: {DnsProperties: {SOA: {TTL: 5}}}

  Discovery:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: !If [NewNamespace, qdrant, !Ref AWS::StackName]
      NamespaceId: !If [NewNamespace, !Ref Namespace, !Ref NamespaceId]
      # No health check: with one, the first healthy task would hide the others that are still forming the cluster.
      DnsConfig:
        RoutingPolicy: MULTIVALUE
        DnsRecords: [{Type: A, TTL: 5}]

  # Secrets

  ApiKey:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    # checkov:skip=CKV_AWS_149:The AWS managed key for Secrets Manager encrypts it.
    Properties:
      Description: !Sub 'The API key of ${AWS::StackName}. To rotate it, see docs/security.md.'
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]
      ReplicaRegions: !If [HasReplica, [{Region: !Ref ReplicaRegion}], !Ref AWS::NoValue]

  # Tasks read this copy. If they read the original, editing it would lock every new task out of the cluster.
  # A different ApiKeySecretArn renames the copy, which creates a new task definition revision.
  ActiveApiKey:
    Type: AWS::SecretsManager::Secret
    # checkov:skip=CKV_AWS_149:Set KmsKeyArn to use a customer managed key.
    Properties:
      Name: !Sub
        - ${AWS::StackName}/${Source}.copy
        - Source: !Select [6, !Split [':', !If [HasKey, !Ref ApiKeySecretArn, !Ref ApiKey]]]
      SecretString: !If [HasKey, !Sub '{{resolve:secretsmanager:${ApiKeySecretArn}}}', !Sub '{{resolve:secretsmanager:${ApiKey}}}']
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Also a copy, so that the previous revision can still read it during a deployment.
  ActiveAltApiKey:
    Type: AWS::SecretsManager::Secret
    Condition: HasAltKey
    # checkov:skip=CKV_AWS_149:Set KmsKeyArn to use a customer managed key.
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.alt', {Source: !Select [6, !Split [':', !Ref AltApiKeySecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${AltApiKeySecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Also a copy: the update that clears the parameter revokes access to the original at once, and ECS must still be
  # able to roll back to the revision that uses it.
  ActivePreviousPassword:
    Type: AWS::SecretsManager::Secret
    Condition: HasPreviousPassword
    # checkov:skip=CKV_AWS_149:Set KmsKeyArn to use a customer managed key.
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.previous', {Source: !Select [6, !Split [':', !Ref PreviousBackupPasswordSecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${PreviousBackupPasswordSecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Also a copy, for the same reason, and because the original may use the other stack's KMS key.
  ActiveRestorePassword:
    Type: AWS::SecretsManager::Secret
    Condition: HasRestorePassword
    # checkov:skip=CKV_AWS_149:Set KmsKeyArn to use a customer managed key.
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.restore', {Source: !Select [6, !Split [':', !Ref RestorePasswordSecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${RestorePasswordSecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Security groups. Changing a GroupDescription replaces the group.

  BalancerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The load balancer of the Qdrant cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 443, ToPort: 443, CidrIp: !Ref ClientCidr, Description: REST and dashboard}

  PrefixListClients:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasPrefixList
    Properties: {GroupId: !Ref BalancerGroup, SourcePrefixListId: !Ref ClientPrefixList, IpProtocol: tcp, FromPort: 443, ToPort: 443, Description: REST and dashboard}

  GrpcClients:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasGrpc
    Properties: {GroupId: !Ref BalancerGroup, CidrIp: !Ref ClientCidr, IpProtocol: tcp, FromPort: 6334, ToPort: 6334, Description: gRPC}

  TaskGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The tasks of the Qdrant cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 6333, ToPort: 6334, SourceSecurityGroupId: !Ref BalancerGroup, Description: REST and gRPC}
        - {IpProtocol: tcp, FromPort: 6336, ToPort: 6336, SourceSecurityGroupId: !Ref BalancerGroup, Description: Readiness and status}

  DirectClients:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasDirect
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref DirectSecurityGroup, IpProtocol: tcp, FromPort: 6333, ToPort: 6334, Description: REST and gRPC}

  DirectMetrics:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasDirect
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref DirectSecurityGroup, IpProtocol: tcp, FromPort: 6336, ToPort: 6336, Description: Metrics}

  AmongTasksRest:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6333, ToPort: 6333, Description: REST between tasks}

  AmongTasksPeers:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6335, ToPort: 6336, Description: Raft and control port}

  # The store

  FileSystem:
    Type: AWS::EFS::FileSystem
    Condition: NewFileSystem
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      Encrypted: true
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]
      PerformanceMode: generalPurpose
      ThroughputMode: elastic
      # Any file system policy disables anonymous mounts, so access comes only from the task role.
      FileSystemPolicy:
        Version: '2012-10-17'
        Statement:
          - Effect: Deny
            Principal: {AWS: '*'}
            Action: '*'
            Condition: {Bool: {'aws:SecureTransport': 'false'}}
      ReplicationConfiguration: !If
        - HasReplica
        - Destinations: [{Region: !Ref ReplicaRegion}]
        - !Ref AWS::NoValue
      FileSystemTags: [{Key: Name, Value: !Sub '${AWS::StackName}-qdrant'}]

  AccessPoint:
    Type: AWS::EFS::AccessPoint
    Condition: OnEfs
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      PosixUser: {Uid: '1000', Gid: '1000'}
      RootDirectory:
        Path: /qdrant
        CreationInfo: {OwnerUid: '1000', OwnerGid: '1000', Permissions: '0750'}

  MountTargetA:
    Type: AWS::EFS::MountTarget
    Condition: OnEfs
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      SubnetId: !Ref SubnetA
      SecurityGroups: [!Ref FileSystemGroup]

  MountTargetB:
    Type: AWS::EFS::MountTarget
    Condition: OnEfs
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      SubnetId: !Ref SubnetB
      SecurityGroups: [!Ref FileSystemGroup]

  MountTargetC:
    Type: AWS::EFS::MountTarget
    Condition: OnEfs
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      SubnetId: !Ref SubnetC
      SecurityGroups: [!Ref FileSystemGroup]

  FileSystemGroup:
    Type: AWS::EC2::SecurityGroup
    Condition: OnEfs
    Properties:
      GroupDescription: The file system of the Qdrant cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 2049, ToPort: 2049, SourceSecurityGroupId: !Ref TaskGroup, Description: NFS}

  Bucket:
    Type: AWS::S3::Bucket
    Condition: NewBucket
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    # checkov:skip=CKV_AWS_18:Only the tasks read it. CloudTrail can log access if required.
    # checkov:skip=CKV_AWS_21:Versioning is enabled unless ProtectedCopyDays is 0.
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - !If
            - HasKms
            - {ServerSideEncryptionByDefault: {SSEAlgorithm: 'aws:kms', KMSMasterKeyID: !Ref KmsKeyArn}, BucketKeyEnabled: true}
            - {ServerSideEncryptionByDefault: {SSEAlgorithm: AES256}}
      # The versions are the protected copy: the task role cannot delete a version.
      VersioningConfiguration: !If [IsVersioned, {Status: Enabled}, !Ref AWS::NoValue]
      ReplicationConfiguration: !If
        - HasReplicaBucket
        - Role: !GetAtt ReplicationRole.Arn
          Rules:
            - Status: Enabled
              Priority: 1
              Filter: {Prefix: cluster/}
              DeleteMarkerReplication: {Status: Enabled}
              Destination: {Bucket: !Sub 'arn:${AWS::Partition}:s3:::${ReplicaBucket}', Metrics: {Status: Enabled}}
        - !Ref AWS::NoValue
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true
      LifecycleConfiguration:
        Rules:
          # The incomplete uploads of a killed task are invisible, but billed.
          - Id: unfinished-uploads
            Status: Enabled
            AbortIncompleteMultipartUpload: {DaysAfterInitiation: 1}
            NoncurrentVersionExpiration: {NoncurrentDays: !If [HasCopy, !Ref ProtectedCopyDays, 1]}
            ExpiredObjectDeleteMarker: true
          # Every heartbeat is a new version. Where rules overlap, the earlier expiration applies.
          - !If
            - HasCopy
            - {Id: heartbeats, Status: Enabled, Prefix: cluster/members/, NoncurrentVersionExpiration: {NoncurrentDays: 1}}
            - !Ref AWS::NoValue
          # Six busy tasks delete 260,000 objects of the write log a day, and each marker stays as long as its version.
          - !If
            - HasCopy
            - {Id: write-log, Status: Enabled, Prefix: cluster/log/, NoncurrentVersionExpiration: {NoncurrentDays: 1}}
            - !Ref AWS::NoValue

  BucketPolicy:
    Type: AWS::S3::BucketPolicy
    Condition: NewBucket
    Properties:
      Bucket: !Ref Bucket
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Deny
            Principal: '*'
            Action: s3:*
            Resource: [!GetAtt Bucket.Arn, !Sub '${Bucket.Arn}/*']
            Condition: {Bool: {'aws:SecureTransport': 'false'}}

  # The protected copy of an EFS store. The task role has no permissions for AWS Backup.

  CopyVault:
    Type: AWS::Backup::BackupVault
    Condition: HasVault
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      # The role's ID is unique, so the name never collides with a retained vault.
      BackupVaultName: !Sub 'qdrant-${CopyRole.RoleId}'
      EncryptionKeyArn: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  CopyPlan:
    Type: AWS::Backup::BackupPlan
    Condition: HasVault
    Properties:
      BackupPlan:
        BackupPlanName: !Ref CopyVault
        BackupPlanRule:
          - RuleName: daily
            ScheduleExpression: cron(0 5 * * ? *)
            TargetBackupVault: !Ref CopyVault
            Lifecycle: {DeleteAfterDays: !Ref ProtectedCopyDays}

  CopySelection:
    Type: AWS::Backup::BackupSelection
    Condition: HasVault
    Properties:
      BackupPlanId: !Ref CopyPlan
      BackupSelection:
        SelectionName: store
        IamRoleArn: !GetAtt CopyRole.Arn
        Resources:
          - !Sub
            - arn:${AWS::Partition}:elasticfilesystem:${AWS::Region}:${AWS::AccountId}:file-system/${Id}
            - Id: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]

  CopyRole:
    Type: AWS::IAM::Role
    Condition: HasVault
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Statement: [{Effect: Allow, Principal: {Service: backup.amazonaws.com}, Action: 'sts:AssumeRole'}]
      ManagedPolicyArns:
        - !Sub 'arn:${AWS::Partition}:iam::aws:policy/service-role/AWSBackupServiceRolePolicyForBackup'
        - !Sub 'arn:${AWS::Partition}:iam::aws:policy/service-role/AWSBackupServiceRolePolicyForRestores'

  # IAM roles

  ExecutionRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: sts:AssumeRole
            Condition: {StringEquals: {'aws:SourceAccount': !Ref AWS::AccountId}}
      Policies:
        - PolicyName: start-tasks
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: ecr:GetAuthorizationToken
                # This action does not support resource-level permissions.
                Resource: '*'
              - Effect: Allow
                Action: [ecr:BatchGetImage, ecr:GetDownloadUrlForLayer]
                Resource: !Sub
                  - arn:${AWS::Partition}:ecr:${Region}:${Account}:repository/${Name}
                  - Account: !Select [0, !Split ['.', !Ref Image]]
                    Region: !Select [3, !Split ['.', !Ref Image]]
                    Name: !Select [0, !Split ['@', !Select [1, !Split ['.amazonaws.com/', !Ref Image]]]]
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: !GetAtt Logs.Arn
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource:
                  - !Sub 'arn:${AWS::Partition}:secretsmanager:${AWS::Region}:${AWS::AccountId}:secret:${AWS::StackName}/*'
                  - !If [HasReadOnlyKey, !Ref ReadOnlyKeySecretArn, !Ref AWS::NoValue]
                  - !If [HasPassword, !Ref BackupPasswordSecretArn, !Ref AWS::NoValue]
                  # The revision from before a password change reads this secret as its backup password.
                  - !If [HasPreviousPassword, !Ref PreviousBackupPasswordSecretArn, !Ref AWS::NoValue]
              - !If [HasKms, {Effect: Allow, Action: 'kms:Decrypt', Resource: !Ref KmsKeyArn}, !Ref AWS::NoValue]

  TaskRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: sts:AssumeRole
            Condition: {StringEquals: {'aws:SourceAccount': !Ref AWS::AccountId}}
      Policies:
        - PolicyName: service
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: ecs:DescribeServices
                Resource: !Sub 'arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:service/${Cluster}/*'
              - Effect: Allow
                Action: [ecs:DescribeTasks, ecs:StopTask, ecs:UpdateTaskProtection]
                Resource: !Sub 'arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:task/${Cluster}/*'
        - !If
          - OnEfs
          - PolicyName: file-system
            PolicyDocument:
              Version: '2012-10-17'
              Statement:
                - Effect: Allow
                  Action: [elasticfilesystem:ClientMount, elasticfilesystem:ClientWrite]
                  Resource: !Sub
                    - arn:${AWS::Partition}:elasticfilesystem:${AWS::Region}:${AWS::AccountId}:file-system/${Id}
                    - Id: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
                  Condition:
                    StringEquals:
                      elasticfilesystem:AccessPointArn: !Sub 'arn:${AWS::Partition}:elasticfilesystem:${AWS::Region}:${AWS::AccountId}:access-point/${AccessPoint}'
          - PolicyName: bucket
            PolicyDocument:
              Version: '2012-10-17'
              Statement:
                - Effect: Allow
                  Action: s3:ListBucket
                  Resource: !Sub ['arn:${AWS::Partition}:s3:::${Name}', {Name: !If [HasBucket, !Ref BucketName, !Ref Bucket]}]
                - Effect: Allow
                  Action: [s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload]
                  Resource: !Sub ['arn:${AWS::Partition}:s3:::${Name}/cluster/*', {Name: !If [HasBucket, !Ref BucketName, !Ref Bucket]}]
                - !If [HasKms, {Effect: Allow, Action: ['kms:Decrypt', 'kms:GenerateDataKey'], Resource: !Ref KmsKeyArn}, !Ref AWS::NoValue]

  RestoreBucketRights:
    Type: AWS::IAM::Policy
    Condition: HasRestoreBucket
    Properties:
      PolicyName: restore-bucket
      Roles: [!Ref TaskRole]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action: s3:ListBucket
            Resource: !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}'
          # Not cluster/*, which includes authority.secret.
          - Effect: Allow
            Action: s3:GetObject
            Resource:
              - !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}/cluster/identity.json'
              - !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}/cluster/sets/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}/cluster/restic/*'
          # Any key, but only through S3 and for this bucket. With a bucket key, the context is the bucket's ARN.
          - Effect: Allow
            Action: kms:Decrypt
            Resource: !Sub 'arn:${AWS::Partition}:kms:${AWS::Region}:*:key/*'
            Condition:
              StringEquals: {'kms:ViaService': !Sub 's3.${AWS::Region}.amazonaws.com'}
              StringLike:
                kms:EncryptionContext:aws:s3:arn:
                  - !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}'
                  - !Sub 'arn:${AWS::Partition}:s3:::${RestoreBucket}/cluster/*'

  # Separate from the role, so that clearing the parameter revokes it only after the tasks that mount it are gone.
  # The mount has no access point: stack-policy.json would forbid deleting one, and the tasks' user owns the store.
  RestoreFileSystemRights:
    Type: AWS::IAM::Policy
    Condition: HasRestoreFileSystem
    Properties:
      PolicyName: restore-file-system
      Roles: [!Ref TaskRole]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action: elasticfilesystem:ClientMount
            Resource: !Sub 'arn:${AWS::Partition}:elasticfilesystem:${AWS::Region}:${AWS::AccountId}:file-system/${RestoreFileSystemId}'

  VolumeRole:
    Type: AWS::IAM::Role
    Condition: HasVolume
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Statement: [{Effect: Allow, Principal: {Service: ecs.amazonaws.com}, Action: 'sts:AssumeRole'}]
      ManagedPolicyArns: [!Sub 'arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonECSInfrastructureRolePolicyForVolumes']
      # The managed policy has no KMS permissions, and a key policy cannot name a role that does not exist yet.
      Policies: !If
        - HasKms
        - - PolicyName: encrypt-volumes
            PolicyDocument:
              Version: '2012-10-17'
              Statement:
                - {Effect: Allow, Action: ['kms:DescribeKey', 'kms:GenerateDataKey*'], Resource: !Ref KmsKeyArn}
                - {Effect: Allow, Action: 'kms:CreateGrant', Resource: !Ref KmsKeyArn, Condition: {Bool: {'kms:GrantIsForAWSResource': 'true'}}}
        - !Ref AWS::NoValue

  ReplicationRole:
    Type: AWS::IAM::Role
    Condition: HasReplicaBucket
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Statement: [{Effect: Allow, Principal: {Service: s3.amazonaws.com}, Action: 'sts:AssumeRole'}]

  # Separate from its role to avoid a circular dependency: the bucket refers to the role.
  ReplicationRights:
    Type: AWS::IAM::Policy
    Condition: HasReplicaBucket
    Properties:
      PolicyName: replicate
      Roles: [!Ref ReplicationRole]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action: ['s3:GetReplicationConfiguration', 's3:ListBucket', 's3:GetObjectVersion*']
            Resource: [!GetAtt Bucket.Arn, !Sub '${Bucket.Arn}/*']
          - Effect: Allow
            Action: ['s3:ReplicateObject', 's3:ReplicateDelete']
            Resource: !Sub 'arn:${AWS::Partition}:s3:::${ReplicaBucket}/cluster/*'

  ShellRights:
    Type: AWS::IAM::Policy
    Condition: HasShell
    Properties:
      PolicyName: shell
      Roles: [!Ref TaskRole]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action:
              - ssmmessages:CreateControlChannel
              - ssmmessages:CreateDataChannel
              - ssmmessages:OpenControlChannel
              - ssmmessages:OpenDataChannel
            # These actions do not support resource-level permissions.
            Resource: '*'

  # The load balancer

  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    # checkov:skip=CKV_AWS_91:Set AccessLogBucket to enable access logs.
    # checkov:skip=CKV_AWS_150:Set DeletionProtection to enable it.
    Metadata:
      # The service waits for the load balancer, whose creation covers the 90 s that EFS DNS needs to propagate.
      After: !If [OnEfs, [!Ref MountTargetA, !Ref MountTargetB, !Ref MountTargetC], '']
    Properties:
      Type: application
      Scheme: !If [IsPublic, internet-facing, internal]
      Subnets: !If [IsPublic, !Split [',', !Ref PublicSubnets], [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]]
      SecurityGroups: [!Ref BalancerGroup]
      LoadBalancerAttributes:
        - {Key: idle_timeout.timeout_seconds, Value: !Ref IdleTimeout}
        - {Key: deletion_protection.enabled, Value: !Ref DeletionProtection}
        - {Key: access_logs.s3.enabled, Value: !If [HasAccessLogs, 'true', 'false']}
        - !If [HasAccessLogs, {Key: access_logs.s3.bucket, Value: !Ref AccessLogBucket}, !Ref AWS::NoValue]
        - {Key: routing.http.drop_invalid_header_fields.enabled, Value: 'true'}

  Firewall:
    Type: AWS::WAFv2::WebACLAssociation
    Condition: HasWaf
    Properties: {ResourceArn: !Ref Balancer, WebACLArn: !Ref WebAclArn}

  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref Balancer
      Port: 443
      Protocol: HTTPS
      SslPolicy: ELBSecurityPolicy-TLS13-1-2-2021-06
      Certificates: [{CertificateArn: !If [MakesCertificate, !Ref Certificate, !Ref CertificateArn]}]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref RestTargets}]

  RestTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    # checkov:skip=CKV_AWS_378:Uses HTTPS when Tls is on.
    Properties:
      VpcId: !Ref Vpc
      TargetType: ip
      Protocol: !If [HasTls, HTTPS, HTTP]
      Port: 6333
      # These are the fastest checks that AWS allows: a dead task still gets requests for 12 s.
      HealthCheckProtocol: !If [HasTls, HTTPS, HTTP]
      HealthCheckPort: '6336'
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        - {Key: deregistration_delay.timeout_seconds, Value: '15'}
        # Sends fewer requests to a failing task before the health check notices. Least outstanding requests would
        # send it the most, because errors return fastest.
        - {Key: load_balancing.algorithm.type, Value: weighted_random}
        - {Key: load_balancing.algorithm.anomaly_mitigation, Value: 'on'}

  # The status page and the management API, at most five paths per rule. Qdrant uses none of these paths. The routes
  # between tasks and the backup files are not listed, so those requests go to Qdrant, which has no such route.
  # No rule depends on the service: a disaster recovery may need a decision before the service is created.
  StatusRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Listener
      Priority: 1
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/status, /v1/overview*, /v1/status, /v1/plan, /v1/peers]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref StatusTargets}]

  ApiRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Listener
      Priority: 3
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/v1/access, /v1/openapi.json, /v1/events, /v1/changes, /v1/rescue*]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref StatusTargets}]

  BackupRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Listener
      Priority: 4
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/v1/backups, /v1/backup-requests/*, /v1/catalog, /v1/catalog/*]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref StatusTargets}]

  ActionRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Listener
      Priority: 5
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/v1/restores, /v1/verifications, /v1/pause, /v1/canary, /v1/saved-points]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref StatusTargets}]

  # Ready tasks answer if there are any. Otherwise the load balancer fails open and uses all tasks.
  StatusTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    # checkov:skip=CKV_AWS_378:Uses HTTPS when Tls is on.
    Properties:
      VpcId: !Ref Vpc
      TargetType: ip
      Protocol: !If [HasTls, HTTPS, HTTP]
      Port: 6336
      HealthCheckProtocol: !If [HasTls, HTTPS, HTTP]
      HealthCheckPort: '6336'
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: '15'}]

  GrpcRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Condition: HasGrpc
    Properties:
      ListenerArn: !Ref Listener
      Priority: 2
      Conditions: [{Field: http-header, HttpHeaderConfig: {HttpHeaderName: content-type, Values: [application/grpc*]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref GrpcTargets}]

  GrpcListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasGrpc
    Properties:
      LoadBalancerArn: !Ref Balancer
      Port: 6334
      Protocol: HTTPS
      SslPolicy: ELBSecurityPolicy-TLS13-1-2-2021-06
      Certificates: [{CertificateArn: !If [MakesCertificate, !Ref Certificate, !Ref CertificateArn]}]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref GrpcTargets}]

  GrpcTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasGrpc
    # checkov:skip=CKV_AWS_378:Uses HTTPS when Tls is on.
    Properties:
      VpcId: !Ref Vpc
      TargetType: ip
      Protocol: !If [HasTls, HTTPS, HTTP]
      ProtocolVersion: GRPC
      Port: 6334
      HealthCheckProtocol: !If [HasTls, HTTPS, HTTP]
      HealthCheckPort: '6336'
      HealthCheckPath: /grpc.health.v1.Health/Check
      Matcher: {GrpcCode: '0'}
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: '15'}]

  Certificate:
    Type: AWS::CertificateManager::Certificate
    Condition: MakesCertificate
    Properties:
      DomainName: !Ref DomainName
      ValidationMethod: DNS
      DomainValidationOptions: [{DomainName: !Ref DomainName, HostedZoneId: !Ref HostedZoneId}]

  Domain:
    Type: AWS::Route53::RecordSet
    Condition: HasZone
    Properties:
      HostedZoneId: !Ref HostedZoneId
      Name: !Ref DomainName
      Type: A
      AliasTarget: {DNSName: !GetAtt Balancer.DNSName, HostedZoneId: !GetAtt Balancer.CanonicalHostedZoneID}

  # Alarms and dashboard

  Alarms:
    Type: AWS::SNS::Topic
    # checkov:skip=CKV_AWS_26:CloudWatch cannot use the AWS managed key for SNS. Alarms contain no collection data.
    Properties:
      KmsMasterKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  AlarmsPolicy:
    Type: AWS::SNS::TopicPolicy
    Properties:
      Topics: [!Ref Alarms]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Sid: alarms
            Effect: Allow
            Principal: {Service: cloudwatch.amazonaws.com}
            Action: sns:Publish
            Resource: !Ref Alarms
            Condition: {StringEquals: {'aws:SourceAccount': !Ref AWS::AccountId}}
          # SNS denies EventBridge if this statement has a condition.
          - Sid: events
            Effect: Allow
            Principal: {Service: events.amazonaws.com}
            Action: sns:Publish
            Resource: !Ref Alarms

  AlarmsByEmail:
    Type: AWS::SNS::Subscription
    Condition: HasEmail
    Properties: {TopicArn: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms], Protocol: email, Endpoint: !Ref AlarmEmail}

  FailedDeployments:
    Type: AWS::Events::Rule
    Properties:
      Description: ECS cannot start tasks, or a deployment failed.
      EventPattern:
        source: [aws.ecs]
        resources: [!Ref Service]
        detail: {eventName: [SERVICE_DEPLOYMENT_FAILED, SERVICE_TASK_PLACEMENT_FAILURE, SERVICE_TASK_START_IMPAIRED]}
      Targets: [{Id: alarms, Arn: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}]

  # The notice may name tasks or services, by ARN or as CLUSTER|SERVICE.
  RetirementNotices:
    Type: AWS::Events::Rule
    Properties:
      Description: Fargate will retire tasks. Force a deployment to drain them first.
      EventPattern:
        source: [aws.health]
        resources: [{wildcard: !Sub '*${Cluster}*'}]
        detail: {eventTypeCode: [AWS_ECS_TASK_PATCHING_RETIREMENT]}
      Targets: [{Id: alarms, Arn: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}]

  # A copy job takes a recovery point to another vault. The stack starts none, but a user or another plan can.
  FailedCopyJobs:
    Type: AWS::Events::Rule
    Condition: HasVault
    Properties:
      Description: AWS Backup failed to back up or copy the store.
      EventPattern:
        source: [aws.backup]
        detail-type: [Backup Job State Change, Copy Job State Change]
        detail:
          state: [ABORTED, EXPIRED, FAILED, PARTIAL]
          resourceArn: [{suffix: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]}]
      Targets: [{Id: alarms, Arn: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}]

  FinalBackups:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '?"set.last_failed" ?"set.last_absent"'
      MetricTransformations: [{MetricNamespace: !Ref AWS::StackName, MetricName: no_final_backup, MetricValue: '1'}]

  NoFinalBackup:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Tasks stopped without a complete final backup. docs/runbook.md#nofinalbackup
      Namespace: !Ref AWS::StackName
      MetricName: no_final_backup
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  # Triggers a rollback. It stays quiet during a restore (too few ready tasks) and a repair (which delays new tasks).
  NewTaskAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A new task has been unready for 8 minutes. Any running deployment rolls back. docs/runbook.md#newtaskalarm
      Metrics:
        - {Id: stuck, Expression: !Sub 'IF(ready >= ${Tasks} AND FILL(short, 0) == 0, unready, 0)'}
        - Id: short
          ReturnData: false
          MetricStat: {Period: 60, Stat: Maximum, Metric: {Namespace: !Ref AWS::StackName, MetricName: entrypoint_shards_incomplete}}
        - Id: ready
          ReturnData: false
          MetricStat:
            Period: 60
            Stat: Minimum
            Metric:
              Namespace: AWS/ApplicationELB
              MetricName: HealthyHostCount
              Dimensions:
                - {Name: LoadBalancer, Value: !GetAtt Balancer.LoadBalancerFullName}
                - {Name: TargetGroup, Value: !GetAtt RestTargets.TargetGroupFullName}
        - Id: unready
          ReturnData: false
          MetricStat:
            Period: 60
            Stat: Minimum
            Metric:
              Namespace: AWS/ApplicationELB
              MetricName: UnHealthyHostCount
              Dimensions:
                - {Name: LoadBalancer, Value: !GetAtt Balancer.LoadBalancerFullName}
                - {Name: TargetGroup, Value: !GetAtt RestTargets.TargetGroupFullName}
      # FILL makes the newest minutes count as 0 until the load balancer's metrics arrive, so 8 of 8 may never breach.
      EvaluationPeriods: 12
      DatapointsToAlarm: 8
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  ReplicationAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasReplica
    DependsOn: Service
    Properties:
      AlarmDescription: Store replication is over 30 minutes behind (EFS) or failing (S3). docs/runbook.md#replicationalarm
      # Uses a query because the replica's ID is a metric dimension, and CloudFormation does not know it.
      Metrics:
        - Id: lag
          Period: 300
          Expression: !If
            - NewFileSystem
            - !Sub SELECT MAX(TimeSinceLastSync) FROM "AWS/EFS" WHERE FileSystemId = '${FileSystem}'
            - !Sub SELECT SUM(OperationsFailedReplication) FROM "AWS/S3" WHERE SourceBucket = '${Bucket}'
      EvaluationPeriods: 2
      ComparisonOperator: GreaterThanThreshold
      Threshold: !If [NewFileSystem, 1800, 0]
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  CertificateAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The load balancer's certificate expires within 14 days. docs/runbook.md#certificatealarm
      Namespace: AWS/CertificateManager
      MetricName: DaysToExpiry
      Dimensions: [{Name: CertificateArn, Value: !If [MakesCertificate, !Ref Certificate, !Ref CertificateArn]}]
      Statistic: Minimum
      Period: 86400
      EvaluationPeriods: 1
      ComparisonOperator: LessThanThreshold
      Threshold: 14
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  ReadyTasksAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: IsRunning
    DependsOn: Service
    Properties:
      AlarmDescription: Fewer tasks than desired have been ready for 15 minutes. docs/runbook.md#readytasksalarm
      Namespace: AWS/ApplicationELB
      MetricName: HealthyHostCount
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt Balancer.LoadBalancerFullName}
        - {Name: TargetGroup, Value: !GetAtt RestTargets.TargetGroupFullName}
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 15
      ComparisonOperator: LessThanThreshold
      Threshold: !Ref Tasks
      TreatMissingData: breaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  FailedRequestsAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Service
    Properties:
      AlarmDescription: The load balancer returned 5xx in 3 of 5 minutes because no task responded. docs/runbook.md#failedrequestsalarm
      Namespace: AWS/ApplicationELB
      MetricName: HTTPCode_ELB_5XX_Count
      Dimensions: [{Name: LoadBalancer, Value: !GetAtt Balancer.LoadBalancerFullName}]
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 5
      DatapointsToAlarm: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  Dashboard:
    Type: AWS::CloudWatch::Dashboard
    Properties:
      DashboardBody: !Sub |
        {"widgets": [
          {"type": "metric", "width": 12, "properties": {"title": "Ready tasks", "region": "${AWS::Region}", "period": 60, "stat": "Minimum",
            "metrics": [["AWS/ApplicationELB", "HealthyHostCount", "TargetGroup", "${RestTargets.TargetGroupFullName}", "LoadBalancer", "${Balancer.LoadBalancerFullName}"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Requests and errors", "region": "${AWS::Region}", "period": 60, "stat": "Sum",
            "metrics": [["AWS/ApplicationELB", "RequestCount", "LoadBalancer", "${Balancer.LoadBalancerFullName}"],
              [".", "HTTPCode_Target_5XX_Count", ".", "."], [".", "HTTPCode_ELB_5XX_Count", ".", "."]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Response time, p99", "region": "${AWS::Region}", "period": 60, "stat": "p99",
            "metrics": [["AWS/ApplicationELB", "TargetResponseTime", "LoadBalancer", "${Balancer.LoadBalancerFullName}"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "CPU and memory, percent", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["AWS/ECS", "CPUUtilization", "ClusterName", "${Cluster}", "ServiceName", "${Service.Name}"], [".", "MemoryUtilization", ".", ".", ".", "."]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Degraded shards, unreachable nodes", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_shards_incomplete"], [".", "entrypoint_shards_unavailable"], [".", "entrypoint_nodes_silent"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Newest backup age, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_set_age_seconds"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Lowest free disk, bytes", "region": "${AWS::Region}", "period": 60, "stat": "Minimum",
            "metrics": [["${AWS::StackName}", "kubelet_volume_stats_available_bytes"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Canary duration, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_canary_duration_seconds"]]}},
          {"type": "log", "width": 24, "properties": {"title": "Critical alarms", "region": "${AWS::Region}", "view": "table",
            "query": "SOURCE '${Logs}' | filter event = 'alarm' | sort @timestamp desc | limit 50"}}
        ]}

  # The alarms that the tasks raise. deploy/build.py writes the rest of this section from source/alarms.yaml.

  QdrantNoTaskAnswers:
    Type: AWS::CloudWatch::Alarm
    Condition: IsRunning
    DependsOn: Service
    Properties:
      AlarmDescription: >-
        No task has reported metrics for two minutes. docs/runbook.md#no_task_answers
      Namespace: !Ref AWS::StackName
      MetricName: entrypoint_ready
      Statistic: Maximum
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: breaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNoTaskReady:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Service
    Properties:
      AlarmDescription: >-
        No task has been ready for two minutes. docs/runbook.md#no_task_ready
      Namespace: !Ref AWS::StackName
      MetricName: entrypoint_ready
      Statistic: Maximum
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantShardLost:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        All replicas of a shard were on permanently failed nodes. docs/runbook.md#shard_lost
      Namespace: !Ref AWS::StackName
      MetricName: alarm_shard_lost
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantShardUnavailable:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        No reachable node has had an Active replica of a shard for two minutes. docs/runbook.md#shard_unavailable
      Namespace: !Ref AWS::StackName
      MetricName: alarm_shard_unavailable
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantAddressOccupied:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        For two minutes, a new node has had the same IP address as a dead node that held a shard's only replica.
        docs/runbook.md#address_occupied
      Namespace: !Ref AWS::StackName
      MetricName: alarm_address_occupied
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantQuorumLost:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Raft cannot commit, usually for a lack of reachable nodes. docs/runbook.md#quorum_lost
      Namespace: !Ref AWS::StackName
      MetricName: alarm_quorum_lost
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantQuorumRecovery:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Quorum was lost, and the surviving nodes are forming a new generation with their data.
        docs/runbook.md#quorum_recovery
      Namespace: !Ref AWS::StackName
      MetricName: alarm_quorum_recovery
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantQuorumRecoveryStuck:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Quorum recovery has stalled: a node is waiting for a generation that has not formed.
        docs/runbook.md#quorum_recovery_stuck
      Namespace: !Ref AWS::StackName
      MetricName: alarm_quorum_recovery_stuck
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantClusterLost:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        All members were lost, and a new cluster is replacing them. docs/runbook.md#cluster_lost
      Namespace: !Ref AWS::StackName
      MetricName: alarm_cluster_lost
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantRestoreWaits:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The cluster was lost and backups exist, but the restore needs an operator. docs/runbook.md#restore_waits
      Namespace: !Ref AWS::StackName
      MetricName: alarm_restore_waits
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantRestoreFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A restore is stuck or has failed. docs/runbook.md#restore_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_restore_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDataForeign:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The storage directory holds Qdrant data that this service did not write. docs/runbook.md#data_foreign
      Namespace: !Ref AWS::StackName
      MetricName: alarm_data_foreign
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantStoreForeign:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The store belongs to another service, stack or cluster. docs/runbook.md#store_foreign
      Namespace: !Ref AWS::StackName
      MetricName: alarm_store_foreign
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantClustersContradict:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Possible split brain: nodes disagree with each other or with the store about the cluster generation.
        docs/runbook.md#clusters_contradict
      Namespace: !Ref AWS::StackName
      MetricName: alarm_clusters_contradict
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNodeUnreadable:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A known address responds, but not with a valid node report. docs/runbook.md#node_unreadable
      Namespace: !Ref AWS::StackName
      MetricName: alarm_node_unreadable
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDataFenced:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This node was removed from the cluster, but its disk still holds collections. docs/runbook.md#data_fenced
      Namespace: !Ref AWS::StackName
      MetricName: alarm_data_fenced
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDataCannotRun:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Qdrant cannot start or serve with the data on this disk. docs/runbook.md#data_cannot_run
      Namespace: !Ref AWS::StackName
      MetricName: alarm_data_cannot_run
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantFoundingFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This node failed to bootstrap a new cluster. docs/runbook.md#founding_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_founding_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNotAMember:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This node has been outside a working cluster for three times ENTRYPOINT_LOSS_TIMEOUT.
        docs/runbook.md#not_a_member
      Namespace: !Ref AWS::StackName
      MetricName: alarm_not_a_member
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantQuarantineBlocks:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The cluster is lost, and this node holds quarantined data. docs/runbook.md#quarantine_blocks
      Namespace: !Ref AWS::StackName
      MetricName: alarm_quarantine_blocks
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDiskUnreadable:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This node cannot read its own disk. docs/runbook.md#disk_unreadable
      Namespace: !Ref AWS::StackName
      MetricName: alarm_disk_unreadable
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDiskFull:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Less than 512 MiB, or 2 %, of the disk is free. docs/runbook.md#disk_full
      Namespace: !Ref AWS::StackName
      MetricName: alarm_disk_full
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDiskHigh:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Disk usage has reached 80 %. The alarm clears below 75 %. docs/runbook.md#disk_high
      Namespace: !Ref AWS::StackName
      MetricName: alarm_disk_high
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantDiskFillsSoon:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        At the last hour's growth rate, the disk will be full within six hours. docs/runbook.md#disk_fills_soon
      Namespace: !Ref AWS::StackName
      MetricName: alarm_disk_fills_soon
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantMemoryHigh:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Non-reclaimable memory, or the number of memory mappings, has reached 80 % of its limit.
        docs/runbook.md#memory_high
      Namespace: !Ref AWS::StackName
      MetricName: alarm_memory_high
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantMemoryFillsSoon:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        At the last hour's growth rate, memory will run out within six hours. docs/runbook.md#memory_fills_soon
      Namespace: !Ref AWS::StackName
      MetricName: alarm_memory_fills_soon
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantOutOfMemory:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The OOM killer terminated a process in this task in the last ten minutes. docs/runbook.md#out_of_memory
      Namespace: !Ref AWS::StackName
      MetricName: alarm_out_of_memory
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantKeyRefused:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This node's Qdrant rejects the entrypoint's API key. docs/runbook.md#key_refused
      Namespace: !Ref AWS::StackName
      MetricName: alarm_key_refused
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantQdrantRestarts:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Qdrant is in a crash loop: it has exited five times in a row. docs/runbook.md#qdrant_restarts
      Namespace: !Ref AWS::StackName
      MetricName: alarm_qdrant_restarts
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNodeSilent:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A node is unreachable, or its Qdrant is not serving. docs/runbook.md#node_silent
      Namespace: !Ref AWS::StackName
      MetricName: alarm_node_silent
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantCopiesMissing:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A shard has fewer reachable Active replicas than its replication factor. docs/runbook.md#copies_missing
      Namespace: !Ref AWS::StackName
      MetricName: alarm_copies_missing
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantCopiesDiverged:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The Active replicas of a shard differ in their logical clocks or points. docs/runbook.md#copies_diverged
      Namespace: !Ref AWS::StackName
      MetricName: alarm_copies_diverged
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantRepairBlind:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The leader has been unable to read the cluster state for two minutes. docs/runbook.md#repair_blind
      Namespace: !Ref AWS::StackName
      MetricName: alarm_repair_blind
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantRepairFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Qdrant has rejected the same repair six times in a row. docs/runbook.md#repair_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_repair_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantRepairStuck:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A replica fits on no node, or a repair has been blocked for twice ENTRYPOINT_LOST_COPY_TIMEOUT.
        docs/runbook.md#repair_stuck
      Namespace: !Ref AWS::StackName
      MetricName: alarm_repair_stuck
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantBackupOverdue:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The latest restore point is 15 minutes old, or the latest complete backup is older than two intervals plus ten
        minutes. docs/runbook.md#backup_overdue
      Namespace: !Ref AWS::StackName
      MetricName: alarm_backup_overdue
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantBackupsNeedAttention:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Backups are degraded, or a recovery lost data. docs/runbook.md#backups_need_attention
      Namespace: !Ref AWS::StackName
      MetricName: alarm_backups_need_attention
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantVerificationFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The most recently verified backup or an object of the write log is corrupt, or replaying the log on an earlier
        backup gives a different result. docs/runbook.md#verification_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_verification_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantStoreFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The store cannot be read or written. docs/runbook.md#store_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_store_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantStoreUnrecorded:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The store was wiped while the cluster was running and now holds a conflicting generation record.
        docs/runbook.md#store_unrecorded
      Namespace: !Ref AWS::StackName
      MetricName: alarm_store_unrecorded
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantCanaryFails:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The canary check (create, write, read, search, delete) has failed twice in a row. docs/runbook.md#canary_fails
      Namespace: !Ref AWS::StackName
      MetricName: alarm_canary_fails
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNotProtected:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        This task holds data, but ECS has not confirmed its scale-in protection. docs/runbook.md#not_protected
      Namespace: !Ref AWS::StackName
      MetricName: alarm_not_protected
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 60
      EvaluationPeriods: 3
      DatapointsToAlarm: 2
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  QdrantNoTaskWanted:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The desired count of the ECS service is zero. docs/runbook.md#no_task_wanted
      Namespace: !Ref AWS::StackName
      MetricName: alarm_no_task_wanted
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  OtherAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        The status page and the log name the active alarm. docs/runbook.md#otheralarm
      Namespace: !Ref AWS::StackName
      MetricName: alarm_other
      Statistic: Maximum
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      Period: 180
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

Outputs:
  Url:
    Description: Endpoint for clients.
    Value: !Sub
      - https://${Host}
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  StatusUrl:
    Description: Status page. Requires the API key.
    Value: !Sub
      - https://${Host}/status
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  DashboardUrl:
    Description: Qdrant's dashboard. Requires the API key.
    Value: !Sub
      - https://${Host}/dashboard
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  MetricsUrl:
    Description: CloudWatch dashboard.
    Value: !Sub 'https://${AWS::Region}.console.aws.amazon.com/cloudwatch/home?region=${AWS::Region}#dashboards/dashboard/${Dashboard}'
  BackupStore:
    Description: File system or bucket that holds the backups. Retained when the stack is deleted.
    Value: !If [OnEfs, !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId], !If [HasBucket, !Ref BucketName, !Ref Bucket]]
  LoadBalancerArn: {Value: !Ref Balancer}
  LoadBalancerDnsName: {Value: !GetAtt Balancer.DNSName}
  LoadBalancerSecurityGroup: {Value: !Ref BalancerGroup}
  LoadBalancerTargetGroup: {Value: !GetAtt RestTargets.TargetGroupFullName}
  LoadBalancerZoneId: {Value: !GetAtt Balancer.CanonicalHostedZoneID}
  ApiKeySecret:
    Description: Secret that holds the API key.
    Value: !If [HasKey, !Ref ApiKeySecretArn, !Ref ApiKey]
  ClusterName: {Value: !Ref Cluster}
  ServiceName: {Value: !GetAtt Service.Name}
  TaskSecurityGroup: {Value: !Ref TaskGroup}
  LogGroup: {Value: !Ref Logs}
  AlarmTopic: {Value: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}
  CopyVault:
    Condition: HasVault
    Description: AWS Backup vault with the protected copy. Retained when the stack is deleted.
    Value: !Ref CopyVault
  CopyRoleArn:
    Condition: HasVault
    Description: Role with which AWS Backup restores the protected copy.
    Value: !GetAtt CopyRole.Arn
