# Generated from cluster.yaml.in by deploy/aws/generate. Do not edit.
# See docs/how-to/autoscaling.md.
AWSTemplateFormatVersion: "2010-09-09"
Description: Three etcd voters and a spare in an Auto Scaling group, bootstrapped and repaired by chronik-agent

Parameters:
  Vpc:
    Type: AWS::EC2::VPC::Id
    Description: A VPC with DNS host names, which etcd advertises to its clients
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: >-
      A subnet with a route to the download URLs and to the EC2, Auto Scaling, CloudFormation, S3, Secrets Manager and
      Systems Manager APIs. Reach S3 through a gateway endpoint, or a NAT gateway bills every backup
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: Such a subnet in a second zone
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: Such a subnet in a third zone
  AgentUrl:
    Type: String
    Description: s3:// or permanent https:// URL of chronik-agent-VERSION-linux-ARCH.tar.gz
    AllowedPattern: ^(https|s3)://[^\s']+$
  AgentSha256:
    Type: String
    Description: SHA-256 checksum of the agent's tarball
    AllowedPattern: ^[0-9a-f]{64}$
  EtcdUrl:
    Type: String
    Description: s3:// or permanent https:// URL of etcd-VERSION-linux-ARCH.tar.gz, preferably 3.5.33 or later
    AllowedPattern: ^(https|s3)://[^\s']+$
  EtcdSha256:
    Type: String
    Description: SHA-256 checksum of etcd's tarball
    AllowedPattern: ^[0-9a-f]{64}$
  Image:
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Description: SSM parameter that names an Amazon Linux 2023 image
    Default: /aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64
  InstanceType:
    Type: String
    Default: m6i.large
  VolumeSize:
    Type: Number
    Description: Size in GiB of the root volume, which holds etcd's data
    Default: 30
    MinValue: 8
  Instances:
    Type: Number
    Description: Minimum size of the group. Three instances vote, and a fourth is the spare that makes repairs fast
    Default: 4
    MinValue: 3
    MaxValue: 5
  Compaction:
    Type: String
    Description: How much history etcd keeps, such as 1h, or 0 for all. auto is 1h, or 0 if the stack was created by 0.2.0
    Default: auto
    AllowedPattern: ^(auto|0|[0-9]+[mh])$
  AutoDefrag:
    Type: String
    Description: Whether the agents defragment etcd. auto is true, unless the stack was created without this parameter
    Default: auto
    AllowedValues: [auto, "true", "false"]
  ReportUnhealthy:
    Type: String
    Description: Whether to replace an instance whose etcd cannot be repaired. auto is true, unless the stack was created by 0.2.0
    Default: auto
    AllowedValues: [auto, "true", "false"]
  AutoRecover:
    Type: String
    Description: >-
      Whether to recover from a lost majority without an operator. true deletes each volume with its instance, so losing
      all instances loses the writes since the last backup. The group then retains any instance that does not hand over its
      data, until you terminate it
    Default: "false"
    AllowedValues: ["true", "false"]
  RestoreFrom:
    Type: String
    Description: >-
      s3://BUCKET[/PREFIX] in this region, such as another stack's output Backups, or one snapshot. A new stack starts
      from it, and can only read it
    Default: ""
    AllowedPattern: ^(s3://[a-z0-9.-]+(/[\w.=+-]+)*)?$
  Secrets:
    Type: String
    Description: >-
      Full ARN of your Secrets Manager secret with the file from `chronik-agent secrets create`. Its key encrypts the
      backups, so it must outlive the stack
    Default: ""
    AllowedPattern: ^(arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[\w/+=.@-]+)?$
  Tls:
    Type: String
    Description: Whether etcd requires mutual TLS, with the CA in Secrets. It cannot be changed after the stack's creation
    Default: "false"
    AllowedValues: ["true", "false"]

Rules:
  TlsNeedsSecrets:
    RuleCondition: !Equals [!Ref Tls, "true"]
    Assertions:
      - Assert: !Not [!Equals [!Ref Secrets, ""]]
        AssertDescription: Tls=true needs a CA; set Secrets

Conditions:
  HasSecrets: !Not [!Equals [!Ref Secrets, ""]]
  HasTls: !Equals [!Ref Tls, "true"]
  HasSource: !Not [!Equals [!Ref RestoreFrom, ""]]
  RecoversAutomatically: !Equals [!Ref AutoRecover, "true"]
  AgentIsInS3: !Equals [!Select [0, !Split ["://", !Ref AgentUrl]], s3]
  EtcdIsInS3: !Equals [!Select [0, !Split ["://", !Ref EtcdUrl]], s3]

Resources:
  # Secrets Manager generates text, not bytes. The gossip key is the SHA-256 digest of this text.
  GossipSecret:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Retain
    Properties:
      Description: !Sub Source of the gossip key of ${AWS::StackName}
      GenerateSecretString:
        PasswordLength: 64
        ExcludePunctuation: true

  BackupBucket:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault:
              SSEAlgorithm: AES256
      OwnershipControls:
        Rules:
          - ObjectOwnership: BucketOwnerEnforced
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true
      # The agents expire backups. A rule by age would also delete the only backup of an idle or lost cluster.
      LifecycleConfiguration:
        Rules:
          - Status: Enabled
            AbortIncompleteMultipartUpload:
              DaysAfterInitiation: 1

  BackupBucketPolicy:
    Type: AWS::S3::BucketPolicy
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      Bucket: !Ref BackupBucket
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Deny
            Principal: "*"
            Action: s3:*
            Resource: [!GetAtt BackupBucket.Arn, !Sub "${BackupBucket.Arn}/*"]
            Condition:
              Bool:
                aws:SecureTransport: "false"

  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal:
              Service: ec2.amazonaws.com
            Action: sts:AssumeRole
      Policies:
        - PolicyName: chronik-agent
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              # These actions cannot be restricted to specific resources.
              - Effect: Allow
                Action:
                  - ec2:DescribeInstances
                  - ec2:DescribeVolumes
                  - ec2:DescribeLaunchTemplateVersions
                  - autoscaling:DescribeAutoScalingGroups
                  - autoscaling:DescribeAutoScalingInstances
                Resource: "*"
              # Session Manager. The managed policy would also let the servers read every parameter in the account.
              - Effect: Allow
                Action:
                  - ssm:UpdateInstanceInformation
                  - ssmmessages:CreateControlChannel
                  - ssmmessages:CreateDataChannel
                  - ssmmessages:OpenControlChannel
                  - ssmmessages:OpenDataChannel
                Resource: "*"
              # By name, because a reference to the group would be circular.
              - Effect: Allow
                Action:
                  - autoscaling:CompleteLifecycleAction
                  - autoscaling:RecordLifecycleActionHeartbeat
                  - autoscaling:SetInstanceHealth
                Resource: !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}
              - Effect: Allow
                Action: [secretsmanager:GetSecretValue]
                Resource: !Ref GossipSecret
              - !If
                - HasSecrets
                - Effect: Allow
                  Action: [secretsmanager:GetSecretValue]
                  Resource: !Ref Secrets
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: [cloudformation:DescribeStacks, cloudformation:SignalResource]
                Resource: !Ref AWS::StackId
              - Effect: Allow
                Action: [s3:ListBucket]
                Resource: !GetAtt BackupBucket.Arn
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject, s3:AbortMultipartUpload]
                Resource: !Sub ${BackupBucket.Arn}/*
              # The records of the cluster's existence are never deleted.
              - Effect: Allow
                Action: [s3:DeleteObject]
                Resource: [!Sub "${BackupBucket.Arn}/*/backups/*", !Sub "${BackupBucket.Arn}/*/probes/*"]
              # A failed installation gives up its empty volume.
              - Effect: Allow
                Action: [ec2:ModifyInstanceAttribute]
                Resource: "*"
                Condition:
                  StringEquals:
                    aws:ResourceTag/chronik: !Ref AWS::StackName
              # The appended slashes keep the selections valid for an empty value.
              - !If
                - HasSource
                - Effect: Allow
                  Action: [s3:ListBucket, s3:GetObject]
                  Resource:
                    - !Sub
                      - arn:${AWS::Partition}:s3:::${Bucket}
                      - Bucket: !Select [2, !Split [/, !Sub "${RestoreFrom}//"]]
                    - !Sub
                      - arn:${AWS::Partition}:s3:::${Prefix}/*
                      - Prefix: !Select [1, !Split [//, !Sub "${RestoreFrom}//"]]
                    - !Sub
                      - arn:${AWS::Partition}:s3:::${Object}
                      - Object: !Select [1, !Split [//, !Sub "${RestoreFrom}//"]]
                - !Ref AWS::NoValue
              - !If
                - AgentIsInS3
                - Effect: Allow
                  Action: [s3:GetObject]
                  Resource: !Sub
                    - arn:${AWS::Partition}:s3:::${Object}
                    - Object: !Select [1, !Split ["://", !Ref AgentUrl]]
                - !Ref AWS::NoValue
              - !If
                - EtcdIsInS3
                - Effect: Allow
                  Action: [s3:GetObject]
                  Resource: !Sub
                    - arn:${AWS::Partition}:s3:::${Object}
                    - Object: !Select [1, !Split ["://", !Ref EtcdUrl]]
                - !Ref AWS::NoValue

  InstanceProfile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles: [!Ref Role]

  ClientSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Clients of etcd
      VpcId: !Ref Vpc

  ServerSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: etcd servers and their agents
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - Description: etcd clients
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 2379
          ToPort: 2379
        - Description: Metrics
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 7948
          ToPort: 7948
        - Description: etcd clients through the load balancer
          SourceSecurityGroupId: !Ref LoadBalancerSecurityGroup
          IpProtocol: tcp
          FromPort: 2379
          ToPort: 2379
        - Description: Health checks
          SourceSecurityGroupId: !Ref LoadBalancerSecurityGroup
          IpProtocol: tcp
          FromPort: 7948
          ToPort: 7948

  LoadBalancerSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Load balancer of etcd
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - Description: etcd clients
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 2379
          ToPort: 2379

  EtcdIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: etcd between servers
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: tcp
      FromPort: 2379
      ToPort: 2380

  GossipTcpIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Gossip
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: tcp
      FromPort: 7946
      ToPort: 7946

  GossipUdpIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Gossip
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: udp
      FromPort: 7946
      ToPort: 7946

  LoadBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties:
      Type: network
      Scheme: internal
      Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      SecurityGroups: [!Ref LoadBalancerSecurityGroup]
      LoadBalancerAttributes:
        - Key: load_balancing.cross_zone.enabled
          Value: "true"

  # Only voters pass this check, because a learner refuses writes. The group must not use it, or it would replace the spare.
  TargetGroup:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      Protocol: TCP
      Port: 2379
      HealthCheckProtocol: HTTP
      HealthCheckPort: "7948"
      HealthCheckPath: /v1/health?for=vote
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 3
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        - Key: deregistration_delay.timeout_seconds
          Value: "10"

  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Protocol: TCP
      Port: 2379
      DefaultActions:
        - Type: forward
          TargetGroupArn: !Ref TargetGroup

  LaunchTemplate:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      # Version 1 dates from the stack's creation, so this text tells the user data which defaults apply. 0.2.0 set none.
      VersionDescription: !If [HasTls, defaults-0.4-tls, defaults-0.4]
      LaunchTemplateData:
        ImageId: !Ref Image
        InstanceType: !Ref InstanceType
        IamInstanceProfile:
          Arn: !GetAtt InstanceProfile.Arn
        SecurityGroupIds: [!Ref ServerSecurityGroup]
        MetadataOptions:
          HttpEndpoint: enabled
          HttpTokens: required
          HttpPutResponseHopLimit: 1
        BlockDeviceMappings:
          - DeviceName: /dev/xvda
            Ebs:
              VolumeType: gp3
              VolumeSize: !Ref VolumeSize
              Encrypted: true
              # Any volume may hold the latest writes. For that reason, a kept volume also prevents automatic recovery.
              DeleteOnTermination: !If [RecoversAutomatically, true, false]
        TagSpecifications:
          - ResourceType: volume
            Tags:
              - Key: chronik
                Value: !Ref AWS::StackName
        UserData:
          Fn::Base64: !Sub |
            #!/bin/bash
            set -euo pipefail
            export AWS_DEFAULT_REGION='${AWS::Region}' AWS_RETRY_MODE=standard AWS_MAX_ATTEMPTS=10
            instance=$(cat /var/lib/cloud/data/instance-id)
            work=$(mktemp -d)

            # CloudFormation accepts signals only while it waits for them.
            signal() {
                aws cloudformation signal-resource --stack-name '${AWS::StackName}' --logical-resource-id Group \
                    --unique-id "$instance" --status "$1" --cli-connect-timeout 5 || true
            }

            # Usage: complete_hook NAME RESULT. The hook may not be waiting yet.
            complete_hook() {
                for _ in {1..60}; do
                    aws autoscaling complete-lifecycle-action --auto-scaling-group-name '${AWS::StackName}' \
                        --lifecycle-hook-name "$1" --instance-id "$instance" --lifecycle-action-result "$2" && break
                    sleep 5
                done
            }

            # etcd has never run here. The group retries at once, so each attempt would otherwise leave a volume or a
            # retained instance behind.
            abandon() {
                if aws ec2 modify-instance-attribute --instance-id "$instance" \
                    --block-device-mappings 'DeviceName=/dev/xvda,Ebs={DeleteOnTermination=true}'; then
                    complete_hook chronik-launch ABANDON
                fi
                signal FAILURE
                if ${AutoRecover}; then complete_hook chronik-terminate CONTINUE; fi
            }
            # This script also runs on a volume that comes from another instance.
            [[ -e /var/lib/etcd/member ]] || trap abandon EXIT

            # Usage: unpack URL SHA256 DIRECTORY
            unpack() {
                if [[ $1 == s3://* ]]; then
                    aws s3 cp --only-show-errors "$1" "$work/download"
                else
                    curl --fail --silent --show-error --location --retry 10 --retry-all-errors --output "$work/download" "$1"
                fi
                sha256sum --check --quiet <<<"$2  $work/download"
                tar --extract --file "$work/download" --directory "$3" --strip-components 1 --no-same-owner --no-overwrite-dir
            }
            unpack '${AgentUrl}' '${AgentSha256}' /usr/local
            unpack '${EtcdUrl}' '${EtcdSha256}' "$work"
            install "$work/etcd" "$work"/etcd?tl /usr/bin/
            rm -rf "$work"
            install -m 644 /usr/local/share/doc/chronik-agent/examples/etcd.service /etc/systemd/system/

            aws secretsmanager get-secret-value --secret-id '${GossipSecret}' --query SecretString --output text |
                openssl dgst -sha256 -binary | base64 | install -m 600 /dev/stdin /etc/chronik-agent.keys

            # The agent runs as a dynamic user, which cannot read root's file. systemd gives it a private copy.
            mkdir -p /etc/systemd/system/chronik-agent.service.d
            cat >/etc/systemd/system/chronik-agent.service.d/key.conf <<'EOF'
            [Service]
            LoadCredential=keys:/etc/chronik-agent.keys
            Environment=CHRONIK_AGENT_ENCRYPT_KEY_FILE=%d/keys
            EOF

            # Only root, the agent and etcd get the token that changes need.
            drop_in=/usr/local/share/doc/chronik-agent/examples/token.conf
            openssl rand -hex 32 | install -D -m 600 /dev/stdin /etc/chronik-agent/token
            for unit in chronik-agent etcd; do
                mkdir -p "/etc/systemd/system/$unit.service.d"
                install -m 644 $drop_in "/etc/systemd/system/$unit.service.d/"
            done

            # Compaction discards history and a report ends an instance, so an updated stack gets them only by choice.
            template=$(aws ec2 describe-instances --instance-ids "$instance" --output text \
                --query "Reservations[].Instances[].Tags[?Key=='aws:ec2launchtemplate:id'].Value[]") || true
            defaults=$(aws ec2 describe-launch-template-versions --launch-template-id "$template" --versions 1 \
                --query 'LaunchTemplateVersions[0].VersionDescription' --output text) || true

            # Usage: setting PARAMETER NEW_DEFAULT OLD_DEFAULT
            setting() {
                if [[ $1 != auto ]]; then echo "$1"; elif [[ $defaults == defaults-* ]]; then echo "$2"; else echo "$3"; fi
            }
            cat >/etc/systemd/system/etcd.service.d/compaction.conf <<EOF
            [Service]
            Environment=ETCD_AUTO_COMPACTION_RETENTION=$(setting '${Compaction}' 1h 0)
            EOF

            cat >/etc/chronik-agent.toml <<'EOF'
            retry-join = ["provider=aws tag_key=chronik tag_value=${AWS::StackName}"]
            bootstrap-expect = 3
            voters = 3
            server = "etcd"
            require-encryption = true
            metrics = "0.0.0.0:7948"
            aws-lifecycle-hook = "chronik-terminate"
            join-only = true
            EOF

            # Only the stack's first instances may bootstrap. Later ones would replace a lost cluster with an empty one.
            stack=$(aws cloudformation describe-stacks --stack-name '${AWS::StackName}' --cli-connect-timeout 5 \
                --query 'Stacks[0].StackStatus' --output text) || true
            [[ $stack != CREATE_IN_PROGRESS ]] || sed -i '/^join-only/s/true/false/' /etc/chronik-agent.toml

            agent=/usr/local/bin/chronik-agent
            cat >>/etc/chronik-agent.toml <<EOF
            aws-launch-hook = "chronik-launch"
            aws-report-unhealthy = $(setting '${ReportUnhealthy}' true false)
            EOF

            # The target group needs two failed checks, 5 s apart, and time to act on them.
            echo 'drain-time = "15s"' >>/etc/chronik-agent.toml

            [[ $defaults == defaults-0.3 ]] && defrag=false || defrag=true
            echo "auto-defrag = $(setting '${AutoDefrag}' "$defrag" false)" >>/etc/chronik-agent.toml

            printf '%s\n' 'backup = "s3://${BackupBucket}"' 'auto-recover = ${AutoRecover}' >>/etc/chronik-agent.toml

            source='${RestoreFrom}'
            if [[ $source && $stack == CREATE_IN_PROGRESS ]]; then
                echo "restore-from = '$source'" >>/etc/chronik-agent.toml
            fi

            # This instance could not reach the others.
            [[ $defaults == *-tls ]] && had_tls=true || had_tls=false
            if [[ $defaults && $had_tls != '${Tls}' ]]; then
                echo "The stack was created with Tls=$had_tls: keep that, or create a new stack with RestoreFrom" >&2
                exit 1
            fi

            # Usage: credential UNIT FILE VARIABLE
            credential() {
                printf '%s\n' '[Service]' "LoadCredential=$2:/etc/chronik-agent/$2" "Environment=CHRONIK_AGENT_$3=%d/$2" \
                    >"/etc/systemd/system/$1.service.d/$2.conf"
            }
            arn='${Secrets}'
            if [[ $arn ]]; then
                secrets=$(aws secretsmanager get-secret-value --secret-id "$arn" --query SecretString --output text)
                if [[ $secrets != *AGE-SECRET-KEY-1*-----END* ]]; then
                    echo "$arn is not a secrets file: store the whole file, with --secret-string file://FILE" >&2
                    exit 1
                fi
                grep AGE-SECRET-KEY-1 <<<"$secrets" | install -m 600 /dev/stdin /etc/chronik-agent/backup.key
                credential chronik-agent backup.key BACKUP_KEY_FILE
            fi
            if ${Tls}; then
                sed -n '/-----BEGIN/,/-----END/p' <<<"$secrets" | install -m 600 /dev/stdin /etc/chronik-agent/ca.pem
                credential chronik-agent ca.pem TLS_CA_FILE
                credential etcd ca.pem TLS_CA_FILE
                echo 'tls-name = ["${LoadBalancer.DNSName}"]' >>/etc/chronik-agent.toml
                $agent tls issue root --out /etc/chronik-agent
                printf 'export ETCDCTL_%s\n' ENDPOINTS=https://127.0.0.1:2379 CACERT=/etc/chronik-agent/ca.crt \
                    CERT=/etc/chronik-agent/root.crt KEY=/etc/chronik-agent/root.key >/etc/chronik-agent/etcdctl.env
            fi

            # Tarballs for another architecture have the right checksums too.
            /usr/bin/etcd --version
            systemctl daemon-reload
            trap - EXIT
            systemctl enable --now --no-block chronik-agent etcd

            if [[ $stack == CREATE_IN_PROGRESS ]]; then
                until $agent health --for caught-up; do sleep 5; done
                sed -i '/^join-only/s/false/true/; /^restore-from/d' /etc/chronik-agent.toml
                signal SUCCESS
            fi

  Group:
    Type: AWS::AutoScaling::AutoScalingGroup
    DependsOn: [BackupBucketPolicy, EtcdIngress, GossipTcpIngress, GossipUdpIngress, Listener]
    CreationPolicy:
      ResourceSignal:
        Count: 3
        Timeout: PT30M
    # A rolling update would terminate each instance before it launches the successor.
    UpdatePolicy:
      AutoScalingInstanceRefresh:
        Strategy: Rolling
        Preferences:
          MinHealthyPercentage: 100
          MaxHealthyPercentage: 110
    Properties:
      AutoScalingGroupName: !Ref AWS::StackName
      LaunchTemplate:
        LaunchTemplateId: !Ref LaunchTemplate
        Version: !GetAtt LaunchTemplate.LatestVersionNumber
      VPCZoneIdentifier: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      TargetGroupARNs: [!Ref TargetGroup]
      MinSize: !Ref Instances
      MaxSize: "6"
      # Launch before terminating.
      InstanceMaintenancePolicy:
        MinHealthyPercentage: 100
        MaxHealthyPercentage: 110
      # The launch hook already waits for etcd.
      DefaultInstanceWarmup: 0
      # Both timeouts exceed the ten minutes for which a voter that is down, but not terminated, blocks other changes.
      # The agent's heartbeats extend a hook to 100 times its timeout, or 48 hours at most.
      LifecycleHookSpecificationList:
        # The longest timeout that AWS allows, because a new member must first copy the data.
        - LifecycleHookName: chronik-launch
          LifecycleTransition: autoscaling:EC2_INSTANCE_LAUNCHING
          HeartbeatTimeout: 7200
          DefaultResult: ABANDON
        # The last voter never leaves, so deleting the stack waits until this hook times out or is deleted.
        - LifecycleHookName: chronik-terminate
          LifecycleTransition: autoscaling:EC2_INSTANCE_TERMINATING
          HeartbeatTimeout: 900
          DefaultResult: !If [RecoversAutomatically, ABANDON, CONTINUE]
      # An instance whose agent does not complete the hook may be stopped, or be part of a majority that is cut off.
      InstanceLifecyclePolicy: !If
        - RecoversAutomatically
        - RetentionTriggers:
            TerminateHookAbandon: retain
        - !Ref AWS::NoValue
      Tags:
        - Key: chronik
          Value: !Ref AWS::StackName
          PropagateAtLaunch: true

Outputs:
  Endpoint:
    Description: Stable client URL, which leads to the healthy voters
    Value: !If [HasTls, !Sub "https://${LoadBalancer.DNSName}:2379", !Sub "http://${LoadBalancer.DNSName}:2379"]
  ClientSecurityGroup:
    Description: Instances in this security group can reach etcd on port 2379. Unless Tls is true, they need no certificate
    Value: !Ref ClientSecurityGroup
  Servers:
    Description: Provider spec that lists etcd's client addresses, for `chronik-agent discover`
    Value: !Sub provider=aws region=${AWS::Region} tag_key=chronik tag_value=${AWS::StackName} port=2379
  Backups:
    Description: The agents' --backup, which outlives the stack
    Value: !Sub s3://${BackupBucket}
