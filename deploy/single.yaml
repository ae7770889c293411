AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  One Qdrant on one Fargate task that is stopped in the evening and started in the morning: it makes a final backup when
  it stops and restores it when it starts. How to use it: deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: What runs}
        Parameters: [Image, Architecture, Size, Disk]
      - Label: {default: When}
        Parameters: [Start, Stop, TimeZone]
      - Label: {default: Where}
        Parameters: [Vpc, SubnetA, SubnetB, PublicAddresses, ClientCidr]
      - Label: {default: Backups and operation}
        Parameters: [BackupInterval, FileSystemId, LogDays, AlarmEmail]

Parameters:
  Image:
    Type: String
    Description: The image in a private ECR repository, by digest (ACCOUNT.dkr.ecr.REGION.amazonaws.com/NAME@sha256:...).
    AllowedPattern: '[0-9]{12}\.dkr\.ecr\.[a-z0-9-]+\.amazonaws\.com/[a-z0-9._/-]+@sha256:[0-9a-f]{64}'
    ConstraintDescription: must be an image in a private ECR repository, named by its sha256 digest
  Architecture:
    Type: String
    Description: The processors of the task. The image must be built for them.
    Default: X86_64
    AllowedValues: [X86_64, ARM64]
  Size:
    Type: String
    Description: vCPUs and memory in GB of the task.
    Default: 1x8
    AllowedValues: [1x8, 2x8, 2x16, 4x30, 8x60, 16x120]
  Disk:
    Type: Number
    Description: Disk of the task in GiB. Holds the data, and twice the largest shard while backups are verified.
    Default: 30
    MinValue: 21
    MaxValue: 200

  Start:
    Type: String
    Description: When the task is started, as minute, hour, day of month, month and day of week.
    Default: 0 7 ? * MON-FRI
    AllowedPattern: '[0-9]{1,2} [0-9]{1,2} [0-9?*/,L-]+ [A-Z0-9*/,-]+ [A-Z0-9?*/,#L-]+'
    ConstraintDescription: must be five fields of a cron expression of EventBridge Scheduler such as 0 7 ? * MON-FRI
  Stop:
    Type: String
    Description: When it is stopped, in the same way.
    Default: 0 19 ? * MON-FRI
    AllowedPattern: '[0-9]{1,2} [0-9]{1,2} [0-9?*/,L-]+ [A-Z0-9*/,-]+ [A-Z0-9?*/,#L-]+'
    ConstraintDescription: must be five fields of a cron expression of EventBridge Scheduler such as 0 19 ? * MON-FRI
  TimeZone:
    Type: String
    Description: The time zone of both, such as Europe/Berlin.
    Default: UTC
    AllowedPattern: 'UTC|[A-Z][A-Za-z_]+(/[A-Za-z0-9_+-]+){1,2}'
    ConstraintDescription: must be UTC or a name of the time zone database such as Europe/Berlin

  Vpc:
    Type: AWS::EC2::VPC::Id
    Description: The VPC. It needs DNS support and DNS host names.
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in one Availability Zone, with a way to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: The same in another Availability Zone, for the day on which the first one fails.
  PublicAddresses:
    Type: String
    Description: ENABLED only in subnets whose way out is an internet gateway. The security group lets nobody in from there.
    Default: DISABLED
    AllowedValues: [DISABLED, ENABLED]
  ClientCidr:
    Type: String
    Description: The private addresses that may reach Qdrant, such as the range of the VPC.
    Default: 10.0.0.0/8
    AllowedPattern: '(10|172\.(1[6-9]|2[0-9]|3[01])|192\.168)(\.[0-9]{1,3}){2,3}/([89]|[12][0-9]|3[0-2])'
    ConstraintDescription: must be a range of private IPv4 addresses such as 10.0.0.0/16

  BackupInterval:
    Type: String
    Description: How often all collections are backed up beside the final backup. A killed task costs what was written since.
    Default: 15m
    AllowedValues: [5m, 10m, 15m, 30m, 1h, 2h, 4h, 6h, 12h, 24h]
  FileSystemId:
    Type: String
    Description: An EFS file system with backups to begin from, such as a replica from another region. Empty for a new one. Never change it later.
    Default: ''
    AllowedPattern: '|fs-[0-9a-f]{8,40}'
    ConstraintDescription: must be empty or the id of a file system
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

