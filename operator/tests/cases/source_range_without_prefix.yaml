# expect: an entry that is no network
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
  network: {service: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.7]}}
