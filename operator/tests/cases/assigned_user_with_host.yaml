# expect: set asterisk.podSecurityContext.runAsUser
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
    podSecurityContext: {}
  network: {mode: Host, vip: [{address: 192.0.2.50/24, interface: eth0}]}
