AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  Self-managing Qdrant cluster on ECS Fargate, behind a load balancer.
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
        Parameters: [Store, BackupInterval, FileSystemId, BucketName, ReplicaRegion, ReplicaBucket]
      - Label: {default: Operations}
        Parameters: [GracePeriod, Shell, LogDays, AlarmEmail, AlarmTopicArn]
      - Label: {default: Restore from another stack}
        Parameters: [RestoreBucket, RestoreFileSystemId, RestorePasswordSecretArn]
      - Label: {default: Secrets and keys}
        Parameters: [ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn, PreviousBackupPasswordSecretArn, KmsKeyArn, PermissionsBoundary]

Parameters:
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
    Description: GiB of disk per task. Must hold its replicas, plus six times the largest shard for backup verification.
    Default: 50
    MinValue: 21
    MaxValue: 200
  VolumeSize:
    Type: Number
    Description: GiB of an EBS volume per task, which holds the replicas instead of Disk. 0 for none.
    Default: 0
    MinValue: 0
    MaxValue: 16384

  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 1. Needs a route to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 2.
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in zone 3.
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
  DirectSecurityGroup:
    Type: String
    Description: Security group whose members can reach the tasks directly, such as Prometheus.
    Default: ''
    AllowedPattern: '|sg-[0-9a-f]+'
  PublicSubnets:
    Type: String
    Description: Public subnets for the load balancer (immutable). Comma-separated. Leave empty for an internal load balancer.
    Default: ''
    AllowedPattern: '|subnet-[0-9a-f]+(,subnet-[0-9a-f]+)+'
  WebAclArn:
    Type: String
    Description: AWS WAF web ACL for the load balancer.
    Default: ''
    AllowedPattern: '|arn:.+:regional/webacl/.+'
  AccessLogBucket:
    Type: String
    Description: S3 bucket for the load balancer's access logs.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  IdleTimeout:
    Type: String
    Description: Idle timeout of the load balancer, in seconds.
    Default: '60'
    AllowedValues: ['60', '300', '3600']
  DeletionProtection:
    Type: String
    Description: Enable deletion protection on the load balancer.
    Default: 'false'
    AllowedValues: ['false', 'true']

  CertificateArn:
    Type: String
    Description: ACM certificate. Leave empty to have one created for DomainName in HostedZoneId.
    Default: ''
    AllowedPattern: '|arn:aws[a-z-]*:acm:[a-z0-9-]+:[0-9]{12}:certificate/[0-9a-f-]{36}'
    ConstraintDescription: must be empty or the ARN of an ACM certificate
  DomainName:
    Type: String
    Description: DNS name for clients. Leave empty to use the load balancer's own name.
    Default: ''
    AllowedPattern: '|([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]{2,63}'
    ConstraintDescription: must be empty or a lowercase DNS name
  HostedZoneId:
    Type: String
    Description: Public Route 53 zone of DomainName. The stack adds the DNS record and validates the certificate there. Optional.
    Default: ''
    AllowedPattern: '|Z[A-Z0-9]{1,31}'
    ConstraintDescription: must be empty or a hosted zone ID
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

  Store:
    Type: String
    Description: Backup store (immutable). Also holds the cluster's own records.
    Default: efs
    AllowedValues: [efs, s3]
  BackupInterval:
    Type: String
    Description: Time between backups. Losing all tasks loses the writes since the last backup.
    Default: 15m
    AllowedValues: [5m, 10m, 15m, 30m, 1h, 2h, 4h, 6h, 12h, 24h]
  BucketName:
    Type: String
    Description: Existing bucket for Store=s3 (immutable), such as a replica. Leave empty to create one.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  ReplicaBucket:
    Type: String
    Description: Versioned bucket in ReplicaRegion that the store is replicated to. Requires Store=s3.
    Default: ''
    AllowedPattern: '|[a-z0-9.-]+'
  ReplicaRegion:
    Type: String
    Description: Disaster recovery region. A newly created store and the generated API key are replicated there. Optional.
    Default: ''
    AllowedPattern: '|[a-z]{2}(-[a-z]+)+-[0-9]'
    ConstraintDescription: must be empty or a region such as eu-west-1

  GracePeriod:
    Type: Number
    Description: Health check grace period in seconds. Unlimited by default, because the cluster replaces failed tasks itself.
    Default: 2147483647
    MinValue: 600
    MaxValue: 2147483647
  Shell:
    Type: String
    Description: Enable ECS Exec. Needed only to inspect a task's disk. Makes the root file system writable.
    Default: 'off'
    AllowedValues: ['off', 'on']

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
        AssertDescription: With Store=s3, ReplicaRegion requires ReplicaBucket (cluster-full.yaml).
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

