# expect: set service.type to LoadBalancer, and routed to true
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk: {config: {configMap: a}}
  network: {mode: Host, keepService: true, vip: [{address: 203.0.113.50/32, routed: true}]}
