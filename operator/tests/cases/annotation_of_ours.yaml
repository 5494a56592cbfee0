# expect: annotations has a key that begins with pbxha.dev/
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: case}
spec:
  asterisk:
    config: {configMap: a}
    serviceAccountMetadata: {annotations: {pbxha.dev/applied-hash: a}}
