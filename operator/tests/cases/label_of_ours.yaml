# expect: labels has a key that pbx-ha sets itself
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
    podMetadata: {labels: {pbxha.dev/role: active}}
