# The usual roles of a cluster, view, edit and admin, may read PbxClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "pbx-ha.clusterName" . }}-view
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters, pbxclusters/status]
    verbs: [get, list, watch]
---
# Whoever makes a PbxCluster gets a ServiceAccount that writes an EndpointSlice, which Kubernetes withholds from edit and admin (CVE-2021-25740).
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "pbx-ha.clusterName" . }}-edit
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
    {{- if .Values.aggregateToEdit }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- end }}
rules:
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  # kubectl scale
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters/scale]
    verbs: [get, update, patch]
---
# kubectl pbx trusts a status only while the operator renews its Lease, which is outside the users' namespaces. The sidecars find the
# fingerprint of the operator's key there.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "pbx-ha.name" $ }}-lease
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" $ | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ include "pbx-ha.name" $ }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "pbx-ha.name" $ }}-lease
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "pbx-ha.name" $ }}-lease
subjects:
  {{- range .Values.leaseReaders }}
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: {{ quote . }}}
  {{- end }}
  {{- range .Values.watchNamespaces }}
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:serviceaccounts:{{ . }}"}
  {{- else }}
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:serviceaccounts"}
  {{- end }}
