AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  A Qdrant cluster that looks after itself: one ECS service of identical Fargate tasks behind an internal load balancer.
  How to use it: deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: What runs}
        Parameters: [Image, Architecture, State, Tasks, Size, Disk]
      - Label: {default: Where}
        Parameters: [Vpc, SubnetA, SubnetB, SubnetC, PublicAddresses, ClientCidr]
      - Label: {default: Name and certificate}
        Parameters: [CertificateArn, DomainName, HostedZoneId, Grpc, Tls]
      - Label: {default: Backups}
        Parameters: [Store, BackupInterval, FileSystemId, ReplicaRegion]
      - Label: {default: Operation}
        Parameters: [GracePeriod, Shell, LogDays, AlarmEmail]

Parameters:
  Image:
    Type: String
    Description: The image in a private ECR repository, by digest (ACCOUNT.dkr.ecr.REGION.amazonaws.com/NAME@sha256:...).
    AllowedPattern: '[0-9]{12}\.dkr\.ecr\.[a-z0-9-]+\.amazonaws\.com/[a-z0-9._/-]+@sha256:[0-9a-f]{64}'
    ConstraintDescription: must be an image in a private ECR repository, named by its sha256 digest
  Architecture:
    Type: String
    Description: The processors of the tasks. The image must be built for them.
    Default: X86_64
    AllowedValues: [X86_64, ARM64]
  State:
    Type: String
    Description: Whether tasks run. When stopped, they make a final backup and end; when running again, they restore it.
    Default: running
    AllowedValues: [running, stopped]
  Tasks:
    Type: String
    Description: How many tasks the cluster has. Multiples of three survive the loss of an Availability Zone best.
    Default: '6'
    AllowedValues: ['3', '5', '6', '7', '9']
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

  Vpc:
    Type: AWS::EC2::VPC::Id
    Description: The VPC. It needs DNS support and DNS host names.
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in the first Availability Zone, with a way to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: The same in the second Availability Zone.
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: The same in the third Availability Zone.
  PublicAddresses:
    Type: String
    Description: ENABLED only in subnets whose way out is an internet gateway. The security groups let nobody in from there.
    Default: DISABLED
    AllowedValues: [DISABLED, ENABLED]
  ClientCidr:
    Type: String
    Description: The private addresses that may reach the load balancer, such as the range of the VPC.
    Default: 10.0.0.0/8
    AllowedPattern: '(10|172\.(1[6-9]|2[0-9]|3[01])|192\.168)(\.[0-9]{1,3}){2,3}/([89]|[12][0-9]|3[0-2])'
    ConstraintDescription: must be a range of private IPv4 addresses such as 10.0.0.0/16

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
    Description: Whether gRPC clients are served, at port 6334.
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
  FileSystemId:
    Type: String
    Description: An EFS file system with backups to begin from, such as a replica from another region. Empty for a new one. Never change it later.
    Default: ''
    AllowedPattern: '|fs-[0-9a-f]{8,40}'
    ConstraintDescription: must be empty or the id of a file system
  ReplicaRegion:
    Type: String
    Description: The region that gets a replica of the new file system. Empty for none.
    Default: ''
    AllowedPattern: '|[a-z]{2}(-[a-z]+)+-[0-9]'
    ConstraintDescription: must be empty or a region such as eu-west-1

  GracePeriod:
    Type: Number
    Description: For how many seconds after its start ECS leaves a task alone that is not ready. Longer than a restore takes.
    Default: 3600
    MinValue: 600
    MaxValue: 86400
  Shell:
    Type: String
    Description: Whether ECS Exec opens a shell in tasks. It needs a root file system that can be written to.
    Default: 'off'
    AllowedValues: ['off', 'on']
  LogDays:
    Type: Number
    Description: For how many days logs are kept.
    Default: 30
    AllowedValues: [1, 3, 7, 14, 30, 60, 90, 180, 365]
  AlarmEmail:
    Type: String
    Description: An address that gets the alarms. Empty for nobody; the topic is there all the same.
    Default: ''
    AllowedPattern: '|[^@ ]+@[^@ ]+\.[^@ ]+'
    ConstraintDescription: must be empty or an e-mail address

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
      - Assert: !Equals [!Ref ReplicaRegion, '']
        AssertDescription: ReplicaRegion needs Store=efs.

