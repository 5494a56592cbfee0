# expect: leave policy out with mode Host
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
  network: {mode: Host, vip: [{address: 192.0.2.50/24, interface: eth0}], policy: {}}
