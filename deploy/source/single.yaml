# deploy/build.py completes and minifies this file into ../single.yaml.
AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  Single Qdrant node on ECS Fargate that is stopped and started on a schedule. It makes a final backup when
  it stops, and restores that backup when it starts. See deploy/README.md.

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: {default: Task}
        Parameters: [Image, Architecture, Size, Disk, Variables]
      - Label: {default: Schedule}
        Parameters: [Start, Stop, TimeZone]
      - Label: {default: Network}
        Parameters: [Vpc, SubnetA, SubnetB, PublicAddresses, ClientCidr, NamespaceId, NamespaceName]
      - Label: {default: Backups and operations}
        Parameters: [BackupInterval, ProtectedCopyDays, FileSystemId, LogDays, AlarmEmail, AlarmTopicArn]
      - Label: {default: Restore from another stack}
        Parameters: [RestoreBucket, RestoreFileSystemId, RestorePasswordSecretArn]
      - Label: {default: Secrets and keys}
        Parameters: [ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn, PreviousBackupPasswordSecretArn, KmsKeyArn, PermissionsBoundary]

# These are taken from cluster-full.yaml, with the conditions that they need and the alarms that the task raises.
Shared:
  Parameters: [Image, Architecture, Variables, Vpc, PublicAddresses, NamespaceId, NamespaceName, FileSystemId,
    ApiKeySecretArn, AltApiKeySecretArn, ReadOnlyKeySecretArn, BackupPasswordSecretArn,
    PreviousBackupPasswordSecretArn, RestoreBucket, RestoreFileSystemId, RestorePasswordSecretArn, KmsKeyArn,
    PermissionsBoundary, LogDays, AlarmEmail, AlarmTopicArn, ProtectedCopyDays]
  Rules: [Namespace, PreviousPassword]
  Mappings: [Sizes]
  Resources: [Cluster, Logs, ApiKey, ActiveApiKey, ActiveAltApiKey, ActivePreviousPassword, ActiveRestorePassword,
    RestoreBucketRights, RestoreFileSystemRights, Namespace, Discovery, ExecutionRole, Alarms, AlarmsPolicy,
    AlarmsByEmail, FailedDeployments, RetirementNotices, TaskRole, FileSystem, AccessPoint, MountTargetA,
    MountTargetB, CopyVault, CopyPlan, CopySelection, CopyRole, FailedCopyJobs]
  Outputs: [ApiKeySecret, ClusterName, ServiceName, TaskSecurityGroup, LogGroup, AlarmTopic, CopyVault, CopyRoleArn]