Mappings:
  # MaximumPercent has room for one task more than wanted, so that ECS starts a successor before it stops anybody.
  Counts:
    '3': {Desired: 3, MaximumPercent: 134}
    '5': {Desired: 5, MaximumPercent: 120}
    '6': {Desired: 6, MaximumPercent: 117}
    '7': {Desired: 7, MaximumPercent: 115}
    '9': {Desired: 9, MaximumPercent: 112}
  Sizes:
    1x8: {Cpu: '1024', Memory: '8192'}
    2x8: {Cpu: '2048', Memory: '8192'}
    2x16: {Cpu: '2048', Memory: '16384'}
    4x30: {Cpu: '4096', Memory: '30720'}
    8x60: {Cpu: '8192', Memory: '61440'}
    16x120: {Cpu: '16384', Memory: '122880'}

Conditions:
  IsRunning: !Equals [!Ref State, running]
  OnEfs: !Equals [!Ref Store, efs]
  OnS3: !Equals [!Ref Store, s3]
  NewFileSystem: !And [{Condition: OnEfs}, !Equals [!Ref FileSystemId, '']]
  HasReplica: !Not [!Equals [!Ref ReplicaRegion, '']]
  HasDomain: !Not [!Equals [!Ref DomainName, '']]
  HasZone: !Not [!Equals [!Ref HostedZoneId, '']]
  MakesCertificate: !And [{Condition: HasZone}, !Equals [!Ref CertificateArn, '']]
  HasGrpc: !Equals [!Ref Grpc, 'on']
  HasTls: !Equals [!Ref Tls, 'on']
  HasShell: !Equals [!Ref Shell, 'on']
  HasEmail: !Not [!Equals [!Ref AlarmEmail, '']]

