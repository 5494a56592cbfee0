# expect: which Kubernetes refuses for the Service of keepService
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: 2nd-office}
spec:
  asterisk: {config: {configMap: a}}
  network: {mode: Host, keepService: true, fence: {ports: [{port: 5060}]}}
