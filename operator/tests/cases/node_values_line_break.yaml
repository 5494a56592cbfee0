# expect: the value has a line break
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: bad}
spec:
  asterisk: {config: {configMap: c}}
  nodeValues: [{values: {TRUNK: "a\n"}}]
