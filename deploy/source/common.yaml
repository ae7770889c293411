# Shared by all templates. deploy/build.py merges this file into each of them.
Parameters:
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
  Variables:
    Type: String
    Description: Extra environment variables. QDRANT_ and ENTRYPOINT_ variables as NAME=VALUE, separated by spaces. Not for secrets.
    Default: ''
    AllowedPattern: '|(QDRANT_|ENTRYPOINT_)\w+=\S+( (QDRANT_|ENTRYPOINT_)\w+=\S+)*'
  Vpc:
    Type: AWS::EC2::VPC::Id
    Description: VPC ID. DNS support and DNS hostnames must be enabled.
  PublicAddresses:
    Type: String
    Description: Assign public IPs to tasks. Enable only in subnets that route through an internet gateway. The security groups still block outside traffic.
    Default: DISABLED
    AllowedValues: [DISABLED, ENABLED]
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
  FileSystemId:
    Type: String
    Description: Existing EFS store (immutable). The stack restores its backups, for example from a cross-region replica. Leave empty to create one.
    Default: ''
    AllowedPattern: '|fs-[0-9a-f]{8,40}'
    ConstraintDescription: must be empty or a file system ID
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
  KmsKeyArn:
    Type: String
    Description: KMS key for disks, store, secrets, logs and topic (immutable).
    Default: ''
    AllowedPattern: '|arn:.+:key/.+'
  PermissionsBoundary:
    Type: String
    Description: Permissions boundary for all roles.
    Default: ''
    AllowedPattern: '|arn:.+:policy/.+'
  LogDays:
    Type: Number
    Description: Log retention in days.
    Default: 30
    AllowedValues: [1, 3, 7, 14, 30, 60, 90, 180, 365]
  AlarmEmail:
    Type: String
    Description: Email address for alarms. Optional. The SNS topic is created either way.
    Default: ''
    AllowedPattern: '|[^@ ]+@[^@ ]+\.[^@ ]+'
    ConstraintDescription: must be empty or an email address
  AlarmTopicArn:
    Type: String
    Description: Existing SNS topic for alarms. Leave empty to use the stack's own.
    Default: ''
    AllowedPattern: '|arn:.+:sns:.+'

Rules:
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

Conditions:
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

Resources:
  Cluster:
    Type: AWS::ECS::Cluster
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_65
            comment: Container Insights is billed per metric, and no alarm needs it.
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
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_158
            comment: CloudWatch encrypts logs with its own key. They contain no collection data and no keys.
    Properties:
      RetentionInDays: !Ref LogDays
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  ApiKey:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_149
            comment: The AWS managed key for Secrets Manager encrypts it.
    Properties:
      Description: !Sub 'The API key of ${AWS::StackName}. To rotate it, see docs/security.md.'
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Tasks read this copy. If they read the original, editing it would lock every new task out of the cluster.
  # A different ApiKeySecretArn renames the copy, which creates a new task definition revision.
  ActiveApiKey:
    Type: AWS::SecretsManager::Secret
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: Set KmsKeyArn to use a customer managed key.}]}}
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
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: Set KmsKeyArn to use a customer managed key.}]}}
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.alt', {Source: !Select [6, !Split [':', !Ref AltApiKeySecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${AltApiKeySecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Also a copy: the update that clears the parameter revokes access to the original at once, and ECS must still be
  # able to roll back to the revision that uses it.
  ActivePreviousPassword:
    Type: AWS::SecretsManager::Secret
    Condition: HasPreviousPassword
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: Set KmsKeyArn to use a customer managed key.}]}}
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.previous', {Source: !Select [6, !Split [':', !Ref PreviousBackupPasswordSecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${PreviousBackupPasswordSecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

  # Also a copy, for the same reason, and because the original may use the other stack's KMS key.
  ActiveRestorePassword:
    Type: AWS::SecretsManager::Secret
    Condition: HasRestorePassword
    Metadata: {checkov: {skip: [{id: CKV_AWS_149, comment: Set KmsKeyArn to use a customer managed key.}]}}
    Properties:
      Name: !Sub ['${AWS::StackName}/${Source}.restore', {Source: !Select [6, !Split [':', !Ref RestorePasswordSecretArn]]}]
      SecretString: !Sub '{{resolve:secretsmanager:${RestorePasswordSecretArn}}}'
      KmsKeyId: !If [HasKms, !Ref KmsKeyArn, !Ref AWS::NoValue]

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

  Service:
    Metadata:
      # Acts as DependsOn for a conditional resource.
      AfterRights: !If [HasRestoreFileSystem, !Ref RestoreFileSystemRights, !Ref AWS::NoValue]

  # CloudFormation considers a service deleted while its tasks are still stopping. This empty group cannot be deleted
  # until the last task is gone, so everything that it depends on outlives the final backup.
  DeletionGate:
    Type: AWS::EC2::SecurityGroup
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
                  # Tasks of older templates read the original.
                  - !Ref ApiKey
                  - !Sub 'arn:${AWS::Partition}:secretsmanager:${AWS::Region}:${AWS::AccountId}:secret:${AWS::StackName}/*'
                  - !If [HasReadOnlyKey, !Ref ReadOnlyKeySecretArn, !Ref AWS::NoValue]
                  - !If [HasPassword, !Ref BackupPasswordSecretArn, !Ref AWS::NoValue]
                  # The revision from before a password change reads this secret as its backup password.
                  - !If [HasPreviousPassword, !Ref PreviousBackupPasswordSecretArn, !Ref AWS::NoValue]
              - !If [HasKms, {Effect: Allow, Action: 'kms:Decrypt', Resource: !Ref KmsKeyArn}, !Ref AWS::NoValue]

  Alarms:
    Type: AWS::SNS::Topic
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_26
            comment: CloudWatch cannot use the AWS managed key for SNS. Alarms contain no collection data.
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

Outputs:
  ApiKeySecret:
    Description: Secret that holds the API key.
    Value: !If [HasKey, !Ref ApiKeySecretArn, !Ref ApiKey]
  ClusterName: {Value: !Ref Cluster}
  ServiceName: {Value: !GetAtt Service.Name}
  TaskSecurityGroup: {Value: !Ref TaskGroup}
  LogGroup: {Value: !Ref Logs}
  AlarmTopic: {Value: !If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]}
