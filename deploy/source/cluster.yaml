AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  A Qdrant cluster that looks after itself: one ECS service of identical Fargate tasks behind a load balancer.
  How to use it: deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: What runs}
        Parameters: [Image, Architecture, State, Tasks, Size, Disk, VolumeSize, Variables]
      - Label: {default: Where}
        Parameters: [Vpc, SubnetA, SubnetB, SubnetC, PublicAddresses, DirectSecurityGroup, NamespaceId, NamespaceName]
      - Label: {default: Load balancer}
        Parameters: [CertificateArn, DomainName, HostedZoneId, ClientCidr, ClientPrefixList, PublicSubnets, WebAclArn, Grpc, Tls, IdleTimeout, AccessLogBucket, DeletionProtection]
      - Label: {default: Backups}
        Parameters: [Store, BackupInterval, FileSystemId, BucketName, ReplicaRegion, ReplicaBucket]
      - Label: {default: Operation}
        Parameters: [GracePeriod, Shell, LogDays, AlarmEmail, AlarmTopicArn]
      - Label: {default: Secrets and keys}
        Parameters: [ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn, PreviousBackupPasswordSecretArn, KmsKeyArn, PermissionsBoundary]

Parameters:
  State:
    Type: String
    Description: When stopped, the tasks make a final backup and end; when running again, they restore it.
    Default: running
    AllowedValues: [running, stopped]
  Tasks:
    Type: String
    Description: How many tasks the cluster has. Multiples of three survive the loss of an Availability Zone best.
    Default: '6'
    AllowedValues: ['3', '5', '6', '7', '9', '12', '15', '18', '21', '24', '27', '30']
  Size:
    Type: String
    Description: vCPUs and memory in GB of each task. Collections are held in three copies.
    Default: 2x16
    AllowedValues: [1x8, 2x8, 2x16, 4x30, 8x60, 16x120]
  Disk:
    Type: Number
    Description: Disk of each task in GiB. Holds its copies, and twice the largest shard while backups are verified.
    Default: 50
    MinValue: 21
    MaxValue: 200
  VolumeSize:
    Type: Number
    Description: GiB of an EBS volume that holds the replicas of each task instead of Disk. 0 for none.
    Default: 0
    MinValue: 0
    MaxValue: 16384

  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in the first Availability Zone, with a way to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: The same in the second Availability Zone.
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: The same in the third Availability Zone.
  ClientCidr:
    Type: String
    Description: The addresses that may reach the load balancer, such as the range of the VPC.
    Default: 10.0.0.0/8
    AllowedPattern: '([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2}'
  ClientPrefixList:
    Type: String
    Description: A managed prefix list with more such addresses.
    Default: ''
    AllowedPattern: '|pl-[0-9a-f]+'
  DirectSecurityGroup:
    Type: String
    Description: A security group whose members reach the tasks directly, such as Prometheus.
    Default: ''
    AllowedPattern: '|sg-[0-9a-f]+'
  PublicSubnets:
    Type: String
    Description: Public subnets, separated by commas, for an internet-facing load balancer. Empty for an internal one. Never change it later.
    Default: ''
    AllowedPattern: '|subnet-[0-9a-f]+(,subnet-[0-9a-f]+)+'
  WebAclArn:
    Type: String
    Description: A web ACL of AWS WAF for the load balancer.
    Default: ''
    AllowedPattern: '|arn:.+:regional/webacl/.+'
  AccessLogBucket:
    Type: String
    Description: A bucket for the access logs of the load balancer.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  IdleTimeout:
    Type: String
    Description: How many seconds the load balancer waits for a response.
    Default: '60'
    AllowedValues: ['60', '300', '3600']
  DeletionProtection:
    Type: String
    Description: Whether the load balancer is protected from deletion.
    Default: 'false'
    AllowedValues: ['false', 'true']

  CertificateArn:
    Type: String
    Description: A certificate in ACM for the load balancer. Empty when HostedZoneId is given, then one is made.
    Default: ''
    AllowedPattern: '|arn:aws[a-z-]*:acm:[a-z0-9-]+:[0-9]{12}:certificate/[0-9a-f-]{36}'
    ConstraintDescription: must be empty or the ARN of a certificate in ACM
  DomainName:
    Type: String
    Description: The DNS name under which clients reach the cluster. Empty for the load balancer's own name.
    Default: ''
    AllowedPattern: '|([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]{2,63}'
    ConstraintDescription: must be empty or a DNS name in lower case
  HostedZoneId:
    Type: String
    Description: The public hosted zone in Route 53 that gets DomainName and proves the certificate. Empty for none.
    Default: ''
    AllowedPattern: '|Z[A-Z0-9]{1,31}'
    ConstraintDescription: must be empty or the id of a hosted zone
  Grpc:
    Type: String
    Description: Whether gRPC clients are served, at ports 443 and 6334.
    Default: 'off'
    AllowedValues: ['off', 'on']
  Tls:
    Type: String
    Description: Whether tasks speak TLS with each other and the load balancer, too. It cannot be changed later.
    Default: 'off'
    AllowedValues: ['off', 'on']

  Store:
    Type: String
    Description: Where the cluster keeps its records and backups, EFS or S3. It cannot be changed later.
    Default: efs
    AllowedValues: [efs, s3]
  BackupInterval:
    Type: String
    Description: How often all collections are backed up. A loss of every task costs what was written since.
    Default: 15m
    AllowedValues: [5m, 10m, 15m, 30m, 1h, 2h, 4h, 6h, 12h, 24h]
  BucketName:
    Type: String
    Description: With Store=s3, a bucket to use, such as a replica. Empty for a new one. Never change it later.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  ReplicaBucket:
    Type: String
    Description: With Store=s3, a versioned bucket in ReplicaRegion that gets a replica.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  ReplicaRegion:
    Type: String
    Description: The region that gets a replica of the new store and of the API key. Empty for none.
    Default: ''
    AllowedPattern: '|[a-z]{2}(-[a-z]+)+-[0-9]'
    ConstraintDescription: must be empty or a region such as eu-west-1

  GracePeriod:
    Type: Number
    Description: Seconds in which ECS ignores the health checks of a new task. By default endless; the cluster replaces failed tasks itself.
    Default: 2147483647
    MinValue: 600
    MaxValue: 2147483647
  Shell:
    Type: String
    Description: Whether ECS Exec opens a shell in tasks. It needs a root file system that can be written to.
    Default: 'off'
    AllowedValues: ['off', 'on']

