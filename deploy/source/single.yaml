AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  One Qdrant on one Fargate task that is stopped in the evening and started in the morning: it makes a final backup when
  it stops and restores it when it starts. How to use it: deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: What runs}
        Parameters: [Image, Architecture, Size, Disk, Variables]
      - Label: {default: When}
        Parameters: [Start, Stop, TimeZone]
      - Label: {default: Where}
        Parameters: [Vpc, SubnetA, SubnetB, PublicAddresses, ClientCidr, NamespaceId, NamespaceName]
      - Label: {default: Backups and operation}
        Parameters: [BackupInterval, FileSystemId, LogDays, AlarmEmail, AlarmTopicArn]
      - Label: {default: Secrets and keys}
        Parameters: [ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn, PreviousBackupPasswordSecretArn, KmsKeyArn, PermissionsBoundary]

Parameters:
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

  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in one Availability Zone, with a way to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: The same in another Availability Zone, for the day on which the first one fails.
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

Conditions:
  NewFileSystem: !Equals [!Ref FileSystemId, '']

Resources:
  # ---- The service ----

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
          # `env` replaces itself with the entrypoint, which so stays PID 1.
          EntryPoint: !If [HasVariables, !Split [' ', !Sub '/usr/bin/env ${Variables} /qdrant/entrypoint'], !Ref AWS::NoValue]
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
            - Name: ENTRYPOINT_DNS_NAME
              Value: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
            - {Name: ENTRYPOINT_STORE, Value: 'file:///qdrant/snapshots/.cluster'}
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # What the alarms below are made from.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # The same as StopTimeout: the final backup has to fit into it.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
            # The longest that ECS grants. It renews none while more tasks are protected than desired.
            - {Name: ENTRYPOINT_PROTECTION_MINUTES, Value: '2880'}
          Secrets:
            - {Name: QDRANT__SERVICE__API_KEY, ValueFrom: !Ref ActiveApiKey}
            - !If [HasAltKey, {Name: QDRANT__SERVICE__ALT_API_KEY, ValueFrom: !Ref ActiveAltApiKey}, !Ref AWS::NoValue]
            - !If [HasReadOnlyKey, {Name: QDRANT__SERVICE__READ_ONLY_API_KEY, ValueFrom: !Ref ReadOnlyKeySecretArn}, !Ref AWS::NoValue]
            - !If [HasPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD, ValueFrom: !Ref BackupPasswordSecretArn}, !Ref AWS::NoValue]
            - !If [HasPreviousPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS, ValueFrom: !Ref ActivePreviousPassword}, !Ref AWS::NoValue]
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
        # The breaker does not count a task whose PID 1 runs while its Qdrant does not.
        Alarms: {Enable: true, Rollback: true, AlarmNames: [!Ref QdrantQdrantRestarts, !Ref QdrantKeyRefused, !Ref QdrantNotAMember]}
      EnableExecuteCommand: false
      EnableECSManagedTags: true
      PropagateTags: SERVICE
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: !Ref PublicAddresses
          SecurityGroups: [!Ref TaskGroup, !Ref DeletionGate]
          Subnets: [!Ref SubnetA, !Ref SubnetB]
      ServiceRegistries: [{RegistryArn: !GetAtt Discovery.Arn}]

  # This also creates the mount targets before the service: a task that cannot mount the file system does not start.
  DeletionGate:
    DependsOn: [Cluster, TaskDefinition, MountTargetA, MountTargetB, AmongTasks, FailedBackups, FailedBackupAlarm, AlarmsPolicy]
    Metadata:
      # DependsOn for what is not always there.
      After: !If [HasEmail, !Ref AlarmsByEmail, '']

  # ---- Each day ----

  StartSchedule:
    Type: AWS::Scheduler::Schedule
    Metadata: {checkov: {skip: [{id: CKV_AWS_297, comment: The input holds no secret.}]}}
    Properties:
      Description: !Sub 'Starts the Qdrant ${AWS::StackName}'
      GroupName: !Ref Schedules
      ScheduleExpression: !Sub 'cron(${Start} *)'
      ScheduleExpressionTimezone: !Ref TimeZone
      FlexibleTimeWindow: {Mode: 'OFF'}
      Target:
        Arn: !Sub 'arn:${AWS::Partition}:scheduler:::aws-sdk:ecs:updateService'
        RoleArn: !GetAtt ScheduleRole.Arn
        Input: !Sub '{"Cluster": "${Cluster}", "Service": "${Service.Name}", "DesiredCount": 1}'

  StopSchedule:
    Type: AWS::Scheduler::Schedule
    Metadata: {checkov: {skip: [{id: CKV_AWS_297, comment: The input holds no secret.}]}}
    Properties:
      Description: !Sub 'Stops the Qdrant ${AWS::StackName}'
      GroupName: !Ref Schedules
      ScheduleExpression: !Sub 'cron(${Stop} *)'
      ScheduleExpressionTimezone: !Ref TimeZone
      FlexibleTimeWindow: {Mode: 'OFF'}
      Target:
        Arn: !Sub 'arn:${AWS::Partition}:scheduler:::aws-sdk:ecs:updateService'
        RoleArn: !GetAtt ScheduleRole.Arn
        Input: !Sub '{"Cluster": "${Cluster}", "Service": "${Service.Name}", "DesiredCount": 0}'

  Schedules:
    Type: AWS::Scheduler::ScheduleGroup

  ScheduleAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The schedule could not start or stop the task.
      Namespace: AWS/Scheduler
      MetricName: TargetErrorCount
      Dimensions: [{Name: ScheduleGroup, Value: !Ref Schedules}]
      Statistic: Sum
      Period: 300
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching

  NotReadyAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Service
    Properties:
      AlarmDescription: The task has run for 30 minutes without becoming ready. Its status page says why.
      Namespace: !Ref AWS::StackName
      MetricName: entrypoint_ready
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 30
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: notBreaching

  ScheduleRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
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

  # ---- Who is told ----

  # A task that does not start tells no figure, as little as one that sleeps.
  FailedStarts:
    Type: AWS::Events::Rule
    Properties:
      EventPattern:
        source: [aws.ecs]
        detail-type: [ECS Task State Change]
        detail: {clusterArn: [!GetAtt Cluster.Arn], lastStatus: [STOPPED], stopCode: [TaskFailedToStart, EssentialContainerExited]}
      Targets: [{Id: alarms, Arn: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}]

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

Outputs:
  Url:
    Description: Where clients reach Qdrant, from within the VPC.
    Value: !Sub
      - http://${Host}:6333
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  StatusUrl:
    Description: The page that shows how it is. It asks for the API key.
    Value: !Sub
      - http://${Host}:6336
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  DashboardUrl:
    Description: Qdrant's dashboard. It asks for the API key.
    Value: !Sub
      - http://${Host}:6333/dashboard
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  ReadyUrl:
    Description: Answers 200 when the restore of the morning is finished, and Qdrant serves.
    Value: !Sub
      - http://${Host}:6336/readyz
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  BackupStore:
    Description: The file system with records and backups. It stays when the stack is deleted.
    Value: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