Parameters:
  Size:
    Type: String
    Description: vCPUs x GB of memory.
    Default: 1x8
    AllowedValues: [1x8, 2x8, 2x16, 4x30, 8x60, 16x120]
  Disk:
    Type: Number
    Description: GiB of disk. Must hold the data, plus as much again for the optimizer and backup tests.
    Default: 30
    MinValue: 21
    MaxValue: 200

  Start:
    Type: String
    Description: Start schedule, as cron fields (minute, hour, day of month, month, day of week).
    Default: 0 7 ? * MON-FRI
    AllowedPattern: '[0-9]{1,2} [0-9]{1,2} [0-9?*/,L-]+ [A-Z0-9*/,-]+ [A-Z0-9?*/,#L-]+'
    ConstraintDescription: must be five EventBridge Scheduler cron fields, such as 0 7 ? * MON-FRI
  Stop:
    Type: String
    Description: Stop schedule, in the same format as Start.
    Default: 0 19 ? * MON-FRI
    AllowedPattern: '[0-9]{1,2} [0-9]{1,2} [0-9?*/,L-]+ [A-Z0-9*/,-]+ [A-Z0-9?*/,#L-]+'
    ConstraintDescription: must be five EventBridge Scheduler cron fields, such as 0 19 ? * MON-FRI
  TimeZone:
    Type: String
    Description: Time zone of Start and Stop, such as Europe/Berlin.
    Default: UTC
    AllowedPattern: 'UTC|[A-Z][A-Za-z_]+(/[A-Za-z0-9_+-]+){1,2}'
    ConstraintDescription: must be UTC or an IANA time zone such as Europe/Berlin

  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet with a route to ECR, ECS, CloudWatch Logs and Secrets Manager.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet in a second Availability Zone, in case the first one fails.
  ClientCidr:
    Type: String
    Description: Private address range that can reach Qdrant, such as the VPC's range.
    Default: 10.0.0.0/8
    AllowedPattern: '(10|172\.(1[6-9]|2[0-9]|3[01])|192\.168)(\.[0-9]{1,3}){2,3}/([89]|[12][0-9]|3[0-2])'
    ConstraintDescription: must be a range of private IPv4 addresses such as 10.0.0.0/16

  BackupInterval:
    Type: String
    Description: Time between scheduled backups. The write log holds the writes between them.
    Default: 15m
    AllowedValues: [5m, 10m, 15m, 30m, 1h, 2h, 4h, 6h, 12h, 24h]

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
          # `env` execs the entrypoint, so the entrypoint is still PID 1.
          EntryPoint: !If [HasVariables, !Split [' ', !Sub '/usr/bin/env ${Variables} /qdrant/entrypoint'], !Ref AWS::NoValue]
          PortMappings:
            - ContainerPort: 6333
            - ContainerPort: 6334
            - ContainerPort: 6335
            - ContainerPort: 6336
          Environment:
            - {Name: ENTRYPOINT_CLUSTER_SIZE, Value: '1'}
            # Recorded in the store, so a stack that restores these backups must use the same name.
            - {Name: ENTRYPOINT_SERVICE, Value: qdrant}
            # During an update, the new task finds the old one by this name.
            - Name: ENTRYPOINT_DNS_NAME
              Value: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
            - {Name: ENTRYPOINT_STORE, Value: 'file:///qdrant/snapshots/.cluster'}
            - {Name: ENTRYPOINT_BACKUP_INTERVAL, Value: !Ref BackupInterval}
            # Emits the metrics that the alarms use.
            - {Name: ENTRYPOINT_CLOUDWATCH, Value: 1m}
            - {Name: ENTRYPOINT_CLOUDWATCH_NAMESPACE, Value: !Ref AWS::StackName}
            # Must equal StopTimeout. The final backup has to finish within it.
            - {Name: ENTRYPOINT_STOP_TIMEOUT, Value: 120s}
            # The maximum. ECS does not renew protection while more tasks are protected than desired.
            - {Name: ENTRYPOINT_PROTECTION_MINUTES, Value: '2880'}
          Secrets:
            - {Name: QDRANT__SERVICE__API_KEY, ValueFrom: !Ref ActiveApiKey}
            - !If [HasAltKey, {Name: QDRANT__SERVICE__ALT_API_KEY, ValueFrom: !Ref ActiveAltApiKey}, !Ref AWS::NoValue]
            - !If [HasReadOnlyKey, {Name: QDRANT__SERVICE__READ_ONLY_API_KEY, ValueFrom: !Ref ReadOnlyKeySecretArn}, !Ref AWS::NoValue]
            - !If [HasPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD, ValueFrom: !Ref BackupPasswordSecretArn}, !Ref AWS::NoValue]
            - !If [HasPreviousPassword, {Name: ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS, ValueFrom: !Ref ActivePreviousPassword}, !Ref AWS::NoValue]
            - !If [HasRestorePassword, {Name: ENTRYPOINT_RESTORE_PASSWORD, ValueFrom: !Ref ActiveRestorePassword}, !Ref AWS::NoValue]
          # Checks only that the entrypoint is alive, not restores or load, because ECS replaces a task that fails it.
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

  # DesiredCount is omitted, so that a stack update keeps the count that the schedule has set.
  Service:
    Type: AWS::ECS::Service
    # checkov:skip=CKV_AWS_333:Off unless PublicAddresses is ENABLED. The security group blocks outside traffic.
    Metadata:
      # Acts as DependsOn for a conditional resource.
      AfterRights: !If [HasRestoreFileSystem, !Ref RestoreFileSystemRights, !Ref AWS::NoValue]
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref TaskDefinition
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      AvailabilityZoneRebalancing: DISABLED
      # During an update, the new task starts first and takes over the data from the old one.
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: 200
        DeploymentCircuitBreaker:
          Enable: true
          Rollback: true
          ThresholdConfiguration: {Type: COUNT, Value: 12}
        # The circuit breaker misses a task whose entrypoint runs but whose Qdrant does not.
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

  # See cluster-full.yaml.
  # This also creates the mount targets before the service: a task that cannot mount the file system does not start.
  DeletionGate:
    Type: AWS::EC2::SecurityGroup
    DependsOn: [Cluster, TaskDefinition, MountTargetA, MountTargetB, AmongTasks, FailedBackups, FailedBackupAlarm, AlarmsPolicy]
    Metadata:
      # Acts as DependsOn for a conditional resource.
      After: !If [HasEmail, !Ref AlarmsByEmail, '']
    Properties:
      GroupDescription: Outlasts the tasks
      VpcId: !Ref Vpc

  # ---- Schedule ----

  StartSchedule:
    Type: AWS::Scheduler::Schedule
    # checkov:skip=CKV_AWS_297:The input holds no secret.
    Properties:
      Description: !Sub 'Starts Qdrant in ${AWS::StackName}'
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
    # checkov:skip=CKV_AWS_297:The input holds no secret.
    Properties:
      Description: !Sub 'Stops Qdrant in ${AWS::StackName}'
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
      AlarmDescription: The schedule failed to start or stop the task. docs/runbook.md#schedulealarm
      Namespace: AWS/Scheduler
      MetricName: TargetErrorCount
      Dimensions: [{Name: ScheduleGroup, Value: !Ref Schedules}]
      Statistic: Sum
      Period: 300
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

  NotReadyAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Service
    Properties:
      AlarmDescription: The task has been running for 30 minutes without becoming ready. docs/runbook.md#notreadyalarm
      Namespace: !Ref AWS::StackName
      MetricName: entrypoint_ready
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 30
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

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
    Properties: {GroupId: !Ref TaskGroup, SourceSecurityGroupId: !Ref TaskGroup, IpProtocol: tcp, FromPort: 6333, ToPort: 6336, Description: Between the old and new task during an update}

  # ---- The store ----

  FileSystemGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The file system of the Qdrant
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 2049, ToPort: 2049, SourceSecurityGroupId: !Ref TaskGroup, Description: NFS}

  # ---- Alarms ----

  # Metrics cannot detect a failed start, because a task that is stopped by the schedule also reports none.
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
      AlarmDescription: The task stopped without a final backup. The last seconds of writes may be lost. docs/runbook.md#failedbackupalarm
      Namespace: !Sub 'Qdrant/${AWS::StackName}'
      MetricName: FailedFinalBackups
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]
      OKActions: [!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]

Outputs:
  Url:
    Description: Endpoint for clients inside the VPC.
    Value: !Sub
      - http://${Host}:6333
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  StatusUrl:
    Description: Status page. Requires the API key.
    Value: !Sub
      - http://${Host}:6336
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  DashboardUrl:
    Description: Qdrant's dashboard. Requires the API key.
    Value: !Sub
      - http://${Host}:6333/dashboard
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  ReadyUrl:
    Description: Returns 200 once the restore has finished and Qdrant is serving.
    Value: !Sub
      - http://${Host}:6336/readyz
      - Host: !If [NewNamespace, !Sub 'qdrant.${AWS::StackName}.internal', !Sub '${AWS::StackName}.${NamespaceName}']
  BackupStore:
    Description: File system that holds the backups. Retained when the stack is deleted.
    Value: !If [NewFileSystem, !Ref FileSystem, !Ref FileSystemId]