Rules:
  Certificate:
    Assertions:
      - Assert: !Or
          - !Not [!Equals [!Ref CertificateArn, '']]
          - !Not [!Equals [!Ref HostedZoneId, '']]
        AssertDescription: Give CertificateArn, or HostedZoneId together with DomainName.
  HostedZone:
    RuleCondition: !Not [!Equals [!Ref HostedZoneId, '']]
    Assertions:
      - Assert: !Not [!Equals [!Ref DomainName, '']]
        AssertDescription: HostedZoneId needs a DomainName in that zone.
  FileSystem:
    RuleCondition: !Not [!Equals [!Ref FileSystemId, '']]
    Assertions:
      - Assert: !And [!Equals [!Ref Store, efs], !Equals [!Ref ReplicaRegion, '']]
        AssertDescription: FileSystemId needs Store=efs, and is replicated where it was made.
  Replica:
    RuleCondition: !Equals [!Ref Store, s3]
    Assertions:
      - Assert: !Or [!Equals [!Ref ReplicaRegion, ''], !Not [!Equals [!Ref ReplicaBucket, '']]]
        AssertDescription: With Store=s3, ReplicaRegion needs ReplicaBucket (cluster-full.yaml).
  # S3 replicates what KMS encrypts only with a second key in the other region.
  BucketKey:
    RuleCondition: !Not [!Equals [!Ref ReplicaBucket, '']]
    Assertions:
      - Assert: !And [!Equals [!Ref KmsKeyArn, ''], !Not [!Equals [!Ref ReplicaRegion, '']]]
        AssertDescription: ReplicaBucket needs ReplicaRegion, and excludes KmsKeyArn.
  Bucket:
    RuleCondition: !Or [!Not [!Equals [!Ref BucketName, '']], !Not [!Equals [!Ref ReplicaBucket, '']]]
    Assertions:
      - Assert: !And [!Equals [!Ref Store, s3], !Or [!Equals [!Ref BucketName, ''], !Equals [!Ref ReplicaBucket, '']]]
        AssertDescription: BucketName and ReplicaBucket need Store=s3, and exclude each other.

