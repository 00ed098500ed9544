# An Application Load Balancer and a Network Load Balancer in front of the nodes.
# Keep the one that you need, and register the nodes in its target group: manually,
# or through an Auto Scaling group or an ECS service.
# Before a sale, reserve capacity (LCUs), because a load balancer takes minutes to scale up.
#   aws cloudformation deploy --template-file aws.yaml --stack-name shop --parameter-overrides …
AWSTemplateFormatVersion: "2010-09-09"
Parameters:
  Vpc: { Type: "AWS::EC2::VPC::Id" }
  Subnets: { Type: "List<AWS::EC2::Subnet::Id>" }
  SecurityGroup: { Type: "AWS::EC2::SecurityGroup::Id" }
  Certificate: { Type: String, Description: ARN of a certificate of ACM }
Resources:
  # HTTP: the nodes receive the requests in turn.
  Application:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties:
      Type: application
      Subnets: { Ref: Subnets }
      SecurityGroups: [{ Ref: SecurityGroup }]
      LoadBalancerAttributes:
        # Below idleTimeoutMs of the nodes (75 s), and above the longest wait for an outcome (60 s).
        - { Key: idle_timeout.timeout_seconds, Value: "70" }
  ApplicationNodes:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: { Ref: Vpc }
      TargetType: ip
      Protocol: HTTP
      Port: 8080
      HealthCheckPath: /readyz
      # The lowest values that AWS allows. A node must still accept requests for 10 s after /readyz starts to fail.
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        # least_outstanding_requests would count the streams of live queries, and send all commands to the newest node.
        - { Key: load_balancing.algorithm.type, Value: round_robin }
        - { Key: deregistration_delay.timeout_seconds, Value: "65" }
  ApplicationListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: { Ref: Application }
      Protocol: HTTPS
      Port: 443
      Certificates: [{ CertificateArn: { Ref: Certificate } }]
      DefaultActions: [{ Type: forward, TargetGroupArn: { Ref: ApplicationNodes } }]
  # TCP: a connection stays with its node, and the node sees the address of the client.
  Network:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties:
      Type: network
      Subnets: { Ref: Subnets }
      SecurityGroups: [{ Ref: SecurityGroup }]
  NetworkNodes:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: { Ref: Vpc }
      TargetType: ip
      Protocol: TCP
      Port: 8080
      HealthCheckProtocol: HTTP
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        - { Key: deregistration_delay.timeout_seconds, Value: "65" }
  NetworkListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: { Ref: Network }
      Protocol: TCP
      Port: 80
      DefaultActions: [{ Type: forward, TargetGroupArn: { Ref: NetworkNodes } }]
Outputs:
  ApplicationUrl: { Value: { "Fn::Sub": "https://${Application.DNSName}" } }
  NetworkUrl: { Value: { "Fn::Sub": "http://${Network.DNSName}" } }
