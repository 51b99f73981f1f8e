# Generated from cluster.yaml.in by deploy/aws/generate. Do not edit.
# See docs/how-to/autoscaling.md.
AWSTemplateFormatVersion: "2010-09-09"
Description: Three Chronik servers in an Auto Scaling group, bootstrapped and repaired by chronik-agent

Parameters:
  Vpc:
    Type: AWS::EC2::VPC::Id
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: >-
      A subnet with a route to the download URLs and to the EC2, Auto Scaling, CloudFormation, S3, Secrets Manager and
      Systems Manager APIs. Reach S3 through a gateway endpoint, or a NAT gateway bills every download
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
  ChronikUrl:
    Type: String
    Description: s3:// or permanent https:// URL of chronik-server-linux-ARCH.tar.gz, version 2.23.11 for a new cluster
    AllowedPattern: ^(https|s3)://[^\s']+$
  ChronikSha256:
    Type: String
    Description: SHA-256 checksum of Chronik's tarball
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
    Description: Size in GiB of the root volume, which holds Chronik's data
    Default: 30
    MinValue: 8

Conditions:
  AgentIsInS3: !Equals [!Select [0, !Split ["://", !Ref AgentUrl]], s3]
  ChronikIsInS3: !Equals [!Select [0, !Split ["://", !Ref ChronikUrl]], s3]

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

  AdminSecret:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Retain
    Properties:
      Description: !Sub Admin API key of ${AWS::StackName}
      GenerateSecretString:
        PasswordLength: 64
        ExcludePunctuation: true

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
                Resource: !Sub arn:${AWS::Partition}:autoscaling:${AWS::Region}:${AWS::AccountId}:autoScalingGroup:*:autoScalingGroupName/${AWS::StackName}
              - Effect: Allow
                Action: [secretsmanager:GetSecretValue]
                Resource: !Ref GossipSecret
              - Effect: Allow
                Action: [secretsmanager:GetSecretValue]
                Resource: !Ref AdminSecret
              - Effect: Allow
                Action: [cloudformation:DescribeStacks, cloudformation:SignalResource]
                Resource: !Ref AWS::StackId
              # A failed installation gives up its empty volume.
              - Effect: Allow
                Action: [ec2:ModifyInstanceAttribute]
                Resource: "*"
                Condition:
                  StringEquals:
                    aws:ResourceTag/chronik: !Ref AWS::StackName
              - !If
                - AgentIsInS3
                - Effect: Allow
                  Action: [s3:GetObject]
                  Resource: !Sub
                    - arn:${AWS::Partition}:s3:::${Object}
                    - Object: !Select [1, !Split ["://", !Ref AgentUrl]]
                - !Ref AWS::NoValue
              - !If
                - ChronikIsInS3
                - Effect: Allow
                  Action: [s3:GetObject]
                  Resource: !Sub
                    - arn:${AWS::Partition}:s3:::${Object}
                    - Object: !Select [1, !Split ["://", !Ref ChronikUrl]]
                - !Ref AWS::NoValue

  InstanceProfile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles: [!Ref Role]

  ClientSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Clients of Chronik
      VpcId: !Ref Vpc

  ServerSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Chronik servers and their agents
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - Description: Kafka clients
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 9092
          ToPort: 9092
        - Description: Metrics
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 7948
          ToPort: 7948
        - Description: Kafka clients through the load balancer
          SourceSecurityGroupId: !Ref LoadBalancerSecurityGroup
          IpProtocol: tcp
          FromPort: 9092
          ToPort: 9092
        - Description: Health checks
          SourceSecurityGroupId: !Ref LoadBalancerSecurityGroup
          IpProtocol: tcp
          FromPort: 7948
          ToPort: 7948

  LoadBalancerSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Load balancer of Chronik
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - Description: Kafka clients
          SourceSecurityGroupId: !Ref ClientSecurityGroup
          IpProtocol: tcp
          FromPort: 9092
          ToPort: 9092

  RaftIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Raft
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: tcp
      FromPort: 5001
      ToPort: 5001

  AdminIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Admin API
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: tcp
      FromPort: 6092
      ToPort: 6092

  ReplicationIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Replication
      GroupId: !Ref ServerSecurityGroup
      SourceSecurityGroupId: !Ref ServerSecurityGroup
      IpProtocol: tcp
      FromPort: 9092
      ToPort: 9092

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

  # Only voters pass this check. The group must not use it, or it would replace an instance that waits for a vote.
  TargetGroup:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      Protocol: TCP
      Port: 9092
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
      Port: 9092
      DefaultActions:
        - Type: forward
          TargetGroupArn: !Ref TargetGroup

  LaunchTemplate:
    Type: AWS::EC2::LaunchTemplate
    Properties:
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
              # Any volume may hold the latest writes.
              DeleteOnTermination: false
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

            # No server has ever run here. The group retries at once, so each attempt would otherwise leave a volume behind.
            abandon() {
                if aws ec2 modify-instance-attribute --instance-id "$instance" \
                    --block-device-mappings 'DeviceName=/dev/xvda,Ebs={DeleteOnTermination=true}'; then
                    complete_hook chronik-launch ABANDON
                fi
                signal FAILURE
                # No agent runs that could complete this hook.
                complete_hook chronik-terminate CONTINUE
            }
            # This script also runs on a volume that comes from another instance.
            [[ -e /var/lib/chronik-agent ]] || trap abandon EXIT

            # Usage: unpack URL SHA256 DIRECTORY LEVELS_TO_STRIP
            unpack() {
                if [[ $1 == s3://* ]]; then
                    aws s3 cp --only-show-errors "$1" "$work/download"
                else
                    curl --fail --silent --show-error --location --retry 10 --retry-all-errors --output "$work/download" "$1"
                fi
                sha256sum --check --quiet <<<"$2  $work/download"
                tar --extract --file "$work/download" --directory "$3" --strip-components "$4" --no-same-owner --no-overwrite-dir
            }
            unpack '${AgentUrl}' '${AgentSha256}' /usr/local 1
            unpack '${ChronikUrl}' '${ChronikSha256}' "$work" 0
            install "$work/chronik-server" /usr/local/bin/
            rm -rf "$work"
            install -m 644 /usr/local/share/doc/chronik-agent/examples/chronik.service /etc/systemd/system/
            getent passwd chronik >/dev/null || useradd --system --user-group --home-dir /var/lib/chronik --shell /sbin/nologin chronik

            aws secretsmanager get-secret-value --secret-id '${GossipSecret}' --query SecretString --output text |
                openssl dgst -sha256 -binary | base64 | install -m 600 /dev/stdin /etc/chronik-agent.keys

            # The agent runs as a dynamic user, which cannot read root's file. systemd gives it a private copy.
            mkdir -p /etc/systemd/system/chronik-agent.service.d
            cat >/etc/systemd/system/chronik-agent.service.d/key.conf <<'EOF'
            [Service]
            LoadCredential=keys:/etc/chronik-agent.keys
            Environment=CHRONIK_AGENT_ENCRYPT_KEY_FILE=%d/keys
            EOF

            # Only root, the agent and Chronik get the token that changes need.
            drop_in=/usr/local/share/doc/chronik-agent/examples/token.conf
            openssl rand -hex 32 | install -D -m 600 /dev/stdin /etc/chronik-agent/token
            for unit in chronik-agent chronik; do
                mkdir -p "/etc/systemd/system/$unit.service.d"
                install -m 644 $drop_in "/etc/systemd/system/$unit.service.d/"
            done

            # `exec` reads the key from the same source as the agent, and a unit cannot read another's credentials.
            admin_key=$(aws secretsmanager get-secret-value --secret-id '${AdminSecret}' --query SecretString --output text)
            echo "CHRONIK_ADMIN_API_KEY=$admin_key" | install -m 600 /dev/stdin /etc/chronik-agent/admin-key.env
            for unit in chronik-agent chronik; do
                printf '%s\n' '[Service]' EnvironmentFile=/etc/chronik-agent/admin-key.env \
                    >"/etc/systemd/system/$unit.service.d/admin-key.conf"
            done

            cat >/etc/chronik-agent.toml <<'EOF'
            retry-join = ["provider=aws tag_key=chronik tag_value=${AWS::StackName}"]
            bootstrap-expect = 3
            server = "chronik"
            server-secret-file = "env:CHRONIK_ADMIN_API_KEY"
            auto-replace = true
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
            EOF

            # The target group needs two failed checks, 5 s apart, and time to act on them.
            echo 'drain-time = "15s"' >>/etc/chronik-agent.toml

            # Tarballs for another architecture have the right checksums too.
            /usr/local/bin/chronik-server --version
            $agent --version
            systemctl daemon-reload
            trap - EXIT
            systemctl enable --now --no-block chronik-agent chronik

            if [[ $stack == CREATE_IN_PROGRESS ]]; then
                until $agent health --for caught-up; do sleep 5; done
                sed -i '/^join-only/s/false/true/' /etc/chronik-agent.toml
                signal SUCCESS
            fi

  Group:
    Type: AWS::AutoScaling::AutoScalingGroup
    DependsOn: [RaftIngress, AdminIngress, ReplicationIngress, GossipTcpIngress, GossipUdpIngress, Listener]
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
      # The group launches all three at once. It must, because no launch hook passes until all three servers run.
      MinSize: "3"
      MaxSize: "6"
      # There is no InstanceMaintenancePolicy, so the group terminates a failed instance without waiting for its successor.
      # Otherwise each would wait for the other, because the successor gets the vote only after that termination.

      # The launch hook already waits for Chronik.
      DefaultInstanceWarmup: 0
      # Both timeouts exceed the ten minutes for which a voter that is down, but not terminated, blocks other changes.
      # The agent's heartbeats extend a hook to 100 times its timeout, or 48 hours at most.
      LifecycleHookSpecificationList:
        # The agent must start within 15 minutes. A copy then has 25 hours, within CloudFormation's 36 for an update.
        - LifecycleHookName: chronik-launch
          LifecycleTransition: autoscaling:EC2_INSTANCE_LAUNCHING
          HeartbeatTimeout: 900
          DefaultResult: ABANDON
        # The last voter never leaves, so deleting the stack waits until this hook times out or is deleted.
        - LifecycleHookName: chronik-terminate
          LifecycleTransition: autoscaling:EC2_INSTANCE_TERMINATING
          HeartbeatTimeout: 900
          # A retained instance would block its own replacement. The volume is kept anyway.
          DefaultResult: CONTINUE
      Tags:
        - Key: chronik
          Value: !Ref AWS::StackName
          PropagateAtLaunch: true

Outputs:
  Endpoint:
    Description: Stable bootstrap address for Kafka clients, which leads to the voters
    Value: !Sub ${LoadBalancer.DNSName}:9092
  ClientSecurityGroup:
    Description: Instances in this security group can reach Chronik, directly and through the load balancer
    Value: !Ref ClientSecurityGroup
  Servers:
    Description: Provider spec that lists Chronik's client addresses, for `chronik-agent discover`
    Value: !Sub provider=aws region=${AWS::Region} tag_key=chronik tag_value=${AWS::StackName} port=9092
