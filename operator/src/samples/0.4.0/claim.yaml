apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    example.com/owner: telephony
    kustomize.toolkit.fluxcd.io/prune: disabled
    pbxha.dev/claim-metadata: '{"labels":{"backup":"daily"},"annotations":{"example.com/owner":"telephony"}}'
  labels:
    app.kubernetes.io/instance: office
    app.kubernetes.io/managed-by: pbx-ha
    app.kubernetes.io/name: pbx
    backup: daily
    pbxha.dev/cluster: office
  name: asterisk-data-office-0
  namespace: default
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
