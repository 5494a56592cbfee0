# expect: loadBalancerSourceRanges needs type LoadBalancer
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
  network: {service: {loadBalancerSourceRanges: [192.0.2.0/24]}}
