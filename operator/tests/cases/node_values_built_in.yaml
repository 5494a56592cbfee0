# expect: NODE and MACHINE are built in
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: bad}
spec:
  asterisk: {config: {configMap: c}}
  nodeValues: [{values: {NODE: a}}]