Mappings:
  # MaximumPercent has room for one task more than wanted, so that ECS starts a successor before it stops anybody.
  Counts:
    '3': {MaximumPercent: 134}
    '5': {MaximumPercent: 120}
    '6': {MaximumPercent: 117}
    '7': {MaximumPercent: 115}
    '9': {MaximumPercent: 112}
    '12': {MaximumPercent: 109}
    '15': {MaximumPercent: 107}
    '18': {MaximumPercent: 106}
    '21': {MaximumPercent: 105}
    '24': {MaximumPercent: 105}
    '27': {MaximumPercent: 104}
    '30': {MaximumPercent: 104}
  # Qdrant keeps a connection longer than the balancer, which would otherwise send a request into one that is closing.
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

Resources:
  # The service

  TaskDefinition:
    Type: AWS::ECS::TaskDefinition
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_336
            comment: The root is read-only unless Shell is on, which needs it to be writable.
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
      ContainerDefinitions:
        - Name: qdrant
          Image: !Ref Image
          Essential: true
          # ECS makes an EBS volume writable for the user that is named here.
          User: '1000:1000'
          # `env` replaces itself with the entrypoint, which so stays PID 1.
          EntryPoint: !If [HasVariables, !Split [' ', !Sub '/usr/bin/env ${Variables} /qdrant/entrypoint'], !Ref AWS::NoValue]
          PortMappings:
            - ContainerPort: 6333
            - ContainerPort: 6334
            - ContainerPort: 6335
            - ContainerPort: 6336
          Environment:
            # Part of every record in the store: a restore in another stack needs the same.
            - {Name: ENTRYPOINT_SERVICE, Value: qdrant}
            - Name: ENTRYPOINT_DNS_NAME
              Value: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
            - Name: ENTRYPOINT_STORE
              Value: !If [OnEfs, 'file:///qdrant/snapshots/.cluster', !Sub ['s3://${Name}/cluster', {Name: !If [HasBucket, !Ref BucketName, !Ref Bucket]}]]
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # What the alarms and the dashboard below are made from.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # The same as StopTimeout.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
            # The longest that ECS grants. It renews none while more tasks are protected than desired.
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
          # Says that PID 1 is alive, and nothing about quorum or load.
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
          LogConfiguration:
            LogDriver: awslogs
            Options:
              awslogs-group: !Ref Logs
              awslogs-region: !Ref AWS::Region
              awslogs-stream-prefix: task
              # A log driver that blocks would stop the task.
              mode: non-blocking
              max-buffer-size: 25m

  # No secret. As a variable of the task definition, another number would replace every task.
  TaskCount:
    Type: AWS::SecretsManager::Secret
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: It holds the number of tasks.}]}}
    Properties:
      Name: !Sub '${AWS::StackName}/tasks'
      SecretString: !Ref Tasks

  Service:
    Type: AWS::ECS::Service
    # A target group without a listener is refused.
    DependsOn: [Listener, StatusRule]
    Metadata:
      # DependsOn for what is not always there.
      After: !If [HasGrpc, !Ref GrpcListener, '']
      checkov:
        skip:
          - id: CKV_AWS_333
            comment: Off unless PublicAddresses asks for it; the security groups let nobody in from outside.
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref TaskDefinition
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      DesiredCount: !If [IsRunning, !Ref Tasks, 0]
      AvailabilityZoneRebalancing: ENABLED
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: !FindInMap [Counts, !Ref Tasks, MaximumPercent]
        # The breaker counts tasks that do not start, the alarm one that runs and never serves.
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

  # The balancer stands for the mount targets, the task definition for the roles and the access point.
  DeletionGate:
    DependsOn: [Cluster, TaskDefinition, Balancer, AmongTasksRest, AmongTasksPeers, FinalBackups, NoFinalBackup, AlarmsPolicy]
    Metadata:
      After: [!If [HasEmail, !Ref AlarmsByEmail, ''], !If [HasReplicaBucket, !Ref ReplicationRights, '']]

  ApiKey:
    Properties:
      ReplicaRegions: !If [HasReplica, [{Region: !Ref ReplicaRegion}], !Ref AWS::NoValue]

  # Who may reach whom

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
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6333, ToPort: 6333, Description: A task asks another's Qdrant}

  AmongTasksPeers:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6335, ToPort: 6336, Description: Raft and the entrypoints}

  # Where records and backups are kept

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
      # With a policy nobody mounts it without IAM; the rights are those of the task role.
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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_18
            comment: Only the tasks read it; CloudTrail logs access where that is wanted.
          - id: CKV_AWS_21
            comment: Backups are never overwritten, and what is deleted is not needed any more.
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - !If
            - HasKms
            - {ServerSideEncryptionByDefault: {SSEAlgorithm: 'aws:kms', KMSMasterKeyID: !Ref KmsKeyArn}, BucketKeyEnabled: true}
            - {ServerSideEncryptionByDefault: {SSEAlgorithm: AES256}}
      VersioningConfiguration: !If [HasReplicaBucket, {Status: Enabled}, !Ref AWS::NoValue]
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
          # What a killed task has uploaded is invisible and is paid for.
          - Id: unfinished-uploads
            Status: Enabled
            AbortIncompleteMultipartUpload: {DaysAfterInitiation: 1}
            NoncurrentVersionExpiration: {NoncurrentDays: 1}
            ExpiredObjectDeleteMarker: true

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

  # What the tasks may do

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

  # Apart from its role, which the bucket names.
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
            # These four know no resources.
            Resource: '*'

  # The load balancer

  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Metadata:
      # The service follows the balancer, whose creation gives the file system's DNS name the 90 s that it needs.
      After: !If [OnEfs, [!Ref MountTargetA, !Ref MountTargetB, !Ref MountTargetC], '']
      checkov:
        skip:
          - id: CKV_AWS_91
            comment: AccessLogBucket switches them on.
          - id: CKV_AWS_150
            comment: DeletionProtection switches it on.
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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_378
            comment: HTTPS where Tls is on.
    Properties:
      VpcId: !Ref Vpc
      TargetType: ip
      Protocol: !If [HasTls, HTTPS, HTTP]
      Port: 6333
      # Ready is what the entrypoint says. The times are the shortest that AWS allows: a dead task gets requests for 12 s.
      HealthCheckProtocol: !If [HasTls, HTTPS, HTTP]
      HealthCheckPort: '6336'
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        - {Key: deregistration_delay.timeout_seconds, Value: '15'}
        # Until a check notices it, a task that answers with errors gets fewer requests. By the number of open ones it would
        # get most of them, because it is the quickest.
        - {Key: load_balancing.algorithm.type, Value: weighted_random}
        - {Key: load_balancing.algorithm.anomaly_mitigation, Value: 'on'}

  StatusRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Listener
      Priority: 1
      # The page, and the entrypoint's routes, which all need the key. None of these paths is Qdrant's.
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/status, /v1/*]}}]
      Actions: [{Type: forward, TargetGroupArn: !Ref StatusTargets}]

  StatusTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_378
            comment: HTTPS where Tls is on.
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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_378
            comment: HTTPS where Tls is on.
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

  # Who is told

  FinalBackups:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '?"set.last_failed" ?"set.last_absent"'
      MetricTransformations: [{MetricNamespace: !Ref AWS::StackName, MetricName: no_final_backup, MetricValue: '1'}]

  NoFinalBackup:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Tasks stopped without a complete final backup. The log says what is missing.
      Namespace: !Ref AWS::StackName
      MetricName: no_final_backup
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching

  # These two are created after the service is ready, so that its start raises neither.
  QdrantNoTaskAnswers: {Condition: IsRunning, DependsOn: Service}
  QdrantNoTaskReady: {DependsOn: Service}

  # It rolls a deployment back. During a restore too few tasks are ready to raise it; a repair holds new tasks back.
  NewTaskAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A new task has not become ready for 8 minutes, while the others are. A running deployment is rolled back.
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
      EvaluationPeriods: 8
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching

  ReplicationAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasReplica
    DependsOn: Service
    Properties:
      AlarmDescription: The replica of the store in the other region is over 30 minutes behind (EFS), or replication fails (S3).
      # A query, because CloudFormation does not know the replica's id, which is a dimension.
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

  CertificateAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The certificate of the load balancer expires within 14 days.
      Namespace: AWS/CertificateManager
      MetricName: DaysToExpiry
      Dimensions: [{Name: CertificateArn, Value: !If [MakesCertificate, !Ref Certificate, !Ref CertificateArn]}]
      Statistic: Minimum
      Period: 86400
      EvaluationPeriods: 1
      ComparisonOperator: LessThanThreshold
      Threshold: 14

  ReadyTasksAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: IsRunning
    DependsOn: Service
    Properties:
      AlarmDescription: For 15 minutes fewer tasks were ready than are wanted.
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

  FailedRequestsAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Service
    Properties:
      AlarmDescription: For 3 of 5 minutes the load balancer itself answered requests with an error, because no task did.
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
          {"type": "metric", "width": 12, "properties": {"title": "Response time, 99 of 100", "region": "${AWS::Region}", "period": 60, "stat": "p99",
            "metrics": [["AWS/ApplicationELB", "TargetResponseTime", "LoadBalancer", "${Balancer.LoadBalancerFullName}"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Processor and memory of the tasks, percent", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["AWS/ECS", "CPUUtilization", "ClusterName", "${Cluster}", "ServiceName", "${Service.Name}"], [".", "MemoryUtilization", ".", ".", ".", "."]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Shards without all copies, and silent nodes", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_shards_incomplete"], [".", "entrypoint_shards_unavailable"], [".", "entrypoint_nodes_silent"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Age of the newest backup, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_set_age_seconds"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Free disk of the fullest task, bytes", "region": "${AWS::Region}", "period": 60, "stat": "Minimum",
            "metrics": [["${AWS::StackName}", "kubelet_volume_stats_available_bytes"]]}},
          {"type": "metric", "width": 12, "properties": {"title": "Canary, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_canary_duration_seconds"]]}},
          {"type": "log", "width": 24, "properties": {"title": "What a person must look at", "region": "${AWS::Region}", "view": "table",
            "query": "SOURCE '${Logs}' | filter event = 'alarm' | sort @timestamp desc | limit 50"}}
        ]}

Outputs:
  Url:
    Description: Where clients reach the cluster.
    Value: !Sub
      - https://${Host}
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  StatusUrl:
    Description: The page that shows how the cluster is. It asks for the API key.
    Value: !Sub
      - https://${Host}/status
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  DashboardUrl:
    Description: Qdrant's dashboard. It asks for the API key.
    Value: !Sub
      - https://${Host}/dashboard
      - Host: !If [HasDomain, !Ref DomainName, !GetAtt Balancer.DNSName]
  MetricsUrl:
    Description: The dashboard in CloudWatch.
    Value: !Sub 'https://${AWS::Region}.console.aws.amazon.com/cloudwatch/home?region=${AWS::Region}#dashboards/dashboard/${Dashboard}'
  BackupStore:
    Description: The file system or bucket with records and backups. It stays when the stack is deleted.
    Value: !If [OnEfs, !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId], !If [HasBucket, !Ref BucketName, !Ref Bucket]]
  LoadBalancerArn: {Value: !Ref Balancer}
  LoadBalancerDnsName: {Value: !GetAtt Balancer.DNSName}
  LoadBalancerZoneId: {Value: !GetAtt Balancer.CanonicalHostedZoneID}