Resources:
  # The service

  Cluster:
    Type: AWS::ECS::Cluster
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_65
            comment: Container Insights is paid per metric, and no alarm here needs it.
    Properties:
      ClusterSettings: [{Name: containerInsights, Value: disabled}]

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
        - Name: storage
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
          PortMappings:
            - ContainerPort: 6333
            - ContainerPort: 6334
            - ContainerPort: 6335
            - ContainerPort: 6336
          Environment:
            - {Name: ENTRYPOINT_CLUSTER_SIZE, Value: !Ref Tasks}
            # Part of every record in the store: a restore in another stack needs the same.
            - {Name: ENTRYPOINT_SERVICE, Value: qdrant}
            - {Name: ENTRYPOINT_DNS_NAME, Value: !Sub 'qdrant.${AWS::StackName}.internal'}
            - Name: ENTRYPOINT_STORE
              Value: !If [OnEfs, 'file:///qdrant/snapshots/.cluster', !Sub 's3://${Bucket}/cluster']
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # What the alarms and the dashboard below are made from.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # The same as StopTimeout.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
            # Longer than the balancer's idle time-out, or it sends a request to a connection that is just being closed.
            - {Name: QDRANT__SERVICE__HTTP_KEEP_ALIVE_TIMEOUT_SEC, Value: '75'}
            - {Name: QDRANT__SERVICE__HTTP_CLIENT_REQUEST_TIMEOUT_SEC, Value: '75'}
            - !If [HasTls, {Name: QDRANT__SERVICE__ENABLE_TLS, Value: 'true'}, !Ref AWS::NoValue]
            - !If [HasTls, {Name: QDRANT__CLUSTER__P2P__ENABLE_TLS, Value: 'true'}, !Ref AWS::NoValue]
          Secrets:
            - {Name: QDRANT__SERVICE__API_KEY, ValueFrom: !Ref ApiKey}
          # Says that PID 1 is alive, and nothing about quorum or load: whoever fails it is replaced.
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

  Service:
    Type: AWS::ECS::Service
    # A target group without a listener is refused.
    DependsOn: [Listener, StatusRule]
    Metadata:
      # DependsOn for what is not always there: a task that cannot mount the file system does not start.
      After:
        - !If [HasGrpc, !Ref GrpcListener, !Ref AWS::NoValue]
        - !If [OnEfs, !Ref MountTargetA, !Ref AWS::NoValue]
        - !If [OnEfs, !Ref MountTargetB, !Ref AWS::NoValue]
        - !If [OnEfs, !Ref MountTargetC, !Ref AWS::NoValue]
      checkov:
        skip:
          - id: CKV_AWS_333
            comment: Off unless PublicAddresses asks for it; the security groups let nobody in from outside.
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref TaskDefinition
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      DesiredCount: !If [IsRunning, !FindInMap [Counts, !Ref Tasks, Desired], 0]
      AvailabilityZoneRebalancing: ENABLED
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: !FindInMap [Counts, !Ref Tasks, MaximumPercent]
        # Twelve, because the first tasks of a new stack may come before the file system's DNS name.
        DeploymentCircuitBreaker:
          Enable: true
          Rollback: true
          ThresholdConfiguration: {Type: COUNT, Value: 12}
      HealthCheckGracePeriodSeconds: !Ref GracePeriod
      EnableExecuteCommand: !If [HasShell, true, false]
      EnableECSManagedTags: true
      PropagateTags: SERVICE
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: !Ref PublicAddresses
          SecurityGroups: [!Ref TaskGroup]
          Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      ServiceRegistries: [{RegistryArn: !GetAtt Discovery.Arn}]
      LoadBalancers:
        - {ContainerName: qdrant, ContainerPort: 6333, TargetGroupArn: !Ref RestTargets}
        - {ContainerName: qdrant, ContainerPort: 6336, TargetGroupArn: !Ref StatusTargets}
        - !If
          - HasGrpc
          - {ContainerName: qdrant, ContainerPort: 6334, TargetGroupArn: !Ref GrpcTargets}
          - !Ref AWS::NoValue

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Retain
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_158
            comment: CloudWatch encrypts logs with a key of its own; they hold no data of collections and no key.
    Properties:
      RetentionInDays: !Ref LogDays

  ApiKey:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Retain
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_149
            comment: The account's own key for Secrets Manager encrypts it.
    Properties:
      Description: !Sub 'The API key of the Qdrant cluster ${AWS::StackName}'
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}

  # How tasks find each other

  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Properties:
      Name: !Sub '${AWS::StackName}.internal'
      Vpc: !Ref Vpc
      # For so long DNS remembers that nobody was there.
      Properties: {DnsProperties: {SOA: {TTL: 5}}}

  Discovery:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: qdrant
      NamespaceId: !Ref Namespace
      # No health check: with one, the first healthy task would hide all the others that still form the cluster.
      DnsConfig:
        RoutingPolicy: MULTIVALUE
        DnsRecords: [{Type: A, TTL: 5}]

  # Who may reach whom

  BalancerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The load balancer of the Qdrant cluster
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 443, ToPort: 443, CidrIp: !Ref ClientCidr, Description: REST and dashboard}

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
    Condition: OnS3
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
        ServerSideEncryptionConfiguration: [{ServerSideEncryptionByDefault: {SSEAlgorithm: AES256}}]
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

  BucketPolicy:
    Type: AWS::S3::BucketPolicy
    Condition: OnS3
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
                Action: ecs:UpdateTaskProtection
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
                  Resource: !GetAtt Bucket.Arn
                - Effect: Allow
                  Action: [s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload]
                  Resource: !Sub '${Bucket.Arn}/cluster/*'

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

  ExecutionRole:
    Type: AWS::IAM::Role
    Properties:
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
                # It knows no resources.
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
                Resource: !Ref ApiKey

  # The load balancer

  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_91
            comment: Access logs need a bucket of their own.
          - id: CKV_AWS_150
            comment: It holds nothing, and a stack must be deletable.
    Properties:
      Type: application
      Scheme: internal
      Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      SecurityGroups: [!Ref BalancerGroup]
      LoadBalancerAttributes:
        - {Key: idle_timeout.timeout_seconds, Value: '60'}
        - {Key: routing.http.drop_invalid_header_fields.enabled, Value: 'true'}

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
      # The page and what it and clients read, all with a key. None of these paths is Qdrant's, and none changes anything.
      Conditions: [{Field: path-pattern, PathPatternConfig: {Values: [/status, /v1/overview, /v1/status, /v1/plan, /v1/peers]}}]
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

  Alarms:
    Type: AWS::SNS::Topic
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_26
            comment: CloudWatch may not use the account's own key for SNS; alarms hold no data of collections.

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
          # EventBridge is refused by a statement with a condition.
          - Sid: events
            Effect: Allow
            Principal: {Service: events.amazonaws.com}
            Action: sns:Publish
            Resource: !Ref Alarms

  AlarmsByEmail:
    Type: AWS::SNS::Subscription
    Condition: HasEmail
    Properties: {TopicArn: !Ref Alarms, Protocol: email, Endpoint: !Ref AlarmEmail}

  # Alarms of docs/runbook.md, made by a test.
  QdrantNoTaskAnswers: {Type: AWS::CloudWatch::Alarm, Condition: IsRunning, Properties: {Namespace: !Ref AWS::StackName, MetricName: entrypoint_ready, Statistic: Maximum, ComparisonOperator: LessThanThreshold, Threshold: 1, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: breaching, AlarmActions: [!Ref Alarms]}}
  QdrantNoTaskReady: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: entrypoint_ready, Statistic: Maximum, ComparisonOperator: LessThanThreshold, Threshold: 1, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantShardLost: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_shard_lost, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantShardUnavailable: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_shard_unavailable, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantAddressOccupied: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_address_occupied, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantQuorumLost: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_quorum_lost, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantQuorumRecovery: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_quorum_recovery, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantQuorumRecoveryStuck: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_quorum_recovery_stuck, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantClusterLost: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_cluster_lost, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantRestoreWaits: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_restore_waits, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantRestoreFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_restore_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDataForeign: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_data_foreign, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantStoreForeign: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_store_foreign, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantClustersContradict: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_clusters_contradict, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantNodeUnreadable: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_node_unreadable, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDataFenced: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_data_fenced, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDataCannotRun: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_data_cannot_run, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantFoundingFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_founding_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantNotAMember: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_not_a_member, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantQuarantineBlocks: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_quarantine_blocks, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDiskUnreadable: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_disk_unreadable, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDiskFull: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_disk_full, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDiskHigh: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_disk_high, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantDiskFillsSoon: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_disk_fills_soon, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantMemoryHigh: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_memory_high, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantMemoryFillsSoon: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_memory_fills_soon, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantOutOfMemory: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_out_of_memory, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantKeyRefused: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_key_refused, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantQdrantRestarts: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_qdrant_restarts, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantNodeSilent: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_node_silent, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantCopiesMissing: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_copies_missing, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantCopiesDiverged: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_copies_diverged, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantRepairBlind: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_repair_blind, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantRepairFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_repair_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantRepairStuck: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_repair_stuck, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantBackupOverdue: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_backup_overdue, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantBackupsNeedAttention: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_backups_need_attention, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantVerificationFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_verification_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantStoreFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_store_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantStoreUnrecorded: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_store_unrecorded, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantCanaryFails: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_canary_fails, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantNotProtected: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_not_protected, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 2, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  QdrantNoTaskWanted: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: alarm_no_task_wanted, Statistic: Maximum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 3, DatapointsToAlarm: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}
  # /Alarms
  FinalBackups: {Type: AWS::Logs::MetricFilter, Properties: {LogGroupName: !Ref Logs, FilterPattern: '"set.last_failed"', MetricTransformations: [{MetricNamespace: !Ref AWS::StackName, MetricName: no_final_backup, MetricValue: '1'}]}}
  NoFinalBackup: {Type: AWS::CloudWatch::Alarm, Properties: {Namespace: !Ref AWS::StackName, MetricName: no_final_backup, Statistic: Sum, ComparisonOperator: GreaterThanThreshold, Threshold: 0, Period: 60, EvaluationPeriods: 1, TreatMissingData: notBreaching, AlarmActions: [!Ref Alarms]}}

  ReadyTasksAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: IsRunning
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
      Threshold: !FindInMap [Counts, !Ref Tasks, Desired]
      TreatMissingData: breaching
      AlarmActions: [!Ref Alarms]
      OKActions: [!Ref Alarms]

  FailedRequestsAlarm:
    Type: AWS::CloudWatch::Alarm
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
      AlarmActions: [!Ref Alarms]

  FailedDeployments:
    Type: AWS::Events::Rule
    Properties:
      Description: ECS has given a deployment up.
      EventPattern:
        source: [aws.ecs]
        detail-type: [ECS Deployment State Change]
        resources: [!Ref Service]
        detail: {eventName: [SERVICE_DEPLOYMENT_FAILED]}
      Targets: [{Id: alarms, Arn: !Ref Alarms}]

  Dashboard:
    Type: AWS::CloudWatch::Dashboard
    Properties:
      DashboardBody: !Sub |
        {"widgets": [
          {"type": "metric", "width": 12, "height": 6, "properties": {"title": "Ready tasks", "region": "${AWS::Region}", "period": 60, "stat": "Minimum",
            "metrics": [["AWS/ApplicationELB", "HealthyHostCount", "TargetGroup", "${RestTargets.TargetGroupFullName}", "LoadBalancer", "${Balancer.LoadBalancerFullName}"]]}},
          {"type": "metric", "width": 12, "height": 6, "x": 12, "properties": {"title": "Requests and errors", "region": "${AWS::Region}", "period": 60, "stat": "Sum",
            "metrics": [["AWS/ApplicationELB", "RequestCount", "LoadBalancer", "${Balancer.LoadBalancerFullName}"],
              [".", "HTTPCode_Target_5XX_Count", ".", "."], [".", "HTTPCode_ELB_5XX_Count", ".", "."]]}},
          {"type": "metric", "width": 12, "height": 6, "y": 6, "properties": {"title": "Response time, 99 of 100", "region": "${AWS::Region}", "period": 60, "stat": "p99",
            "metrics": [["AWS/ApplicationELB", "TargetResponseTime", "LoadBalancer", "${Balancer.LoadBalancerFullName}"]]}},
          {"type": "metric", "width": 12, "height": 6, "x": 12, "y": 6, "properties": {"title": "Processor and memory of the tasks, percent", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["AWS/ECS", "CPUUtilization", "ClusterName", "${Cluster}", "ServiceName", "${Service.Name}"], [".", "MemoryUtilization", ".", ".", ".", "."]]}},
          {"type": "metric", "width": 12, "height": 6, "y": 12, "properties": {"title": "Shards without all copies, and silent nodes", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_shards_incomplete"], [".", "entrypoint_shards_unavailable"], [".", "entrypoint_nodes_silent"]]}},
          {"type": "metric", "width": 12, "height": 6, "x": 12, "y": 12, "properties": {"title": "Age of the newest backup, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_set_age_seconds"]]}},
          {"type": "metric", "width": 12, "height": 6, "y": 18, "properties": {"title": "Free disk of the fullest task, bytes", "region": "${AWS::Region}", "period": 60, "stat": "Minimum",
            "metrics": [["${AWS::StackName}", "kubelet_volume_stats_available_bytes"]]}},
          {"type": "metric", "width": 12, "height": 6, "x": 12, "y": 18, "properties": {"title": "Canary, seconds", "region": "${AWS::Region}", "period": 60, "stat": "Maximum",
            "metrics": [["${AWS::StackName}", "entrypoint_canary_duration_seconds"]]}},
          {"type": "log", "width": 24, "height": 6, "y": 24, "properties": {"title": "What a person must look at", "region": "${AWS::Region}", "view": "table",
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
  ApiKeySecret:
    Description: The secret that holds the API key.
    Value: !Ref ApiKey
  MetricsUrl:
    Description: The dashboard in CloudWatch.
    Value: !Sub 'https://${AWS::Region}.console.aws.amazon.com/cloudwatch/home?region=${AWS::Region}#dashboards/dashboard/${Dashboard}'
  BackupStore:
    Description: The file system or bucket with records and backups. It stays when the stack is deleted.
    Value: !If [OnS3, !Ref Bucket, !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]]
