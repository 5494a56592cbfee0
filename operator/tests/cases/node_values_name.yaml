# expect: write up to 63 capitals
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: bad}
spec:
  asterisk: {config: {configMap: c}}
  nodeValues: [{values: {trunk: a}}]