Mappings:
  Sizes:
    1x8: {Cpu: '1024', Memory: '8192'}
    2x8: {Cpu: '2048', Memory: '8192'}
    2x16: {Cpu: '2048', Memory: '16384'}
    4x30: {Cpu: '4096', Memory: '30720'}
    8x60: {Cpu: '8192', Memory: '61440'}
    16x120: {Cpu: '16384', Memory: '122880'}

Conditions:
  NewFileSystem: !Equals [!Ref FileSystemId, '']
  HasEmail: !Not [!Equals [!Ref AlarmEmail, '']]

Resources:
  # ---- The service ----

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
        - Name: snapshots
          EFSVolumeConfiguration:
            FilesystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref AccessPoint, IAM: ENABLED}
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
            - {Name: ENTRYPOINT_CLUSTER_SIZE, Value: '1'}
            # Part of every record in the store: a restore in another stack needs the same.
            - {Name: ENTRYPOINT_SERVICE, Value: qdrant}
            # By this name the new task of an update finds the old one.
            - {Name: ENTRYPOINT_DNS_NAME, Value: !Sub 'qdrant.${AWS::StackName}.internal'}
            - {Name: ENTRYPOINT_STORE, Value: 'file:///qdrant/snapshots/.cluster'}
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # What the alarms below are made from.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # The same as StopTimeout: the final backup has to fit into it.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
          Secrets:
            - {Name: QDRANT__SERVICE__API_KEY, ValueFrom: !Ref ApiKey}
          # Says that PID 1 is alive, and nothing about a restore or load: whoever fails it is replaced.
          HealthCheck:
            Command: [CMD, /qdrant/entrypoint, health]
            Interval: 10
            Timeout: 5
            Retries: 3
            StartPeriod: 30
          StopTimeout: 120
          ReadonlyRootFilesystem: true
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

  # DesiredCount is left out: an update of the stack keeps what the schedule has set.
  Service:
    Type: AWS::ECS::Service
    # A task that cannot mount the file system does not start.
    DependsOn: [MountTargetA, MountTargetB]
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_333
            comment: Off unless PublicAddresses asks for it; the security group lets nobody in from outside.
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref TaskDefinition
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      AvailabilityZoneRebalancing: DISABLED
      # In an update the new task starts first and takes the data over from the old one.
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: 200
        DeploymentCircuitBreaker:
          Enable: true
          Rollback: true
          ThresholdConfiguration: {Type: COUNT, Value: 12}
      EnableExecuteCommand: false
      EnableECSManagedTags: true
      PropagateTags: SERVICE
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: !Ref PublicAddresses
          SecurityGroups: [!Ref TaskGroup]
          Subnets: [!Ref SubnetA, !Ref SubnetB]
      ServiceRegistries: [{RegistryArn: !GetAtt Discovery.Arn}]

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
      Description: !Sub 'The API key of the Qdrant ${AWS::StackName}'
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}

  # ---- Each day ----

  StartEachDay:
    Type: AWS::Scheduler::Schedule
    Metadata: {checkov: {skip: [{id: CKV_AWS_297, comment: The input holds no secret.}]}}
    Properties:
      Description: !Sub 'Starts the Qdrant ${AWS::StackName}'
      ScheduleExpression: !Sub 'cron(${Start} *)'
      ScheduleExpressionTimezone: !Ref TimeZone
      FlexibleTimeWindow: {Mode: 'OFF'}
      Target:
        Arn: !Sub 'arn:${AWS::Partition}:scheduler:::aws-sdk:ecs:updateService'
        RoleArn: !GetAtt ScheduleRole.Arn
        Input: !Sub '{"Cluster": "${Cluster}", "Service": "${Service.Name}", "DesiredCount": 1}'

  StopEachDay:
    Type: AWS::Scheduler::Schedule
    Metadata: {checkov: {skip: [{id: CKV_AWS_297, comment: The input holds no secret.}]}}
    Properties:
      Description: !Sub 'Stops the Qdrant ${AWS::StackName}'
      ScheduleExpression: !Sub 'cron(${Stop} *)'
      ScheduleExpressionTimezone: !Ref TimeZone
      FlexibleTimeWindow: {Mode: 'OFF'}
      Target:
        Arn: !Sub 'arn:${AWS::Partition}:scheduler:::aws-sdk:ecs:updateService'
        RoleArn: !GetAtt ScheduleRole.Arn
        Input: !Sub '{"Cluster": "${Cluster}", "Service": "${Service.Name}", "DesiredCount": 0}'

  ScheduleRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: {Service: scheduler.amazonaws.com}
            Action: sts:AssumeRole
            Condition: {StringEquals: {'aws:SourceAccount': !Ref AWS::AccountId}}
      Policies:
        - PolicyName: start-and-stop
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: ecs:UpdateService
                Resource: !Ref Service

  # ---- How it is found ----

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
      # No health check: with one, the old and the new task of an update could not see each other.
      DnsConfig:
        RoutingPolicy: MULTIVALUE
        DnsRecords: [{Type: A, TTL: 5}]

  TaskGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The task of the Qdrant
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 6333, ToPort: 6334, CidrIp: !Ref ClientCidr, Description: REST and gRPC}
        - {IpProtocol: tcp, FromPort: 6336, ToPort: 6336, CidrIp: !Ref ClientCidr, Description: Readiness and status}

  AmongTasks:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6333, ToPort: 6336, Description: The old and the new task of an update}

  # ---- Where records and backups are kept ----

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
      FileSystemTags: [{Key: Name, Value: !Sub '${AWS::StackName}-qdrant'}]

  AccessPoint:
    Type: AWS::EFS::AccessPoint
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      PosixUser: {Uid: '1000', Gid: '1000'}
      RootDirectory:
        Path: /qdrant
        CreationInfo: {OwnerUid: '1000', OwnerGid: '1000', Permissions: '0750'}

  MountTargetA:
    Type: AWS::EFS::MountTarget
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      SubnetId: !Ref SubnetA
      SecurityGroups: [!Ref FileSystemGroup]

  MountTargetB:
    Type: AWS::EFS::MountTarget
    Properties:
      FileSystemId: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
      SubnetId: !Ref SubnetB
      SecurityGroups: [!Ref FileSystemGroup]

  FileSystemGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The file system of the Qdrant
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 2049, ToPort: 2049, SourceSecurityGroupId: !Ref TaskGroup, Description: NFS}

  # ---- What the task may do ----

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

  # ---- Who is told ----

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

  # A task that does not start tells no figure, as little as one that sleeps.
  FailedStarts:
    Type: AWS::Events::Rule
    Properties:
      EventPattern:
        source: [aws.ecs]
        detail-type: [ECS Task State Change]
        detail: {clusterArn: [!GetAtt Cluster.Arn], lastStatus: [STOPPED], stopCode: [TaskFailedToStart]}
      Targets: [{Id: alarms, Arn: !Ref Alarms}]

  AlarmsByEmail:
    Type: AWS::SNS::Subscription
    Condition: HasEmail
    Properties: {TopicArn: !Ref Alarms, Protocol: email, Endpoint: !Ref AlarmEmail}

  # That nobody answers or is wanted is no news here: it is so each evening.
  # Alarms of docs/runbook.md, made by a test.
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
  # /Alarms

  FailedBackups:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.event = "set.last_failed" }'
      MetricTransformations:
        - {MetricNamespace: !Sub 'Qdrant/${AWS::StackName}', MetricName: FailedFinalBackups, MetricValue: '1', DefaultValue: 0}

  FailedBackupAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The task ended without its final backup. What was written since the newest backup is lost (docs/backups.md).
      Namespace: !Sub 'Qdrant/${AWS::StackName}'
      MetricName: FailedFinalBackups
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!Ref Alarms]

Outputs:
  Url:
    Description: Where clients reach Qdrant, from within the VPC.
    Value: !Sub 'http://qdrant.${AWS::StackName}.internal:6333'
  StatusUrl:
    Description: The page that shows how it is. It asks for the API key.
    Value: !Sub 'http://qdrant.${AWS::StackName}.internal:6336'
  DashboardUrl:
    Description: Qdrant's dashboard. It asks for the API key.
    Value: !Sub 'http://qdrant.${AWS::StackName}.internal:6333/dashboard'
  ReadyUrl:
    Description: Answers 200 when the restore of the morning is finished, and Qdrant serves.
    Value: !Sub 'http://qdrant.${AWS::StackName}.internal:6336/readyz'
  ApiKeySecret:
    Description: The secret that holds the API key.
    Value: !Ref ApiKey
  BackupStore:
    Description: The file system with records and backups. It stays when the stack is deleted.
    Value: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