Mappings:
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

Resources:
  # The service

  TaskDefinition:
    Type: AWS::ECS::TaskDefinition
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_336
            comment: The root file system is read-only unless Shell is on. ECS Exec needs it to be writable.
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
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: It holds the number of tasks.}]}}
    Properties:
      Name: !Sub '${AWS::StackName}/tasks'
      SecretString: !Ref Tasks

  Service:
    Type: AWS::ECS::Service
    # ECS rejects a target group that has no listener.
    DependsOn: [Listener, StatusRule]
    Metadata:
      # Acts as DependsOn for a conditional resource.
      After: !If [HasGrpc, !Ref GrpcListener, '']
      checkov:
        skip:
          - id: CKV_AWS_333
            comment: Off unless PublicAddresses is ENABLED. The security groups block outside traffic.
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

  # Balancer implies the mount targets, and TaskDefinition implies the roles and the access point.
  DeletionGate:
    DependsOn: [Cluster, TaskDefinition, Balancer, AmongTasksRest, AmongTasksPeers, FinalBackups, NoFinalBackup, AlarmsPolicy]
    Metadata:
      After: [!If [HasEmail, !Ref AlarmsByEmail, ''], !If [HasReplicaBucket, !Ref ReplicationRights, '']]

  ApiKey:
    Properties:
      ReplicaRegions: !If [HasReplica, [{Region: !Ref ReplicaRegion}], !Ref AWS::NoValue]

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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_18
            comment: Only the tasks read it. CloudTrail can log access if required.
          - id: CKV_AWS_21
            comment: Backups are never overwritten, and only expired ones are deleted.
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
          # The incomplete uploads of a killed task are invisible, but billed.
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

  # IAM roles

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
    Metadata:
      # The service waits for the load balancer, whose creation covers the 90 s that EFS DNS needs to propagate.
      After: !If [OnEfs, [!Ref MountTargetA, !Ref MountTargetB, !Ref MountTargetC], '']
      checkov:
        skip:
          - id: CKV_AWS_91
            comment: Set AccessLogBucket to enable access logs.
          - id: CKV_AWS_150
            comment: Set DeletionProtection to enable it.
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
            comment: Uses HTTPS when Tls is on.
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
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/status, /v1/overview, /v1/status, /v1/plan, /v1/peers]}}]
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
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/v1/backups, /v1/sets, /v1/backup-requests/*, /v1/catalog, /v1/catalog/*]}}]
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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_378
            comment: Uses HTTPS when Tls is on.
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
            comment: Uses HTTPS when Tls is on.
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

  FinalBackups:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '?"set.last_failed" ?"set.last_absent"'
      MetricTransformations: [{MetricNamespace: !Ref AWS::StackName, MetricName: no_final_backup, MetricValue: '1'}]

  NoFinalBackup:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Tasks stopped without a complete final backup.
      Namespace: !Ref AWS::StackName
      MetricName: no_final_backup
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching

  # Created after the service is ready, so that they do not fire during the first start.
  QdrantNoTaskAnswers: {Condition: IsRunning, DependsOn: Service}
  QdrantNoTaskReady: {DependsOn: Service}

  # Triggers a rollback. It stays quiet during a restore (too few ready tasks) and a repair (which delays new tasks).
  NewTaskAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A new task has been unready for 8 minutes. Any running deployment rolls back.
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
      AlarmDescription: Store replication is over 30 minutes behind (EFS) or failing (S3).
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

  CertificateAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The load balancer's certificate expires within 14 days.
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
      AlarmDescription: Fewer tasks than desired have been ready for 15 minutes.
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
      AlarmDescription: The load balancer returned 5xx in 3 of 5 minutes because no task responded.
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
  LoadBalancerZoneId: {Value: !GetAtt Balancer.CanonicalHostedZoneID}
