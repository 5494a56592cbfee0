# expect: write it as 10.0.2.0/24
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: bad}
spec:
  asterisk: {config: {configMap: c}}
  nodeValues: [{subnet: 10.0.2.0, values: {TRUNK: a}}]
