# expect: keepService needs mode Host
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk: {config: {configMap: a}}
  network: {keepService: true}
